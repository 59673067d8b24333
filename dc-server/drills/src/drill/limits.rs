//! The limits that apply to every drill. Functions of the history.
//!
//! A limit that depends on speed is inconclusive if other work on the machine explains all its violations. Nothing excuses a lost
//! write, a wrong answer or a second holder of a lock.

mod callers;
pub(crate) mod forecasts;
mod locks;
mod movement;
pub(super) mod proxies;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use answers::status::Health;
use topology::{Datacenter, NodeRole};

use crate::{
    drill::{
        audit::WriteAudit,
        history::{
            AffectedTargets, DrillHistory, ExpectationResult, FinalState, HealthObservation,
            LookupResult, OBSERVATION_FACTOR, OperationKind, OperationOutcome, ProcessFindings,
            RecordedOperation, ServiceLookup,
        },
        script::{RECOVERY_FIGURE, StateDescription},
    },
    report::{LimitResult, Measurement},
};

/// Maximum time until a request to a lost datacenter fails, before the loss is detected, on an idle
/// machine.
const ERROR_BEFORE_DETECTION: Duration = Duration::from_secs(2);

/// 99 % of the requests to a lost datacenter fail within this time after the loss is detected,
/// because no other server is involved.
const ERROR_AFTER_DETECTION: Duration = Duration::from_millis(50);

/// On a busy machine, the limit is this multiple of the time of other responses that involve no
/// other server. These are far more numerous, so their percentile is more stable.
const BUSY_FACTOR: u32 = 2;

/// How long lookups may return an instance that is down. Its agent notices within seconds; gossip
/// takes about ten seconds to detect the loss of the agent.
const DEAD_INSTANCE_MAX: Duration = Duration::from_secs(15);

/// The name of a limit, and the words for its failure.
type Wording<'a> = [&'a str; 2];

/// When a limit was violated, and how.
type Violation = (Range<Duration>, String);

/// Evaluates the limits of the clients, which are common to all drills.
pub fn evaluate(history: &DrillHistory, audit: &WriteAudit) -> Vec<LimitResult> {
    let mut results = callers::evaluate(history);
    // Failures can be attributed only if the faults are known.
    let is_known = !history.faults.is_empty();
    if is_known {
        results.extend(lost_requests(history));
        results.push(no_unaffected_failures(history));
    }
    if is_known && history.datacenters.len() > 1 {
        results.push(no_false_loss(history));
    }
    results.push(no_missing_answers(history));
    if !history.lookups.is_empty() {
        results.push(no_failed_lookups(history));
        results.extend(movement::evaluate(history));
    }
    if !history.lookups.is_empty() && is_known {
        results.push(no_dead_instances(history));
    }
    results.extend(forecasts::evaluate(history));
    results.extend(proxies::evaluate(history));
    results.extend(write_limits(history, audit));
    results.extend(locks::evaluate(history));
    results.extend(locks::no_errors_for_holders(history));
    results.extend(final_state_limits(history, audit));
    results
}

pub(crate) fn format_seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

pub(super) fn expectation(history: &DrillHistory, expectation: &ExpectationResult) -> LimitResult {
    let ExpectationResult { state, since, limit, met_at, missing } = expectation;
    let StateDescription { what, failure, figure, is_about_causeway } = state;
    let time = met_at.map_or(*limit * OBSERVATION_FACTOR, |met| met.saturating_sub(*since));
    let found = match met_at {
        Some(_) => Measurement::of(time <= *limit, format!("after {}", format_seconds(time))),
        None => Measurement::Beyond(format!("gave up after {}: {missing}", format_seconds(time))),
    };
    let cause = history.load.explain(*since..*since + time, time.saturating_sub(*limit));
    let result = LimitResult::new(what, format!("within {}", format_seconds(*limit)), found);
    LimitResult {
        headline: ["failover_seconds", RECOVERY_FIGURE].contains(figure),
        is_about_causeway: *is_about_causeway,
        ..result.failing_as(failure).excused_by(cause)
    }
}

/// Returns a limit of zero failures among `count` requests. Each of the `failed` requests violates it.
fn no_failures<'a>(
    history: &DrillHistory,
    wording: Wording<'_>,
    failed: impl Iterator<Item = &'a RecordedOperation>,
    count: usize,
) -> LimitResult {
    let violations = failed.map(|op| (op.start..op.end, describe(history, op)));
    none_in_time(history, wording, violations.collect(), count)
}

fn describe(history: &DrillHistory, operation: &RecordedOperation) -> String {
    let RecordedOperation { via, to, kind, start, outcome, .. } = operation;
    let at = history.seconds_since_fault(*start);
    format!("{kind:?} via {} to {to} at {at:.1} s: {outcome:?}", via.label)
}

/// Returns a limit of zero occurrences in a check that always runs. The result quotes the first one.
fn zero_limit([what, failure]: Wording<'_>, found: &[String]) -> LimitResult {
    let measured = format!("{}{}", found.len(), quote_first(found));
    LimitResult::new(what, "0", Measurement::of(found.is_empty(), measured)).failing_as(failure)
}

/// Returns a limit of zero occurrences among `count` requests. Without a request, it is not tested.
fn none_of([what, failure]: Wording<'_>, found: &[String], count: usize) -> LimitResult {
    LimitResult::new(what, "0", count_among(found.len(), count, &quote_first(found)))
        .failing_as(failure)
}

/// Like [`none_of`], for a limit that depends on speed. A violation during the warm-up does not count if other work on the
/// machine explains it. The result prefers to quote a violation that has no such explanation.
fn none_in_time(
    history: &DrillHistory,
    wording: Wording<'_>,
    found: Vec<Violation>,
    count: usize,
) -> LimitResult {
    let explained = found.into_iter().filter_map(|(period, text)| {
        let is_early = period.end < history.measured_from;
        let cause = history.load.explain(period, Duration::ZERO);
        (!is_early || cause.is_none()).then_some((cause, text))
    });
    let mut explained = Vec::from_iter(explained);
    explained.sort_by_key(|(cause, _)| cause.is_some());
    let (causes, found): (Vec<_>, Vec<_>) = explained.into_iter().unzip();
    none_of(wording, &found, count).excused_by(causes.into_iter().next().flatten())
}

fn count_among(found: usize, count: usize, details: &str) -> Measurement {
    match (found, count) {
        (0, 0) => Measurement::Missing("the clients recorded nothing to check".to_owned()),
        _ => Measurement::of(found == 0, format!("{found} of {count}{details}")),
    }
}

fn quote_first(found: &[String]) -> String {
    found.first().map(|first| format!("; first: {first}")).unwrap_or_default()
}

/// Limits for the time until requests to a lost datacenter fail, before and after the receiving
/// server detected the loss.
fn lost_requests(history: &DrillHistory) -> Vec<LimitResult> {
    let mut before = Vec::new();
    let mut after = Vec::new();
    for operation in &history.operations {
        let RecordedOperation { via, to, start, end, .. } = operation;
        let fault = history.faults.iter().find(|fault| {
            let AffectedTargets { lost, cut_links, is_lossy, .. } = &fault.affected;
            let cleared_at = fault.cleared_at.unwrap_or(history.ended);
            let is_lost = lost.contains(to) && !lost.contains(&via.dc);
            let is_cut = cut_links.contains(&(via.dc.clone(), to.clone()))
                && !is_lossy
                && !waits_behind_detour(history, operation);
            (is_lost || is_cut) && *start >= fault.injected_at && *end <= cleared_at
        });
        // A fault in the caller's own datacenter delays its requests as well.
        let is_caller_affected = history.faults.iter().any(|it| it.affects(&via.dc, *start, *end));
        if fault.is_none() || is_caller_affected {
            continue;
        }
        if was_marked_lost(history, operation) && !had_detour(history, operation) {
            after.push(operation);
        } else if !operation.succeeded() {
            before.push(operation);
        }
    }
    let at_once = fast_error_limit(history);
    let undetected = ERROR_BEFORE_DETECTION + (at_once - ERROR_AFTER_DETECTION);
    let before = error_time(history, "before", &before, 100, undetected);
    let after = error_time(history, "after", &after, 99, at_once);
    before.into_iter().chain(after).collect()
}

/// Returns the limit for the time in which `percent` of these requests to a lost datacenter fail. There may be no such
/// requests: a fault may be detected before any request fails, or end before it is detected.
fn error_time(
    history: &DrillHistory,
    phase: &str,
    operations: &[&RecordedOperation],
    percent: usize,
    limit: Duration,
) -> Option<LimitResult> {
    let slowest = operations.iter().max_by_key(|op| op.duration())?;
    let duration = percentile(operations.iter().map(|op| op.duration()).collect(), percent);
    let mut measured =
        format!("{:.1} ms, of {}", duration.as_secs_f64() * 1000.0, operations.len());
    if duration > limit {
        measured += &format!("; slowest: {}", describe(history, slowest));
    }

    let what = format!("requests to a lost datacenter fail, {phase} the loss is detected");
    let bound = match percent {
        100 => format!("all within {}", format_seconds(limit)),
        _ => format!("{percent} % within {} ms", limit.as_millis()),
    };
    let result = LimitResult::new(what, bound, Measurement::of(duration <= limit, measured));
    let cause = explain_slow(history, operations, percent, limit);
    Some(result.failing_as("requests to a lost datacenter took too long to fail").excused_by(cause))
}

/// Returns the cause if this percentage of the requests would have met the limit without other work on the machine.
fn explain_slow(
    history: &DrillHistory,
    operations: &[&RecordedOperation],
    percent: usize,
    limit: Duration,
) -> Option<String> {
    let slow = operations.iter().filter(|op| op.duration() > limit);
    let causes = slow.map(|op| history.load.explain(op.start..op.end, op.duration() - limit));
    let causes = Vec::from_iter(causes);

    let unexplained = causes.iter().filter(|cause| cause.is_none()).count();
    let would_be_met = unexplained * 100 <= operations.len() * (100 - percent);
    causes.into_iter().flatten().next().filter(|_| would_be_met)
}

/// Returns the limit for 99 % of the responses that involve no other server.
fn fast_error_limit(history: &DrillHistory) -> Duration {
    let is_local = |op: &&RecordedOperation| {
        op.kind == OperationKind::ReadStale && op.via.dc == op.to && op.succeeded()
    };
    let times = history.operations.iter().filter(is_local).map(RecordedOperation::duration);
    (percentile(times.collect(), 99) * BUSY_FACTOR).max(ERROR_AFTER_DETECTION)
}

/// Whether the agent considered the datacenter lost during the whole request. A datacenter whose
/// link flaps is not lost in between. A client agent may use any server, so all servers must agree.
fn was_marked_lost(history: &DrillHistory, operation: &RecordedOperation) -> bool {
    let RecordedOperation { via, to, start, end, .. } = operation;
    let mut latest: BTreeMap<&str, &HealthObservation> = BTreeMap::new();
    let observations = history.observations.iter().filter(|it| it.by == via.dc && it.of == *to);
    for observation in observations.filter(|observation| observation.at <= *end) {
        let known = latest.entry(&observation.server).or_insert(observation);
        if observation.at >= known.at {
            *known = observation;
        }
    }
    let is_lost = |observation: &&HealthObservation| {
        observation.health == Health::Lost && observation.at <= *start
    };
    match via.role {
        NodeRole::Server => latest.get(via.label.as_str()).is_some_and(is_lost),
        NodeRole::Client => !latest.is_empty() && latest.values().all(is_lost),
    }
}

/// Whether a third datacenter, which the caller's one reached, had not marked the target as lost. The
/// request is then sent through that one.
fn had_detour(history: &DrillHistory, operation: &RecordedOperation) -> bool {
    let RecordedOperation { via, to, start, .. } = operation;
    let reaches = |by: &Datacenter, of: &Datacenter| {
        let all = history.observations.iter().filter(|it| it.by == *by && it.of == *of);
        let latest = all.filter(|it| it.at <= *start).max_by_key(|it| it.at);
        latest.is_some_and(|it| it.health != Health::Lost)
    };
    let mut others = history.datacenters.iter().filter(|dc| **dc != via.dc && *dc != to);
    others.any(|dc| reaches(&via.dc, dc) && reaches(dc, to))
}

/// Whether a detour leads to a datacenter that has a fault of its own. It is not lost, and requests wait
/// for its leader like any others.
fn waits_behind_detour(history: &DrillHistory, operation: &RecordedOperation) -> bool {
    let RecordedOperation { to, start, end, .. } = operation;
    history.faults.iter().any(|it| it.affects(to, *start, *end)) && had_detour(history, operation)
}

/// Returns the nearest-rank percentile; zero if there are no durations.
pub(super) fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    let nth = (times.len() * percent).div_ceil(100).max(1) - 1;
    times.get(nth).copied().unwrap_or_default()
}

fn no_unaffected_failures(history: &DrillHistory) -> LimitResult {
    let failed = history.operations.iter().filter(|op| {
        let is_wrong = matches!(op.outcome, OperationOutcome::WrongAnswer(_));
        !op.succeeded()
            && !is_wrong
            && !history.faults.iter().any(|fault| fault.explains_failure(op))
    });
    let wording =
        ["no requests to unaffected targets fail", "requests to unaffected targets failed"];
    no_failures(history, wording, failed, history.operations.len())
}

fn no_missing_answers(history: &DrillHistory) -> LimitResult {
    let answerable = history.answerable_operations();
    let unanswered = answerable.filter(|op| matches!(op.outcome, OperationOutcome::NoAnswer(_)));
    let wording = ["no request remains unanswered", "requests got no response"];
    no_failures(history, wording, unanswered, history.operations.len())
}

/// Names a lookup in a violation, after its service or an instance that it has returned.
fn describe_lookup(history: &DrillHistory, subject: &str, lookup: &ServiceLookup) -> String {
    let at = history.seconds_since_fault(lookup.start);
    format!("{subject} over {} via {} at {at:.1} s", lookup.method, lookup.via.label)
}

fn no_failed_lookups(history: &DrillHistory) -> LimitResult {
    let failed = history.answerable_lookups().filter_map(|it| {
        let details = match &it.result {
            LookupResult::Instances { .. } => return None,
            _ if history.was_unreachable(&it.service, &it.via.dc, it.start..it.end) => return None,
            LookupResult::NoInstances => "no instances",
            LookupResult::Failed(reason) => reason,
        };
        let lookup = describe_lookup(history, &it.service, it);
        Some((it.start..it.end, format!("{lookup}: {details}")))
    });
    let wording = ["no service lookup fails", "service lookups failed"];
    none_in_time(history, wording, failed.collect(), history.answerable_lookups().count())
}

fn no_dead_instances(history: &DrillHistory) -> LimitResult {
    let mut found = Vec::new();
    for lookup in history.answerable_lookups() {
        let LookupResult::Instances { labels, .. } = &lookup.result else { continue };
        // Without a reachable instance, callers get the last known ones as the last resort.
        if history.was_unreachable(&lookup.service, &lookup.via.dc, lookup.start..lookup.end) {
            continue;
        }
        let is_dead = |label: &&std::sync::Arc<str>| {
            history.faults.iter().any(|fault| {
                let cleared_at = fault.cleared_at.unwrap_or(Duration::MAX);
                let dead = fault.affected.unresponsive.contains(&***label);
                dead && lookup.start > fault.injected_at + DEAD_INSTANCE_MAX
                    && lookup.end < cleared_at
            })
        };
        if let Some(dead) = labels.iter().find(is_dead) {
            found.push((lookup.start..lookup.end, describe_lookup(history, dead, lookup)));
        }
    }
    let time = format_seconds(DEAD_INSTANCE_MAX);
    let what = format!("no lookup returns an instance that has been down for {time}");
    let wording = [&what, "lookups returned an instance that was down"];
    none_in_time(history, wording, found, history.answerable_lookups().count())
}

fn no_false_loss(history: &DrillHistory) -> LimitResult {
    let lost = history.observations.iter().filter(|observation| observation.health == Health::Lost);
    let unfounded = lost.filter(|observation| {
        !history.faults.iter().any(|fault| {
            fault.explains_loss(&observation.by, &observation.of, observation.at)
                || fault.isolates(&observation.server, observation.at)
        })
    });
    let details = unfounded.map(|HealthObservation { at, server, of, .. }| {
        let seconds = history.seconds_since_fault(*at);
        (*at..*at, format!("{of} according to {server} at {seconds:.1} s"))
    });
    let wording =
        ["no reachable datacenter is marked as lost", "a reachable datacenter was marked as lost"];
    none_in_time(history, wording, details.collect(), history.observations.len())
}

fn write_limits(history: &DrillHistory, audit: &WriteAudit) -> [LimitResult; 3] {
    let stored = |[what, failure]: Wording<'_>, found: usize| match audit.unreadable.as_slice() {
        [_, ..] if found == 0 => {
            let found =
                Measurement::Missing(format!("could not read {}", audit.unreadable.join(", ")));
            LimitResult::new(what, "0", found).excused_by(history.explain_end())
        }
        _ => LimitResult::new(what, "0", count_among(found, audit.acknowledged, ""))
            .failing_as(failure),
    };
    let shared = count_among(audit.not_linearizable, audit.shared_keys, "");
    [
        stored(["no acknowledged write is lost", "acknowledged writes were lost"], audit.lost)
            .as_headline(),
        stored(["no write is applied twice", "writes were applied twice"], audit.duplicated),
        LimitResult::new("no key violates linearizability", "0", shared)
            .failing_as("keys violate linearizability"),
    ]
}

fn final_state_limits(history: &DrillHistory, audit: &WriteAudit) -> Vec<LimitResult> {
    let FinalState { missing_config_entries, unfollowed_primary, processes, .. } =
        &history.final_state;
    // The drill only waits for some seconds until these states are reached.
    let catalog = [
        "the catalog matches the agents' registrations",
        "the catalog differs from the agents' registrations",
    ];
    let updates =
        ["no blocking query misses the last change", "blocking queries missed the last change"];
    let primary = [
        "all datacenters follow the promoted primary",
        "datacenters do not follow the promoted primary",
    ];
    let data = [
        "all servers of a datacenter have the same data at the end",
        "servers of a datacenter have different data",
    ];
    let converged = [
        Some(none_of(catalog, &audit.catalog_mismatches, audit.registrations)),
        Some(zero_limit(updates, &history.missed_updates)),
        unfollowed_primary.as_ref().map(|others| zero_limit(primary, others)),
        processes.as_ref().map(|processes| zero_limit(data, &processes.diverged)),
    ];
    let excuse = |limit: LimitResult| limit.excused_by(history.explain_end());
    let mut results = Vec::from_iter(converged.into_iter().flatten().map(excuse));

    if let Some(missing) = missing_config_entries {
        let entries = ["no configuration entry is lost", "configuration entries were lost"];
        results.push(zero_limit(entries, missing));
    }
    if let Some(ProcessFindings { crashed, grown, .. }) = processes {
        let exits = ["no process exits unexpectedly", "processes exited unexpectedly"];
        let leaks =
            ["no process leaks memory or open files", "processes leak memory or open files"];
        results.extend([zero_limit(exits, crashed), zero_limit(leaks, grown)]);
    }
    results
}

#[cfg(test)]
mod tests;
