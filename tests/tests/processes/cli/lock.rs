//! `causeway lock`: programs that run while a lock is held, and what ends them.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use tests::harness::{
    agent::AgentProcess,
    binary,
    cluster::{Cluster, DatacenterSpec},
    signal::send_signal,
    timeouts, until,
};

use crate::dc1;

/// A running `causeway lock`. Its programs write to a journal.
struct LockCommand {
    process: Child,
    journal: PathBuf,
}

impl LockCommand {
    /// Starts the command with a program that writes a line at its start, at SIGTERM and at its end.
    fn start(agent: &AgentProcess, name: &str, args: &[&str], script: &str) -> Self {
        let journal = agent.dir.join(name);
        let script = format!(
            "echo \"started $CAUSEWAY_LOCK_FENCE $$\" >> {0}; trap 'echo stopped >> {0}; exit 3' TERM
             {script}; echo ended >> {0}",
            journal.display()
        );
        let process = Command::new(binary())
            .arg("lock")
            .args(args)
            .arg(script)
            .env("CONSUL_HTTP_ADDR", agent.http_addr().to_string())
            .env("SHELL", "/bin/sh")
            .stdin(Stdio::null())
            .stderr(fs::File::create(agent.dir.join(format!("{name}.err"))).unwrap())
            .spawn()
            .unwrap();
        Self { process, journal }
    }

    fn errors(&self) -> String {
        fs::read_to_string(format!("{}.err", self.journal.display())).unwrap_or_default()
    }

    /// Waits for a line that starts with a word, and returns the rest as numbers.
    async fn wait_for(&self, word: &str) -> Vec<u64> {
        let what = format!("{}: {word}", self.journal.display());
        until(timeouts::CHANGE, &what, async || {
            let journal = fs::read_to_string(&self.journal).unwrap_or_default();
            let line = journal.lines().find_map(|line| line.strip_prefix(word));
            let numbers = line.map(|line| line.split(' ').filter_map(|it| it.parse().ok()));
            numbers.map(Iterator::collect).ok_or_else(|| journal.clone() + &self.errors())
        })
        .await
    }

    fn signal(&self, name: &str) {
        send_signal(&self.process, name);
    }

    /// Waits for the exit code.
    async fn ended(&mut self) -> Option<i32> {
        until(timeouts::CHANGE, "causeway lock exits", async || {
            let status = self.process.try_wait().unwrap();
            status.map(|status| status.code()).ok_or_else(|| self.errors())
        })
        .await
    }
}

impl Drop for LockCommand {
    fn drop(&mut self) {
        let _ended = self.process.kill();
        let _status = self.process.wait();
    }
}

/// Starts agents and waits until their health is in the catalog. Sessions need it.
async fn start(specs: &[DatacenterSpec]) -> Cluster {
    let cluster = Cluster::start(specs).await;
    for agent in &cluster.agents {
        let path = format!("/v1/health/node/{}", agent.name);
        until(timeouts::CHANGE, &path, async || {
            let checks = agent.client().json(&path).await.map_err(|error| format!("{error:#}"))?;
            if checks[0].is_object() { Ok(()) } else { Err(checks.to_string()) }
        })
        .await;
    }
    cluster
}

/// Waits until a process has ended.
async fn wait_until_gone(pid: u64) {
    until(timeouts::CHANGE, "the program has ended", async || {
        let status = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // A zombie has ended.
        if status.is_empty() || status.contains(") Z ") { Ok(()) } else { Err(status) }
    })
    .await;
}

async fn keys(agent: &AgentProcess) -> String {
    agent.client().get("/v1/kv/?keys&separator=-").await.unwrap().text()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_take_turns_with_increasing_fencing_numbers() {
    let cluster = start(&dc1(1, 1)).await;
    let agent = &cluster.agents[1];
    let shared = agent.dir.join("shared");
    let script = format!("echo in >> {0}; sleep 0.2; echo out >> {0}", shared.display());
    let lock = |name: &str| LockCommand::start(agent, name, &["-child-exit-code", "job"], &script);
    let mut commands = ["a", "b", "c", "d"].map(lock);
    let mut fences = Vec::new();
    for command in &mut commands {
        assert_eq!(command.ended().await, Some(0), "{}", command.errors());
        fences.push(command.wait_for("started").await[0]);
    }
    assert_eq!(fs::read_to_string(&shared).unwrap(), "in\nout\n".repeat(4));
    fences.sort_unstable();
    fences.dedup();
    assert_eq!(fences.len(), 4);
    assert!(!keys(agent).await.contains("job"), "the key of the lock is removed");

    let failing = ["lock", "-child-exit-code", "job", "exit 7"];
    let (code, _, err) = agent.run(&failing);
    assert_eq!((code, err.as_str()), (Some(2), "Error running handler: exit status 7\n"));
    assert_eq!(agent.run(&["lock", "job", "exit 7"]).0, Some(0));
    let missing = ["lock", "-shell=false", "job", "/nowhere/at-all"];
    let (code, _, err) = agent.run(&missing);
    let expected = "Error starting handler: no such file or directory\n";
    assert_eq!((code, err.as_str()), (Some(0), expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signals_and_a_lost_lock_stop_the_program() {
    let cluster = start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let wait = "while true; do sleep 0.05; done";
    let mut holder = LockCommand::start(agent, "holder", &["job"], wait);
    holder.wait_for("started").await;
    let (code, _, err) = agent.run(&["lock", "-timeout=100ms", "job", "true"]);
    let canceled = "Shutdown triggered or timeout during lock acquisition\n";
    assert_eq!((code, err.as_str()), (Some(1), canceled));

    let mut waiting = LockCommand::start(agent, "waiting", &["-child-exit-code", "job"], wait);
    holder.signal("TERM");
    holder.wait_for("stopped").await;
    assert_eq!(holder.ended().await, Some(0));
    waiting.wait_for("started").await;

    let client = agent.client();
    let sessions = client.json("/v1/session/list").await.unwrap();
    let id = sessions[0]["ID"].as_str().unwrap();
    client.put(&format!("/v1/session/destroy/{id}"), "").await.unwrap().ok().unwrap();
    waiting.wait_for("stopped").await;
    assert_eq!(waiting.ended().await, Some(2));
    assert!(waiting.errors().contains("Lock lost, stopping the program: "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn program_does_not_outlive_a_killed_or_suspended_lock_command() {
    let cluster = start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let [killed, mut suspended] = ["killed", "suspended"]
        .map(|name| LockCommand::start(agent, name, &[name], "trap '' TERM; sleep 1000"));
    let killed_pid = killed.wait_for("started").await[1];
    let pid = suspended.wait_for("started").await[1];
    let next = LockCommand::start(agent, "next", &["suspended"], "true");
    suspended.signal("STOP");
    killed.signal("KILL");
    wait_until_gone(killed_pid).await;
    wait_until_gone(pid).await;
    assert!(!next.journal.exists(), "others get the lock later");
    suspended.signal("CONT");
    suspended.ended().await;
    assert!(suspended.errors().contains("Lock lost"), "{}", suspended.errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn semaphore_has_room_for_its_limit() {
    let cluster = start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let args = ["-n=2", "job"];
    let wait = "while true; do sleep 0.05; done";
    let mut holders = ["a", "b"].map(|name| LockCommand::start(agent, name, &args, wait));
    for holder in &mut holders {
        holder.wait_for("started").await;
    }
    let entry: Value = agent.client().json("/v1/kv/job/.lock").await.unwrap();
    assert_eq!(entry[0]["Flags"], 0xe0f6_9a2b_aa41_4de0_u64);
    let (code, _, err) = agent.run(&["lock", "-n=2", "-timeout=100ms", "job", "true"]);
    assert_eq!(code, Some(1), "{err}");
    let (code, _, err) = agent.run(&["lock", "-n=3", "job", "true"]);
    let conflict = "Lock acquisition failed: semaphore limit conflict (lock: 2, local: 3)\n";
    assert_eq!((code, err.as_str()), (Some(1), conflict));
    let (code, _, err) = agent.run(&["lock", "job", "true"]);
    let conflict = "Lock acquisition failed: Existing key does not match lock use\n";
    assert_eq!((code, err.as_str()), (Some(1), conflict));
    let mut third = LockCommand::start(agent, "c", &args, "true");
    holders[0].signal("INT");
    assert_eq!(third.ended().await, Some(0), "{}", third.errors());
    holders[1].signal("TERM");
    for holder in &mut holders {
        assert_eq!(holder.ended().await, Some(0), "{}", holder.errors());
    }
    assert!(!keys(agent).await.contains("job"), "the keys of the semaphore are removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_in_a_lost_datacenter_stops_its_holder_and_is_acquired_later() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = start(&specs).await;
    let args = ["-datacenter=dc2", "-verbose", "job"];
    let wait = "while true; do sleep 0.05; done";
    let mut holder = LockCommand::start(&cluster.agents[0], "holder", &args, wait);
    let first = holder.wait_for("started").await[0];
    let mut waiting = LockCommand::start(&cluster.agents[0], "waiting", &args, "true");
    // dc2 lists a session before the command has the response, and a command without a session gives up.
    until(timeouts::CHANGE, "the second command has a session", async || {
        let errors = waiting.errors();
        if errors.contains("Attempting lock acquisition") { Ok(()) } else { Err(errors) }
    })
    .await;
    let sessions = cluster.agents[1].client().json("/v1/session/list").await.unwrap();
    assert_eq!(sessions[0]["Node"], "dc1-s1.dc1", "{sessions}");

    cluster.agents[1].kill();
    holder.wait_for("stopped").await;
    holder.ended().await;
    assert!(holder.errors().contains("Lock lost"), "{}", holder.errors());
    assert!(!waiting.journal.exists());
    cluster.launch().await;
    // Saves the time until the session has expired, and the lock delay.
    cluster.agents[0].client().delete("/v1/kv/job/.lock?dc=dc2").await.unwrap().ok().unwrap();
    let second = waiting.wait_for("started").await[0];
    assert!(second > first, "{second} after {first}");
    assert_eq!(waiting.ended().await, Some(0), "{}", waiting.errors());
}
