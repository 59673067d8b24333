//! Public keys that issuers publish (JWKS, RFC 7517).
//!
//! Keys are cached for some minutes, so that most logins need no request. A token that no cached key
//! verifies causes a new request, but not more often than every [`REFRESH_INTERVAL`]: anyone can
//! send invalid tokens. Logins that need the same keys at the same time share one request.
//! A failed request also answers the logins of the next [`RETRY_INTERVAL`], so that they do not overload the issuer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use client::forward_proxy::ForwardProxies;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use host::metrics::count_overflow;
use lan_agent::checks::{JsonClient, JsonRequest};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{LoginError, VerificationKey};

/// How long keys are used without asking the issuer again.
pub(super) const KEYS_AGE_MAX: Duration = Duration::from_secs(5 * 60);

/// Least time between requests to an issuer that are caused by invalid tokens.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Least time between a request that has failed and the next one.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Time limit for getting keys, independent of the logins that wait for them.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest document in bytes: several hundred keys.
const DOCUMENT_LEN_MAX: usize = 256 * 1024;

/// Most cached sources: far more than the auth methods of a datacenter.
const SOURCES_MAX: usize = 256;

/// Where an issuer publishes its keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeySetSource {
    pub(super) location: KeySetLocation,
    /// PEM text with the authorities of its server certificate; empty for those of the system.
    pub(super) authorities: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeySetLocation {
    Url(String),
    /// The issuer, whose OpenID configuration contains the URL.
    Discovery(String),
}

/// The published keys of all issuers. Shared by all logins of a server.
#[derive(Default)]
pub struct KeySets {
    cached: Mutex<BTreeMap<KeySetSource, CachedKeySet>>,
    proxies: ForwardProxies,
}

type Keys = Arc<[VerificationKey]>;
type Fetch = Shared<BoxFuture<'static, Result<Keys, String>>>;

#[derive(Default)]
struct CachedKeySet {
    /// The last keys, and when they were requested.
    latest: Option<(Instant, Keys)>,
    /// The last request, and when it was sent.
    fetch: Option<(Instant, Fetch)>,
}

impl KeySets {
    pub fn new(proxies: ForwardProxies) -> Self {
        Self { cached: Mutex::default(), proxies }
    }

    /// Returns the proxies for all requests to identity providers.
    pub(in crate::acl::login) fn proxies(&self) -> &ForwardProxies {
        &self.proxies
    }

    /// Returns keys that are not older than `age_max`.
    pub(super) async fn get(
        &self,
        source: &KeySetSource,
        age_max: Duration,
        deadline: Instant,
    ) -> Result<Keys, LoginError> {
        let (requested_at, fetch) = {
            let mut cached = self.cached.lock();
            if cached.len() >= SOURCES_MAX && !cached.contains_key(source) {
                evict_oldest(&mut cached);
            }
            let cached = cached.entry(source.clone()).or_default();
            match &cached.latest {
                Some((requested_at, keys)) if requested_at.elapsed() < age_max => {
                    return Ok(keys.clone());
                }
                _ => cached.current_fetch(source, &self.proxies),
            }
        };
        let failed = |reason| LoginError::Unavailable(format!("keys of the issuer: {reason}"));
        let fetched = timeout_at(deadline, fetch).await;
        let keys =
            fetched.unwrap_or_else(|_| Err("no response in time".to_owned())).map_err(failed)?;
        if let Some(cached) = self.cached.lock().get_mut(source) {
            cached.latest = Some((requested_at, keys.clone()));
        }
        Ok(keys)
    }
}

impl CachedKeySet {
    /// Returns the request that is running or has just failed, or sends a new one.
    fn current_fetch(
        &mut self,
        source: &KeySetSource,
        proxies: &ForwardProxies,
    ) -> (Instant, Fetch) {
        let is_current = |(sent_at, fetch): &(Instant, Fetch)| match fetch.peek() {
            // A request only makes progress while a login waits for it.
            None => sent_at.elapsed() < FETCH_TIMEOUT,
            Some(Err(_)) => sent_at.elapsed() < RETRY_INTERVAL,
            Some(Ok(_)) => false,
        };
        match &self.fetch {
            Some(fetch) if is_current(fetch) => fetch.clone(),
            _ => {
                let fetch =
                    (Instant::now(), fetch(source.clone(), proxies.clone()).boxed().shared());
                self.fetch.insert(fetch).clone()
            }
        }
    }
}

/// Removes a source that has never returned keys, or else the source with the oldest keys.
fn evict_oldest(cached: &mut BTreeMap<KeySetSource, CachedKeySet>) {
    let requested_at = |set: &CachedKeySet| set.latest.as_ref().map(|(at, _)| *at);
    let oldest = cached.iter().map(|(source, set)| (requested_at(set), source)).min();
    let Some((time, source)) = oldest.map(|(time, source)| (time, source.clone())) else { return };
    cached.remove(&source);
    if time.is_some_and(|time| time.elapsed() < KEYS_AGE_MAX) {
        count_overflow("jwt_key_sets");
    }
}

async fn fetch(source: KeySetSource, proxies: ForwardProxies) -> Result<Keys, String> {
    let deadline = Instant::now() + FETCH_TIMEOUT;
    let client = JsonClient::new(&source.authorities, proxies);
    let url = match source.location {
        KeySetLocation::Url(url) => url,
        KeySetLocation::Discovery(issuer) => {
            let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
            let config = get(&client, &url, "OpenID configuration", deadline).await?;
            if config["issuer"] != issuer {
                return Err("OpenID configuration: its issuer is not OIDCDiscoveryURL".to_owned());
            }
            let url = config["jwks_uri"].as_str();
            url.ok_or("OpenID configuration: it has no jwks_uri")?.to_owned()
        }
    };
    let document = get(&client, &url, "key document", deadline).await?;
    let keys = document["keys"].as_array().ok_or("key document: it has no list of keys")?;
    Ok(keys.iter().filter_map(VerificationKey::from_jwk).collect())
}

/// Errors are for anyone who tries to log in, so they name the document instead of its URL.
async fn get(
    client: &JsonClient,
    url: &str,
    document: &str,
    deadline: Instant,
) -> Result<Value, String> {
    let request = JsonRequest {
        url,
        document: None,
        bearer_token: "",
        deadline,
        response_len_max: DOCUMENT_LEN_MAX,
    };
    let response = client.send(request).await.map_err(|reason| format!("{document}: {reason}"))?;
    match response.status {
        200..300 => Ok(response.document),
        status => Err(format!("{document}: status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(number: usize) -> KeySetSource {
        KeySetSource {
            location: KeySetLocation::Url(number.to_string()),
            authorities: String::new(),
        }
    }

    #[test]
    fn sources_without_keys_are_evicted_first() {
        let working =
            CachedKeySet { latest: Some((Instant::now(), Vec::new().into())), fetch: None };
        let mut cached = BTreeMap::from([(source(0), working)]);
        for number in 1..=2 * SOURCES_MAX {
            if cached.len() >= SOURCES_MAX {
                evict_oldest(&mut cached);
            }
            cached.insert(source(number), CachedKeySet::default());
        }
        assert_eq!((cached.len(), cached.contains_key(&source(0))), (SOURCES_MAX, true));
    }
}
