//! Proxies and sidecars: registered at an agent, found through every interface, and removed with
//! their service.

use serde_json::{Value, json};
use tests::harness::{client::Client, cluster::Cluster};

async fn put(client: &Client, path: &str, body: Value) {
    client.put(path, body.to_string()).await.unwrap().ok().unwrap();
}

/// Returns the IDs of the instances in an answer of the catalog.
async fn ids(client: &Client, path: &str) -> Vec<String> {
    let list = client.json(path).await.unwrap();
    let id = |it: &Value| {
        let id = if it["Service"].is_object() { &it["Service"]["ID"] } else { &it["ServiceID"] };
        id.as_str().unwrap().to_owned()
    };
    list.as_array().unwrap().iter().map(id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sidecar_is_found_by_its_service_and_removed_with_it() {
    let cluster = Cluster::start(&crate::dc1(1, 1)).await;
    let client = cluster.agents[1].client();
    let web = json!({ "Name": "web", "Port": 8080, "Connect": { "SidecarService": {} } });
    put(&client, "/v1/agent/service/register", web).await;
    let sidecar = client.json("/v1/agent/service/web-sidecar-proxy").await.unwrap();
    assert_eq!((&sidecar["Kind"], &sidecar["Port"]), (&json!("connect-proxy"), &json!(21000)));
    assert_eq!(
        (&sidecar["Datacenter"], &sidecar["Proxy"]["LocalServicePort"]),
        (&json!("dc1"), &json!(8080))
    );
    for path in [
        "/v1/catalog/connect/web",
        "/v1/health/connect/web",
        "/v1/catalog/service/web-sidecar-proxy?filter=ServiceProxy.DestinationServiceName==web",
    ] {
        assert_eq!(ids(&client, path).await, ["web-sidecar-proxy"], "{path}");
    }
    // Nothing listens on its port.
    assert!(ids(&client, "/v1/health/connect/web?passing").await.is_empty());
    let mut proxy = json!({
        "Name": "proxy", "Port": 1, "Kind": "connect-proxy",
        "Proxy": { "DestinationServiceName": "web", "Config": { "a": 1 } },
    });
    for setting in [1, 2] {
        proxy["Proxy"]["Config"]["a"] = json!(setting);
        put(&client, "/v1/agent/service/register", proxy.clone()).await;
        let found = client.json("/v1/catalog/service/proxy").await.unwrap();
        assert_eq!(found[0]["ServiceProxy"]["Config"]["a"], setting);
    }
    assert_eq!(ids(&client, "/v1/health/connect/web?passing").await, ["proxy"]);
    put(&client, "/v1/agent/service/deregister/web", Value::Null).await;
    assert_eq!(ids(&client, "/v1/catalog/connect/web").await, ["proxy"]);
    let invalid = json!({ "Name": "x", "Port": 1, "Kind": "connect-proxy" }).to_string();
    assert_eq!(client.put("/v1/agent/service/register", invalid).await.unwrap().status, 400);
}
