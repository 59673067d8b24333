//! Detects changes that belong on the timeline, and reports each of them once.
//!
//! Pure: compares observations, health changes and limiters with the state reported before, and
//! returns [`TimelineNote`]s. Changes shorter than the interval between two checks are not
//! reported.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use topology::{Datacenter, NodeName};

use super::assignment::ServerKey;
use crate::{
    health::{
        DOWN_MIN, DatacenterHealth, HealthChange, Observation, PathStatus,
        timeline::{EventFacts, TimelineEventKind, TimelineNote},
    },
    routing::{
        limiter::RequestLimiter,
        table::{RemoteDatacenter, RoutingTable},
    },
};

/// Detours count as ended after this time without one.
pub(crate) const DETOURS_IDLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct EventDetector {
    /// The servers that the timeline last reported as unreachable.
    down: BTreeSet<ServerKey>,
    datacenters: BTreeMap<Datacenter, LastReported>,
    local_detours: DetourActivity,
}

#[derive(Debug, Default)]
struct LastReported {
    leader: Option<NodeName>,
    breaker_open: bool,
    detours: DetourActivity,
}

/// Detours to one datacenter.
#[derive(Debug, Default)]
struct DetourActivity {
    /// The total number of answered detours at the last check. Failed ones do not count, because
    /// servers also try detours to a datacenter that is lost for everyone.
    count: u64,
    /// When a check last found a new detour; `None` before the first detour, and after detours have
    /// ended.
    last_at: Option<Duration>,
}

impl EventDetector {
    /// Returns the new events about other datacenters. `seen` has this server's own observations.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        seen: &BTreeMap<ServerKey, Observation>,
        changes: &[HealthChange],
        table: &RoutingTable,
    ) -> Vec<TimelineNote> {
        let mut events = Vec::new();
        self.paths(seen, &mut events);
        changes.iter().for_each(|change| health_change(change, &mut events));
        self.datacenters.retain(|dc, _| table.remotes.contains_key(dc));
        for (dc, remote) in &table.remotes {
            let last = self.datacenters.entry(dc.clone()).or_default();
            last.leader(dc, remote, &mut events);
            last.limiters(now, dc, remote, &mut events);
        }
        events
    }

    /// Returns an event if requests started or stopped using other datacenters to reach the local
    /// leader.
    pub(crate) fn local_detours(
        &mut self,
        now: Duration,
        dc: &Datacenter,
        limiter: &RequestLimiter,
    ) -> Option<TimelineNote> {
        let text = self.local_detours.step(now, limiter.answered(), DetourActivity::LOCAL_TEXTS)?;
        Some(TimelineNote::new(dc, TimelineEventKind::Effect, text))
    }

    fn paths(&mut self, seen: &BTreeMap<ServerKey, Observation>, events: &mut Vec<TimelineNote>) {
        self.down.retain(|key| seen.contains_key(key));
        for ((dc, name), seen) in seen {
            let key = (dc.clone(), name.clone());
            let kind = TimelineEventKind::Observation;
            events.push(match seen.path {
                PathStatus::Down if seen.age >= DOWN_MIN && self.down.insert(key.clone()) => {
                    let why = if seen.reason.is_empty() { "no path" } else { &seen.reason };
                    TimelineNote::with_reason(dc, kind, format!("{name} is unreachable"), why)
                }
                PathStatus::Up if self.down.remove(&key) => {
                    TimelineNote::new(dc, kind, format!("{name} is reachable again"))
                }
                PathStatus::Down | PathStatus::Up | PathStatus::Unknown => continue,
            });
        }
    }
}

impl LastReported {
    fn leader(
        &mut self,
        dc: &Datacenter,
        remote: &RemoteDatacenter,
        events: &mut Vec<TimelineNote>,
    ) {
        let Some((name, term)) = leader(remote) else { return };
        if self.leader.as_ref() != Some(name) {
            self.leader = Some(name.clone());
            let text = format!("{name} is the leader in term {term}");
            events.push(TimelineNote::new(dc, TimelineEventKind::Observation, text));
        }
    }

    fn limiters(
        &mut self,
        now: Duration,
        dc: &Datacenter,
        RemoteDatacenter { limiters, verdict, .. }: &RemoteDatacenter,
        events: &mut Vec<TimelineNote>,
    ) {
        let is_open = limiters.direct.is_open();
        if std::mem::replace(&mut self.breaker_open, is_open) != is_open {
            let text = if is_open {
                "the circuit breaker opened after repeated failures: most requests are rejected"
            } else {
                "the circuit breaker closed: requests are accepted again"
            };
            events.push(TimelineNote::new(dc, TimelineEventKind::Effect, text));
        }
        let texts = if verdict.health.accepts_requests() {
            DetourActivity::REMOTE_TEXTS
        } else {
            DetourActivity::UNREACHABLE_TEXTS
        };
        if let Some(text) = self.detours.step(now, limiters.detours.answered(), texts) {
            events.push(TimelineNote::new(dc, TimelineEventKind::Effect, text));
        }
    }
}

impl DetourActivity {
    const REMOTE_TEXTS: [&str; 2] =
        ["requests are sent through other datacenters", "requests are sent directly again"];
    const UNREACHABLE_TEXTS: [&str; 2] =
        [Self::REMOTE_TEXTS[0], "requests are no longer sent through other datacenters"];
    const LOCAL_TEXTS: [&str; 2] = [
        "requests to the local leader are sent through other datacenters",
        "requests reach the local leader directly again",
    ];

    /// Updates the number of detours. Returns the first text when they start, the second when they
    /// have ended.
    fn step(
        &mut self,
        now: Duration,
        count: u64,
        [started, ended]: [&'static str; 2],
    ) -> Option<&'static str> {
        if std::mem::replace(&mut self.count, count) != count {
            return self.last_at.replace(now).is_none().then_some(started);
        }
        let is_over = now.saturating_sub(self.last_at?) >= DETOURS_IDLE_TIME;
        is_over.then(|| {
            self.last_at = None;
            ended
        })
    }
}

/// Returns the server that reports to be the leader of its datacenter, and its term; if there are
/// several, the one with the latest term.
pub(crate) fn leader(remote: &RemoteDatacenter) -> Option<(&NodeName, u64)> {
    let leaders = remote.servers.iter().filter_map(|server| {
        let heartbeat = server.heartbeat.as_ref().filter(|heartbeat| heartbeat.is_leader)?;
        Some((&server.name, heartbeat.term))
    });
    leaders.max_by_key(|(_, term)| *term)
}

fn health_change(change: &HealthChange, events: &mut Vec<TimelineNote>) {
    let HealthChange { dc, before, lasted, verdict } = change;
    let after = verdict.health;
    let evidence = &verdict.evidence;
    let is_recovery = after == DatacenterHealth::Healthy && before.is_unhealthy();
    let title = format!("{before} -> {after}");
    let mut note = if is_recovery {
        let text = format!("{title} after {:.1}s: {evidence}", lasted.as_secs_f64());
        TimelineNote::new(dc, TimelineEventKind::Recovery, text)
    } else {
        TimelineNote::new(dc, TimelineEventKind::Verdict, format!("{title}: {evidence}"))
    };
    note.facts = EventFacts { title, health: Some(after.as_str().into()), moved_from: None };
    events.push(note);

    let text = match (before.accepts_requests(), after.accepts_requests()) {
        (true, false) => "requests are no longer sent there",
        (false, true) => "requests are sent there again",
        (true, true) | (false, false) => return,
    };
    events.push(TimelineNote::new(dc, TimelineEventKind::Effect, text));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::limiter::DatacenterLimiters;
    use crate::{
        health::HealthVerdict,
        protocol::heartbeat::Heartbeat,
        routing::{
            activity::RequestActivity,
            breaker::{CallOutcome, FAILURES_MAX},
            ranking::ServerReachability,
        },
    };

    const SECOND: Duration = Duration::from_secs(1);

    fn dc2() -> Datacenter {
        "dc2".parse().unwrap()
    }

    fn texts(events: &[TimelineNote]) -> Vec<String> {
        events.iter().map(|event| format!("{}: {}", event.kind.as_str(), event.text)).collect()
    }

    fn seen(path: PathStatus, reason: &str) -> BTreeMap<ServerKey, Observation> {
        let seen =
            Observation { path, age: SECOND, reason: reason.to_owned(), ..Observation::UNKNOWN };
        BTreeMap::from([((dc2(), "b1".parse().unwrap()), seen)])
    }

    fn change(before: DatacenterHealth, after: DatacenterHealth) -> HealthChange {
        let verdict =
            HealthVerdict { health: after, since: SECOND * 9, evidence: "because".to_owned() };
        HealthChange { dc: dc2(), before, lasted: SECOND * 8, verdict }
    }

    /// Returns a table with one datacenter, whose servers report to be leaders in these terms.
    fn table(limiters: &DatacenterLimiters, leaders: &[(&str, u64)]) -> RoutingTable {
        let verdict = change(DatacenterHealth::Lost, DatacenterHealth::Healthy).verdict;
        let server = |(name, term): &(&str, u64)| crate::routing::table::RemoteServer {
            dc: dc2(),
            name: name.parse().unwrap(),
            addr: "127.0.0.1:1".parse().unwrap(),
            rtt: None,
            heartbeat: Some(Heartbeat { is_leader: true, term: *term, ..Heartbeat::default() }),
            reachability: tokio::sync::watch::channel(ServerReachability::Live).1,
            reason: String::new(),
            activity: RequestActivity::new(std::sync::Arc::default()),
        };
        let servers = leaders.iter().map(server).collect();
        let remote = RemoteDatacenter { verdict, servers, limiters: limiters.clone() };
        RoutingTable { remotes: BTreeMap::from([(dc2(), remote)]), ..RoutingTable::default() }
    }

    #[test]
    fn lost_and_restored_path_are_reported_once() {
        let mut detector = EventDetector::default();
        let mut step = |path, reason| {
            texts(&detector.step(SECOND, &seen(path, reason), &[], &RoutingTable::default()))
        };
        assert_eq!(step(PathStatus::Up, ""), [""; 0]);
        let down = ["observation: b1 is unreachable: no packet for 1.9s"];
        assert_eq!(step(PathStatus::Down, "no packet for 1.9s"), down);
        assert_eq!(step(PathStatus::Down, "another reason"), [""; 0]);
        assert_eq!(step(PathStatus::Up, ""), ["observation: b1 is reachable again"]);
        assert_eq!(step(PathStatus::Up, ""), [""; 0]);
    }

    #[test]
    fn replaced_connection_is_not_reported() {
        let mut detector = EventDetector::default();
        let mut seen = seen(PathStatus::Down, "");
        seen.values_mut().for_each(|seen| seen.age = DOWN_MIN / 2);
        assert_eq!(detector.step(SECOND, &seen, &[], &RoutingTable::default()), []);
    }

    #[test]
    fn health_change_is_reported_with_evidence_effect_and_duration() {
        let mut detector = EventDetector::default();
        let mut step = |before, after| {
            let changes = [change(before, after)];
            texts(&detector.step(SECOND, &BTreeMap::new(), &changes, &RoutingTable::default()))
        };
        let lost =
            ["verdict: healthy -> lost: because", "effect: requests are no longer sent there"];
        assert_eq!(step(DatacenterHealth::Healthy, DatacenterHealth::Lost), lost);
        let back = [
            "recovery: lost -> healthy after 8.0s: because",
            "effect: requests are sent there again",
        ];
        assert_eq!(step(DatacenterHealth::Lost, DatacenterHealth::Healthy), back);
        let unseen = DatacenterHealth::Degraded(crate::health::Degradation::Unseen);
        assert_eq!(
            step(unseen, DatacenterHealth::Healthy),
            ["verdict: unseen -> healthy: because"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn breaker_changes_are_reported() {
        let mut detector = EventDetector::default();
        let limiters = DatacenterLimiters::default();
        let mut step =
            || texts(&detector.step(SECOND, &BTreeMap::new(), &[], &table(&limiters, &[])));
        assert_eq!(step(), [""; 0]);
        for _ in 0..FAILURES_MAX {
            limiters.direct.acquire().unwrap().finish(CallOutcome::Failed);
        }
        assert!(step()[0].starts_with("effect: the circuit breaker opened"));
        assert_eq!(step(), [""; 0]);
        limiters.reset();
        assert!(step()[0].starts_with("effect: the circuit breaker closed"));
    }

    #[tokio::test(start_paused = true)]
    async fn start_and_end_of_detours_are_reported() {
        let mut detector = EventDetector::default();
        let limiters = DatacenterLimiters::default();
        let mut step = |at: u64| {
            let now = SECOND * at as u32;
            texts(&detector.step(now, &BTreeMap::new(), &[], &table(&limiters, &[])))
        };
        limiters.detours.acquire().unwrap().finish(CallOutcome::Failed);
        assert_eq!(step(0), [""; 0], "a detour that has not reached the datacenter");
        limiters.detours.acquire().unwrap().finish(CallOutcome::Answered);
        assert!(step(1)[0].starts_with("effect: requests are sent through other datacenters"));
        limiters.detours.acquire().unwrap().finish(CallOutcome::Answered);
        assert_eq!(step(8), [""; 0]);
        assert_eq!(step(17), [""; 0]);
        assert!(step(18)[0].starts_with("effect: requests are sent directly again"));
        assert_eq!(step(99), [""; 0]);
    }

    #[test]
    fn new_leader_of_latest_term_is_reported() {
        let mut detector = EventDetector::default();
        let limiters = DatacenterLimiters::default();
        let mut step = |leaders: &[(&str, u64)]| {
            texts(&detector.step(SECOND, &BTreeMap::new(), &[], &table(&limiters, leaders)))
        };
        assert_eq!(step(&[("b1", 3)]), ["observation: b1 is the leader in term 3"]);
        assert_eq!(step(&[]), [""; 0]);
        assert_eq!(step(&[("b1", 3)]), [""; 0]);
        assert_eq!(step(&[("b1", 3), ("b2", 4)]), ["observation: b2 is the leader in term 4"]);
    }
}
