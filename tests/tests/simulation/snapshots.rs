//! Snapshots are saved and restored although the leader and a follower fail in the middle.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::rpc::{
    Answer, KvOp, KvVerb, Operation, RecordWrite, RpcError, TxnOp,
    snapshot::{GlobalChanges, GlobalOutcome, SnapshotRequest},
};
use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tests::{
    rpc_store::rpc_request,
    simulated_cluster::{
        SimulatedCluster,
        snapshots::{finish, save, upload},
    },
};
use tokio::time::sleep;
use uuid::Uuid;

const SERVERS: usize = 3;

/// The client agent that sends all requests.
const AGENT: usize = 3;

const KEYS: usize = 100;

/// Small parts, so that servers fail between them.
const PART_LEN: usize = 2_000;

/// Time for an election, or for the start of the datacenter.
const STEP_MAX: Duration = Duration::from_secs(60);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

struct Datacenter {
    cluster: SimulatedCluster,
    requests: u128,
}

impl Datacenter {
    fn start(seed: u64) -> Self {
        let idle = |_, _, _, _| Box::pin(std::future::pending()) as _;
        let credentials = super::credentials();
        let mut cluster = SimulatedCluster::new(credentials, SERVERS, 1, seed, Arc::new(idle));
        (0..=AGENT).for_each(|node| cluster.start(node));
        cluster.run_until(STEP_MAX, "the agent has started", |it| it.client(AGENT).is_some());
        Self { cluster, requests: 0 }
    }

    /// Repeats a request with the same ID until it succeeds.
    fn request(&mut self, operation: Operation) -> Answer {
        self.requests += 1;
        let id = Uuid::from_u128(self.requests);
        let answer = Arc::new(OnceLock::new());
        let client = self.cluster.client(AGENT).unwrap();
        let received = answer.clone();
        let what = format!("request {id}");
        self.cluster.spawn(AGENT, async move {
            while received.get().is_none() {
                match client.call(rpc_request(id, REQUEST_TIMEOUT, operation.clone())).await {
                    Ok(answer) => received.set(answer).unwrap(),
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        });
        self.cluster.run_until(STEP_MAX, &what, |_| answer.get().is_some());
        answer.get().unwrap().clone()
    }

    fn set_all(&mut self, value: &'static str) {
        let set = |number| {
            let verb = KvVerb::Set;
            let key = format!("k{number}");
            TxnOp::Kv(KvOp { verb, key, value: value.into(), flags: 0, index: 0 })
        };
        self.request(Operation::Txn { ops: (0..KEYS).map(set).collect() });
    }

    /// Restarts a server, or the leader.
    fn restart(&mut self, server: Option<usize>) {
        let server = server.or_else(|| self.cluster.leader()).unwrap();
        self.cluster.crash(server);
        self.cluster.run(Duration::from_secs(1));
        self.cluster.start(server);
    }
}

#[test]
fn all_servers_restore_the_same_state_if_some_fail_meanwhile() {
    for seed in seeds::of(1..3) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut datacenter = Datacenter::start(seed);
        datacenter.set_all("old");
        let snapshot = save(|operation| datacenter.request(operation));
        datacenter.set_all("new");

        let parts: Vec<Bytes> = snapshot.chunks(PART_LEN).map(Bytes::copy_from_slice).collect();
        let first = rng.random_range(0..parts.len());
        let second = rng.random_range(0..parts.len());
        let id = Uuid::from_u128(7);
        let count = u32::try_from(parts.len()).unwrap();
        for (part, data) in (0..).zip(parts) {
            datacenter.request(upload(id, part, data));
            if part as usize == first {
                datacenter.restart(None);
            }
            if part as usize == second {
                datacenter.restart(Some(rng.random_range(0..SERVERS)));
            }
        }
        datacenter.request(finish(id, count));

        let is_restored = |cluster: &SimulatedCluster, server| {
            let Some(state) = cluster.state(server) else { return false };
            let keys: Vec<_> = state.kv().entries_below("").collect();
            keys.len() == KEYS && keys.iter().all(|(_, entry)| entry.value == "old")
        };
        datacenter.cluster.run_until(STEP_MAX, "all servers are restored", |cluster| {
            (0..SERVERS).all(|server| is_restored(cluster, server))
        });
        let states = [0, 1, 2].map(|server| datacenter.cluster.state(server).unwrap());
        assert!(
            states.iter().all(|state| state.kv() == states[0].kv() && state.staged().is_none())
        );
    }
}

#[test]
fn a_dry_run_does_not_cancel_a_restore() {
    let mut datacenter = Datacenter::start(1);
    datacenter.set_all("old");
    let snapshot = save(|operation| datacenter.request(operation));
    datacenter.set_all("new");
    let [restore, dry_run] = [1, 2].map(Uuid::from_u128);
    let data = snapshot.clone().into();
    let dry_run = SnapshotRequest::Upload { id: dry_run, part: 0, data, is_dry_run: true };
    let dry_run = Operation::Snapshot(dry_run);

    datacenter.request(upload(restore, 0, snapshot));
    let leader = datacenter.cluster.leader().unwrap();
    let refusal = datacenter.cluster.request(leader, dry_run.clone());
    assert!(matches!(refusal, Err(RpcError::Busy(_))), "{refusal:?}");
    datacenter.request(finish(restore, 1));

    assert_eq!(datacenter.cluster.state(leader).unwrap().kv().get("k0").unwrap().value, "old");
    datacenter.request(dry_run);
}

#[test]
fn rebuilt_primary_does_not_list_records_as_deleted_before_it_has_them_back() {
    for seed in seeds::of(0..2) {
        let idle = |_, _, _, _| Box::pin(std::future::pending()) as _;
        let credentials = super::credentials();
        let policy = Default::default();
        let mut cluster = SimulatedCluster::federated(credentials, 2, policy, seed, Arc::new(idle));
        (0..2).for_each(|server| cluster.start(server));
        cluster.run(Duration::from_secs(15));

        let entry = r#"{"Kind": "service-defaults", "Name": "web"}"#.to_owned().into();
        cluster.request(0, Operation::Write(RecordWrite::ConfigSet { entry, cas: None })).unwrap();
        cluster.run_until(STEP_MAX, "dc2 has the entry", |cluster| {
            !cluster.state(1).unwrap().config_entries().is_empty()
        });
        let snapshot = save(|operation| cluster.request(0, operation).unwrap());

        cluster.rebuild(0);
        // The replication then retries at its longest interval.
        cluster.run(Duration::from_secs(30));
        cluster.start(0);
        cluster.run(Duration::from_secs(3));

        let id = Uuid::from_u128(1);
        cluster.request(0, upload(id, 0, snapshot)).unwrap();
        let answer = cluster.request(0, finish(id, 1)).unwrap();

        let changes: GlobalChanges = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(changes.outcome, GlobalOutcome::Kept, "seed {seed}");
        assert!(changes.deleted.is_empty(), "seed {seed}: {changes:?}");
    }
}
