//! Plots where the lookups of a service went during the last hour, and lists the reason for each move.
//!
//! The server that answers for the callers' datacenter has the history in memory. The time before its first entry
//! is drawn and described as unknown.

use std::collections::BTreeSet;

use answers::forecast::{FailoverReport, Reason, ShareChange, ShareHistory, TargetShare};
use findings::wording::{count, format_clock};
use maud::{Markup, html};

use crate::document::{Context, table};

const MINUTE_MS: u64 = 60_000;

/// The periods that a reader can choose, in minutes. The first is the default.
const PERIODS: [u64; 3] = [60, 15, 5];

/// Moves that are listed without a click.
const MOVES_SHOWN: usize = 5;

/// The number of classes `series-N` in the style sheet.
const COLOURS: usize = 6;

struct Plot<'a> {
    service: &'a str,
    history: &'a ShareHistory,
    /// The targets of all plots on the page, so that a target has the same colour in each.
    targets: &'a BTreeSet<String>,
    start_ms: u64,
    end_ms: u64,
}

/// Shows a plot for each datacenter with callers. The plots of `dc`, and plots with moves, are open.
pub(crate) fn section(cx: &Context<'_>, dc: &str, name: &str, report: &FailoverReport) -> Markup {
    let wanted = cx.request.query.get("minutes").parse().ok();
    let minutes = wanted.filter(|minutes| PERIODS.contains(minutes)).unwrap_or(PERIODS[0]);
    let all = Vec::from_iter(report.services.iter().flat_map(|service| &service.callers));
    let changes = all.iter().flat_map(|it| &it.answers.history).flat_map(|it| &it.changes);
    let targets: BTreeSet<String> =
        changes.flat_map(|it| &it.shares).map(|it| label(it, name)).collect();
    let url =
        |minutes: u64| cx.page_of(dc, "services").name(name).with("minutes", &minutes.to_string());
    html! {
        section aria-labelledby="shares" {
            h2 #shares { "Where lookups went" }
            @if targets.is_empty() {
                p.note { "No history is available. Servers record it for services with a failover policy." }
            } @else {
                nav.tabs aria-label="Period" {
                    @for period in PERIODS {
                        a href=(url(period)) data-in-place aria-current=[(period == minutes).then_some("true")] { (period) " minutes" }
                    }
                }
                @for caller in &all {
                    @let has_moves = caller.answers.history.as_ref().is_some_and(|it| it.changes.len() > 1);
                    details.record id={ "shares-" (caller.datacenter) } open[has_moves || caller.datacenter.as_str() == dc] {
                        summary { "Callers in " b { (caller.datacenter) } }
                        @match &caller.answers.history {
                            Some(history) => (Plot::new(name, history, &targets, minutes).show()),
                            None => p.note { "No history is available." },
                        }
                    }
                }
            }
        }
    }
}

impl<'a> Plot<'a> {
    fn new(
        service: &'a str,
        history: &'a ShareHistory,
        targets: &'a BTreeSet<String>,
        minutes: u64,
    ) -> Self {
        // The axis advances by a sixtieth of its length, which makes a new version of the page.
        let step_ms = minutes * MINUTE_MS / 60;
        let end_ms = (history.until_ms / step_ms + 1) * step_ms;
        Self {
            service,
            history,
            targets,
            start_ms: end_ms.saturating_sub(minutes * MINUTE_MS),
            end_ms,
        }
    }

    /// Returns the changes within the period, after the one that was in effect at its start.
    fn changes(&self) -> &'a [ShareChange] {
        let changes = &self.history.changes;
        &changes[changes.iter().rposition(|it| it.time_ms <= self.start_ms).unwrap_or(0)..]
    }

    fn show(&self) -> Markup {
        let changes = self.changes();
        let known_ms = changes.first().map_or(self.history.until_ms, |first| first.time_ms);
        let shares = changes.iter().flat_map(|change| &change.shares);
        let used: BTreeSet<String> = shares.map(|it| label(it, self.service)).collect();
        let (earlier, latest) = changes.split_at(changes.len().saturating_sub(MOVES_SHOWN));
        html! {
            ul.legend {
                @for target in &used { li class=(self.colour(target)) { (target) } }
                @if changes.iter().any(|it| it.shares.is_empty()) { li.unavailable { "no healthy instance" } }
                @if known_ms > self.start_ms { li.unknown { "unknown" } }
            }
            div.chart {
                div.scale { span { "100 %" } span { "50 %" } span { "0 %" } }
                data { (self.draw(known_ms)) }
                div.axis {
                    span { (format_clock(self.start_ms)) }
                    span { (format_clock(self.start_ms.midpoint(self.end_ms))) }
                    span { (format_clock(self.end_ms)) }
                }
            }
            @if known_ms > self.start_ms {
                p.note {
                    "The history is incomplete: it begins at " time { (format_clock(known_ms)) } " UTC. The server, \
                     the service or its policy started then, or older moves were dropped to make room."
                }
            }
            (self.moves(latest))
            @if !earlier.is_empty() {
                details { summary { (count(earlier.len(), "earlier row")) } (self.moves(earlier)) }
            }
        }
    }

    fn draw(&self, known_ms: u64) -> Markup {
        let changes = self.changes();
        let ends = changes.iter().skip(1).map(|next| next.time_ms).chain([self.history.until_ms]);
        html! {
            svg viewBox="0 0 1000 100" preserveAspectRatio="none" role="img"
                aria-label="Shares over time; the table below has the same data" {
                path.unknown d=(self.area(self.start_ms, known_ms, 0, 100)) {}
                @for (change, end_ms) in changes.iter().zip(ends) {
                    g {
                        title { (format_clock(change.time_ms)) " " (self.shares(change)) ": " (reason(change)) }
                        @if change.shares.is_empty() { path.unavailable d=(self.area(change.time_ms, end_ms, 0, 100)) {} }
                        @for (nth, target) in change.shares.iter().enumerate() {
                            @let below = change.shares[..nth].iter().map(|it| i32::from(it.share)).sum();
                            path class=(self.colour(&label(target, self.service)))
                                d=(self.area(change.time_ms, end_ms, below, target.share)) {}
                        }
                    }
                }
            }
        }
    }

    /// Returns the outline of a share that is stacked on `below` percent.
    fn area(&self, from_ms: u64, to_ms: u64, below: i32, share: u8) -> String {
        let length = (self.end_ms - self.start_ms) as f64;
        let x = |time_ms: u64| 1000.0 * time_ms.saturating_sub(self.start_ms) as f64 / length;
        format!("M{:.1} {}v-{share}H{:.1}v{share}z", x(from_ms), 100 - below, x(to_ms))
    }

    fn colour(&self, target: &str) -> String {
        format!("series-{}", self.targets.iter().position(|it| it == target).unwrap_or(0) % COLOURS)
    }

    fn shares(&self, change: &ShareChange) -> String {
        if change.shares.is_empty() {
            return "no healthy instance".to_owned();
        }
        let share = |it: &TargetShare| format!("{} {} %", label(it, self.service), it.share);
        Vec::from_iter(change.shares.iter().map(share)).join(", ")
    }

    fn moves(&self, changes: &[ShareChange]) -> Markup {
        html! {
            (table(changes.iter().rev(), &[
                ("Since (UTC)", &|change| html! {
                    @if change.time_ms < self.start_ms { "before " }
                    time { (format_clock(change.time_ms.max(self.start_ms))) }
                }),
                ("Answered by", &|change| html! { (self.shares(change)) }),
                ("Why", &|change| html! { (reason(change)) }),
            ]))
        }
    }
}

fn label(target: &TargetShare, service: &str) -> String {
    if target.service.eq_ignore_ascii_case(service) {
        target.datacenter.to_string()
    } else {
        format!("{} in {}", target.service, target.datacenter)
    }
}

fn reason(change: &ShareChange) -> &str {
    if change.reason == Reason::Requested { "no failover" } else { &change.text }
}
