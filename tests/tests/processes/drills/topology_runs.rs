//! `causeway topology up`: files after a killed run, logs and file permissions of the agents.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use tests::harness::{binary, client::Client, signal::send_signal, timeouts, until};

const PLAN: &str = "[[datacenter]]\nname = \"dc1\"\nservers = 1\nclients = 1\n";

/// A running topology.
pub(crate) struct TopologyRun {
    child: Child,
    pub(crate) dir: PathBuf,
}

impl TopologyRun {
    /// Starts the smallest plan, with its files below `home`.
    fn start(home: &Path) -> Self {
        Self::start_plan(PLAN, home)
    }

    pub(crate) fn start_plan(text: &str, home: &Path) -> Self {
        let plan = home.join("plan.toml");
        fs::write(&plan, text).unwrap();
        Self::start_named(plan.to_str().unwrap(), home)
    }

    /// Starts a built-in plan or a file.
    pub(crate) fn start_named(plan: &str, home: &Path) -> Self {
        let mut child = Command::new(binary())
            .args(["topology", "up", plan])
            .env("TMPDIR", home)
            .env("HOME", home)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let ready = lines.find_map(|line| {
            let line = line.unwrap();
            let dir = line.strip_prefix("Configuration, data and logs: ")?;
            Some(PathBuf::from(dir.strip_suffix("/<datacenter>/<node>")?))
        });
        Self { child, dir: ready.expect("the command prints its directory") }
    }

    fn stop(&mut self, signal: &str) {
        send_signal(&self.child, signal);
        self.child.wait().unwrap();
    }

    /// Returns the HTTP address of a node such as `dc1/server-1`.
    pub(crate) fn http(&self, node: &str) -> SocketAddr {
        let config = fs::read(self.dir.join(node).join("config.json")).unwrap();
        let config: Value = serde_json::from_slice(&config).unwrap();
        let addr: IpAddr = config["client_addr"].as_str().unwrap().parse().unwrap();
        (addr, 8500).into()
    }

    fn log(&self, node: &str) -> String {
        fs::read_to_string(self.dir.join("dc1").join(node).join("log.txt")).unwrap()
    }
}

impl Drop for TopologyRun {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _ended_already = self.child.wait();
    }
}

fn is_locked(file: &Path) -> bool {
    fs::File::open(file).is_ok_and(|file| file.try_lock().is_err())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_run_removes_files_of_a_killed_run() {
    let home = tempfile::tempdir().unwrap();
    let mut killed = TopologyRun::start(home.path());
    killed.stop("KILL");
    let left = killed.dir.clone();
    let locks = ["server-1", "client-1"].map(|node| left.join("dc1").join(node).join("data/lock"));
    assert!(locks.iter().all(|lock| lock.exists()), "the data of both agents must still exist");
    until(timeouts::ANSWER, "the agents exit", async || {
        let running: Vec<_> = locks.iter().filter(|lock| is_locked(lock)).collect();
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?}")) }
    })
    .await;

    let mut next = TopologyRun::start(home.path());
    assert!(!left.exists(), "{} still exists", left.display());
    next.stop("INT");
    assert!(!next.dir.exists(), "a stopped run must remove its files");
}

#[test]
fn agents_start_without_warnings() {
    let home = tempfile::tempdir().unwrap();
    let run = TopologyRun::start(home.path());
    for node in ["server-1", "client-1"] {
        let log = run.log(node);
        let warnings: Vec<_> =
            log.lines().filter(|line| line.contains(" WARN ") || line.contains("ERROR")).collect();
        assert!(warnings.is_empty(), "{node}:\n{}", warnings.join("\n"));
    }
}

/// Returns a directory and all files and directories below it.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut found = vec![dir.to_owned()];
    for entry in fs::read_dir(dir).unwrap().flatten() {
        if entry.file_type().unwrap().is_dir() {
            found.extend(files_below(&entry.path()))
        } else {
            found.push(entry.path())
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_data_is_readable_only_by_its_owner() {
    let home = tempfile::tempdir().unwrap();
    let run = TopologyRun::start(home.path());
    let client = Client::new(run.http("dc1/client-1"));
    assert!(client.kv_put("password", "secret").await.unwrap());
    client.put("/v1/agent/service/register", r#"{"Name":"web"}"#).await.unwrap().ok().unwrap();
    for node in ["server-1", "client-1"] {
        let stored = files_below(&run.dir.join("dc1").join(node).join("data"));
        assert!(stored.len() > 3, "{stored:?}");
        for path in stored {
            // Temporary files may be gone.
            let Ok(metadata) = fs::metadata(&path) else { continue };
            let mode = metadata.permissions().mode() & 0o777;
            assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
        }
    }
}

/// Two datacenters behind gateways.
const GATEWAY_PLAN: &str = "[[datacenter]]\nname = \"dc1\"\nservers = 1\ngateways = 1\n\n\
                      [[datacenter]]\nname = \"dc2\"\nservers = 1\ngateways = 2\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_with_gateways_runs_a_federation_behind_them() {
    let home = tempfile::tempdir().unwrap();
    let mut run = TopologyRun::start_plan(GATEWAY_PLAN, home.path());
    let client = Client::new(run.http("dc1/server-1"));
    assert!(client.kv_put("k?dc=dc2", "v").await.unwrap());
    let members = client.json("/v1/agent/members?wan=1").await.unwrap();
    let gateways = |member: &Value| member["Tags"]["gateways"].as_str().unwrap().split(',').count();
    let gateways: Vec<usize> = members.as_array().unwrap().iter().map(gateways).collect();
    assert_eq!(gateways.iter().sum::<usize>(), 3, "{members}");
    for gateway in ["dc1/gateway-1", "dc2/gateway-1", "dc2/gateway-2"] {
        assert!(run.dir.join(gateway).join("log.txt").exists(), "{gateway} does not run");
    }
    run.stop("INT");
    assert!(!run.dir.exists(), "a stopped run must remove its files");
}
