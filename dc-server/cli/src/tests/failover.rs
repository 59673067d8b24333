//! Tests of `failover explain`.

use expect_test::expect;

use super::assert_exchange;

const REPORT: &str = r#"{"Lost":["dc2"],"Services":[
    {"Service":"cache","Outcome":"nowhere","Callers":[]},
    {"Service":"db","Outcome":"overloaded","Load":3.0,"Callers":[
        {"Datacenter":"dc1","Policy":true,"Outcome":"elsewhere",
         "Now":[{"Datacenter":"dc2","Service":"db","Instances":3}],
         "Then":[{"Datacenter":"dc1","Service":"db","Instances":1},{"Datacenter":"dc3","Service":"db","Instances":1}]},
        {"Datacenter":"dc2","Policy":true,"Outcome":"lost",
         "Now":[{"Datacenter":"dc2","Service":"db","Instances":3}],"Then":[]}]}],
    "Nowhere":["cache"],"Overloaded":["db"],"Unknown":[{"Datacenter":"dc3","Reason":"it is lost"}]}"#;

const FINE: &str = r#"{"Lost":["dc1"],"Services":[],"Nowhere":[],"Overloaded":[],"Unknown":[]}"#;

#[test]
fn failover_explain_prints_a_table() {
    assert_exchange(
        &["failover", "explain", "-lose=dc2", "-overload=2"],
        &[(200, REPORT)],
        "",
        expect![[r#"
            > GET /v1/federation/failover?lose=dc2&overload=2
            Without dc2:

            Service  Callers  Now                Then                                Outcome
            cache    -        -                  -                                   unavailable: no instances in other datacenters
            db       dc1      dc2 (3 instances)  dc1 (1 instance), dc3 (1 instance)  elsewhere, overloaded (3.0 times)
            db       dc2      dc2 (3 instances)  -                                   lost

            Unavailable: cache

            Overloaded: db
            ! dc3 did not respond, so its callers are not listed: it is lost
            = 2"#]],
    );
}

#[test]
fn failover_explain_reports_each_datacenter() {
    let answers = [(200, r#"["dc1","dc2"]"#), (200, FINE), (200, REPORT)];
    assert_exchange(
        &["failover", "explain", "-lose=*"],
        &answers,
        "",
        expect![[r#"
            > GET /v1/catalog/datacenters
            > GET /v1/federation/failover?lose=dc1
            > GET /v1/federation/failover?lose=dc2
            Without dc1:

            No services to report.

            Without dc2:

            Service  Callers  Now                Then                                Outcome
            cache    -        -                  -                                   unavailable: no instances in other datacenters
            db       dc1      dc2 (3 instances)  dc1 (1 instance), dc3 (1 instance)  elsewhere, overloaded (3.0 times)
            db       dc2      dc2 (3 instances)  -                                   lost

            Unavailable: cache

            Overloaded: db
            = 2"#]],
    );
    let answers = [(200, r#"["dc1"]"#), (200, FINE)];
    assert_exchange(
        &["failover", "explain", "-lose=*", "-format=json"],
        &answers,
        "",
        expect![[r#"
        > GET /v1/catalog/datacenters
        > GET /v1/federation/failover?lose=dc1
        [
          {
            "Lost": [
              "dc1"
            ],
            "Services": [],
            "Nowhere": [],
            "Overloaded": [],
            "Unknown": []
          }
        ]
        = 0"#]],
    );
}

#[test]
fn failover_explain_reports_errors() {
    assert_exchange(
        &["failover", "explain", "-lose=dc9"],
        &[(400, "no such datacenter")],
        "",
        expect![[r#"
            > GET /v1/federation/failover?lose=dc9
            ! Error explaining the failover: Unexpected response code: 400 (no such datacenter)
            = 1"#]],
    );
}

#[test]
fn failover_status_lists_only_lookups_that_have_moved() {
    let report = r#"{"Services":[{"Service":"web","Callers":[
        {"Datacenter":"dc1","Reason":"requested","Now":[{"Datacenter":"dc1","Instances":3}],
         "FailedPaths":[{"Datacenter":"dc2","Service":"web","Error":"10.2.0.5:80: no response"}]},
        {"Datacenter":"dc2","Reason":"waiting","Now":[{"Datacenter":"dc1","Instances":3}],
         "PendingReturn":{"Text":"lookups move back after the hold-down time"}},
        {"Datacenter":"dc3","Reason":"degraded","Moved":25,"Ceilings":[{"Datacenter":"dc2","Text":"dc2 is lossy"}],
         "Now":[{"Datacenter":"dc2","Instances":3,"Share":75},{"Datacenter":"dc1","Instances":1,"Share":25}]},
        {"Datacenter":"dc4","Reason":"no-policy","Now":[]}]}]}"#;
    let rates = r#"{"WindowSeconds":30,"Rates":[
        {"Service":"web","Datacenter":"dc1","Callers":"dc2","Requests":200,"Errors":61,"Action":"lookups stay"},
        {"Service":"web","Datacenter":"dc1","Requests":900,"Errors":0,"LatencyMs":1.5}]}"#;
    let facts =
        r#"{"Lookups":[{"Service":"web","Asked":true,"Datacenter":"dc4","Outcome":"nowhere"}]}"#;
    assert_exchange(
        &["failover", "status"],
        &[(200, report), (200, r#""10.1.0.1:8300""#), (200, rates), (200, facts)],
        "",
        expect![[r#"
            > GET /v1/federation/failover?stale
            > GET /v1/status/leader
            > GET /v1/federation/failover/errors
            > GET /v1/federation/report?stale
            Service  Callers  Answered by                                      Moved  Reason
            web      dc2      dc1 (3 instances)                                -      lookups have not moved back to the preferred datacenter yet; lookups move back after the hold-down time
            web      dc3      dc2 (3 instances, 75 %), dc1 (1 instance, 25 %)  25 %   dc2 is lossy
            web      dc4      -                                                -      unavailable: no healthy instance; no failover policy leads to another datacenter

            Failed paths:
            Service  Callers  Cannot reach  Error
            web      dc1      dc2           10.2.0.5:80: no response

            Requests in the last 30 s:
            Service  Answered by  Reported by     Requests  Errors  Latency  Action
            web      dc1          callers in dc2  200       30.5 %  -        lookups stay
            web      dc1          instances       900       0.0 %   1.5 ms   -

            CRITICAL: web is down
              What is wrong    web ran until lately, but all its instances were deregistered.
              What to do       Start web again, or repair the registration.
                               If these lookups are a mistake, stop the callers. This finding ends 15 minutes after their last lookup.
            = 0"#]],
    );
}

const LOST_SERVICE_AND_FAILED_PATH: &str = r#"{"Lost":["dc2"],"Services":[{"Service":"batch"},{"Service":"web","Callers":[
    {"Datacenter":"dc1","Now":[{"Datacenter":"dc1","Instances":3}],
     "FailedPaths":[{"Datacenter":"dc3","Service":"web","Error":"no response"}]}]}]}"#;

#[test]
fn the_json_of_failover_status_lists_a_service_of_a_lost_datacenter() {
    assert_exchange(
        &["failover", "status", "-format=json"],
        &[(200, LOST_SERVICE_AND_FAILED_PATH)],
        "",
        expect![[r#"
            > GET /v1/federation/failover?stale
            [
              {
                "Policy": false,
                "Now": [],
                "Reason": "unreachable",
                "Moved": 0,
                "Then": [],
                "Datacenter": "",
                "Outcome": "nowhere",
                "Service": "batch",
                "Text": "unavailable: only runs in lost datacenters"
              }
            ]
            ! Some paths fail: add -detailed to list them
            ! dc2 is lost, so its callers are not listed
            = 0"#]],
    );
}

#[test]
fn the_detailed_json_of_failover_status_has_all_that_its_text_says() {
    assert_exchange(
        &["failover", "status", "-format=json", "-detailed"],
        &[
            (200, LOST_SERVICE_AND_FAILED_PATH),
            (200, r#""10.1.0.1:8300""#),
            (200, r#"{"WindowSeconds":30}"#),
        ],
        "",
        expect![[r#"
            > GET /v1/federation/failover?stale
            > GET /v1/status/leader
            > GET /v1/federation/failover/errors
            {
              "Lookups": [
                {
                  "Policy": false,
                  "Now": [],
                  "Reason": "unreachable",
                  "Moved": 0,
                  "Then": [],
                  "Datacenter": "",
                  "Outcome": "nowhere",
                  "Service": "batch",
                  "Text": "unavailable: only runs in lost datacenters"
                }
              ],
              "FailedPaths": [
                {
                  "Service": "web",
                  "Callers": "dc1",
                  "Datacenter": "dc3",
                  "Error": "no response"
                }
              ],
              "ErrorRates": {
                "WindowSeconds": 30,
                "Rates": [],
                "Unknown": []
              },
              "Lost": [
                "dc2"
              ],
              "Unknown": []
            }
            ! dc2 is lost, so its callers are not listed
            = 0"#]],
    );
}

#[test]
fn all_datacenters_that_answer_permit_their_returns() {
    let answers =
        [(200, r#"["dc1","dc2","dc3"]"#), (200, "true"), (500, "dc2 is lost"), (200, "false")];
    assert_exchange(
        &["failover", "return", "-all"],
        &answers,
        "",
        expect![[r#"
            > GET /v1/catalog/datacenters
            > PUT /v1/federation/failover/return?dc=dc1
            > PUT /v1/federation/failover/return?dc=dc2
            > PUT /v1/federation/failover/return?dc=dc3
            dc1: lookups may move back
            dc3: no lookups have failed over
            ! Error returning the lookups of dc2: Unexpected response code: 500 (dc2 is lost)
            = 1"#]],
    );
}

/// Runs a command, and returns its exit code and its error.
fn outcome(args: &[&str], answers: &[(u16, &str)]) -> (u8, String) {
    let (addr, server) = super::agent(answers);
    let output = super::run_cli(args, &[("CONSUL_HTTP_ADDR", &addr.to_string())], "");
    server.join().unwrap();
    (output.code, output.err)
}

#[test]
fn a_misspelled_service_is_an_error() {
    let absent = [(200, FINE), (404, ""), (404, ""), (404, "")];
    let check = |args: &[&str], before: &[(u16, &str)]| {
        let (code, error) = outcome(args, &[before, &absent[..]].concat());
        assert_eq!(code, 1, "{args:?}");
        assert!(error.starts_with("There is no service \"biling\""), "{error}");
    };
    check(&["failover", "explain", "-lose=dc1", "-service=biling"], &[]);
    check(&["failover", "status", "-service=biling"], &[]);
    check(&["failover", "return", "biling"], &[(200, "false")]);
    check(&["failover", "return", "-all", "biling"], &[(200, r#"["dc1"]"#), (200, "false")]);
}

#[test]
fn a_service_that_may_exist_is_no_error() {
    let code = |report: (u16, &str), entries: &[(u16, &str)]| {
        let answers = [&[(200, "false"), report][..], entries].concat();
        outcome(&["failover", "return", "batch"], &answers).0
    };
    assert_eq!(code((200, LOST_SERVICE_AND_FAILED_PATH), &[]), 0, "it ran in a lost datacenter");
    assert_eq!(code((200, r#"{"NoMirror":["dc2"]}"#), &[]), 0, "it may have run there");
    assert_eq!(code((200, FINE), &[(200, "{}")]), 0, "it has a policy");
    assert_eq!(code((403, "Permission denied"), &[]), 0, "the token may not read the report");
}
