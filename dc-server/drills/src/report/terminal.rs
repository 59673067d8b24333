//! Prints the short form of a report, which fits on a screen: what happened to an application, the main figures, the
//! limits that were not met, and the verdict.

use crate::report::{
    DrillReport,
    text::{self, TextFormat, verdict_style},
    text_layout::{TextPage, TextStyle},
};

/// Maximum number of recovery times and counts of lost records, unless more of them have missed their limits.
const HEADLINES_MAX: usize = 6;

pub fn write(report: &DrillReport, format: TextFormat) -> String {
    let mut page = TextPage::new(format);
    page.title(&format!("{}: {}", report.drill, report.about));
    text::list(&mut page, "Answers", TextStyle::Plain, &report.answers);
    let style = if report.has_passed() { TextStyle::Plain } else { TextStyle::Bad };
    text::list(&mut page, "Findings", style, &report.findings);

    let met = report.headlines(HEADLINES_MAX).into_iter().filter(|limit| limit.is_met());
    let shown = Vec::from_iter(met.chain(report.limits.iter().filter(|limit| !limit.is_met())));
    let width = shown.iter().map(|limit| limit.verdict.label().len()).max();
    if let Some(width) = width {
        page.newline();
        for limit in shown {
            page.row(&[
                (width, verdict_style(limit.verdict), limit.verdict.label()),
                (0, TextStyle::Plain, &limit.to_string()),
            ]);
        }
    }

    page.newline();
    page.paragraph(verdict_style(report.verdict), &text::result_sentence(report));
    page.text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{LimitResult, Measurement, sample};

    #[test]
    fn only_the_main_figures_and_unmet_limits_are_shown() {
        let mut report = sample::report();
        let recovery =
            LimitResult::new("dc2 recovers", "within 30 s", Measurement::Within("4.1 s".into()));
        report.add_limits([
            recovery.as_headline(),
            LimitResult::skipped_step("promote dc1", "no primary".into()),
        ]);
        expect_test::expect![[r#"

            lose-datacenter: Kill all servers of dc2 and restart them
            after 3 s

            Findings
              -  dc2: key a/1 was acknowledged, but is missing

              pass        dc2 recovers: 4.1 s (limit: within 30 s)
              FAIL        no acknowledged write is lost: 1 of 96 (limit:
                          0)
              NOT TESTED  step: promote dc1: not tested: no primary
                          (limit: runs)

            1 of 4 limits was exceeded, and 1 was not tested.
        "#]]
        .assert_eq(&write(&report, TextFormat { width: 60, has_colours: false }));
    }
}
