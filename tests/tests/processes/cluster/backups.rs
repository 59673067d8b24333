//! `causeway snapshot agent`: storage, rotation, health and takeover.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tests::harness::{
    agent::AgentProcess, binary, cluster::Cluster, object_storage::ObjectStorage,
    signal::send_signal, timeouts, until,
};

use crate::dc1;

/// A running `causeway snapshot agent` that saves snapshots each second.
struct SnapshotAgent {
    process: Child,
    dir: PathBuf,
}

impl SnapshotAgent {
    /// `name` is that of the directory and of the service.
    fn start(agent: &AgentProcess, name: &str) -> Self {
        let dir = agent.dir.join(name);
        let log = fs::File::create(agent.dir.join(format!("{name}.log"))).unwrap();
        let process = Command::new(binary())
            .args(["snapshot", "agent", "-interval=1s", "-retain=2", "-max-failures=1"])
            .arg(format!("-local-path={}", dir.display()))
            .arg(format!("-service={name}"))
            .env("CONSUL_HTTP_ADDR", agent.http_addr().to_string())
            .stdin(Stdio::null())
            .stdout(log)
            .spawn()
            .unwrap();
        Self { process, dir }
    }

    /// Waits until the snapshots satisfy a condition.
    async fn wait_for_snapshots(&self, matches: impl Fn(&[String]) -> bool) -> Vec<String> {
        until(timeouts::CHANGE, &format!("snapshots in {}", self.dir.display()), async || {
            let names = snapshots(&self.dir);
            if matches(&names) { Ok(names) } else { Err(format!("{names:?}")) }
        })
        .await
    }
}

impl Drop for SnapshotAgent {
    fn drop(&mut self) {
        let _ended = self.process.kill();
        let _status = self.process.wait();
    }
}

/// Returns the names of the complete snapshots in a directory, in their order.
fn snapshots(dir: &Path) -> Vec<String> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let names = files.filter_map(|file| file.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(".snap")).collect();
    names.sort_unstable();
    names
}

/// Waits until the health of a service has this check with this status; `None`: no such check.
async fn wait_for_check(agent: &AgentProcess, service: &str, check: &str, status: Option<&str>) {
    let path = format!("/v1/health/checks/{service}");
    until(timeouts::CHANGE, &format!("{service}: {check} is {status:?}"), async || {
        let checks = agent.client().json(&path).await.map_err(|error| format!("{error:#}"))?;
        let mut all = checks.as_array().into_iter().flatten();
        let found = all.find(|it| it["Name"] == check).and_then(|it| it["Status"].as_str());
        if found == status { Ok(()) } else { Err(checks.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploaded_snapshots_are_complete_and_rotated() {
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let server = &cluster.agents[0];
    let client = cluster.agents[0].client();
    let mut random = SmallRng::seed_from_u64(7);
    for number in 0..20 {
        let value: Vec<u8> = (0..500_000).map(|_| random.random()).collect();
        client.put(&format!("/v1/kv/large/{number}"), value).await.unwrap().ok().unwrap();
    }
    let storage = ObjectStorage::start(cluster.spare_host(200)).await;
    let foreign = "/backups/consul-snapshot/consul-1479360073448728784.snap";
    storage.insert(foreign, "of Consul");
    let endpoint = format!("-aws-s3-endpoint=http://{}", storage.addr);
    let save = || {
        server.run(&[
            "snapshot",
            "agent",
            "-interval=0",
            "-retain=2",
            "-aws-s3-bucket=backups",
            &endpoint,
            "-aws-s3-force-path-style",
            "-aws-s3-server-side-encryption",
            "-aws-access-key-id=id",
            "-aws-secret-access-key=secret",
        ])
    };
    let mut saved = Vec::new();
    for failures in [&[][..], &[503, 429], &[]] {
        storage.fail_parts(failures);
        let (code, out, err) = save();
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
        assert_eq!(storage.last_parts(), 2);
        let objects = storage.objects().into_keys().filter(|path| path != foreign);
        let new: Vec<String> = objects.filter(|path| !saved.contains(path)).collect();
        assert_eq!(new.len(), 1, "{new:?}");
        saved.extend(new);
    }
    let expected = [foreign, &saved[1], &saved[2]].map(str::to_owned);
    assert!(storage.objects().into_keys().eq(expected), "the oldest one is deleted: {saved:?}");

    storage.fail_parts(&[403]);
    let (code, _, err) = save();
    assert!(code == Some(1) && err.contains("status 403: Injected"), "{code:?}: {err}");
    assert_eq!((storage.objects().len(), storage.unfinished_uploads()), (3, 0));

    let file = server.dir.join("copy.snap");
    fs::write(&file, &storage.objects()[&saved[2]]).unwrap();
    let (code, out, err) = server.run(&["snapshot", "inspect", file.to_str().unwrap()]);
    assert_eq!(code, Some(0), "{out}{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_agent_saves_snapshots_and_another_one_takes_over() {
    const SAVING: &str = "Consul Snapshot Agent Saving Snapshots";
    const ALIVE: &str = "Consul Snapshot Agent Alive";
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let server = &cluster.agents[0];
    let mut first = SnapshotAgent::start(server, "first");
    let names = first.wait_for_snapshots(|names| names.len() == 2).await;
    first.wait_for_snapshots(|now| now.len() == 2 && now[0] > names[1]).await;
    wait_for_check(server, "first", SAVING, Some("passing")).await;

    let second = SnapshotAgent::start(server, "second");
    wait_for_check(server, "second", ALIVE, Some("passing")).await;
    wait_for_check(server, "second", SAVING, None).await;
    assert_eq!(snapshots(&second.dir), [""; 0]);

    send_signal(&first.process, "TERM");
    second.wait_for_snapshots(|names| !names.is_empty()).await;
    assert!(first.process.wait().unwrap().success());
    wait_for_check(server, "first", ALIVE, None).await;

    // No snapshot can be saved in a file.
    fs::rename(&second.dir, server.dir.join("moved")).unwrap();
    fs::write(&second.dir, "").unwrap();
    wait_for_check(server, "second", SAVING, Some("critical")).await;
    let metrics = server.client().get("/v1/agent/metrics?format=prometheus").await.unwrap().text();
    let expected = "causeway_agent_critical_checks{service=\"second\"} 1";
    assert!(metrics.contains(expected), "{metrics}");
    let (_, status, _) = server.run(&["status", "-format=json"]);
    assert!(status.contains("dc1: unknown, because a snapshot agent fails"), "{status}");
    fs::remove_file(&second.dir).unwrap();
    fs::create_dir(&second.dir).unwrap();
    wait_for_check(server, "second", SAVING, Some("passing")).await;
}
