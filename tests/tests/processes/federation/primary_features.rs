//! Every feature that involves the primary datacenter, in both datacenters, before and after a promotion.

use std::time::Duration;

use api::acl_record::Timestamp;
use certs::mesh::authority::MeshAuthority;
use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::{Client, Response},
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use time::OffsetDateTime;

use crate::acl::{self, MANAGEMENT};

/// Verifies [`JWT`].
const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEANo5a7nP4IEPdmW4Xo+2KZbDdtH4rfPVmsa6fov1sv3M=
-----END PUBLIC KEY-----
";

/// Expires in the year 2191.
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.eyJpYXQiOjE3MDAwMDAwMDAsImV4cCI6NzAwMDAwMDAwMH0.\
    FDbYipE5A6dcMURIwQslfrpdBjwMwUrl8pVtNC5P3ZzF_AfzjDjESImJJQPY3e9wUXXcVopJauuMmDFAleU8BQ";

const NO_BODY: Value = Value::Null;

/// The only server of a datacenter.
struct Server(Client);

impl Server {
    /// `request` is a method and a path below `/v1/`.
    async fn send(&self, token: &str, request: &str, body: &Value) -> Response {
        let (method, path) = request.split_once(' ').unwrap();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let path = format!("/v1/{path}");
        let headers = [("X-Consul-Token", token)];
        self.0.send_with(method.parse().unwrap(), &path, &headers, body).await.unwrap()
    }

    /// Sends a request with the management token, which must succeed at once.
    async fn call(&self, request: &str, body: Value) -> Value {
        let response = self.send(MANAGEMENT, request, &body).await;
        assert_eq!(response.status, StatusCode::OK, "{request}: {}", response.text());
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Repeats a read until its answer contains a text.
    async fn wait_for(&self, token: &str, request: &str, text: &str) {
        until(timeouts::CHANGE, request, async || {
            let answer = self.send(token, request, &NO_BODY).await.text();
            if answer.contains(text) { Ok(()) } else { Err(format!("no {text} in {answer}")) }
        })
        .await;
    }

    /// Returns the secret of a new token of an auth method in dc1.
    async fn log_in(&self, method: &str) -> String {
        let login = json!({ "AuthMethod": method, "BearerToken": JWT });
        let token = self.call("POST acl/login?dc=dc1", login).await;
        assert_eq!((&token["Local"], text(&token, "AuthMethod")), (&json!(false), method));
        text(&token, "SecretID").to_owned()
    }

    async fn accepts(&self, token: &str) -> bool {
        self.send(token, "GET acl/token/self", &NO_BODY).await.status == StatusCode::OK
    }

    async fn left_behind(&self) -> Vec<String> {
        let findings = self.call("GET federation/promote/dc2", NO_BODY).await;
        findings.as_array().unwrap().iter().map(|it| text(it, "Kind").to_owned()).collect()
    }
}

fn text<'a>(record: &'a Value, field: &str) -> &'a str {
    record[field].as_str().unwrap_or_else(|| panic!("no {field} in {record}"))
}

fn auth_method(name: &str, description: &str) -> Value {
    let config = json!({ "JWTValidationPubKeys": [PUBLIC_KEY], "JWTSupportedAlgs": ["EdDSA"] });
    json!({
        "Name": name, "Description": description, "Type": "jwt", "TokenLocality": "global", "Config": config,
    })
}

async fn create_auth_method(server: &Server, name: &str) {
    server.call("PUT acl/auth-method", auth_method(name, "")).await;
    let rule = json!({ "AuthMethod": name, "BindType": "service", "BindName": "web" });
    server.call("PUT acl/binding-rule", rule).await;
}

/// Writes policies, roles and tokens at one server, and reads them at the other.
async fn use_acl_records(writer: &Server, reader: &Server, name: &str) {
    let policy = writer.call("PUT acl/policy", json!({ "Name": name })).await;
    let links = json!([{ "Name": name }]);
    let role = writer.call("PUT acl/role", json!({ "Name": name, "Policies": links })).await;
    let token = writer.call("PUT acl/token", json!({ "Roles": links })).await;
    let path = format!("acl/token/{}", text(&token, "AccessorID"));
    let clone = writer.call(&format!("PUT {path}/clone"), json!({})).await;
    writer.call(&format!("PUT {path}"), json!({ "Description": "changed" })).await;
    reader.wait_for(text(&token, "SecretID"), "GET acl/token/self", "changed").await;
    writer.call(&format!("DELETE acl/token/{}", text(&clone, "AccessorID")), NO_BODY).await;
    writer.call(&format!("DELETE acl/role/{}", text(&role, "ID")), NO_BODY).await;
    writer.call(&format!("DELETE acl/policy/{}", text(&policy, "ID")), NO_BODY).await;
    let again = writer.send("", "PUT acl/bootstrap", &NO_BODY).await.text();
    assert!(again.contains("ACL bootstrap no longer allowed"), "{again}");
}

/// Logs in and out with an auth method of dc1. Both take effect there at once.
async fn use_logins(server: &Server, [dc1, dc2]: [&Server; 2], method: &str) {
    let token = server.log_in(method).await;
    assert!(dc1.accepts(&token).await);
    dc2.wait_for(&token, "GET acl/token/self", method).await;
    server.send(&token, "POST acl/logout?dc=dc1", &NO_BODY).await.ok().unwrap();
    assert!(!dc1.accepts(&token).await);

    let path = format!("acl/auth-method/{method}?dc=dc1");
    server.call(&format!("PUT {path}"), auth_method(method, "new keys")).await;
    let token = server.log_in(method).await;
    dc2.wait_for(&token, "GET acl/token/self", method).await;
    server.call(&format!("DELETE {path}"), NO_BODY).await;
    assert!(!dc1.accepts(&token).await);
    dc2.wait_for(&token, "GET acl/token/self", "ACL not found").await;
}

/// Changes configuration entries, intentions and the CA at one server, and reads them at the other.
async fn use_mesh(writer: &Server, reader: &Server, name: &str) {
    let entry = json!({ "Kind": "service-defaults", "Name": name, "Protocol": "http" });
    assert_eq!(writer.call("PUT config?cas=0", entry).await, true);
    let intention = format!("connect/intentions/exact?source=web&destination={name}");
    writer.call(&format!("PUT {intention}"), json!({ "Action": "allow" })).await;
    let root = writer.call("PUT federation/mesh/rotate-ca", NO_BODY).await;
    let entry = format!("config/service-defaults/{name}");
    reader.wait_for(MANAGEMENT, &format!("GET {entry}"), "http").await;
    reader.wait_for(MANAGEMENT, &format!("GET {intention}"), "allow").await;
    for server in [writer, reader] {
        server.wait_for(MANAGEMENT, "GET connect/ca/roots", text(&root, "ActiveRootID")).await;
    }
    writer.call(&format!("GET agent/connect/ca/leaf/{name}"), NO_BODY).await;
    writer.call(&format!("DELETE {intention}"), NO_BODY).await;
    writer.call(&format!("DELETE {entry}"), NO_BODY).await;
}

/// Expired tokens are hidden, but their expiration time cannot change until they are deleted.
async fn use_expiry(server: &Server, id: &str) {
    let request = format!("PUT acl/token/{id}?import");
    let secret = id.replace('a', "b");
    for lifetime in [Duration::from_secs(1), Duration::from_secs(3600)] {
        until(timeouts::CHANGE, "the token is created", async || {
            let expires = Timestamp::of(OffsetDateTime::now_utc() + lifetime);
            let token = json!({ "SecretID": secret, "ExpirationTime": expires });
            server.send(MANAGEMENT, &request, &token).await.ok().map_err(|error| error.to_string())
        })
        .await;
    }
}

/// What only the primary does, and what names it.
async fn use_operations(cluster: &Cluster, servers: [&Server; 2], primary: usize) {
    let server = servers[primary];
    let other = servers[1 - primary];
    let dc = format!("dc{}", primary + 1);
    let status = other.call("GET acl/replication", NO_BODY).await;
    assert_eq!((text(&status, "SourceDatacenter"), &status["Running"]), (&*dc, &json!(true)));
    other
        .wait_for(MANAGEMENT, &format!("PUT federation/drain/{dc}?dry-run"), "is the primary")
        .await;
    other.call("GET operator/keyring", NO_BODY).await;

    let refusal = other.send("", "PUT acl/bootstrap", &NO_BODY).await.text();
    let index: String = refusal.chars().filter(char::is_ascii_digit).collect();
    std::fs::write(cluster.agents[primary].data_dir().join("acl-bootstrap-reset"), index).unwrap();
    other.call("PUT acl/bootstrap", NO_BODY).await;

    let revoked = server.call("PUT acl/token", json!({})).await;
    let snapshot = server.send(MANAGEMENT, "GET snapshot", &NO_BODY).await.body;
    server.call(&format!("DELETE acl/token/{}", text(&revoked, "AccessorID")), NO_BODY).await;
    let restore = format!("/v1/snapshot?token={MANAGEMENT}");
    server.0.put(&restore, snapshot.clone()).await.unwrap().ok().unwrap();
    let refusal = server.send(text(&revoked, "SecretID"), "GET acl/token/self", &NO_BODY).await;
    assert!(refusal.text().contains("ACL not found"), "{}", refusal.text());

    let token = server.call("PUT acl/token", json!({ "Description": "later" })).await;
    other.wait_for(text(&token, "SecretID"), "GET acl/token/self", "later").await;
    let restore = format!("/v1/snapshot?global-records&token={MANAGEMENT}");
    server.0.put(&restore, snapshot).await.unwrap().ok().unwrap();
    other.wait_for(text(&token, "SecretID"), "GET acl/token/self", "ACL not found").await;
}

async fn use_everything(cluster: &Cluster, servers: [&Server; 2], primary: usize) {
    let in_both = async {
        for (writer, reader) in [(0, 1), (1, 0)] {
            let name = format!("name-{primary}-{writer}");
            use_acl_records(servers[writer], servers[reader], &name).await;
            use_logins(servers[writer], servers, &name).await;
            use_mesh(servers[writer], servers[reader], &name).await;
        }
    };
    let id = format!("aaaaaaaa-0000-4000-8000-00000000000{primary}");
    tokio::join!(in_both, use_expiry(servers[0], &id));
    use_operations(cluster, servers, primary).await;
}

/// Returns a configuration of the CA with a root of another origin.
async fn external_root(server: &Server) -> Value {
    let roots = server.call("GET connect/ca/roots", NO_BODY).await;
    let now = OffsetDateTime::now_utc();
    let ttl = Duration::from_hours(5 * 365 * 24);
    let root = MeshAuthority::create_root(text(&roots, "TrustDomain"), now, ttl).unwrap();
    let config = json!({ "RootCert": root.certificate_pem(), "PrivateKey": root.key_pem() });
    json!({ "Provider": "consul", "Config": config })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_feature_of_the_primary_works_after_a_promotion() {
    let shapes = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::plan(&shapes);
    acl::launch(&mut cluster).await;
    let [dc1, dc2] =
        &[0, 1].map(|index| Server(cluster.agents[index].client().with_timeout(timeouts::ANSWER)));
    for name in ["name-0-0", "name-0-1", "name-1-0", "name-1-1"] {
        create_auth_method(dc1, name).await;
    }
    use_everything(&cluster, [dc1, dc2], 0).await;

    // What cannot move is named before and after the promotion.
    let local = json!({ "Local": true, "Policies": [{ "Name": "global-management" }] });
    let local = dc1.call("PUT acl/token", local).await;
    assert_eq!(dc1.left_behind().await, ["auth-method", "auth-method", "token"]);
    let mut local_logins = auth_method("ci", "");
    local_logins["TokenLocality"] = "local".into();
    dc1.call("PUT acl/auth-method", local_logins).await;
    for (policy, findings) in [("builtin/global-read-only", 3), ("global-management", 4)] {
        let role = json!({ "Name": format!("ci-{findings}"), "Policies": [{ "Name": policy }] });
        dc1.call("PUT acl/role", role).await;
        let rule =
            json!({ "AuthMethod": "ci", "BindType": "role", "BindName": format!("ci-{findings}") });
        dc1.call("PUT acl/binding-rule", rule).await;
        assert_eq!(dc1.left_behind().await.len(), findings, "{policy}");
    }
    dc1.call("DELETE acl/auth-method/ci", NO_BODY).await;
    let external = external_root(dc1).await;
    dc1.call("PUT connect/ca/configuration", external.clone()).await;
    dc1.call("PUT federation/promote/dc2?force", NO_BODY).await;
    dc1.wait_for(MANAGEMENT, "GET federation/promote/dc2", "key of the external root").await;
    assert_eq!(dc1.left_behind().await, ["auth-method", "auth-method", "token", "mesh-ca"]);
    let policy = json!({ "Name": "refused" });
    let refusal = dc1.send(text(&local, "SecretID"), "PUT acl/policy", &policy).await.text();
    assert!(refusal.contains("token of the request is local to dc1"), "{refusal}");
    dc1.call(&format!("DELETE acl/token/{}", text(&local, "AccessorID")), NO_BODY).await;
    dc1.call("PUT connect/ca/configuration", external).await;
    assert_eq!(dc1.left_behind().await, ["auth-method", "auth-method"]);
    dc1.call("PUT connect/ca/configuration", json!({ "Provider": "consul", "Config": {} })).await;

    use_everything(&cluster, [dc1, dc2], 1).await;
    create_auth_method(dc2, "moved").await;
    assert!(dc1.left_behind().await.is_empty());
    for server in [dc1, dc2] {
        let status = server.call("GET federation/status", NO_BODY).await;
        assert_eq!(status["Primary"], json!({ "Datacenter": "dc2", "Epoch": 1, "Restored": [] }));
    }
}
