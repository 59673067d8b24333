//! Tells operators how the lookups of services have moved: in the log, the timeline and the metrics.
//!
//! The leader reports the lookups of each service and scope that has a stored ceiling, or whose healthy instances are held
//! back, or keep lookups for which no other target has room. Drains report their own steps.

use std::collections::{BTreeMap, BTreeSet};

use answers::forecast::Reason;
use host::blocking::in_place;
use state::{catalog::FoldedKey, failovers::FailoverTable, sizes::LookupScope};
use tokio::task::coop::consume_budget;
use topology::Datacenter;
use tracing::info;
use wan_federation::health::timeline::{EventFacts, EventSummary, TimelineEventKind, TimelineNote};

use crate::{
    failover::{
        Failover,
        decision::{Decision, decide, shares::percent},
        facts::{
            scope::{self, is_slow},
            target::FailoverTarget,
            view::FederationView,
        },
        returns::changes::RecordChanges,
    },
    metrics::FailoverMetrics,
};

/// Maximum number of services that get their own timeline events and log lines in one check. The loss of a
/// datacenter may move thousands, which would displace all other events. Further services share one event for
/// each reason.
const EVENTS_MAX: usize = 20;

/// The reasons that the gauge of moved lookups reports, each with its value of the label `reason`.
const METRIC_REASONS: [(Reason, &str); 8] = [
    (Reason::TooFewHealthy, "too-few-healthy"),
    (Reason::Unreachable, "unreachable"),
    (Reason::Unconfirmed, "unconfirmed"),
    (Reason::Degraded, "degraded"),
    (Reason::PathFails, "path-fails"),
    (Reason::Errors, "errors"),
    (Reason::Waiting, "waiting"),
    (Reason::Drained, "drained"),
];

pub(crate) struct MoveReporter {
    /// The last reports about each service, by the description of the scope.
    moves: BTreeMap<FoldedKey, BTreeMap<String, Move>>,
    metrics: FailoverMetrics,
}

/// Where the lookups of a service go, as last told to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Move {
    /// The description of the scope; empty for the whole service.
    scope: String,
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
    pub(crate) fn new() -> Self {
        let reporter = Self { moves: BTreeMap::new(), metrics: FailoverMetrics::resolve() };
        reporter.count_records(&FailoverTable::default());
        reporter.set_gauges();
        reporter
    }

    pub(crate) fn count_records(&self, table: &FailoverTable) {
        let limited = table.all().filter(|(_, record)| record.unchecked_target.is_some()).count();
        self.metrics
            .services
            .set(table.all().filter(|(_, record)| record.is_failover()).count() as f64);
        self.metrics.limited.set(limited as f64);
    }

    /// Forgets all reports and resets their gauges. Only the leader reports moves, so other servers call
    /// this.
    pub(crate) fn forget(&mut self) {
        if !std::mem::take(&mut self.moves).is_empty() {
            self.set_gauges();
        }
    }

    /// Logs the moves of the `checked` services whose percentage or answer differs from their last report, and adds them
    /// to the timeline. `written` has just changed the records that `before` shows. A service without an earlier report is
    /// only announced if its records were written, so that a new leader does not repeat the events of its predecessor.
    pub(crate) async fn report(
        &mut self,
        failover: &Failover,
        before: &FederationView,
        checked: BTreeSet<FoldedKey>,
        written: &RecordChanges,
    ) {
        if checked.is_empty() {
            return;
        }

        let view = failover.view();
        let resized = written.sizes.iter().map(|(service, _)| service);
        let written = BTreeSet::from_iter(
            written.failovers.iter().map(|(service, _)| service).chain(resized),
        );

        let mut events = Vec::new();
        for service in checked {
            consume_budget().await;
            let is_written = written.contains(&service);
            if is_written || self.moves.contains_key(&service) || view.failover(&service).is_some()
            {
                let moves = self.update(before, &view, &service, is_written);
                events.extend(moves.into_iter().map(|moved| (service.clone(), moved)));
            }
        }

        for (service, moved) in events.iter().take(EVENTS_MAX) {
            info!("lookups of {service} {moved}");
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
    }

    /// Decides the lookups of a service and its scopes, and returns the moves to announce.
    fn update(
        &mut self,
        before: &FederationView,
        view: &FederationView,
        service: &FoldedKey,
        is_written: bool,
    ) -> Vec<Move> {
        let mut reported = self.moves.remove(service).unwrap_or_default();
        let scopes = view.sizes(service).into_iter().flat_map(|sizes| &sizes.scopes);
        let mut announced = Vec::new();
        for scope in [&LookupScope::default()].into_iter().chain(scopes) {
            let decision = || decide(view, &scope::subject(service, scope));
            let decision = if is_slow(scope) { in_place(decision) } else { decision() };
            let Ok(Some(decision)) = decision else { continue };
            let mut now = Move::of(view, scope::describe(scope), &decision);

            let is_followed = is_unusual(&decision) || has_record(view, service, &now.scope);
            let is_news = match reported.remove(&now.scope) {
                Some(last) => last.percent != now.percent || last.answer != now.answer,
                None if is_written
                    && now.scope.is_empty()
                    && is_first_instance(before, service, &decision) =>
                {
                    "are answered locally now: the service has its first instance here"
                        .clone_into(&mut now.answer);
                    true
                }
                None => is_written && (is_followed || has_record(before, service, &now.scope)),
            };

            announced.extend(is_news.then(|| now.clone()));
            if is_followed {
                self.moves.entry(service.clone()).or_default().insert(now.scope.clone(), now);
            }
        }

        // A scope that only moves with its whole service needs no event of its own.
        let whole = announced.first().filter(|moved| moved.scope.is_empty()).cloned();
        announced.retain(|moved| {
            moved.scope.is_empty()
                || whole.as_ref().is_none_or(|whole| whole.answer != moved.answer)
        });
        announced
    }

    fn set_gauges(&self) {
        for (reason, label) in METRIC_REASONS {
            let moves = self
                .moves
                .values()
                .flat_map(BTreeMap::values)
                .filter(|moved| moved.reason == reason);
            self.metrics
                .moved
                .with([label])
                .set(moves.map(|moved| moved.percent).max().unwrap_or(0));
        }
    }
}

/// Returns whether the record of a service has anything about the scope with this description.
fn has_record(view: &FederationView, service: &FoldedKey, scope: &str) -> bool {
    view.failover(service).is_some_and(|record| {
        let mut scopes = record.ceilings.iter().map(|stored| scope::scope_of(&stored.target));
        scopes.any(|other| other == scope) || (record.ceilings.is_empty() && scope.is_empty())
    })
}

/// Returns whether the requested instances are too few, although no ceiling may be stored: they have always been below the
/// minimum, or no other target has room for their lookups.
fn is_unusual(decision: &Decision) -> bool {
    let is_held_back =
        decision.reason == Reason::TooFewHealthy && decision.candidates[0].status.is_usable();
    is_held_back || decision.reason == Reason::WouldOverload
}

/// Returns whether a local instance that was registered as passing has just taken the lookups from other datacenters.
fn is_first_instance(before: &FederationView, service: &FoldedKey, decision: &Decision) -> bool {
    let requested = &decision.candidates[0];
    let is_local = decision.reason == Reason::Requested && requested.target.dc.is_none();
    is_local
        && before.sizes(service).is_some_and(|sizes| {
            sizes.get(&requested.name).is_none()
                && sizes.targets.iter().any(|(_, size)| size.instances > 0)
        })
}

impl Move {
    /// Returns the datacenters that have lost lookups.
    fn sources(&self) -> impl Iterator<Item = Datacenter> {
        self.causes.iter().filter(|_| self.percent > 0).map(|(dc, _)| dc.clone())
    }

    fn of(view: &FederationView, scope: String, decision: &Decision) -> Self {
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
        } else if decision.reason == Reason::WouldOverload && !decision.has_substitutes() {
            "stay although instances are missing: a move would overload other instances".to_owned()
        } else if !decision.has_substitutes() && decision.candidates[0].target.dc.is_none() {
            "are answered locally again".to_owned()
        } else {
            format!("are answered by {}", Vec::from_iter(decision.targets().map(name)).join(", "))
        };

        let causes = decision.limited.iter().map(|(at, ceiling)| {
            (decision.candidates[*at].target.datacenter(view).clone(), ceiling.reason())
        });
        Self {
            scope,
            percent: decision.moved,
            reason: decision.reason,
            answer,
            causes: causes.collect(),
        }
    }
}

impl std::fmt::Display for Move {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.scope.is_empty() {
            write!(f, "({}) ", self.scope)?;
        }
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
        let title = format!("lookups of {service} {}", moved.answer);
        notes.push(TimelineNote {
            summary,
            facts: EventFacts { title, health: None, moved_from: Some(moved.sources().collect()) },
            ..TimelineNote::new(home, TimelineEventKind::Effect, text)
        });
    }

    let mut by_reason: BTreeMap<Reason, Vec<(&str, &Move)>> = BTreeMap::new();
    for (service, moved) in shared {
        by_reason.entry(moved.reason).or_default().push((service, moved));
    }
    for (reason, moves) in by_reason {
        let names = Vec::from_iter(moves.iter().map(|(service, _)| *service));
        let highest = moves.iter().map(|(_, moved)| moved.percent).max().unwrap_or(0);
        let services = if names.len() == 1 { "service" } else { "services" };
        let what = match highest {
            0 if reason <= Reason::NotRegistered => "have returned".to_owned(),
            0 => format!("stay where they are: {reason}"),
            _ => format!("have moved by up to {highest} %: {reason}"),
        };
        let text = format!("lookups of {} more {services} {what}", names.len());
        let details = format!(" ({})", names.join(", "));
        let mut note = TimelineNote::with_details(home, TimelineEventKind::Effect, text, &details);
        note.facts.moved_from = Some(moves.iter().flat_map(|(_, moved)| moved.sources()).collect());
        notes.push(note);
    }
    notes
}

#[cfg(test)]
mod tests {
    use api::failover_policy::FailoverMode;

    use super::*;
    use crate::failover::{
        facts::subject::FailoverSubject,
        fixture::{TestFederation, dc},
    };

    #[test]
    fn every_service_is_in_an_event_with_the_size_and_the_reason_of_its_move() {
        let mut federation = TestFederation::new(2);
        federation.policy.as_mut().unwrap().mode = FailoverMode::ByCapacity;
        federation.policy.as_mut().unwrap().normal_sizes = [(dc(1), 10)].into();
        federation.register(1, "web", "a", 6, 4);
        federation.register(2, "web", "a", 10, 0);
        let view = federation.views().remove(0);
        let decision = decide(&view, &FailoverSubject::service(&"web".into())).unwrap().unwrap();
        let event =
            |number| (format!("s{number}").into(), Move::of(&view, String::new(), &decision));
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
