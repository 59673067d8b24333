//! The status and the timeline of the federation during a loss and a recovery.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use hyper::StatusCode;
use serde_json::Value;
use tests::harness::{
    agent::AgentProcess,
    binary,
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    signal::send_signal,
    timeouts, until,
};

const DC1_SERVERS: [&str; 2] = ["dc1-s1", "dc1-s2"];

fn two_datacenters() -> [DatacenterSpec; 2] {
    [
        DatacenterSpec { dc: "dc1", servers: 2, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ]
}

/// Returns the entry of a datacenter in a status.
fn datacenter<'a>(status: &'a Value, name: &str) -> &'a Value {
    let all = status["Datacenters"].as_array().expect("a list");
    all.iter().find(|dc| dc["Name"] == name).unwrap_or(&Value::Null)
}

/// Uses blocking queries to wait until a datacenter has this health. Its servers tell who leads them a
/// little later than that they are alive.
async fn wait_for_health(client: &Client, dc: &str, health: &str) -> Value {
    let mut index = 0;
    let what = format!("{dc} is {health}");
    until(timeouts::RECOVERY, &what, async || {
        let path = format!("/v1/federation/status?index={index}&wait=10s");
        let response = client.get(&path).await.map_err(|error| format!("{error:#}"))?;
        assert_eq!(response.status, StatusCode::OK, "{}", response.text());
        index = response.index();
        let status: Value = serde_json::from_slice(&response.body).unwrap();
        let found = datacenter(&status, dc);
        let is_complete = health != "healthy" || found["Leader"].is_string();
        if found["Health"] == health && is_complete { Ok(status) } else { Err(found.to_string()) }
    })
    .await
}

fn list<'a>(timeline: &'a Value, name: &str) -> &'a [Value] {
    timeline[name].as_array().expect("a list")
}

/// Returns the servers with an event about dc2 of this kind that contains this text, once for each
/// event that is not in `earlier`.
fn servers_reporting(timeline: &Value, earlier: &Value, kind: &str, text: &str) -> Vec<String> {
    let matches = |event: &&Value| {
        event["About"] == "dc2"
            && event["Kind"] == kind
            && event["Text"].as_str().is_some_and(|it| it.contains(text))
            && !list(earlier, "Events").contains(event)
    };
    let names = list(timeline, "Events").iter().filter(matches).map(|event| &event["Server"]);
    let mut names: Vec<_> = names.map(|name| name.as_str().expect("a name").to_owned()).collect();
    names.sort();
    names
}

/// Waits until the latest health event of each server of dc1 reports dc2 as healthy, and returns the
/// timeline. After a slow start, it has more events: dc2 was leaderless, and has recovered.
async fn wait_for_start(client: &Client) -> Value {
    until(timeouts::RECOVERY, "both servers report dc2 as healthy", async || {
        let found = client.json("/v1/federation/timeline?dc=dc2").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let is_healthy = |server| {
            let mut events = list(&found, "Events").iter().filter(|it| it["Server"] == server);
            let latest = events.rfind(|it| it["Kind"] == "verdict" || it["Kind"] == "recovery");
            latest.is_some_and(|it| it["Text"].as_str().unwrap().contains("-> healthy"))
        };
        if DC1_SERVERS.into_iter().all(is_healthy) { Ok(found) } else { Err(found.to_string()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_timeline_show_loss_and_recovery() {
    let mut cluster = Cluster::start(&two_datacenters()).await;
    let lost = cluster.servers("dc2")[0];
    let client = cluster.agents[2].client();
    let start = wait_for_start(&client).await;
    wait_for_health(&client, "dc1", "healthy").await;
    let status = wait_for_health(&client, "dc2", "healthy").await;
    let dc1 = datacenter(&status, "dc1");
    let dc2 = datacenter(&status, "dc2");
    assert_eq!((&dc1["Own"], &dc1["Health"]), (&true.into(), &"healthy".into()));
    assert_eq!(dc1["Servers"].as_array().unwrap().len(), 2, "{dc1}");
    assert_eq!((&dc2["Leader"], &dc2["Servers"][0]["Status"]), (&"dc2-s1".into(), &"alive".into()));
    assert!(dc2["RTTMillis"].is_number(), "{dc2}");

    cluster.agents[lost].kill();
    let status = wait_for_health(&client, "dc2", "lost").await;
    let dc2 = datacenter(&status, "dc2");
    assert!(dc2["Evidence"].as_str().unwrap().contains("seen by dc1-s1, dc1-s2"), "{dc2}");
    assert_eq!(dc2["Servers"][0]["Path"], "down", "{dc2}");
    let row = status["Matrix"].as_array().unwrap().iter().find(|row| row["From"] == "dc1");
    assert_eq!(row.unwrap()["To"][0]["Health"], "lost", "{status}");

    let timeline = until(timeouts::RECOVERY, "both servers report the loss", async || {
        let found = client.json("/v1/federation/timeline?dc=dc2").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        // It is partial first if one of the servers is delayed.
        let servers = servers_reporting(&found, &start, "verdict", "-> lost");
        if servers == DC1_SERVERS { Ok(found) } else { Err(found.to_string()) }
    })
    .await;
    assert_eq!(list(&timeline, "Unreachable")[0]["Datacenter"], "dc2", "{timeline}");
    assert!(list(&timeline, "Events").iter().all(|event| event["About"] == "dc2"), "{timeline}");
    let times: Vec<_> = list(&timeline, "Events").iter().map(|it| it["TimeMs"].as_u64()).collect();
    assert!(times.is_sorted(), "{timeline}");
    let effects =
        servers_reporting(&timeline, &start, "effect", "requests are no longer sent there");
    assert_eq!(effects, DC1_SERVERS, "{timeline}");

    cluster.run(lost).await;
    let mut index = 0;
    until(timeouts::RECOVERY, "all three servers report the recovery", async || {
        let path = format!("/v1/federation/timeline?index={index}&wait=10s");
        let response = client.get(&path).await.map_err(|error| format!("{error:#}"))?;
        response.ok().map_err(|error| format!("{error:#}"))?;
        index = response.index();
        let found: Value = serde_json::from_slice(&response.body).unwrap();
        // The datacenter can be one-way for a moment.
        let servers = servers_reporting(&found, &start, "recovery", "-> healthy after");
        let own = list(&found, "Events").iter().any(|event| event["Server"] == "dc2-s1");
        let all = servers == DC1_SERVERS && own && list(&found, "Unreachable").is_empty();
        if all { Ok(()) } else { Err(found.to_string()) }
    })
    .await;
}

/// Starts a command that runs until it is interrupted.
fn start_command(agent: &AgentProcess, args: &[&str]) -> Child {
    let mut command = Command::new(binary());
    command.args(args).env("CONSUL_HTTP_ADDR", agent.http_addr().to_string());
    command.stdout(Stdio::piped()).spawn().expect("could not start the command")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn federation_commands_show_status_and_follow_the_timeline() {
    let mut cluster = Cluster::start(&two_datacenters()).await;
    let lost = cluster.servers("dc2")[0];
    wait_for_start(&cluster.agents[2].client()).await;
    wait_for_health(&cluster.agents[2].client(), "dc2", "healthy").await;
    let (code, out, err) = cluster.agents[2].run(&["federation", "status"]);
    assert_eq!(code, Some(0), "{err}");
    let says = |words: &[&str]| out.lines().any(|line| words.iter().all(|it| line.contains(it)));
    assert!(says(&["dc2", "healthy", "dc2-s1", "1/1", "closed"]), "{out}");

    let mut child =
        start_command(&cluster.agents[2], &["federation", "timeline", "-dc=dc2", "-follow"]);
    let mut lines = BufReader::new(child.stdout.take().expect("standard output is a pipe")).lines();
    let mut next = |text: &str| {
        let found = lines.by_ref().map(|line| line.expect("text")).find(|it| it.contains(text));
        found.unwrap_or_else(|| panic!("the command ended without printing {text:?}"))
    };
    let healthy = next("-> healthy");
    assert!(healthy.contains(": 1 of 1 servers up"), "{healthy}");
    cluster.agents[lost].kill();
    next("-> lost: 1 of 1 servers down");
    cluster.run(lost).await;
    // The datacenter can be one-way for a moment.
    next("-> healthy after");
    send_signal(&child, "INT");
    assert_eq!(child.wait().expect("could not wait for the command").code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_of_a_remote_datacenter_shows_its_own_view() {
    let cluster = Cluster::start(&two_datacenters()).await;
    let client = cluster.agents[2].client();
    until(timeouts::RECOVERY, "dc2 reports dc1 as healthy", async || {
        let status = client.json("/v1/federation/status?dc=dc2").await;
        let status = status.map_err(|error| format!("{error:#}"))?;
        let health = &datacenter(&status, "dc1")["Health"];
        let matches = status["Server"] == "dc2-s1" && health == "healthy";
        if matches { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    let rejected = client.get("/v1/federation/timeline?dc=a/b").await.unwrap();
    assert_eq!(rejected.status, StatusCode::BAD_REQUEST);
}
