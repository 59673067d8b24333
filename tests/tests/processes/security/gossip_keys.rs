//! Rotation of the gossip key with `causeway keyring`.

use tests::harness::{cluster::Cluster, timeouts, until};
use topology::NodeRole;

use crate::dc1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_is_rotated_while_agents_join_and_are_offline() {
    let mut cluster = Cluster::start(&dc1(3, 2)).await;
    let old = cluster.agents[0].config["encrypt"].as_str().unwrap().to_owned();
    let keygen = cluster.agents[0].run(&["keygen"]).1;
    let new = keygen.trim();
    let offline = 4;
    let left = cluster.agents[offline].client().put("/v1/agent/leave", "").await.unwrap();
    left.ok().unwrap();
    cluster.agents[offline].wait_for_exit(timeouts::ANSWER).await;
    let joining = cluster.add("dc1", NodeRole::Client);
    let steps = [
        (format!("-install={new}"), "Installing new gossip encryption key..."),
        (format!("-use={new}"), "Changing primary gossip encryption key..."),
        (format!("-remove={old}"), "Removing gossip encryption key..."),
    ];
    for (number, (step, message)) in steps.iter().enumerate() {
        if number == 1 {
            cluster.spawn(joining);
        }
        let outcome = cluster.agents[3].run(&["keyring", step]);
        assert_eq!(outcome, (Some(0), format!("==> {message}\n"), String::new()), "{step}");
    }
    // The configuration of all agents still has the old key.
    cluster.agents[1].kill();
    cluster.launch().await;

    let expected =
        format!("==> Gathering installed encryption keys...\n\ndc1 (LAN):\n  {new} [6/6]\n");
    until(timeouts::CHANGE, "all agents have only the new key", async || {
        match cluster.agents[offline].run(&["keyring", "-list"]) {
            (Some(0), listed, _) if listed == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let (code, _, error) = cluster.agents[0].run(&["keyring", &format!("-remove={new}")]);
    assert_eq!(code, Some(1));
    assert!(error.contains("400 (removing the primary key is not allowed"), "{error}");
}
