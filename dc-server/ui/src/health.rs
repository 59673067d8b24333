//! How health is shown: always with a word, so that nobody depends on colours.

use answers::catalog::Check;
use api::catalog::CheckStatus;
use maud::{Markup, html};

/// Whether the state of a datacenter is known now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    Current,
    /// Only the last known state is available, for example because the datacenter is lost.
    LastKnown,
}

/// Shows the status of checks.
pub(crate) fn status(status: CheckStatus, freshness: Freshness) -> Markup {
    match freshness {
        Freshness::Current => badge(status.as_str(), status.as_str()),
        Freshness::LastKnown => badge("left", &format!("was {}", status.as_str())),
    }
}

/// Shows a word with the symbol and the colour of a class.
pub(crate) fn badge(class: &str, text: &str) -> Markup {
    html! { span class={ "state " (class) } { (text) } }
}

/// Lists checks with their output, problems first.
pub(crate) fn checks(checks: &[Check], freshness: Freshness) -> Markup {
    let mut sorted: Vec<&Check> = checks.iter().collect();
    sorted.sort_by(|a, b| (b.status, &a.name).cmp(&(a.status, &b.name)));
    html! {
        @if sorted.is_empty() {
            p.note { "No checks." }
        } @else {
            ul.checks {
                @for check in sorted {
                    li {
                        (status(check.status, freshness)) " " b { (if check.name.is_empty() { &check.id } else { &check.name }) }
                        @if !check.kind.is_empty() { " " span.note { (check.kind) } }
                        @if !check.notes.is_empty() { p.note { (check.notes) } }
                        @if !check.output.trim().is_empty() { pre { (check.output.trim_end()) } }
                    }
                }
            }
        }
    }
}
