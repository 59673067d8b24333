//! The limits of recorded histories.

use super::*;
use crate::{
    drill::{
        audit,
        history::LookupMethod,
        machine_load::tests::load,
        sample::{self, ms},
        summary,
    },
    report::Verdict,
};

fn exceeded(history: &DrillHistory) -> Vec<String> {
    let expected = history.expectations.iter().map(|result| expectation(history, result));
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
    let met = Vec::from_iter(results.iter().filter(|it| it.is_met()).map(|it| it.what.as_str()));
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
    history.observations.push(HealthObservation { by: dc3, ..sample::observation(14_000, "lost") });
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
    history.lookups.push(sample::lookup(LookupMethod::Dns, 19_000, sample::instances("web-1.dc2")));
    assert!(exceeded(&history).is_empty(), "within the allowed time");
    history.faults[0].cleared_at = Some(ms(60_000));
    history.operations.retain(|op| op.start < ms(20_000));
    history.lookups.push(sample::lookup(
        LookupMethod::Http,
        40_000,
        sample::instances("web-1.dc2"),
    ));
    assert_eq!(exceeded(&history), ["no lookup returns an instance that has been down for 15.0 s"]);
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
fn the_last_resort_may_be_an_instance_that_is_down() {
    let mut history = sample::history();
    (history.faults[0].cleared_at, history.faults[0].recovered_at) = (Some(ms(60_000)), None);
    history.operations.retain(|op| op.start < ms(20_000));
    history.lookups.push(sample::lookup(
        LookupMethod::Http,
        40_000,
        sample::instances("web-1.dc2"),
    ));
    history.instances.push(sample::instance("dc2"));
    assert!(exceeded(&history).is_empty(), "{:?}", exceeded(&history));
    history.instances.push(sample::instance("dc3"));
    assert_eq!(exceeded(&history).len(), 1);
}

#[test]
fn other_work_excuses_a_late_reaction_and_a_timeout_but_no_wrong_answer() {
    let mut history = sample::history();
    history.expectations[0].met_at = Some(ms(17_000));
    let silence = OperationOutcome::NoAnswer("no answer".to_owned());
    history.operations.push(sample::operation(
        "dc1",
        "dc1",
        OperationKind::Read,
        (12_000, 19_000),
        silence,
    ));
    let verdict = |history: &DrillHistory| summary::report(Default::default(), history).verdict;
    for (others, expected) in [(20, Verdict::Exceeded), (90, Verdict::Inconclusive)] {
        history.load = load(0..60, others);
        assert_eq!(verdict(&history), expected);
    }

    let wrong = OperationOutcome::WrongAnswer("missing".to_owned());
    history.operations.push(sample::operation(
        "dc1",
        "dc1",
        OperationKind::Read,
        (12_000, 12_001),
        wrong,
    ));
    assert_eq!(verdict(&history), Verdict::Exceeded);
}

#[test]
fn what_other_work_has_caused_before_the_federation_worked_does_not_count() {
    let mut history = sample::history();
    history.lookups.push(sample::lookup(LookupMethod::Dns, 1_000, LookupResult::NoInstances));
    history.measured_from = ms(5_000);
    assert_eq!(exceeded(&history), ["no service lookup fails"]);
    history.load = load(0..2, 90);
    assert!(exceeded(&history).is_empty(), "{:?}", exceeded(&history));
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
    assert_eq!(percentile(sorted.clone(), 50), Duration::from_secs(50));
    assert_eq!(percentile(sorted.clone(), 100), Duration::from_secs(100));
    assert_eq!(percentile(Vec::new(), 99), Duration::ZERO);
}
