//! Limits for the rate of requests (`limits.request_limits`).

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, cluster::Cluster};

use crate::dc1;

/// Allows one request in 1000 seconds.
const RATE: f64 = 0.001;

fn reload(server: &mut AgentProcess, request_limits: Value) {
    server.configure(json!({ "limits": { "request_limits": request_limits } }));
    server.write_config();
    let (code, _, err) = server.run(&["reload"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limited_rates_do_not_affect_health_and_discovery() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    let limits = json!({ "request_limits": { "mode": "enforcing", "write_rate": RATE } });
    cluster.agents[0].configure(json!({ "limits": limits }));
    cluster.launch().await;
    let server = cluster.agents[0].client();
    let agent = cluster.agents[1].client();
    // A registration may have used the token of the first write.
    server.put("/v1/kv/a", "1").await.unwrap();
    for client in [&server, &agent] {
        let refused = client.put("/v1/kv/a", "2").await.unwrap();
        let text = refused.text();
        assert_eq!(refused.status, 429, "{text}");
        assert!(text.contains("limits.request_limits.write_rate"), "{text}");
        assert!(refused.header("retry-after").parse::<u64>().unwrap() > 1, "{refused:?}");
    }
    agent.put("/v1/agent/service/register", r#"{ "Name": "web" }"#).await.unwrap().ok().unwrap();
    const DISCOVERY: &str = "/v1/health/service/web?stale";
    let found = agent.json(DISCOVERY).await.unwrap();
    assert_eq!(found[0]["Service"]["Service"], "web");

    reload(&mut cluster.agents[0], json!({ "mode": "enforcing", "read_rate": RATE }));
    agent.get("/v1/kv/a").await.unwrap();
    assert_eq!(agent.get("/v1/kv/a").await.unwrap().status, 429);
    let cached = agent.json(DISCOVERY).await.unwrap();
    assert_eq!(cached[0]["Service"]["Service"], "web");

    reload(&mut cluster.agents[0], json!({ "mode": "permissive", "write_rate": RATE }));
    for value in 0..3 {
        agent.put("/v1/kv/a", value.to_string()).await.unwrap().ok().unwrap();
    }
    let metrics = server.get("/v1/agent/metrics?format=prometheus").await.unwrap().text();
    for mode in ["enforcing", "permissive"] {
        let series =
            format!("causeway_request_rate_exceeded{{limit=\"write_rate\",mode=\"{mode}\"}}");
        assert!(metrics.contains(&series), "{metrics}");
    }
}
