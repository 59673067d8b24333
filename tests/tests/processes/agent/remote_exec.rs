//! Remote execution with `causeway exec`.

use std::{
    fs,
    io::Write,
    process::{Command, Output, Stdio},
    thread,
};

use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    binary,
    cluster::{Cluster, DatacenterSpec},
    signal::send_signal,
    timeouts, until,
};

use crate::{acl, dc1};

/// Ends without an answer for this time, also if the machine is busy.
const WAIT: &str = "-wait=4s";

fn enable(agent: &mut AgentProcess) {
    agent.configure(json!({ "disable_remote_exec": false }));
}

fn exec(agent: &AgentProcess, args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(["exec", WAIT]).args(args).env("HOME", &agent.dir);
    command.env("CONSUL_HTTP_ADDR", agent.http_addr().to_string());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns the exit code, and the sorted lines of both outputs.
fn result(output: Output) -> (Option<i32>, Vec<String>) {
    let text = [output.stdout, output.stderr].concat();
    let mut lines: Vec<_> = String::from_utf8(text).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    (output.status.code(), lines)
}

/// Waits until the health of all nodes is in the catalog. Sessions need it.
async fn wait_for_health(cluster: &Cluster) {
    for agent in &cluster.agents {
        let path = format!("/v1/health/node/{}?token={}", agent.name, acl::MANAGEMENT);
        until(timeouts::ANSWER, &path, async || {
            let checks = agent.client().json(&path).await.map_err(|error| format!("{error:#}"))?;
            let is_known = checks.to_string().contains("serfHealth");
            if is_known { Ok(()) } else { Err(checks.to_string()) }
        })
        .await;
    }
}

/// Waits until no session and none of its keys are left.
async fn wait_for_cleanup(agent: &AgentProcess) {
    let client = agent.client();
    until(timeouts::ANSWER, "sessions and keys are removed", async || {
        let sessions = client.json("/v1/session/list").await.unwrap();
        let keys = client.json("/v1/kv/?keys").await.unwrap();
        if sessions == json!([]) && keys == json!([]) {
            Ok(())
        } else {
            Err(format!("{sessions} {keys}"))
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enabled_nodes_run_commands_and_scripts() {
    let mut cluster = Cluster::plan(&dc1(1, 2));
    cluster.agents[..2].iter_mut().for_each(enable);
    cluster.launch().await;
    wait_for_health(&cluster).await;
    let agent = &cluster.agents[2];
    let run = |args: &[&str], input: &str| {
        let mut running = exec(agent, args).spawn().unwrap();
        running.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let (code, lines) = result(running.wait_with_output().unwrap());
        format!("{}\nexit code {code:?}", lines.join("\n"))
    };
    let script = "#!/bin/sh -e\necho script\nfalse\necho not reached\n";
    let program = ["-node=s1", "-shell=false", "/bin/sh", "-c", "exit 3"];
    thread::scope(|scope| {
        scope.spawn(|| {
            let expected = [
                "    dc1-c1: one",
                "    dc1-c1: two",
                "    dc1-s1: one",
                "    dc1-s1: two",
                "2 / 2 node(s) completed / acknowledged",
                "==> dc1-c1: finished with exit code 0",
                "==> dc1-s1: finished with exit code 0",
                "exit code Some(0)",
            ];
            assert_eq!(run(&["echo one; echo two >&2"], ""), expected.join("\n"));
        });
        scope.spawn(|| {
            let expected = [
                "    dc1-c1: script",
                "1 / 1 node(s) completed / acknowledged",
                "==> dc1-c1: finished with exit code 1",
                "exit code Some(2)",
            ];
            assert_eq!(run(&["-node=^dc1-c", "-"], script), expected.join("\n"));
        });
        scope.spawn(|| {
            let expected = [
                "1 / 1 node(s) completed / acknowledged",
                "==> dc1-s1: finished with exit code 3",
                "exit code Some(2)",
            ];
            assert_eq!(run(&program, ""), expected.join("\n"));
        });
        scope.spawn(|| {
            let expected = [
                "0 / 0 node(s) completed / acknowledged",
                "no node has run the command: only agents with disable_remote_exec = false do, and their agent \
                 token needs key_prefix \"_rexec/\" { policy = \"write\" }",
                "exit code Some(0)",
            ];
            assert_eq!(run(&["-service=^web$", "true"], ""), expected.join("\n"));
        });
    });
    wait_for_cleanup(agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_commands_are_stopped_on_the_nodes() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    enable(&mut cluster.agents[0]);
    cluster.launch().await;
    wait_for_health(&cluster).await;
    let agent = &cluster.agents[0];
    let file = agent.dir.join("state");
    let command = format!(
        "trap 'echo stopped > {0}; exit' TERM; echo running > {0}; sleep 1000 & wait",
        file.display()
    );
    let wait_for_state = async |expected: &str| {
        until(timeouts::ANSWER, expected, async || {
            let state = fs::read_to_string(&file).unwrap_or_default();
            if state.trim() == expected { Ok(()) } else { Err(state) }
        })
        .await;
    };
    let mut client = exec(agent, &[&command]).spawn().unwrap();
    wait_for_state("running").await;
    send_signal(&client, "INT");
    assert_eq!(client.wait().unwrap().code(), Some(1));
    wait_for_state("stopped").await;
    wait_for_cleanup(agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_run_each_job_once_and_only_during_its_session() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    enable(&mut cluster.agents[0]);
    cluster.launch().await;
    wait_for_health(&cluster).await;
    let agent = &cluster.agents[0];
    let client = agent.client();
    let file = agent.dir.join("runs");
    let session = r#"{"Behavior":"delete","TTL":"60s"}"#;
    let create = async || {
        let created = client.put("/v1/session/create", session).await.unwrap();
        let created: Value = serde_json::from_slice(&created.body).unwrap();
        created["ID"].as_str().unwrap().to_owned()
    };
    let first = create().await;
    let second = create().await;
    for session in [&first, &second] {
        let job = json!({ "Command": format!("echo run >> {}", file.display()), "Wait": 1 });
        let key = format!("x/{session}/job?acquire={session}");
        assert!(client.kv_put(&key, &job.to_string()).await.unwrap());
    }
    let fire = async |session: &str| {
        let event = json!({ "Prefix": "x", "Session": session }).to_string();
        client.put("/v1/event/fire/_rexec", event).await.unwrap().ok().unwrap();
    };
    client.put(&format!("/v1/session/destroy/{first}"), "").await.unwrap().ok().unwrap();
    fire(&first).await;
    fire(&second).await;
    fire(&second).await;
    for text in ["remote command ended", "this node has run the job before", "its client has ended"]
    {
        until(timeouts::ANSWER, text, async || {
            if agent.full_log().contains(text) { Ok(()) } else { Err(agent.log_tail()) }
        })
        .await;
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "run\n");
    let events = client.json("/v1/event/list").await.unwrap();
    assert_eq!(events, json!([]), "events of remote execution are not listed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_and_clients_need_permissions() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    cluster.agents.iter_mut().for_each(enable);
    acl::launch(&mut cluster).await;
    wait_for_health(&cluster).await;
    let client = cluster.agents[0].client();
    let node = json!({ "": { "policy": "write" } });
    let keys = json!({ "_rexec/": { "policy": "write" } });
    acl::create_policy(&client, "no-keys", &json!({ "node_prefix": node })).await;
    let complete = json!({ "node_prefix": node, "key_prefix": keys });
    acl::create_policy(&client, "complete", &complete).await;
    let rules = |event: &str| {
        json!({
            "session_prefix": { "": { "policy": "write" } },
            "key_prefix": keys,
            "event": { "_rexec": { "policy": event } },
        })
    };
    let agent = &cluster.agents[1];
    // The server has the management token.
    for (user, node, code, expected) in [
        ("read", "complete", Some(1), "Failed to fire event: Unexpected response code: 403"),
        ("write", "no-keys", Some(0), "1 / 1 node(s) completed / acknowledged"),
        ("write", "complete", Some(0), "2 / 2 node(s) completed / acknowledged"),
    ] {
        let token = acl::create_token(&client, node, false).await.secret;
        let body = json!({ "Token": token }).to_string();
        acl::write(&agent.client(), "/v1/agent/token/agent", body).await;
        acl::create_policy(&client, &format!("{user}-{node}"), &rules(user)).await;
        let token = acl::create_token(&client, &format!("{user}-{node}"), false).await.secret;
        let run = exec(agent, &[&format!("-token={token}"), "true"]).output();
        let (found_code, lines) = result(run.unwrap());
        assert_eq!(found_code, code, "{lines:?}");
        assert!(lines.iter().any(|line| line.starts_with(expected)), "{lines:?}");
    }
    let log = agent.full_log();
    let failure = log.lines().find(|line| line.contains("remote command failed"));
    assert!(failure.is_some_and(|line| line.contains("ermission")), "{}", agent.log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_run_in_other_datacenters() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::plan(&specs);
    cluster.agents.iter_mut().for_each(enable);
    cluster.launch().await;
    wait_for_health(&cluster).await;
    let agent = &cluster.agents[0];
    let (code, lines) = result(exec(agent, &["-datacenter=dc2", "echo here"]).output().unwrap());
    let expected = [
        "    dc2-s1: here",
        "1 / 1 node(s) completed / acknowledged",
        "==> dc2-s1: finished with exit code 0",
    ];
    assert_eq!((code, lines), (Some(0), expected.map(str::to_owned).to_vec()));
}
