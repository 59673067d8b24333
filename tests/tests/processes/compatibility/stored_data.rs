//! Data directories of earlier releases open completely.
//!
//! `tests/data/RELEASE` has the data directories of a server, a client agent and a server of another
//! datacenter, and the answers of that release after a restart. The first server has a snapshot, and log
//! entries after it. `tests/tools/add_release.sh` records them.
//!
//! The repository contains no keys, so these directories have no mesh CA. `tests/upgrade/run.sh` covers it:
//! with `RELEASE_BINARY` set, the test records new data with that binary, and opens it. All releases store the CA
//! in the same form, so the previous release is enough.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::{compatibility::public_interface::releases, dc1};

/// The requests that create the data, and those that read it. The files describe their format.
const REQUESTS: &str = include_str!("../../../data/requests.txt");
const READS: &str = include_str!("../../../data/reads.txt");

/// The directories of the agents, in the order of the cluster. The first release has only two.
const AGENTS: [&str; 3] = ["server", "client", "remote"];
const SERVER: usize = 0;
const CLIENT: usize = 1;

/// Replaces the addresses of the agents, which differ in every test.
const BLOCK: &str = "127.0.0.";

/// Files that contain keys, or belong to a running agent.
const LEFT_OUT: [&str; 3] = ["serf", "lock", "agent-certificate.pem"];

/// How much of the free space of a log file is copied. A killed server leaves megabytes of it.
const LOG_FREE_LEN: usize = 4096;

/// The server creates a snapshot after this number of log entries.
const SNAPSHOT_ENTRIES: usize = 64;

fn data() -> PathBuf {
    tests::root().join("tests/data")
}

/// Plans the first `agents`, with the binary of a release or the one under test.
fn plan(agents: usize, binary: Option<&Path>) -> Cluster {
    let is_federated = agents == AGENTS.len();
    let dc2 = DatacenterSpec { dc: "dc2", servers: 1, clients: 0 };
    let mut cluster = Cluster::plan(&[dc1(1, 1)[0], dc2][..agents - 1]);
    cluster.agents[SERVER].configure(json!({ "raft_snapshot_threshold": SNAPSHOT_ENTRIES }));
    for agent in &mut cluster.agents {
        agent.binary = binary.map(Path::to_owned);
        if is_federated {
            // Servers would store the gossip key.
            agent.config.as_object_mut().unwrap().remove("encrypt");
            // With ACLs, the client agent could not answer without a server.
            let acl = json!({ "enabled": agent.config["server"] });
            agent.configure(json!({ "primary_datacenter": "dc1", "acl": acl }));
        }
    }
    cluster
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns the common part of the agents' addresses, such as `127.70.1.`.
fn block(cluster: &Cluster) -> String {
    let host = cluster.agents[SERVER].host.to_string();
    host[..=host.rfind('.').unwrap()].to_owned()
}

/// Copies a data directory, and replaces the addresses in its text files.
fn copy(from: &Path, to: &Path, addresses: (&str, &str)) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap();
        let target = to.join(name);
        if LEFT_OUT.iter().any(|left_out| name == *left_out) {
            continue;
        }
        if path.is_dir() {
            copy(&path, &target, addresses);
        } else if path.extension().is_some_and(|extension| extension == "json") {
            let text = fs::read_to_string(&path).unwrap();
            fs::write(&target, text.replace(addresses.0, addresses.1)).unwrap();
        } else if path.extension().is_some_and(|extension| extension == "wal") {
            let mut log = fs::read(&path).unwrap();
            let used = log.iter().rposition(|byte| *byte != 0).unwrap_or_default();
            log.truncate(used + LOG_FREE_LEN);
            fs::write(&target, log).unwrap();
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}

/// Returns status and body of an answer, or only the fields that follow a `#` in the path. The index of
/// a key's last change is the same in every version, also after its deletion.
async fn answer(cluster: &Cluster, agent: usize, read: &str) -> Value {
    let (path, fields) = read.split_once('#').unwrap_or((read, ""));
    let answer = cluster.agents[agent].client().get(path).await.unwrap();
    let text = answer.text().replace(&block(cluster), BLOCK);
    let mut body: Value = serde_json::from_str(&text).unwrap_or(json!(text));
    if !fields.is_empty() {
        select(&mut body, fields);
    }
    let index = (path.starts_with("/v1/kv") && answer.status != 403).then(|| answer.index());
    json!({ "status": answer.status.as_u16(), "index": index, "body": body })
}

fn select(body: &mut Value, fields: &str) {
    match body {
        Value::Array(rows) => rows.iter_mut().for_each(|row| select(row, fields)),
        Value::Object(row) => row.retain(|name, _| fields.split(',').any(|field| field == name)),
        other => *other = Value::Null,
    }
}

/// Lists where `now` differs from `before`. New fields are allowed.
fn differences(place: &str, before: &Value, now: &Value, found: &mut Vec<String>) {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            for (name, value) in before {
                let now = now.get(name).unwrap_or(&Value::Null);
                differences(&format!("{place}.{name}"), value, now, found);
            }
        }
        (Value::Array(before), Value::Array(now)) if before.len() == now.len() => {
            for (number, (before, now)) in before.iter().zip(now).enumerate() {
                differences(&format!("{place}[{number}]"), before, now, found);
            }
        }
        (before, now) if before == now => {}
        (before, now) => found.push(format!("{place}: was {before}, is {now}")),
    }
}

/// Starts only the client agent, with a copy of a release's data.
async fn open(release: &Path, binary: Option<&Path>) -> Cluster {
    let agents = AGENTS.iter().filter(|name| release.join(name).exists()).count();
    let mut cluster = plan(agents, binary);
    let block = block(&cluster);
    for (agent, name) in cluster.agents.iter().zip(AGENTS) {
        copy(&release.join(name), &agent.data_dir(), (BLOCK, &block));
    }
    cluster.run(CLIENT).await;
    cluster
}

/// Compares the answers of the binary under test with those of a release.
async fn check(release: &Path) {
    let recorded = fs::read_to_string(release.join("answers.json")).unwrap();
    let recorded: Value = serde_json::from_str(&recorded).unwrap();
    let mut cluster = open(release, None).await;
    for agent in [CLIENT, SERVER, AGENTS.len() - 1] {
        // Answers from other datacenters follow when their mirrors are complete.
        until(timeouts::CHANGE, &release.display().to_string(), async || {
            let mut found = Vec::new();
            for (read, before) in recorded[AGENTS[agent]].as_object().into_iter().flatten() {
                differences(read, before, &answer(&cluster, agent, read).await, &mut found);
            }
            if found.is_empty() { Ok(()) } else { Err(found.join("\n")) }
        })
        .await;
        if agent == CLIENT {
            cluster.launch().await;
        }
    }
    assert!(cluster.agents[SERVER].client().kv_put("config/new", "x").await.unwrap());
}

/// Writes until the server creates a snapshot.
async fn write_until_snapshot(cluster: &Cluster) {
    let server = &cluster.agents[SERVER];
    for _ in 0..SNAPSHOT_ENTRIES {
        assert!(server.client().kv_put("filler", "x").await.unwrap());
    }
    until(timeouts::CHANGE, "the server creates a snapshot", async || {
        let files = fs::read_dir(server.data_dir().join("raft/snapshots")).unwrap();
        let mut names = files.map(|file| file.unwrap().file_name());
        let is_snapshot = |name: OsString| name.to_string_lossy().ends_with(".snap");
        if names.any(is_snapshot) { Ok(()) } else { Err("no snapshot".to_owned()) }
    })
    .await;
}

/// Waits until an answer contains a text.
async fn wait_for_text(cluster: &Cluster, agent: usize, read: &str, text: &str) {
    until(timeouts::CHANGE, &format!("{read} contains {text}"), async || {
        let found = answer(cluster, agent, read).await.to_string();
        if found.contains(text) { Ok(()) } else { Err(found) }
    })
    .await;
}

/// Returns the lines of a list that apply to a release: the agent, and up to three words.
fn steps<'a>(list: &'a str, features: &[&str]) -> Vec<(usize, Vec<&'a str>)> {
    let step = |line: &'a str| {
        let line = match line.strip_prefix('[').and_then(|line| line.split_once("] ")) {
            Some((feature, line)) => features.contains(&feature).then_some(line)?,
            None => line,
        };
        let mut words = line.splitn(4, ' ');
        let agent = words.next().and_then(|name| AGENTS.iter().position(|it| *it == name));
        Some((agent.unwrap_or_else(|| panic!("invalid line {line:?}")), words.collect()))
    };
    lines(list).filter_map(step).collect()
}

/// Creates the data directories with the binary of a release.
async fn create(release: &Path, binary: &Path, features: &[&str]) {
    let mut cluster = plan(AGENTS.len(), Some(binary));
    cluster.launch().await;
    let mut id = String::new();
    for (agent, words) in steps(REQUESTS, features) {
        match words[..] {
            ["SNAPSHOT"] => write_until_snapshot(&cluster).await,
            ["WAIT", read, text] => wait_for_text(&cluster, agent, read, text).await,
            _ => {
                let method = words[0].parse::<Method>().unwrap();
                let path = words[1].replace("$ID", &id);
                let body = words.get(2).copied().unwrap_or_default().to_owned();
                let answer =
                    cluster.agents[agent].client().send(method, &path, body).await.unwrap();
                answer.ok().unwrap_or_else(|error| panic!("{words:?}: {error:#}"));
                let created: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                id = created["ID"].as_str().map_or(id, str::to_owned);
            }
        }
    }
    // The servers first: otherwise, they would remove the client agent from the catalog.
    cluster
        .servers("dc1")
        .into_iter()
        .chain(cluster.servers("dc2"))
        .for_each(|server| cluster.agents[server].kill());
    cluster.agents[CLIENT].signal("INT");
    cluster.agents[CLIENT].wait_for_exit(timeouts::CHANGE).await;
    let block = block(&cluster);
    for (agent, name) in cluster.agents.iter().zip(AGENTS) {
        copy(&agent.data_dir(), &release.join(name), (&block, BLOCK));
    }
}

/// Records the data of a release, and its answers after a restart.
async fn record(release: &Path, binary: &Path, with_keys: bool) {
    let has_mesh =
        Command::new(binary).args(["intention", "-help"]).output().unwrap().status.success();
    let features = match (has_mesh, with_keys) {
        (false, _) => &[][..],
        (true, false) => &["0.2.0"],
        (true, true) => &["0.2.0", "keys"],
    };
    create(release, binary, features).await;
    let mut cluster = open(release, Some(binary)).await;
    let mut answers = json!({});
    for (agent, words) in steps(READS, features) {
        if !cluster.agents[agent].is_running() {
            cluster.launch().await;
        }
        wait_for_text(&cluster, agent, words[0], words[1]).await;
        answers[AGENTS[agent]][words[0]] = answer(&cluster, agent, words[0]).await;
    }
    let text = serde_json::to_string_pretty(&answers).unwrap();
    fs::write(release.join("answers.json"), text + "\n").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_data_of_earlier_versions_opens_completely() {
    let Some(binary) = env::var_os("RELEASE_BINARY") else {
        for release in releases("data") {
            check(&release).await;
        }
        return;
    };
    let temporary = tempfile::tempdir().unwrap();
    let committed = env::var_os("RECORD").map(|name| data().join(name));
    let release = committed.as_deref().unwrap_or(temporary.path());
    record(release, binary.as_ref(), committed.is_none()).await;
    check(release).await;
}
