//! Commands, flags, routes, JSON fields and metrics of the previous release still exist.
//!
//! `tests/interface/RELEASE` describes them; `tests/tools/add_release.sh` records it. New ones may be added at
//! any time.

mod reference;

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
};

use hyper::Method;
use serde_json::{Map, Value, json};
use tests::harness::{
    agent::run,
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use uuid::Uuid;

use crate::acl::MANAGEMENT;

/// Requests in their order, with the body if there is one: those of the first release, and those that
/// follow with ACLs.
const REQUESTS: &str = include_str!("../../../interface/requests.txt");
const REQUESTS_WITH_ACLS: &str = include_str!("../../../interface/requests_with_acls.txt");

/// Returns the directories of the releases in `tests/KIND`.
pub(crate) fn releases(kind: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(tests::root().join("tests").join(kind)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty(), "no releases in tests/{kind}");
    releases
}

fn previous_release() -> PathBuf {
    let [release] = releases("interface").try_into().expect("tests/interface has one release");
    release
}

/// Returns the directory for the release that is being recorded.
fn recording() -> Option<PathBuf> {
    let dir = tests::root().join("tests/interface").join(env::var_os("RECORD")?);
    fs::create_dir_all(&dir).unwrap();
    Some(dir)
}

fn write_lines(path: &Path, lines: &BTreeSet<String>) {
    let text: Vec<&str> = lines.iter().map(String::as_str).collect();
    fs::write(path, text.join("\n") + "\n").unwrap();
}

/// Fails when a recorded line is missing now.
fn check_lines(path: &Path, lines: &BTreeSet<String>) {
    let recorded = fs::read_to_string(path).unwrap();
    let missing: Vec<&str> = recorded.lines().filter(|line| !lines.contains(*line)).collect();
    assert!(missing.is_empty(), "{}: no longer there:\n{}", path.display(), missing.join("\n"));
}

/// Adds a command with its flags and subcommands, as its help lists them. Some subcommands have no help of their own
/// and show that of their parent.
pub(crate) fn describe_command(command: &[&str], parent: &str, lines: &mut BTreeSet<String>) {
    let dir = tempfile::tempdir().unwrap();
    let words: Vec<&str> = command.iter().copied().chain(["-help"]).collect();
    let (_, out, err) = run(dir.path(), None, &words);
    let name = command.join(" ");
    lines.insert(name.clone());
    let help = out + &err;
    let mut is_list = false;
    if help == parent {
        return;
    }
    for line in help.lines() {
        is_list = match line {
            // The help of the program consists of lists of commands.
            _ if command.is_empty() => true,
            "Subcommands:" => true,
            "" => false,
            _ => is_list,
        };
        if let Some(flag) = line.strip_prefix("  -") {
            let flag = flag.split(['=', ' ']).next().unwrap_or_default();
            let takes_value = line.contains('=');
            lines.insert(format!("{name} -{flag}{}", if takes_value { "=" } else { "" }));
        } else if is_list && let Some(subcommand) = line.strip_prefix("    ") {
            let subcommand = subcommand.split(' ').next().unwrap_or_default();
            let command: Vec<&str> = command.iter().copied().chain([subcommand]).collect();
            describe_command(&command, &help, lines);
        }
    }
}

#[test]
fn commands_and_flags_still_exist() {
    let mut lines = BTreeSet::new();
    describe_command(&[], "", &mut lines);
    match recording() {
        Some(release) => write_lines(&release.join("commands.txt"), &lines),
        None => check_lines(&previous_release().join("commands.txt"), &lines),
    }
}

/// Replaces values by their types. The elements of a list are merged into one.
fn shape(value: &Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Bool(_) => json!("boolean"),
        Value::Number(_) => json!("number"),
        Value::String(_) => json!("string"),
        Value::Array(items) => {
            let merged = items.iter().map(shape).reduce(merge);
            Value::Array(merged.into_iter().collect())
        }
        Value::Object(fields) => {
            // Node IDs and gossip keys differ in every cluster.
            let is_random = |name: &str| Uuid::try_parse(name).is_ok() || name.ends_with('=');
            let stable =
                |name: &String| if is_random(name) { "*".to_owned() } else { name.clone() };
            fields.iter().map(|(name, value)| (stable(name), shape(value))).collect()
        }
    }
}

fn merge(one: Value, other: Value) -> Value {
    match (one, other) {
        (Value::Object(mut one), Value::Object(other)) => {
            for (name, value) in other {
                let before = one.remove(&name).unwrap_or_default();
                one.insert(name, merge(before, value));
            }
            Value::Object(one)
        }
        (Value::Array(one), Value::Array(other)) => {
            Value::Array(one.into_iter().chain(other).reduce(merge).into_iter().collect())
        }
        (Value::Null, value) | (value, _) => value,
    }
}

/// Lists where `now` lacks a field of `before` or has another type.
fn differences(place: &str, before: &Value, now: &Value, found: &mut Vec<String>) {
    match (before, now) {
        (Value::Null, _) => {}
        (Value::Object(before), Value::Object(now)) => {
            for (name, value) in before {
                let place = format!("{place}.{name}");
                match now.get(name) {
                    Some(now) => differences(&place, value, now, found),
                    None => found.push(format!("{place}: missing")),
                }
            }
        }
        (Value::Array(before), Value::Array(now)) => {
            if let (Some(before), Some(now)) = (before.first(), now.first()) {
                differences(&format!("{place}[]"), before, now, found);
            }
        }
        (before, now) if before == now => {}
        (before, now) => found.push(format!("{place}: was {before}, is {now}")),
    }
}

/// Sends requests, and returns the shape of each answer. `$ID` is the ID in the last answer with one.
async fn send_all<'a>(client: &Client, lines: impl Iterator<Item = &'a str>) -> Map<String, Value> {
    let mut answers = Map::new();
    let mut id = String::new();
    for line in lines {
        let request = line.replace("$ID", &id).replace("$SECRET", MANAGEMENT);
        let mut words = request.splitn(3, ' ');
        let method: Method = words.next().unwrap().parse().unwrap();
        let path = words.next().unwrap();
        let body = words.next().unwrap_or_default().to_owned();
        let response = client.send(method, path, body).await.unwrap();
        let answer = match serde_json::from_slice(&response.body) {
            Ok::<Value, _>(value) => {
                id =
                    value["AccessorID"].as_str().or(value["ID"].as_str()).map_or(id, str::to_owned);
                shape(&value)
            }
            Err(_) if response.body.is_empty() => Value::Null,
            Err(_) => json!("text"),
        };
        let headers: BTreeSet<&str> = response.headers.keys().map(|name| name.as_str()).collect();
        let answer = json!({
            "status": response.status.as_u16(),
            "headers": headers.into_iter().map(|name| (name.to_owned(), json!(true))).collect::<Map<_, _>>(),
            "body": answer,
        });
        answers.insert(line.to_owned(), answer);
    }
    answers
}

/// Returns the shapes of the answers in a new federation, and its metrics afterwards.
async fn observe(lines: &[&str]) -> (Map<String, Value>, BTreeSet<String>) {
    let shapes = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::plan(&shapes);
    if lines.iter().any(|line| line.contains("/v1/acl/")) {
        let acl = json!({ "enabled": true, "tokens": { "initial_management": MANAGEMENT } });
        for agent in &mut cluster.agents {
            agent.configure(json!({ "primary_datacenter": "dc1", "acl": acl }));
        }
    }
    cluster.launch().await;
    let client = cluster.agents[0].client();
    cluster.wait_for_mirrors().await;
    until(timeouts::CHANGE, "the clusters know their IDs", async || {
        let members = client.get("/v1/agent/members?wan").await.unwrap().text();
        match members.matches("\"cluster\"").count() {
            2 => Ok(()),
            _ => Err(members),
        }
    })
    .await;
    let answers = send_all(&client, lines.iter().copied()).await;
    let metrics = client.get("/v1/agent/metrics?format=prometheus").await.unwrap().text();
    let types = metrics.lines().filter(|line| line.starts_with("# TYPE "));
    (answers, types.map(str::to_owned).collect())
}

async fn record(release: &Path) {
    let lines = REQUESTS.lines().chain(REQUESTS_WITH_ACLS.lines());
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    let (mut answers, metrics) = observe(&lines).await;
    answers.retain(|request, answer| {
        let is_supported = answer["status"] == 200 || REQUESTS.lines().any(|line| line == request);
        if !is_supported {
            println!("not recorded: {} for {request}", answer["status"]);
        }
        is_supported
    });
    write_lines(&release.join("metrics.txt"), &metrics);
    let lines = answers.iter().map(|(request, answer)| format!("{}: {answer}", json!(request)));
    let text = format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"));
    fs::write(release.join("answers.json"), text).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_json_fields_and_metrics_still_exist() {
    if let Some(release) = recording() {
        return record(&release).await;
    }
    let release = previous_release();
    let recorded = fs::read_to_string(release.join("answers.json")).unwrap();
    let recorded: Map<String, Value> = serde_json::from_str(&recorded).unwrap();
    let lines: Vec<&str> = recorded.keys().map(String::as_str).collect();
    let (answers, metrics) = observe(&lines).await;
    check_lines(&release.join("metrics.txt"), &metrics);
    let mut found = Vec::new();
    for (request, before) in &recorded {
        differences(request, before, &answers[request], &mut found);
    }
    assert!(found.is_empty(), "{}:\n{}", release.display(), found.join("\n"));
}
