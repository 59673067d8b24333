//! Runs complete drills.

use std::{fs, process::Command};

use tests::harness::{
    client::Client,
    drill::{SAFETY_LIMITS, check_report, start_drill, wait_for_step, was_reported},
    signal::send_signal,
    timeouts, until,
};

use crate::drills::topology_runs::TopologyRun;

/// Two datacenters, so that the remaining one has no third one to use, with a service that fails
/// over between them.
const TWO_DATACENTERS: &str = "[[datacenter]]\nname = \"dc1\"\nservers = 3\nclients = 1\n\n\
                   [[datacenter]]\nname = \"dc2\"\nservers = 3\nclients = 1\n\n\
                   [[service]]\nname = \"web\"\nfailover = \"nearest\"\n";

/// One drill for both faults, because starting a federation takes longer than a fault. Other drills run
/// in containers (`tests/containers/run.sh`).
const LEADER_THEN_WAN: &str = r#"
about = "Kill a leader, then split the datacenters"

[[step]]
break = "kill"
nodes = "leader.dc2"

[[step]]
expect = "writes"
of = "dc2"
within = "30s"

[[step]]
recover = "all"

[[step]]
break = "link"
between = "dc1"
and = "dc2"
cut = true

[[step]]
expect = "lost"
of = "dc1"
within = "30s"

[[step]]
expect = "lost"
of = "dc2"
within = "30s"
"#;

const STALLED_DISK: &str = r#"
about = "Block the disk writes of a leader"

[[step]]
break = "stall-disk"
nodes = "leader.dc1"

[[step]]
expect = "writes"
of = "dc1"
within = "30s"
"#;

#[test]
fn drill_with_a_lost_leader_and_a_split_wan_meets_safety_limits() {
    let dir = tempfile::tempdir().unwrap();
    let plan = dir.path().join("plan.toml");
    let drill = dir.path().join("faults.toml");
    fs::write(&plan, TWO_DATACENTERS).unwrap();
    fs::write(&drill, LEADER_THEN_WAN).unwrap();
    let args = ["run", &drill.display().to_string(), &format!("-plan={}", plan.display())];
    let report = check_report(start_drill(dir.path(), &args), &SAFETY_LIMITS);
    for figure in ["writes_seconds", "detection_seconds"] {
        assert!(report["figures"][figure].is_number(), "{figure}: {}", report["figures"]);
    }
    assert!(was_reported(&report, "dc1", "lost") && was_reported(&report, "dc2", "lost"));
    for file in ["report.html", "report.json", "junit.xml"] {
        assert!(dir.path().join("reports/faults").join(file).exists(), "{file}");
    }
}

#[test]
fn drill_stalls_the_disk_of_a_leader() {
    if Command::new("strace").arg("-V").output().is_err() {
        return tests::harness::skip("strace is missing");
    }
    let dir = tempfile::tempdir().unwrap();
    let drill = dir.path().join("stall.toml");
    fs::write(&drill, STALLED_DISK).unwrap();
    let child = start_drill(dir.path(), &["run", &drill.display().to_string(), "-plan=one"]);
    let report = check_report(child, &SAFETY_LIMITS);
    assert!(report["figures"]["writes_seconds"].is_number(), "{}", report["figures"]);
}

#[test]
fn lose_lock_holder_drill_finds_another_holder() {
    let dir = tempfile::tempdir().unwrap();
    let child = start_drill(dir.path(), &["lose-lock-holder", "-plan=one"]);
    let report = check_report(child, &SAFETY_LIMITS);
    // The lock delay is 10 s.
    assert!(report["figures"]["locks_seconds"].as_f64().unwrap() >= 10.0, "{}", report["figures"]);
}

#[test]
fn interrupted_drill_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = start_drill(dir.path(), &["freeze-datacenter", "-plan=two-dc"]);
    let _progress = wait_for_step(&mut child, "freeze dc2");
    send_signal(&child, "INT");
    assert_eq!(child.wait().unwrap().code(), Some(1));
    let left: Vec<_> =
        fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.is_empty(), "{left:?}");
}

/// Waits until the clients of a drill have repeated their requests to this datacenter a few times.
async fn wait_for_new_keys(client: &Client) {
    const NEW_KEYS: usize = 12;
    let mut first = None;
    until(timeouts::CHANGE, "the drill writes new keys", async || {
        let keys = client.json("/v1/kv/drill/?keys").await.map_err(|error| format!("{error:#}"))?;
        let count = keys.as_array().map_or(0, Vec::len);
        let added = count - *first.get_or_insert(count);
        (added >= NEW_KEYS).then_some(()).ok_or(format!("{added} new keys"))
    })
    .await;
}

/// Sends a signal to all processes of a datacenter.
fn signal(run: &TopologyRun, dc: &str, signal: &str) {
    let dir = run.dir.join(dc).display().to_string();
    let processes = fs::read_dir("/proc").unwrap().flatten().filter(|entry| {
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(&dir)
    });
    let ids: Vec<String> =
        processes.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
    assert!(!ids.is_empty(), "no process below {dir}");
    assert!(Command::new("kill").arg(format!("-{signal}")).args(ids).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_against_a_running_federation_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let run = TopologyRun::start_plan(TWO_DATACENTERS, dir.path());
    let server = run.http("dc1/server-1");
    let mut child =
        start_drill(dir.path(), &["run", &format!("-against=http://{server}"), "-minutes=3"]);
    let _progress = wait_for_step(&mut child, "clients write");
    let client = Client::new(server);
    for (done, health) in [("STOP", "lost"), ("CONT", "healthy")] {
        signal(&run, "dc2", done);
        until(timeouts::CHANGE, health, async || {
            let status = client.json("/v1/federation/status").await;
            let status = status.map_err(|error| format!("{error:#}"))?;
            let mut datacenters = status["Datacenters"].as_array().into_iter().flatten();
            let dc2 = datacenters.find(|dc| dc["Name"] == "dc2");
            if dc2.is_some_and(|dc| dc["Health"] == health) {
                Ok(())
            } else {
                Err(status.to_string())
            }
        })
        .await;
        // The clients of dc2 have the same rate, so they also write in this state.
        wait_for_new_keys(&client).await;
    }
    send_signal(&child, "INT");

    let report = check_report(child, &SAFETY_LIMITS[..6]);
    assert!(was_reported(&report, "dc2", "lost"), "{}", report["verdicts"]);
    assert!(report["figures"]["failed_write"].as_f64().unwrap() > 0.0, "{}", report["figures"]);
    for dc in ["dc1", "dc2"] {
        let left = client.get(&format!("/v1/kv/drill/?keys&dc={dc}")).await.unwrap();
        assert_eq!(left.status, 404, "{}", left.text());
    }
    let services = client.json("/v1/agent/services").await.unwrap();
    assert!(!services.to_string().contains("drill-visitor"), "{services}");
}
