//! Findings about datacenters, links and servers.

use serde_json::{Value, json};

use super::{action, report, summarize, titles, with_dc2};
use crate::State;

fn dc2(health: &str) -> Value {
    with_dc2(health, &json!({}))
}

fn with_matrix(mut report: Value, is_current: bool, about: &str, health: &str) -> Value {
    let cell = json!({ "Datacenter": about, "Health": health });
    report["Status"]["Matrix"] = json!([{ "From": "dc3", "Current": is_current, "To": [cell] }]);
    report
}

/// dc1 has `alive` servers, and the status lists a further one as `left`.
fn with_left_server(alive: usize, registered: Value) -> Value {
    let running = (0..alive)
        .map(|number| json!({ "Name": format!("a{number}"), "Status": "alive", "Path": "up" }));
    let left = json!({ "Name": "s3", "Status": "left", "Path": "down" });
    let mut report = report(&json!({}));
    report["Status"]["Datacenters"][0]["Servers"] = Value::from_iter(running.chain([left]));
    report["RegisteredServers"] = registered;
    report
}

#[test]
fn every_problem_has_an_effect_and_an_action() {
    let problems = [
        "lost",
        "rejecting",
        "partial",
        "lossy",
        "slow",
        "lagging",
        "leaderless",
        "one-way",
        "unseen",
        "new",
    ];
    for health in problems {
        let [finding] = &summarize(&dc2(health)).problems[..] else { panic!("{health}") };
        assert!(finding.title.contains("dc2"), "{}", finding.title);
        assert!(!finding.affected.is_empty() && !finding.action.is_empty());
    }
}

#[test]
fn a_loss_is_planned_after_the_last_step_of_a_drain() {
    for (share, title) in [(100, "dc2 is unreachable after a drain"), (50, "dc2 is lost")] {
        let mut report = dc2("lost");
        report["Drains"] = json!([{ "Datacenter": "dc2", "State": "draining", "Share": share }]);
        assert_eq!(titles(&report)[0], title);
    }
}

#[test]
fn a_loss_names_the_services_that_only_ran_there_but_not_the_witnesses() {
    let mut report = dc2("lost");
    report["Stranded"] = json!(["db"]);
    let finding = summarize(&report).problems.remove(0);
    assert_eq!((finding.evidence.len(), finding.details.len()), (1, 1));
    assert!(finding.affected[0].starts_with("Any caller of db"), "{finding:?}");
    assert!(finding.traffic[1].contains("callers inside dc2"), "{finding:?}");
}

#[test]
fn a_promotion_is_only_suggested_some_minutes_after_the_earliest_verdict() {
    let mut report = dc2("lost");
    assert!(!action(&report).contains("promote"));

    report["Servers"] = json!([{ "Datacenter": "dc3", "LostSeconds": { "dc2": 300.0 } }]);
    assert!(action(&report).contains("promote dc1"));
    assert_eq!(summarize(&report).problems[0].since.unwrap().time_ms, 999_700_000);
}

#[test]
fn a_missing_primary_calls_for_a_promotion() {
    assert_eq!(summarize(&dc2("left")).state, State::Critical);
    assert!(action(&dc2("left")).contains("promote -force dc1"));
}

#[test]
fn what_a_promotion_has_left_behind_is_a_warning() {
    for (kind, state) in [("token", State::Warning), ("unknown", State::Healthy)] {
        let mut report = report(&json!({}));
        report["LeftBehind"] = json!([{ "Kind": kind, "Text": "token 1 may write" }]);
        assert_eq!(summarize(&report).state, state);
    }
}

#[test]
fn a_primary_without_a_leader_affects_all_datacenters() {
    let mut report = dc2("leaderless");
    report["Status"]["Datacenters"][1]["Servers"][0]["Path"] = "down".into();
    assert!(summarize(&report).problems[0].affected[1].contains("global ACLs"));
    assert!(action(&report).contains("can lose the latest writes"));

    report["Status"]["Primary"]["Datacenter"] = "dc1".into();
    assert_eq!(summarize(&report).problems[0].affected.len(), 1);
}

#[test]
fn a_datacenter_that_has_just_elected_a_leader_is_not_called_leaderless() {
    let mut report = dc2("leaderless");
    report["Status"]["Datacenters"][1]["Leader"] = "dc2-a".into();
    report["RegisteredServers"] = json!([{ "Datacenter": "dc2", "Name": "dc2-a" }]);
    assert_eq!(titles(&report), ["dc2 is recovering from a server failure"]);
}

#[test]
fn a_degraded_link_is_a_problem_if_only_the_other_side_sees_it() {
    for (about, health) in [("dc2", "lossy"), ("dc2", "new-problem"), ("dc1", "lagging")] {
        let report = with_matrix(dc2("healthy"), true, about, health);
        assert_eq!(titles(&report), [format!("dc3 sees {about} as {health}")]);
    }
}

#[test]
fn datacenters_with_the_same_problem_share_a_finding() {
    let mut report = dc2("lossy");
    report["Status"]["Datacenters"][2]["Health"] = "lossy".into();
    assert_eq!(titles(&report), ["Packets to dc2 and dc3 get lost"]);
    report["Status"]["Datacenters"][2]["Health"] = "lost".into();
    assert_eq!(titles(&report), ["dc3 is lost", "Packets to dc2 get lost"]);
}

#[test]
fn a_failed_network_is_told_from_a_failed_datacenter() {
    let mut isolated = dc2("lost");
    isolated["Status"]["Datacenters"][2]["Health"] = "lost".into();
    assert_eq!(titles(&isolated), ["dc1 reaches no other datacenter"]);

    let seen = |is_current| titles(&with_matrix(dc2("lost"), is_current, "dc2", "healthy"));
    assert_eq!(seen(true), ["dc1 cannot reach dc2, but dc3 can"]);
    assert_eq!(seen(false), ["dc2 is lost"]);
}

#[test]
fn a_link_between_two_others_has_failed_unless_one_is_just_stopping_or_returning() {
    let failed = with_matrix(dc2("healthy"), true, "dc2", "lost");
    assert_eq!(titles(&failed), ["The link between dc2 and dc3 has failed"]);

    let mut returning = failed.clone();
    returning["Status"]["Datacenters"][1]["HeldSeconds"] = 2.0.into();
    assert!(titles(&returning).is_empty());

    let mut stopping = failed;
    stopping["Status"]["Datacenters"][1]["Servers"][0]["Path"] = "down".into();
    assert!(titles(&stopping).is_empty());
}

#[test]
fn a_partial_datacenter_without_failed_servers_is_recovering_or_has_a_failed_path() {
    let mut report = dc2("partial");
    assert_eq!(titles(&report), ["dc2 is recovering from a server failure"]);

    report["Status"]["Datacenters"][1]["Servers"][0]["WatchedBy"] = json!([{ "Path": "down" }]);
    assert_eq!(titles(&report), ["Some servers of dc1 cannot reach all servers of dc2"]);
}

#[test]
fn a_rejected_certificate_comes_before_the_unconfirmed_instances_that_it_causes() {
    let unconfirmed = json!([{ "Datacenter": "dc2", "Instances": 1, "LastResort": true }]);
    let mut report = with_dc2(
        "one-way",
        &json!({ "Outcome": "nowhere", "Now": [], "Unconfirmed": unconfirmed }),
    );
    report["Servers"] = json!([{ "Datacenter": "dc1", "RejectedCertificates": ["dc2"] }]);

    let [cause, effect] = &summarize(&report).problems[..] else { panic!("{:?}", titles(&report)) };
    assert_eq!(cause.title, "dc1 cannot reach dc2: a certificate is rejected");
    assert!(action(&report).contains("`causeway federation diagnose`"));
    assert!(effect.affected[0].contains("last known addresses in dc2"), "{effect:?}");
    assert_eq!(
        effect.traffic,
        ["Lookups of web from dc1 get the last known addresses in dc2, which may be dead."]
    );
}

#[test]
fn a_failed_server_is_a_problem_before_and_after_autopilot_has_removed_it() {
    let mut report = with_left_server(3, json!([]));
    report["Status"]["Datacenters"][0]["Servers"][2]["Path"] = "down".into();
    assert_eq!(
        summarize(&report).problems[0].evidence,
        ["Gossip reports these servers as failed: a2."]
    );

    let failed = json!([{ "Datacenter": "dc1", "Name": "s3", "FailureIndex": 9 }]);
    let report = with_left_server(2, failed.clone());
    let [finding] = &summarize(&report).problems[..] else { panic!("{:?}", titles(&report)) };
    assert_eq!(finding.title, "1 of 3 servers of dc1 is down");
    assert_eq!(finding.affected, ["Nobody yet, but one more server failure stops writes in dc1."]);
    assert!(action(&report).contains("`causeway force-leave s3`"));
    assert!(
        !summarize(&with_left_server(4, failed)).problems[0].affected[0].contains("stops writes")
    );
}

#[test]
fn a_server_that_has_left_is_no_problem_unless_two_voters_remain() {
    let alive = json!([{ "Datacenter": "dc1", "Name": "s3" }]);
    assert!(titles(&with_left_server(3, alive)).is_empty());

    let replica = json!([{ "Datacenter": "dc1", "Name": "a2", "ReadReplica": true }]);
    for report in [with_left_server(2, json!([])), with_left_server(3, replica)] {
        assert_eq!(titles(&report), ["dc1 cannot tolerate a server failure"]);
    }
}

#[test]
fn servers_that_were_replaced_under_other_names_are_no_problem() {
    for (joins, failures, state) in [
        (&[1, 2, 11][..], &[10][..], State::Healthy),
        (&[1, 2, 9], &[10], State::Healthy),
        (&[11, 21, 31], &[10, 20, 30], State::Healthy),
        (&[1, 2, 3], &[10, 20], State::Warning),
        (&[1, 2, 3, 11], &[10], State::Warning),
    ] {
        let present = joins.iter().enumerate().map(|(number, index)| {
            json!({ "Datacenter": "dc1", "Name": format!("a{number}"), "JoinIndex": index })
        });
        let failed = failures.iter().map(|index| {
            json!({ "Datacenter": "dc1", "Name": format!("old{index}"), "FailureIndex": index })
        });
        let report = with_left_server(joins.len(), Value::from_iter(present.chain(failed)));
        assert_eq!(summarize(&report).state, state, "{joins:?} {failures:?}");
    }
}
