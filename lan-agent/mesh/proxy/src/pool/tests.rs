//! Attempts and drains, in simulated time.

use std::future::pending;

use client::{AgentConnection, ConnectionConfig};
use discovery::{
    instance::{HostPort, InstanceKind},
    routing::Endpoint,
};
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    context::Limits,
    pool_cache::{CachedPool, POOLS_MAX, PoolCache},
};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A pool whose endpoints behave as their names say.
struct Fixture {
    pool: Pool,
    changes: mpsc::UnboundedSender<Endpoints>,
    attempts: Mutex<Vec<String>>,
}

fn context() -> Arc<Context> {
    let config = ConnectionConfig {
        setting: &|_, _| None,
        token: None,
        token_file: None,
        query: Vec::new(),
    };
    let agent = AgentConnection::new(config).unwrap();
    let limits = Limits { connections_max: 1, idle_timeout: None, drain_timeout: DRAIN_TIMEOUT };
    Arc::new(Context::new(agent, limits, 0, CancellationToken::new()))
}

/// Each endpoint has a far higher weight than the next, so that they are tried in order.
fn endpoints(hosts: &[&str]) -> Endpoints {
    let endpoint = |host: &&str| Endpoint {
        addr: HostPort { host: (*host).to_owned(), port: 1 },
        service: "db".to_owned(),
        dc: "dc1".to_owned(),
        kind: InstanceKind::Proxy,
        is_gateway: host.ends_with("gateway"),
        subset: String::new(),
    };
    hosts.iter().map(endpoint).zip([1 << 48, 1 << 32, 1 << 16, 1]).collect()
}

impl Fixture {
    fn new(hosts: &[&str]) -> Self {
        let (changes, mut changed) = mpsc::unbounded_channel();
        changes.send(endpoints(hosts)).unwrap();
        let endpoints = Watched::computed(|publisher| async move {
            while let Some(endpoints) = changed.recv().await {
                publisher.set(endpoints);
            }
        });
        let pool = Pool::new(&context(), Flow::Transit, endpoints);
        pool.ticket.store(1, Relaxed);
        Self { pool, changes, attempts: Mutex::default() }
    }

    async fn attempt(&self, member: Arc<Member>) -> Result<(), ConnectionError> {
        let host = member.endpoint.addr.host.as_str();
        self.attempts.lock().push(host.to_owned());
        match host {
            "frozen" => pending().await,
            "distant" => sleep(Duration::from_millis(1200)).await,
            "killed" => return Err(std::io::Error::other("refused").into()),
            "denying" => return Err(ConnectionError::Denied),
            "gateway" => return Err(ConnectionError::Unavailable),
            _ => {}
        }
        Ok(())
    }

    /// Returns the attempts, the outcome and the time.
    async fn dial(&self) -> String {
        let start = Instant::now();
        let outcome = self.pool.dial(CONNECT_TIMEOUT, |member| self.attempt(member)).await;
        let outcome = outcome.as_ref().map_or_else(|it| it.reason(), |it| &it.1.endpoint.addr.host);
        let attempts = std::mem::take(&mut *self.attempts.lock()).join(" ");
        format!("{attempts} => {outcome} after {:?}", start.elapsed())
    }
}

#[tokio::test(start_paused = true)]
async fn failed_instances_are_replaced_and_avoided_for_a_while() {
    let fixture = Fixture::new(&["frozen", "killed", "good"]);
    assert_eq!(fixture.dial().await, "frozen killed good => good after 500ms");
    assert_eq!(fixture.dial().await, "good => good after 0ns");
    sleep(Duration::from_secs(10)).await;
    assert_eq!(fixture.dial().await, "frozen killed good => good after 500ms");
}

#[tokio::test(start_paused = true)]
async fn a_slow_attempt_continues_beside_later_ones() {
    let fixture = Fixture::new(&["distant", "frozen"]);
    assert_eq!(fixture.dial().await, "distant frozen => distant after 1.2s");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_connection_follows_a_failover() {
    let fixture = Fixture::new(&["frozen"]);
    let failover = async {
        sleep(Duration::from_millis(2200)).await;
        fixture.changes.send(endpoints(&["remote"])).unwrap();
    };
    assert_eq!(tokio::join!(fixture.dial(), failover).0, "frozen remote => remote after 2.5s");
}

#[tokio::test(start_paused = true)]
async fn hopeless_connections_end_early() {
    for (hosts, expected) in [
        (&[][..], " => no_instance after 0ns"),
        (&["killed"], "killed => connect after 0ns"),
        (&["denying", "good"], "denying => denied after 0ns"),
        (&["gateway"], "gateway gateway gateway => unavailable after 0ns"),
        (&["frozen"], "frozen => timeout after 5s"),
    ] {
        assert_eq!(Fixture::new(hosts).dial().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_is_closed_after_the_drain_timeout_unless_it_returns() {
    let fixture = Fixture::new(&["good"]);
    let (_, member) = fixture.pool.dial(CONNECT_TIMEOUT, |it| fixture.attempt(it)).await.unwrap();
    for hosts in [&[][..], &["good"], &[]] {
        fixture.changes.send(endpoints(hosts)).unwrap();
        sleep(DRAIN_TIMEOUT - Duration::from_secs(1)).await;
        assert!(!member.closed.is_cancelled());
    }
    sleep(Duration::from_secs(2)).await;
    assert!(member.closed.is_cancelled());
}

fn with_standby(hosts: &[&str]) -> Fixture {
    let mut fixture = Fixture::new(hosts);
    fixture.pool.set_standby(|| Watched::fixed(endpoints(&["remote"])));
    fixture
}

#[tokio::test(start_paused = true)]
async fn standby_instances_are_tried_only_if_no_other_one_is_reached() {
    for (hosts, expected) in [
        (&["killed"][..], "killed remote => remote after 0ns"),
        (&["frozen"], "frozen remote => remote after 2s"),
        (&["killed", "distant"], "killed distant => distant after 1.2s"),
        (&["denying"], "denying => denied after 0ns"),
        (&[], " => no_instance after 0ns"),
    ] {
        assert_eq!(with_standby(hosts).dial().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_an_error_of_the_datacenter_that_has_not_answered() {
    let mut fixture = Fixture::new(&["frozen"]);
    fixture.pool.set_standby(|| {
        let in_dc2 = |(endpoint, weight): (Endpoint, u64)| {
            (Endpoint { dc: "dc2".to_owned(), ..endpoint }, weight)
        };
        Watched::fixed(endpoints(&["killed"]).into_iter().map(in_dc2).collect::<Endpoints>())
    });
    assert_eq!(fixture.dial().await, "frozen killed => timeout after 5s");
    let members = fixture.pool.members.get().await;
    assert_eq!(members.weighted[0].0.meter.take_counts().errors, 1);
}

#[tokio::test(start_paused = true)]
async fn connections_to_a_standby_instance_stay_only_if_a_failover_follows() {
    for (answer, is_closed) in [("remote", false), ("good", true)] {
        let fixture = with_standby(&["killed"]);
        let (_, member) =
            fixture.pool.dial(CONNECT_TIMEOUT, |it| fixture.attempt(it)).await.unwrap();
        fixture.changes.send(endpoints(&[answer])).unwrap();
        sleep(DRAIN_TIMEOUT * 2).await;
        assert_eq!(member.closed.is_cancelled(), is_closed);
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_names_do_not_displace_the_pools_of_services() {
    let context = context();
    let cache = PoolCache::new();
    let pool =
        |hosts| Arc::new(Pool::new(&context, Flow::Transit, Watched::fixed(endpoints(hosts))));
    cache.get(&0, || pool(&["good"])).unwrap().members.get().await;
    let held: Vec<_> = (1..100).map_while(|name| cache.get(&name, || pool(&[]))).collect();
    assert_eq!(held.len(), 64);
    drop(held);
    assert!((100..2000).all(|name| cache.get(&name, || pool(&[])).is_some()));
    assert!(cache.get(&0, || pool(&[])).unwrap().was_ever_filled());
}

#[tokio::test(start_paused = true)]
async fn former_services_leave_a_full_cache_before_idle_ones() {
    let cache = PoolCache::new();
    let idle = Arc::downgrade(&cache.get(&0, || Arc::new(CacheEntry { is_empty: false })).unwrap());
    sleep(Duration::from_hours(2)).await;
    for name in 1..2 * POOLS_MAX {
        assert!(cache.get(&name, || Arc::new(CacheEntry { is_empty: true })).is_some());
    }
    assert!(idle.upgrade().is_some());
}

/// The pool of a service that has had instances.
struct CacheEntry {
    is_empty: bool,
}

impl CachedPool for CacheEntry {
    fn was_ever_filled(&self) -> bool {
        true
    }

    fn is_empty(&self) -> bool {
        self.is_empty
    }
}
