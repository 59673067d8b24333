//! The access that endpoints require, and its check.
//!
//! Each route declares its [`Required`] access when it is registered, so that no endpoint can be
//! added without. The servers check most requests together with the operation. The agent checks only
//! what it answers itself. A streamed response ends when the token no longer permits it.

use std::{sync::Arc, time::Duration};

use api::acl::{Access, Authorizer, Name, Permission, Resource, Secret};
use axum::http::StatusCode;
use tokio::time::sleep;

use super::{context::RequestContext, error::RequestError, reply::ApiReply};
use crate::agent::Agent;

/// Consul's answer without ACLs. Nomad, for example, recognizes it and continues without tokens.
const ACL_DISABLED: &str = "ACL support disabled";

/// Endpoints that exist only with ACLs.
const ACL_ENDPOINTS: [&str; 3] = ["/v1/acl/", "/v1/agent/token/", "/v1/internal/acl/"];

/// What the token of a request must permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Required {
    /// Nothing.
    Public,
    /// What the operation requires ([`api::rpc::Operation::requirement`]). The servers check it.
    ByOperation,
    /// Access to the agent, to its node, or to a resource without names.
    Token(Resource, Access),
    /// Depends on the services and checks that the request is about. The handler checks it
    /// ([`RequestContext::authorizer`]).
    ByHandler,
}

pub(super) const AGENT_READ: Required = Required::Token(Resource::Agent, Access::Read);
pub(super) const AGENT_WRITE: Required = Required::Token(Resource::Agent, Access::Write);
pub(super) const NODE_WRITE: Required = Required::Token(Resource::Node, Access::Write);
pub(super) const OPERATOR_READ: Required = Required::Token(Resource::Operator, Access::Read);
pub(super) const OPERATOR_WRITE: Required = Required::Token(Resource::Operator, Access::Write);

/// How often the permission for a streamed response is checked.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The access that the agent checks, with the token of the request.
pub(super) struct RequiredAccess {
    agent: Arc<Agent>,
    token: Secret,
    resource: Resource,
    access: Access,
}

impl Required {
    /// Returns what the agent has to check; `None` if it has nothing to check before the handler runs.
    pub(super) fn access(self, cx: &RequestContext) -> Option<RequiredAccess> {
        match self {
            Required::Public | Required::ByOperation | Required::ByHandler => None,
            Required::Token(resource, access) => {
                let agent = cx.agent.clone();
                let token = cx.client_token();
                Some(RequiredAccess { agent, token, resource, access })
            }
        }
    }
}

impl RequiredAccess {
    pub(super) async fn check(&self) -> Result<(), RequestError> {
        let &Self { ref agent, ref token, resource, access } = self;
        let name = if resource.has_names() {
            Name::Exact(agent.config.me.name.as_str())
        } else {
            Name::None
        };
        let authorizer = agent.client_authorizer(token).await?;
        Ok(authorizer.require(&Permission { resource, access, name })?)
    }

    /// Returns when the token no longer permits the request.
    pub(super) async fn wait_until_denied(self) {
        let is_denied = |checked: Result<(), RequestError>| {
            checked.is_err_and(|error| error.status == StatusCode::FORBIDDEN)
        };
        while !is_denied(self.check().await) {
            sleep(STREAM_CHECK_INTERVAL).await;
        }
    }
}

/// Returns an error for endpoints of ACLs if they are disabled.
pub(super) fn check_enabled(agent: &Agent, path: &str) -> Result<(), RequestError> {
    let is_missing = || ACL_ENDPOINTS.iter().any(|prefix| path.starts_with(prefix));
    if !agent.config.acl.enabled && is_missing() {
        Err(RequestError::new(StatusCode::UNAUTHORIZED, ACL_DISABLED))
    } else {
        Ok(())
    }
}

/// Counts the records of a list that a token may not read. Applies before the filter of the client,
/// which would otherwise reveal whether a hidden record matches.
pub(super) struct ListFilter {
    authorizer: Arc<Authorizer>,
    hidden: usize,
}

impl ListFilter {
    pub(super) fn new(authorizer: Arc<Authorizer>) -> Self {
        Self { authorizer, hidden: 0 }
    }

    /// Returns whether a record may be in the answer.
    pub(super) fn shows(&mut self, permission: &Permission<'_>) -> bool {
        let allowed = self.authorizer.allows(permission);
        self.hidden += usize::from(!allowed);
        allowed
    }

    /// Marks an answer if it is incomplete. As in Consul, clients without a token do not learn that.
    pub(super) fn mark(&self, reply: ApiReply) -> ApiReply {
        if self.hidden > 0 && !self.authorizer.token().is_anonymous() {
            reply.with_filtered_mark()
        } else {
            reply
        }
    }
}

#[cfg(test)]
mod tests {
    use api::{
        acl::{Rule, RuleName},
        rpc::AnswerMeta,
    };
    use tokio::time::timeout;

    use super::*;
    use crate::{
        http::tests::fake::{FakeRpcClient, HttpFixture, found},
        tokens::AgentTokens,
    };

    const TOKEN: &[(&str, &str)] = &[("x-consul-token", "a")];

    /// Starts an agent that remembers the permission of a token, which is deleted afterwards.
    async fn with_deleted_token(
        resource: Resource,
        name: &str,
        path: &str,
    ) -> (HttpFixture, String) {
        let client = FakeRpcClient::answering(found(AnswerMeta::default(), "true"));
        let client = client.with_token("a", (resource, RuleName::Exact(name.into()), Rule::Write));
        let rig = HttpFixture::with_acls(client, AgentTokens::default());
        if resource == Resource::Service {
            let web = r#"{"Name": "web"}"#;
            rig.client.send("PUT", "/v1/agent/service/register", TOKEN, web).await;
        }
        let first = rig.client.send("GET", path, TOKEN, "").await;
        assert_eq!(first.status, 200, "{}", first.body);
        rig.fake.delete_tokens();
        let seen = [first.header("x-consul-index"), first.header("x-consul-contenthash")].concat();
        (rig, seen)
    }

    #[tokio::test(start_paused = true)]
    async fn streams_end_with_their_permission() {
        let (rig, _) = with_deleted_token(Resource::Agent, "n1", "/v1/agent/metrics").await;
        let stream = rig.client.send("GET", "/v1/agent/metrics/stream", TOKEN, "");
        let stream = timeout(Duration::from_secs(60), stream).await.expect("the stream continues");
        assert_eq!(stream.status, 200);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_check_their_permission_again() {
        for (resource, name, path, seen) in [
            (Resource::Event, "deploy", "/v1/event/list", "index"),
            (Resource::Service, "web", "/v1/agent/service/web", "hash"),
        ] {
            let (rig, value) = with_deleted_token(resource, name, path).await;
            let waiting = format!("{path}?{seen}={value}&wait=40s");
            assert_eq!(rig.client.send("GET", &waiting, TOKEN, "").await.status, 403, "{path}");
        }
    }
}
