//! A client agent that keeps running after its certificate was revoked.

use std::fs;

use certs::{ca::CertificateValidity, store::WallClock};
use serde_json::json;
use tests::harness::{agent::AgentProcess, cluster::Cluster, timeouts, until};

use crate::dc1;

const OLD_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
const NEW_KEY: &str = "AgICAgICAgICAgICAgICAg==";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_agent_serves_nothing_and_misses_a_forced_change_of_the_gossip_key() {
    let mut cluster = Cluster::plan(&dc1(1, 2));
    for agent in &mut cluster.agents {
        agent.configure(json!({ "encrypt": OLD_KEY, "service": { "name": "web" } }));
    }
    cluster.launch().await;
    let [server, stolen, kept] = [0, 1, 2].map(|index| &cluster.agents[index]);
    let wait_for_health = async |agent: &AgentProcess, expected: u16| {
        until(timeouts::RECOVERY, "the status of the health URL", async || {
            let answer = agent.client().get("/v1/federation/serves/web").await.unwrap();
            if answer.status == expected { Ok(()) } else { Err(answer.text()) }
        })
        .await;
    };
    wait_for_health(stolen, 200).await;

    let certificate = fs::read_to_string(stolen.dir.join("cert.pem")).unwrap();
    let serial = CertificateValidity::from_pem(&certificate).unwrap().serial;
    let ca = cluster.authority();
    let list = ca.revocation_list([serial.as_str()], 1, WallClock::System.now()).unwrap();
    fs::write(cluster.ca_file(), format!("{}{list}", ca.certificate_pem())).unwrap();
    wait_for_health(stolen, 503).await;

    for (step, key) in [("install", NEW_KEY), ("use", NEW_KEY), ("remove", OLD_KEY)] {
        let (code, _, err) = server.run(&["keyring", "-force", &format!("-{step}={key}")]);
        assert_eq!(code, Some(0), "{err}");
    }
    until(timeouts::RECOVERY, "only the revoked agent has failed", async || {
        let (_, members, _) = server.run(&["members"]);
        let statuses = members.lines().skip(1).filter_map(|line| line.split_whitespace().nth(2));
        if statuses.eq(["failed", "alive", "alive"]) { Ok(()) } else { Err(members) }
    })
    .await;
    wait_for_health(kept, 200).await;
}
