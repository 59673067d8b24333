//! Shows a finding: the answers to its four questions, with links to its services.

use findings::{
    Finding, Since, Step,
    wording::{count_shown, format_time},
};
use maud::{Markup, html};

use crate::document::{Context, duration};

pub(crate) fn show(cx: &Context<'_>, finding: &Finding) -> Markup {
    let services = &finding.services[..count_shown(finding.services.len())];
    html! {
        dl.facts {
            @if let Some(Since { time_ms, age }) = finding.since {
                div { dt { "Since" } dd { (duration(age)) " ago " data value=(time_ms) { "(" (format_time(time_ms)) " UTC)" } } }
            }
            @for (number, (question, paragraphs)) in finding.answers().into_iter().enumerate() {
                div {
                    dt { (question) }
                    dd {
                        @for paragraph in paragraphs { p { (paragraph) } }
                        @if number == 0 && !finding.details.is_empty() {
                            details { summary { "Evidence" } @for detail in &finding.details { p.note { (detail) } } }
                        }
                    }
                }
            }
            div {
                dt { (Finding::ACTION) }
                dd {
                    @for (number, Step { text, command }) in finding.action.iter().enumerate() {
                        p {
                            @if number == 0 { b { (text) } } @else { (text) }
                            @if let Some(command) = command { " " code { (command) } "." }
                        }
                    }
                    @for service in services {
                        p { a href={ (cx.page_of("*", "services").name(service)) "#instances" } { "Instances and checks of " (service) } }
                    }
                }
            }
        }
    }
}
