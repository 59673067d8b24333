//! The limits that apply to every drill. Functions of the history.

mod callers;
pub(crate) mod forecasts;
mod locks;
mod movement;
pub(super) mod proxies;

use std::{collections::BTreeMap, time::Duration};

use answers::status::Health;
use topology::{Datacenter, NodeRole};

use crate::{
    drill::{
        audit::WriteAudit,
        history::{
            AffectedTargets, DrillHistory, ExpectationResult, FinalState, HealthObservation,
            LookupResult, OperationKind, OperationOutcome, ProcessFindings, RECOVERY_FIGURE,
            RecordedOperation, ServiceLookup,
        },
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
    results.extend(write_limits(audit));
    results.extend(locks::evaluate(history));
    results.extend(locks::no_errors_for_holders(history));
    results.extend(final_state_limits(history, audit));
    results
}

pub(crate) fn format_seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

pub(super) fn expectation(expectation: &ExpectationResult) -> LimitResult {
    let ExpectationResult { what, figure, since, limit, met_at, missing } = expectation;
    let found = match met_at.map(|met| met.saturating_sub(*since)) {
        Some(time) => Measurement::of(time <= *limit, format!("after {}", format_seconds(time))),
        None => Measurement::Beyond(format!("not in time: {missing}")),
    };
    let headline = ["failover_seconds", RECOVERY_FIGURE].contains(figure);
    LimitResult {
        headline,
        ..LimitResult::new(what, format!("within {}", format_seconds(*limit)), found)
    }
}

fn describe(history: &DrillHistory, operation: &RecordedOperation) -> String {
    let RecordedOperation { via, to, kind, start, outcome, .. } = operation;
    let at = history.seconds_since_fault(*start);
    format!("{kind:?} via {} to {to} at {at:.1} s: {outcome:?}", via.label)
}

/// Returns a limit of zero occurrences in a check that always runs. The result quotes the first one.
fn zero_limit(what: &str, found: &[String]) -> LimitResult {
    let measured = format!("{}{}", found.len(), quote_first(found));
    LimitResult::new(what, "0", Measurement::of(found.is_empty(), measured))
}

/// Returns a limit of zero occurrences among `count` requests. Without a request, it is not tested.
fn none_of(what: &str, found: &[String], count: usize) -> LimitResult {
    LimitResult::new(what, "0", count_among(found.len(), count, &quote_first(found)))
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
    let limit_result = |what: &str,
                        percent: usize,
                        limit: Duration,
                        operations: &[&RecordedOperation]| {
        let mut times: Vec<Duration> = operations.iter().map(|op| op.duration()).collect();
        times.sort_unstable();
        let duration = percentile(&times, percent);
        let count = times.len();
        let millis = duration.as_secs_f64() * 1000.0;
        let slowest = operations.iter().max_by_key(|op| op.duration()).filter(|_| duration > limit);
        let slowest = slowest.map(|op| format!("; slowest: {}", describe(history, op)));
        let bound = match percent {
            100 => format!("all within {}", format_seconds(limit)),
            _ => format!("{percent} % within {} ms", limit.as_millis()),
        };
        let measured = format!("{millis:.1} ms, of {count}{}", slowest.unwrap_or_default());
        // A fault may be detected before any request fails, or end before it is detected.
        (count > 0)
            .then(|| LimitResult::new(what, bound, Measurement::of(duration <= limit, measured)))
    };
    [
        limit_result(
            "requests to a lost datacenter fail, before the loss is detected",
            100,
            ERROR_BEFORE_DETECTION + (at_once - ERROR_AFTER_DETECTION),
            &before,
        ),
        limit_result(
            "requests to a lost datacenter fail, after the loss is detected",
            99,
            at_once,
            &after,
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Returns the limit for 99 % of the responses that involve no other server.
fn fast_error_limit(history: &DrillHistory) -> Duration {
    let is_local = |op: &&RecordedOperation| {
        op.kind == OperationKind::ReadStale && op.via.dc == op.to && op.succeeded()
    };
    let mut times: Vec<_> =
        history.operations.iter().filter(is_local).map(RecordedOperation::duration).collect();
    times.sort_unstable();
    (percentile(&times, 99) * BUSY_FACTOR).max(ERROR_AFTER_DETECTION)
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

/// Returns the nearest-rank percentile of sorted durations.
pub(super) fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let nth = (sorted.len() * percent).div_ceil(100).max(1) - 1;
    sorted.get(nth).copied().unwrap_or_default()
}

fn no_unaffected_failures(history: &DrillHistory) -> LimitResult {
    let failed = history.operations.iter().filter(|op| {
        let is_wrong = matches!(op.outcome, OperationOutcome::WrongAnswer(_));
        !op.succeeded()
            && !is_wrong
            && !history.faults.iter().any(|fault| fault.explains_failure(op))
    });
    let failed: Vec<String> = failed.map(|op| describe(history, op)).collect();
    none_of("no requests to unaffected targets fail", &failed, history.operations.len())
}

fn no_missing_answers(history: &DrillHistory) -> LimitResult {
    let unanswered = history.operations.iter().filter(|op| {
        matches!(op.outcome, OperationOutcome::NoAnswer(_))
            && !history.was_unresponsive(&op.via.label, op.start, op.end)
    });
    let unanswered: Vec<String> = unanswered.map(|op| describe(history, op)).collect();
    none_of("no request remains unanswered", &unanswered, history.operations.len())
}

/// Returns the lookups that the agent could answer.
fn answerable_lookups(history: &DrillHistory) -> impl Iterator<Item = &ServiceLookup> {
    let lookups = history.lookups.iter();
    lookups.filter(|it| !history.was_unresponsive(&it.via.label, it.start, it.end))
}

fn no_failed_lookups(history: &DrillHistory) -> LimitResult {
    let failed = answerable_lookups(history).filter_map(|it| {
        let details = match &it.result {
            LookupResult::Instances { .. } => return None,
            _ if history.was_unreachable(&it.service, &it.via.dc, it.start..it.end) => return None,
            LookupResult::NoInstances => "no instances",
            LookupResult::Failed(reason) => reason,
        };
        let at = history.seconds_since_fault(it.start);
        Some(format!(
            "{} over {} via {} at {at:.1} s: {details}",
            it.service, it.method, it.via.label
        ))
    });
    none_of("no service lookup fails", &Vec::from_iter(failed), answerable_lookups(history).count())
}

fn no_dead_instances(history: &DrillHistory) -> LimitResult {
    let mut found = Vec::new();
    for lookup in answerable_lookups(history) {
        let LookupResult::Instances { labels, .. } = &lookup.result else { continue };
        let is_dead = |label: &&std::sync::Arc<str>| {
            history.faults.iter().any(|fault| {
                let cleared_at = fault.cleared_at.unwrap_or(Duration::MAX);
                let dead = fault.affected.unresponsive.contains(&***label);
                dead && lookup.start > fault.injected_at + DEAD_INSTANCE_MAX
                    && lookup.end < cleared_at
            })
        };
        if let Some(dead) = labels.iter().find(is_dead) {
            let at = history.seconds_since_fault(lookup.start);
            found.push(format!(
                "{dead} over {} via {} at {at:.1} s",
                lookup.method, lookup.via.label
            ));
        }
    }
    let what = format!(
        "no lookup returns an instance that has been down for {}",
        format_seconds(DEAD_INSTANCE_MAX)
    );
    none_of(&what, &found, answerable_lookups(history).count())
}

fn no_false_loss(history: &DrillHistory) -> LimitResult {
    let lost = history.observations.iter().filter(|observation| observation.health == Health::Lost);
    let unfounded = lost.filter(|observation| {
        !history.faults.iter().any(|fault| {
            fault.explains_loss(&observation.by, &observation.of, observation.at)
                || fault.isolates(&observation.server, observation.at)
        })
    });
    let details = unfounded.map(|observation| {
        format!(
            "{} according to {} at {:.1} s",
            observation.of,
            observation.server,
            history.seconds_since_fault(observation.at)
        )
    });
    let what = "no reachable datacenter is marked as lost";
    none_of(what, &Vec::from_iter(details), history.observations.len())
}

fn write_limits(audit: &WriteAudit) -> [LimitResult; 3] {
    let stored = |found: usize| match audit.unreadable.as_slice() {
        [_, ..] if found == 0 => {
            Measurement::Missing(format!("could not read {}", audit.unreadable.join(", ")))
        }
        _ => count_among(found, audit.acknowledged, ""),
    };
    let shared = count_among(audit.not_linearizable, audit.shared_keys, "");
    [
        LimitResult::new("no acknowledged write is lost", "0", stored(audit.lost)).as_headline(),
        LimitResult::new("no write is applied twice", "0", stored(audit.duplicated)),
        LimitResult::new("no key violates linearizability", "0", shared),
    ]
}

fn final_state_limits(history: &DrillHistory, audit: &WriteAudit) -> Vec<LimitResult> {
    let FinalState { missing_config_entries, unfollowed_primary, processes, .. } =
        &history.final_state;
    let mut results = vec![
        none_of(
            "the catalog matches the agents' registrations",
            &audit.catalog_mismatches,
            audit.registrations,
        ),
        zero_limit("no blocking query misses the last change", &history.missed_updates),
    ];
    if let Some(missing) = missing_config_entries {
        results.push(zero_limit("no configuration entry is lost", missing));
    }
    if let Some(others) = unfollowed_primary {
        results.push(zero_limit("all datacenters follow the promoted primary", others));
    }
    if let Some(ProcessFindings { diverged, crashed, grown, .. }) = processes {
        results.push(zero_limit(
            "all servers of a datacenter have the same data at the end",
            diverged,
        ));
        results.push(zero_limit("no process exits unexpectedly", crashed));
        results.push(zero_limit("no process leaks memory or open files", grown));
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::{
        audit,
        history::LookupMethod,
        sample::{self, ms},
    };

    fn exceeded(history: &DrillHistory) -> Vec<String> {
        let expected = history.expectations.iter().map(expectation);
        expected
            .chain(evaluate(history, &audit::check(history)))
            .filter(|limit_result| !limit_result.is_met())
            .map(|limit_result| limit_result.what)
            .collect()
    }

    #[test]
    fn clean_history_meets_all_limits() {
        assert!(exceeded(&sample::history()).is_empty(), "{:?}", exceeded(&sample::history()));
    }

    #[test]
    fn clients_that_did_nothing_meet_no_limit_of_their_requests() {
        let history =
            DrillHistory { datacenters: sample::history().datacenters, ..DrillHistory::default() };
        let results = evaluate(&history, &audit::check(&history));
        let met =
            Vec::from_iter(results.iter().filter(|it| it.is_met()).map(|it| it.what.as_str()));
        assert_eq!(met, ["no blocking query misses the last change"]);
    }

    #[test]
    fn late_expectation_exceeds_its_limit() {
        let mut history = sample::history();
        history.expectations[0].met_at = Some(ms(15_500));
        assert_eq!(exceeded(&history), ["all remote servers mark dc2 as lost"]);
        history.expectations[0].met_at = None;
        assert_eq!(exceeded(&history).len(), 1);
    }

    #[test]
    fn unanswered_request_exceeds_its_limit() {
        let mut history = sample::history();
        let silence = OperationOutcome::NoAnswer("no answer".to_owned());
        let unanswered_request =
            sample::operation("dc1", "dc2", OperationKind::Read, (10_500, 18_500), silence);
        history.operations.push(unanswered_request);
        assert_eq!(
            exceeded(&history),
            [
                "requests to a lost datacenter fail, before the loss is detected",
                "no request remains unanswered",
            ]
        );
    }

    #[test]
    fn slow_error_after_detection_exceeds_its_limit() {
        let mut history = sample::history();
        let late = history.operations.iter_mut().find(|op| op.end == ms(15_010)).unwrap();
        late.end = ms(15_060);
        assert_eq!(
            exceeded(&history),
            ["requests to a lost datacenter fail, after the loss is detected"]
        );
    }

    #[test]
    fn a_loss_is_not_detected_while_a_third_datacenter_offers_a_detour() {
        let mut history = sample::history();
        history.operations.iter_mut().find(|op| op.end == ms(15_010)).unwrap().end = ms(15_060);
        let dc3: Datacenter = "dc3".parse().unwrap();
        let healthy = sample::observation(0, "healthy");
        history.datacenters.push(dc3.clone());
        history.observations.push(HealthObservation { of: dc3.clone(), ..healthy.clone() });
        history.observations.push(HealthObservation { by: dc3.clone(), ..healthy });
        assert!(lost_requests(&history).iter().all(LimitResult::is_met));
        history
            .observations
            .push(HealthObservation { by: dc3, ..sample::observation(14_000, "lost") });
        assert!(!lost_requests(&history).last().unwrap().is_met());
    }

    #[test]
    fn a_leaderless_datacenter_behind_a_detour_is_not_lost() {
        let mut history = sample::history();
        let [dc1, dc2, dc3]: [Datacenter; 3] = ["dc1", "dc2", "dc3"].map(|it| it.parse().unwrap());
        let affected = &mut history.faults[0].affected;
        affected.lost.clear();
        affected.cut_links.insert((dc1, dc2));
        affected.nodes.insert("server-1.dc2".to_owned());
        history.operations.iter_mut().find(|op| op.end == ms(15_010)).unwrap().end = ms(19_000);
        assert!(lost_requests(&history).iter().any(|limit| !limit.is_met()));
        let healthy = sample::observation(0, "healthy");
        history.datacenters.push(dc3.clone());
        history.observations.push(HealthObservation { of: dc3.clone(), ..healthy.clone() });
        history.observations.push(HealthObservation { by: dc3, ..healthy });
        assert!(lost_requests(&history).is_empty());
    }

    #[test]
    fn datacenter_seen_healthy_in_between_is_not_lost() {
        let mut history = sample::history();
        let error =
            || OperationOutcome::Error { status: 500, text: "No path to datacenter".to_owned() };
        let late_error =
            sample::operation("dc1", "dc2", OperationKind::Read, (17_000, 17_900), error());
        history.operations.push(late_error);
        assert_eq!(
            exceeded(&history),
            ["requests to a lost datacenter fail, after the loss is detected"]
        );
        history.observations.push(sample::observation(16_000, "healthy"));
        assert!(exceeded(&history).is_empty(), "{:?}", exceeded(&history));
    }

    #[test]
    fn unexplained_failure_exceeds_its_limit() {
        let mut history = sample::history();
        let error = OperationOutcome::Error { status: 500, text: "No cluster leader".to_owned() };
        history.operations.push(sample::operation(
            "dc1",
            "dc1",
            OperationKind::Read,
            (15_000, 15_009),
            error,
        ));
        assert_eq!(exceeded(&history), ["no requests to unaffected targets fail"]);
    }

    #[test]
    fn failed_lookups_and_dead_instances_exceed_limits() {
        let mut history = sample::history();
        history.lookups.push(sample::lookup(LookupMethod::Dns, 12_000, LookupResult::NoInstances));
        assert_eq!(exceeded(&history), ["no service lookup fails"]);
        history.lookups.pop();
        history.lookups.push(sample::lookup(
            LookupMethod::Dns,
            19_000,
            sample::instances("web-1.dc2"),
        ));
        assert!(exceeded(&history).is_empty(), "within the allowed time");
        history.faults[0].cleared_at = Some(ms(60_000));
        history.operations.retain(|op| op.start < ms(20_000));
        history.lookups.push(sample::lookup(
            LookupMethod::Http,
            40_000,
            sample::instances("web-1.dc2"),
        ));
        assert_eq!(
            exceeded(&history),
            ["no lookup returns an instance that has been down for 15.0 s"]
        );
    }

    #[test]
    fn a_lookup_may_fail_while_no_instance_is_reachable() {
        let mut history = sample::history();
        history.lookups.push(sample::lookup(LookupMethod::Dns, 12_000, LookupResult::NoInstances));
        history.instances.push(sample::instance("dc2"));
        assert!(exceeded(&history).is_empty(), "{:?}", exceeded(&history));
        history.instances.push(sample::instance("dc3"));
        assert_eq!(exceeded(&history), ["no service lookup fails"]);
        history.instances.pop();
        history.lookups.push(sample::lookup(LookupMethod::Dns, 22_000, LookupResult::NoInstances));
        assert_eq!(exceeded(&history), ["no service lookup fails"], "after the recovery");
    }

    #[test]
    fn unfounded_loss_exceeds_its_limit() {
        let mut history = sample::history();
        history
            .observations
            .extend([sample::observation(3_000, "lost"), sample::observation(4_000, "healthy")]);
        assert_eq!(exceeded(&history), ["no reachable datacenter is marked as lost"]);
    }

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let sorted: Vec<Duration> = (1..=100).map(Duration::from_secs).collect();
        assert_eq!(percentile(&sorted, 50), Duration::from_secs(50));
        assert_eq!(percentile(&sorted, 100), Duration::from_secs(100));
        assert_eq!(percentile(&[], 99), Duration::ZERO);
    }
}
