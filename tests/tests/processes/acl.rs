//! Access control. This file has what its tests share: clusters with access control, and their records.

mod federation;
mod lifecycle;
mod permissions;

use serde_json::{Value, json};
use tests::harness::{client::Client, cluster::Cluster, timeouts, until};

/// The secret of the first management token. The agents use it for their own requests.
pub(crate) const MANAGEMENT: &str = "5f1d8e0c-33a1-4a5e-9c1e-6f0f4ad0b001";

pub(crate) struct Token {
    pub(crate) accessor: String,
    pub(crate) secret: String,
}

/// Starts agents whose ACLs deny everything without a token. The first one must be the only server of
/// dc1. Other settings in their `acl` blocks remain.
pub(crate) async fn launch(cluster: &mut Cluster) {
    for agent in &mut cluster.agents {
        agent.configure(json!({ "primary_datacenter": "dc1" }));
        let acl = &mut agent.config["acl"];
        acl["enabled"] = json!(true);
        acl["default_policy"] = json!("deny");
        acl["token_ttl"] = json!("0s");
        // The harness sends its requests without a token.
        acl["tokens"] = json!({ "agent": MANAGEMENT, "default": MANAGEMENT });
    }
    for index in 0..cluster.agents.len() {
        cluster.spawn(index);
    }
    let server = cluster.agents[0].client();
    until(timeouts::CHANGE, "the first management token is created", async || {
        let body = json!({ "BootstrapSecret": MANAGEMENT }).to_string();
        let created = server.put("/v1/acl/bootstrap", body).await;
        created.and_then(|response| response.ok()).map_err(|error| format!("{error:#}"))
    })
    .await;
    cluster.launch().await;
    for agent in &mut cluster.agents {
        agent.config["acl"]["tokens"] = json!({ "agent": MANAGEMENT });
        agent.write_config();
        write(&agent.client(), "/v1/agent/reload", "").await;
    }
}

/// Sends a PUT request with the management token, and returns the answer.
pub(crate) async fn write(client: &Client, path: &str, body: impl Into<String>) -> String {
    let response = client.put(&format!("{path}?token={MANAGEMENT}"), body.into()).await.unwrap();
    response.ok().unwrap();
    response.text()
}

/// Creates a policy with rules in JSON.
pub(crate) async fn create_policy(client: &Client, name: &str, rules: &Value) {
    let policy = json!({ "Name": name, "Rules": rules.to_string() });
    write(client, "/v1/acl/policy", policy.to_string()).await;
}

/// Creates a token with one policy.
pub(crate) async fn create_token(client: &Client, policy: &str, is_local: bool) -> Token {
    let token = json!({ "Policies": [{ "Name": policy }], "Local": is_local });
    let created = write(client, "/v1/acl/token", token.to_string()).await;
    let created: Value = serde_json::from_str(&created).unwrap();
    let text = |field: &str| created[field].as_str().unwrap().to_owned();
    Token { accessor: text("AccessorID"), secret: text("SecretID") }
}
