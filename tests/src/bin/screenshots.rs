//! Takes the screenshots in `docs/images`: `make screenshots`.
//!
//! They show a federation of three datacenters that has just lost one.
#![allow(clippy::unwrap_used, reason = "it stops at the first error, like a test")]

use std::{env, fs, path::PathBuf};

use serde_json::{Value, json};
use tests::{
    browser::{Browser, Screen},
    harness::{
        agent::AgentProcess,
        cluster::{Cluster, DatacenterSpec},
    },
};

/// File name, page below `/ui/`, and a condition for the content to be complete.
const SHOTS: [(&str, &str, &str); 4] = [
    ("federation.png", "", r"/([5-9]|\d\d) s ago/.test(document.body.innerText)"),
    ("what-if.png", "what-if?lose=dc2&lose=dc3", "document.querySelector('.figures')"),
    ("services.png", "*/services", "document.body.innerText.includes('last known state')"),
    ("shares.png", "dc1/services/checkout?minutes=5", "document.querySelector('.chart')"),
];

#[tokio::main]
async fn main() {
    let dir: PathBuf = env::args_os().nth(1).expect("usage: screenshots DIRECTORY").into();
    let mut browser = Browser::start().await.expect("Chromium is installed");
    let specs = ["dc1", "dc2", "dc3"].map(|dc| DatacenterSpec { dc, servers: 3, clients: 0 });
    let mut cluster = Cluster::plan(&specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "ui_config": { "enabled": true }, "primary_datacenter": "dc1" }));
    }
    cluster.launch().await;
    register_services(&cluster).await;
    browser.show_on(Screen::DESKTOP).await;
    browser.open(&url(&cluster.agents[0], "")).await;
    browser.wait_for("document.body.innerText.includes('checkout from dc1 go to dc2')").await;
    for server in cluster.servers("dc2") {
        cluster.agents[server].kill();
    }
    browser.wait_for("document.querySelector('h1').innerText == 'dc2 is lost'").await;
    fs::create_dir_all(&dir).unwrap();
    for (file, page, complete) in SHOTS {
        browser.open(&url(&cluster.agents[0], page)).await;
        browser.wait_for(complete).await;
        browser.evaluate("document.getElementById('shares')?.scrollIntoView()").await;
        fs::write(dir.join(file), browser.screenshot(false).await).unwrap();
        println!("{}", dir.join(file).display());
    }
}

fn url(agent: &AgentProcess, page: &str) -> String {
    format!("http://{}/ui/{page}", agent.http_addr())
}

async fn put(agent: &AgentProcess, path: &str, body: Value) {
    agent.client().put(path, body.to_string()).await.unwrap().ok().unwrap();
}

/// Registers services on all servers. `checkout` is only healthy in dc2 and dc3.
async fn register_services(cluster: &Cluster) {
    let failover = json!({ "*": { "Datacenters": ["dc2", "dc3"] } });
    for name in ["checkout", "search"] {
        let resolver = json!({ "Kind": "service-resolver", "Name": name, "Failover": failover });
        put(&cluster.agents[0], "/v1/config", resolver).await;
    }
    for agent in &cluster.agents {
        let in_dc1 = agent.name.starts_with("dc1");
        for (name, port, tag) in [
            ("web", 443, "public"),
            ("orders", 8080, "v2"),
            ("search", 9200, "v7"),
            ("checkout", 8081, "v3"),
        ] {
            let status = if in_dc1 && name == "checkout" { "critical" } else { "passing" };
            let check =
                json!({ "Name": format!("{name} responds"), "TTL": "1h", "Status": status });
            let service = json!({ "Name": name, "Port": port, "Tags": [tag], "Check": check });
            put(agent, "/v1/agent/service/register", service).await;
        }
    }
    for name in ["web", "orders", "search", "checkout"] {
        let path = format!("/v1/health/service/{name}?passing");
        cluster.agents[0].client().get(&path).await.unwrap().ok().unwrap();
    }
}
