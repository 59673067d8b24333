//! Agents without a reachable server: what they answer from the cache, what they reject, and how
//! they recover.

use std::{fs, time::Duration};

use hickory_proto::rr::RecordType;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    client::{Client, Response},
    cluster::Cluster,
    dns::{DnsClient, summarize},
    timeouts, until,
};
use tokio::task::JoinSet;

use crate::dc1;

/// Blocking queries in progress when the connection is lost.
const BLOCKED_QUERIES: usize = 1000;

pub(crate) const DNS: u16 = 8600;

pub(crate) const WEB: &str = "/v1/health/service/web";
pub(crate) const STALE: &str = "/v1/health/service/web?stale";
pub(crate) const CACHED: &str = "/v1/health/service/web?cached";

pub(crate) async fn register(agent: &AgentProcess, service: &str) {
    let body = json!({ "ID": format!("{service}-{}", agent.name), "Name": service, "Port": 80 });
    let client = agent.client();
    client.put("/v1/agent/service/register", body.to_string()).await.unwrap().ok().unwrap();
}

/// Returns the node names in an answer of `health/service`, which must have the status 200.
pub(crate) fn nodes(response: &Response) -> Result<Vec<String>, String> {
    response.ok().map_err(|error| format!("{error:#}"))?;
    let rows: Value = serde_json::from_slice(&response.body).map_err(|error| error.to_string())?;
    let name = |row: &Value| row["Node"]["Node"].as_str().map(str::to_owned);
    Ok(rows.as_array().into_iter().flatten().filter_map(name).collect())
}

/// Waits until a lookup returns exactly these nodes, and returns the response.
pub(crate) async fn wait_for_nodes(client: &Client, path: &str, expected: &[&str]) -> Response {
    until(timeouts::CHANGE, &format!("{path} returns {expected:?}"), async || {
        let response = client.get(path).await.map_err(|error| format!("{error:#}"))?;
        let found = nodes(&response)?;
        if found == expected { Ok(response) } else { Err(format!("{found:?}")) }
    })
    .await
}

/// Waits until DNS returns this number of addresses.
pub(crate) async fn wait_for_dns_count(dns: &DnsClient, count: usize) {
    until(timeouts::CHANGE, &format!("DNS returns {count} addresses"), async || {
        let (code, answers) = summarize(&dns.query("web.service.consul", RecordType::A).await?);
        if answers.len() == count { Ok(()) } else { Err(format!("{code}: {answers:?}")) }
    })
    .await;
}

/// Returns an agent's connection status.
async fn server_status(client: &Client) -> Result<String, String> {
    let info = client.json("/v1/agent/self").await.map_err(|error| format!("{error:#}"))?;
    Ok(info["Stats"]["servers"]["standing"].as_str().unwrap_or_default().to_owned())
}

pub(crate) async fn wait_for_server_status(client: &Client, expected: &str) {
    until(timeouts::CHANGE, expected, async || match server_status(client).await? {
        status if status == expected => Ok(()),
        status => Err(status),
    })
    .await;
}

/// Checks that requests which need a leader are rejected with a reason.
pub(crate) async fn check_rejected(client: &Client, reason: &str) {
    let catalog = json!({ "Node": "ext", "Address": "192.0.2.1" }).to_string();
    for (method, path, body) in [
        (Method::GET, WEB, ""),
        (Method::GET, "/v1/health/service/web?consistent", ""),
        (Method::GET, "/v1/kv/k", ""),
        (Method::PUT, "/v1/kv/k", "no"),
        (Method::PUT, "/v1/catalog/register", catalog.as_str()),
    ] {
        let response = client.send(method.clone(), path, body.to_owned()).await.unwrap();
        let status = response.status;
        let text = response.text();
        assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR, "{method} {path}: {text}");
        assert!(text.contains(reason), "{method} {path}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_agent_answers_from_its_cache_across_restarts() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    cluster.agents[1].configure(json!({ "ports": { "dns": DNS, "https": -1 } }));
    cluster.launch().await;
    let dns = DnsClient((cluster.agents[1].host, DNS).into());
    register(&cluster.agents[1], "web").await;
    wait_for_dns_count(&dns, 1).await;
    let client_name = cluster.agents[1].name.clone();
    let expected = [client_name.as_str()];
    let client = cluster.agents[1].client();
    for path in [WEB, STALE, CACHED] {
        wait_for_nodes(&client, path, &expected).await;
    }
    let index = client.get(WEB).await.unwrap().index();
    let mut queries = JoinSet::new();
    let multiplexed =
        Client::multiplexed(cluster.agents[1].http_addr()).with_timeout(2 * timeouts::CHANGE);
    for number in 0..BLOCKED_QUERIES {
        let path = format!("{WEB}?index={index}&wait=300s&number={number}");
        let client = multiplexed.clone();
        queries.spawn(async move { client.get(&path).await.unwrap().status });
    }
    // By now the blocking queries have reached the server.
    assert_eq!(client.get(WEB).await.unwrap().status, StatusCode::OK);

    cluster.agents[0].kill();
    wait_for_server_status(&client, "cut off").await;
    while let Some(status) = queries.join_next().await {
        assert_eq!(status.unwrap(), StatusCode::INTERNAL_SERVER_ERROR);
    }
    check_rejected(&client, "no server of datacenter dc1 has been reachable for").await;
    let never = client.get("/v1/health/service/never?stale").await.unwrap();
    assert_eq!(never.status, StatusCode::INTERNAL_SERVER_ERROR, "{}", never.text());
    for path in [STALE, CACHED] {
        let answer = wait_for_nodes(&client, path, &expected).await;
        assert_eq!(answer.header("x-cache"), "HIT", "{path}");
        assert_eq!(answer.header("x-consul-knownleader"), "false", "{path}");
    }
    // The agent still answers and accepts registrations after a restart.
    cluster.agents[1].signal("INT");
    cluster.agents[1].wait_for_exit(timeouts::CHANGE).await;
    cluster.agents[1].start().await;
    register(&cluster.agents[1], "late").await;
    for path in [STALE, CACHED] {
        wait_for_nodes(&client, path, &expected).await;
    }
    wait_for_dns_count(&dns, 1).await;

    // The server restarts without data and learns the services from the agent.
    fs::remove_dir_all(cluster.agents[0].data_dir()).unwrap();
    cluster.run(0).await;
    wait_for_server_status(&client, "connected").await;
    for service in ["web", "late"] {
        wait_for_nodes(&client, &format!("/v1/health/service/{service}?consistent"), &expected)
            .await;
    }
    until(timeouts::CHANGE, "the cache is refreshed", async || {
        let answer = client.get(CACHED).await.map_err(|error| format!("{error:#}"))?;
        let age = answer.header("age").to_owned();
        if nodes(&answer)? == expected && age == "0" { Ok(()) } else { Err(age) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_or_unwritable_cache_is_logged_and_ignored() {
    let mut cluster = Cluster::start(&dc1(1, 1)).await;
    register(&cluster.agents[1], "web").await;
    let name = cluster.agents[1].name.clone();
    let client = cluster.agents[1].client();
    wait_for_nodes(&client, CACHED, &[name.as_str()]).await;
    cluster.agents[1].signal("INT");
    cluster.agents[1].wait_for_exit(timeouts::CHANGE).await;
    let file = cluster.agents[1].data_dir().join("cache");
    let whole = fs::read(&file).unwrap();
    let mut damaged = whole.clone();
    *damaged.last_mut().unwrap() ^= 1;
    let truncated = whole[..whole.len() - 1].to_vec();
    let later = [b"causeway cache 2\n", &whole[17..]].concat();
    for (content, message) in [
        (truncated, "truncated entry"),
        (damaged, "corrupt entry"),
        (later, "not a cache file, or one of another version"),
    ] {
        fs::write(&file, content).unwrap();
        cluster.agents[1].start().await;
        wait_for_nodes(&client, CACHED, &[name.as_str()]).await;
        cluster.agents[1].signal("INT");
        cluster.agents[1].wait_for_exit(timeouts::CHANGE).await;
        let log = cluster.agents[1].full_log();
        assert!(log.contains(message), "{message}: {log}");
        assert_eq!(fs::read(&file).unwrap()[..17], whole[..17], "the cache file was not replaced");
    }
    // The cache cannot replace a directory.
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    cluster.agents[1].start().await;
    wait_for_nodes(&client, CACHED, &[name.as_str()]).await;
    cluster.agents[1].signal("INT");
    assert!(cluster.agents[1].wait_for_exit(timeouts::CHANGE).await.success());
    assert!(cluster.agents[1].full_log().contains("could not save the cache"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_server_fails_no_request_at_its_agents() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    register(&cluster.agents[3], "web").await;
    let client = cluster.agents[3].client().with_timeout(timeouts::ANSWER);
    let index = wait_for_nodes(&client, WEB, &["dc1-c1"]).await.index();
    // This includes the leader and the server that the agent uses.
    for server in 0..3 {
        let query_client = client.clone();
        let path = format!("{WEB}?index={index}&wait=5s");
        let query = tokio::spawn(async move { query_client.get(&path).await });
        cluster.agents[server].signal("STOP");

        // The query waits for 5 s, so the requests cover each stage in which the agent notices the silence.
        while !query.is_finished() {
            let found = client.get(WEB).await.unwrap();
            assert_eq!(
                nodes(&found),
                Ok(vec!["dc1-c1".to_owned()]),
                "while server {server} is frozen"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        let waited = query.await.unwrap().unwrap();
        assert_eq!(
            nodes(&waited),
            Ok(vec!["dc1-c1".to_owned()]),
            "while server {server} was frozen"
        );
        cluster.agents[server].signal("CONT");
        cluster.leader("dc1", None).await;
    }
}
