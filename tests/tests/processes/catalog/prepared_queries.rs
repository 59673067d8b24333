//! Prepared queries over HTTP and DNS: selection, failover, and persistence.

use hickory_proto::{op::ResponseCode, rr::RecordType};
use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    client::{Client, Response},
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, summarize},
    timeouts, until,
};

const DNS_PORT: u16 = 8600;

/// Starts three datacenters with one server each. dc1 also has a client agent.
async fn start() -> Cluster {
    let dc = |dc, clients| DatacenterSpec { dc, servers: 1, clients };
    let mut cluster = Cluster::plan(&[dc("dc1", 1), dc("dc2", 0), dc("dc3", 0)]);
    for agent in &mut cluster.agents {
        let dns = json!({ "service_ttl": { "web": "7s" } });
        agent.configure(json!({ "ports": { "dns": DNS_PORT, "https": -1 }, "dns_config": dns }));
    }
    cluster.launch().await;
    cluster
}

/// Registers an instance of web on its own node.
async fn register(cluster: &Cluster, dc: &str, number: u8, fields: Value, status: &str) {
    let mut service = json!({ "ID": "web", "Service": "web", "Port": 80 });
    service.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let body = json!({
        "Node": format!("{dc}-n{number}"),
        "Address": address(dc, number),
        "NodeMeta": { "rack": format!("r{number}") },
        "Service": service,
        "Checks": [{ "Name": "alive", "CheckID": "alive", "ServiceID": "web", "Status": status }],
    });
    let client = cluster.agents[cluster.servers(dc)[0]].client();
    client.put("/v1/catalog/register", body.to_string()).await.unwrap().ok().unwrap();
}

fn address(dc: &str, number: u8) -> String {
    format!("10.{}.0.{number}", &dc[2..])
}

/// Creates a query and returns its ID.
async fn create(client: &Client, query: Value) -> String {
    let created = client.post("/v1/query", query.to_string()).await.unwrap();
    assert_eq!(created.status, StatusCode::OK, "{}", created.text());
    let created: Value = serde_json::from_slice(&created.body).unwrap();
    created["ID"].as_str().unwrap().to_owned()
}

async fn get(client: &Client, path: &str) -> Result<Response, String> {
    client.get(path).await.map_err(|error| format!("{error:#}"))
}

/// Executes a query and returns the answer with its sorted addresses.
async fn execute(client: &Client, path: &str) -> (Value, Vec<String>) {
    let answer = get(client, &format!("/v1/query/{path}")).await.unwrap();
    assert_eq!(answer.status, StatusCode::OK, "{path}: {}", answer.text());
    let answer: Value = serde_json::from_slice(&answer.body).unwrap();
    let at = |row: &Value| row["Node"]["Address"].as_str().unwrap().to_owned();
    let mut found: Vec<String> = answer["Nodes"].as_array().unwrap().iter().map(at).collect();
    found.sort();
    (answer, found)
}

/// Waits until a query returns the instance of this datacenter.
async fn wait_until_served_by(client: &Client, name: &str, dc: &str) -> Value {
    until(timeouts::CHANGE, &format!("{name} is served by {dc}"), async || {
        let answer = get(client, &format!("/v1/query/{name}/execute")).await?;
        let served = answer.header("x-causeway-served-dc").to_owned();
        let found: Value = serde_json::from_slice(&answer.body).map_err(|_| answer.text())?;
        let matches = found["Datacenter"] == dc && served == dc;
        if matches && found["Nodes"][0]["Node"]["Address"] == address(dc, 1).as_str() {
            Ok(found)
        } else {
            Err(answer.text())
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_query_selects_matching_instances() {
    let cluster = start().await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    register(&cluster, "dc1", 1, json!({ "Tags": ["A", "x"], "Meta": { "v": "1" } }), "passing")
        .await;
    register(&cluster, "dc1", 2, json!({ "Tags": ["a"] }), "warning").await;
    register(&cluster, "dc1", 3, json!({ "Tags": ["a"], "Meta": { "v": "1" } }), "critical").await;
    let all = [1, 2, 3].map(|number| address("dc1", number));
    let table = [
        ("plain", json!({}), &all[..2]),
        ("passing", json!({ "OnlyPassing": true }), &all[..1]),
        ("ignoring", json!({ "OnlyPassing": true, "IgnoreCheckIDs": ["alive"] }), &all[..]),
        ("tagged", json!({ "Tags": ["a", "X"] }), &all[..1]),
        ("untagged", json!({ "Tags": ["a", "!x"] }), &all[1..2]),
        ("racked", json!({ "NodeMeta": { "rack": "r2" } }), &all[1..2]),
        ("meant", json!({ "ServiceMeta": { "v": "1" } }), &all[..1]),
        ("mesh", json!({ "Connect": true }), &[]),
    ];
    for (name, fields, expected) in table {
        let mut service = json!({ "Service": "web" });
        service.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        create(&client, json!({ "Name": name, "Service": service })).await;
        let (answer, found) = execute(&client, &format!("{name}/execute")).await;
        assert_eq!(found, expected, "{name}");
        assert_eq!((&answer["Datacenter"], &answer["Failovers"]), (&json!("dc1"), &json!(0)));
    }
    let (_, found) = execute(&client, "plain/execute?limit=1").await;
    assert_eq!(found.len(), 1);
    // The order is random.
    let mut first = std::collections::BTreeSet::new();
    until(timeouts::CHANGE, "both instances are returned first at times", async || {
        let (answer, _) = execute(&client, "plain/execute").await;
        first.insert(answer["Nodes"][0]["Node"]["Address"].to_string());
        if first.len() == 2 { Ok(()) } else { Err(format!("{first:?}")) }
    })
    .await;
    let (answer, _) = execute(&client, "plain/execute?near=dc1-n2").await;
    assert_eq!(answer["Nodes"][0]["Node"]["Node"], "dc1-n2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_query_runs_by_id_or_name_and_survives_restart() {
    let mut cluster = start().await;
    let client = cluster.agents[cluster.clients("dc1")[0]].client();
    register(&cluster, "dc1", 1, json!({}), "passing").await;
    register(&cluster, "dc1", 2, json!({}), "warning").await;
    let all = [1, 2].map(|number| address("dc1", number));
    let id = create(&client, json!({ "Name": "one", "Service": { "Service": "web" } })).await;
    let duplicate = client
        .post("/v1/query", json!({ "Name": "ONE", "Service": { "Service": "web" } }).to_string());
    let duplicate = duplicate.await.unwrap();
    assert_eq!(duplicate.status, StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(duplicate.text(), "name 'ONE' aliases an existing query name");
    let (_, by_id) = execute(&client, &format!("{id}/execute")).await;
    assert_eq!(by_id, all[..2]);
    let changed = json!({ "Name": "two", "Service": { "Service": "web", "OnlyPassing": true } });
    client.put(&format!("/v1/query/{id}"), changed.to_string()).await.unwrap().ok().unwrap();
    assert_eq!(get(&client, "/v1/query/one/execute").await.unwrap().status, StatusCode::NOT_FOUND);
    assert_eq!(execute(&client, "two/execute").await.1, all[..1]);

    // The query survives a restart of the server, and can then be deleted.
    let index = cluster.servers("dc1")[0];
    cluster.agents[index].kill();
    cluster.run(index).await;
    until(timeouts::CHANGE, "the server has recovered", async || {
        let answer = get(&client, "/v1/query/two/execute").await?;
        if answer.text().contains(&all[0]) { Ok(()) } else { Err(answer.text()) }
    })
    .await;
    let shown = get(&client, &format!("/v1/query/{id}")).await.unwrap();
    assert!(shown.text().contains(r#""Name":"two""#), "{}", shown.text());
    let list: Vec<Value> =
        serde_json::from_slice(&get(&client, "/v1/query").await.unwrap().body).unwrap();
    assert_eq!(list.len(), 1);
    client.delete(&format!("/v1/query/{id}")).await.unwrap().ok().unwrap();
    for path in
        [format!("/v1/query/{id}"), "/v1/query/two/execute".into(), "/v1/query/two/explain".into()]
    {
        let gone = get(&client, &path).await.unwrap();
        assert_eq!(
            (gone.status, gone.text()),
            (StatusCode::NOT_FOUND, "Query not found".to_owned()),
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_queries_fail_over_via_http_and_dns() {
    let mut cluster = start().await;
    let index = cluster.clients("dc1")[0];
    let client = cluster.agents[index].client();
    let host = cluster.agents[index].host;
    let dns = DnsClient((host, DNS_PORT).into());
    for dc in ["dc2", "dc3"] {
        register(&cluster, dc, 1, json!({ "Tags": [dc] }), "passing").await;
    }
    let failover = |failover: Value| json!({ "Service": "web", "Failover": failover });
    let listed = failover(json!({ "Datacenters": ["dc1", "dc9", "dc3", "dc2"] }));
    let list = json!({ "Name": "listed", "Service": listed, "DNS": { "TTL": "90s" } });
    create(&client, list).await;
    let near = json!({ "Name": "near", "Service": failover(json!({ "NearestN": 2 })) });
    create(&client, near).await;
    let targets = failover(json!({ "Targets": [{ "Datacenter": "dc2" }] }));
    create(&client, json!({ "Name": "targets", "Service": targets })).await;
    create(&client, json!({ "Name": "here", "Service": { "Service": "web" } })).await;
    let template = json!({ "Type": "name_prefix_match", "Regexp": "^any-(.*)$" });
    let any = json!({ "Service": "${match(1)}", "Failover": { "NearestN": 2 } });
    create(&client, json!({ "Name": "any-", "Template": template, "Service": any })).await;

    let found = wait_until_served_by(&client, "listed", "dc3").await;
    assert!(found["Failovers"].as_u64().unwrap() >= 1, "{found}");
    wait_until_served_by(&client, "targets", "dc2").await;
    // On one machine, the load decides which datacenter is nearest. That may change between requests.
    until(timeouts::CHANGE, "HTTP and DNS use the nearest datacenter", async || {
        let nearest = execute(&client, "near/execute").await.0;
        let expected = vec![address(nearest["Datacenter"].as_str().unwrap(), 1)];
        let answer = dns.query("any-web.query.consul.", RecordType::A).await?;
        if summarize(&answer) != (ResponseCode::NoError, expected) {
            return Err(format!("{nearest}: {answer:?}"));
        }
        assert_eq!(answer.answers[0].ttl, 7);
        Ok(())
    })
    .await;
    assert_eq!(execute(&client, "here/execute").await.1, Vec::<String>::new());
    let (answer, found) = execute(&client, "any-web/execute").await;
    assert_eq!((&answer["Service"], found.len()), (&json!("web"), 1));
    let explained = get(&client, "/v1/query/any-web/explain").await.unwrap();
    assert!(explained.text().contains(r#""Service":{"Service":"web""#), "{}", explained.text());
    // Queries exist only in their datacenter.
    let remote = get(&client, "/v1/query/listed/execute?dc=dc2").await.unwrap();
    assert_eq!(remote.status, StatusCode::NOT_FOUND, "{}", remote.text());

    // The DNS TTL is that of the query, or else that of the service.
    for (name, dc, ttl) in [("listed", "dc3", 90), ("targets", "dc2", 7)] {
        let answer = dns.query(&format!("{name}.query.consul."), RecordType::A).await.unwrap();
        assert_eq!(summarize(&answer), (ResponseCode::NoError, vec![address(dc, 1)]), "{name}");
        assert_eq!(answer.answers[0].ttl, ttl, "{name}");
    }
    let target = dns.query("listed.query.dc1.consul.", RecordType::SRV).await.unwrap();
    assert!(format!("{target:?}").contains("node.dc3.consul"), "{target:?}");
    for nothing in ["none.query.consul.", "here.query.consul.", "listed.query.dc2.consul."] {
        let answer = dns.query(nothing, RecordType::A).await.unwrap();
        assert_eq!(summarize(&answer).0, ResponseCode::NXDomain, "{nothing}");
    }

    // Queries skip a lost datacenter.
    let index = cluster.servers("dc3")[0];
    cluster.agents[index].kill();
    wait_until_served_by(&client, "listed", "dc2").await;
    let answer = dns.query("listed.query.consul.", RecordType::A).await.unwrap();
    assert_eq!(summarize(&answer).1, [address("dc2", 1)]);
    // Local instances are preferred as soon as they exist.
    register(&cluster, "dc1", 1, json!({}), "passing").await;
    assert_eq!(wait_until_served_by(&client, "listed", "dc1").await["Failovers"], 0);
}
