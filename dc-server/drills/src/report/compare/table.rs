//! Prints a comparison as text.

use crate::report::{
    compare::{Comparison, DrillComparison, FigureChange, LimitChange, LimitOutcome},
    figures,
    text::{TextFormat, verdict_style},
    text_layout::{TextPage, TextStyle},
};

/// Regressions first.
pub fn write(comparison: &Comparison, format: TextFormat) -> String {
    let mut page = TextPage::new(format);
    for change in &comparison.drills {
        drill(&mut page, change);
        page.newline();
    }
    for (side, names) in [("first", &comparison.only_before), ("second", &comparison.only_after)] {
        if !names.is_empty() {
            page.paragraph(
                TextStyle::Faint,
                &format!("Only in the {side} run: {}.", names.join(", ")),
            );
        }
    }
    let mut limits = comparison.drills.iter().flat_map(|change| &change.limits);
    let has_unchecked = limits
        .any(|it| it.after.is_none() && it.before.as_ref().is_some_and(|it| it.verdict.is_met()));
    let (style, text) = match (comparison.drills.is_empty(), comparison.passed) {
        (true, _) => (TextStyle::Bad, "The runs have no drill on the same plan in common."),
        (false, true) if has_unchecked => (
            TextStyle::Strong,
            "Some limits that were met before were not checked. The others are still met.",
        ),
        (false, true) => (TextStyle::Good, "All limits that were met before are still met."),
        (false, false) => (TextStyle::Bad, "Limits that were met before are not met now."),
    };
    page.paragraph(style, text);
    page.text
}

fn drill(page: &mut TextPage, change: &DrillComparison) {
    let DrillComparison { drill, plan, runs: (before, after), limits, figures } = change;
    let runs = match (before, after) {
        (1, 1) => String::new(),
        _ => format!(": {before} and {after} runs, medians"),
    };
    page.paragraph(TextStyle::Strong, &format!("{drill} on {plan}{runs}"));
    page.row(&[(10, TextStyle::Faint, "before"), (10, TextStyle::Faint, "after")]);
    let (met, changed): (Vec<_>, Vec<_>) = limits.iter().partition(|limit| always_met(limit));
    for limit in changed {
        let before = result_label(&limit.before);
        let after = result_label(&limit.after);
        page.row(&[
            (10, before.0, before.1),
            (10, after.0, after.1),
            (page.scale(40), TextStyle::Plain, &limit.what),
            (0, TextStyle::Plain, &measured(limit)),
        ]);
    }
    if !met.is_empty() {
        let text = format!("{} of {} limits, before and after", met.len(), limits.len());
        page.row(&[
            (10, TextStyle::Good, "pass"),
            (10, TextStyle::Good, "pass"),
            (0, TextStyle::Plain, &text),
        ]);
    }
    for figure in figures {
        let value = |value: Option<f64>| {
            value.map_or_else(|| "-".to_owned(), |value| figures::format_value(&figure.name, value))
        };
        let (style, change) = change_label(figure);
        page.row(&[
            (10, TextStyle::Plain, &format!("{:>10}", value(figure.before))),
            (10, TextStyle::Plain, &format!("{:>10}", value(figure.after))),
            (9, style, &format!("{change:>9}")),
            (0, TextStyle::Plain, &figures::label(&figure.name)),
        ]);
    }
}

fn always_met(limit: &LimitChange) -> bool {
    [&limit.before, &limit.after].iter().all(|o| o.as_ref().is_some_and(|it| it.verdict.is_met()))
}

fn result_label(outcome: &Option<LimitOutcome>) -> (TextStyle, &'static str) {
    match outcome {
        Some(LimitOutcome { verdict, .. }) => (verdict_style(*verdict), verdict.label()),
        None => (TextStyle::Faint, "-"),
    }
}

fn measured(limit: &LimitChange) -> String {
    let measured = |outcome: &Option<LimitOutcome>| {
        outcome
            .as_ref()
            .map_or_else(|| "not checked".to_owned(), |outcome| outcome.measured.clone())
    };
    format!("{}, now {}", measured(&limit.before), measured(&limit.after))
}

fn change_label(figure: &FigureChange) -> (TextStyle, String) {
    let style = match (figure.worse, figure.before == figure.after) {
        (true, _) => TextStyle::Bad,
        (false, true) => TextStyle::Faint,
        (false, false) => TextStyle::Good,
    };
    let text = match (figure.percent, figure.before.zip(figure.after)) {
        (_, Some((before, after))) if before == after => "same".to_owned(),
        (Some(percent), _) => format!("{percent:+.0} %"),
        (None, Some(_)) => "from 0".to_owned(),
        (None, None) => String::new(),
    };
    (if text.is_empty() { TextStyle::Plain } else { style }, text)
}
