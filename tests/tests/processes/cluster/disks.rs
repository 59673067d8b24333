//! Damaged logs, full disks, and processes without file descriptors.

use std::{
    fs::{self, File},
    io::{Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use tests::harness::{agent::AgentProcess, client::Client, cluster::Cluster, timeouts, until};

use crate::dc1;

/// Writes the keys `k/0`, `k/1`, ... and kills the server.
async fn write_and_kill(cluster: &mut Cluster, keys: u32) {
    let client = cluster.agents[0].client();
    for number in 0..keys {
        assert!(client.kv_put(&format!("k/{number}"), &"v".repeat(500)).await.unwrap());
    }
    cluster.agents[0].kill();
}

/// Returns the newest file of the Raft log.
fn log_file(data: &Path) -> PathBuf {
    let dir = data.join("raft/log");
    let entries = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let files = entries.map(|entry| entry.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|end| end == "wal"));
    logs.max().expect("a Raft log file")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn torn_last_record_loses_only_that_record() {
    let mut cluster = Cluster::start(&dc1(1, 0)).await;
    write_and_kill(&mut cluster, 20).await;
    let path = log_file(&cluster.agents[0].data_dir());
    let file = File::options().write(true).open(&path).unwrap();
    file.set_len(file.metadata().unwrap().len() - 7).unwrap();
    drop(file);

    cluster.launch().await;
    let client = cluster.agents[0].client();
    // Only the record of the last write can be damaged.
    for number in 0..19 {
        let entry = client.kv_get(&format!("k/{number}")).await.unwrap();
        assert!(entry.is_some(), "k/{number} is missing");
    }
    assert!(client.kv_put("after", "works").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_log_prevents_start_and_names_the_file() {
    let mut cluster = Cluster::start(&dc1(1, 0)).await;
    write_and_kill(&mut cluster, 20).await;
    let path = log_file(&cluster.agents[0].data_dir());
    // The rest of the file is free space.
    let used = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    let mut file = File::options().read(true).write(true).open(&path).unwrap();
    let middle = used as u64 / 2;
    let mut byte = [0];
    file.seek(SeekFrom::Start(middle)).unwrap();
    file.read_exact(&mut byte).unwrap();
    file.seek(SeekFrom::Start(middle)).unwrap();
    file.write_all(&[byte[0] ^ 0x5a]).unwrap();
    drop(file);

    cluster.spawn(0);
    let status = cluster.agents[0].wait_for_exit(timeouts::ANSWER).await;
    assert!(!status.success(), "{status}");
    let log = cluster.agents[0].full_log();
    let name = path.file_name().unwrap().to_string_lossy().into_owned();
    assert!(log.contains(&name), "the error does not name {name}:\n{log}");
    assert!(
        log.contains("offset") || log.contains("byte"),
        "the error does not name the position:\n{log}"
    );
}

/// A small tmpfs. Dropped after the agent that uses it.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs; `None` without the permission to mount.
    fn mount(dir: PathBuf, megabytes: u32) -> Option<Self> {
        fs::create_dir_all(&dir).unwrap();
        let size = format!("size={megabytes}m");
        let args = ["-t", "tmpfs", "-o", &size, "tmpfs"];
        let output = Command::new("mount").args(args).arg(&dir).output().ok()?;
        if !output.status.success() {
            eprintln!("mount: {}", String::from_utf8_lossy(&output.stderr));
            return None;
        }
        Some(Self(dir))
    }

    fn grow(&self, megabytes: u32) {
        let size = format!("remount,size={megabytes}m");
        let status = Command::new("mount").args(["-o", &size]).arg(&self.0).status().unwrap();
        assert!(status.success());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _gone_with_the_machine = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Length of the values that fill the disk.
const VALUE_LEN: usize = 400 * 1024;

/// Writes large values from number `from` on until a write fails. Returns the number of values and
/// the error.
async fn write_until_error(client: &Client, from: usize, max: usize) -> (usize, String) {
    let value = "x".repeat(VALUE_LEN);
    for number in from..max {
        match client.kv_put(&format!("large/{number}"), &value).await {
            Ok(true) => {}
            Ok(false) => panic!("a plain write was rejected like a check-and-set"),
            Err(error) => return (number, format!("{error:#}")),
        }
    }
    panic!("no error after {max} values");
}

/// Waits until writes work, and checks all acknowledged large values.
async fn check_recovery(agent: &AgentProcess, client: &Client, written: usize) {
    until(timeouts::ANSWER, "writes work again", async || {
        let put = client.kv_put("after", "works").await;
        put.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    let (_, info, _) = agent.run(&["info"]);
    assert!(!info.contains("broken ="), "{info}");
    for number in 0..written {
        let entry = client.kv_get(&format!("large/{number}")).await.unwrap();
        assert_eq!(entry.map(|entry| entry.value.len()), Some(VALUE_LEN), "large/{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_with_full_disk_acknowledges_no_unwritten_data() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let data = cluster.agents[0].dir.join("small");
    let Some(disk) = SmallDisk::mount(data.clone(), 16) else {
        return tests::harness::skip("mounting a small disk requires root");
    };
    cluster.agents[0].configure(json!({ "data_dir": data.join("data") }));
    cluster.agents[0].configure(json!({ "ui_config": { "enabled": true } }));
    cluster.launch().await;
    let client = cluster.agents[0].client();
    let (written, error) = write_until_error(&client, 0, 200).await;
    assert!(written > 0, "{error}");
    assert!(error.contains("No space left"), "{error}");
    assert!(cluster.agents[0].is_running(), "the agent must keep running");
    let (_, info, _) = cluster.agents[0].run(&["info"]);
    assert!(info.contains("No space left"), "{info}");
    let entry = client.kv_get("large/0?stale").await.unwrap();
    assert!(entry.is_some(), "stale reads must work");
    until(timeouts::CHANGE, "the web UI names the cause", async || {
        let page = client.get("/ui/").await.map_err(|error| format!("{error:#}"))?.text();
        if page.contains("Free disk space on dc1-s1") { Ok(()) } else { Err(page) }
    })
    .await;

    disk.grow(128);
    check_recovery(&cluster.agents[0], &client, written).await;
    // The data is also valid after a restart.
    cluster.agents[0].kill();
    cluster.launch().await;
    check_recovery(&cluster.agents[0], &cluster.agents[0].client(), written).await;
    cluster.agents[0].kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_running_out_of_file_descriptors() {
    let mut cluster = Cluster::start(&dc1(1, 0)).await;
    let agent = &mut cluster.agents[0];
    let client = Client::multiplexed(agent.http_addr());
    assert!(client.kv_put("before", "works").await.unwrap());
    agent.limit_files(Some(agent.usage().files as u64));
    // 30 MiB require seven new log files.
    let (written, _) = write_until_error(&client, 0, 1000).await;
    assert!(
        written * VALUE_LEN > 30 << 20,
        "the log must reserve file descriptors, but writes stopped at {written}"
    );
    assert!(agent.is_running());
    agent.limit_files(None);
    check_recovery(agent, &client, written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_wiped_disk_rejoins_as_a_new_server() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    let leader = cluster.leader("dc1", None).await;
    let client = cluster.agents[leader].client();
    for number in 0..50 {
        assert!(client.kv_put(&format!("k/{number}"), "old").await.unwrap());
    }
    let renewed = (leader + 1) % 3;
    cluster.agents[renewed].kill();
    fs::remove_dir_all(cluster.agents[renewed].data_dir()).unwrap();
    cluster.run(renewed).await;
    for number in 50..100 {
        assert!(client.kv_put(&format!("k/{number}"), "new").await.unwrap());
    }
    cluster.ready().await;
    assert!(cluster.agents[leader].is_running(), "{}", cluster.agents[leader].log_tail());

    // The new server votes: without the other follower, writes need it.
    let other = (leader + 2) % 3;
    cluster.agents[other].kill();
    until(timeouts::ANSWER, "writes work with two servers", async || {
        let put = client.kv_put("after", "works").await;
        put.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    let entry = cluster.agents[renewed].client().kv_get("k/0").await.unwrap();
    assert_eq!(entry.expect("the new server must have earlier writes").value, "old");
}
