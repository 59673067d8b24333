//! Prints findings in a terminal: a heading, and the answers beside their questions.

use findings::{
    Finding, Note, Since, State, Step, Summary,
    wording::{format_age, format_time},
};
use host::log::escape::escape;

use crate::{
    Invocation,
    document::Document,
    terminal::{Style, wrap},
};

/// The column in which the answers begin.
const INDENT: usize = 19;

/// A narrower terminal wraps the lines itself.
const ANSWER_WIDTH_MIN: usize = 30;

const NO_BREAK_SPACE: &str = "\u{a0}";

const DETAILS: &str = "`causeway federation status` (datacenters), `causeway failover status` (services), \
                       `causeway federation timeline` (events)";

/// In a pipe, each paragraph is one line.
pub(super) fn answer_width(call: &Invocation<'_>) -> usize {
    call.io
        .out
        .terminal
        .map_or(usize::MAX, |terminal| terminal.width.saturating_sub(INDENT).max(ANSWER_WIDTH_MIN))
}

pub(super) fn format_summary(summary: &Summary, width: usize) -> Document {
    let mut parts = Vec::from_iter(
        summary.problems.iter().map(|problem| format_answers(problem, &problem.answers(), width)),
    );
    if summary.problems.is_empty() {
        parts.push(with_facts(
            heading(summary.state, &summary.headline, width),
            &summary.facts,
            width,
        ));
    }

    if !summary.missing.is_empty() {
        let notes = summary.missing.iter().map(|note| format!("{}: {}", note.subject, note.text));
        let notes = Vec::from_iter(notes);
        let title = heading(State::Unknown, "This status is incomplete", width);
        parts.push(title + answer("Cannot show", notes.iter().map(String::as_str), width));
    }

    if !summary.server.is_empty() {
        let source = format!("As seen by {} in {}.", summary.server, summary.datacenter);
        let mut end = Document::from(escape(&source).into_owned());
        // The top of a long status has left the screen.
        if summary.problems.len() > 1 {
            end = end + answer("Most urgent", [summary.headline.as_str()], width);
        }
        if !summary.problems.is_empty() {
            end = with_facts(end, &summary.facts, width) + answer("Details", [DETAILS], width);
        }
        parts.push(end);
    }
    Document::paragraphs(parts)
}

fn with_facts(above: Document, facts: &[Note], width: usize) -> Document {
    facts.iter().fold(above, |above, fact| above + answer(&fact.subject, [&*fact.text], width))
}

/// Only answers what is wrong and what to do, without the effects on callers.
pub(crate) fn brief(call: &Invocation<'_>, problem: &Finding) -> Document {
    format_answers(problem, &problem.answers()[..1], answer_width(call))
}

fn format_answers(problem: &Finding, answers: &[(&str, &[String])], width: usize) -> Document {
    let mut document = heading(problem.state, &problem.title, width);
    if let Some(Since { time_ms, age }) = problem.since {
        let since = format!("{} ago ({} UTC)", format_age(age), format_time(time_ms));
        document = document + answer("Since", [&*since], width);
    }
    let steps = Vec::from_iter(problem.action.iter().map(Step::to_string));
    for (question, paragraphs) in answers.iter().copied().chain([(Finding::ACTION, &*steps)]) {
        document = document + answer(question, paragraphs.iter().map(String::as_str), width);
    }
    document
}

fn heading(state: State, title: &str, answer_width: usize) -> Document {
    let (style, name) = match state {
        State::Healthy => (Style::Good, "OK"),
        State::Planned => (Style::Planned, "PLANNED"),
        State::Unknown => (Style::Warning, "UNKNOWN"),
        State::Warning => (Style::Warning, "WARNING"),
        State::Critical => (Style::Bad, "CRITICAL"),
    };
    let lines = wrap(&escape(&format!("{name}: {title}")), answer_width.saturating_add(INDENT));
    let painted = lines.into_iter().map(|line| Document::painted(style, line));
    painted.reduce(|above, line| above + "\n" + line).expect("a wrapped text has at least one line")
}

/// Begins a new line with the label, and puts the paragraphs beside it.
fn answer<'a>(
    label: &str,
    paragraphs: impl IntoIterator<Item = &'a str>,
    width: usize,
) -> Document {
    let lines = paragraphs.into_iter().flat_map(|paragraph| wrap_around_commands(paragraph, width));
    let text = Vec::from_iter(lines).join(&format!("\n{}", " ".repeat(INDENT)));
    let padding = " ".repeat(INDENT.saturating_sub(label.len() + 2));
    Document::from("\n  ") + Document::painted(Style::Strong, label) + padding + text
}

/// Keeps each command in one line, so that an operator can copy it.
fn wrap_around_commands(paragraph: &str, width: usize) -> Vec<String> {
    let paragraph = escape(paragraph);
    let pieces = paragraph.split('`').enumerate().map(|(number, piece)| {
        let is_command = number % 2 == 1;
        if is_command { piece.replace(' ', NO_BREAK_SPACE) } else { piece.to_owned() }
    });
    let lines = wrap(&Vec::from_iter(pieces).join("`"), width);
    lines.iter().map(|line| line.replace(NO_BREAK_SPACE, " ")).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use expect_test::expect;

    use super::*;

    pub(in crate::status) fn lost(evidence: &str) -> Summary {
        let problem = Finding {
            state: State::Critical,
            title: "dc2 is lost".to_owned(),
            evidence: vec![evidence.to_owned()],
            affected: vec!["All callers of db.".to_owned(), "Nobody else.".to_owned()],
            traffic: vec!["It goes to dc1.".to_owned()],
            action: vec![Step {
                text: "If it will not come back, run".to_owned(),
                command: Some("causeway federation remove dc2".to_owned()),
            }],
            ..Finding::default()
        };
        Summary {
            state: State::Critical,
            headline: problem.title.clone(),
            datacenter: String::new(),
            server: String::new(),
            problems: vec![problem],
            facts: Vec::new(),
            missing: vec![Note { subject: "the drains".to_owned(), text: "timeout".to_owned() }],
        }
    }

    #[test]
    fn answers_are_escaped_and_wrap_around_commands() {
        expect![[r#"
            CRITICAL: dc2 is lost
              What is wrong    a\nb\u001b[2J
              Who is affected  All callers of db.
                               Nobody else.
              Traffic now      It goes to dc1.
              What to do       If it will not come back, run
                               `causeway federation remove dc2`.

            UNKNOWN: This status is incomplete
              Cannot show      the drains: timeout"#]]
        .assert_eq(&format_summary(&lost("a\nb\x1b[2J"), 40).to_string());
    }

    #[test]
    fn a_long_heading_wraps_between_words() {
        let title = "Callers in dc1 find no healthy instance of the service web";
        let wrapped = heading(State::Critical, title, ANSWER_WIDTH_MIN).to_string();
        assert_eq!(
            wrapped,
            "CRITICAL: Callers in dc1 find no healthy instance\nof the service web"
        );
    }
}
