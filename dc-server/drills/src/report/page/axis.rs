//! The common time axis of all plots.

use maud::{Markup, html};

use crate::report::{DrillReport, FaultSpan};

/// Intervals between axis marks, in seconds.
const MARK_INTERVALS: [f64; 14] =
    [0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0, 7200.0];

/// More marks do not fit on a phone.
const MARKS_MAX: f64 = 7.0;

/// With more faults, their edges would hide the data.
const EDGES_MAX: usize = 4;

/// Width of the SVG coordinate system, which is stretched to the available width.
const WIDTH_UNITS: f64 = 1000.0;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Axis {
    from: f64,
    to: f64,
}

impl Axis {
    /// Covers all series, faults and events.
    pub(super) fn new(report: &DrillReport) -> Self {
        let series = report.series.iter().flat_map(|series| {
            let first = series.first_second as f64;
            [first, first + series.answers.len() as f64]
        });
        let spans = report.faults.iter().flat_map(|span| [span.from_seconds, span.to_seconds]);
        let events = report.timeline.iter().map(|event| event.at_seconds);
        let states = report.lanes.first().into_iter().flat_map(|lane| &lane.spans);
        let states = states.flat_map(|span| [span.from_seconds, span.to_seconds]);
        let all: Vec<f64> = series.chain(spans).chain(events).chain(states).collect();
        let from = all.iter().copied().fold(0.0, f64::min);
        let to = all.iter().copied().fold(from + 1.0, f64::max);
        Self { from, to }
    }

    /// Returns the position of a time in percent of the width.
    fn percent(&self, at: f64) -> f64 {
        (at.clamp(self.from, self.to) - self.from) / (self.to - self.from) * 100.0
    }

    /// Returns the position of a time in SVG units.
    pub(super) fn x(&self, at: f64) -> f64 {
        self.percent(at) * WIDTH_UNITS / 100.0
    }

    /// Returns the CSS position of a time range.
    pub(super) fn position_style(&self, from: f64, to: f64) -> String {
        let left = self.percent(from);
        format!("left:{left:.2}%;width:{:.2}%", self.percent(to) - left)
    }

    /// Returns the fraction of the width that a time range covers.
    pub(super) fn fraction(&self, from: f64, to: f64) -> f64 {
        (self.percent(to) - self.percent(from)) / 100.0
    }

    fn marks(&self) -> Vec<f64> {
        let length = self.to - self.from;
        let distance = MARK_INTERVALS.into_iter().find(|distance| length / distance <= MARKS_MAX);
        let distance = distance.unwrap_or(length / MARKS_MAX);
        let first = (self.from / distance).ceil();
        let last = (self.to / distance).floor();
        let count = (last - first) as usize + 1;
        (0..count).map(|i| (first + i as f64) * distance).collect()
    }

    /// Draws lines through all lanes: marks and faults in the background, edges of faults in the
    /// foreground.
    pub(super) fn backdrop(&self, faults: &[FaultSpan]) -> Markup {
        let positions =
            || faults.iter().map(|span| self.position_style(span.from_seconds, span.to_seconds));
        html! {
            div.backdrop aria-hidden="true" {
                @for position in positions() { i.fault style=(position) {} }
                @for mark in self.marks() { i.line style=(format!("left:{:.2}%", self.percent(mark))) {} }
            }
            @if (1..=EDGES_MAX).contains(&faults.len()) {
                div.backdrop.edges aria-hidden="true" { @for position in positions() { i style=(position) {} } }
            }
        }
    }

    /// The axis labels below the lanes.
    pub(super) fn labels(&self) -> Markup {
        html! {
            div.axis aria-hidden="true" {
                @for mark in self.marks() {
                    span style=(format!("left:{:.2}%", self.percent(mark))) { (mark) @if mark == 0.0 { " s" } }
                }
            }
        }
    }
}
