//! Reports of recorded drills.

use expect_test::expect;

use super::*;
use crate::{
    application::outage::tests::attempts,
    drill::history::{InjectedFault, LookupMethod, LookupResult},
    drill::sample::{self, ms},
};

const DATA_PROBE: &str =
    "[[probe]]\nname = 'orders'\nwrite = { command = 'add {record}' }\nlist = { command = 'ls' }";

/// Returns a drill that kills dc2 from second 3 to 30, with one attempt per second. `stored` is the last listing.
fn history(pattern: &str, stored: impl Iterator<Item = u32>) -> ApplicationHistory {
    let fault = InjectedFault {
        what: "kill dc2".to_owned(),
        started_at: ms(3_000),
        injected_at: ms(3_000),
        cleared_at: Some(ms(30_000)),
        ..InjectedFault::default()
    };
    let text = String::from_iter(stored.map(|offset| format!("{}\n", 100_000_000 + offset)));
    let probe = ProbeHistory {
        probe: Probe::parse_all(DATA_PROBE).unwrap().remove(0),
        attempts: attempts(pattern),
        during: Vec::new(),
        last: Listing { start: ms(40_000), counts: Ok(records::count(&text)) },
    };
    ApplicationHistory {
        causeway: DrillHistory {
            faults: vec![fault],
            ended: ms(40_000),
            ..DrillHistory::default()
        },
        probes: vec![probe],
        measured_from: Duration::ZERO,
        events: Vec::new(),
        warnings: Vec::new(),
        notes: Vec::new(),
    }
}

fn report_of(history: &ApplicationHistory) -> DrillReport {
    let [drill, about, plan, environment, began] = Default::default();
    report(RunMetadata { drill, about, plan, environment, began, seed: 0 }, history)
}

fn exceeded(history: &ApplicationHistory) -> Vec<String> {
    report_of(history).limits.into_iter().filter(|it| !it.met).map(|it| it.what).collect()
}

#[test]
fn the_answers_name_the_outage_the_records_and_the_failover() {
    let mut history = history("...xx.xx..", [0, 5, 8, 8, 9].into_iter());
    history.causeway.observations =
        vec![sample::observation(0, "healthy"), sample::observation(5_400, "lost")];
    history.causeway.lookups = vec![
        sample::lookup(LookupMethod::Http, 1_000, sample::instances("web-1.dc2")),
        sample::lookup(LookupMethod::Http, 5_500, LookupResult::NoInstances),
        sample::lookup(LookupMethod::Http, 6_000, sample::instances("web-1.dc3")),
    ];
    let report = report_of(&history);
    expect![[r#"
        orders failed for 5.0 s, from 0.0 s after "kill dc2". In that time, 4 of 5 attempts failed. First error: refused
        orders lost 2 of 6 acknowledged records: 100000001 to 100000002, written from second -2.0 to -1.0. One record exists more than once: 100000008, written at second 5.0.
        During "kill dc2": dc1 marked dc2 as lost after 2.4 s. Lookups of web in dc1 moved from dc2 to dc3 after 3.0 s."#]].assert_eq(&report.answers.join("\n"));
    assert_eq!(exceeded(&history), ["lost records of orders", "duplicate records of orders"]);
    assert_eq!(report.records[0].lost, [100_000_001, 100_000_002]);
    assert!(!report.passed);
}

#[test]
fn an_outage_that_the_drill_ends_is_not_called_a_recovery() {
    let history = history(&format!("...{}...", "x".repeat(28)), 0..40);
    assert!(report_of(&history).answers[0].contains("only recovered after the drill had cleared"));
    assert_eq!(exceeded(&history), ["longest outage of orders"]);
}

#[test]
fn a_short_outage_passes_unless_it_lasts_until_the_end() {
    assert!(report_of(&history("...xxx...", 0..40)).passed);
    assert_eq!(exceeded(&history("...xxx", 0..40)), ["longest outage of orders"]);
}

#[test]
fn what_was_not_measured_does_not_pass() {
    let skipped = history(&format!("...{}...", "-".repeat(27)), 0..40);
    assert_eq!(exceeded(&skipped), ["a probe runs during every fault"]);
    let mut unlisted = history("......", 0..40);
    unlisted.probes[0].last.counts = Err("list: refused".to_owned());
    assert_eq!(exceeded(&unlisted), ["lost records of orders"]);
}

#[test]
fn records_that_cannot_be_listed_during_a_fault_count_as_missing() {
    let mut history = history("......", 0..40);
    history.probes[0]
        .during
        .push(Listing { start: ms(20_000), counts: Err("list: refused".to_owned()) });
    assert_eq!(exceeded(&history), ["temporarily missing records of orders"]);
}
