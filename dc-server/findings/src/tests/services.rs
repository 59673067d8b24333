//! Findings about services and their callers.

use serde_json::{Value, json};

use super::{action, report, summarize, target, titles, with_dc2};
use crate::State;

fn divided(reason: &str) -> Value {
    json!({
        "Outcome": "elsewhere", "Reason": reason, "Moved": 25, "Now": [target("dc1", 75), target("dc2", 25)],
        "Ceilings": [{ "Datacenter": "dc1", "Reason": reason, "Text": "the reason" }],
    })
}

fn waiting(pending_return: Value) -> Value {
    let mut lookup = divided("waiting");
    lookup["PendingReturn"] = pending_return;
    report(&lookup)
}

/// Nine of ten instances in dc1 are missing for this cause, and some of them are still registered.
fn shortage(cause: &str, unhealthy: usize) -> Value {
    let checks =
        json!([{ "Node": "n9", "Check": "alive" }, { "Node": "n8", "Maintenance": "new disk" }]);
    json!([{ "Datacenter": "dc1", "Passing": 1, "Unhealthy": unhealthy, "Missing": 9, "Cause": cause, "Checks": checks }])
}

/// The lookup finds nothing. Each place has two instances, of which this many are usable.
fn unanswered(places: &[(&str, usize)]) -> Value {
    let places = places
        .iter()
        .map(|(dc, usable)| json!({ "Datacenter": dc, "Registered": 2, "Usable": usable }));
    json!({ "Outcome": "nowhere", "Now": [], "Policy": false, "Places": Value::from_iter(places) })
}

#[test]
fn a_service_that_is_down_says_why_and_names_the_repairs() {
    for (places, title, evidence, first_step) in [
        (
            &[("dc1", 0)][..],
            "web is down",
            "web has 2 instances in dc1, and none is healthy.",
            "Repair or replace",
        ),
        (&[], "web is down", "all its instances were deregistered.", "Start web again"),
        (
            &[("dc3", 2)],
            "web is down for callers in dc1",
            "in dc3, but it has no failover policy.",
            "Add dc3 to",
        ),
    ] {
        let report = report(&unanswered(places));
        let [finding] = &summarize(&report).problems[..] else { panic!("{:?}", titles(&report)) };
        assert_eq!(
            (finding.code, finding.state, &*finding.title),
            ("service-down", State::Critical, title)
        );
        assert!(finding.evidence[0].ends_with(evidence), "{finding:?}");
        assert!(action(&report).starts_with(first_step), "{finding:?}");
    }
}

#[test]
fn a_service_whose_only_instances_are_in_a_lost_datacenter_is_down_and_comes_first() {
    let mut lookup = unanswered(&[("dc2", 2)]);
    lookup["Unconfirmed"] = json!([{ "Datacenter": "dc2", "Instances": 2, "LastResort": true }]);
    assert_eq!(titles(&with_dc2("lost", &lookup)), ["web is down", "dc2 is lost"]);

    lookup["Asked"] = false.into();
    assert_eq!(titles(&with_dc2("lost", &lookup)), ["dc2 is lost"]);
}

#[test]
fn a_misspelled_datacenter_is_named_before_and_after_the_failure() {
    let with_typo = |lookup: &Value| {
        let mut report = report(lookup);
        report["UnknownTargets"] = json!([{ "Datacenter": "dc22", "Service": "web" }]);
        report
    };
    assert_eq!(
        titles(&with_typo(&json!({}))),
        ["A failover policy names dc22, but there is no such datacenter"]
    );
    assert!(
        action(&with_typo(&unanswered(&[("dc1", 0), ("dc2", 2)])))
            .starts_with("Correct the name dc22")
    );
}

#[test]
fn the_repair_is_made_where_the_policy_is_written_down() {
    let mut query = unanswered(&[("dc2", 2)]);
    query["Query"] = true.into();
    assert!(
        action(&report(&query)).contains("in the prepared query, with PUT /v1/query/ID in dc1")
    );

    for (source, step) in
        [("dc1", "Correct the name dc22 in the block failover"), ("dc2", "Add dc2 to")]
    {
        let mut report = report(&unanswered(&[("dc2", 2)]));
        report["UnknownTargets"] = json!([{ "Datacenter": "dc22", "Source": source }]);
        assert!(action(&report).starts_with(step), "{}", action(&report));
    }
}

#[test]
fn callers_that_do_not_exist_are_left_out() {
    let mut lookup = divided("too-few-healthy");
    let finding = summarize(&report(&lookup)).problems.remove(0);
    assert_eq!(
        finding.traffic,
        ["Lookups of web from dc1 go to dc1 75 % (2 instances), dc2 25 % (2 instances)."]
    );
    assert_eq!(finding.callers, ["dc1"]);

    lookup["Asked"] = false.into();
    let finding = summarize(&report(&lookup)).problems.remove(0);
    assert_eq!((finding.state, finding.callers.len()), (State::Warning, 0));
    assert_eq!(finding.traffic, ["No lookups."]);
}

#[test]
fn missing_instances_are_replaced_or_accepted() {
    for (unhealthy, first_step) in
        [(9, "Repair or replace"), (0, "If web has moved or shrunk for good, accept")]
    {
        let mut lookup = divided("too-few-healthy");
        lookup["Shortages"] = shortage("failure", unhealthy);
        let action = action(&report(&lookup));
        assert!(
            action.starts_with(first_step)
                && action.contains("`causeway failover return -all web`"),
            "{action}"
        );
    }
}

#[test]
fn a_manual_return_is_a_warning_with_a_complete_command() {
    let report = waiting(json!({ "NeedsOperator": true }));
    assert_eq!(summarize(&report).state, State::Warning);
    assert!(action(&report).ends_with("Run `causeway failover return -all web`."));
}

#[test]
fn a_return_is_planned_unless_it_waits_for_instances() {
    assert_eq!(
        summarize(&waiting(json!({ "Text": "after the hold-down time" }))).state,
        State::Planned
    );
    assert_eq!(summarize(&waiting(json!({ "Incomplete": ["dc1"] }))).state, State::Warning);
}

#[test]
fn lookups_that_stay_to_avoid_an_overload_are_a_warning() {
    let overload = json!({ "Datacenter": "dc2", "Avoided": true, "Text": "lookups stay" });
    let summary = summarize(&report(&json!({ "Reason": "would-overload", "Overload": overload })));
    assert_eq!(summary.state, State::Warning);
    assert_eq!(summary.headline, "A failover of the service web would overload dc2");
}

#[test]
fn failed_instances_are_named_although_no_lookups_move() {
    let summary = summarize(&report(&json!({ "Shortages": shortage("failure", 9) })));
    assert_eq!(summary.headline, "Instances of the service web in dc1 have failed");
    assert_eq!(summary.problems[0].services, ["web"]);
    let checks =
        "Checks that do not pass include alive on n9, maintenance mode on n8 (“new disk”).";
    assert_eq!(
        summary.problems[0].evidence,
        [format!("web lacks 9 of 10 instances in dc1. {checks}")]
    );
}

#[test]
fn only_a_shortage_that_needs_a_repair_is_a_warning() {
    for (cause, staying, moved) in [
        ("policy", State::Healthy, State::Healthy),
        ("deployment", State::Healthy, State::Planned),
        ("restart", State::Planned, State::Planned),
        ("failure", State::Warning, State::Warning),
        ("of-a-later-version", State::Warning, State::Warning),
    ] {
        for (mut lookup, state) in [(json!({}), staying), (divided("too-few-healthy"), moved)] {
            lookup["Shortages"] = shortage(cause, 9);
            assert_eq!(summarize(&report(&lookup)).state, state, "{cause}");
        }
    }
}

#[test]
fn reasons_without_details_and_unknown_values_are_not_ok() {
    let reasons = [
        "no-policy",
        "no-substitute",
        "would-overload",
        "no-mirror",
        "unconfirmed",
        "path-fails",
        "new",
    ];
    let lookups = reasons.map(|reason| json!({ "Reason": reason }));
    for lookup in lookups.iter().chain([&divided("new"), &json!({ "Outcome": "new" })]) {
        assert!(summarize(&report(lookup)).state <= State::Warning, "{lookup}");
    }

    let mut report = report(&json!({}));
    report["Drains"] = json!([{ "Datacenter": "dc2", "State": "new" }]);
    assert_eq!(summarize(&report).state, State::Warning);
}

#[test]
fn unconfirmed_instances_are_a_warning_unless_their_confirmation_is_expected() {
    for (expected, state) in [(true, State::Planned), (false, State::Warning)] {
        let lookup = json!({ "Unconfirmed": [{ "Datacenter": "dc1", "Expected": expected }] });
        assert_eq!(summarize(&report(&lookup)).state, state);
    }
}
