//! What the status says, given the JSON of a report.

mod datacenters;
mod services;

use serde_json::{Value, json};

use crate::{State, Summary};

/// Three healthy datacenters with one server each, as dc1 sees them. dc2 is the primary. Callers in dc1 ask for `web`, and
/// `lookup` has the fields of their lookups that differ from the normal state.
fn report(lookup: &Value) -> Value {
    let dc = |name: &str| {
        let servers = json!([{ "Name": format!("{name}-a"), "Status": "alive", "Path": "up" }]);
        json!({
            "Name": name, "Own": name == "dc1", "Health": "healthy", "HeldSeconds": 74.0, "MirrorAgeSeconds": 1.0,
            "Servers": servers,
        })
    };
    let mut web = json!({
        "Service": "web", "Asked": true, "Datacenter": "dc1", "Outcome": "own", "Reason": "requested", "Policy": true,
        "Now": [target("dc1", 100)],
    });
    web.as_object_mut().unwrap().extend(lookup.as_object().unwrap().clone());
    json!({
        "TimeMs": 1_000_000_000,
        "Status": {
            "Datacenter": "dc1", "Server": "dc1-a", "Primary": { "Datacenter": "dc2" },
            "Datacenters": [dc("dc1"), dc("dc2"), dc("dc3")],
        },
        "Lookups": [web],
    })
}

/// The same with another health of dc2.
fn with_dc2(health: &str, lookup: &Value) -> Value {
    let mut report = report(lookup);
    report["Status"]["Datacenters"][1]["Health"] = health.into();
    report
}

fn target(dc: &str, share: u8) -> Value {
    json!({ "Datacenter": dc, "Service": "web", "Instances": 2, "Share": share })
}

fn summarize(report: &Value) -> Summary {
    Summary::new(&serde_json::from_value(report.clone()).unwrap())
}

fn titles(report: &Value) -> Vec<String> {
    summarize(report).problems.into_iter().map(|finding| finding.title).collect()
}

/// Returns what to do about the most urgent finding.
fn action(report: &Value) -> String {
    Vec::from_iter(summarize(report).problems[0].action.iter().map(ToString::to_string)).join(" ")
}

#[test]
fn an_incomplete_status_is_not_healthy() {
    for (field, value, state) in [
        ("Filtered", json!(false), State::Healthy),
        ("Filtered", json!(true), State::Unknown),
        ("Unreachable", json!([{ "Datacenter": "dc2" }]), State::Unknown),
        ("Unreachable", json!([{ "Datacenter": "dc2", "Server": "dc2-a" }]), State::Unknown),
        ("Unreachable", json!([{ "Datacenter": "dc2", "Server": "gone" }]), State::Healthy),
    ] {
        let mut report = report(&json!({}));
        report[field] = value;
        assert_eq!(summarize(&report).state, state, "{}", report[field]);
    }
}

#[test]
fn the_age_of_each_backup_is_shown_beside_problems() {
    let mut report = with_dc2("lost", &json!({}));
    report["BackupsMs"] = json!({ "dc1": 999_000_000, "dc2": 0 });
    let backups = summarize(&report).facts.remove(0).text;
    assert_eq!(backups, "dc1: less than 2 h ago, dc2: 11 days ago, dc3: none known");
}

#[test]
fn the_manual_lists_every_code() {
    let manual = include_str!("../../../docs/reference/status.md");
    let causes = crate::causes::Cause::ALL.map(|cause| cause.as_str());
    let problems = crate::datacenters::Problem::ALL.map(|problem| problem.as_str());
    let warnings = answers::timeline::WarningKind::ALL.map(|kind| kind.as_str());
    for code in [&causes[..], &problems, &warnings].concat() {
        assert!(manual.contains(&format!("`{code}`")), "{code}");
    }
}
