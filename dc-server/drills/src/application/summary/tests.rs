//! Reports of recorded drills.

use expect_test::expect;

use super::*;
use crate::{
    application::{
        outage::tests::attempts,
        records::{ListError, count},
    },
    drill::history::{ExpectationResult, InjectedFault, LookupMethod, LookupResult},
    drill::sample::{self, ms},
    report::Verdict,
    target::evidence::PacketCounts,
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
        definition: "orders".to_owned(),
        attempts: attempts(pattern),
        during: Vec::new(),
        last: vec![Listing { start: ms(40_000), counts: Ok(count(&text)) }],
    };
    ApplicationHistory {
        causeway: DrillHistory {
            faults: vec![fault],
            ended: ms(40_000),
            ..DrillHistory::default()
        },
        probes: vec![probe],
        evidence: BTreeMap::new(),
        events: Vec::new(),
        warnings: Vec::new(),
        notes: Vec::new(),
    }
}

fn report_of(history: &ApplicationHistory) -> DrillReport {
    report(DrillReport::default(), history)
}

fn limits_with(verdict: Verdict, history: &ApplicationHistory) -> Vec<String> {
    report_of(history)
        .limits
        .into_iter()
        .filter(|it| it.verdict == verdict)
        .map(|it| it.what)
        .collect()
}

fn exceeded(history: &ApplicationHistory) -> Vec<String> {
    limits_with(Verdict::Exceeded, history)
}

fn untested(history: &ApplicationHistory) -> Vec<String> {
    assert!(!report_of(history).has_passed());
    limits_with(Verdict::NotTested, history)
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
        During "kill dc2": dc1 marked dc2 as lost after 2.4 s. Lookups of web in dc1 moved from dc2 to dc3 after 3.0 s. Lookups of web in dc1 had not moved back to dc2 10.0 s after the end of the fault."#]].assert_eq(&report.answers.join("\n"));
    assert_eq!(exceeded(&history), ["lost records of orders", "duplicate records of orders"]);
    assert_eq!(report.records[0].lost, [100_000_001, 100_000_002]);
    assert!(!report.has_passed());
}

#[test]
fn an_outage_that_the_drill_ends_is_not_called_a_recovery() {
    let history = history(&format!("...{}...", "x".repeat(28)), 0..40);
    let report = report_of(&history);
    assert!(report.answers[0].contains("only recovered after the drill had cleared"));
    assert!(report.limits[0].measured.starts_with("did not recover"));
    assert!(!report.figures.contains_key("orders_outage_seconds"));
    assert_eq!(exceeded(&history), ["longest outage of orders"]);
}

#[test]
fn a_short_outage_passes_unless_it_lasts_until_the_end() {
    assert!(report_of(&history("...xxx...", 0..40)).has_passed());
    assert_eq!(exceeded(&history("...xxx", 0..40)), ["longest outage of orders"]);
}

#[test]
fn what_was_not_measured_does_not_pass() {
    let skipped = history(&format!("...{}...", "-".repeat(27)), 0..40);
    assert_eq!(untested(&skipped), ["longest outage of orders"]);

    let mut unlisted = history("......", 0..40);
    unlisted.probes[0].last[0].counts = Err(ListError::Failed("refused".to_owned()));
    assert_eq!(untested(&unlisted), ["lost records of orders", "duplicate records of orders"]);
    assert!(!report_of(&unlisted).figures.contains_key("orders_lost_records"));

    let mut without_survivor = history("......", 0..40);
    let counts = Err(ListError::NoPlace("no container".to_owned()));
    without_survivor.probes[0].during.push(Listing { start: ms(20_000), counts });
    assert_eq!(untested(&without_survivor), ["temporarily missing records of orders"]);

    let unprobed = ApplicationHistory { probes: Vec::new(), ..without_survivor };
    assert_eq!(untested(&unprobed), ["a probe runs during every fault"]);
}

#[test]
fn a_probe_may_stop_in_one_place_if_it_runs_in_another() {
    let mut both = history(&format!("...{}...", "-".repeat(27)), 0..40);
    both.probes.extend(history(&".".repeat(33), 0..40).probes);
    assert!(report_of(&both).has_passed());
}

#[test]
fn a_fault_must_have_an_effect() {
    let with_effect = |effect| {
        let evidence = FaultEvidence {
            hit: Vec::new(),
            spared: Vec::new(),
            effect,
            commands: Default::default(),
        };
        ApplicationHistory { evidence: [(0, evidence)].into(), ..history("......", 0..40) }
    };
    for effect in
        [ObservedEffect::Containers("killed"), ObservedEffect::Packets(PacketCounts::default())]
    {
        assert_eq!(untested(&with_effect(effect)), ["every fault arrives"]);
    }
    let report = report_of(&with_effect(ObservedEffect::Packets(PacketCounts {
        dropped: 1,
        ..PacketCounts::default()
    })));
    assert!(report.has_passed());
    assert_eq!(report.faults[0].effect, "dropped 1 packet");
    assert!(report.answers.iter().any(|answer| answer.contains("only touched UDP packets")));
}

#[test]
fn records_that_cannot_be_listed_during_a_fault_count_as_missing() {
    let mut history = history("......", 0..40);
    history.probes[0]
        .during
        .push(Listing { start: ms(20_000), counts: Err(ListError::Failed("refused".to_owned())) });
    assert_eq!(exceeded(&history), ["temporarily missing records of orders"]);
}

#[test]
fn a_fault_of_the_users_program_must_be_noticed_or_reported() {
    let passes = |pattern, done: Option<&str>| {
        let effect = ObservedEffect::Indirect(done.map(str::to_owned));
        let evidence = [(
            0,
            FaultEvidence {
                hit: Vec::new(),
                spared: Vec::new(),
                effect,
                commands: Default::default(),
            },
        )]
        .into();
        report_of(&ApplicationHistory { evidence, ..history(pattern, 0..40) }).has_passed()
    };
    assert!(!passes("......", None));
    assert!(passes("....x.", None) && passes("......", Some("done")));
}

#[test]
fn the_answers_say_how_long_lookups_stayed_away_after_the_fault() {
    let mut history = history("..........", 0..10);
    history.causeway.lookups = vec![
        sample::lookup(LookupMethod::Http, 1_000, sample::instances("web-1.dc2")),
        sample::lookup(LookupMethod::Http, 31_000, sample::instances("web-1.dc3")),
        sample::lookup(LookupMethod::Http, 38_000, sample::instances("web-1.dc2")),
    ];
    let answers = report_of(&history).answers.join("\n");
    let sentence = "Lookups of web in dc1 moved back to dc2 8.0 s after the end of the fault.";
    assert!(answers.contains(sentence), "{answers}");
}

#[test]
fn other_work_excuses_an_outage_but_no_lost_record() {
    let verdict = |stored: u32| {
        let mut history = history("...xxxxxxxxxxxx......", 0..stored);
        history.causeway.load = crate::drill::machine_load::tests::load(0..60, 90);
        report_of(&history).verdict
    };
    assert_eq!([verdict(40), verdict(20)], [Verdict::Inconclusive, Verdict::Exceeded]);
}

#[test]
fn the_application_can_meet_its_limits_while_causeway_does_not() {
    let mut history = history("......", 0..40);
    let detection = ExpectationResult { met_at: None, ..sample::history().expectations.remove(0) };
    history.causeway.expectations.push(detection);
    let report = report_of(&history);
    assert_eq!((report.application, report.verdict), (Some(Verdict::Met), Verdict::Exceeded));
    assert_eq!(
        report.limits.last().unwrap().title(),
        "not all remote servers marked dc2 as lost in time"
    );
}

#[test]
fn a_slow_attempt_does_not_show_a_working_application() {
    let mut history = history("......", 0..40);
    history.probes[0].attempts[2..5].iter_mut().for_each(|attempt| attempt.end = ms(5_000));
    let spans = report_of(&history).lanes.remove(0).spans;
    let shown = Vec::from_iter(spans.iter().map(|span| (span.text.as_str(), span.from_seconds)));
    assert_eq!(shown, [("works", -3.0), ("waits", -1.0), ("works", 2.0)]);
}
