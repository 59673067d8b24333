//! Answers about another datacenter from the local mirror.

use std::time::Duration;

use hickory_proto::{op::ResponseCode, rr::RecordType};
use hyper::StatusCode;
use serde_json::json;
use tests::harness::{
    client::{Client, Response},
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, summarize},
    timeouts, until,
};

const DNS_PORT: u16 = 8600;

const WEB: &str = "/v1/health/service/web";

/// Starts two datacenters that mirror some of each other's keys.
async fn start(servers: u8) -> Cluster {
    let specs = [
        DatacenterSpec { dc: "dc1", servers, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ];
    let mut cluster = Cluster::plan(&specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "federation": { "mirror_kv": ["config/"] },
            "ports": { "dns": DNS_PORT, "https": -1 },
        }));
    }
    cluster.launch().await;
    cluster
}

/// Registers an instance of `web` at an address.
async fn register(client: &Client, address: &str) {
    let body = json!({
        "Node": format!("node-{address}"),
        "Address": address,
        "Service": { "Service": "web", "Port": 80 },
    });
    client.put("/v1/catalog/register", body.to_string()).await.unwrap().ok().unwrap();
}

async fn get(client: &Client, path: &str) -> Result<Response, String> {
    client.get(path).await.map_err(|error| format!("{error:#}"))
}

fn is_mirrored(response: &Response) -> bool {
    response.header("x-causeway-source") == "mirror"
}

fn age(response: &Response) -> Duration {
    Duration::from_millis(response.header("x-consul-lastcontact").parse().expect("a number"))
}

/// Waits until an agent answers about dc2 from the mirror with the same result as a server of dc2.
async fn wait_for_mirror(client: &Client, source: &Client, path: &str) -> Response {
    until(timeouts::CHANGE, "the mirror is current", async || {
        let expected = get(source, &format!("{path}?stale")).await?;
        let found = get(client, &format!("{path}?dc=dc2&stale")).await?;
        let same = (found.status, found.index(), &found.body)
            == (expected.status, expected.index(), &expected.body);
        if is_mirrored(&found) && same && age(&found) < Duration::from_secs(5) {
            Ok(found)
        } else {
            Err(format!("{}: {:?}", found.text(), found.headers))
        }
    })
    .await
}

/// Waits until default reads from dc2 fail.
async fn wait_until_lost(client: &Client) {
    until(timeouts::CHANGE, "dc2 is lost", async || {
        let found = get(client, &format!("{WEB}?dc=dc2")).await?;
        if found.status == StatusCode::INTERNAL_SERVER_ERROR { Ok(()) } else { Err(found.text()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_answers_stale_reads_of_a_lost_datacenter() {
    let mut cluster = start(2).await;
    let lost = cluster.servers("dc2")[0];
    let source = cluster.agents[lost].client();
    register(&source, "10.9.0.1").await;
    for key in ["config/a", "other/a"] {
        assert!(source.kv_put(key, "1").await.unwrap());
    }
    let local = [cluster.servers("dc1"), cluster.clients("dc1")].concat();
    for agent in &local {
        let client = cluster.agents[*agent].client();
        for path in [WEB, "/v1/catalog/services", "/v1/catalog/nodes", "/v1/kv/config/a"] {
            wait_for_mirror(&client, &source, path).await;
        }
        let unmirrored = get(&client, "/v1/kv/other/a?dc=dc2&stale").await.unwrap();
        assert_eq!((unmirrored.status, is_mirrored(&unmirrored)), (StatusCode::OK, false));
        let fresh = get(&client, &format!("{WEB}?dc=dc2")).await.unwrap();
        assert_eq!((fresh.status, is_mirrored(&fresh)), (StatusCode::OK, false));
    }

    // Blocking queries return when the mirror changes.
    let client = cluster.agents[local[2]].client();
    let index = get(&client, &format!("{WEB}?dc=dc2&stale")).await.unwrap().index();
    let path = format!("{WEB}?dc=dc2&stale&index={index}&wait=60s");
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { get(&client, &path).await }
    });
    register(&source, "10.9.0.2").await;
    let woken = waiting.await.unwrap().unwrap();
    assert!(is_mirrored(&woken) && woken.text().contains("10.9.0.2"), "{}", woken.text());

    for agent in &local {
        wait_for_mirror(&cluster.agents[*agent].client(), &source, WEB).await;
    }
    cluster.agents[lost].kill();
    wait_until_lost(&client).await;
    for agent in local {
        let client = cluster.agents[agent].client();
        let name = format!("{WEB}?dc=dc2&stale");
        let found = get(&client, &name).await.unwrap();
        assert_eq!(found.status, StatusCode::OK);
        assert!(found.text().contains("10.9.0.1") && found.text().contains("10.9.0.2"));
        assert!(age(&found) >= Duration::from_secs(1), "{:?}", found.headers);
        let key = get(&client, "/v1/kv/config/a?dc=dc2&stale").await.unwrap();
        assert_eq!((key.status, is_mirrored(&key)), (StatusCode::OK, true));
        let too_old = get(&client, &format!("{WEB}?dc=dc2&max_stale=500ms")).await.unwrap();
        assert_eq!(too_old.status, StatusCode::INTERNAL_SERVER_ERROR, "{}", too_old.text());
        let dns = DnsClient((cluster.agents[agent].host, DNS_PORT).into());
        let answer = dns.query("web.service.dc2.consul.", RecordType::A).await.unwrap();
        let both = ["10.9.0.1", "10.9.0.2"].map(str::to_owned).to_vec();
        assert_eq!(summarize(&answer), (ResponseCode::NoError, both));
    }

    // After a restart of dc2, replication continues where it stopped.
    cluster.run(lost).await;
    let source = cluster.agents[lost].client();
    until(timeouts::CHANGE, "dc2 accepts writes", async || {
        source.kv_put("config/a", "2").await.map_err(|error| format!("{error:#}"))
    })
    .await;
    wait_for_mirror(&client, &source, "/v1/kv/config/a").await;
    wait_for_mirror(&client, &source, WEB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirrors_survive_leader_failure_and_follow_a_rebuilt_datacenter() {
    let mut cluster = start(3).await;
    let agent = cluster.servers("dc2")[0];
    let source = cluster.agents[agent].client();
    register(&source, "10.9.0.1").await;
    assert!(source.kv_put("config/old", "1").await.unwrap());
    let leader = cluster.leader("dc1", None).await;
    let rest: Vec<usize> =
        cluster.servers("dc1").into_iter().filter(|server| *server != leader).collect();
    for server in &rest {
        wait_for_mirror(&cluster.agents[*server].client(), &source, WEB).await;
    }
    cluster.agents[leader].kill();
    cluster.leader("dc1", Some(leader)).await;
    register(&source, "10.9.0.2").await;
    for server in &rest {
        let found = wait_for_mirror(&cluster.agents[*server].client(), &source, WEB).await;
        assert!(found.text().contains("10.9.0.2"), "{}", found.text());
    }

    // Rebuild dc2 without any data.
    cluster.agents[agent].kill();
    std::fs::remove_dir_all(cluster.agents[agent].data_dir()).unwrap();
    cluster.run(agent).await;
    let source = cluster.agents[agent].client();
    // The mirror keeps the old data until dc2 is restored, or accepted as empty.
    until(timeouts::CHANGE, "dc1 detects that dc2 was rebuilt", async || {
        let logs = rest.iter().map(|server| cluster.agents[*server].full_log());
        let matches = logs.into_iter().any(|log| log.contains("datacenter was rebuilt"));
        if matches { Ok(()) } else { Err("no log message".to_owned()) }
    })
    .await;
    for server in &rest {
        let client = cluster.agents[*server].client();
        until(timeouts::CHANGE, "the old data is still shown", async || {
            let found = get(&client, &format!("{WEB}?dc=dc2&stale")).await?;
            let matches = is_mirrored(&found) && found.text().contains("10.9.0.2");
            if matches { Ok(()) } else { Err(found.text()) }
        })
        .await;
    }
    register(&source, "10.9.0.3").await;
    assert!(source.kv_put("config/new", "2").await.unwrap());
    let client = cluster.agents[rest[0]].client();
    until(timeouts::CHANGE, "the mirror has the new and the missing nodes", async || {
        let found = get(&client, "/v1/catalog/service/web?dc=dc2&stale").await?.text();
        if found.contains("10.9.0.3") && found.contains("10.9.0.1") { Ok(()) } else { Err(found) }
    })
    .await;
    for (key, value) in [("new", "2"), ("old", "1")] {
        until(timeouts::RECOVERY, "dc2 or the mirror has the key", async || {
            let found =
                get(&client, &format!("/v1/kv/config/{key}?dc=dc2&stale&raw")).await?.text();
            if found == value { Ok(()) } else { Err(found) }
        })
        .await;
    }

    source.put("/v1/operator/accept/empty-state", "").await.unwrap().ok().unwrap();
    for server in &rest {
        let client = cluster.agents[*server].client();
        let found = wait_for_mirror(&client, &source, "/v1/catalog/service/web").await;
        assert!(!found.text().contains("10.9.0.1"), "{}", found.text());
    }
}

/// Returns a federation, the server of dc1, and its client agent, which knows dc2 as a fallback.
async fn start_with_fallback() -> (Cluster, usize, usize) {
    let cluster = start(1).await;
    let server = cluster.servers("dc1")[0];
    let agent = cluster.clients("dc1")[0];
    let source = cluster.agents[server].client();
    register(&source, "10.9.0.1").await;
    assert!(source.kv_put("config/a", "1").await.unwrap());
    let far = cluster.agents[cluster.servers("dc2")[0]].client();
    until(timeouts::CHANGE, "dc2 mirrors dc1", async || {
        let found = get(&far, &format!("{WEB}?dc=dc1&stale")).await?;
        let matches = is_mirrored(&found) && found.text().contains("10.9.0.1");
        if matches { Ok(()) } else { Err(found.text()) }
    })
    .await;
    let list = cluster.agents[agent].data_dir().join("refuges.json");
    until(timeouts::CHANGE, "the agent knows dc2", async || {
        let found = std::fs::read_to_string(&list).map_err(|error| error.to_string())?;
        if found.contains("dc2-s1") { Ok(()) } else { Err(found) }
    })
    .await;
    (cluster, server, agent)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fallback_servers_fail_over_until_the_own_servers_are_back() {
    let (mut cluster, server, agent) = start_with_fallback().await;
    let client = cluster.agents[agent].client();
    let far = cluster.agents[cluster.servers("dc2")[0]].client();
    let api = json!({ "Node": "n", "Address": "10.9.0.2", "Service": { "Service": "api" } });
    far.put("/v1/catalog/register", api.to_string()).await.unwrap().ok().unwrap();
    let failover = json!({ "*": { "Datacenters": ["dc2"] } });
    let resolver = json!({ "Kind": "service-resolver", "Name": "api", "Failover": failover });
    far.put("/v1/config", resolver.to_string()).await.unwrap().ok().unwrap();

    cluster.agents[server].kill();
    let found = until(timeouts::CHANGE, "dc2 answers for dc1", async || {
        let found = get(&client, "/v1/health/service/api?stale").await?;
        if found.status == StatusCode::OK { Ok(found) } else { Err(found.text()) }
    })
    .await;
    assert!(found.text().contains("10.9.0.2"), "{}", found.text());

    let index = get(&client, "/v1/kv/config/a?stale").await.unwrap().index();
    let waiting = client.clone().with_timeout(timeouts::LONG);
    let waiting = tokio::spawn(async move {
        get(&waiting, &format!("/v1/kv/config/a?stale&index={index}")).await
    });
    cluster.run(server).await;
    until(timeouts::CHANGE, "the local server accepts a write", async || {
        client.kv_put("config/a", "2").await.map_err(|error| format!("{error:#}"))
    })
    .await;
    let answer = waiting.await.unwrap().unwrap();
    assert!(answer.index() > index && !is_mirrored(&answer), "{:?}", answer.headers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_goes_to_the_next_fallback_server_if_one_stops_responding() {
    let spec = |dc, clients| DatacenterSpec { dc, servers: 1, clients };
    let mut cluster = Cluster::plan(&[spec("dc1", 1), spec("dc2", 0), spec("dc3", 0)]);
    let server = 0;
    let agent = 1;
    for index in [server, 2, 3] {
        cluster.run(index).await;
    }
    for (index, dc) in [(2, "dc1"), (3, "dc1"), (server, "dc2"), (server, "dc3")] {
        let client = cluster.agents[index].client();
        until(timeouts::CHANGE, "there is a mirror", async || {
            let found = get(&client, &format!("{WEB}?dc={dc}&stale")).await?;
            if is_mirrored(&found) { Ok(()) } else { Err(found.text()) }
        })
        .await;
    }
    cluster.run(agent).await;
    let path = cluster.agents[agent].data_dir().join("refuges.json");
    let first = until(timeouts::CHANGE, "the agent knows both", async || {
        let text = std::fs::read_to_string(&path).map_err(|error| error.to_string())?;
        let list: serde_json::Value = serde_json::from_str(&text).unwrap();
        list.get(1).and(list[0]["dc"].as_str()).map(str::to_owned).ok_or(text)
    })
    .await;
    cluster.agents[server].kill();
    until(timeouts::CHANGE, "the agent is connected to both", async || {
        let log = cluster.agents[agent].full_log();
        let is_connected = |dc| log.contains(&format!("connected peer=server {dc}-s1"));
        if is_connected("dc2") && is_connected("dc3") { Ok(()) } else { Err(log) }
    })
    .await;

    cluster.agents[cluster.servers(&first)[0]].signal("STOP");
    let found = get(&cluster.agents[agent].client(), &format!("{WEB}?stale")).await.unwrap();
    assert!(is_mirrored(&found), "{}", found.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_agent_reads_from_fallback_servers() {
    let (mut cluster, server, agent) = start_with_fallback().await;
    cluster.agents[server].kill();
    for restarted in [false, true] {
        if restarted {
            cluster.agents[agent].kill();
            cluster.run(agent).await;
        }
        let client = cluster.agents[agent].client();
        for path in [WEB, "/v1/catalog/service/web", "/v1/kv/config/a"] {
            until(timeouts::CHANGE, "dc2 answers for dc1", async || {
                let found = get(&client, &format!("{path}?stale&{restarted}")).await?;
                if found.status == StatusCode::OK { Ok(()) } else { Err(found.text()) }
            })
            .await;
        }
        let dns = DnsClient((cluster.agents[agent].host, DNS_PORT).into());
        let answer = dns.query("web.service.consul.", RecordType::A).await.unwrap();
        assert_eq!(summarize(&answer), (ResponseCode::NoError, vec!["10.9.0.1".to_owned()]));
        let key = get(&client, "/v1/kv/config/a?stale").await.unwrap();
        assert!(is_mirrored(&key), "{:?}", key.headers);
        assert!(age(&key) > Duration::ZERO, "{:?}", key.headers);
        let rejected = get(&client, WEB).await.unwrap();
        assert_eq!(rejected.status, StatusCode::INTERNAL_SERVER_ERROR, "{}", rejected.text());
        assert!(client.kv_put("config/a", "2").await.is_err());
    }

    cluster.run(server).await;
    let client = cluster.agents[agent].client();
    until(timeouts::CHANGE, "the local server answers again", async || {
        let found = get(&client, "/v1/kv/config/a?stale").await?;
        let is_local = found.status == StatusCode::OK && !is_mirrored(&found);
        if is_local { Ok(()) } else { Err(format!("{:?}", found.headers)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_replicates_through_a_third_datacenter() {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let mut cluster = Cluster::plan_relayed(&[one("dc1"), one("dc2"), one("dc3")]);
    cluster.launch().await;
    let [local, source] = [0, 1].map(|agent| cluster.agents[agent].client());
    register(&source, "10.9.0.1").await;
    wait_for_mirror(&local, &source, WEB).await;
    let host = |agent: usize| [cluster.agents[agent].host];
    cluster.relay.as_ref().unwrap().cut(&host(0), &host(1));
    until(timeouts::CHANGE, "requests take a detour", async || {
        let found = get(&local, "/v1/kv/any?dc=dc2").await?;
        match found.header("x-causeway-path") {
            "dc1, dc3, dc2" => Ok(()),
            path => Err(path.to_owned()),
        }
    })
    .await;
    register(&source, "10.9.0.2").await;
    let found = wait_for_mirror(&local, &source, WEB).await;
    assert!(found.text().contains("10.9.0.2"), "{}", found.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_skips_a_lagging_nearest_server() {
    let dc = |dc, servers| DatacenterSpec { dc, servers, clients: 0 };
    let mut cluster = Cluster::plan_relayed(&[dc("dc1", 1), dc("dc2", 3)]);
    cluster.launch().await;
    let leader = cluster.leader("dc2", None).await;
    let local = cluster.agents[0].client();
    let source = cluster.agents[leader].client();
    register(&source, "10.9.0.1").await;
    wait_for_mirror(&local, &source, WEB).await;
    let others = cluster.servers("dc2");
    let nearest = *others.iter().find(|agent| **agent != leader).unwrap();
    let far: Vec<_> = others.iter().filter(|agent| **agent != nearest).collect();
    let far: Vec<_> = far.into_iter().map(|agent| cluster.agents[*agent].host).collect();
    let relay = cluster.relay.as_ref().unwrap();
    relay.delay(&far, Duration::from_millis(20));
    relay.cut(&[cluster.agents[nearest].host], &far);
    let lagging = cluster.agents[nearest].client();
    until(timeouts::CHANGE, "the nearest server has lost its leader", async || {
        let found = get(&lagging, &format!("{WEB}?stale")).await?;
        let behind = found.header("x-consul-knownleader") == "false";
        if behind && age(&found) > Duration::from_secs(4) { Ok(()) } else { Err(found.text()) }
    })
    .await;
    register(&source, "10.9.0.2").await;
    let found = wait_for_mirror(&local, &source, WEB).await;
    assert!(found.text().contains("10.9.0.2"), "{}", found.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_read_follows_the_mirror_and_its_age() {
    let mut cluster = start(1).await;
    let server = cluster.agents[0].client();
    let source = cluster.agents[2].client();
    let path = format!("{WEB}?dc=dc2&stale");
    for address in ["10.0.0.1", "10.0.0.2"] {
        register(&source, address).await;
        let expected = wait_for_mirror(&server, &source, WEB).await;
        let repeated = get(&server, &path).await.unwrap();
        assert!(is_mirrored(&repeated));
        assert_eq!((repeated.index(), &repeated.body), (expected.index(), &expected.body));
    }
    cluster.agents[2].kill();
    until(timeouts::LONG, "the answer is too old to name a leader", async || {
        let response = get(&server, &path).await?;
        let knows_leader = response.header("x-consul-knownleader") == "true";
        assert!(!knows_leader || age(&response) <= Duration::from_secs(10), "{response:?}");
        if knows_leader { Err(format!("{:?}", age(&response))) } else { Ok(()) }
    })
    .await;
}
