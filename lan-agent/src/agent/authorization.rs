//! What a token permits on this agent: its own endpoints, DNS, and cached answers.
//!
//! Servers resolve tokens from their state. Client agents ask a server and remember the answer. The
//! recovery token is only known to the agent, so that it also works without servers.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{
        Authorizer, DefaultPolicy, Resource, Rule, RuleName, RuleSet, Secret, TokenInfo,
        TokenPermissions,
    },
    rpc::{Consistency, Operation, RpcError, RpcRequest},
};
use tokio::time::timeout_at;

use super::Agent;

/// Stands for the accessor ID of the recovery token, as in Consul.
const RECOVERY_ACCESSOR: &str = "agent-recovery";

/// How long a cached answer waits for the check of its token.
const TOKEN_CHECK_TIMEOUT: Duration = Duration::from_millis(200);

impl Agent {
    /// Returns what a token permits. Fails if it does not exist.
    pub async fn authorizer(&self, secret: &Secret) -> Result<Arc<Authorizer>, RpcError> {
        self.authorizer_within(secret, self.config.request_timeout).await
    }

    /// Tells whether this datacenter has a token; `None` if no server can tell at present.
    pub(crate) async fn has_token(&self, secret: &Secret) -> Option<bool> {
        if !self.config.acl.enabled {
            return None;
        }
        if self.rpc_client.server().is_none() && self.is_disconnected() {
            return self.token_cache.is_expired(secret, self.now_ms()).then_some(false);
        }
        match self.authorizer_within(secret, TOKEN_CHECK_TIMEOUT).await {
            Ok(authorizer) => authorizer.is_checked().then_some(true),
            Err(RpcError::Denied(_)) => Some(false),
            Err(_) => None,
        }
    }

    /// Like [`Agent::authorizer`], without waiting for silent servers.
    pub(crate) async fn known_authorizer(
        &self,
        secret: &Secret,
    ) -> Result<Arc<Authorizer>, RpcError> {
        self.authorizer_within(secret, TOKEN_CHECK_TIMEOUT).await
    }

    /// Like [`Agent::authorizer`]. After the timeout, `down_policy` applies.
    async fn authorizer_within(
        &self,
        secret: &Secret,
        timeout: Duration,
    ) -> Result<Arc<Authorizer>, RpcError> {
        if !self.config.acl.enabled {
            return Ok(Authorizer::unrestricted());
        }
        if self.config.tokens.is_recovery(secret) {
            return Ok(self.recovery_authorizer());
        }
        if let Some(server) = self.rpc_client.server() {
            return server.authorizer(secret).await;
        }
        let ask = || {
            let request = RpcRequest {
                // Every server has the records, also without a leader.
                consistency: Consistency::Stale,
                ..self.request(Operation::AclResolve, secret.clone(), None)
            };
            let deadline = request.deadline;
            let answer = self.rpc_client.call(request);
            let sent = tokio::time::Instant::now();
            let recency = self.token_recency.clone();
            let secret = secret.clone();
            async move {
                let timed_out =
                    |_| Err(RpcError::Deadline("no server answered in time".to_owned()));
                let answer = timeout_at(deadline, answer).await.unwrap_or_else(timed_out);
                TokenPermissions::decode(&recency.check(&secret, sent, answer)?.body)
            }
        };
        self.token_cache.resolve(secret, &self.config.acl, self.now_ms(), timeout, ask).await
    }

    /// Permits everything on this agent, and reading the nodes, as in Consul.
    fn recovery_authorizer(&self) -> Arc<Authorizer> {
        let mut rules = RuleSet::default();
        let name = self.config.me.name.as_str();
        rules.add(Resource::Agent, RuleName::Exact(name.into()), Rule::Write);
        rules.add(Resource::Node, RuleName::Prefix("".into()), Rule::Read);
        let token =
            TokenInfo { accessor: RECOVERY_ACCESSOR.into(), expires_ms: None, is_local: true };
        Arc::new(Authorizer::new(token, [Arc::new(rules)].into_iter(), DefaultPolicy::Deny))
    }
}
