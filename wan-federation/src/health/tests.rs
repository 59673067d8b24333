//! Tests of the health of a datacenter with three servers, as reported by three observers, and
//! properties with random observations.
//!
//! Each line of a script has a time in milliseconds, then the observations of a1, a2 and a3 for the
//! servers b1, b2 and b3: `U` up, `D` down, `?` unknown, `-` not observing. A lower-case `u` is a
//! server that is up and knows no leader, `l` one with every eighth heartbeat lost, `s` one with a round trip of 4 s, `k` one that is
//! down and tries to connect, `d` one that is down after such losses, `q` one that is connected but has been silent for 1.5 s. The output shows the health when it changes.

use std::fmt::Write;

use expect_test::{Expect, expect};
use proptest::prelude::*;

use super::{evaluator::HealthEvaluator, *};

const SILENT: Duration = Duration::from_millis(1500);

fn node(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

/// Remembers since when each observation has been unchanged.
#[derive(Default)]
struct ObservationHistory {
    since: BTreeMap<(usize, usize), (PathStatus, Duration)>,
}

impl ObservationHistory {
    fn view(&mut self, now: Duration, rows: &[&str]) -> DatacenterObservations {
        let mut observations = DatacenterObservations::default();
        for server in 0..3 {
            observations
                .servers
                .insert(node(&format!("b{}", server + 1)), ObservedServer::default());
        }
        for (observer, row) in rows.iter().enumerate().filter(|(_, row)| **row != "-") {
            observations.observers += 1;
            for (server, sign) in row.chars().enumerate() {
                let path = match sign {
                    'U' | 'u' | 'l' | 's' | 'q' => PathStatus::Up,
                    'D' | 'd' | 'k' => PathStatus::Down,
                    _ => PathStatus::Unknown,
                };
                let entry = self.since.entry((observer, server)).or_insert((path, now));
                if entry.0 != path {
                    *entry = (path, now);
                }
                let heartbeat = Heartbeat { leader_known: sign != 'u', ..Heartbeat::default() };
                let seen = Observation {
                    path,
                    age: now - entry.1,
                    reason: if path == PathStatus::Down {
                        "no heartbeat".into()
                    } else {
                        String::new()
                    },
                    silence: (sign == 'q').then(|| Silence::new(SILENT, Some(SILENT))),
                    inbound_attempt: sign == 'k',
                    rtt: Some(Duration::from_millis(if sign == 's' { 4000 } else { 30 })),
                    heartbeats: 64,
                    heartbeats_lost: if matches!(sign, 'l' | 'd') { 8 } else { 2 },
                    heartbeat: (path == PathStatus::Up).then_some(heartbeat),
                };
                let name = node(&format!("b{}", server + 1));
                let observer = node(&format!("a{}", observer + 1));
                observations.servers.entry(name).or_default().observations.insert(observer, seen);
            }
        }
        observations
    }
}

/// Runs a script. Between two lines, the observations stay the same and are evaluated every 100 ms.
fn play(script: &str, expect: Expect) {
    let mut history = ObservationHistory::default();
    let mut evaluator = HealthEvaluator::new(Duration::ZERO);
    let mut out = String::new();
    let mut rows: Vec<&str> = Vec::new();
    let mut clock = 0;
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let mut words = line.split_whitespace();
        let at: u64 = words.next().unwrap().parse().unwrap();
        while clock < at {
            step(&mut history, &mut evaluator, clock, &rows, &mut out);
            clock += 100;
        }
        rows = words.collect();
    }
    step(&mut history, &mut evaluator, clock, &rows, &mut out);
    expect.assert_eq(&out);
}

fn step(
    history: &mut ObservationHistory,
    evaluator: &mut HealthEvaluator,
    clock: u64,
    rows: &[&str],
    out: &mut String,
) {
    let now = Duration::from_millis(clock);
    let observations = history.view(now, rows);
    if evaluator.evaluate(now, &observations).is_some() {
        let verdict = evaluator.verdict();
        writeln!(out, "{clock} {}: {}", verdict.health, verdict.evidence).unwrap();
    }
}

#[test]
fn killed_datacenter_is_lost_when_two_observers_agree() {
    play(
        "0     ??? ??? ???
         300   UUU UUU UUU
         5000  DDD UUU UUU
         5200  DDD DDD UUU
         5400  DDD DDD DDD
         9000  DDD DDD DDD",
        expect![[r#"
            300 healthy: 3 of 3 servers up
            5600 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
        "#]],
    );
}

#[test]
fn connection_loss_of_one_observer_is_partial() {
    play(
        "0     UUU UUU UUU
         3000  DDD UUU UUU
         9000  UUU UUU UUU
         12000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            4400 partial: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, not by all)
            10000 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn flapping_line_is_lossy_from_its_third_outage_until_it_is_stable() {
    play(
        "0     UUU UUU UUU
         5000  DDD DDD DDD
         9000  UUU UUU UUU
         13000 DDD DDD DDD
         17000 UUU UUU UUU
         21000 DDD DDD DDD
         25000 UUU UUU UUU
         40000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            5400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            10000 healthy: 3 of 3 servers up
            13400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            18000 healthy: 3 of 3 servers up
            21400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            26000 lossy: reachable now, but unreachable 3 times within 60 s
            37100 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn one_server_down_is_partial() {
    play(
        "0     UUU UUU UUU
         3000  UDU UDU UDU
         9000  UDU UDU UDU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            4400 partial: 1 of 3 servers down: b2 (no heartbeat; seen by a1, a2, a3)
        "#]],
    );
}

#[test]
fn datacenter_is_partial_until_last_server_is_down() {
    play(
        "0     UUU UUU UUU
         3000  DUU DUU DUU
         6000  DDU DDU DDU
         9000  DDD DDD DDD
         9800  DDD DDD DDD",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            4400 partial: 1 of 3 servers down: b1 (no heartbeat; seen by a1, a2, a3)
            9400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
        "#]],
    );
}

#[test]
fn short_failure_of_servers_is_ignored() {
    play(
        "0     UUU UUU UUU
         3000  DUU DUU DUU
         4300  UUU UUU UUU
         5000  UDU UDU UDU
         6300  UUU UUU UUU
         9000  UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn evidence_describes_current_observations() {
    let mut history = ObservationHistory::default();
    let mut evaluator = HealthEvaluator::new(Duration::ZERO);
    let mut evaluate = |at: u64, rows: [&str; 3]| {
        let now = Duration::from_millis(at);
        evaluator.evaluate(now, &history.view(now, &rows));
        let HealthVerdict { health, since, evidence } = evaluator.verdict();
        format!("{} since {}: {evidence}", health, since.as_millis())
    };
    let mut lines =
        vec![evaluate(0, ["UUU"; 3]), evaluate(1000, ["UDU"; 3]), evaluate(2000, ["UDU"; 3])];
    lines.push(evaluate(3000, ["UDU"; 3]));
    lines.push(evaluate(4000, ["DDU", "DDU", "UDU"]));
    lines.push(evaluate(5000, ["DDU", "DDU", "DDU"]));
    lines.push(evaluate(6000, ["DDD"; 3]));
    lines.push(evaluate(6500, ["DDD"; 3]));
    lines.push(evaluate(7000, ["UDD"; 3]));
    lines.push(evaluate(7500, ["UUU"; 3]));
    lines.push(evaluate(8000, ["UUU"; 3]));
    expect![[r#"
        healthy since 0: 3 of 3 servers up
        healthy since 0: 3 of 3 servers up
        healthy since 0: 2 of 3 servers up
        partial since 3000: 1 of 3 servers down: b2 (no heartbeat; seen by a1, a2, a3)
        partial since 3000: 1 of 3 servers down: b2 (no heartbeat; seen by a1, a2, a3)
        partial since 3000: 2 of 3 servers down: b1, b2 (no heartbeat; seen by a1, a2, a3)
        partial since 3000: 2 of 3 servers down: b1, b2 (no heartbeat; seen by a1, a2, a3)
        lost since 6500: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
        lost since 6500: 2 of 3 servers down: b2, b3 (no heartbeat; seen by a1, a2, a3)
        lost since 6500: 3 of 3 servers up again, waiting until this lasts
        healthy since 8000: 3 of 3 servers up
    "#]]
    .assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn short_connection_loss_is_ignored() {
    play(
        "0     UUU UUU UUU
         3000  DUU UUU UUU
         3300  UUU UUU UUU
         6000  UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn leaderless_after_two_seconds_and_healthy_after_one() {
    play(
        "0     UUU UUU UUU
         3000  uuu uuu uuu
         4500  UUU UUU UUU
         6000  uuu uuu uuu
         9000  UUU UUU UUU
         12000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            8100 leaderless: 3 of 3 servers up, none knows a leader
            10000 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn recovery_requires_stable_second_and_leader() {
    play(
        "0     UUU UUU UUU
         3000  DDD DDD DDD
         6000  uuu uuu uuu
         8000  UUU UUU UUU
         12000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            3400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            8000 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn recovery_without_leader_is_leaderless() {
    play(
        "0     UUU UUU UUU
         3000  DDD DDD DDD
         6000  uDD uDD uDD
         15000 uDD uDD uDD",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            3400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            11000 leaderless: 1 of 3 servers up, none knows a leader
        "#]],
    );
}

#[test]
fn datacenter_that_only_connects_to_us_is_one_way() {
    play(
        "0     UUU UUU UUU
         3000  DDD DDD DDD
         5000  DkD DDD DDD
         9000  UDD DDD DDD
         9500  DDD DDD DDD
         15000 UUU UUU UUU
         18000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            3400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            5000 one-way: b2 trying to connect but unreachable; 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            9500 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            16000 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn persistent_packet_loss_is_lossy_until_gone_for_a_second() {
    play(
        "0     UUU UUU UUU
         3000  lll lll lll
         7900  UUU UUU UUU
         10000 lll lll lll
         20000 llU llU llU
         25000 UUU UUU UUU
         30000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            15000 lossy: 3 of 3 servers up, 12 % of 576 heartbeats lost
            26000 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn a_lossy_line_does_not_look_better_when_it_loses_connections() {
    play(
        "0     lll lll lll
         6000  ldl ldl ldl
         9000  ddd ddd ddd
         12000 lll lll lll
         20000 lll lll lll",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            5000 lossy: 3 of 3 servers up, 12 % of 576 heartbeats lost
            9400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
            13000 lossy: 3 of 3 servers up, 12 % of 576 heartbeats lost
        "#]],
    );
}

#[test]
fn a_long_round_trip_on_all_connections_is_slow() {
    play(
        "0     UUU UUU UUU
         3000  sss sss ssU
         10000 sss sss sss
         20000 UUU UUU UUU
         25000 UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            15000 slow: 3 of 3 servers up, a round trip takes 4000 ms, usually at most 30 ms
            21000 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn a_mirror_has_time_to_catch_up_after_an_outage() {
    let mut history = ObservationHistory::default();
    let mut evaluator = HealthEvaluator::new(Duration::ZERO);
    let mut health = |second: u64, row: &str, lag_secs: u64| {
        let now = Duration::from_secs(second);
        let view = history.view(now, &[row; 3]);
        evaluator.evaluate(
            now,
            &DatacenterObservations { mirror_lag: Duration::from_secs(lag_secs), ..view },
        );
        evaluator.verdict().health.as_str()
    };
    assert_eq!(
        [health(0, "DDD", 0), health(60, "DDD", 60), health(61, "UUU", 61)][1..],
        ["lost"; 2]
    );
    assert_eq!([health(70, "UUU", 70), health(71, "UUU", 71)], ["healthy", "lagging"]);
    assert_eq!([health(72, "UUU", 1), health(73, "UUU", 1)], ["lagging", "healthy"]);
}

#[test]
fn packet_loss_on_one_connection_is_not_lossy() {
    play(
        "0     UUU UUU UUU
         3000  lUU UUU UUU
         20000 lUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn flapping_datacenter_stays_lost() {
    play(
        "0     UUU UUU UUU
         3000  DDD DDD DDD
         6000  Uuu Uuu Uuu
         6800  DDD DDD DDD
         8000  UUU UUU UUU
         8900  DDD DDD DDD
         15000 DDD DDD DDD",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            3400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1, a2, a3)
        "#]],
    );
}

#[test]
fn silent_datacenter_is_lost_until_it_has_responded_for_a_second() {
    play(
        "0     UUU UUU UUU
         3000  qqq qqq qqU
         3200  qqq qqq qqq
         3500  UUU UUU UUU
         6000  UUU UUU UUU",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            3200 lost: 3 of 3 servers down: b1, b2, b3 (no packet for over 1s; seen by a1, a2, a3)
            4400 healthy: 3 of 3 servers up
        "#]],
    );
}

#[test]
fn single_observer_decides_alone() {
    play(
        "0     UUU - -
         3000  DDD - -
         6000  DDD - -",
        expect![[r#"
            0 healthy: 3 of 3 servers up
            3400 lost: 3 of 3 servers down: b1, b2, b3 (no heartbeat; seen by a1)
        "#]],
    );
}

#[test]
fn datacenter_without_remaining_servers_is_left() {
    let mut evaluator = HealthEvaluator::new(Duration::ZERO);
    let mut observations = ObservationHistory::default().view(Duration::ZERO, &["UUU", "UUU"]);
    evaluator.evaluate(Duration::ZERO, &observations);
    for server in observations.servers.values_mut() {
        server.left = true;
    }
    evaluator.evaluate(Duration::from_secs(1), &observations);
    assert_eq!(evaluator.verdict().health, DatacenterHealth::Left);
}

#[test]
fn server_that_left_does_not_affect_health() {
    let mut evaluator = HealthEvaluator::new(Duration::ZERO);
    let mut observations = ObservationHistory::default().view(Duration::ZERO, &["DUU", "DUU"]);
    observations.servers.get_mut("b1").unwrap().left = true;
    evaluator.evaluate(Duration::ZERO, &observations);
    assert_eq!(evaluator.verdict().health, DatacenterHealth::Healthy);
}

fn row() -> impl Strategy<Value = String> {
    prop_oneof![Just("-".to_owned()), "[UuD?]{3}"]
}

proptest! {
    #[test]
    fn single_observer_of_several_never_marks_datacenter_lost(
        rows in proptest::collection::vec("[UuD?]{3}", 1..40),
    ) {
        let mut history = ObservationHistory::default();
        let mut evaluator = HealthEvaluator::new(Duration::ZERO);
        for (step, row) in rows.iter().enumerate() {
            let now = Duration::from_millis(step as u64 * 500);
            evaluator.evaluate(now, &history.view(now, &[row, "UUU", "UUU"]));
            prop_assert_ne!(evaluator.verdict().health, DatacenterHealth::Lost);
        }
    }

    #[test]
    fn health_converges_after_any_history(
        rows in proptest::collection::vec([row(), row(), row()], 0..30),
        lost: bool,
    ) {
        let mut history = ObservationHistory::default();
        let mut evaluator = HealthEvaluator::new(Duration::ZERO);
        let mut now = Duration::ZERO;
        for row in &rows {
            let row: Vec<&str> = row.iter().map(String::as_str).collect();
            evaluator.evaluate(now, &history.view(now, &row));
            now += Duration::from_millis(300);
        }
        let (final_rows, wanted, within) = if lost {
            (["DDD"; 3], DatacenterHealth::Lost, DOWN_MIN)
        } else {
            (["UUU"; 3], DatacenterHealth::Healthy, RECOVERY_MIN)
        };
        let end = now + within + Duration::from_millis(100);
        while now <= end {
            evaluator.evaluate(now, &history.view(now, &final_rows));
            now += Duration::from_millis(100);
        }
        prop_assert_eq!(evaluator.verdict().health, wanted);
    }
}

#[test]
fn a_longer_detection_time_delays_the_loss() {
    let lost_at_ms = |detection_time| {
        let mut history = ObservationHistory::default();
        let mut evaluator =
            HealthEvaluator::new(Duration::ZERO).with_detection_time(detection_time);
        (0..20_000).step_by(100).find(|clock| {
            let now = Duration::from_millis(*clock);
            let row = if *clock < 1000 { "UUU" } else { "DDD" };
            evaluator.evaluate(now, &history.view(now, &[row, row]));
            evaluator.verdict().health == DatacenterHealth::Lost
        })
    };
    let by_default = lost_at_ms(super::DETECTION_TIME).unwrap();
    assert_eq!(lost_at_ms(Duration::from_secs(5)), Some(by_default + 4000));
}

#[test]
fn a_datacenter_that_never_responds_is_unseen_until_it_is_lost() {
    let mut history = ObservationHistory::default();
    let mut evaluator = HealthEvaluator::new(Duration::ZERO);
    let mut verdicts = Vec::from_iter((0..3000).step_by(100).map(|clock| {
        let now = Duration::from_millis(clock);
        evaluator.evaluate(now, &history.view(now, &["DDD", "DDD"]));
        evaluator.verdict().health.as_str()
    }));
    verdicts.dedup();
    assert_eq!(verdicts, ["unseen", "lost"]);
}
