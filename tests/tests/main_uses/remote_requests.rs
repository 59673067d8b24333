//! Requests with `?dc=` from a client agent, a follower and the leader; unknown and lost
//! datacenters.

use hyper::StatusCode;
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::{sync::watch, task::JoinSet};

fn two_datacenters() -> [DatacenterSpec; 2] {
    [
        DatacenterSpec { dc: "dc1", servers: 3, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 3, clients: 0 },
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_written_in_one_datacenter_is_readable_from_another() {
    let mut cluster = Cluster::start(&two_datacenters()).await;
    let leader = cluster.leader("dc1", None).await;
    for (number, agent) in cluster.agents.iter().take(4).enumerate() {
        let path = format!("from/{number}?dc=dc2");
        assert!(agent.client().kv_put(&path, &agent.name).await.unwrap(), "{}", agent.name);
    }
    for (number, agent) in cluster.agents.iter().take(4).enumerate() {
        let remote = cluster.agents[4].client().kv_get(&format!("from/{number}")).await.unwrap();
        assert_eq!(remote.expect("an acknowledged write").value, agent.name);
        let path = format!("from/{number}?dc=dc2");
        let read = cluster.agents[leader].client().kv_get(&path).await.unwrap();
        assert_eq!(read.expect("an acknowledged write").value, agent.name);
        let local = agent.client().kv_get(&format!("from/{number}")).await.unwrap();
        assert_eq!(local, None, "dc1 has no such key");
    }
    let known = cluster.agents[3].client().json("/v1/catalog/datacenters").await.unwrap();
    assert_eq!(known, serde_json::json!(["dc1", "dc2"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_datacenter_is_an_error() {
    let cluster = Cluster::start(&[DatacenterSpec { dc: "dc1", servers: 1, clients: 1 }]).await;
    for agent in &cluster.agents {
        let response = agent.client().get("/v1/kv/a?dc=nowhere").await.unwrap();
        assert_eq!(response.status, StatusCode::INTERNAL_SERVER_ERROR);
        assert!(response.text().contains("No path to datacenter"), "{}", response.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_datacenter_fails_only_requests_for_it() {
    let mut cluster = Cluster::start(&two_datacenters()).await;
    let lost = cluster.servers("dc2");
    assert!(cluster.agents[3].client().kv_put("kept?dc=dc2", "safe").await.unwrap());
    lost.iter().for_each(|index| cluster.agents[*index].kill());

    for index in 0..4 {
        let agent = &cluster.agents[index];
        let client = agent.client();
        until(timeouts::RECOVERY, "the loss is detected", async || {
            let response = client.get("/v1/kv/kept?dc=dc2").await.map_err(|e| e.to_string())?;
            assert!(response.status.is_server_error(), "{}: {}", agent.name, response.text());
            if response.text().contains("Remote DC has no server currently reachable") {
                Ok(())
            } else {
                Err(response.text())
            }
        })
        .await;
        assert!(client.kv_put("local", &agent.name).await.unwrap());
    }

    for index in &lost {
        cluster.spawn(*index);
    }
    for index in &lost {
        cluster.agents[*index].wait_for_http().await;
    }
    let client = cluster.agents[3].client();
    let kept = until(timeouts::RECOVERY, "dc2 has recovered", async || {
        client.kv_get("kept?dc=dc2").await.map_err(|error| format!("{error:#}"))
    })
    .await;
    assert_eq!(kept.expect("an acknowledged write").value, "safe");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_remote_request() {
    let mut cluster = Cluster::start(&two_datacenters()).await;
    let client = cluster.agents[3].client();
    assert!(client.kv_put("kept?dc=dc2", "safe").await.unwrap());
    let (done, is_done) = watch::channel(false);
    let asking: JoinSet<_> = (0..8)
        .map(|_| {
            let client = client.clone();
            let is_done = is_done.clone();
            async move {
                while !*is_done.borrow() {
                    client.kv_get("kept?dc=dc2").await.unwrap();
                }
            }
        })
        .collect();
    for index in cluster.servers("dc1") {
        cluster.agents[index].signal("TERM");
        cluster.agents[index].wait_for_exit(timeouts::ANSWER).await;
        cluster.run(index).await;
        cluster.ready().await;
    }
    done.send_replace(true);
    asking.join_all().await;
}
