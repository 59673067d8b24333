//! Access control: the permissions of endpoints, filtered lists, and the endpoints for tokens.

use api::{
    acl::{Resource, Rule, RuleName, Secret},
    catalog::Text,
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Operation,
        acl::{
            AclFilter, AclKind, AclRead, AclSelect, AclVerb, AclWrite, Confidential,
            TemplatedPolicyRead,
        },
    },
};

use super::fake::{FakeRpcClient, HttpFixture, TestResponse, found};
use crate::tokens::{AgentTokens, TokenValues};

fn exact(name: &str) -> RuleName {
    RuleName::Exact(name.into())
}

fn client() -> FakeRpcClient {
    let client = FakeRpcClient::answering(found(AnswerMeta::default(), "true"));
    client.with_token("", (Resource::Event, exact("none"), Rule::Read))
}

fn start(client: FakeRpcClient) -> HttpFixture {
    HttpFixture::with_acls(client, AgentTokens::default())
}

async fn send(
    rig: &HttpFixture,
    method: &str,
    path: &str,
    token: &str,
    body: &str,
) -> TestResponse {
    rig.client.send(method, path, &[("x-consul-token", token)], body).await
}

#[tokio::test]
async fn agent_endpoints_require_their_permissions() {
    use Resource::{Agent, Node, Operator, Service};
    let rig = start(
        client()
            .with_token("agent", (Agent, exact("n1"), Rule::Write))
            .with_token("node", (Node, exact("n1"), Rule::Write))
            .with_token("operator", (Operator, RuleName::None, Rule::Write))
            .with_token("service", (Service, exact("web"), Rule::Write)),
    );
    let service = r#"{"Name": "web", "Check": {"CheckID": "c", "TTL": "1m"}}"#;
    let check = r#"{"Name": "x", "TTL": "1m"}"#;
    let web_check = r#"{"Name": "y", "TTL": "1m", "ServiceID": "web"}"#;
    // The permission in the error, and the token that has it.
    for (method, path, body, permission, token) in [
        ("GET", "self", "", "'agent:read' on \"n1\"", "agent"),
        ("GET", "metrics", "", "'agent:read' on \"n1\"", "agent"),
        ("PUT", "reload", "", "'agent:write' on \"n1\"", "agent"),
        ("PUT", "join/", "", "'agent:write' on \"n1\"", "agent"),
        ("PUT", "token/dns", "{}", "'agent:write' on \"n1\"", "agent"),
        ("GET", "host", "", "'operator:read'", "operator"),
        ("PUT", "force-leave/x?wan", "", "'operator:write'", "operator"),
        ("PUT", "maintenance?enable=false", "", "'node:write' on \"n1\"", "node"),
        ("PUT", "service/register", service, "'service:write' on \"web\"", "service"),
        ("PUT", "service/register", service, "'service:write' on \"web\"", "service"),
        ("GET", "service/web", "", "'service:read' on \"web\"", "service"),
        ("GET", "health/service/id/web", "", "'service:read' on \"web\"", "service"),
        ("GET", "health/service/name/web", "", "'service:read' on \"web\"", "service"),
        ("PUT", "check/register", check, "'node:write' on \"n1\"", "node"),
        ("PUT", "check/pass/x", "", "'node:write' on \"n1\"", "node"),
        ("PUT", "check/deregister/x", "", "'node:write' on \"n1\"", "node"),
        ("PUT", "check/register", web_check, "'service:write' on \"web\"", "service"),
        ("PUT", "check/fail/c", "", "'service:write' on \"web\"", "service"),
        ("PUT", "check/update/c", r#"{"Status":"passing"}"#, "'service:write' on", "service"),
        ("PUT", "check/deregister/y", "", "'service:write' on \"web\"", "service"),
        ("PUT", "service/maintenance/web?enable=false", "", "'service:write' on", "service"),
        ("PUT", "service/deregister/web", "", "'service:write' on \"web\"", "service"),
    ] {
        let path = format!("/v1/agent/{path}");
        for other in ["", "agent", "node", "operator", "service"] {
            if other != token {
                let refused = send(&rig, method, &path, other, body).await;
                assert_eq!(refused.status, 403, "{path} with {other:?}: {}", refused.body);
                assert!(refused.body.contains(permission), "{path}: {}", refused.body);
            }
        }
        let allowed = send(&rig, method, &path, token, body).await;
        assert_ne!(allowed.status, 403, "{path}: {}", allowed.body);
    }
    let unknown = send(&rig, "GET", "/v1/agent/self", "x", "").await;
    assert_eq!((unknown.status, &*unknown.body), (403, "ACL not found"));
    assert_eq!(send(&rig, "GET", "/v1/agent/version", "x", "").await.status, 200);
}

#[tokio::test]
async fn services_and_checks_of_others_cannot_be_replaced() {
    let web = exact("web");
    let db = exact("db");
    let client = client().with_token("web", (Resource::Service, web, Rule::Write));
    let rig = start(client.with_token("db", (Resource::Service, db, Rule::Write)));
    let register = async |token: &str, body: &str| {
        send(&rig, "PUT", "/v1/agent/service/register", token, body).await.status
    };
    assert_eq!(register("web", r#"{"ID": "a", "Name": "web"}"#).await, 200);
    // The catalog ignores the case of IDs.
    for id in ["a", "A", "Consul"] {
        assert_eq!(
            register("db", &format!(r#"{{"ID": "{id}", "Name": "db"}}"#)).await,
            403,
            "{id}"
        );
    }
    let check = |id: &str, name: &str| {
        format!(r#"{{"Name": "{name}", "Check": {{"CheckID": "{id}", "TTL": "1m"}}}}"#)
    };
    assert_eq!(register("web", &check("c", "web")).await, 200);
    assert_eq!(
        register("db", &check("c", "db")).await,
        403,
        "the check is that of another service"
    );
    assert_eq!(register("db", &check("d", "db")).await, 200);
    for id in
        ["_node_maintenance", "serfHealth", "_service_maintenance:a", "_service_maintenance:new"]
    {
        assert_eq!(register("db", &check(id, "db")).await, 403, "{id}");
        assert_eq!(register("db", &check(&id.to_uppercase(), "db")).await, 403, "{id}");
    }
    assert_eq!(register("db", &check("C", "db")).await, 403);
    let sidecar = r#"{"Name": "db", "Port": 1, "Connect": {"SidecarService": {}}}"#;
    assert_eq!(register("db", sidecar).await, 403, "the sidecar is another service");
}

#[tokio::test]
async fn lists_are_filtered_and_marked() {
    const MARK: &str = "x-consul-results-filtered-by-acls";
    let all = RuleName::Prefix("".into());
    let client = client().with_token("all", (Resource::Service, all, Rule::Write));
    let rig = start(client.with_token("web", (Resource::Service, exact("web"), Rule::Read)));
    for name in ["web", "db"] {
        let body = format!(r#"{{"Name": "{name}", "Check": {{"TTL": "1m"}}}}"#);
        assert_eq!(send(&rig, "PUT", "/v1/agent/service/register", "all", &body).await.status, 200);
    }
    for path in ["/v1/agent/services", "/v1/agent/checks"] {
        let got = send(&rig, "GET", path, "web", "").await;
        assert!(got.body.contains("web") && !got.body.contains("db"), "{}", got.body);
        assert_eq!(got.header(MARK), "true");
        let got = send(&rig, "GET", path, "all", "").await;
        assert!(got.body.contains("db"), "{}", got.body);
        assert_eq!(got.header(MARK), "");
        let got = rig.client.get(path).await;
        assert_eq!((&*got.body, got.header(MARK)), ("{}", ""), "{path}");
    }
    // A filter must not reveal whether a hidden record matches.
    for (path, field) in [("services", "Service"), ("checks", "ServiceName")] {
        for name in ["web", "db", "none"] {
            let path = format!("/v1/agent/{path}?filter={field}=={name}");
            assert_eq!(send(&rig, "GET", &path, "web", "").await.header(MARK), "true", "{path}");
        }
    }
}

#[tokio::test]
async fn default_token_applies_to_requests_without_one() {
    let values = TokenValues { default: Secret::new("d"), ..TokenValues::default() };
    let rig = HttpFixture::with_acls(client(), AgentTokens::new(values, None));
    for (path, header, expected) in [
        ("/v1/kv/a", ("x-none", "x"), "d"),
        ("/v1/kv/a?token=", ("x-consul-token", ""), "d"),
        ("/v1/kv/a", ("authorization", "Bearer b"), "b"),
        ("/v1/catalog/nodes", ("x-consul-token", "h"), "h"),
        ("/v1/catalog/nodes?token=q", ("x-consul-token", "h"), "q"),
        ("/v1/catalog/nodes", ("x-none", "x"), "d"),
    ] {
        let got = rig.client.send("GET", path, &[header], "").await;
        assert_eq!(got.header("x-consul-default-acl-policy"), "deny");
        assert_eq!(rig.fake.last_request().token.expose(), expected, "{path} {header:?}");
    }
}

#[tokio::test]
async fn acl_endpoints_are_mapped_to_operations() {
    let rig = start(client());
    let read = |kind, select| Operation::AclRead(AclRead { kind, select, expanded: false });
    let write =
        |kind, verb, id: &str, body: &str| Operation::AclWrite(AclWrite::new(kind, verb, id, body));
    let id = || AclSelect::Id("x/y".into());
    let body = r#"{"A":1}"#;
    let confidential = || Confidential(Text::from(body));
    let tokens = AclFilter { policy: "p".into(), role: "r".into(), ..AclFilter::default() };
    let template = |read| Operation::AclTemplatedPolicy(read);
    let preview = TemplatedPolicyRead::Preview { name: "builtin/dns".into(), body: body.into() };
    for (method, path, expected) in [
        ("PUT", "bootstrap", Operation::AclBootstrap { body: confidential() }),
        ("POST", "login", Operation::AclLogin { body: confidential() }),
        ("POST", "logout", Operation::AclLogout),
        ("GET", "replication", Operation::AclReplicationStatus),
        ("GET", "tokens?policy=p&role=r", read(AclKind::Token, AclSelect::All(tokens))),
        ("GET", "token/self", read(AclKind::Token, AclSelect::Self_)),
        ("GET", "token/x/y", read(AclKind::Token, id())),
        ("PUT", "token", write(AclKind::Token, AclVerb::Create, "", body)),
        ("PUT", "token/x", write(AclKind::Token, AclVerb::Update, "x", body)),
        ("PUT", "token/x/clone", write(AclKind::Token, AclVerb::Clone, "x", body)),
        ("PUT", "token/x?import", write(AclKind::Token, AclVerb::Import, "x", body)),
        ("DELETE", "token/x", write(AclKind::Token, AclVerb::Delete, "x", "")),
        ("GET", "policies", read(AclKind::Policy, AclSelect::all())),
        ("GET", "policy/name/x/y", read(AclKind::Policy, AclSelect::Name("x/y".into()))),
        ("PUT", "role/x", write(AclKind::Role, AclVerb::Update, "x", body)),
        ("GET", "role/name/x", read(AclKind::Role, AclSelect::Name("x".into()))),
        ("GET", "auth-method/x/y", read(AclKind::AuthMethod, id())),
        ("PUT", "binding-rule", write(AclKind::BindingRule, AclVerb::Create, "", body)),
        ("GET", "templated-policies", template(TemplatedPolicyRead::All)),
        ("POST", "templated-policy/preview/builtin/dns", template(preview)),
    ] {
        let got = send(&rig, method, &format!("/v1/acl/{path}"), "t", body).await;
        assert_eq!(got.status, 200, "{path}: {}", got.body);
        assert_eq!(rig.fake.last_request().operation, expected, "{path}");
    }
    let count = rig.fake.count();
    for (method, path, status, text) in [
        ("GET", "/v1/acl/policy/", 400, "Missing policy ID"),
        ("DELETE", "/v1/acl/auth-method/", 400, "Missing auth method name"),
        ("POST", "/v1/acl/logout", 401, "Supplied token does not exist"),
        ("POST", "/v1/acl/login", 400, "Request decode failed"),
        ("PUT", "/v1/acl/tokens", 405, "method PUT not allowed"),
        ("GET", "/v1/acl/info/s3cret", 410, "GET /v1/acl/info/: Consul 1.11 removed"),
    ] {
        let got = rig.client.send(method, path, &[], "").await;
        assert_eq!(got.status, status, "{path}: {}", got.body);
        assert!(got.body.starts_with(text), "{path}: {}", got.body);
    }
    assert_eq!(rig.fake.count(), count);
}

#[tokio::test]
async fn unknown_tokens_and_policies_are_denied() {
    let outcome = AnswerOutcome::Absent;
    let meta = AnswerMeta::default();
    let rig = start(FakeRpcClient::answering(Ok(Answer { outcome, meta, body: "".into() })));
    for (method, path, status, text) in [
        ("GET", "token/a", 403, "Requested token does not exist: ACL not found"),
        ("PUT", "token/a/clone", 403, "Requested token does not exist: ACL not found"),
        ("GET", "policy/a", 403, "Requested policy does not exist: ACL not found"),
        ("GET", "policy/name/a", 403, "Requested policy does not exist: ACL not found"),
        ("GET", "role/a", 404, "Requested role does not exist: ACL not found"),
        ("DELETE", "token/a", 404, "Cannot find token to delete"),
    ] {
        let got = send(&rig, method, &format!("/v1/acl/{path}"), "t", "{}").await;
        assert_eq!((got.status, &*got.body), (status, text), "{method} {path}");
    }
}

#[tokio::test]
async fn expanded_token_names_the_agent() {
    let answer = found(AnswerMeta::default(), r#"{"AccessorID":"a"}"#);
    let rig = start(FakeRpcClient::answering(answer));
    let got = send(&rig, "GET", "/v1/acl/token/a?expanded=true", "t", "").await;
    let expected = r#"{"AccessorID":"a","AgentACLDefaultPolicy":"deny","AgentACLDownPolicy":"extend-cache","ResolvedByAgent":"n1"}"#;
    assert_eq!(got.body, expected);
    let got = send(&rig, "GET", "/v1/acl/token/a", "t", "").await;
    assert_eq!(got.body, r#"{"AccessorID":"a"}"#);
}

#[tokio::test]
async fn tokens_of_the_agent_are_set() {
    let tokens = AgentTokens::default();
    let agent = (Resource::Agent, exact("n1"), Rule::Write);
    let rig = HttpFixture::with_acls(client().with_token("a", agent), tokens.clone());
    for (name, body, status) in [
        ("default", r#"{"Token": "1"}"#, 200),
        ("acl_agent_token", r#"{"token": "2"}"#, 200),
        ("agent_recovery", r#"{"Token": "3"}"#, 200),
        ("nope", r#"{"Token": "4"}"#, 404),
        ("dns", "{", 400),
    ] {
        let got = send(&rig, "PUT", &format!("/v1/agent/token/{name}"), "a", body).await;
        assert_eq!(got.status, status, "{name}: {}", got.body);
    }
    let current = tokens.current();
    assert_eq!((current.default.expose(), current.agent.expose()), ("1", "2"));
    // Works without servers.
    let got = send(&rig, "GET", "/v1/agent/self", "3", "").await;
    assert_eq!(got.status, 200, "{}", got.body);
}

#[tokio::test]
async fn acl_endpoints_are_missing_without_acls() {
    let rig = HttpFixture::start(client());
    for path in ["/v1/acl/tokens", "/v1/acl/bootstrap", "/v1/acl/list", "/v1/agent/token/default"] {
        let got = rig.client.send("PUT", path, &[], "").await;
        assert_eq!((got.status, &*got.body), (401, "ACL support disabled"), "{path}");
    }
    assert_eq!(rig.client.get("/v1/agent/self?token=x").await.status, 200);
}
