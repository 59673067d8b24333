//! The commands of the service mesh with real agents: intentions, the certificate authority, watches and migration.

use std::fs;

use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const SINGLE: [DatacenterSpec; 1] = [DatacenterSpec { dc: "dc1", servers: 1, clients: 0 }];

/// Runs a command that must succeed, and returns its standard output and standard error.
fn run(agent: &AgentProcess, line: &str) -> String {
    let (code, out, err) = agent.run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(code, Some(0), "{line}: {out}{err}");
    out + &err
}

fn is_allowed(agent: &AgentProcess, source: &str, destination: &str) -> bool {
    match agent.run(&["intention", "check", source, destination]) {
        (Some(code @ (0 | 1)), ..) => code == 0,
        failed => panic!("{failed:?}"),
    }
}

async fn active_root(agent: &AgentProcess) -> String {
    until(timeouts::ANSWER, "the certificate authority exists", async || {
        let roots = agent.client().json("/v1/connect/ca/roots").await;
        let roots = roots.map_err(|error| format!("{error:#}"))?;
        roots["ActiveRootID"].as_str().map(str::to_owned).ok_or_else(|| roots.to_string())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intentions_survive_a_snapshot_for_consul_which_lacks_the_authority() {
    let cluster = Cluster::start(&SINGLE).await;
    let agent = &cluster.agents[0];
    active_root(agent).await;
    run(agent, "intention create -deny * db");
    run(agent, "intention create -deny web db");
    run(agent, "intention create -replace -meta owner=shop web db");
    let before = run(agent, "intention get web db");
    assert!(before.contains("allow") && before.contains("Meta[owner]:  shop"), "{before}");

    let saved = run(agent, "snapshot save -format=consul consul.snap");
    assert!(saved.contains("ConnectCA"), "{saved}");
    run(agent, "intention delete * db");
    assert!(is_allowed(agent, "batch", "db"));
    run(agent, "snapshot restore consul.snap");
    assert_eq!(run(agent, "intention get web db"), before);
    assert_eq!(run(agent, "intention match db"), "web => db (allow)\n* => db (deny)\n");
    assert!(is_allowed(agent, "web", "db") && !is_allowed(agent, "batch", "db"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_reaches_status_and_watches_and_no_command_prints_its_keys() {
    let mut cluster = Cluster::plan(&SINGLE);
    let dir = cluster.dir().to_owned();
    let watch = |mut watch: Value, file: &str| {
        watch["handler"] = format!("cat >{}", dir.join(file).display()).into();
        watch
    };
    cluster.agents[0].configure(json!({ "watches": [
        watch(json!({ "type": "connect_roots" }), "roots.json"),
        watch(json!({ "type": "connect_leaf", "service": "web" }), "leaf.json"),
    ] }));
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let handler_gets = async |file: &str, wanted: &str| {
        until(timeouts::ANSWER, file, async || {
            let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
            if text.contains(wanted) { Ok(()) } else { Err(text) }
        })
        .await;
    };
    let first = active_root(agent).await;
    handler_gets("roots.json", &first).await;
    handler_gets("leaf.json", "/dc/dc1/svc/web").await;
    assert!(run(agent, "watch -type=connect_leaf -service=db").contains("/dc/dc1/svc/db"));

    let rotated = run(agent, "connect ca rotate");
    let second = active_root(agent).await;
    assert!(second != first && rotated.contains(&second), "{rotated}");
    handler_gets("roots.json", &second).await;
    let status = run(agent, "connect ca status");
    assert!(status.contains(&first[..11]) && status.contains(&second[..11]), "{status}");

    run(agent, "snapshot save backup.snap");
    assert!(run(agent, "snapshot inspect backup.snap").contains("ConnectCA"));
    let decoded = run(agent, "snapshot decode backup.snap");
    assert!(decoded.contains(&second), "{decoded}");
    for output in [decoded, run(agent, "connect ca get-config")] {
        assert!(!output.contains("PRIVATE KEY"), "{output}");
    }
}

/// Another Causeway has the API of later versions of Consul. `tests/migration.py` imports from Consul 1.8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_copies_intentions_and_gateways_with_their_changes() {
    let (from, to) = tokio::join!(Cluster::start(&SINGLE), Cluster::start(&SINGLE));
    let source = &from.agents[0];
    let target = &to.agents[0];
    active_root(source).await;
    run(source, "intention create -deny * *");
    run(source, "intention create -meta owner=shop web db");
    run(source, "intention create web cache");
    let gateway =
        json!({ "Kind": "terminating-gateway", "Name": "out", "Services": [{ "Name": "db" }] });
    source.client().put("/v1/config", gateway.to_string()).await.unwrap().ok().unwrap();
    let import = format!("import -from={}", source.http_addr());
    let report = run(target, &import);
    assert!(report.contains("certificate authority of the service mesh"), "{report}");
    for line in ["intention list", "intention get web db", "config list -kind terminating-gateway"]
    {
        assert_eq!(run(target, line), run(source, line));
    }

    run(source, "intention create -replace -deny web db");
    run(source, "intention delete web cache");
    let verify = format!("{import} -verify");
    let (code, out, _) = target.run(&verify.split(' ').collect::<Vec<_>>());
    assert!(code == Some(2) && out.contains("intention to db"), "{out}");
    run(target, &import);
    run(target, &verify);
    assert!(!is_allowed(target, "web", "db") && !is_allowed(target, "web", "cache"));
}
