//! `/v1/internal/acl/authorize`: what a token permits, for Consul's web UI and ours.

use answers::access::PermissionCheck;
use api::acl::{Access, Authorizer, Name, Permission, Resource};
use serde::Deserialize;
use serde_json::json;

use super::{
    context::RequestContext,
    error::RequestError,
    go_json,
    reply::{ApiReply, ApiResult},
};

/// Maximum number of permissions in a request, as in Consul.
const PERMISSIONS_MAX: usize = 64;

/// Enough for this number of long names.
const BODY_LEN_MAX: usize = 64 * 1024;

/// A permission that a client asks about.
#[derive(Debug, Deserialize)]
struct RequestedPermission {
    resource: String,
    /// The name; empty for resources without names.
    #[serde(default)]
    segment: String,
    access: String,
}

/// `acl/authorize`: tells for each permission in a list whether the token has it on this agent.
pub(super) async fn authorize(mut cx: RequestContext) -> ApiResult {
    let body = cx.receive_body(BODY_LEN_MAX, "Ask for fewer permissions.").await?;
    let requested: Vec<RequestedPermission> =
        go_json::decode(&body, &["resource", "segment", "access"], &cx.ignored)?;
    // The answer would be about another name, or about the tokens of another datacenter.
    cx.ignored.guard(&["segment"], &serde_json::Value::Null)?;
    cx.guard_destination(None)?;
    if requested.len() > PERMISSIONS_MAX {
        let text = format!("More than {PERMISSIONS_MAX} permissions in one request");
        return Err(RequestError::bad_request(text));
    }
    let authorizer = cx.authorizer().await?;
    let answers: Result<Vec<_>, _> =
        requested.into_iter().map(|it| it.answer(&authorizer)).collect();
    Ok(ApiReply::value(&json!(answers?)))
}

impl RequestedPermission {
    fn answer(self, authorizer: &Authorizer) -> Result<PermissionCheck, RequestError> {
        let Self { resource, segment, access } = self;
        let unknown =
            |what, name: &str| RequestError::bad_request(format!("Invalid {what} {name:?}"));
        let kind = Resource::from_name(&resource).ok_or_else(|| unknown("resource", &resource))?;
        let access_kind = Access::from_name(&access).ok_or_else(|| unknown("access", &access))?;
        let name = if kind.has_names() { Name::Exact(&segment) } else { Name::None };
        let allow = authorizer.allows(&Permission { resource: kind, access: access_kind, name });
        Ok(PermissionCheck { resource, segment, access, allow })
    }
}

#[cfg(test)]
mod tests {
    use api::{
        acl::{Resource, Rule, RuleName},
        rpc::AnswerMeta,
    };

    use crate::{
        http::tests::fake::{FakeRpcClient, HttpFixture, found},
        tokens::AgentTokens,
    };

    const PATH: &str = "/v1/internal/acl/authorize";

    #[tokio::test]
    async fn permissions_of_the_token_are_reported() {
        let client = FakeRpcClient::answering(found(AnswerMeta::default(), "true"));
        let client =
            client.with_token("a", (Resource::Key, RuleName::Exact("k".into()), Rule::Read));
        let rig = HttpFixture::with_acls(client, AgentTokens::default());
        let ask = async |body: &str| {
            let answer = rig.client.send("POST", PATH, &[("x-consul-token", "a")], body).await;
            (answer.status, answer.body)
        };
        let (status, body) = ask(
            r#"[{"Resource":"key","Segment":"k","Access":"read"},{"resource":"operator","access":"read"}]"#,
        )
        .await;
        let expected = concat!(
            r#"[{"Resource":"key","Segment":"k","Access":"read","Allow":true},"#,
            r#"{"Resource":"operator","Access":"read","Allow":false}]"#
        );
        assert_eq!((status, &*body), (200, expected));
        for invalid in [r#"[{"Resource":"x","Access":"read"}]"#, "[{}]", "7"] {
            assert_eq!(ask(invalid).await.0, 400, "{invalid}");
        }
    }

    #[tokio::test]
    async fn there_are_no_permissions_without_acls() {
        let client = FakeRpcClient::answering(found(AnswerMeta::default(), "true"));
        let answer = HttpFixture::start(client).client.send("POST", PATH, &[], "[]").await;
        assert_eq!((answer.status, &*answer.body), (401, "ACL support disabled"));
    }
}
