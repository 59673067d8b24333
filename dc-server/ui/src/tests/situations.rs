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
    for (failure, disk_full, action) in [
        (Some("cannot write"), true, "Free disk space on dc2-a."),
        (Some(MARKUP), false, "Fix the reported error on dc2-a."),
        (None, false, "Check the network between the servers of dc2"),
    ] {
        let server = json!({ "Datacenter": "dc2", "Server": "dc2-a", "RaftFailure": failure, "DiskFull": disk_full });
        let timeline = json!({ "Events": [], "Servers": [server] });
        let api = federation("leaderless", &json!({})).with("/v1/federation/timeline", timeline);
        check(&api, "/ui/", &[action], &["Start the failed servers", "Also:"]).await;
    }
}

#[tokio::test]
async fn a_partial_failover_is_a_problem_but_configured_weights_are_not() {
    let api = federation("healthy", &divided("too-few-healthy"));
    check(
        &api,
        "/ui/",
        &["too few healthy instances of the service web</h1>", "web 25 %</text>"],
        &[],
    )
    .await;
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
    check(
        &paused(true),
        "/ui/",
        &["at the time of the pause", "continues by itself"],
        &["-resume"],
    )
    .await;
}

#[tokio::test]
async fn a_drain_names_the_lookups_that_have_not_left() {
    let draining = |dc: &str| {
        let drain = json!({ "Datacenter": dc, "State": "draining", "Share": 100, "Paused": "x" });
        federation("healthy", &json!({})).with("/v1/federation/drain", json!([drain]))
    };
    check(&draining("dc1"), "/ui/", &["dc1 still gets lookups of web."], &[]).await;
    check(&draining("dc2"), "/ui/", &[], &["still gets lookups"]).await;
}

#[tokio::test]
async fn a_blocked_path_is_shown_before_anybody_needs_it() {
    let caller = json!({ "FailedPaths": [{ "Datacenter": "dc2", "Error": MARKUP }] });
    let texts = ["to dc2 would not work</h1>", "do not need dc2 now", "web blocked</text>"];
    check(&federation("healthy", &caller), "/ui/", &texts, &[]).await;
}

#[tokio::test]
async fn errors_are_shown_although_no_lookups_move() {
    let rate = json!({ "Service": "web", "Datacenter": "dc1", "Requests": 200, "Errors": 60 });
    let errors = json!({ "WindowSeconds": 30, "Rates": [rate] });
    let api = federation("healthy", &json!({})).with("/v1/federation/failover/errors", errors);
    check(&api, "/ui/", &["service web in dc1 fail</h1>", "30 % errors: web</text>"], &[]).await;
}

#[tokio::test]
async fn missing_facts_are_not_reported_as_health() {
    let unknown = json!({ "Unknown": [{ "Datacenter": "dc2", "Reason": MARKUP }] });
    let api = federation("healthy", &json!({})).with("/v1/federation/failover", unknown);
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

#[tokio::test]
async fn hidden_services_are_not_reported_as_healthy() {
    let api = FakeApi { is_filtered: true, ..federation("healthy", &json!({})) };
    check(&api, "/ui/", &["partly known</h1>", "Their state is unknown"], &["are healthy"]).await;
}

#[tokio::test]
async fn hidden_records_are_not_reported_as_absent() {
    let api = FakeApi { is_filtered: true, ..hostile_api() };
    let api = api.with("/v1/internal/ui/services", json!([])).with("/v1/kv/", json!([]));
    check(&api, "/ui/dc1/services", &["can see no services"], &["are registered"]).await;
    check(&api, "/ui/dc1/kv", &["can see no keys"], &["There are no keys"]).await;
}

#[tokio::test]
async fn the_services_of_a_lost_datacenter_are_unknown_without_a_mirror() {
    let text = ["The services of dc2 are unknown here"];
    check(&federation("lost", &json!({})), "/ui/", &text, &[]).await;
    check(&hostile_api(), "/ui/", &[], &text).await;
}

#[tokio::test]
async fn a_lost_datacenter_does_not_fail_the_page_of_certificates() {
    let mut api = FakeApi { unreachable: Some("dc2"), ..hostile_api() };
    api.answers.remove("/v1/federation/mesh/ca");
    let texts = ["no certificate authority yet in dc1.", "certificates of dc2 are unknown"];
    check(&api, "/ui/dc1/certificates", &texts, &[]).await;
}

#[tokio::test]
async fn shared_advice_describes_a_limited_number_of_services_separately() {
    let api = federation("healthy", &divided("too-few-healthy"));
    let services = [("a", 100), ("b", 50), ("c", 25), ("d", 25), ("e", 25)].map(|(name, moved)| {
        let mut service = api.answers["/v1/federation/failover"]["Services"][0].clone();
        service["Service"] = name.into();
        service["Callers"][0]["Moved"] = moved.into();
        service["Callers"][0]["PendingReturn"] = json!({ "Text": format!("waits for {name}") });
        service
    });
    let api = api.with("/v1/federation/failover", json!({ "Services": services }));
    let texts =
        ["50 % of the lookups of b", "/b#instances", "From dc1: Waits for b.", "2 more services"];
    check(&api, "/ui/", &texts, &["/d#instances"]).await;
}

#[tokio::test]
async fn a_stuck_drain_says_how_to_complete_it_until_the_datacenter_is_lost() {
    let remaining = json!([{ "Service": "db", "Callers": "dc2", "Reason": MARKUP }]);
    let drains =
        json!([{ "Datacenter": "dc2", "State": "draining", "Share": 100, "Remaining": remaining }]);
    let api = |health| federation(health, &json!({})).with("/v1/federation/drain", drains.clone());
    check(&api("healthy"), "/ui/", &["federation accept", "its own callers"], &["Do not begin"])
        .await;
    check(&api("lost"), "/ui/", &["finish the maintenance", "return dc2"], &["Also:"]).await;
}

/// Each event is about dc2, and has the second, the reporting datacenter, the kind and the text.
fn with_events(events: &[(i64, &str, &str, &str)]) -> FakeApi {
    let events = events.iter().map(|(second, dc, kind, text)| {
        json!({ "TimeMs": second * 1000, "Datacenter": dc, "Server": "a1", "About": "dc2", "Kind": kind, "Text": text, "MovedFrom": [] })
    });
    hostile_api().with("/v1/federation/timeline", json!({ "Events": Value::from_iter(events) }))
}

#[tokio::test]
async fn a_failover_is_headed_by_its_start() {
    let api = with_events(&[
        (10, "dc2", "effect", "lookups of web have moved"),
        (50, "dc2", "effect", "lookups of web are back"),
    ]);
    let heading = "00:00:10</span> dc2: lookups of web have moved; since 00:00:50";
    check(&api, "/ui/", &[heading], &[]).await;
}

#[tokio::test]
async fn an_empty_timeline_says_what_it_leaves_out() {
    check(&with_events(&[]), "/ui/", &["fails without a failover policy"], &[]).await;
}

#[tokio::test]
async fn the_first_screen_of_a_healthy_federation_says_that_it_is_not_ready() {
    let api = federation("healthy", &json!({}));
    check(&api, "/ui/", &["are healthy</h1>", "not ready to lose dc2"], &[]).await;
}

#[tokio::test]
async fn agents_that_cannot_report_are_named_with_the_cause() {
    for (cause, text) in [("denied", "a token is missing"), (MARKUP, "&lt;script")] {
        let agents = json!([{ "Cause": cause, "Count": 3, "Nodes": ["app1", "app2"] }]);
        let dc = json!({ "Name": "dc1", "Own": true, "Health": "healthy", "SyncFailures": agents });
        let status = json!({ "Datacenter": "dc1", "Server": "dc1-a", "Datacenters": [dc] });
        let api = federation("healthy", &json!({})).with("/v1/federation/status", status);
        let title = "3 agents in dc1 cannot report to the servers</h1>";
        check(&api, "/ui/", &[title, "app1, app2 and 1 more: ", text], &[]).await;
    }
}

#[tokio::test]
async fn rejected_servers_are_a_problem() {
    let mut api = federation("healthy", &json!({}));
    api.answers.get_mut("/v1/federation/status").unwrap()["Refused"] = json!([{ "Name": MARKUP }]);
    check(&api, "/ui/", &["another cluster are rejected</h1>"], &[]).await;
}

#[tokio::test]
async fn the_age_of_a_current_mirror_does_not_count_up() {
    let mut api = federation("healthy", &json!({}));
    let status = api.answers.get_mut("/v1/federation/status").unwrap();
    status["Datacenters"][1]["MirrorAgeSeconds"] = json!(1.2);
    check(&api, "/ui/", &["1 s</data>"], &[]).await;
}

#[tokio::test]
async fn a_single_further_line_is_shown_instead_of_counted() {
    let api = federation("healthy", &divided("too-few-healthy"));
    let services = ["a", "b", "c", "d"].map(|name| {
        let mut service = api.answers["/v1/federation/failover"]["Services"][0].clone();
        service["Service"] = name.into();
        service
    });
    let api = api.with("/v1/federation/failover", json!({ "Services": services }));
    check(&api, "/ui/", &["Lookups of d from", "/d#instances"], &["and 1 more"]).await;
}

#[tokio::test]
async fn an_overload_is_shown_for_each_failover_reason() {
    for reason in ["too-few-healthy", "drained", "weights", "waiting"] {
        let mut caller = divided(reason);
        caller["Overload"] = json!({ "Datacenter": "dc2", "Text": "3.0 times" });
        let texts = ["web in dc2 are overloaded", "web: 3.0 times."];
        check(&federation("healthy", &caller), "/ui/", &texts, &[]).await;
    }
}

#[tokio::test]
async fn a_failover_to_a_smaller_standby_names_its_capacity() {
    let with_standby = |healthy: u64| {
        let mut caller = divided("too-few-healthy");
        caller["Now"] = json!([{ "Datacenter": "dc2", "Service": "web", "Instances": healthy }]);
        caller["Sizes"] = json!([
            { "Datacenter": "dc1", "Service": "web", "Healthy": 0, "Normal": 5 },
            { "Datacenter": "dc2", "Service": "web", "Healthy": healthy, "Normal": healthy },
        ]);
        federation("healthy", &caller)
    };
    check(&with_standby(1), "/ui/", &["20 % of the normal capacity of dc1"], &[]).await;
    check(&with_standby(5), "/ui/", &[], &["normal capacity"]).await;
}

#[tokio::test]
async fn one_way_links_are_explained_for_local_and_remote_reports() {
    let text = ["One-way means that packets from dc2 arrive"];
    check(&federation("one-way", &json!({})), "/ui/", &text, &[]).await;

    let mut api = federation("lost", &json!({}));
    check(&api, "/ui/", &[], &text).await;
    let cell = json!({ "Datacenter": "dc2", "Health": "one-way" });
    let status = api.answers.get_mut("/v1/federation/status").unwrap();
    status["Matrix"] = json!([{ "From": "dc3", "Current": true, "To": [cell] }]);
    check(&api, "/ui/", &text, &[]).await;
}

#[tokio::test]
async fn a_failed_join_is_named_until_the_server_has_found_the_federation() {
    let api = |primary: &str, datacenters: usize| {
        let mut api = federation("healthy", &json!({}));
        let status = api.answers.get_mut("/v1/federation/status").unwrap();
        status["Primary"] = json!({ "Datacenter": primary });
        status["FailedJoins"] = json!([{ "Address": "wan:8302", "Reason": "timed out" }]);
        status["Datacenters"].as_array_mut().unwrap().truncate(datacenters);
        api
    };
    let cause = "dc1-a cannot join the WAN pool through wan:8302: timed out";
    check(&api("dc3", 1), "/ui/", &[cause, "second primary"], &["Also:"]).await;
    check(&api("dc3", 2), "/ui/", &[cause, "second primary"], &[]).await;
    check(&api("dc1", 1), "/ui/", &[cause, "diagnose wan:8302"], &["promote -force"]).await;
    check(&api("dc3", 3), "/ui/", &["are healthy</h1>"], &[cause]).await;
}

fn with_warning(kind: &str, caller: &Value) -> FakeApi {
    let server = json!({ "Datacenter": "dc1", "Server": "dc1-a", "Warnings": [{ "Kind": kind, "Text": MARKUP }] });
    federation("healthy", caller).with("/v1/federation/timeline", json!({ "Servers": [server] }))
}

#[tokio::test]
async fn every_warning_of_a_server_is_shown() {
    for (kind, title) in [
        ("certificate-expires", "servers in dc1 expire</h1>"),
        ("certificate-rejected", "reject the certificate of a node</h1>"),
        ("disk-low", "almost full</h1>"),
        ("stalled-server", "makes no progress</h1>"),
        ("replication-fails", "from the primary datacenter</h1>"),
        ("frequent-elections", "changes often</h1>"),
        ("table-full", "almost full</h1>"),
        ("no-mirrors", "cannot fail over</h1>"),
        ("of-a-later-version", "report a problem</h1>"),
    ] {
        let api = with_warning(kind, &json!({ "Policy": true }));
        check(&api, "/ui/", &[title, "dc1-a in dc1: &lt;script"], &[]).await;
    }
}

#[tokio::test]
async fn the_map_does_not_blame_a_healthy_datacenter_for_a_service_of_a_lost_one() {
    let unconfirmed = json!([{ "Datacenter": "dc2", "Instances": 1, "LastResort": true }]);
    let caller = json!({ "Outcome": "nowhere", "Now": [], "Unconfirmed": unconfirmed });
    let texts = ["web is down</h1>", "callers affected</text>", "dc2 is lost"];
    check(&federation("lost", &caller), "/ui/", &texts, &["web down</text>"]).await;
}
