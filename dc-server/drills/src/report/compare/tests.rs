//! Comparison of two runs.

use super::*;
use crate::{
    drill::summary::without_result,
    report::{sample, text::TextFormat},
};

fn with(figures: &[(&str, f64)]) -> DrillReport {
    let figures = figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
    DrillReport { figures, ..sample::report() }
}

#[test]
fn regressions_come_first() {
    let mut before = with(&[
        ("detection_seconds", 2.0),
        ("failed_writes", 100.0),
        ("lost_writes", 0.0),
        ("answers_per_second", 100.0),
        ("recovery_seconds", 1.0),
    ]);
    let mut after = with(&[
        ("detection_seconds", 3.0),
        ("failed_writes", 50.0),
        ("lost_writes", 1.0),
        ("answers_per_second", 20.0),
        ("recovery_seconds", 1.0),
    ]);
    before.limits[1].verdict = Verdict::Met;
    before.limits[1].measured = "0 of 90".to_owned();
    after.limits[0].measured = "2.900 s".to_owned();
    let comparison = compare(&[before], &[after]);
    assert!(!comparison.passed);
    expect_test::expect![[r#"
        lose-datacenter on two-dc
          before      after
          pass        FAIL        no acknowledged write is lost             0 of 90, now 1 of 96
          pass        pass        1 of 2 limits, before and after
                   0           1     from 0  lost writes
               100/s        20/s      -80 %  answers
                 2 s         3 s      +50 %  detection
                 1 s         1 s       same  recovery
                 100          50      -50 %  failed writes

        Limits that were met before are not met now.
    "#]]
    .assert_eq(&write(&comparison, TextFormat::PIPE));
}

#[test]
fn repeated_runs_use_median_figures_and_worst_limits() {
    let runs = |values: [f64; 3]| values.map(|value| with(&[("detection_seconds", value)]));
    let mut before = runs([1.0, 9.0, 2.0]);
    let after = runs([4.0, 1.0, 3.0]);
    before.iter_mut().for_each(|run| run.limits[1].verdict = Verdict::Met);
    let comparison = compare(&before, &after);
    let [change] = comparison.drills.as_slice() else { panic!("{comparison:?}") };
    assert_eq!(change.figures[0].percent, Some(50.0));
    assert!(change.limits[0].newly_exceeded());
    before[1].limits[1].verdict = Verdict::Exceeded;
    assert!(compare(&before, &after).passed);
}

#[test]
fn unmatched_drills_are_listed() {
    let other = DrillReport { plan: "three-dc".to_owned(), ..sample::report() };
    let comparison = compare(&[sample::report()], &[other]);
    assert_eq!(comparison.only_before, ["lose-datacenter on two-dc"]);
    assert_eq!(comparison.only_after, ["lose-datacenter on three-dc"]);
    let text = write(&comparison, TextFormat::PIPE);
    assert!(text.contains("no drill on the same plan in common"), "{text}");
}

#[test]
fn a_limit_that_is_no_longer_tested_is_a_regression() {
    let mut after = sample::report();
    after.limits[0].verdict = Verdict::NotTested;
    assert!(!compare(&[sample::report()], &[after]).passed);
}

#[test]
fn a_run_without_a_result_is_a_regression() {
    let metadata = DrillReport { drill: sample::report().drill, ..DrillReport::default() };
    let aborted = without_result(metadata, "it was interrupted".to_owned(), None);
    assert!(!compare(&[sample::report()], &[sample::report(), aborted]).passed);
}
