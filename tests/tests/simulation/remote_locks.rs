//! Clients in dc2 that hold a lock of dc1, while the WAN or dc1 fails. The datacenter of the lock
//! decides who holds it, so times are measured with its clock.

use std::{sync::Arc, time::Duration};

use api::{
    failover_policy::FailoverPolicy,
    rpc::session::{SessionBehavior, TTL_MIN},
};
use tests::{
    locks::{
        Acquisition, Hold, LockStore, SessionNumber, SessionRequest,
        storage::{FencedStorage, LockHolder},
    },
    rpc_store::RpcStore,
    simulated_cluster::SimulatedCluster,
    workload::RequestFailure,
};
use tokio::time::Instant;

const KEY: &str = "service/leader";

/// The server of each datacenter.
const LOCAL: usize = 0;
const REMOTE: usize = 1;

const LOCK_DELAY: Duration = Duration::from_secs(1);

/// When a lock is free again after the last renewal of its holder.
const FREE_MIN: Duration = TTL_MIN.saturating_mul(2).saturating_add(LOCK_DELAY);
const FREE_MAX: Duration = FREE_MIN.saturating_add(TTL_MIN);

/// Maximum time until a server has started, and is connected to the other one.
const START_MAX: Duration = Duration::from_secs(30);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A client that wants to hold the lock of [`KEY`].
struct Contender {
    node: usize,
    store: Arc<RpcStore>,
    session: String,
    number: SessionNumber,
}

impl Contender {
    /// Creates a session in dc1 that only ends after twice its TTL.
    fn new(cluster: &mut SimulatedCluster, node: usize, number: SessionNumber) -> Self {
        cluster.run_until(START_MAX, "the server runs", |cluster| cluster.client(node).is_some());
        let client = cluster.client(node).unwrap();
        let clock = cluster.clock(node).unwrap();
        let store = RpcStore::new(client, number as u64, clock);
        let (store, name) = match node {
            LOCAL => (store, "server-1"),
            _ => (store.for_remote(cluster.datacenter(LOCAL).clone()), "server-2.dc2"),
        };
        let store = Arc::new(store);
        let request = SessionRequest {
            node: Some(name.to_owned()),
            ttl: TTL_MIN,
            lock_delay: LOCK_DELAY,
            behavior: SessionBehavior::Release,
            checks_node: false,
        };
        let session = retry(cluster, |cluster| {
            let store = store.clone();
            let request = request.clone();
            cluster.complete(node, async move { store.create_session(&request).await }).unwrap()
        });
        Self { node, store, session, number }
    }

    /// Returns whether the session still exists.
    fn renew(&self, cluster: &mut SimulatedCluster) -> Result<bool, RequestFailure> {
        let store = self.store.clone();
        let session = self.session.clone();
        cluster.complete(self.node, async move { store.renew_session(&session).await }).unwrap()
    }

    /// Returns `None` if another session holds the lock, or its lock delay has not passed.
    fn acquire(
        &self,
        cluster: &mut SimulatedCluster,
    ) -> Result<Option<LockHolder>, RequestFailure> {
        let store = self.store.clone();
        let session = self.session.clone();
        let requested_at = cluster.now();
        let acquire = async move { store.acquire(KEY, &session).await };
        match cluster.complete(self.node, acquire).unwrap()? {
            Acquisition::Acquired { fence } => {
                let hold = Hold { session: self.number, fence };
                Ok(Some(LockHolder { hold, requested_at, acquired_at: cluster.now() }))
            }
            Acquisition::Refused => Ok(None),
            Acquisition::SessionEnded => panic!("the session of client {} has ended", self.number),
        }
    }

    /// Renews the session until it gets the lock. Checks that this takes as long as it should after
    /// the timer of the former holder has started.
    fn wait_for_lock(&self, cluster: &mut SimulatedCluster, timer_start: Instant) -> LockHolder {
        loop {
            assert!(retry(cluster, |cluster| self.renew(cluster)), "the waiter's session ended");
            let holder = retry(cluster, |cluster| self.acquire(cluster));
            let waited = time_in_dc1(cluster) - timer_start;
            assert!(waited < FREE_MAX, "the lock is still held after {waited:?}");
            if let Some(holder) = holder {
                assert!(waited >= FREE_MIN, "the lock was free after {waited:?}");
                return holder;
            }
            cluster.run(RETRY_INTERVAL);
        }
    }
}

fn start(seed: u64) -> SimulatedCluster {
    let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
    let policy = FailoverPolicy::default();
    let mut cluster = SimulatedCluster::federated(super::credentials(), 2, policy, seed, idle);
    cluster.start(LOCAL);
    cluster.start(REMOTE);
    cluster
}

fn time_in_dc1(cluster: &SimulatedCluster) -> Instant {
    cluster.enter(LOCAL, Instant::now)
}

/// Repeats a request until it has an answer.
fn retry<T>(
    cluster: &mut SimulatedCluster,
    mut request: impl FnMut(&mut SimulatedCluster) -> Result<T, RequestFailure>,
) -> T {
    let end = cluster.now() + START_MAX;
    loop {
        match request(cluster) {
            Ok(answer) => return answer,
            Err(failure) => assert!(cluster.now() < end, "no answer: {failure:?}"),
        }
        cluster.run(RETRY_INTERVAL);
    }
}

#[test]
fn remote_holder_loses_its_lock_after_twice_its_ttl_without_wan() {
    for seed in seeds::of(0..1) {
        let mut cluster = start(seed);
        let storage = FencedStorage::default();
        let remote = Contender::new(&mut cluster, REMOTE, 0);
        let local = Contender::new(&mut cluster, LOCAL, 1);
        let before = remote.acquire(&mut cluster).unwrap().unwrap();
        assert!(storage.write(KEY, before));
        assert_eq!(local.acquire(&mut cluster), Ok(None));

        let renewed_at = time_in_dc1(&cluster);
        assert_eq!(remote.renew(&mut cluster), Ok(true));
        cluster.network.links().cut(&[cluster.host(LOCAL)], &[cluster.host(REMOTE)]);
        let after = local.wait_for_lock(&mut cluster, renewed_at);
        assert!(after.hold.fence > before.hold.fence, "{before:?} {after:?}");
        assert!(storage.write(KEY, after));
        assert!(!storage.write(KEY, before), "storage accepted a write of a former holder");

        cluster.network.links().heal_all();
        assert!(!retry(&mut cluster, |cluster| remote.renew(cluster)), "the session still exists");
    }
}

#[test]
fn nobody_acquires_a_lock_of_a_lost_datacenter() {
    for seed in seeds::of(0..1) {
        let mut cluster = start(seed);
        let holder = Contender::new(&mut cluster, REMOTE, 0);
        let waiter = Contender::new(&mut cluster, REMOTE, 1);
        let before = holder.acquire(&mut cluster).unwrap().unwrap();

        cluster.crash(LOCAL);
        cluster.run(FREE_MAX);
        assert!(holder.renew(&mut cluster).is_err());
        assert!(waiter.acquire(&mut cluster).is_err());

        // The restarted datacenter restarts the timer of each session. Only the waiter renews its own.
        cluster.start(LOCAL);
        let returned_at = time_in_dc1(&cluster);
        let after = waiter.wait_for_lock(&mut cluster, returned_at);
        assert!(after.hold.fence > before.hold.fence, "{before:?} {after:?}");
        assert_eq!(holder.renew(&mut cluster), Ok(false));
    }
}
