//! Tells operators how the lookups of services have moved: in the log, the timeline and the metrics.
//!
//! The leader reports the decisions for all services that have a record: a failover that it has
//! stored through Raft. Drains report their own steps.

use std::collections::{BTreeMap, BTreeSet};

use answers::forecast::Reason;
use api::rpc::RpcError;
use state::{catalog::FoldedKey, failovers::FailoverTable};
use tokio::task::coop::consume_budget;
use topology::Datacenter;
use tracing::info;
use wan_federation::health::timeline::{EventSummary, TimelineEventKind, TimelineNote};

use super::{
    Failover,
    decision::{Decision, decide},
    plan::FailoverTarget,
    shares::percent,
    subject::FailoverSubject,
    view::FederationView,
};
use crate::metrics::FailoverMetrics;

/// Maximum number of services that get their own timeline events and log lines in one check. The loss of a
/// datacenter may move thousands, which would displace all other events. Further services share one event for
/// each reason.
const EVENTS_MAX: usize = 20;

/// The reasons that the gauge of moved lookups reports, each with its value of the label `reason`.
const METRIC_REASONS: [(Reason, &str); 7] = [
    (Reason::TooFewHealthy, "too-few-healthy"),
    (Reason::Unreachable, "unreachable"),
    (Reason::Degraded, "degraded"),
    (Reason::PathFails, "path-fails"),
    (Reason::Errors, "errors"),
    (Reason::Waiting, "waiting"),
    (Reason::Drained, "drained"),
];

pub(super) struct MoveReporter {
    /// The last report about each service with a record.
    moves: BTreeMap<FoldedKey, Move>,
    metrics: FailoverMetrics,
}

/// Where the lookups of a service go, as last told to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Move {
    /// The percentage of the lookups that have left their usual targets.
    percent: u8,
    reason: Reason,
    /// How the lookups are answered, such as `are answered by web in dc2` or
    /// `find no healthy instance`.
    answer: String,
    /// The datacenters whose ceilings move lookups, and why.
    causes: Vec<(Datacenter, Reason)>,
}

impl MoveReporter {
    pub(super) fn new() -> Self {
        let reporter = Self { moves: BTreeMap::new(), metrics: FailoverMetrics::resolve() };
        reporter.count_records(&FailoverTable::default());
        reporter.set_gauges();
        reporter
    }

    pub(super) fn count_records(&self, table: &FailoverTable) {
        let limited = table.all().filter(|(_, record)| record.ignores_checks).count();
        self.metrics.services.set((table.all().count() - limited) as f64);
        self.metrics.limited.set(limited as f64);
    }

    /// Forgets all reports and resets their gauges. Only the leader reports moves, so other servers call
    /// this.
    pub(super) fn forget(&mut self) {
        if !std::mem::take(&mut self.moves).is_empty() {
            self.set_gauges();
        }
    }

    /// Logs the moves of the `checked` services whose percentage or answer differs from their last
    /// report, and adds them to the timeline. A service without an earlier report is only announced
    /// if its record was just `written`, so that a new leader does not repeat the events of its
    /// predecessor.
    pub(super) async fn report(
        &mut self,
        failover: &Failover,
        checked: BTreeSet<FoldedKey>,
        written: &BTreeSet<FoldedKey>,
    ) -> Result<(), RpcError> {
        if checked.is_empty() {
            return Ok(());
        }
        let view = failover.view();
        let mut events = Vec::new();
        for service in checked {
            consume_budget().await;
            let before = self.moves.remove(&service);
            let has_record = view.failover(&service).is_some();
            let is_followed = before.is_some() || written.contains(&service);
            if !is_followed && !has_record {
                continue;
            }
            let Some(decision) = decide(&view, &FailoverSubject::service(&service))? else {
                continue;
            };
            let now = Move::of(&view, &decision);
            if is_followed
                && before
                    .is_none_or(|last| last.percent != now.percent || last.answer != now.answer)
            {
                if events.len() < EVENTS_MAX {
                    info!("lookups of {service} {now}");
                }
                events.push((service.clone(), now.clone()));
            }
            if has_record {
                self.moves.insert(service, now);
            }
        }
        if events.len() > EVENTS_MAX {
            let services = events.len() - EVENTS_MAX;
            info!(services, "lookups of more services have moved: see `causeway failover status`");
        }
        self.set_gauges();
        if let Some(federation) = &failover.federation {
            for note in notes(view.home(), &events) {
                // Fails only when the server stops.
                let _stopped = federation.record(note).await;
            }
        }
        Ok(())
    }

    fn set_gauges(&self) {
        for (reason, label) in METRIC_REASONS {
            let moves = self.moves.values().filter(|it| it.reason == reason);
            self.metrics.moved.with([label]).set(moves.map(|it| it.percent).max().unwrap_or(0));
        }
    }
}

impl Move {
    fn of(view: &FederationView, decision: &Decision) -> Self {
        let name = |(target, share): (&FailoverTarget, f64)| match percent(share) {
            100 => target.name(view.home()).to_string(),
            share => format!("{} ({share} %)", target.name(view.home())),
        };
        let answer = if decision.ignores_checks() {
            "return instances with failing checks: health checks alone would have removed more than \
             failover.max_failing"
                .to_owned()
        } else if decision.answering(view, false).is_empty() {
            "find no healthy instance".to_owned()
        } else if !decision.has_substitutes() && decision.candidates[0].target.dc.is_none() {
            "are answered locally again".to_owned()
        } else {
            format!("are answered by {}", Vec::from_iter(decision.targets().map(name)).join(", "))
        };
        let causes = decision.limited.iter().map(|(at, ceiling)| {
            (decision.candidates[*at].target.datacenter(view).clone(), ceiling.reason())
        });
        Self { percent: decision.moved, reason: decision.reason, answer, causes: causes.collect() }
    }
}

impl std::fmt::Display for Move {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.answer)?;
        let causes = Vec::from_iter(self.causes.iter().map(|(dc, reason)| reason.about(dc)));
        if self.percent > 0 && !causes.is_empty() {
            write!(f, "; {} % have moved: {}", self.percent, causes.join(", "))?;
        }
        Ok(())
    }
}

/// Returns the events for the timeline: one for each of the first [`EVENTS_MAX`] services, and one for each
/// reason among the remaining services.
fn notes(home: &Datacenter, events: &[(FoldedKey, Move)]) -> Vec<TimelineNote> {
    let (own, shared) = events.split_at(events.len().min(EVENTS_MAX));
    let mut notes = Vec::new();
    for (service, moved) in own {
        let text = format!("lookups of {service} {moved}");
        let summary = "lookups of a service have moved".to_owned();
        let summary = Some(EventSummary { text: summary, service: Some(service.to_string()) });
        notes.push(TimelineNote {
            summary,
            ..TimelineNote::new(home, TimelineEventKind::Effect, text)
        });
    }
    let mut by_reason: BTreeMap<Reason, (u8, Vec<&str>)> = BTreeMap::new();
    for (service, moved) in shared {
        let (highest, names) = by_reason.entry(moved.reason).or_default();
        *highest = moved.percent.max(*highest);
        names.push(service);
    }
    for (reason, (highest, names)) in by_reason {
        let services = if names.len() == 1 { "service" } else { "services" };
        let what = match highest {
            0 if reason <= Reason::NotRegistered => "have returned".to_owned(),
            0 => format!("stay where they are: {reason}"),
            _ => format!("have moved by up to {highest} %: {reason}"),
        };
        let text = format!("lookups of {} more {services} {what}", names.len());
        let details = format!(" ({})", names.join(", "));
        notes.push(TimelineNote::with_details(home, TimelineEventKind::Effect, text, &details));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::fixture::{TestFederation, dc};

    #[test]
    fn every_service_is_in_an_event_with_the_size_and_the_reason_of_its_move() {
        let mut federation = TestFederation::new(2);
        federation.policy.as_mut().unwrap().by_capacity = true;
        federation.register(1, "web", "a", 6, 4);
        federation.register(2, "web", "a", 10, 0);
        let view = federation.views().remove(0);
        let decision = decide(&view, &FailoverSubject::service(&"web".into())).unwrap().unwrap();
        let event = |number| (format!("s{number}").into(), Move::of(&view, &decision));
        let notes = notes(&dc(1), &Vec::from_iter((0..EVENTS_MAX + 2).map(event)));
        assert_eq!(
            notes[0].text,
            "lookups of s0 are answered by web in dc1 (75 %), web in dc2 (25 %); 25 % have moved: \
             dc1 has too few healthy instances"
        );
        assert_eq!(
            notes[EVENTS_MAX].text,
            "lookups of 2 more services have moved by up to 25 %: a preferred datacenter has too few \
             healthy instances (s20, s21)"
        );
    }
}
