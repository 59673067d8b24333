//! The report of a drill that takes each datacenter in turn.
//!
//! It is the report of the turn with the worst verdict, so that a script which reads the verdict, the figures or the lost
//! records never sees only a harmless turn. It also contains the reports of all turns, and has a limit for each.

use crate::report::{
    DatacenterReport, DrillReport, LimitResult, Verdict,
    text::{TextFormat, verdict_style},
    text_layout::{TextPage, TextStyle},
};

/// A datacenter in which the faults of a drill have no target.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{name} was not drilled: {reason}")]
pub struct LeftOutDatacenter {
    pub name: String,
    pub reason: String,
}

/// Among turns with the same verdict, the result shows the `preferred` one, or else the first.
pub fn combine(
    turns: &[DatacenterReport],
    left_out: &[LeftOutDatacenter],
    preferred: &str,
) -> DrillReport {
    let worst = turns.iter().rev().max_by_key(|turn| (turn.report.verdict, turn.name == preferred));
    let mut report = worst.expect("a drill has at least one turn").report.clone();
    report.add_limits(turns.iter().map(|turn| LimitResult {
        what: format!("the drill passes for {}", turn.name),
        limit: "all limits".to_owned(),
        measured: outcome(&turn.report),
        verdict: turn.report.verdict,
        failure: if turn.report.has_passed() {
            String::new()
        } else {
            format!("the drill did not pass for {}", turn.name)
        },
        is_about_causeway: turn.report.application == Some(Verdict::Met),
        headline: false,
    }));
    report.answers.extend(left_out.iter().map(ToString::to_string));
    report.datacenters = turns.to_vec();
    report
}

/// Returns the first of the limits with the worst verdict, or the first main figure if all were met.
fn outcome(report: &DrillReport) -> String {
    let limits = report.limits.iter().rev();
    match limits.max_by_key(|limit| (limit.verdict, limit.headline)) {
        Some(limit) if !limit.is_met() || limit.headline => {
            format!("{}: {}", limit.title(), limit.measured)
        }
        Some(_) | None => super::text::result_sentence(report),
    }
}

/// Prints a line for each datacenter of a [combined](combine) report, and the verdict.
pub fn write(report: &DrillReport, left_out: &[LeftOutDatacenter], format: TextFormat) -> String {
    let turns = report.datacenters.iter().map(|DatacenterReport { name, report }| {
        (name, verdict_style(report.verdict), report.verdict.label(), outcome(report))
    });
    let others =
        left_out.iter().map(|dc| (&dc.name, TextStyle::Faint, "left out", dc.reason.clone()));
    let rows = Vec::from_iter(turns.chain(others));
    let name_width = rows.iter().map(|(name, ..)| name.len()).max().unwrap_or_default();
    let label_width = rows.iter().map(|(_, _, label, _)| label.len()).max().unwrap_or_default();

    let mut page = TextPage::new(format);
    page.title(&format!("{} for each datacenter", report.drill));
    for (name, style, label, text) in &rows {
        page.row(&[
            (page.scale(name_width), TextStyle::Plain, name),
            (label_width, *style, label),
            (0, TextStyle::Plain, text),
        ]);
    }

    let failed = report.datacenters.iter().filter(|turn| turn.report.verdict != Verdict::Met);
    let failed = Vec::from_iter(failed.map(|turn| turn.name.as_str()));
    let sentence = match (failed.as_slice(), left_out) {
        ([], []) => "All limits were met for each datacenter.".to_owned(),
        ([], _) => "All limits were met for each datacenter that was drilled.".to_owned(),
        (failed, _) => format!("The drill did not pass for {}.", failed.join(", ")),
    };
    page.newline();
    page.paragraph(verdict_style(report.verdict), &sentence);
    page.text
}

impl DrillReport {
    /// Returns the report of each datacenter, or only this report if the drill had one target.
    pub(super) fn turns(&self) -> Vec<&Self> {
        if self.datacenters.is_empty() {
            return vec![self];
        }
        self.datacenters.iter().map(|turn| &turn.report).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::report::{Measurement, compare, files, junit, page};

    /// Returns the turns of dc1, dc2 and so on.
    fn turns(verdicts: &[Verdict]) -> Vec<DatacenterReport> {
        let turns = (1..).zip(verdicts).map(|(number, verdict)| {
            let found = match verdict {
                Verdict::Met => Measurement::Within("0.5 s".to_owned()),
                Verdict::Inconclusive | Verdict::NotTested => {
                    Measurement::Missing("it did not run".to_owned())
                }
                Verdict::Exceeded => Measurement::Beyond("did not recover".to_owned()),
            };
            let name = format!("dc{number}");
            let plan = format!("shop with -dc={name}");
            let mut report =
                DrillReport { drill: "lose-datacenter".to_owned(), plan, ..DrillReport::default() };
            report.add_limits([
                LimitResult::new("longest outage of shop", "at most 10s", found).as_headline()
            ]);
            DatacenterReport { name, report }
        });
        turns.collect()
    }

    fn combined(verdicts: &[Verdict]) -> DrillReport {
        combine(&turns(verdicts), &[], "dc2")
    }

    proptest! {
        #[test]
        fn no_file_says_passed_unless_all_datacenters_have(
            verdicts in prop::collection::vec(prop::sample::select(vec![Verdict::Met, Verdict::NotTested, Verdict::Exceeded]), 1..5)
        ) {
            let report = combined(&verdicts);
            let has_passed = verdicts.iter().all(|verdict| verdict.is_met());
            prop_assert_eq!(&serde_json::to_value(&report).unwrap()["kept"], has_passed);
            prop_assert_eq!(junit::write(&report).contains(r#"failures="0" errors="0""#), has_passed);
            prop_assert_eq!(page::write(&report).contains("All limits were met"), has_passed);
        }
    }

    #[test]
    fn the_report_shows_the_worst_turn_or_the_preferred_one() {
        assert_eq!(combined(&[Verdict::Met; 3]).plan, "shop with -dc=dc2");
        assert_eq!(
            combined(&[Verdict::Exceeded, Verdict::NotTested, Verdict::Exceeded]).plan,
            "shop with -dc=dc1"
        );
    }

    #[test]
    fn the_text_has_a_line_for_each_datacenter() {
        let report = combined(&[Verdict::Exceeded, Verdict::Met, Verdict::NotTested]);
        let left_out =
            LeftOutDatacenter { name: "dc4".to_owned(), reason: "it has no servers".to_owned() };
        expect_test::expect![[r#"

            lose-datacenter for each datacenter
              dc1  FAIL        longest outage of shop: did not recover
              dc2  pass        longest outage of shop: 0.5 s
              dc3  NOT TESTED  longest outage of shop: not tested: it did not run
              dc4  left out    it has no servers

            The drill did not pass for dc1, dc3.
        "#]]
        .assert_eq(&write(&report, &[left_out], TextFormat::PIPE));
    }

    #[test]
    fn each_turn_is_compared_with_earlier_drills_of_its_datacenter() {
        let only_dc2 = [turns(&[Verdict::Met; 2]).remove(1).report];
        assert!(
            compare::compare(&only_dc2, &[combined(&[Verdict::Exceeded, Verdict::Met])]).passed
        );
        assert!(
            !compare::compare(&only_dc2, &[combined(&[Verdict::Exceeded, Verdict::NotTested])])
                .passed
        );
        assert!(
            !compare::compare(
                &[combined(&[Verdict::Met; 2])],
                &[combined(&[Verdict::Exceeded, Verdict::Met])]
            )
            .passed
        );
    }

    #[test]
    fn a_later_drill_moves_the_pages_of_the_datacenters() {
        let dir = tempfile::tempdir().unwrap();
        let page = dir.path().join(files::datacenter_page("dc1"));
        let report = combined(&[Verdict::Met; 2]);
        files::write(dir.path(), &report).unwrap();
        assert!(page.exists());
        assert_eq!(files::read(dir.path()).unwrap(), [report]);

        files::archive(dir.path()).unwrap();
        assert!(!page.exists());
    }
}
