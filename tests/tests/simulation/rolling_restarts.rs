//! A blocking query outlasts any number of restarts of the servers.

use std::{sync::Arc, time::Duration};

use api::rpc::{Blocking, Operation, RecordRead, RecordWrite, RpcRequest};
use bytes::Bytes;
use lan_agent::servers::rpc_client::RpcClient;
use tests::{
    fault_schedule::ActiveFaults, rpc_store::rpc_request, simulated_cluster::SimulatedCluster,
};
use uuid::Uuid;

const SERVERS: usize = 3;
const AGENT: usize = SERVERS;
const WAIT: Duration = Duration::from_secs(600);

fn put(value: &'static str) -> Operation {
    Operation::Write(RecordWrite::KvPut {
        key: "watched".into(),
        value: Bytes::from(value),
        flags: 0,
        cas: None,
    })
}

#[test]
fn blocking_query_outlasts_rolling_restarts() {
    for seed in seeds::of(0..2) {
        let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
        let mut cluster =
            SimulatedCluster::new(super::credentials(), SERVERS, 1, seed, no_workload);
        cluster.apply_faults(&ActiveFaults::default());
        cluster.run(Duration::from_secs(15));
        cluster.request(AGENT, put("old")).unwrap();
        let get = Operation::Read(RecordRead::KvGet { key: "watched".into(), raw: true });
        let index = cluster.request(AGENT, get.clone()).unwrap().meta.index;
        let client = cluster.client(AGENT).unwrap();
        let watch = cluster.spawn(AGENT, async move {
            let request = rpc_request(Uuid::from_u128(1), 2 * WAIT, get);
            let blocking = Some(Blocking { index, wait: WAIT });
            client.call(RpcRequest { blocking, ..request }).await
        });
        for server in (0..SERVERS).cycle().take(3 * SERVERS) {
            cluster.crash(server);
            cluster.run(Duration::from_secs(5));
            cluster.start(server);
            cluster.run(Duration::from_secs(10));
            assert!(watch.lock().is_none(), "seed {seed}: {:?}", watch.lock().take());
        }
        cluster.request(AGENT, put("new")).unwrap();
        cluster.run(Duration::from_secs(1));
        assert_eq!(watch.lock().take().unwrap().unwrap().body, "new");
    }
}
