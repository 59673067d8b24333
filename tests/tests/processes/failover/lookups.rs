//! Failover of lookups: when the local instances fail, and then the datacenters they failed over
//! to.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use hickory_proto::{op::ResponseCode, rr::RecordType};
use hyper::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tests::harness::{
    client::{Client, Response},
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, summarize},
    timeouts, until,
};

/// How long a service must be healthy before lookups return to it.
const HOLD_DOWN: Duration = Duration::from_secs(3);

pub(crate) const DNS_PORT: u16 = 8600;

const WEB: &str = "/v1/health/service/web?passing";

/// Addresses of the instances, one per datacenter.
pub(crate) const ADDRESSES: [&str; 3] = ["10.9.0.1", "10.9.0.2", "10.9.0.3"];

/// Starts three datacenters with one server each. dc1 also has a client agent, and the failover
/// policy if it is not null.
pub(crate) async fn start(policy: Value) -> Cluster {
    let dc = |dc, clients| DatacenterSpec { dc, servers: 1, clients };
    let mut cluster = Cluster::plan(&[dc("dc1", 1), dc("dc2", 0), dc("dc3", 0)]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "ports": { "dns": DNS_PORT, "https": -1 } }));
        if agent.name.starts_with("dc1") && !policy.is_null() {
            agent.configure(json!({ "failover": policy }));
        }
    }
    cluster.launch().await;
    cluster.wait_for_mirrors().await;
    cluster
}

fn server(cluster: &Cluster, dc: &str) -> usize {
    cluster.servers(dc)[0]
}

/// Registers the instance of a datacenter with a check status.
pub(crate) async fn set_status(cluster: &Cluster, dc: usize, status: &str) {
    let client = cluster.agents[server(cluster, &format!("dc{}", dc + 1))].client();
    let body = json!({
        "Node": format!("node-{}", ADDRESSES[dc]),
        "Address": ADDRESSES[dc],
        "Service": { "ID": "web", "Service": "web", "Port": 80 },
        "Checks": [{ "Name": "alive", "CheckID": "alive", "ServiceID": "web", "Status": status }],
    });
    client.put("/v1/catalog/register", body.to_string()).await.unwrap().ok().unwrap();
}

async fn get(client: &Client, path: &str) -> Result<Response, String> {
    client.get(path).await.map_err(|error| format!("{error:#}"))
}

/// Returns the node addresses in an answer.
fn addresses(response: &Response) -> Result<Vec<String>, String> {
    let rows: Vec<Value> =
        serde_json::from_slice(&response.body).map_err(|_| response.text().to_owned())?;
    let at = |row: &Value| {
        row["Node"]["Address"].as_str().or(row["Address"].as_str()).map(str::to_owned)
    };
    rows.iter().map(|row| at(row).ok_or_else(|| row.to_string())).collect()
}

/// Waits until a lookup returns the instances of exactly these datacenters.
pub(crate) async fn wait_until_served_by(client: &Client, path: &str, dcs: &[usize]) -> Response {
    let expected: Vec<String> = dcs.iter().map(|dc| ADDRESSES[*dc].to_owned()).collect();
    let served: Vec<String> = dcs.iter().map(|dc| format!("dc{}", dc + 1)).collect();
    let what = format!("{path} is served by {}", served.join(", "));
    let mut last = None;
    until(timeouts::CHANGE, &what, async || {
        let found = get(client, path).await?;
        let matches = addresses(&found)? == expected
            && found.header("x-causeway-served-dc") == served.join(", ");
        let description =
            format!("{:?} by {}", addresses(&found), found.header("x-causeway-served-dc"));
        last = Some(found);
        if matches { Ok(()) } else { Err(description) }
    })
    .await;
    last.unwrap()
}

/// Repeats lookups over HTTP and DNS until stopped, and records empty and failed answers.
fn start_lookups(client: Client, dns: DnsClient) -> (Arc<AtomicBool>, Arc<Mutex<Vec<String>>>) {
    let stop = Arc::<AtomicBool>::default();
    let failed = Arc::<Mutex<Vec<String>>>::default();
    let stopped = stop.clone();
    let notes = failed.clone();
    tokio::spawn(async move {
        while !stopped.load(Relaxed) {
            for path in [WEB, "/v1/health/service/web?passing&stale"] {
                let found = get(&client, path).await.and_then(|found| addresses(&found));
                match found {
                    Ok(found) if !found.is_empty() => {}
                    other => notes.lock().push(format!("{path}: {other:?}")),
                }
            }
            let answer = dns.query("web.service.consul.", RecordType::A).await;
            match answer.as_ref().map(summarize) {
                Ok((ResponseCode::NoError, found)) if !found.is_empty() => {}
                other => notes.lock().push(format!("DNS: {other:?}")),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    (stop, failed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_answers_every_lookup_through_three_failures() {
    let policy = json!({ "datacenters": ["dc2", "dc3"], "hold_down": "3s" });
    let mut cluster = start(policy).await;
    for dc in 0..3 {
        set_status(&cluster, dc, "passing").await;
    }
    let index = cluster.clients("dc1")[0];
    let client = cluster.agents[index].client();
    let host = cluster.agents[index].host;
    let dns = DnsClient((host, DNS_PORT).into());
    wait_until_served_by(&client, WEB, &[0]).await;
    // Wait until both other datacenters are mirrored.
    for dc in ["dc2", "dc3"] {
        until(timeouts::CHANGE, "the service is mirrored", async || {
            let found = get(&client, &format!("{WEB}&stale&dc={dc}")).await?;
            let is_mirror = found.header("x-causeway-source") == "mirror";
            if is_mirror && !addresses(&found)?.is_empty() { Ok(()) } else { Err(found.text()) }
        })
        .await;
    }
    let (stop, failed) = start_lookups(client.clone(), dns);

    // Blocking queries return when the service fails over.
    let index = get(&client, WEB).await.unwrap().header("x-consul-index").to_owned();
    let waiting = tokio::spawn({
        let client = client.clone().with_timeout(timeouts::CHANGE);
        async move { get(&client, &format!("{WEB}&index={index}&wait=60s")).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    set_status(&cluster, 0, "critical").await;
    let moved = waiting.await.unwrap().unwrap();
    assert_eq!(moved.header("x-causeway-served-dc"), "dc2", "{}", moved.text());
    let found = wait_until_served_by(&client, WEB, &[1]).await;
    assert_eq!(found.header("x-causeway-source"), "mirror");
    assert!(found.text().contains(r#""Datacenter":"dc2""#), "{}", found.text());
    let target = dns.query("web.service.consul.", RecordType::SRV).await.unwrap();
    assert!(format!("{target:?}").contains("node.dc2.consul"), "{target:?}");

    // Requests with `?dc=` and requests for the catalog do not fail over.
    let second = server(&cluster, "dc2");
    let remote = cluster.agents[second].client();
    let named = get(&remote, &format!("{WEB}&dc=dc1")).await.unwrap();
    assert_eq!((named.text(), named.header("x-causeway-served-dc")), ("[]".to_owned(), ""));
    let catalog = get(&client, "/v1/catalog/service/web").await.unwrap();
    assert_eq!(
        (addresses(&catalog), catalog.header("x-causeway-served-dc")),
        (Ok(vec![ADDRESSES[0].into()]), "")
    );

    cluster.agents[second].kill();
    wait_until_served_by(&client, WEB, &[2]).await;
    let third = server(&cluster, "dc3");
    stop.store(true, Relaxed);
    let failures = std::mem::take(&mut *failed.lock());
    assert!(failures.is_empty(), "{failures:#?}");

    cluster.agents[third].kill();
    wait_for_last_resort(&client).await;
}

/// Waits until the answer has the last known instance of dc2, and says that it is unconfirmed.
async fn wait_for_last_resort(client: &Client) {
    until(timeouts::CHANGE, "the last resort answers", async || {
        let found = get(client, WEB).await?;
        let is_marked = found.header("x-causeway-unconfirmed") == "true";
        if is_marked && addresses(&found)? == [ADDRESSES[1]] { Ok(()) } else { Err(found.text()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_return_after_the_hold_down_and_spill_adds_remote_instances() {
    let policy = json!({ "datacenters": ["dc2", "dc3"], "hold_down": "3s" });
    let mut cluster = start(policy).await;
    for dc in 0..3 {
        set_status(&cluster, dc, "passing").await;
    }
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    set_status(&cluster, 0, "critical").await;
    wait_until_served_by(&client, WEB, &[1]).await;
    // Otherwise, the instance could recover before the leader sees that it has failed.
    let index = server(&cluster, "dc1");
    let leader = cluster.agents[index].client();
    until(timeouts::CHANGE, "the failover is recorded", async || {
        let metrics = get(&leader, "/v1/agent/metrics?format=prometheus").await?;
        let is_recorded = metrics.text().contains("\ncauseway_failover_services 1\n");
        is_recorded.then_some(()).ok_or_else(|| "not yet".to_owned())
    })
    .await;
    set_status(&cluster, 0, "passing").await;
    let healthy = tokio::time::Instant::now();
    wait_until_served_by(&client, WEB, &[0]).await;
    assert!(healthy.elapsed() >= HOLD_DOWN - Duration::from_millis(200), "{:?}", healthy.elapsed());

    let policy = json!({ "min_healthy": 2, "spill": true, "datacenters": ["dc3", "dc2"] });
    cluster.agents[index].configure(json!({ "failover": policy }));
    cluster.agents[index].kill();
    cluster.run(index).await;
    wait_until_served_by(&client, WEB, &[0, 2]).await;
    set_status(&cluster, 2, "critical").await;
    wait_until_served_by(&client, WEB, &[0, 1]).await;
    let dns = DnsClient((cluster.agents[index].host, DNS_PORT).into());
    let (_, mut found) = summarize(&dns.query("web.service.consul.", RecordType::A).await.unwrap());
    found.sort();
    assert_eq!(found, [ADDRESSES[0], ADDRESSES[1]]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_resolver_sets_the_policy_until_it_is_deleted() {
    let cluster = start(Value::Null).await;
    for dc in 0..3 {
        set_status(&cluster, dc, "passing").await;
    }
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    set_status(&cluster, 0, "critical").await;
    until(timeouts::CHANGE, "no datacenter serves web", async || {
        let found = get(&client, WEB).await?;
        let plain = found.header("x-causeway-served-dc").is_empty() && found.text() == "[]";
        if plain { Ok(()) } else { Err(found.text()) }
    })
    .await;
    let index = get(&client, WEB).await.unwrap().header("x-consul-index").to_owned();
    let entry = json!({
        "Kind": "service-resolver",
        "Name": "web",
        "Failover": { "*": { "Datacenters": ["dc3"] } },
    });
    client.put("/v1/config", entry.to_string()).await.unwrap().ok().unwrap();
    wait_until_served_by(&client, WEB, &[2]).await;
    until(timeouts::CHANGE, "dc2 is mirrored", async || {
        let found = get(&client, &format!("{WEB}&stale&dc=dc2")).await?;
        let is_there = found.header("x-causeway-source") == "mirror" && found.text() != "[]";
        if is_there { Ok(()) } else { Err(found.text()) }
    })
    .await;
    let remote = get(&client, &format!("{WEB}&index={index}&wait=1s")).await.unwrap();
    assert_eq!(addresses(&remote), Ok(vec![ADDRESSES[2].into()]));
    // Blocking queries return when the policy changes.
    let index = remote.header("x-consul-index").to_owned();
    let waiting = tokio::spawn({
        let client = client.clone().with_timeout(timeouts::CHANGE);
        async move { get(&client, &format!("{WEB}&index={index}&wait=60s")).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    let entry = json!({
        "Kind": "service-resolver",
        "Name": "web",
        "Redirect": { "Service": "web", "Datacenter": "dc2" },
    });
    let redirected = client.put("/v1/config", entry.to_string()).await.unwrap();
    assert_eq!(redirected.text(), "true");
    let woken = waiting.await.unwrap().unwrap();
    assert_eq!(addresses(&woken), Ok(vec![ADDRESSES[1].into()]), "{:?}", woken.headers);
    let path = "/v1/config/service-resolver/web";
    client.send(Method::DELETE, path, Bytes::new()).await.unwrap().ok().unwrap();
    let plain = get(&client, WEB).await.unwrap();
    assert_eq!((plain.text(), plain.header("x-causeway-served-dc")), ("[]".to_owned(), ""));

    // For an unknown datacenter the answer is an error rather than an empty list.
    let entry = json!({
        "Kind": "service-resolver", "Name": "web", "Redirect": { "Datacenter": "dc9" },
    });
    client.put("/v1/config", entry.to_string()).await.unwrap().ok().unwrap();
    let unknown = get(&client, WEB).await.unwrap();
    assert!(unknown.text().contains("no mirror of dc9 yet"), "{}", unknown.text());
    assert!(unknown.status.is_server_error(), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_wakes_when_a_datacenter_joins() {
    let mut cluster = start(json!({ "datacenters": ["dc2"] })).await;
    for dc in 0..2 {
        set_status(&cluster, dc, "passing").await;
    }
    set_status(&cluster, 0, "critical").await;
    let home = server(&cluster, "dc1");
    let remote = server(&cluster, "dc2");
    let client = cluster.agents[home].client();
    wait_until_served_by(&client, WEB, &[1]).await;
    cluster.agents[remote].kill();
    cluster.agents[home].kill();
    cluster.run(home).await;
    let mut index = until(timeouts::CHANGE, "the answer is empty", async || {
        let found = get(&client, WEB).await?;
        let is_empty = addresses(&found)?.is_empty();
        if is_empty { Ok(found.header("x-consul-index").to_owned()) } else { Err(found.text()) }
    })
    .await;
    // The index also changes without the instances, for example with the health of dc2. A client then waits again.
    let waiting = tokio::spawn(async move {
        loop {
            let answer = get(&client, &format!("{WEB}&wait=300s&index={index}")).await.unwrap();
            let found = addresses(&answer).unwrap();
            if !found.is_empty() {
                return found;
            }
            assert_ne!(answer.header("x-consul-index"), index, "the query must wait for a change");
            index = answer.header("x-consul-index").to_owned();
        }
    });
    cluster.run(remote).await;
    let found = tokio::time::timeout(timeouts::CHANGE, waiting).await.unwrap().unwrap();
    assert_eq!(found, [ADDRESSES[1]]);
}

/// Runs `failover explain` for lost datacenters. Returns the exit code, the report, and the
/// datacenters that lookups in dc1 would use.
fn explain(cluster: &Cluster, lost: &str) -> (i32, Value, Vec<String>) {
    let agent = &cluster.agents[cluster.clients("dc1")[0]];
    let lose = format!("-lose={lost}");
    let (code, out, err) =
        agent.run(&["failover", "explain", &lose, "-service=web", "-format=json"]);
    let report: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}"));
    let callers = report["Services"][0]["Callers"].as_array().cloned().unwrap_or_default();
    let home = callers.into_iter().find(|it| it["Datacenter"] == "dc1").unwrap_or_default();
    let then = home["Then"].as_array().cloned().unwrap_or_default();
    let then = then.iter().map(|it| it["Datacenter"].as_str().unwrap().to_owned()).collect();
    (code.unwrap(), report, then)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_explain_predicts_the_result_of_a_loss() {
    let mut cluster = start(json!({ "datacenters": ["dc2", "dc3"], "hold_down": "3s" })).await;
    for dc in 1..3 {
        set_status(&cluster, dc, "passing").await;
    }
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    wait_until_served_by(&client, WEB, &[1]).await;
    until(timeouts::CHANGE, "dc3 is mirrored", async || {
        let (code, found, then) = explain(&cluster, "dc2");
        if (code, &*then) == (0, &["dc3".to_owned()]) { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
    let (code, found, then) = explain(&cluster, "dc2,dc3");
    assert_eq!((code, then.len()), (2, 0), "{found}");
    assert_eq!(found["Nowhere"], json!(["web"]));
    let agent = &cluster.agents[server(&cluster, "dc1")];
    let (code, out, err) = agent.run(&["failover", "explain", "-lose=*", "-service=web"]);
    assert_eq!(code, Some(0), "{out}{err}");
    for lost in ["Without dc1:", "Without dc2:", "Without dc3:"] {
        assert!(out.contains(lost), "{out}");
    }
    let (code, _, err) = agent.run(&["failover", "explain", "-lose=dc9"]);
    assert_eq!(code, Some(1), "{err}");
    assert!(err.contains("unknown datacenter dc9; known datacenters: dc1, dc2, dc3"), "{err}");

    // The prediction is correct.
    let index = server(&cluster, "dc2");
    cluster.agents[index].kill();
    wait_until_served_by(&client, WEB, &[2]).await;
    let (code, found, then) = explain(&cluster, "dc2");
    assert_eq!((code, then), (0, vec!["dc3".to_owned()]), "{found}");
    let index = server(&cluster, "dc3");
    let (code, _, then) = explain(&cluster, "dc3");
    assert_eq!((code, then.len()), (2, 0));
    cluster.agents[index].kill();
    wait_for_last_resort(&client).await;
    // Without an assumption, the report includes what is lost now.
    until(timeouts::CHANGE, "the lost datacenters are reported", async || {
        let (code, found, _) = explain(&cluster, "");
        let lost = found["Lost"].as_array().map_or(0, Vec::len);
        let is_complete = found["Nowhere"] == json!(["web"]) && found["Unknown"] == json!([]);
        if (code, lost, is_complete) == (2, 2, true) { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// The mirror changes on one thread while others answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_answer_is_empty_while_remote_instances_fail_and_recover() {
    let cluster = start(json!({ "datacenters": ["dc2", "dc3"], "hold_down": "0s" })).await;
    let client = cluster.agents[server(&cluster, "dc1")].client();
    set_status(&cluster, 2, "passing").await;
    wait_until_served_by(&client, WEB, &[2]).await;
    let stop = Arc::new(AtomicBool::new(false));
    let look_up = |_| {
        let client = client.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            while !stop.load(Relaxed) {
                assert!(!addresses(&get(&client, WEB).await.unwrap()).unwrap().is_empty());
            }
        })
    };
    let lookups: Vec<_> = (0..4).map(look_up).collect();
    for _ in 0..20 {
        for (status, dc) in [("passing", 1), ("critical", 2)] {
            set_status(&cluster, 1, status).await;
            wait_until_served_by(&client, WEB, &[dc]).await;
        }
    }
    stop.store(true, Relaxed);
    for lookup in lookups {
        lookup.await.unwrap();
    }
}
