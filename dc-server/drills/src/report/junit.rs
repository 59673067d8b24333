//! JUnit XML: the drill is a test suite, each limit a test case, each figure a property. Follows
//! the schema of Jenkins' xUnit plugin (`junit-10.xsd`); GitLab and others read a subset.
//!
//! A limit that was not tested or is inconclusive is an error. CI systems would accept a skipped test.

use std::fmt::Write;

use quick_xml::escape::escape;
use time::{OffsetDateTime, format_description::well_known::Rfc3339, macros::format_description};

use crate::report::{DrillReport, FaultSpan, LimitResult, Verdict};

pub fn write(report: &DrillReport) -> String {
    let tests = report.limits.len();
    let name = escaped(&report.drill);
    let failures = report.count(Verdict::Exceeded);
    let errors = report.count(Verdict::NotTested) + report.count(Verdict::Inconclusive);
    let time = seconds(report);
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    let _ = writeln!(
        out,
        "<testsuites name=\"drills\" tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\" time=\"{time:.3}\">"
    );
    let _ = writeln!(
        out,
        "  <testsuite name=\"{name}\" tests=\"{tests}\" failures=\"{failures}\" errors=\"{errors}\" skipped=\"0\" time=\"{time:.3}\" timestamp=\"{}\">",
        escaped(&timestamp(&report.began)),
    );
    properties(&mut out, report);
    for result in &report.limits {
        case(&mut out, report, result);
    }
    let lines = [&report.answers[..], &report.findings].concat();
    if !lines.is_empty() {
        let _ = writeln!(out, "    <system-out>{}</system-out>", escaped(&lines.join("\n")));
    }
    out.push_str("  </testsuite>\n</testsuites>\n");
    out
}

fn properties(out: &mut String, report: &DrillReport) {
    let metadata = [
        ("plan", report.plan.clone()),
        ("seed", report.seed.to_string()),
        ("version", report.version.clone()),
        ("operator", report.operator.clone()),
    ];
    let figures = report.figures.iter().map(|(name, value)| (name.as_str(), value.to_string()));
    let probes = report.probes.iter().map(|probe| ("probe", probe.clone()));
    let faults = report.faults.iter().flat_map(FaultSpan::details);
    let faults = faults.map(|(name, value)| (name as &str, value));

    out.push_str("    <properties>\n");
    for (name, value) in metadata.into_iter().chain(probes).chain(faults).chain(figures) {
        let name = escaped(name);
        let value = escaped(&value);
        let _ = writeln!(out, "      <property name=\"{name}\" value=\"{value}\"/>");
    }
    out.push_str("    </properties>\n");
}

fn case(out: &mut String, report: &DrillReport, result: &LimitResult) {
    let LimitResult { what, limit, measured, verdict, .. } = result;
    let [what, limit, measured] = [what, limit, measured].map(|text| escaped(text));
    let title = escaped(result.title());
    let class = escaped(&format!("drill.{}.{}", report.plan, report.drill));
    let _ = write!(out, "    <testcase classname=\"{class}\" name=\"{what}\"");
    let (element, kind) = match verdict {
        Verdict::Met => return out.push_str("/>\n"),
        Verdict::Inconclusive => ("error", "inconclusive"),
        Verdict::NotTested => ("error", "not-tested"),
        Verdict::Exceeded => ("failure", "exceeded"),
    };
    let _ = writeln!(
        out,
        ">\n      <{element} type=\"{kind}\" message=\"limit: {limit}; measured: {measured}\">{title}: limit {limit}, measured {measured}</{element}>\n    </testcase>"
    );
}

/// Returns the duration of the longest series, or of the first lane.
fn seconds(report: &DrillReport) -> f64 {
    let longest = report.series.iter().map(|series| series.answers.len()).max();
    let spans = report.lanes.first().into_iter().flat_map(|lane| &lane.spans);
    longest.map_or_else(
        || spans.fold(0.0, |sum, it| sum + it.to_seconds - it.from_seconds),
        |len| len as f64,
    )
}

/// Formats a time as required by the schema: UTC without an offset.
fn timestamp(rfc3339: &str) -> String {
    let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]");
    let parsed = OffsetDateTime::parse(rfc3339, &Rfc3339).ok();
    let written = parsed.and_then(|at| at.to_offset(time::UtcOffset::UTC).format(&format).ok());
    written.unwrap_or_else(|| rfc3339.to_owned())
}

/// Escapes text for elements and attributes, and replaces characters that XML does not allow.
fn escaped(text: &str) -> String {
    let is_forbidden =
        |c: char| c.is_ascii_control() && !"\n\t".contains(c) || "\u{fffe}\u{ffff}".contains(c);
    // In an attribute, parsers would read a line break as a space.
    escape(text.replace(is_forbidden, "\u{fffd}")).replace('\n', "&#10;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::sample;

    #[test]
    fn drill_is_a_suite_and_limit_is_a_case() {
        expect_test::expect![[r#"
            <?xml version="1.0" encoding="UTF-8"?>
            <testsuites name="drills" tests="2" failures="1" errors="0" time="8.000">
              <testsuite name="lose-datacenter" tests="2" failures="1" errors="0" skipped="0" time="8.000" timestamp="2026-12-19T00:51:15">
                <properties>
                  <property name="plan" value="two-dc"/>
                  <property name="seed" value="7"/>
                  <property name="version" value="0.1.0"/>
                  <property name="operator" value=""/>
                  <property name="detection_seconds" value="2.197"/>
                  <property name="failed_writes" value="1384"/>
                </properties>
                <testcase classname="drill.two-dc.lose-datacenter" name="all remote servers mark dc2 as lost"/>
                <testcase classname="drill.two-dc.lose-datacenter" name="no acknowledged write is lost">
                  <failure type="exceeded" message="limit: 0; measured: 1 of 96">no acknowledged write is lost: limit 0, measured 1 of 96</failure>
                </testcase>
                <system-out>dc2: key a/1 was acknowledged, but is missing</system-out>
              </testsuite>
            </testsuites>
        "#]].assert_eq(&write(&sample::report()));
    }

    #[test]
    fn a_limit_that_was_not_tested_is_an_error() {
        let mut report = sample::report();
        report.add_limits([LimitResult::skipped_step("promote dc2", "no primary".to_owned())]);
        let xml = write(&report);
        assert!(xml.contains(r#"failures="1" errors="1" skipped="0""#), "{xml}");
        assert!(xml.contains(r#"<error type="not-tested""#), "{xml}");
    }

    #[test]
    fn invalid_xml_characters_are_replaced() {
        assert_eq!(escaped("a<b>&\"\u{1b}[0m\n"), "a&lt;b&gt;&amp;&quot;\u{fffd}[0m&#10;");
    }
}
