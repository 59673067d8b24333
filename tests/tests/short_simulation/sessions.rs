//! Requests about sessions that must not change the state of the servers.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::rpc::{Operation, RecordWrite, RequestId};
use lan_agent::servers::rpc_client::RpcClient;
use simulated_network::Clock;
use tests::{
    fault_schedule::ActiveFaults, rpc_store::rpc_request, simulated_cluster::SimulatedCluster,
};
use tokio::time::sleep;
use uuid::Uuid;

const START_MAX: Duration = Duration::from_secs(30);

const REQUEST: Uuid = Uuid::max();

#[test]
fn destroying_an_unknown_session_writes_nothing() {
    let answer = Arc::new(OnceLock::new());
    let received = answer.clone();
    let run = move |_: usize, _: u64, rpc: Arc<dyn RpcClient>, _: Clock| {
        let received = received.clone();
        Box::pin(async move {
            let operation = Operation::Write(RecordWrite::SessionDestroy { id: "unknown".into() });
            let request = rpc_request(REQUEST, START_MAX, operation);
            // There is no leader at the start.
            while received.get().is_none() {
                match rpc.call(request.clone()).await {
                    Ok(answer) => received.set(answer.body).unwrap(),
                    Err(_) => sleep(Duration::from_millis(100)).await,
                }
            }
        }) as _
    };
    let mut cluster = SimulatedCluster::new(super::credentials(), 1, 0, 1, Arc::new(run));
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run_until(START_MAX, "the server answers", |_| answer.get().is_some());
    assert_eq!(answer.get().unwrap(), "true");
    let state = cluster.state(0).unwrap();
    assert_eq!(state.requests().get(RequestId(REQUEST)), None);
}
