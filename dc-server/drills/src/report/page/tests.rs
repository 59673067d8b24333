//! HTML output.

use super::*;
use crate::report::sample;

#[test]
fn page_has_no_external_resources() {
    let page = write(&sample::report());
    for word in ["http://", "https://", "src=", "<script", "@import", "url("] {
        assert!(!page.contains(word), "{word}");
    }
}

#[test]
fn untrusted_text_is_escaped() {
    let mut report = sample::report();
    let script = "\"><script>alert('&')</script>";
    for text in [
        &mut report.drill,
        &mut report.environment,
        &mut report.began,
        &mut report.limits[0].measured,
        &mut report.timeline[0].who,
        &mut report.faults[0].what,
        &mut report.series[0].dc,
    ] {
        *text = script.to_owned();
    }
    report.verdicts[0].health = script.into();
    report.series[1].kind = script.to_owned();
    report.figures.insert(script.to_owned(), 1.0);
    let page = write(&report);
    assert!(!page.contains("<script"), "{page}");
    assert!(page.contains("&lt;script&gt;"), "{page}");
    assert!(!index(&[(script.to_owned(), report)]).contains("<script"));
}

#[test]
fn result_is_the_headline() {
    let mut report = sample::report();
    assert!(write(&report).contains("<span>1 of 2 limits was exceeded.</span></h1>"));
    report.limits.iter_mut().for_each(|limit| limit.verdict = Verdict::Met);
    assert!(write(&report).contains("<span>All limits were met.</span></h1>"));
}

#[test]
fn the_head_has_each_result_once_and_the_plot_follows() {
    let mut report = sample::report();
    report.add_limits([LimitResult::skipped_step("promote dc2", "no primary".to_owned())]);
    let page = write(&report);
    let (head, rest) = page.split_once("<body>").unwrap().1.split_once("</header>").unwrap();
    for text in ["1 of 3 limits was exceeded, and 1 was not tested.", "1 of 96", "no primary"] {
        assert_eq!(head.matches(text).count(), 1, "{text}: {head}");
    }
    assert!(rest.starts_with(r#"<section class="plots""#), "{rest}");
}

#[test]
fn empty_report_renders() {
    let mut report = sample::report();
    report.series.clear();
    report.timeline.clear();
    report.faults.clear();
    report.verdicts.clear();
    report.limits.clear();
    assert!(write(&report).contains("</html>"));
}
