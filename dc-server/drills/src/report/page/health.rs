//! The health that datacenters reported of each other, as bars on the time axis.

use std::collections::BTreeMap;

use answers::status::Health;
use maud::{Markup, html};

use crate::report::{DrillReport, HealthSpan, page::axis::Axis};

/// From good to bad, which is also the order of the colours.
const HEALTH_ORDER: [Health; 10] = [
    Health::Healthy,
    Health::Lagging,
    Health::Slow,
    Health::Lossy,
    Health::Leaderless,
    Health::OneWay,
    Health::Partial,
    Health::Unseen,
    Health::Lost,
    Health::Left,
];

/// Number of characters that fit into a bar of full width on a phone.
const LETTERS_MAX: f64 = 30.0;

/// Shows the reported health of each datacenter. Pairs that were always healthy are summarised.
pub(super) fn section(report: &DrillReport, axis: &Axis) -> Markup {
    let mut pairs: BTreeMap<(&str, &str), Vec<&HealthSpan>> = BTreeMap::new();
    for verdict in &report.verdicts {
        pairs.entry((&verdict.of, &verdict.by)).or_default().push(verdict);
    }
    let all = pairs.len();
    pairs.retain(|_, spans| spans.iter().any(|verdict| verdict.health != Health::Healthy));
    let healthy = all - pairs.len();
    let reported: Vec<&str> = HEALTH_ORDER
        .into_iter()
        .filter(|health| report.verdicts.iter().any(|verdict| verdict.health == *health))
        .map(Health::as_str)
        .collect();
    html! {
        @if all > 0 {
            h3 { "Reported health" }
            p.note {
                @for health in reported { span.key { i class={ "swatch " (health) } {} (health) } " " }
            }
            @if !pairs.is_empty() { (bars(report, axis, &pairs)) }
            @if healthy > 0 {
                p.note {
                    (if pairs.is_empty() { "All" } else { "The other" }) " " (healthy) " of " (all)
                    " pairs always reported each other as healthy."
                }
            }
        }
    }
}

fn bars(
    report: &DrillReport,
    axis: &Axis,
    pairs: &BTreeMap<(&str, &str), Vec<&HealthSpan>>,
) -> Markup {
    let mut last = None;
    html! {
        div.lanes {
            (axis.backdrop(&report.faults))
            @for ((of, by), spans) in pairs {
                @if last.replace(*of) != Some(*of) { h4 { (of) " according to" } }
                div.lane.slim {
                    span.name { (by) }
                    div.plot.bars role="img" aria-label=(description(by, of, spans)) {
                        @for verdict in spans { (bar(axis, verdict)) }
                    }
                    span.scale {}
                }
            }
        }
        (axis.labels())
    }
}

/// The label is shown only if it fits at any page width.
fn bar(axis: &Axis, verdict: &HealthSpan) -> Markup {
    let HealthSpan { from_seconds: from, to_seconds: to, health, .. } = verdict;
    let has_colour = health.known().is_some_and(|known| HEALTH_ORDER.contains(&known));
    let health = health.as_str();
    let class = if has_colour { health } else { "left" };
    let fits = axis.fraction(*from, *to) * LETTERS_MAX >= health.chars().count() as f64;
    html! {
        span class={ "bar " (class) } style=(axis.position_style(*from, *to)) title=(format!("{health}, {from:.1} to {to:.1} s")) {
            @if fits { (health) }
        }
    }
}

fn description(by: &str, of: &str, spans: &[&HealthSpan]) -> String {
    let parts = spans.iter().map(|verdict| {
        let HealthSpan { from_seconds, to_seconds, health, .. } = verdict;
        format!("{health} from {from_seconds:.1} to {to_seconds:.1} s")
    });
    format!("{of} according to {by}: {}", parts.collect::<Vec<_>>().join(", "))
}
