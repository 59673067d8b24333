//! Snapshots are saved and restored while clients read and write, and while servers fail.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::StatusCode;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, cluster::Cluster, timeouts, until};
use tokio::task::{JoinHandle, block_in_place};

use crate::dc1;

/// Number of keys that the load does not change. With their values, they take several parts.
const KEYS: usize = 3_000;

/// Keys per transaction.
const BATCH: usize = 60;

/// Readers and writers, each with its own keys.
const CLIENTS: usize = 4;

/// Clients that verify every response until they are stopped.
struct Load {
    stopped: Arc<AtomicBool>,
    verified: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(clients: &[Client]) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let verified = Arc::new(AtomicU64::new(0));
        let tasks = (0..CLIENTS).map(|number| {
            let client = clients[number % clients.len()].clone();
            tokio::spawn(run_client(client, number, stopped.clone(), verified.clone()))
        });
        Self { tasks: tasks.collect(), stopped, verified }
    }

    /// Waits until the clients have made some progress.
    async fn progress(&self) {
        let before = self.verified.load(Ordering::Relaxed);
        until(timeouts::CHANGE, "the clients continue", async || {
            if self.verified.load(Ordering::Relaxed) >= before + 20 {
                Ok(())
            } else {
                Err("too few responses".to_owned())
            }
        })
        .await;
    }

    async fn stop(self) {
        self.stopped.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("a client got a wrong response");
        }
    }
}

/// Every value consists of its key and a version.
async fn run_client(
    client: Client,
    number: usize,
    stopped: Arc<AtomicBool>,
    verified: Arc<AtomicU64>,
) {
    for version in 0.. {
        if stopped.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("load/{number}/{}", version % 50);
        assert!(client.kv_put(&key, &format!("{key} {version}")).await.unwrap());
        if let Some(found) = client.kv_get(&key).await.unwrap() {
            let written = found.value.strip_prefix(&format!("{key} "));
            let written: usize = written.expect("the value of another key").parse().unwrap();
            assert!(written <= version, "a value from the future");
        }
        let fixed = format!("fixed/{}", (version * 7 + number) % KEYS);
        let found = client.kv_get(&fixed).await.unwrap().expect("it always exists");
        assert!(found.value.starts_with(&format!("{fixed} ")), "{}", found.value);
        verified.fetch_add(1, Ordering::Relaxed);
    }
}

/// Sets all keys that the load only reads.
async fn fill(client: &Client, version: &str) {
    for start in (0..KEYS).step_by(BATCH) {
        let ops: Vec<Value> = (start..start + BATCH)
            .map(|number| {
                let key = format!("fixed/{number}");
                let value = format!("{key} {version}{}", " ".repeat(1_000));
                json!({ "KV": { "Verb": "set", "Key": key, "Value": STANDARD.encode(&value) } })
            })
            .collect();
        client.put("/v1/txn", json!(ops).to_string()).await.unwrap().ok().unwrap();
    }
}

/// Counts the keys with a version, in the state of one server.
async fn count(client: &Client, version: &str) -> Result<usize, String> {
    let found = client.json("/v1/kv/fixed/?recurse&stale").await;
    let found = found.map_err(|error| error.to_string())?;
    let values = found.as_array().unwrap().iter().map(|entry| {
        let value = STANDARD.decode(entry["Value"].as_str().unwrap()).unwrap();
        String::from_utf8(value).unwrap()
    });
    Ok(values.filter(|value| value.split(' ').nth(1) == Some(version)).count())
}

fn run(agent: &AgentProcess, args: &[&str]) -> String {
    let (code, out, err) = block_in_place(|| agent.run(args));
    assert_eq!((code, err.as_str()), (Some(0), ""), "{args:?}");
    out
}

fn snapshot_path(cluster: &Cluster) -> String {
    cluster.dir().join("backup.snap").display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_saved_and_restored_while_clients_verify_every_response() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let clients: Vec<Client> = cluster.agents.iter().map(AgentProcess::client).collect();
    fill(&clients[3], "old").await;
    let load = Load::start(&clients);
    load.progress().await;

    let path = snapshot_path(&cluster);
    let saved = run(&cluster.agents[3], &["snapshot", "save", &path]);
    assert!(saved.starts_with("Saved and verified snapshot to index "), "{saved}");
    fill(&clients[0], "new").await;
    clients[0].kv_put("created-later", "x").await.unwrap();
    let leader = cluster.leader("dc1", None).await;
    let cas = clients[leader].kv_get("fixed/1").await.unwrap().unwrap().modify_index;
    let watch = watch_all(&clients);
    reject_damaged_snapshot(&clients[1], &path).await;
    assert_eq!(count(&clients[leader], "new").await, Ok(KEYS));

    let restored = run(&cluster.agents[(leader + 1) % 3], &["snapshot", "restore", &path]);
    assert_eq!(restored, "Restored snapshot\n");
    for watch in watch {
        watch.await.unwrap();
    }
    assert_eq!(clients[leader].kv_get("created-later").await.unwrap(), None);
    assert!(!clients[0].kv_put(&format!("fixed/1?cas={cas}"), "x").await.unwrap());
    load.progress().await;
    load.stop().await;

    // All servers have the same state, also after a restart.
    let follower = (leader + 2) % 3;
    cluster.agents[follower].kill();
    cluster.run(follower).await;
    for client in &clients[..3] {
        until(timeouts::CHANGE, "every server has the restored keys", async || {
            match count(client, "old").await? {
                KEYS => Ok(()),
                count => Err(format!("{count} keys")),
            }
        })
        .await;
    }
}

/// Waits for changes of a key that is equal in both states, at every agent.
fn watch_all(clients: &[Client]) -> Vec<JoinHandle<()>> {
    let watch = |client: &Client| {
        let client = client.with_timeout(timeouts::LONG);
        tokio::spawn(async move {
            let path = "/v1/kv/fixed/2";
            let index = client.get(path).await.unwrap().index();
            let changed = client.get(&format!("{path}?index={index}&wait=110s")).await.unwrap();
            assert!(changed.index() > index, "the restore did not wake a blocking query");
        })
    };
    clients.iter().map(watch).collect()
}

async fn reject_damaged_snapshot(client: &Client, path: &str) {
    let compressed = std::fs::read(path).unwrap();
    let plain = client.get("/v1/snapshot").await.unwrap().body.to_vec();
    assert!(compressed.len() < plain.len() / 10, "{} of {}", compressed.len(), plain.len());
    for mut snapshot in [compressed, plain] {
        let truncated = snapshot[..snapshot.len() - 4].to_vec();
        let middle = snapshot.len() / 2;
        snapshot[middle] ^= 1;
        for damaged in [snapshot, truncated] {
            let response = client.put("/v1/snapshot", damaged).await.unwrap();
            assert_eq!(response.status, StatusCode::BAD_REQUEST, "{}", response.text());
            assert!(response.text().contains("damaged at offset"), "{}", response.text());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_are_inspected_and_restored_into_a_rebuilt_datacenter() {
    let mut cluster = Cluster::start(&dc1(1, 0)).await;
    let client = cluster.agents[0].client();
    client.kv_put("a/b/c", "1").await.unwrap();
    let service = json!({ "Node": "n", "Address": "10.0.0.1", "Service": { "Service": "web" } });
    client.put("/v1/catalog/register", service.to_string()).await.unwrap().ok().unwrap();
    let path = snapshot_path(&cluster);
    let details = "-append-filename=dc,status";
    run(&cluster.agents[0], &["snapshot", "save", "-stale", details, &path]);
    let path = path.replace("backup.snap", "backup-dc1-leader.snap");

    let inspected = run(&cluster.agents[0], &["snapshot", "inspect", "-format=json", &path]);
    let inspected: Value = serde_json::from_str(&inspected).unwrap();
    let count = |name: &str| {
        let stats = inspected["Stats"].as_array().unwrap();
        stats.iter().find(|it| it["Name"] == name).map_or(0, |it| it["Count"].as_u64().unwrap())
    };
    assert_eq!(count("KVS"), 1, "{inspected}");
    assert_eq!(inspected["Meta"]["Datacenter"], "dc1");
    let len = std::fs::metadata(&path).unwrap().len();
    assert!(inspected["Meta"]["Size"].as_u64() > Some(len), "the size before compression");
    let decoded = run(&cluster.agents[0], &["snapshot", "decode", &path]);
    let lines = decoded.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let found = lines.filter(|line| line["Data"]["Key"] == "a/b/c").collect::<Vec<_>>();
    assert_eq!((found.len(), &found[0]["Data"]["Value"]), (1, &json!("MQ==")));

    // The disk is lost.
    cluster.agents[0].kill();
    std::fs::remove_dir_all(cluster.agents[0].data_dir()).unwrap();
    cluster.run(0).await;
    cluster.leader("dc1", None).await;
    assert_eq!(client.kv_get("a/b/c").await.unwrap(), None);
    client.put("/v1/agent/service/register", r#"{"Name":"own"}"#).await.unwrap().ok().unwrap();
    run(&cluster.agents[0], &["snapshot", "restore", &path]);
    assert_eq!(client.kv_get("a/b/c").await.unwrap().unwrap().value, "1");
    // The next regular sync is a minute later.
    until(timeouts::CHANGE, "the server has registered its service again", async || {
        let found =
            client.json("/v1/catalog/service/own").await.map_err(|error| error.to_string())?;
        found.get(0).map(drop).ok_or_else(|| "it is missing".to_owned())
    })
    .await;
    assert_eq!(client.json("/v1/catalog/service/web").await.unwrap()[0]["Node"], "n");
    restore_over_http(&client, &path).await;
    reject_other_files(&cluster.agents[0], cluster.dir());
    save_to_pipe(&cluster.agents[0], cluster.dir());
    inspect_without_gzip(&cluster.agents[0], cluster.dir());
}

/// Restores a compressed file, and a snapshot in the plain format that earlier versions have saved.
async fn restore_over_http(client: &Client, path: &str) {
    let plain = client.get("/v1/snapshot").await.unwrap().body.to_vec();
    for snapshot in [std::fs::read(path).unwrap(), plain] {
        client.kv_put("a/b/c", "2").await.unwrap();
        let response = client.put("/v1/snapshot", snapshot).await.unwrap();
        assert_eq!((response.status, &*response.text()), (StatusCode::OK, ""));
        assert_eq!(client.kv_get("a/b/c").await.unwrap().unwrap().value, "1");
    }
}

fn save_to_pipe(agent: &AgentProcess, dir: &Path) {
    let [pipe, copy] = ["pipe", "copy.snap"].map(|name| dir.join(name));
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
    let reader = thread::spawn({
        let pipe = pipe.clone();
        move || std::fs::read(pipe).unwrap()
    });
    run(agent, &["snapshot", "save", &pipe.display().to_string()]);
    std::fs::write(&copy, reader.join().unwrap()).unwrap();
    run(agent, &["snapshot", "inspect", &copy.display().to_string()]);
    assert!(!pipe.is_file(), "the pipe was replaced");
}

fn inspect_without_gzip(agent: &AgentProcess, dir: &Path) {
    let [compressed, plain] = ["plain.snap.gz", "plain.snap"].map(|name| dir.join(name));
    run(agent, &["snapshot", "save", &compressed.display().to_string()]);
    assert!(std::process::Command::new("gunzip").arg(compressed).status().unwrap().success());
    run(agent, &["snapshot", "inspect", &plain.display().to_string()]);
}

fn reject_other_files(agent: &AgentProcess, dir: &Path) {
    for (name, content, expected) in [
        ("empty", &b""[..], "is empty"),
        ("text", b"hello", "is not a snapshot"),
        ("backup.tgz", b"\x1f\x8b\x08\0", "is incomplete"),
    ] {
        let path = dir.join(name);
        std::fs::write(&path, content).unwrap();
        let path = path.display().to_string();
        let (code, _, err) = block_in_place(|| agent.run(&["snapshot", "restore", &path]));
        assert!(code == Some(1) && err.contains(expected), "{err}");
    }
}
