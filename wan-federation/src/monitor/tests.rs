//! Tests of monitoring another datacenter, from silence to a health change and back.

mod endurance;
mod model;

use topology::{NodeId, NodeRole};

use super::{assignment::WATCHERS_PER_SERVER, *};
use crate::{
    health::silence::DELAYED_AFTER,
    routing::{activity, breaker, ranking::ServerReachability},
};

const SECOND: Duration = Duration::from_secs(1);

fn dc(name: &str) -> Datacenter {
    Datacenter::new(name).unwrap()
}

fn key(name: &str) -> ServerKey {
    (dc(if name.starts_with('a') { "dc1" } else { "dc2" }), name.parse().unwrap())
}

fn addr(name: &str) -> SocketAddr {
    let (datacenter, number) = name.split_at(1);
    let datacenter = if datacenter == "a" { 1 } else { 2 };
    format!("127.0.{datacenter}.{number}:8302").parse().unwrap()
}

fn profile(name: &str) -> MemberProfile {
    let (dc, name_) = key(name);
    MemberProfile {
        name: name_,
        id: NodeId(uuid::Uuid::nil()),
        dc,
        role: NodeRole::Server,
        addr: addr(name),
        link: None,
        wan: None,
        version: "0.1.0".into(),
        tags: BTreeMap::new(),
    }
}

fn connected() -> PathReport {
    PathReport {
        no_packet_for: Duration::ZERO,
        link: LinkState::Up,
        silent_for: Duration::ZERO,
        awaited_for: None,
        inbound_attempt: false,
        rtt: Some(Duration::from_millis(9)),
        heartbeats: 10,
        heartbeats_lost: 0,
        heartbeat: Some(Heartbeat { leader_known: true, ..Heartbeat::default() }),
    }
}

fn disconnected() -> PathReport {
    let link = LinkState::Down { reason: "no packet for 2.9s".into() };
    PathReport { link, silent_for: SECOND * 3, rtt: None, heartbeat: None, ..connected() }
}

/// A server of dc1. dc1 has the servers a1, a2, ..., dc2 has b1, b2, ...
struct MonitorHarness {
    monitor: DatacenterMonitor,
    wake: Arc<Notify>,
    members: Vec<PoolMember>,
    peers: BTreeSet<NodeName>,
    reports: BTreeMap<ServerKey, PathReport>,
}

impl MonitorHarness {
    fn new(name: &str, own: usize, remote: usize) -> Self {
        let names = |letter, count| (1..=count).map(move |number| format!("{letter}{number}"));
        let member =
            |name: String| PoolMember { profile: profile(&name), status: MemberStatus::Alive };
        let wake = Arc::new(Notify::new());
        let peers = names('a', own).filter(|peer| peer != name);
        Self {
            monitor: DatacenterMonitor::new(&profile(name), 1, wake.clone()),
            wake,
            members: names('a', own).chain(names('b', remote)).map(member).collect(),
            peers: peers.map(|peer| peer.parse().unwrap()).collect(),
            reports: names('b', remote).map(|name| (key(&name), connected())).collect(),
        }
    }

    fn set_reports(&mut self, report: PathReport) {
        self.reports.values_mut().for_each(|current| current.clone_from(&report));
    }

    fn step(&mut self, now: Duration) -> MonitorOutput {
        let members = &self.members;
        let reports = &self.reports;
        let peers = &self.peers;
        self.monitor.step(now, MonitorInput { members, reports, peers })
    }

    /// Receives the observations of a peer.
    fn receive_from(&mut self, now: Duration, peer: &str, path: PathStatus) {
        let remote = self.members.iter().filter(|member| member.profile.dc.as_str() == "dc2");
        let seen = Observation { path, age: SECOND, ..Observation::UNKNOWN };
        let servers = remote.map(|it| (key(it.profile.name.as_str()), seen.clone())).collect();
        self.monitor.receive_observations(
            now,
            peer.parse().unwrap(),
            Observations { is_full: true, servers, ..Observations::default() },
        );
    }

    fn health(&self) -> DatacenterHealth {
        self.monitor.datacenters["dc2"].evaluator.verdict().health
    }
}

fn pace(output: &MonitorOutput, name: &str) -> Option<HeartbeatRate> {
    output.wanted_paths.get(&addr(name)).map(|wanted| wanted.pace)
}

#[test]
fn datacenter_is_lost_when_peer_agrees() {
    let mut a1 = MonitorHarness::new("a1", 2, 2);
    let output = a1.step(Duration::ZERO);
    assert_eq!(output.changes[0].verdict.health, DatacenterHealth::Healthy);
    a1.receive_from(SECOND, "a2", PathStatus::Up);
    a1.set_reports(disconnected());
    a1.step(SECOND);
    let output = a1.step(SECOND * 2);
    assert!(output.changes.iter().all(|change| change.verdict.health != DatacenterHealth::Lost));
    a1.receive_from(SECOND * 3, "a2", PathStatus::Down);
    let output = a1.step(SECOND * 3);
    assert_eq!(output.changes[0].verdict.health, DatacenterHealth::Lost);
    let evidence = &output.changes[0].verdict.evidence;
    assert!(evidence.contains("no packet for 2.9s; seen by a1, a2"), "{evidence}");
}

#[test]
fn unreachable_peer_is_no_observer() {
    let mut a1 = MonitorHarness::new("a1", 2, 2);
    a1.step(Duration::ZERO);
    a1.receive_from(SECOND, "a2", PathStatus::Up);
    a1.set_reports(disconnected());
    a1.step(SECOND);
    a1.step(SECOND * 2);
    assert_ne!(a1.health(), DatacenterHealth::Lost);
    a1.peers.clear();
    a1.step(SECOND * 3);
    assert_eq!(a1.health(), DatacenterHealth::Lost);
}

#[test]
fn late_response_makes_server_delayed_then_silent() {
    let mut a1 = MonitorHarness::new("a1", 1, 1);
    let table = a1.step(Duration::ZERO).table;
    let reachability = || table.remotes["dc2"].servers[0].reachability();
    assert_eq!(reachability(), ServerReachability::Live);
    for (awaited, wanted) in [
        (DELAYED_AFTER - SECOND / 10, ServerReachability::Live),
        (DELAYED_AFTER, ServerReachability::Delayed),
        (SILENT_AFTER, ServerReachability::Silent),
    ] {
        a1.set_reports(PathReport {
            awaited_for: Some(awaited),
            silent_for: SECOND * 2,
            ..connected()
        });
        a1.step(SECOND);
        assert_eq!(reachability(), wanted);
    }
    a1.set_reports(disconnected());
    a1.step(SECOND);
    assert_eq!(reachability(), ServerReachability::Down);
    a1.set_reports(PathReport { silent_for: STALE_AFTER, ..connected() });
    a1.step(SECOND);
    assert_eq!(reachability(), ServerReachability::Silent);
}

#[test]
fn server_that_never_responded_is_down_after_timeout() {
    let mut a1 = MonitorHarness::new("a1", 1, 2);
    a1.reports.clear();
    let path = |server: &MonitorHarness| server.monitor.servers[&key("b1")].path;
    a1.step(Duration::ZERO);
    assert_eq!(path(&a1), PathStatus::Unknown);
    a1.step(FIRST_DIAL_TIMEOUT);
    assert_eq!(path(&a1), PathStatus::Down);
}

#[test]
fn datacenter_without_members_is_removed() {
    let mut a1 = MonitorHarness::new("a1", 2, 2);
    a1.step(Duration::ZERO);
    a1.members.truncate(2);
    let output = a1.step(SECOND);
    assert!(output.table.remotes.is_empty() && output.wanted_paths.is_empty());
}

#[test]
fn recovery_of_datacenter_closes_its_breaker() {
    let mut a1 = MonitorHarness::new("a1", 1, 2);
    let table = a1.step(Duration::ZERO).table;
    let limiter = table.remotes["dc2"].limiters.direct.clone();
    a1.set_reports(disconnected());
    a1.step(SECOND);
    a1.step(SECOND * 2);
    for _ in 0..breaker::FAILURES_MAX {
        limiter.acquire().unwrap().finish(breaker::CallOutcome::Failed);
    }
    assert!(limiter.is_open());
    a1.set_reports(connected());
    a1.step(SECOND * 3);
    let output = a1.step(SECOND * 4);
    assert_eq!(output.changes[0].verdict.health, DatacenterHealth::Healthy);
    assert!(!limiter.is_open());
}

#[test]
fn five_servers_share_monitoring_and_exchange_observations() {
    let mut observers = BTreeMap::new();
    for name in ["a1", "a2", "a3", "a4", "a5"] {
        let mut server = MonitorHarness::new(name, 5, 5);
        let output = server.step(Duration::ZERO);
        assert!(
            !output.wanted_paths.is_empty() && output.wanted_paths.len() < 5,
            "{:?}",
            output.wanted_paths
        );
        for wanted in output.wanted_paths.values() {
            assert_eq!(wanted.pace, HeartbeatRate::Normal);
            *observers.entry(wanted.server.1.clone()).or_insert(0) += 1;
        }
        assert_eq!(output.messages.len(), 4);
        let received = Observations::decode(&output.messages[0].1).unwrap();
        let monitored: BTreeSet<ServerKey> =
            output.wanted_paths.into_values().map(|wanted| wanted.server).collect();
        assert!(received.servers.keys().eq(&monitored));
    }
    assert!(observers.len() == 5 && observers.values().all(|count| *count >= WATCHERS_PER_SERVER));
}

#[test]
fn servers_of_unreachable_peer_are_reassigned() {
    let mut a1 = MonitorHarness::new("a1", 3, 3);
    let before = a1.step(Duration::ZERO).wanted_paths.len();
    a1.peers.remove("a2");
    assert_eq!(a1.step(SECOND).wanted_paths.len(), 3);
    assert!(before < 3);
}

#[tokio::test(start_paused = true)]
async fn active_datacenter_is_monitored_closely() {
    let mut a1 = MonitorHarness::new("a1", 5, 5);
    let output = a1.step(Duration::ZERO);
    let monitored = output.wanted_paths.len();
    assert!(a1.step(SECOND * 60).is_unsettled.eq(&false));
    let activity = output.table.remotes["dc2"].servers[0].activity.clone();
    drop(activity.begin());
    a1.wake.notified().await;
    let output = a1.step(SECOND * 61);
    assert!(output.is_unsettled);
    assert!(
        (1..=5).all(|number| pace(&output, &format!("b{number}")) == Some(HeartbeatRate::Fast))
    );
    tokio::time::advance(activity::ACTIVITY_TIMEOUT).await;
    let output = a1.step(SECOND * 72);
    assert_eq!(output.wanted_paths.len(), monitored);
    assert!(output.wanted_paths.values().all(|wanted| wanted.pace == HeartbeatRate::Normal));
}

#[test]
fn server_monitored_by_peers_is_known_by_their_observations() {
    let mut a1 = MonitorHarness::new("a1", 5, 5);
    let output = a1.step(Duration::ZERO);
    let other =
        (1..=5).map(|n| format!("b{n}")).find(|name| pace(&output, name).is_none()).unwrap();
    a1.reports.remove(&key(&other));
    let received = |a1: &mut MonitorHarness, now, path| {
        let heartbeat = Some(Heartbeat { is_leader: true, ..Heartbeat::default() });
        let rtt = Some(SECOND / 20);
        let seen = Observation { path, rtt, heartbeat, ..Observation::UNKNOWN };
        let servers = [(key(&other), seen)].into();
        a1.monitor.receive_observations(
            now,
            "a2".parse().unwrap(),
            Observations { servers, ..Observations::default() },
        );
        let table = a1.step(now).table;
        let servers = &table.remotes["dc2"].servers;
        servers.iter().find(|server| server.name.as_str() == other).unwrap().clone()
    };
    let up = received(&mut a1, SECOND, PathStatus::Up);
    assert_eq!((up.reachability(), up.rtt), (ServerReachability::Dialing, Some(SECOND / 20)));
    assert!(up.candidate().is_leader);
    let down = received(&mut a1, SECOND * 2, PathStatus::Down);
    assert_eq!(down.reachability(), ServerReachability::Down);
    assert!(!down.candidate().is_leader);
}

#[test]
fn monitor_is_unsettled_after_change() {
    let mut a1 = MonitorHarness::new("a1", 1, 1);
    assert!(a1.step(Duration::ZERO).is_unsettled);
    assert!(!a1.step(SETTLE_TIME).is_unsettled);
    a1.set_reports(PathReport { awaited_for: Some(DELAYED_AFTER), ..connected() });
    assert!(a1.step(SECOND * 20).is_unsettled);
    a1.set_reports(disconnected());
    assert!(a1.step(SECOND * 21).is_unsettled);
    assert!(!a1.step(SECOND * 21 + SETTLE_TIME).is_unsettled, "settled after a while");
}
