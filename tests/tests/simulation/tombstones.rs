//! The whole life of a tombstone on a single server.

use std::{sync::Arc, time::Duration};

use api::rpc::{Operation, RecordWrite};
use lan_agent::servers::rpc_client::RpcClient;
use simulated_network::Clock;
use state::tombstone_reaper::{GRANULARITY, TOMBSTONE_TTL};
use tests::simulated_cluster::SimulatedCluster;

const START_MAX: Duration = Duration::from_secs(30);

#[test]
fn a_tombstone_ends_after_its_ttl_and_the_index_does_not_go_back() {
    let idle = |_: usize, _: u64, _: Arc<dyn RpcClient>, _: Clock| Box::pin(async {}) as _;
    let mut cluster = SimulatedCluster::new(super::credentials(), 1, 0, 1, Arc::new(idle));
    cluster.start(0);
    cluster.run_until(START_MAX, "the server leads", |cluster| {
        cluster.leader().is_some() && cluster.client(0).is_some()
    });
    let put = RecordWrite::KvPut { key: "a".to_owned(), value: "1".into(), flags: 0, cas: None };
    for write in [put, RecordWrite::KvDelete { key: "a".to_owned(), cas: None }] {
        cluster.request(0, Operation::Write(write)).unwrap();
    }
    let tombstones_and_index = |cluster: &SimulatedCluster| {
        let state = cluster.state(0).unwrap();
        (state.kv().tombstones("").count(), state.kv().index())
    };
    let (_, index) = tombstones_and_index(&cluster);

    cluster.run_in_one_step(TOMBSTONE_TTL - GRANULARITY);
    assert_eq!(tombstones_and_index(&cluster), (1, index));
    cluster.run_in_one_step(4 * GRANULARITY);
    assert_eq!(tombstones_and_index(&cluster), (0, index));
}
