//! `causeway status` against real agents.

use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec, dc1},
    timeouts, until,
};

fn summary(agent: &AgentProcess) -> Value {
    serde_json::from_str(&agent.run(&["status", "-format=json"]).1).unwrap()
}

/// Repeats a lookup at `caller` until the status at `reader` has this headline.
async fn ask_until(caller: &AgentProcess, lookup: &str, reader: &AgentProcess, headline: &str) {
    until(timeouts::RECOVERY, headline, async || {
        caller.client().get(lookup).await.unwrap();
        let summary = summary(reader);
        (summary["Headline"] == headline).then_some(()).ok_or(summary.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_begins_with_the_services_that_real_callers_miss() {
    let specs =
        [("dc1", 1), ("dc2", 0)].map(|(dc, clients)| DatacenterSpec { dc, servers: 1, clients });
    let mut cluster = Cluster::start(&specs).await;
    cluster.wait_for_mirrors().await;
    let [caller, remote] = [cluster.clients("dc1")[0], cluster.servers("dc2")[0]];
    let [caller, other] = [caller, remote].map(|index| &cluster.agents[index]);
    let register = async |agent: &AgentProcess, name: &str| {
        let instance =
            json!({ "Node": name, "Address": "127.0.0.1", "Service": { "Service": name } });
        agent
            .client()
            .put("/v1/catalog/register", instance.to_string())
            .await
            .unwrap()
            .ok()
            .unwrap();
    };
    register(other, "db").await;
    register(caller, "web").await;

    for harmless in ["never-existed", "web?tag=never-existed", "db?dc=dc2", "web?cached"] {
        let lookup = format!("/v1/health/service/{harmless}");
        ask_until(caller, &lookup, other, "Both datacenters are healthy").await;
    }

    // The agent's cache answers these lookups.
    caller.client().put("/v1/catalog/deregister", r#"{"Node":"web"}"#).await.unwrap().ok().unwrap();
    ask_until(caller, "/v1/health/service/web?cached", other, "web is down").await;
    register(caller, "web").await;

    ask_until(caller, "/v1/health/service/db", other, "db is down for callers in dc1").await;
    let finding = &summary(other)["Problems"][0];
    assert_eq!((&finding["Code"], &finding["Callers"]), (&json!("service-down"), &json!(["dc1"])));

    let entry = json!({ "Kind": "service-resolver", "Name": "db", "Failover": { "*": { "Datacenters": ["dc2"] } } });
    caller.client().put("/v1/config", entry.to_string()).await.unwrap().ok().unwrap();
    ask_until(caller, "/v1/health/service/db", other, "Both datacenters are healthy").await;

    cluster.agents[remote].kill();
    let caller = &cluster.agents[cluster.clients("dc1")[0]];
    ask_until(caller, "/v1/health/service/db", caller, "db is down").await;
}

/// Returns the services that the status calls down.
fn down(agent: &AgentProcess) -> Vec<String> {
    let summary = summary(agent);
    let findings = summary["Problems"].as_array().into_iter().flatten();
    let lists = findings.filter(|it| it["Code"] == "service-down").map(|it| it["Services"].clone());
    let mut names =
        Vec::from_iter(lists.flat_map(|list| serde_json::from_value::<Vec<String>>(list).unwrap()));
    names.sort();
    names
}

async fn wait_until_down(agent: &AgentProcess, lookups: &[&str], services: &[&str]) {
    until(timeouts::RECOVERY, "the status names the services", async || {
        for lookup in lookups {
            agent.client().get(lookup).await.unwrap();
        }
        (down(agent) == services).then_some(()).ok_or_else(|| summary(agent).to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_miss_a_service_counts_but_a_health_url_does_not() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    cluster.wait_for_mirrors().await;
    let put = async |agent: usize, path: &str, body: Value| {
        cluster.agents[agent].client().put(path, body.to_string()).await.unwrap().ok().unwrap();
    };
    for (agent, name) in [
        (0, "typo"),
        (0, "far"),
        (0, "subset"),
        (0, "gone"),
        (1, "pinned"),
        (1, "probed"),
        (1, "named"),
    ] {
        let instance =
            json!({ "Node": name, "Address": "127.0.0.1", "Service": { "Service": name } });
        put(agent, "/v1/catalog/register", instance).await;
    }
    let subsets = json!({ "v2": { "Filter": "Service.Meta.version == v2" } });
    for mut resolver in [
        json!({ "Name": "typo", "Redirect": { "Service": "tpyo" } }),
        json!({ "Name": "far", "Redirect": { "Datacenter": "dc9" } }),
        json!({ "Name": "subset", "DefaultSubset": "v2", "Subsets": subsets }),
    ] {
        resolver["Kind"] = "service-resolver".into();
        put(0, "/v1/config", resolver).await;
    }
    let lookups = [
        "/v1/federation/serves/probed",
        "/v1/health/service/named?dc=dc2",
        "/v1/health/service/typo",
        "/v1/health/service/far",
        "/v1/health/service/subset",
        "/v1/health/service/pinned?no-failover",
    ];
    wait_until_down(&cluster.agents[0], &lookups, &["far", "pinned", "subset", "typo"]).await;

    put(0, "/v1/catalog/deregister", json!({ "Node": "gone" })).await;
    let file = cluster.agents[0].data_dir().join("usage.json");
    until(timeouts::CHANGE, "the former service is saved", async || {
        let saved = std::fs::read_to_string(&file).unwrap_or_default();
        saved.contains("gone").then_some(()).ok_or(saved)
    })
    .await;

    // Nobody repeats the lookup that names dc2.
    cluster.agents[1].kill();
    wait_until_down(&cluster.agents[0], &[], &["far", "named", "pinned", "subset", "typo"]).await;

    cluster.agents[0].kill();
    cluster.run(0).await;
    wait_until_down(&cluster.agents[0], &["/v1/health/service/gone"], &["gone"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_knows_the_backups_of_other_datacenters() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let cluster = Cluster::start(&specs).await;
    cluster.agents[1].client().get("/v1/snapshot").await.unwrap().ok().unwrap();
    until(timeouts::CHANGE, "dc1 knows the backup", async || {
        let out = cluster.agents[0].run(&["status"]).1;
        out.contains("dc1: none known, dc2: less than 2 h ago").then_some(()).ok_or(out)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_says_what_to_do_about_a_lost_datacenter() {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 0 });
    let mut cluster = Cluster::start(&specs).await;
    until(timeouts::CHANGE, "all is healthy", async || {
        let (code, out, err) = cluster.agents[0].run(&["status"]);
        let is_healthy = code == Some(0) && out.starts_with("OK: Both datacenters are healthy");
        is_healthy.then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;

    cluster.agents[1].kill();
    until(timeouts::CHANGE, "dc2 is lost", async || {
        let (code, out, err) = cluster.agents[0].run(&["status"]);
        let is_lost = code == Some(2) && out.starts_with("CRITICAL: dc2 is lost");
        let has_action = out.contains("`causeway federation remove dc2`");
        (is_lost && has_action).then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;

    let (code, out, _) = cluster.agents[0].run(&["status", "-format=json"]);
    let summary: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &summary["State"]), (Some(2), &json!("critical")));
    let (code, _, err) = cluster.agents[1].run(&["status"]);
    assert!(code == Some(1) && err.contains("-http-addr"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_uses_the_token_and_needs_no_web_ui() {
    let token = uuid::Uuid::new_v4().to_string();
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": { "initial_management": token } });
    cluster.agents[0].configure(json!({ "acl": acl, "ui_config": { "enabled": false } }));
    cluster.run(0).await;

    let agent = &cluster.agents[0];
    let flag = format!("-token={token}");
    until(timeouts::CHANGE, "the token reads the status", async || {
        let (code, out, err) = agent.run(&["status", &flag]);
        (code == Some(0)).then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;

    let (code, _, err) = agent.run(&["status"]);
    assert!(code == Some(1) && err.contains("operator:read"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_points_to_the_wan_join_if_a_secondary_datacenter_cannot_check_tokens() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let acl = json!({ "enabled": true, "default_policy": "deny" });
    cluster.agents[0].configure(json!({ "acl": acl, "primary_datacenter": "dc2" }));
    cluster.run(0).await;

    let flag = format!("-token={}", uuid::Uuid::new_v4());
    until(timeouts::RECOVERY, "the status names the WAN join", async || {
        let (code, out, err) = cluster.agents[0].run(&["status", &flag]);
        let is_explained = code == Some(2) && out.contains("`WAN join failed`");
        is_explained.then_some(()).ok_or(format!("{out}{err}"))
    })
    .await;
}
