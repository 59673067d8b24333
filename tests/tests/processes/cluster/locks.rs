//! Locks while their holders and the servers are killed (SIGKILL) or paused (SIGSTOP).

use std::time::Duration;

use api::rpc::session::SessionBehavior;
use tests::{
    harness::{agent::AgentProcess, cluster::Cluster, timeouts, until},
    locks::{
        Acquisition, Hold, LockStore, LockedBy, SessionNumber, SessionRequest,
        http::HttpLocks,
        storage::{FencedStorage, LockHolder},
    },
};
use tokio::time::Instant;

use crate::dc1;

const KEY: &str = "service/leader";

/// A session that ends with its node, long before its TTL.
const OF_NODE: SessionRequest = SessionRequest {
    node: None,
    ttl: Duration::from_secs(3600),
    lock_delay: Duration::from_secs(1),
    behavior: SessionBehavior::Release,
    checks_node: true,
};

/// A client that wants to hold the lock of [`KEY`].
struct Contender {
    locks: HttpLocks,
    session: String,
    number: SessionNumber,
}

impl Contender {
    /// Creates a session in a datacenter. `begin` is the start of the clock of all contenders, and
    /// `number` distinguishes them.
    async fn new(
        agent: &AgentProcess,
        (dc, begin): (&str, Instant),
        number: SessionNumber,
        request: &SessionRequest,
    ) -> Self {
        let locks = HttpLocks::new(agent, dc, begin);
        let session = until(timeouts::CHANGE, "the session is created", async || {
            locks.create_session(request).await.map_err(|failure| format!("{failure:?}"))
        });
        let session = session.await;
        Self { locks, session, number }
    }

    /// Tries to acquire the lock until it succeeds.
    async fn acquire(&self) -> LockHolder {
        until(timeouts::CHANGE, "the lock is acquired", async || {
            let requested_at = self.locks.now();
            match self.locks.acquire(KEY, &self.session).await {
                Ok(Acquisition::Acquired { fence }) => Ok(LockHolder {
                    hold: Hold { session: self.number, fence },
                    requested_at,
                    acquired_at: self.locks.now(),
                }),
                other => Err(format!("{other:?}")),
            }
        })
        .await
    }

    /// Waits until a renewal has an answer, and returns whether the session still exists.
    async fn renew(&self) -> bool {
        until(timeouts::CHANGE, "the renewal is answered", async || {
            let renewed = self.locks.renew_session(&self.session).await;
            renewed.map_err(|failure| format!("{failure:?}"))
        })
        .await
    }

    /// Waits until the datacenter answers, and checks that the contender still holds the lock.
    async fn check_holds(&self, holder: LockHolder) {
        let found = until(timeouts::CHANGE, "the lock is read", async || {
            self.locks.holder(KEY).await.map_err(|failure| format!("{failure:?}"))
        });
        let expected = LockedBy { session: self.session.clone(), fence: holder.hold.fence };
        assert_eq!(found.await, Some(expected));
        assert_eq!(self.acquire().await.hold, holder.hold, "a repeated acquisition");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_of_a_paused_or_failed_node_passes_to_the_next_holder() {
    let mut cluster = Cluster::start(&dc1(3, 2)).await;
    let dc = ("dc1", Instant::now());
    let storage = FencedStorage::default();
    let first = 3;
    let second = 4;

    let paused = Contender::new(&cluster.agents[first], dc, 0, &OF_NODE).await;
    let before = paused.acquire().await;
    assert!(storage.write(KEY, before));
    cluster.agents[first].signal("STOP");
    let next = Contender::new(&cluster.agents[second], dc, 1, &OF_NODE).await;
    let after = next.acquire().await;
    assert!(after.hold.fence > before.hold.fence, "{before:?} {after:?}");
    assert!(storage.write(KEY, after));

    cluster.agents[first].signal("CONT");
    assert!(!storage.write(KEY, before), "storage accepted a write of a former holder");
    assert!(!paused.renew().await, "the session of a failed node still exists");
    assert_eq!(paused.locks.release(KEY, &paused.session).await, Ok(false));

    cluster.agents[second].kill();
    let last = Contender::new(&cluster.agents[first], dc, 2, &OF_NODE).await.acquire().await;
    assert!(last.hold.fence > after.hold.fence, "{after:?} {last:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_keeps_its_lock_while_servers_fail() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    let dc = ("dc1", Instant::now());
    let client = 3;
    let contender = Contender::new(&cluster.agents[client], dc, 0, &OF_NODE).await;
    let holder = contender.acquire().await;

    let killed = cluster.leader("dc1", None).await;
    cluster.agents[killed].kill();
    cluster.leader("dc1", Some(killed)).await;
    contender.check_holds(holder).await;
    cluster.run(killed).await;

    let paused = cluster.leader("dc1", None).await;
    cluster.agents[paused].signal("STOP");
    cluster.leader("dc1", Some(paused)).await;
    contender.check_holds(holder).await;
    cluster.agents[paused].signal("CONT");

    for server in cluster.servers("dc1") {
        cluster.agents[server].kill();
    }
    cluster.launch().await;
    contender.check_holds(holder).await;
    assert!(contender.renew().await);

    let other = Contender::new(&cluster.agents[client], dc, 1, &OF_NODE).await;
    assert_eq!(other.locks.acquire(KEY, &other.session).await, Ok(Acquisition::Refused));
    assert_eq!(contender.locks.release(KEY, &contender.session).await, Ok(true));
    assert!(other.acquire().await.hold.fence > holder.hold.fence);
}
