//! What the start page and the plot say, given the facts of the servers.

use serde_json::{Value, json};

use super::{FakeApi, MARKUP, get, hostile_api};

/// Three datacenters whose servers all run. `caller` has the fields of the lookups of `web` from dc1 that
/// differ from the normal state.
fn federation(dc2_health: &str, caller: &Value) -> FakeApi {
    let dc = |name: &str, health: &str| {
        let servers = json!([{ "Name": format!("{name}-a"), "Status": "alive", "Path": "up" }]);
        json!({ "Name": name, "Own": name == "dc1", "Health": health, "Leader": "a", "Servers": servers })
    };
    let datacenters = [dc("dc1", "healthy"), dc("dc2", dc2_health), dc("dc3", "healthy")];
    let mut lookups = json!({
        "Datacenter": "dc1", "Outcome": "own", "Reason": "requested", "Now": [target("dc1", 100)], "Then": [],
    });
    lookups.as_object_mut().unwrap().extend(caller.as_object().unwrap().clone());
    let web = json!({ "Service": "web", "Outcome": lookups["Outcome"], "Callers": [lookups] });
    let status = json!({ "Datacenter": "dc1", "Server": "dc1-a", "Datacenters": datacenters });
    hostile_api()
        .with("/v1/federation/status", status)
        .with("/v1/federation/failover", json!({ "Services": [web] }))
        .with("/v1/federation/drain", json!([]))
}

fn target(dc: &str, share: u8) -> Value {
    json!({ "Datacenter": dc, "Service": "web", "Instances": 2, "Share": share })
}

fn divided(reason: &str) -> Value {
    json!({
        "Outcome": "elsewhere", "Reason": reason, "Moved": 25, "Now": [target("dc1", 75), target("dc2", 25)],
        "Ceilings": [{ "Datacenter": "dc1", "Reason": reason, "Text": MARKUP }],
    })
}

async fn check(api: &FakeApi, path: &str, present: &[&str], absent: &[&str]) {
    let (_, _, page) = get(api, path).await;
    for text in present {
        assert!(page.contains(text), "{text} is missing: {page}");
    }
    for text in absent.iter().chain(&["<script>"]) {
        assert!(!page.contains(text), "{text} is shown: {page}");
    }
}

#[tokio::test]
async fn a_lost_datacenter_has_no_readiness() {
    let api = federation("lost", &json!({}));
    check(&api, "/ui/", &["dc2 is lost</h1>", "Loss of dc1"], &["Loss of dc2"]).await;
}

#[tokio::test]
async fn advice_without_a_leader_follows_the_evidence() {
    for (failure, action) in [
        (Some("No space left on device"), "Free disk space on dc2-a."),
        (Some(MARKUP), "Fix the reported error on dc2-a."),
        (None, "Check the network between the servers of dc2"),
    ] {
        let server = json!({ "Datacenter": "dc2", "Server": "dc2-a", "RaftFailure": failure });
        let timeline = json!({ "Events": [], "Servers": [server] });
        let api = federation("leaderless", &json!({})).with("/v1/federation/timeline", timeline);
        check(&api, "/ui/", &[action], &["Start the failed servers", "Also:"]).await;
    }
}

#[tokio::test]
async fn a_partial_failover_is_a_problem_but_configured_weights_are_not() {
    let api = federation("healthy", &divided("too-few-healthy"));
    check(&api, "/ui/", &["too few healthy instances of web</h1>", "web 25 %</text>"], &[]).await;
    let api = federation("healthy", &divided("weights"));
    check(&api, "/ui/", &["are healthy</h1>", "web 25 %</text>"], &["failed over"]).await;
}

#[tokio::test]
async fn a_pause_that_ends_by_itself_needs_no_command() {
    let paused = |by_rule: bool| {
        let drain = json!({ "Datacenter": "dc1", "State": "draining", "Share": 25, "Paused": "x", "PausedByRule": by_rule });
        federation("healthy", &divided("drained")).with("/v1/federation/drain", json!([drain]))
    };
    check(&paused(false), "/ui/", &["paused at 25 %</h1>", "-resume dc1"], &["Also:"]).await;
    check(&paused(true), "/ui/", &["continues by itself"], &["-resume"]).await;
}

#[tokio::test]
async fn a_blocked_path_is_shown_before_anybody_needs_it() {
    let caller = json!({ "FailedPaths": [{ "Datacenter": "dc2", "Error": MARKUP }] });
    let texts = ["cannot connect to web in dc2</h1>", "do not need dc2 now", "web blocked</text>"];
    check(&federation("healthy", &caller), "/ui/", &texts, &[]).await;
}

#[tokio::test]
async fn errors_are_shown_although_no_lookups_move() {
    let rate = json!({ "Service": "web", "Datacenter": "dc1", "Requests": 200, "Errors": 60 });
    let errors = json!({ "WindowSeconds": 30, "Rates": [rate] });
    let api = federation("healthy", &json!({})).with("/v1/federation/failover/errors", errors);
    check(&api, "/ui/", &["to web in dc1 fail</h1>", "30 % errors: web</text>"], &[]).await;
}

#[tokio::test]
async fn missing_facts_are_not_reported_as_health() {
    let mut api = federation("healthy", &json!({}));
    api.answers.remove("/v1/federation/failover");
    check(&api, "/ui/", &["partly known</h1>"], &["answers its own callers"]).await;
}

#[tokio::test]
async fn the_plot_stacks_the_shares_and_marks_the_time_without_history() {
    let changes = json!([
        { "TimeMs": 1_800_000, "Shares": [target("dc1", 100)], "Reason": "requested", "Text": "" },
        { "TimeMs": 2_700_000, "Shares": [target("dc1", 75), target("dc2", 25)], "Reason": "errors", "Text": MARKUP },
    ]);
    let caller = json!({ "History": { "UntilMs": 3_599_999, "Changes": changes } });
    let api = federation("healthy", &caller);
    let texts = [
        "history is incomplete",
        r#"class="unknown" d="M0.0 100v-100H500.0v100z""#,
        r#"class="series-1" d="M750.0 25v-25H1000.0v25z""#,
        "00:45:00 dc1 75 %, dc2 25 %: &lt;script",
    ];
    check(&api, "/ui/dc1/services/web", &texts, &[]).await;
    let absent = ["history is incomplete", "dc1 100 %"];
    check(&api, "/ui/dc1/services/web?minutes=5", &["M0.0 25v-25H1000.0"], &absent).await;
}
