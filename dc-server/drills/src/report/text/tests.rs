//! Text output.

use super::*;
use crate::report::{sample, terminal};

#[test]
fn summary_shows_timeline_limits_and_result() {
    expect_test::expect![[r#"
        lose-datacenter: Kill all servers of dc2 and restart them after 3 s
        two-dc: 6 servers and 2 client agents, under 12 clients.

        Timeline (seconds since the first fault)
              0.000  done     dc2                      kill dc2
              0.400  seen     client-1.dc1             got <no> response & "waits"
              1.997  decided  server-1.dc1 and 2 more  marked dc2 as lost (last at 2.197)
              3.000  done     dc2                      cleared: kill dc2

        Responses/errors per second, by target datacenter
                second         dc1         dc2
              -3 to -1           8          17
                0 to 3           8        10/7
                     4           8          17

        Limits
                  check                                limit       measured
          pass    all remote servers mark dc2 as lost  within 5 s  2.197 s
          FAIL    no acknowledged write is lost        0           1 of 96

        Figures
          The counts include the failures that the faults are meant to cause. Only the limits judge.
                2.20 s  detection
                 1,384  failed writes

        Details
          Drill     lose-datacenter
          Plan      two-dc
          Seed      7
          Causeway  0.1.0
          Started   2026-12-19T00:51:15Z

        Findings
          -  dc2: key a/1 was acknowledged, but is missing

        1 of 2 limits was exceeded.
          no acknowledged write is lost: 1 of 96 (limit: 0)
    "#]]
    .assert_eq(&write(&sample::report(), TextFormat::PIPE));
}

#[test]
fn lines_fit_the_width() {
    let mut report = sample::report();
    for i in 0..12 {
        let mut series = report.series[0].clone();
        series.dc = format!("a-datacenter-with-a-long-name-{i}");
        report.series.push(series);
    }
    report.limits[0].measured = "long ".repeat(60);
    report.timeline[1].what = "x".repeat(500);
    report.limits[1].what = "long ".repeat(20);
    report.limits[1].limit = "long ".repeat(20);
    report.timeline[1].who = "x".repeat(50);
    report.add_limits([LimitResult::skipped_step("promote dc2", "no primary".to_owned())]);
    for width in 50..=160 {
        let format = TextFormat { width, has_colours: false };
        for text in [write(&report, format), terminal::write(&report, format)] {
            let longest = text.lines().map(|line| line.chars().count()).max();
            assert!(longest.is_some_and(|longest| longest <= width), "{width}\n{text}");
        }
    }
}

#[test]
fn colours_are_optional() {
    let report = sample::report();
    assert!(!write(&report, TextFormat::PIPE).contains('\x1b'));
    assert!(
        write(&report, TextFormat { has_colours: true, ..TextFormat::PIPE })
            .contains("\x1b[1;31mFAIL\x1b[0m")
    );
}
