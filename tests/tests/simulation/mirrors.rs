//! The three servers of dc1 mirror dc2 while some of them lose their route or restart.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{AnswerFormat, CatalogLookup, CatalogNode, LookupSubject, Registration, Selection},
    rpc::{Answer, Consistency, Operation, RecordWrite, RpcRequest},
};
use tests::{rpc_store::rpc_request, simulated_cluster::SimulatedCluster};
use uuid::Uuid;

const SERVERS: [usize; 3] = [0, 1, 2];

/// The server of dc2.
const REMOTE: usize = 3;

/// Time to form the federation, or to notice a fault.
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// Half of the default of `federation.mirror_max_age`.
const AGE_MAX: Duration = Duration::from_secs(5);

fn start(seed: u64) -> SimulatedCluster {
    let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
    let mut cluster = SimulatedCluster::new(super::credentials(), SERVERS.len(), 0, seed, idle);
    cluster.add_datacenter(2);
    cluster.clock_error_max = 1;
    (0..cluster.len()).for_each(|node| cluster.start(node));
    cluster.run(SETTLING_TIME);
    cluster
}

fn local_leader(cluster: &SimulatedCluster) -> Option<usize> {
    SERVERS
        .into_iter()
        .find(|server| cluster.with_raft(*server, |raft| raft.is_leader()) == Some(true))
}

/// Registers a node in dc2, and gives the mirrors the time to get it.
fn register(cluster: &mut SimulatedCluster, name: &str) {
    let node =
        CatalogNode { name: name.into(), address: "192.0.2.1".into(), ..CatalogNode::default() };
    let registration = Registration { node, ..Registration::default() };
    cluster.request(REMOTE, Operation::Write(RecordWrite::Register(registration.into()))).unwrap();
    cluster.run(AGE_MAX);
}

/// Returns the age of a server's mirror, after checking that it has a node.
fn age_of_mirror(cluster: &mut SimulatedCluster, server: usize, node: &str) -> Duration {
    let client = cluster.client(server).unwrap();
    let dc = Some(cluster.datacenter(REMOTE).clone());
    let read = async move {
        let nodes = CatalogLookup {
            subject: LookupSubject::Nodes,
            selection: Selection::default(),
            format: AnswerFormat::Json,
        };
        let request = rpc_request(Uuid::nil(), AGE_MAX, Operation::Lookup(nodes));
        client.call(RpcRequest { dc, consistency: Consistency::Stale, ..request }).await
    };
    let Answer { meta, body, .. } = cluster.complete(server, read).unwrap().unwrap();
    assert!(
        meta.mirrored && String::from_utf8_lossy(&body).contains(node),
        "server {server}: {meta:?}"
    );
    meta.last_contact
}

#[test]
fn all_mirrors_stay_current_while_the_leader_has_no_route() {
    for seed in seeds::of(0..1) {
        let mut cluster = start(seed);
        let leader = cluster.host(local_leader(&cluster).unwrap());
        cluster.network.links().cut(&[leader], &[cluster.host(REMOTE)]);
        cluster.run(SETTLING_TIME);

        for number in 0..8 {
            let node = format!("new-{number}");
            register(&mut cluster, &node);
            for server in SERVERS {
                let age = age_of_mirror(&mut cluster, server, &node);
                assert!(age <= AGE_MAX, "server {server}: {age:?}");
            }
        }
    }
}

#[test]
fn mirror_of_a_lost_datacenter_survives_a_rolling_restart_with_its_age() {
    for seed in seeds::of(0..1) {
        let mut cluster = start(seed);
        register(&mut cluster, "last");
        cluster.crash(REMOTE);
        let lost_at = cluster.now();
        cluster.run(3 * SETTLING_TIME);

        for server in SERVERS {
            cluster.crash(server);
            cluster.start(server);
            cluster.run(AGE_MAX);
        }
        cluster.run(SETTLING_TIME);

        for server in SERVERS {
            let age = age_of_mirror(&mut cluster, server, "last");
            let lost_for = cluster.now() - lost_at;
            assert!(
                age.abs_diff(lost_for) <= AGE_MAX,
                "server {server}: {age:?} after {lost_for:?}"
            );
        }
    }
}
