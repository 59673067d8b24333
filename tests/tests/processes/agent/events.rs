//! User events: filters, other datacenters, blocking queries, watches, and restarts of agents.

use std::{fs, path::Path};

use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

/// Fires an event with the command line and returns its ID.
fn fire(agent: &AgentProcess, args: &[&str]) -> String {
    let (code, out, err) = agent.run(&[&["event"], args].concat());
    assert_eq!(code, Some(0), "{err}");
    let id = out.trim_end().strip_prefix("Event ID: ");
    id.unwrap_or_else(|| panic!("{out}")).to_owned()
}

/// Returns the sorted names of the events that an agent has received.
async fn names(agent: &AgentProcess) -> Vec<String> {
    let events = agent.client().json("/v1/event/list").await.unwrap();
    let events = events.as_array().unwrap().iter();
    let mut names: Vec<_> = events.map(|it| it["Name"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

async fn wait_for_names(agent: &AgentProcess, expected: &[&str]) {
    let what = format!("{} receives {expected:?}", agent.name);
    until(timeouts::ANSWER, &what, async || {
        let names = names(agent).await;
        if names == expected { Ok(()) } else { Err(format!("{names:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_reach_the_selected_nodes() {
    let mut cluster = Cluster::plan(&[
        DatacenterSpec { dc: "dc1", servers: 1, clients: 2 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 1 },
    ]);
    cluster.agents[2].configure(json!({ "services": [{ "name": "web", "tags": ["v1"] }] }));
    cluster.launch().await;
    let [server, client, web, remote_server, remote] = &cluster.agents[..] else { panic!() };
    fire(client, &["-name=one", "-node=c1$"]);
    fire(client, &["-name=two", "-service=^web$", "-tag=v"]);
    fire(client, &["-name=none", "-service=web", "-tag=v2"]);
    let id = fire(client, &["-name=all", "the payload"]);
    wait_for_names(server, &["all"]).await;
    wait_for_names(client, &["all", "one"]).await;
    wait_for_names(web, &["all", "two"]).await;
    let event = web.client().json("/v1/event/list?name=all").await.unwrap();
    assert_eq!((&event[0]["ID"], &event[0]["Payload"]), (&json!(id), &json!("dGhlIHBheWxvYWQ=")));

    fire(client, &["-name=remote", "-datacenter=dc2"]);
    wait_for_names(remote_server, &["remote"]).await;
    wait_for_names(remote, &["remote"]).await;
    assert_eq!(names(client).await, ["all", "one"]);
    let missing = client.client().put("/v1/event/fire/x?dc=nowhere", "").await.unwrap();
    assert!(missing.text().contains("No path to datacenter"), "{}", missing.text());
}

/// Returns the names of the events in the order in which a handler received them.
fn handled(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let lists = text.lines().map(|line| serde_json::from_str::<Vec<Value>>(line).unwrap());
    lists.flatten().map(|event| event["Name"].as_str().unwrap().to_owned()).collect()
}

async fn wait_for_handler(file: &Path, expected: &[&str]) {
    until(timeouts::ANSWER, &format!("the handler gets {expected:?}"), async || {
        let handled = handled(file);
        if handled == expected { Ok(()) } else { Err(format!("{handled:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_get_each_event_once() {
    let mut cluster = Cluster::plan(&[DatacenterSpec { dc: "dc1", servers: 1, clients: 1 }]);
    let file = cluster.agents[1].dir.join("events");
    let handler = format!("cat >> {}", file.display());
    let watch = json!({ "type": "event", "name": "deploy", "handler": handler });
    cluster.agents[1].configure(json!({ "watches": [watch] }));
    cluster.launch().await;
    let [server, watching] = &mut cluster.agents[..] else { panic!() };

    // A blocking query returns when the next event arrives.
    let client = watching.client();
    let waiting = tokio::spawn(async move { client.get("/v1/event/list?index=1").await });
    fire(server, &["-name=deploy", "1"]);
    let answer = waiting.await.unwrap().unwrap();
    assert!(answer.text().contains("deploy") && answer.index() > 1, "{}", answer.text());
    wait_for_handler(&file, &["deploy"]).await;
    fire(server, &["-name=other"]);
    fire(server, &["-name=deploy", "2"]);
    wait_for_handler(&file, &["deploy", "deploy"]).await;

    // Neither a reload nor a restart repeats events.
    assert_eq!(watching.run(&["reload"]).0, Some(0));
    fire(server, &["-name=deploy", "3"]);
    wait_for_handler(&file, &["deploy", "deploy", "deploy"]).await;
    watching.kill();
    watching.start().await;
    let found = until(timeouts::ANSWER, "the restarted agent receives events", async || {
        fire(server, &["-name=deploy", "4"]);
        let events = watching.client().json("/v1/event/list?name=deploy").await.unwrap();
        let events = events.as_array().unwrap().clone();
        if events.is_empty() { Err("no events".to_owned()) } else { Ok(events) }
    })
    .await;
    assert!(found.iter().all(|event| event["Payload"] == "NA=="), "{found:?}");
    until(timeouts::ANSWER, "the handler of the restarted agent runs", async || {
        let text = fs::read_to_string(&file).unwrap();
        if text.contains("NA==") { Ok(()) } else { Err(text) }
    })
    .await;
    let text = fs::read_to_string(&file).unwrap();
    for payload in ["MQ==", "Mg==", "Mw=="] {
        assert_eq!(text.matches(payload).count(), 1, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_need_no_servers() {
    let mut cluster = Cluster::start(&[DatacenterSpec { dc: "dc1", servers: 1, clients: 2 }]).await;
    cluster.agents[0].kill();
    fire(&cluster.agents[1], &["-name=deploy"]);
    wait_for_names(&cluster.agents[2], &["deploy"]).await;
}
