//! Tests of `federation`.

use expect_test::expect;

use super::{agent, assert_exchange, assert_output, run_cli};

const STATUS: &str = r#"{"Datacenter":"dc1","Server":"a1","Datacenters":[
    {"Name":"dc1","Own":true,"Health":"healthy","Evidence":"a1 leads","RTTMillis":null,"Leader":"a1","Servers":[
        {"Name":"a1","Address":"10.0.0.1:8302","Status":"alive","Path":"up","RTTMillis":null,"LossPercent":null,
         "Leader":true,"Term":3,"Applied":20,"Load":null,"WatchedBy":[]}]},
    {"Name":"dc2","MirrorAgeSeconds":84.2,"Own":false,"Health":"lost","HeldSeconds":83.5,"Evidence":"1 of 1 servers down","RTTMillis":50.25,
     "Leader":null,"Servers":[
        {"Name":"b1","Address":"10.0.1.1:8302","Status":"failed","Path":"down","RTTMillis":50.25,"LossPercent":7.5,
         "Leader":false,"Term":null,"Applied":null,"Load":null,
         "WatchedBy":[{"Server":"a1","Path":"down","ForSeconds":1.5,"Reason":"no packet"}]},
        {"Name":"b2","Address":"10.0.1.2:8302","Status":"left","Path":"unknown","WatchedBy":[]}],
     "Requests":{"Direct":{"Breaker":"open","UnderWay":4},"Detours":{"Breaker":"closed","UnderWay":1},
                 "Relays":{"Breaker":"closed","UnderWay":0}}},
    {"Name":"dc3","Own":false,"Health":"healthy","HeldSeconds":9000,"Evidence":"fine","RTTMillis":20,"Leader":"c1",
     "Servers":[],"Requests":{"Direct":{"Breaker":"closed","UnderWay":0}}}],
    "Matrix":[
    {"From":"dc1","Current":true,"To":[{"Datacenter":"dc2","Health":"lost","RTTMillis":50.0},
                                       {"Datacenter":"dc3","Health":"healthy","RTTMillis":20.0}]},
    {"From":"dc2","Current":false,"To":[{"Datacenter":"dc1","Health":"healthy","RTTMillis":50.0}]}],
    "Removed":[{"Name":"dc8","TimeMs":7,"By":"a1.dc1"}]}"#;

const TIMELINE: &str = r#"{"Events":[
    {"TimeMs":1700000000123,"Datacenter":"dc1","Server":"a1","Sequence":1,"About":"dc2","Kind":"observation",
     "Text":"b1 can't be reached: no packet for 1.9s"},
    {"TimeMs":1700000001000,"Datacenter":"dc3","Server":"c10","Sequence":1,"About":"dc2","Kind":"verdict",
     "Text":"healthy -> lost: 1 of 1 servers down"}],
    "Servers":[],"Unreachable":[{"Datacenter":"dc2","Server":null,"Reason":"it is lost"},
                                {"Datacenter":"dc1","Server":"a2","Reason":"no answer in time"}]}"#;

#[test]
fn status_prints_datacenters_and_reachability() {
    assert_exchange(
        &["federation", "status"],
        &[(200, STATUS), (200, &format!(r#"{{"Status":{STATUS}}}"#))],
        "",
        expect![[r#"
            > GET /v1/federation/status
            > GET /v1/federation/report?stale
            As seen by a1 in dc1:

            Datacenter  Health   For    RTT     Leader  Up   Mirror  Breaker        Requests  Evidence
            dc1         healthy  -      -       a1      1/1  -       -              -         a1 leads
            dc2         lost     1m23s  50.2ms  -       0/1  1m24s   open (direct)  5         1 of 1 servers down
            dc3         healthy  2h30m  20.0ms  c1      0/0  -       closed         0         fine

            From \ To  dc1               dc2   dc3
            dc1        -                 lost  healthy 20.0ms
            dc2        (healthy 50.0ms)  -     ?
            dc3        ?                 ?     -

            Removed from the federation: dc8

            CRITICAL: dc2 is lost
              Since            83 s ago (1970-01-01 00:00:00 UTC)
              What is wrong    dc1 marked dc2 as lost. Servers that respond: 0 of 1.
              What to do       Check the power and the network of dc2.
                               If it will not come back, run `causeway federation remove dc2`.
            = 0"#]],
    );
}

#[test]
fn status_prints_servers_of_another_datacenter() {
    let args = ["federation", "status", "-servers", "-datacenter=dc1"];
    assert_exchange(
        &args,
        &[(200, STATUS), (403, "Permission denied")],
        "",
        expect![[r#"
            > GET /v1/federation/status?dc=dc1
            > GET /v1/federation/report?dc=dc1&stale
            As seen by a1 in dc1:

            Datacenter  Health   For    RTT     Leader  Up   Mirror  Breaker        Requests  Evidence
            dc1         healthy  -      -       a1      1/1  -       -              -         a1 leads
            dc2         lost     1m23s  50.2ms  -       0/1  1m24s   open (direct)  5         1 of 1 servers down
            dc3         healthy  2h30m  20.0ms  c1      0/0  -       closed         0         fine

            Server  Address        Status  Path     RTT     Loss  Leader  Term  Applied  Watched by
            a1.dc1  10.0.0.1:8302  alive   up       -       -     yes     3     20
            b1.dc2  10.0.1.1:8302  failed  down     50.2ms  7.5%  no      -     -        a1
            b2.dc2  10.0.1.2:8302  left    unknown  -       -     no      -     -

            From \ To  dc1               dc2   dc3
            dc1        -                 lost  healthy 20.0ms
            dc2        (healthy 50.0ms)  -     ?
            dc3        ?                 ?     -

            Removed from the federation: dc8
            = 0"#]],
    );
}

#[test]
fn timeline_prints_events_and_unreachable_servers() {
    assert_exchange(
        &["federation", "timeline", "-dc=dc2"],
        &[(200, TIMELINE)],
        "",
        expect![[r#"
        > GET /v1/federation/timeline?dc=dc2
        2023-11-14T22:13:20.123Z  a1.dc1   dc2  observation  b1 can't be reached: no packet for 1.9s
        2023-11-14T22:13:21.000Z  c10.dc3  dc2  verdict      healthy -> lost: 1 of 1 servers down
        ! No response from dc2: it is lost
        ! No response from a2.dc1: no answer in time
        = 0"#]],
    );
}

#[test]
fn json_output_and_errors_are_passed_through() {
    let one = r#"{"Events":[]}"#;
    let args = ["federation", "timeline", "-format=json"];
    assert_exchange(
        &args,
        &[(200, one)],
        "",
        expect![[r#"
        > GET /v1/federation/timeline
        {
          "Events": []
        }
        = 0"#]],
    );
    assert_exchange(
        &["federation", "status"],
        &[(500, "No cluster leader")],
        "",
        expect![[r#"
        > GET /v1/federation/status
        ! Error retrieving the status: Unexpected response code: 500 (No cluster leader)
        = 1"#]],
    );
}

const LEFT_BEHIND: &str = r#"[{"Kind":"auth-method","Text":"auth method pods stays in dc1"}]"#;

#[test]
fn status_prints_the_primary_and_what_was_restored_there() {
    let status = r#"{"Datacenter":"dc1","Server":"a1","Datacenters":[{"Name":"dc2","Health":"healthy"}],"Matrix":[],
        "Primary":{"Datacenter":"dc2","Epoch":1,"Restored":["service-resolver/web","acl-policy/ops"]}}"#;
    assert_exchange(
        &["federation", "status"],
        &[(200, status), (200, &format!(r#"{{"Status":{status},"LeftBehind":{LEFT_BEHIND}}}"#))],
        "",
        expect![[r#"
            > GET /v1/federation/status
            > GET /v1/federation/report?stale
            As seen by a1 in dc1:

            Datacenter  Health   For  RTT  Leader  Up   Mirror  Breaker  Requests  Evidence
            dc2         healthy  -    -    -       0/0  -       -        -

            From \ To  dc2
            dc2        -

            Primary datacenter: dc2 (promotion 1)
            Changes that only dc1 had, restored there: service-resolver/web, acl-policy/ops

            WARNING: The promotion of dc2 has left something behind
              What is wrong    auth method pods stays in dc1.
              What to do       Take the steps above. Each item disappears as soon as it is dealt with.
            = 0"#]],
    );
}

#[test]
fn federation_help_lists_subcommands() {
    assert_output(
        &["federation"],
        expect![[r#"
            ! Usage: causeway federation <subcommand> [options] [args]
            ! 
            !   Inspect and manage WAN federation.
            ! 
            ! Subcommands:
            !     accept       Accept that something fails with a datacenter
            !     diagnose     Test the network paths to the other servers
            !     drain        Move the lookups of a datacenter to others
            !     promote      Make a datacenter the primary one
            !     ready        Show whether a datacenter can be lost now
            !     remove       Remove a datacenter, or allow it to rejoin
            !     return       Let the lookups of a drained datacenter return
            !     status       Show the health of each datacenter
            !     timeline     Show events between datacenters
            = 1"#]],
    );
}

#[test]
fn readiness_names_what_would_fail() {
    let report = r#"[{"Datacenter":"dc2","Ready":"no","CalculatedMs":1766412130000,"DataAgeMs":1200,
        "Findings":[
            {"Answer":"no","Rule":"nowhere","Subject":"cache","Text":"runs only in dc2, serves lookups in dc1"},
            {"Answer":"yes","Rule":"capacity","Subject":"web","Text":"if it uses less than 60 % of its capacity now"}],
        "Practised":{"Outcome":"passed","StartedMs":1765720930000,"LastedMs":41000},
        "NewServices":2,"ChangedPolicies":1,"NotChecked":["free CPU","databases"]}]"#;
    assert_exchange(
        &["federation", "ready", "dc2"],
        &[(200, report)],
        "",
        expect![[r#"
        > GET /v1/federation/readiness?dc=dc2
        dc2 can be lost: no (calculated 2025-12-22 14:02:10 UTC, data at most 2 s old)
          nowhere   cache  runs only in dc2, serves lookups in dc1
          capacity  web    yes, if it uses less than 60 % of its capacity now
        Practised: 2025-12-14, passed, 41 s. Since then: 2 new services, 1 changed policy
        Not checked: free CPU, databases
        = 2"#]],
    );
    let unknown = r#"[{"Datacenter":"dc1","Ready":"yes"},{"Datacenter":"dc2","Ready":"unknown"}]"#;
    assert_exchange(
        &["federation", "ready"],
        &[(200, unknown)],
        "",
        expect![[r#"
        > GET /v1/federation/readiness
        dc1 can be lost: yes (calculated 1970-01-01 00:00:00 UTC, data at most 0 s old)
        Practised: never
        Not checked: 

        dc2 can be lost: unknown (calculated 1970-01-01 00:00:00 UTC, data at most 0 s old)
        Practised: never
        Not checked: 
        = 3"#]],
    );
}

#[test]
fn drains_are_started_shown_and_resumed() {
    let drain = r#"{"Datacenter":"dc2","State":"draining","Share":40,"ExpiresMs":1766412130000,
        "Paused":"web: 7 of 10 instances outside of dc2 pass","Reason":"new switches","Services":["web"]}"#;
    let started = format!(r#"{{"Drain":{drain},"Objections":[]}}"#);
    let all = format!("[{drain}]");
    assert_exchange(
        &["federation", "drain", "-over=10m", "-expires=3h", "-reason=new switches", "dc2"],
        &[(200, &started)],
        "",
        expect![[r#"
            > PUT /v1/federation/drain/dc2?over=10m&expires=3h&reason=new%20switches
            dc2: draining, the drain is at 40 %
              paused: web: 7 of 10 instances outside of dc2 pass
              expires: 2025-12-22 14:02:10 UTC
              services: web
              reason: new switches
              what to do: Keep dc2 running, and clear up the reason for the pause. Then continue with `causeway federation drain -resume dc2`. To cancel the drain, run `causeway federation return dc2`.
            = 0"#]],
    );
    assert_exchange(
        &["federation", "drain"],
        &[(200, &all)],
        "",
        expect![[r#"
            > GET /v1/federation/drain
            dc2: draining, the drain is at 40 %
              paused: web: 7 of 10 instances outside of dc2 pass
              expires: 2025-12-22 14:02:10 UTC
              services: web
              reason: new switches
              what to do: Keep dc2 running, and clear up the reason for the pause. Then continue with `causeway federation drain -resume dc2`. To cancel the drain, run `causeway federation return dc2`.
            = 0"#]],
    );
    let resume = ["federation", "drain", "-resume"];
    assert_exchange(
        &resume,
        &[(200, &all), (200, &started)],
        "",
        expect![[r#"
            > GET /v1/federation/drain
            > PUT /v1/federation/drain/dc2?resume=1
            dc2: draining, the drain is at 40 %
              paused: web: 7 of 10 instances outside of dc2 pass
              expires: 2025-12-22 14:02:10 UTC
              services: web
              reason: new switches
              what to do: Keep dc2 running, and clear up the reason for the pause. Then continue with `causeway federation drain -resume dc2`. To cancel the drain, run `causeway federation return dc2`.
            = 0"#]],
    );
    assert_exchange(
        &resume,
        &[(200, "[]")],
        "",
        expect![[r#"
        > GET /v1/federation/drain
        ! No datacenter is drained
        = 1"#]],
    );
}

#[test]
fn drains_show_the_connections_that_proxies_report() {
    let drains = r#"[{"Datacenter":"dc2","State":"draining","Share":40,"OpenConnections":3,"Rate":1.5},
        {"Datacenter":"dc3","State":"drained","Share":100}]"#;
    assert_exchange(
        &["federation", "drain"],
        &[(200, drains)],
        "",
        expect![[r#"
            > GET /v1/federation/drain
            dc2: draining, the drain is at 40 %
              open connections: 3 through proxies, 1.5 new connections or requests per second
              what to do: Do not begin the maintenance until the drain is complete. To cancel the drain, run `causeway federation return dc2`.

            dc3: drained, 100 % of its lookups are answered by other datacenters
              lookups: none recorded during the drain
              open connections: unknown
              what to do: Do the maintenance once open connections have ended. Afterwards, run `causeway federation return dc3`.
            = 0"#]],
    );
}

#[test]
fn refused_drains_and_returns_are_explained() {
    let refused = r#"{"Drain":null,"Objections":[
        {"Rule":"primary","Subject":"dc2","Text":"if no configuration entries change"}]}"#;
    assert_exchange(
        &["federation", "drain", "dc2"],
        &[(200, refused)],
        "",
        expect![[r#"
        > PUT /v1/federation/drain/dc2
        Refused. Remove the cause, or override a rule (-override=RULE or RULE:SERVICE):
          primary  dc2  if no configuration entries change
        = 2"#]],
    );
    let returning =
        r#"{"Drain":{"Datacenter":"dc2","State":"returning","Share":40},"Objections":[]}"#;
    assert_exchange(
        &["federation", "return", "-over=5m", "dc2"],
        &[(200, returning)],
        "",
        expect![[r#"
            > PUT /v1/federation/return/dc2?over=5m
            dc2: returning, the drain is at 40 %
              what to do: Nothing. Lookups move back in steps.
            = 0"#]],
    );
    assert_exchange(
        &["failover", "return", "web"],
        &[(200, "true")],
        "",
        expect![[r#"
            > PUT /v1/federation/failover/return/web
            Lookups of web may move back; "failover status" shows their progress
            = 0"#]],
    );
}

#[test]
fn datacenter_can_be_removed_and_readmitted() {
    assert_exchange(
        &["federation", "remove", "-force", "dc2"],
        &[
            (200, "true"),
            (
                200,
                r#"{"Datacenter":"dc1","Primary":{"Datacenter":"dc2"},"Removed":[{"Name":"dc2"}]}"#,
            ),
        ],
        "",
        expect![[r#"
            > PUT /v1/federation/remove/dc2?force=1
            > GET /v1/federation/status
            dc2 was removed
            ! CRITICAL: The federation has no primary datacenter
            !   What is wrong    dc2 is the primary datacenter, but it was removed, has left, or has not joined.
            !   What to do       First check whether dc2 will rejoin.
            !                    Only if dc2 is permanently lost, promote another datacenter. For dc1, run `causeway federation promote -force dc1`.
            = 0"#]],
    );
    assert_exchange(
        &["federation", "remove", "-undo", "dc2"],
        &[(200, "true"), (403, "Permission denied")],
        "",
        expect![[r#"
        > PUT /v1/federation/remove/dc2?undo=1
        > GET /v1/federation/status
        dc2 can rejoin the federation
        = 0"#]],
    );
    let error = "dc2 is still healthy; use -force to remove it anyway";
    assert_exchange(
        &["federation", "remove", "dc2"],
        &[(400, error)],
        "",
        expect![[r#"
        > PUT /v1/federation/remove/dc2
        ! Error removing the datacenter: Unexpected response code: 400 (dc2 is still healthy; use -force to remove it anyway)
        = 1"#]],
    );
}

#[test]
fn promotion_names_the_new_primary_and_what_is_left_to_do() {
    assert_exchange(
        &["federation", "promote", "-force", "dc2"],
        &[(200, LEFT_BEHIND), (200, "true")],
        "",
        expect![[r#"
            > GET /v1/federation/promote/dc2
            > PUT /v1/federation/promote/dc2?force=1
            What does not move to dc2:
              - auth method pods stays in dc1

            dc2 is now the primary datacenter for configuration entries and ACLs.
            Running servers follow it. Set primary_datacenter = "dc2" in the configuration of new servers.
            = 0"#]],
    );
    assert_exchange(
        &["federation", "promote", "dc2"],
        &[(200, "[]"), (500, "the primary datacenter dc1 is unreachable")],
        "",
        expect![[r#"
            > GET /v1/federation/promote/dc2
            > PUT /v1/federation/promote/dc2
            ! Error promoting the datacenter: Unexpected response code: 500 (the primary datacenter dc1 is unreachable)
            = 1"#]],
    );
}

#[test]
fn failed_check_does_not_prevent_a_promotion() {
    assert_exchange(
        &["federation", "promote", "dc2"],
        &[(500, "No cluster leader"), (200, "true")],
        "",
        expect![[r#"
            > GET /v1/federation/promote/dc2
            > PUT /v1/federation/promote/dc2
            Could not check what does not move to dc2: Unexpected response code: 500 (No cluster leader)

            dc2 is now the primary datacenter for configuration entries and ACLs.
            Running servers follow it. Set primary_datacenter = "dc2" in the configuration of new servers.
            = 0"#]],
    );
}

#[test]
fn dry_run_promotes_nothing() {
    assert_exchange(
        &["federation", "promote", "-dry-run", "-force", "dc2"],
        &[(200, "[]")],
        "",
        expect![[r#"
            > GET /v1/federation/promote/dc2
            A promotion of dc2 would leave no records behind.
            = 0"#]],
    );
}

#[test]
fn waiting_for_a_drain_lists_what_remains() {
    let remaining = r#"[{"Datacenter":"dc2","State":"draining","Share":100,"RemainingCount":1,
        "Remaining":[{"Service":"db","Lookup":"tag primary","Callers":"dc1","Reason":"no substitute"}]}]"#;
    let drained = r#"[{"Datacenter":"dc2","State":"drained","Share":100}]"#;
    let wait = ["federation", "drain", "-wait", "dc2"];
    assert_exchange(
        &wait,
        &[(200, "[]"), (200, remaining), (200, drained)],
        "",
        expect![[r#"
            > GET /v1/federation/drain
            > GET /v1/federation/drain
            > GET /v1/federation/drain
            dc2: draining, all steps are taken, but it still answers lookups
              still answers: db (tag primary) for callers in dc1: no substitute
              what to do: Move or accept the remaining services before the maintenance. Waiting does not move a service that has nowhere to go: give it a failover policy and instances in another datacenter. To accept its outage instead, run `causeway federation accept -finding=nowhere:SERVICE -reason=TEXT dc2`. To cancel the drain, run `causeway federation return dc2`.
            dc2: drained, 100 % of its lookups are answered by other datacenters
              lookups: none recorded during the drain
              open connections: unknown
              what to do: Do the maintenance once open connections have ended. Afterwards, run `causeway federation return dc2`.
            = 0"#]],
    );
    let paused = r#"[{"Datacenter":"dc2","State":"draining","Share":40,"Paused":"dc3 is lost"}]"#;
    assert_exchange(
        &wait,
        &[(200, paused)],
        "",
        expect![[r#"
            > GET /v1/federation/drain
            dc2: draining, the drain is at 40 %
              paused: dc3 is lost
              what to do: Keep dc2 running, and clear up the reason for the pause. Then continue with `causeway federation drain -resume dc2`. To cancel the drain, run `causeway federation return dc2`.
            = 2"#]],
    );
}

#[test]
fn findings_are_accepted() {
    assert_exchange(
        &["federation", "accept", "-finding=nowhere:batch", "-reason=can wait", "dc2"],
        &[(200, r#"{"Drain":{"Accepted":[{"Finding":"nowhere:batch","Reason":"can wait"}]}}"#)],
        "",
        expect![[r#"
        > PUT /v1/federation/accept/dc2?finding=nowhere:batch&reason=can%20wait
        Accepted for dc2:
          nowhere:batch  can wait
        = 0"#]],
    );
}

#[test]
fn return_waits_until_all_lookups_have_moved_back() {
    let begun = r#"{"Drain":{"Datacenter":"dc2","Version":7,"State":"returning","Share":5}}"#;
    let returning = r#"[{"Datacenter":"dc2","Version":7,"State":"returning","Share":5}]"#;
    let returned = r#"[{"Datacenter":"dc2","Version":8,"State":"returned"}]"#;
    assert_exchange(
        &["federation", "return", "-wait", "dc2"],
        &[(200, begun), (200, returning), (200, returned)],
        "",
        expect![[r#"
            > PUT /v1/federation/return/dc2
            > GET /v1/federation/drain
            > GET /v1/federation/drain
            dc2: returning, the drain is at 5 %
              what to do: Nothing. Lookups move back in steps.
            dc2: returned, 0 % of its lookups are answered by other datacenters
            = 0"#]],
    );
}

#[test]
fn status_names_a_failed_join_and_warns_against_a_promotion() {
    let status = r#"{"Datacenter":"dc2","Server":"b1","Primary":{"Datacenter":"dc1"},
        "FailedJoins":[{"Address":"10.0.0.1:8302","Reason":"timed out"}]}"#;
    let (addr, _) = agent(&[(200, status), (200, &format!(r#"{{"Status":{status}}}"#))]);
    let output = run_cli(&["federation", "status", "-http-addr", &addr.to_string()], &[], "");
    for text in [
        "b1 cannot join the WAN pool through 10.0.0.1:8302: timed out\n",
        "a promotion would create a second primary.\n",
        "Only if dc1 is permanently lost, promote",
    ] {
        assert!(output.out.contains(text), "{}", output.out);
    }
}
