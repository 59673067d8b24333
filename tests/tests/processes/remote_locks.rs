//! Clients in dc2 that hold a lock of dc1, while the WAN or dc1 fails. The datacenter of the lock
//! decides who holds it.

use std::time::Duration;

use api::rpc::session::{SessionBehavior, TTL_MIN};
use tests::{
    harness::{
        cluster::{Cluster, DatacenterSpec},
        timeouts, until,
    },
    locks::{Acquisition, LockStore, SessionRequest, storage::FencedStorage},
};
use tokio::time::{Instant, timeout};

use crate::locks::{Contender, KEY};

const SPECS: [DatacenterSpec; 2] = [
    DatacenterSpec { dc: "dc1", servers: 1, clients: 0 },
    DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
];

/// Agents in each datacenter.
const LOCAL: usize = 0;
const REMOTE: usize = 1;

const LOCK_DELAY: Duration = Duration::from_secs(1);

/// A session that only ends after twice its TTL.
const SESSION: SessionRequest = SessionRequest {
    node: None,
    ttl: TTL_MIN,
    lock_delay: LOCK_DELAY,
    behavior: SessionBehavior::Release,
    checks_node: false,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_holder_loses_its_lock_after_twice_its_ttl_without_wan() {
    let mut cluster = Cluster::plan_relayed(&SPECS);
    cluster.launch().await;
    let (dc, storage) = (("dc1", Instant::now()), FencedStorage::default());
    let remote = Contender::new(&cluster.agents[REMOTE], dc, 0, &SESSION).await;
    let local = Contender::new(&cluster.agents[LOCAL], dc, 1, &SESSION).await;
    let before = remote.acquire().await;
    assert!(storage.write(KEY, before));
    assert_eq!(local.locks.acquire(KEY, &local.session).await, Ok(Acquisition::Refused));

    let renewed_at = remote.locks.now();
    assert!(remote.renew().await);
    cluster.relay.as_ref().unwrap().isolate(&[cluster.agents[REMOTE].host]);
    let after = loop {
        // The waiter renews its own session.
        assert!(local.renew().await);
        if let Ok(holder) = timeout(TTL_MIN / 3, local.acquire()).await {
            break holder;
        }
    };
    let held = after.acquired_at - renewed_at;
    assert!(held >= 2 * TTL_MIN + LOCK_DELAY, "the lock was lost {held:?} after a renewal");
    assert!(held < 3 * TTL_MIN + LOCK_DELAY, "the lock was lost only {held:?} after a renewal");
    assert!(after.hold.fence > before.hold.fence, "{before:?} {after:?}");
    assert!(storage.write(KEY, after));
    assert!(!storage.write(KEY, before), "storage accepted a write of a former holder");

    cluster.relay.as_ref().unwrap().heal();
    assert!(!remote.renew().await, "the session still exists");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_acquires_a_lock_of_a_lost_datacenter() {
    let mut cluster = Cluster::start(&SPECS).await;
    let dc = ("dc1", Instant::now());
    let holder = Contender::new(&cluster.agents[REMOTE], dc, 0, &SESSION).await;
    let waiter = Contender::new(&cluster.agents[REMOTE], dc, 1, &SESSION).await;
    let before = holder.acquire().await;

    cluster.agents[LOCAL].kill();
    until(timeouts::CHANGE, "dc1 is lost", async || {
        let states = cluster.agents[REMOTE].client().json("/v1/federation/status").await;
        let states = states.map_err(|error| format!("{error:#}"))?;
        if states.to_string().contains("\"lost\"") { Ok(()) } else { Err(states.to_string()) }
    })
    .await;
    assert!(holder.locks.renew_session(&holder.session).await.is_err());
    assert!(waiter.locks.acquire(KEY, &waiter.session).await.is_err());

    // The restarted datacenter restarts the timer of each session. Only the waiter renews its own.
    cluster.run(LOCAL).await;
    let returned_at = holder.locks.now();
    let after = loop {
        assert!(waiter.renew().await, "the session ended while its datacenter was lost");
        if let Ok(holder) = timeout(TTL_MIN / 3, waiter.acquire()).await {
            break holder;
        }
    };
    let held = after.acquired_at - returned_at;
    assert!(held < 3 * TTL_MIN + LOCK_DELAY, "the lock was free only after {held:?}");
    assert!(after.hold.fence > before.hold.fence, "{before:?} {after:?}");
    assert!(!holder.renew().await);
}
