//! The queue between the logging of a process, which notices that a span has ended, and the exporter of traces.

use primitives::series::Counter;
use serde_json::Value;
use tokio::sync::mpsc;

/// A part of a request that has ended.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EndedSpan {
    pub trace: u128,
    pub id: u64,
    pub parent: Option<u64>,
    pub name: String,
    /// Unix time in nanoseconds.
    pub started_ns: u64,
    /// Unix time in nanoseconds.
    pub ended_ns: u64,
    /// Strings, numbers and booleans.
    pub attributes: Vec<(&'static str, Value)>,
    pub failed: bool,
}

/// Accepts ended spans without blocking.
pub struct SpanQueue {
    sender: mpsc::Sender<EndedSpan>,
    sample_ratio: f64,
    dropped: Counter,
}

impl SpanQueue {
    /// `sample_ratio` is the part of the traces that is exported, from 0 to 1. `dropped` counts the spans
    /// that find the queue full.
    pub fn new(sender: mpsc::Sender<EndedSpan>, sample_ratio: f64, dropped: Counter) -> Self {
        Self { sender, sample_ratio, dropped }
    }

    /// Tells whether a trace is exported. All agents with the same ratio choose the same traces.
    pub fn is_sampled(&self, trace: u128) -> bool {
        // IDs may contain counters, so they are mixed first.
        let hash = primitives::hash::mix((trace >> 64) as u64 ^ trace as u64);
        (hash as f64) < self.sample_ratio * u64::MAX as f64 || self.sample_ratio >= 1.0
    }

    /// Queues a span, or drops and counts it if the queue is full.
    pub fn push(&self, span: EndedSpan) {
        if self.sender.try_send(span).is_err() {
            self.dropped.increment(1);
        }
    }
}
