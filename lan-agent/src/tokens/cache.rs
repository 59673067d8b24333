//! Remembers what tokens permit, on client agents, which ask the servers.
//!
//! ```text
//! resolve ─┬─ younger than `token_ttl` ───────────────▶ cached permissions
//!          └─ older, or unknown ─▶ ask ─┬─ answer ────▶ cache it
//!                                       ├─ unknown ───▶ forget the token, 403
//!                                       └─ no answer ─▶ `down_policy`
//! ```
//!
//! Reads take no lock. A token that expires is rejected at once, whatever the policy is. Concurrent
//! requests with a token share one request to the servers, which continues without them.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{
        AclSettings, Authorizer, DefaultPolicy, DownPolicy, Secret, TokenInfo, TokenPermissions,
    },
    rpc::{RpcError, rebuild::LostRecords},
};
use arc_swap::ArcSwap;
use host::metrics::count_overflow;
use imbl::HashMap;

use crate::servers::coalescer::{Coalescer, PendingCall};

/// Maximum number of remembered tokens. Each one takes a few KiB.
const TOKENS_MAX: usize = 16 * 1024;

/// Stands for the accessor ID of a token that could not be resolved, as in Consul.
const UNRESOLVED_ACCESSOR: &str = "primary-dc-down";

/// The remembered tokens. Clones share them.
#[derive(Clone, Default)]
pub struct TokenCache {
    known: Arc<ArcSwap<HashMap<Secret, Arc<CachedToken>>>>,
    /// The requests to the servers in progress.
    requests: Coalescer<Secret, Arc<Authorizer>>,
}

#[derive(Debug)]
struct CachedToken {
    authorizer: Arc<Authorizer>,
    resolved_ms: u64,
}

type Resolved = Result<Arc<Authorizer>, RpcError>;

impl TokenCache {
    /// Returns what a token permits. `ask` requests it, and returns [`RpcError::Denied`] if the
    /// token does not exist. If that takes longer than `ask_timeout`, `down_policy` applies. `now_ms`
    /// is the Unix time.
    pub async fn resolve<F>(
        &self,
        secret: &Secret,
        settings: &AclSettings,
        now_ms: u64,
        ask_timeout: Duration,
        ask: impl FnOnce() -> F,
    ) -> Resolved
    where
        F: Future<Output = Result<TokenPermissions, RpcError>> + Send + 'static,
    {
        if let Some(cached) = self.known.load().get(secret) {
            if cached.authorizer.token().is_expired(now_ms) {
                return Err(RpcError::token_not_found());
            }

            let age = Duration::from_millis(now_ms.saturating_sub(cached.resolved_ms));
            if age < settings.token_ttl {
                return Ok(cached.authorizer.clone());
            }

            // This policy uses the old permissions, and asks for newer ones in the meantime.
            if settings.down_policy == DownPolicy::AsyncCache {
                // If there are too many requests, a later caller starts this one.
                let _ = self.request(secret, now_ms, ask);
                return Ok(cached.authorizer.clone());
            }
        }

        match self.request(secret, now_ms, ask)?.answer_within(ask_timeout).await {
            Err(error) if !matches!(error, RpcError::Denied(_)) => {
                tracing::debug!(%error, policy = ?settings.down_policy, "could not resolve a token");
                Ok(self.without_answer(secret, settings.down_policy, &error))
            }
            resolved => resolved,
        }
    }

    /// Returns whether a remembered token has expired.
    pub fn is_expired(&self, secret: &Secret, now_ms: u64) -> bool {
        let known = self.known.load();
        known.get(secret).is_some_and(|cached| cached.authorizer.token().is_expired(now_ms))
    }

    /// Joins the request for a token, or starts one.
    fn request<F>(
        &self,
        secret: &Secret,
        now_ms: u64,
        ask: impl FnOnce() -> F,
    ) -> Result<PendingCall<Arc<Authorizer>>, RpcError>
    where
        F: Future<Output = Result<TokenPermissions, RpcError>> + Send + 'static,
    {
        let send = || {
            let cache = self.clone();
            let secret = secret.clone();
            let answer = ask();
            async move { cache.receive(&secret, answer.await, now_ms) }
        };
        self.requests.join_current(secret, send).ok_or_else(|| {
            RpcError::Busy("too many tokens are being checked: retry later".to_owned())
        })
    }

    /// Remembers an answer that was requested at `now_ms`.
    fn receive(
        &self,
        secret: &Secret,
        answer: Result<TokenPermissions, RpcError>,
        now_ms: u64,
    ) -> Resolved {
        match answer {
            Ok(permissions) => {
                let authorizer = Arc::new(Authorizer::from(permissions));
                let token =
                    Arc::new(CachedToken { authorizer: authorizer.clone(), resolved_ms: now_ms });
                self.known.rcu(|all| {
                    let mut all = HashMap::clone(all);
                    if all.len() >= TOKENS_MAX && !all.contains_key(secret) {
                        count_overflow("tokens");
                        all = newest_half(&all, now_ms);
                    }
                    all.insert(secret.clone(), token.clone());
                    all
                });
                Ok(authorizer)
            }
            Err(error @ RpcError::Denied(_)) => {
                self.known.rcu(|all| all.without(secret));
                Err(error)
            }
            // Rebuilt servers cannot tell a lost local token from a revoked global one.
            Err(RpcError::Rebuilt { lost: LostRecords::Local, .. }) if self.is_global(secret) => {
                self.known.rcu(|all| all.without(secret));
                Err(RpcError::token_not_found())
            }
            Err(error) => Err(error),
        }
    }

    fn is_global(&self, secret: &Secret) -> bool {
        self.known.load().get(secret).is_some_and(|cached| !cached.authorizer.token().is_local)
    }

    /// Applies the policy for the time without servers.
    fn without_answer(
        &self,
        secret: &Secret,
        policy: DownPolicy,
        error: &RpcError,
    ) -> Arc<Authorizer> {
        let known = self.known.load().get(secret).map(|cached| cached.authorizer.clone());
        let unresolved = |default| {
            let accessor = UNRESOLVED_ACCESSOR.into();
            let token = TokenInfo { accessor, expires_ms: None, is_local: false };
            let reason = match error {
                RpcError::Disconnected(reason) => reason.clone(),
                error => error.to_string(),
            };
            Arc::new(Authorizer::unchecked(token, default, reason))
        };
        match policy {
            DownPolicy::Allow => unresolved(DefaultPolicy::Allow),
            DownPolicy::Deny => unresolved(DefaultPolicy::Deny),
            DownPolicy::ExtendCache | DownPolicy::AsyncCache => {
                known.unwrap_or_else(|| unresolved(DefaultPolicy::Deny))
            }
        }
    }
}

/// Returns the tokens that were resolved last. Expired ones only stay if there is room for them.
fn newest_half(
    all: &HashMap<Secret, Arc<CachedToken>>,
    now_ms: u64,
) -> HashMap<Secret, Arc<CachedToken>> {
    let mut tokens: Vec<_> = all.iter().collect();
    tokens.sort_by_key(|(_, token)| {
        (token.authorizer.token().is_expired(now_ms), std::cmp::Reverse(token.resolved_ms))
    });
    let newest = tokens.into_iter().take(TOKENS_MAX / 2);
    newest.map(|(secret, token)| (secret.clone(), token.clone())).collect()
}

#[cfg(test)]
mod tests {
    use api::acl::{Access, Permission, Resource, Rule, RuleName, RuleSet};
    use tokio::time::Instant;

    use super::*;

    const TTL_MS: u64 = 30_000;

    const ASK_TIMEOUT: Duration = Duration::from_millis(200);

    fn settings(down_policy: DownPolicy) -> AclSettings {
        AclSettings { enabled: true, down_policy, ..AclSettings::default() }
    }

    fn permissions(key: &str, expires_ms: Option<u64>) -> TokenPermissions {
        let mut rules = RuleSet::default();
        rules.add(Resource::Key, RuleName::Exact(key.into()), Rule::Read);
        TokenPermissions {
            token: TokenInfo { accessor: "a1".into(), expires_ms, is_local: false },
            rules: vec![Arc::new(rules)],
            default: DefaultPolicy::Deny,
        }
    }

    /// Resolves a token. Returns the keys among "a" and "b" that it can read.
    async fn resolve(
        cache: &TokenCache,
        policy: DownPolicy,
        now_ms: u64,
        answer: Result<TokenPermissions, RpcError>,
    ) -> Result<String, RpcError> {
        let ask = || std::future::ready(answer);
        let secret = Secret::new("s");
        let settings = settings(policy);
        let resolved = cache.resolve(&secret, &settings, now_ms, ASK_TIMEOUT, ask).await;
        let readable = |it: Arc<Authorizer>| {
            ["a", "b"].into_iter().filter(|key| it.may_read(Resource::Key, key)).collect()
        };
        resolved.map(readable)
    }

    fn down() -> Result<TokenPermissions, RpcError> {
        Err(RpcError::NoLeader)
    }

    #[tokio::test]
    async fn permissions_are_requested_again_after_their_ttl() {
        let cache = TokenCache::default();
        let policy = DownPolicy::ExtendCache;
        assert_eq!(resolve(&cache, policy, 0, Ok(permissions("a", None))).await.unwrap(), "a");
        let newer = || Ok(permissions("b", None));
        assert_eq!(resolve(&cache, policy, TTL_MS - 1, newer()).await.unwrap(), "a");
        assert_eq!(resolve(&cache, policy, TTL_MS, newer()).await.unwrap(), "b");
    }

    #[tokio::test]
    async fn down_policy_decides_without_servers() {
        for (policy, known, unknown) in [
            (DownPolicy::Allow, "ab", "ab"),
            (DownPolicy::Deny, "", ""),
            (DownPolicy::ExtendCache, "a", ""),
            (DownPolicy::AsyncCache, "a", ""),
        ] {
            let cache = TokenCache::default();
            assert_eq!(resolve(&cache, policy, 0, down()).await.unwrap(), unknown, "{policy:?}");
            resolve(&cache, policy, 0, Ok(permissions("a", None))).await.unwrap();
            assert_eq!(resolve(&cache, policy, TTL_MS, down()).await.unwrap(), known, "{policy:?}");
        }
    }

    #[tokio::test]
    async fn rejections_say_that_no_server_can_check_the_token() {
        let cache = TokenCache::default();
        let ask = || std::future::ready(Err(RpcError::Disconnected("s1 is down".to_owned())));
        let settings = settings(DownPolicy::ExtendCache);
        let secret = Secret::new("s");
        let authorizer = cache.resolve(&secret, &settings, 0, ASK_TIMEOUT, ask).await.unwrap();
        let permission = Permission::exact(Resource::Agent, Access::Read, "n1");
        let refusal = authorizer.require(&permission).unwrap_err().to_string();
        assert!(refusal.contains("no server can check this token: s1 is down."), "{refusal}");
        assert!(refusal.contains("acl.tokens.agent_recovery"), "{refusal}");
    }

    #[tokio::test]
    async fn async_cache_answers_before_the_servers_do() {
        let cache = TokenCache::default();
        let policy = DownPolicy::AsyncCache;
        resolve(&cache, policy, 0, Ok(permissions("a", None))).await.unwrap();
        let refreshed = resolve(&cache, policy, TTL_MS, Ok(permissions("b", None))).await;
        assert_eq!(refreshed.unwrap(), "a");
        tokio::task::yield_now().await;
        assert_eq!(resolve(&cache, policy, TTL_MS, down()).await.unwrap(), "b");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_servers_delay_only_the_first_requests_and_are_asked_once() {
        let cache = TokenCache::default();
        let secret = Secret::new("s");
        let settings = settings(DownPolicy::ExtendCache);
        resolve(&cache, DownPolicy::ExtendCache, 0, Ok(permissions("a", None))).await.unwrap();
        let began = Instant::now();
        let asked = std::cell::Cell::new(0);
        for _ in 0..10 {
            let ask = || {
                asked.set(asked.get() + 1);
                async {
                    tokio::time::sleep(2 * ASK_TIMEOUT).await;
                    Ok(permissions("b", None))
                }
            };
            let known = cache.resolve(&secret, &settings, TTL_MS, ASK_TIMEOUT, ask).await.unwrap();
            assert!(known.may_read(Resource::Key, "a"));
        }
        assert_eq!(asked.get(), 1);
        assert!(began.elapsed() <= ASK_TIMEOUT + Duration::from_millis(5), "{:?}", began.elapsed());
        tokio::time::sleep_until(began + 3 * ASK_TIMEOUT).await;
        assert_eq!(resolve(&cache, DownPolicy::ExtendCache, TTL_MS, down()).await.unwrap(), "b");
    }

    #[tokio::test]
    async fn deleted_and_expired_tokens_are_rejected() {
        let cache = TokenCache::default();
        let policy = DownPolicy::ExtendCache;
        resolve(&cache, policy, 0, Ok(permissions("a", Some(10)))).await.unwrap();
        assert!(matches!(resolve(&cache, policy, 10, down()).await, Err(RpcError::Denied(_))));
        let cache = TokenCache::default();
        resolve(&cache, policy, 0, Ok(permissions("a", None))).await.unwrap();
        let deleted = Err(RpcError::token_not_found());
        assert!(matches!(resolve(&cache, policy, TTL_MS, deleted).await, Err(RpcError::Denied(_))));
        assert_eq!(resolve(&cache, policy, TTL_MS, down()).await.unwrap(), "");
    }

    #[test]
    fn expired_tokens_leave_first() {
        let cached = |expires_ms: Option<u64>, resolved_ms: u64| {
            let token = TokenInfo { accessor: "a".into(), expires_ms, is_local: false };
            let authorizer =
                Arc::new(Authorizer::unchecked(token, DefaultPolicy::Deny, String::new()));
            Arc::new(CachedToken { authorizer, resolved_ms })
        };
        let expired = cached(Some(3), 2);
        let mut all = HashMap::new();
        all.insert(Secret::new("valid"), cached(None, 1));
        for number in 0..2 * TOKENS_MAX {
            all.insert(Secret::new(format!("expired-{number}")), expired.clone());
        }
        let left = newest_half(&all, 4);
        assert_eq!(left.len(), TOKENS_MAX / 2);
        assert!(left.contains_key(&Secret::new("valid")));
    }
}
