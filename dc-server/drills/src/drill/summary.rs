//! Builds the report from the history.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use answers::status::Health;
use topology::Datacenter;

use crate::{
    VERSION,
    drill::{
        audit,
        history::{
            DrillHistory, ExpectationResult, HealthObservation, InjectedFault, LockEndReason,
            LookupMethod, LookupResult, OperationOutcome, ProxyCall, RecordedOperation,
            ServiceLookup,
        },
        limits,
    },
    processes::proxies::UpstreamRoute,
    report::{
        COMPLETION_LIMIT, DrillEvent, DrillReport, EventKind, FaultSpan, HealthSpan, LimitResult,
        Measurement, RequestSeries,
    },
    wording::excerpt,
};

/// Maximum length of error messages on the timeline, in characters.
const ERROR_LEN_MAX: usize = 160;

/// Evaluates a history and summarises it. `header` is a report that only says who ran which drill, and on what.
pub fn report(header: DrillReport, history: &DrillHistory) -> DrillReport {
    let audit = audit::check(history);
    let mut report = outline(header, history);
    report.figures = figures(history);
    report.series = series(history);

    // Only the drill of an application tells two kinds of limits apart.
    let steps = step_limits(history).map(|limit| LimitResult { is_about_causeway: false, ..limit });
    report.add_limits(steps.chain(limits::evaluate(history, &audit)));
    report.findings = audit.findings;
    report
}

/// Returns the report of a drill that has ended without a result. It replaces the files of an earlier run, which CI
/// would otherwise read. `cause` says how other work on the machine explains that.
pub fn without_result(header: DrillReport, reason: String, cause: Option<String>) -> DrillReport {
    let mut report = outline(header, &DrillHistory::default());
    let completion = LimitResult::new(COMPLETION_LIMIT, "runs", Measurement::Missing(reason));
    report.add_limits([completion.excused_by(cause)]);
    report
}

/// Returns the results of the expectations, and of the steps that could not be run.
pub(crate) fn step_limits(history: &DrillHistory) -> impl Iterator<Item = LimitResult> {
    let expected = history.expectations.iter().map(|result| limits::expectation(history, result));
    let skipped = history.skipped_steps.iter();
    expected.chain(
        skipped.map(|skipped| LimitResult::skipped_step(&skipped.step, skipped.reason.clone())),
    )
}

/// Returns what does not depend on the clients of the drill: the faults and the health. It has no limits yet.
pub(crate) fn outline(header: DrillReport, history: &DrillHistory) -> DrillReport {
    let faults = history.faults.iter().map(|fault| FaultSpan {
        from_seconds: history.seconds_since_fault(fault.started_at),
        to_seconds: history.seconds_since_fault(fault.cleared_at.unwrap_or(history.ended)),
        what: fault.what.clone(),
        ..FaultSpan::default()
    });
    DrillReport {
        version: VERSION.to_owned(),
        figures: common_figures(history),
        timeline: timeline(history),
        faults: faults.collect(),
        verdicts: verdicts(history),
        ..header
    }
}

fn common_figures(history: &DrillHistory) -> BTreeMap<String, f64> {
    let mut figures: BTreeMap<String, f64> = BTreeMap::new();
    figures.extend(history.rate.map(|rate| ("operations_per_second".to_owned(), rate.into())));
    let stalled = history.load.stalled_time();
    if !stalled.is_zero() {
        figures.insert("stalled_by_other_work_seconds".to_owned(), stalled.as_secs_f64());
    }
    for expectation in &history.expectations {
        if let Some(met_at) = expectation.met_at {
            let duration = met_at.saturating_sub(expectation.since).as_secs_f64();
            let worst = figures.entry(expectation.state.figure.to_owned()).or_default();
            *worst = worst.max(duration);
        }
    }
    figures
}

fn figures(history: &DrillHistory) -> BTreeMap<String, f64> {
    let mut figures = common_figures(history);
    let first_fault = history.first_fault_at();
    let mut count = |name: String, failed: bool| {
        *figures.entry(name).or_default() += f64::from(u8::from(failed));
    };
    for op in history.answerable_operations().filter(|op| op.end >= first_fault) {
        count(format!("failed_{}", op.kind.series()), !op.succeeded());
    }
    for lookup in history.answerable_lookups().filter(|lookup| lookup.end >= first_fault) {
        let failed = !matches!(lookup.result, LookupResult::Instances { .. });
        count(format!("failed_{}", series_kind(lookup)), failed);
        let unanswered =
            matches!(lookup.result, LookupResult::Instances { answered: Some(false), .. });
        count("failed_call".to_owned(), unanswered);
    }
    for (route, call) in allowed_calls(history).filter(|(_, call)| call.end >= first_fault) {
        if !history.was_unresponsive(&route.sidecar, call.start, call.end) {
            count("failed_proxy".to_owned(), call.result.is_err());
        }
    }
    if let Some((_, outage)) = limits::proxies::longest_outage(history) {
        figures
            .insert("proxy_outage_seconds".to_owned(), (outage.end - outage.start).as_secs_f64());
    }
    if !history.lookups.is_empty() {
        figures
            .insert("unserved_seconds".to_owned(), longest_service_outage(history).as_secs_f64());
    }
    figures
}

/// Returns the requests through proxies that the intentions allow.
fn allowed_calls(history: &DrillHistory) -> impl Iterator<Item = (&UpstreamRoute, &ProxyCall)> {
    history.proxy_calls().filter(|(route, _)| route.is_allowed)
}

/// Returns the longest time in which a client reached no instance of a service.
fn longest_service_outage(history: &DrillHistory) -> Duration {
    let mut by_client: BTreeMap<_, Vec<&ServiceLookup>> = BTreeMap::new();
    for lookup in history.answerable_lookups() {
        let client = (&lookup.via.label, &lookup.service, lookup.method);
        by_client.entry(client).or_default().push(lookup);
    }
    let mut longest = Duration::ZERO;
    for lookups in by_client.values_mut() {
        lookups.sort_by_key(|lookup| lookup.start);
        let mut since = None;
        for lookup in lookups {
            if !lookup.reached_instance() {
                since.get_or_insert(lookup.start);
            }
            longest = longest.max(since.map_or(Duration::ZERO, |since| lookup.end - since));
            if lookup.reached_instance() {
                since = None;
            }
        }
    }
    longest
}

fn series_kind(lookup: &ServiceLookup) -> &'static str {
    match lookup.method {
        LookupMethod::Http => "lookup",
        LookupMethod::Dns => "dns",
    }
}

fn timeline(history: &DrillHistory) -> Vec<DrillEvent> {
    let mut events = Vec::new();
    let done = |at, what: &str| history.event(at, EventKind::Done, "drill", what);
    for InjectedFault { what, started_at, pauses, cleared_at, .. } in &history.faults {
        events.push(done(*started_at, what));
        for pause in pauses {
            events.push(done(pause.start, &format!("paused: {what}")));
            events.push(done(pause.end, &format!("resumed: {what}")));
        }
        events.extend(cleared_at.map(|at| done(at, &format!("cleared: {what}"))));
    }
    for ExpectationResult { state, met_at, .. } in &history.expectations {
        events.extend(met_at.map(|at| history.event(at, EventKind::Seen, "clients", &state.what)));
    }

    let seen = [lock_changes(history), upstream_changes(history), error_transitions(history)];
    for (at, who, what) in seen.concat() {
        events.push(history.event(at, EventKind::Seen, &who, &what));
    }
    events.extend(health_decisions(history));
    events.sort_by(|a, b| a.at_seconds.total_cmp(&b.at_seconds));
    events
}

/// Returns when clients acquired locks and had to stop using them, after the first fault.
fn lock_changes(history: &DrillHistory) -> Vec<(Duration, String, String)> {
    let mut changes = Vec::new();
    for holding in &history.locks {
        let who = holding.via.label.clone();
        let lock = holding.lock_name();
        let acquired = format!("acquired {lock}, fencing number {}", holding.fence);
        changes.push((holding.start, who.clone(), acquired));
        let reason = match holding.end_reason {
            LockEndReason::Stopped => continue,
            LockEndReason::NotRenewed => "could not renew its session",
            LockEndReason::SessionEnded => "its session ended",
        };
        changes.push((holding.end, who, format!("stopped using {lock}: {reason}")));
    }
    changes.retain(|(at, ..)| *at >= history.first_fault_at());
    changes
}

/// Returns when another datacenter first responded through an upstream, after the first fault.
fn upstream_changes(history: &DrillHistory) -> Vec<(Duration, String, String)> {
    let mut first: BTreeMap<(&str, &str, &Datacenter), Duration> = BTreeMap::new();
    for (route, ProxyCall { end, result, .. }) in allowed_calls(history) {
        let Ok(identity) = result else { continue };
        let at = first.entry((&route.sidecar, &route.destination, &identity.datacenter));
        let at = at.or_insert(*end);
        *at = (*at).min(*end);
    }
    let changes = first.into_iter().filter(|(_, at)| *at >= history.first_fault_at());
    let describe = |((sidecar, service, dc), at)| {
        (at, String::from(sidecar), format!("reaches {service} in {dc}"))
    };
    changes.map(describe).collect()
}

/// Returns for each pair of datacenters the first error after the first fault, and the first
/// success after the last error.
fn error_transitions(history: &DrillHistory) -> Vec<(Duration, String, String)> {
    let first_fault = history.first_fault_at();
    let mut pairs: BTreeMap<(&Datacenter, &Datacenter), Vec<&RecordedOperation>> = BTreeMap::new();
    for op in history.answerable_operations().filter(|op| op.end >= first_fault) {
        pairs.entry((&op.via.dc, &op.to)).or_default().push(op);
    }
    let mut transitions = Vec::new();
    for ((from, to), operations) in pairs {
        let failed = || operations.iter().filter(|op| !op.succeeded());
        let Some(first) = failed().min_by_key(|op| op.end) else { continue };
        let who = format!("client in {from}");
        let error = excerpt(error_text(first), ERROR_LEN_MAX);
        transitions.push((first.end, who.clone(), format!("first error from {to}: {error}")));
        let last = failed().map(|op| op.start).max().unwrap_or_default();
        let success = operations.iter().filter(|op| op.succeeded() && op.start > last);
        if let Some(success) = success.min_by_key(|op| op.end) {
            transitions.push((success.end, who, format!("{to} responds again, no errors since")));
        }
    }
    transitions
}

fn error_text(operation: &RecordedOperation) -> String {
    match &operation.outcome {
        OperationOutcome::Error { status, text } => format!("{status} {text}"),
        OperationOutcome::WrongAnswer(text)
        | OperationOutcome::NoConnection(text)
        | OperationOutcome::NoAnswer(text) => text.clone(),
        OperationOutcome::Done | OperationOutcome::Conflict => "no error".to_owned(),
    }
}

/// Returns the changes of a datacenter's health on which all servers of another one agree, with the
/// time of the last server.
fn health_decisions(history: &DrillHistory) -> Vec<DrillEvent> {
    let mut latest: BTreeMap<(&Datacenter, &Datacenter), BTreeMap<&str, &HealthObservation>> =
        BTreeMap::new();
    let mut decided = BTreeMap::new();
    let mut decisions = Vec::new();
    let mut observations: Vec<&HealthObservation> = history.observations.iter().collect();
    observations.sort_by_key(|observation| observation.at);
    for observation in observations {
        let HealthObservation { at, server, by, of, health } = observation;
        let servers = latest.entry((by, of)).or_default();
        servers.insert(server, observation);
        let known = || servers.values().filter(|other| other.health != Health::Unknown);
        let alike = known().all(|other| other.health == *health);
        if *health == Health::Unknown || !alike || *at < history.first_fault_at() {
            continue;
        }
        // Servers that restart report the known state again. Keep only changes.
        if decided.insert((by, of), health) == Some(health) {
            continue;
        }
        let agreement = match known().count() {
            1 => String::new(),
            count => format!(" ({count} servers agree)"),
        };
        let what = format!("marked {of} as {health}{agreement}");
        decisions.push(history.event(*at, EventKind::Decided, by.as_str(), &what));
    }
    decisions
}

/// Returns the health reported by one server of each datacenter, preferably one that was not a
/// target.
fn verdicts(history: &DrillHistory) -> Vec<HealthSpan> {
    let affected: BTreeSet<&String> =
        history.faults.iter().flat_map(|fault| &fault.affected.nodes).collect();
    let mut verdicts = Vec::new();
    for by in &history.datacenters {
        let servers = history.observations.iter().filter(|observation| observation.by == *by);
        let reporter = servers.map(|observation| &observation.server).min_by_key(|server| {
            (affected.iter().any(|label| label.as_str() == &***server), (*server).clone())
        });
        let Some(reporter) = reporter else { continue };
        for of in history.datacenters.iter().filter(|of| *of != by) {
            let reported = history.observations.iter().filter(|seen| seen.server == *reporter);
            let mut known = Vec::from_iter(reported.filter(|seen| seen.of == *of));
            known.sort_by_key(|observation| observation.at);
            let ends = known.iter().skip(1).map(|next| next.at).chain([history.ended]);
            verdicts.extend(known.iter().zip(ends).map(|(observation, end)| HealthSpan {
                by: by.to_string(),
                of: of.to_string(),
                from_seconds: history.seconds_since_fault(observation.at),
                to_seconds: history.seconds_since_fault(end),
                health: observation.health.clone(),
            }));
        }
    }
    verdicts
}

/// Requests of one kind in one second.
#[derive(Default)]
struct SecondStats {
    answers: u32,
    errors: u32,
    latencies: Vec<Duration>,
    age: Option<Duration>,
}

fn series(history: &DrillHistory) -> Vec<RequestSeries> {
    let mut rows: BTreeMap<(String, &str), BTreeMap<i64, SecondStats>> = BTreeMap::new();
    let mut note = |dc: &Datacenter, kind, end, duration, success: bool, age: Option<Duration>| {
        let second = history.seconds_since_fault(end).floor() as i64;
        let row = rows.entry((dc.to_string(), kind)).or_default().entry(second).or_default();
        row.answers += u32::from(success);
        row.errors += u32::from(!success);
        row.latencies.push(duration);
        row.age = row.age.max(age);
    };
    for op in &history.operations {
        // Failures of an unresponsive agent count for its own datacenter, whatever the target.
        let unresponsive = history.was_unresponsive(&op.via.label, op.start, op.end);
        let dc = if unresponsive { &op.via.dc } else { &op.to };
        let age = op.succeeded().then_some(op.age).filter(|_| op.kind.series() == "stale");
        note(dc, op.kind.series(), op.end, op.duration(), op.succeeded(), age);
    }
    for lookup in &history.lookups {
        let (success, age) = match &lookup.result {
            LookupResult::Instances { age, .. } => {
                (true, Some(*age).filter(|_| lookup.method == LookupMethod::Http))
            }
            LookupResult::NoInstances | LookupResult::Failed(_) => (false, None),
        };
        let duration = lookup.end.saturating_sub(lookup.start);
        note(&lookup.via.dc, series_kind(lookup), lookup.end, duration, success, age);
    }
    for (route, ProxyCall { start, end, result }) in allowed_calls(history) {
        note(&route.dc, "proxy", *end, end.saturating_sub(*start), result.is_ok(), None);
    }
    let first = rows.values().filter_map(|row| row.keys().next()).min().copied().unwrap_or(0);
    let last = rows.values().filter_map(|row| row.keys().last()).max().copied().unwrap_or(0);
    rows.into_iter().map(|((dc, kind), row)| one_series(dc, kind, first..=last, row)).collect()
}

fn one_series(
    dc: String,
    kind: &str,
    seconds: std::ops::RangeInclusive<i64>,
    mut row: BTreeMap<i64, SecondStats>,
) -> RequestSeries {
    let first_second = *seconds.start();
    let all: Vec<SecondStats> = seconds.map(|nth| row.remove(&nth).unwrap_or_default()).collect();
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let latency = |percent: usize| {
        let ranked = all.iter().map(|SecondStats { latencies, .. }| {
            (!latencies.is_empty()).then(|| ms(limits::percentile(latencies.clone(), percent)))
        });
        ranked.collect()
    };
    RequestSeries {
        dc,
        kind: kind.to_owned(),
        first_second,
        answers: all.iter().map(|second| second.answers).collect(),
        errors: all.iter().map(|second| second.errors).collect(),
        median_ms: latency(50),
        p99_ms: latency(99),
        age_ms: all.iter().map(|second| second.age.map(ms)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::sample;

    #[test]
    fn timeline_lists_each_round_of_a_flapping_link() {
        let mut history = sample::history();
        let start = history.faults[0].started_at;
        history.faults[0]
            .pauses
            .push(start + Duration::from_secs(1)..start + Duration::from_secs(3));
        let done = timeline(&history).into_iter().filter(|event| event.kind == EventKind::Done);
        let expected = ["kill dc2", "paused: kill dc2", "resumed: kill dc2", "cleared: kill dc2"];
        assert_eq!(Vec::from_iter(done.map(|event| event.what)), expected);
    }

    #[test]
    fn timeline_lists_faults_observations_and_decisions() {
        let lines: Vec<String> = timeline(&sample::history())
            .into_iter()
            .map(|DrillEvent { at_seconds, kind, who, what }| {
                format!("{at_seconds:.2} {kind:?} {who}: {what}")
            })
            .collect();
        expect_test::expect![[r#"
            0.00 Done drill: kill dc2
            1.91 Seen client in dc1: first error from dc2: 500 Remote DC has no server currently reachable
            3.01 Seen clients: all remote servers mark dc2 as lost
            3.01 Decided dc1: marked dc2 as lost
            10.01 Done drill: cleared: kill dc2
            10.81 Decided dc1: marked dc2 as healthy
            11.21 Seen client in dc1: dc2 responds again, no errors since"#]].assert_eq(&lines.join("\n"));
    }

    #[test]
    fn lock_changes_after_the_fault_are_listed() {
        let mut history = sample::history();
        history.locks = vec![sample::lock("a", 7, 2..20), sample::lock("b", 9, 21..22)];
        history.locks[1].end_reason = LockEndReason::Stopped;
        let texts: Vec<_> = lock_changes(&history).into_iter().map(|(.., text)| text).collect();
        assert_eq!(
            texts,
            [
                "stopped using drill/lock/remote of dc2: could not renew its session",
                "acquired drill/lock/remote of dc2, fencing number 9",
            ]
        );
    }

    #[test]
    fn figures_contain_durations_and_failures() {
        let figures = figures(&sample::history());
        assert_eq!(figures["detection_seconds"], 3.0);
        assert_eq!((figures["failed_write"], figures["failed_dns"]), (2.0, 0.0));
    }

    #[test]
    fn series_cover_every_second() {
        let all = series(&sample::history());
        assert!(all.iter().all(|series| series.answers.len() == all[0].answers.len()));
        let writes = all.iter().find(|it| it.dc == "dc2" && it.kind == "write").unwrap();
        assert_eq!(writes.first_second, -1);
        assert_eq!((writes.answers[0], writes.errors[2]), (1, 1));
        let found = all.iter().find(|it| it.dc == "dc1" && it.kind == "lookup").unwrap();
        assert_eq!(found.age_ms[0], Some(300.0));
    }

    #[test]
    fn health_verdicts_are_contiguous() {
        let verdicts = verdicts(&sample::history());
        let health: Vec<&str> = verdicts.iter().map(|verdict| verdict.health.as_str()).collect();
        assert_eq!(health, ["healthy", "lost", "healthy"]);
        assert_eq!(verdicts[0].to_seconds, verdicts[1].from_seconds);
    }
}
