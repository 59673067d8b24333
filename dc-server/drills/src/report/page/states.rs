//! Draws probes, detection and failover as bars on the time axis. The bars show which step of an outage took the time.

use maud::{Markup, html};

use crate::report::{DrillReport, LaneState, StateSpan, page::axis::Axis};

/// Number of characters that fit into a bar of full width.
const LETTERS_MAX: f64 = 45.0;

pub(super) fn section(report: &DrillReport, axis: &Axis) -> Markup {
    let mut last = None;
    html! {
        div.lanes {
            (axis.backdrop(&report.faults))
            @for lane in &report.lanes {
                @if last.replace(&lane.title) != Some(&lane.title) { h3.above { span { (lane.title) } } }
                div.lane.slim {
                    span.name { (lane.name) }
                    div.plot.bars role="img" aria-label=(Vec::from_iter(lane.spans.iter().map(describe)).join(", ")) {
                        @for span in &lane.spans { (bar(axis, span)) }
                    }
                    span.scale {}
                }
            }
        }
        (axis.labels())
        p.note {
            span.key { i.swatch.healthy {} "as before the faults" } " "
            span.key { i.swatch.lossy {} "changed" } " "
            span.key { i.swatch.partial {} "failed or lost" } " "
            span.key { i.swatch.left {} "unknown" }
            " A lane of lookups shows which datacenter answered the callers that are named on the left."
        }
    }
}

fn bar(axis: &Axis, span: &StateSpan) -> Markup {
    let StateSpan { from_seconds: from, to_seconds: to, state, text } = span;
    let class = match state {
        LaneState::Good => "healthy",
        LaneState::Changed => "lossy",
        LaneState::Bad => "partial",
        LaneState::Unknown => "left",
    };
    let fits = axis.fraction(*from, *to) * LETTERS_MAX >= text.chars().count() as f64;
    html! {
        span class={ "bar " (class) @if !fits { " bare" } } style=(axis.position_style(*from, *to)) title=(describe(span)) {
            @if fits { (text) }
        }
    }
}

fn describe(span: &StateSpan) -> String {
    format!("{} from {:.1} to {:.1} s", span.text, span.from_seconds, span.to_seconds)
}
