//! Health checks run by an agent: their results reach the catalog, and their processes end.

use std::{fs, path::Path};

use serde_json::{Value, json};
use tests::harness::{client::Client, cluster::Cluster, timeouts, until};
use tokio::net::TcpListener;

/// Waits until the catalog shows a status for a check, and returns the output.
async fn wait_for_status(client: &Client, check: &str, status: &str) -> String {
    until(timeouts::CHANGE, &format!("{check} is {status}"), async || {
        let list = client.json("/v1/health/state/any").await.map_err(|e| format!("{e:#}"))?;
        let checks = list.as_array().map(Vec::as_slice).unwrap_or_default();
        match checks.iter().find(|it| it["CheckID"] == check) {
            Some(it) if it["Status"] == status => Ok(it["Output"].as_str().unwrap().to_owned()),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// Returns the process IDs that scripts have written to a file.
fn recorded_pids(file: &Path) -> Vec<u32> {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.lines().map(|id| id.parse().unwrap()).collect()
}

/// Tells whether a process runs. Zombies do not count.
fn is_running(id: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with('Z'))
}

/// Number of hanging checks.
const HANGING_CHECKS: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_checks_run_concurrently_and_delay_no_other_check() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    let file = cluster.agents[0].dir.join("enrolled");
    let check = |id: String, how: Value| {
        let mut check = json!({ "id": id, "name": id, "interval": "1s", "timeout": "10m" });
        check.as_object_mut().unwrap().extend(how.as_object().unwrap().clone());
        check
    };
    let hanging = format!("echo $$ >> {}; exec sleep 1000", file.display());
    let requests = (0..HANGING_CHECKS).map(|n| check(format!("silent{n}"), json!({ "http": url })));
    let programs = (0..HANGING_CHECKS / 3)
        .map(|n| check(format!("hangs{n}"), json!({ "args": ["/bin/sh", "-c", hanging] })));
    cluster.agents[0].configure(json!({
        "enable_local_script_checks": true,
        "checks": requests.chain(programs).collect::<Vec<_>>(),
    }));
    cluster.launch().await;
    let mut connections = Vec::new();
    while connections.len() < HANGING_CHECKS {
        let accepted = tokio::time::timeout(timeouts::CHANGE, silent.accept()).await;
        connections.push(
            accepted.unwrap_or_else(|_| panic!("only {} checks run", connections.len())).unwrap(),
        );
    }
    until(timeouts::CHANGE, "all scripts run", async || {
        let running = recorded_pids(&file).len();
        if running == HANGING_CHECKS / 3 { Ok(()) } else { Err(running.to_string()) }
    })
    .await;
    let client = cluster.agents[0].client();
    let good =
        [json!({ "TCP": cluster.agents[0].http_addr().to_string() }), json!({ "OSService": "x" })];
    for (id, mut check) in ["request", "program"].into_iter().zip(good) {
        check["Name"] = json!(id);
        check["Interval"] = json!("1s");
        client.put("/v1/agent/check/register", check.to_string()).await.unwrap().ok().unwrap();
    }
    wait_for_status(&client, "request", "passing").await;
    until(timeouts::CHANGE, "the check ran", async || {
        let checks = client.json("/v1/agent/checks").await.map_err(|e| format!("{e:#}"))?;
        let output = checks["program"]["Output"].as_str().unwrap_or_default().to_owned();
        if output.is_empty() { Err(checks["program"].to_string()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_results_reach_the_catalog_and_check_processes_end_with_the_agent() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    let addr = cluster.agents[0].http_addr();
    let file = cluster.agents[0].dir.join("enrolled");
    // A script with a child process. Both ignore SIGTERM and run for a long time.
    let hanging = format!(
        "trap '' TERM; echo $$ >> {0}; sh -c 'echo $$ >> {0}; exec sleep 1000' & wait; sleep 1000",
        file.display()
    );
    let check = |id: &str, how: Value| {
        let mut check = json!({ "id": id, "name": id, "interval": "1s", "timeout": "10m" });
        check.as_object_mut().unwrap().extend(how.as_object().unwrap().clone());
        check
    };
    let shell = |line: &str| json!({ "args": ["/bin/sh", "-c", line] });
    cluster.agents[0].configure(json!({
        "enable_local_script_checks": true,
        "check_output_max_size": 20,
        "checks": [
            check("warns", shell("echo so-so; exit 1")),
            check("talks", shell("echo 0123456789; echo 0123456789")),
            check("hangs", shell(&hanging)),
            check("http", json!({ "http": format!("http://{addr}/v1/status/leader") })),
            check("tcp", json!({ "tcp": addr.to_string() })),
        ],
    }));
    cluster.launch().await;
    let client = cluster.agents[0].client();
    assert_eq!(wait_for_status(&client, "warns", "warning").await, "so-so\n");
    let talk = wait_for_status(&client, "talks", "passing").await;
    assert_eq!(talk, "Captured 20 of 22 bytes\n...\n23456789\n0123456789\n");
    wait_for_status(&client, "http", "passing").await;
    let tcp = wait_for_status(&client, "tcp", "passing").await;
    assert_eq!(tcp, format!("TCP connect {addr}: Success"));

    let ids = until(timeouts::CHANGE, "the script and its child process run", async || {
        let ids = recorded_pids(&file);
        if ids.len() == 2 { Ok(ids) } else { Err(format!("{ids:?}")) }
    })
    .await;
    assert!(ids.iter().all(|id| is_running(*id)));
    cluster.agents[0].signal("TERM");
    cluster.agents[0].wait_for_exit(timeouts::ANSWER).await;
    until(timeouts::ANSWER, "all processes have ended", async || {
        let left: Vec<u32> = ids.iter().copied().filter(|id| is_running(*id)).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
}
