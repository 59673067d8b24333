//! When a handler runs, and how long to wait after a failure.

use std::{collections::BTreeMap, time::Duration};

use serde_json::Value;

use super::WatchTarget;

/// Delay after the first failure. It grows with the square of the number of failures, as in Consul.
const RETRY_MIN: Duration = Duration::from_secs(5);

/// Longest delay after failures.
const RETRY_MAX: Duration = Duration::from_secs(180);

/// The state of a watch between queries.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WatchProgress {
    index: u64,
    /// The last value; the ID of the last event for a watch of events.
    last: Option<Value>,
    timeline: Option<TimelinePosition>,
    failures: u32,
}

/// Which events of the timeline are known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct TimelinePosition {
    /// The time of the latest event at the start. Servers that are reachable later bring older ones.
    start_ms: u64,
    /// The number of the last event of each server.
    sequences: BTreeMap<String, u64>,
}

impl WatchProgress {
    /// Returns the index for the next blocking query; `None` for a query that returns immediately.
    pub fn index(&self) -> Option<u64> {
        (self.index > 0).then_some(self.index)
    }

    /// Records a response. Returns the value if the handler has to run: the first one, and each one
    /// that differs from the previous one. Of a list of events, returns only the new ones.
    pub fn update(&mut self, target: &WatchTarget, index: u64, value: Value) -> Option<Value> {
        self.failures = 0;
        if let WatchTarget::Event(_) = target {
            self.index = index;
            return self.new_events(value);
        }
        if let WatchTarget::Federation = target {
            self.index = index;
            return self.new_timeline_events(value);
        }
        // The index goes back when servers were restored: start again without one.
        self.index = if index < self.index { 0 } else { index };
        if self.last.as_ref() == Some(&value) {
            return None;
        }
        self.last = Some(value.clone());
        Some(value)
    }

    /// Returns the events after the last one that the handler got; `None` if there are none.
    fn new_events(&mut self, value: Value) -> Option<Value> {
        let Value::Array(mut events) = value else { return None };
        if let Some(last) = &self.last
            && let Some(known) = events.iter().position(|event| event["ID"] == *last)
        {
            events.drain(..=known);
        }
        self.last = Some(events.last()?["ID"].clone());
        Some(events.into())
    }

    /// Returns the events since the last response; none for the first one.
    fn new_timeline_events(&mut self, value: Value) -> Option<Value> {
        let Value::Array(mut events) = value else { return None };
        let number = |event: &Value, field| event[field].as_u64().unwrap_or_default();
        let is_first = self.timeline.is_none();
        let position = self.timeline.get_or_insert_with(|| TimelinePosition {
            start_ms: events.iter().map(|event| number(event, "TimeMs")).max().unwrap_or(0),
            sequences: BTreeMap::new(),
        });
        let known = position.sequences.clone();
        events.retain(|event| {
            let server = format!("{}.{}", event["Server"], event["Datacenter"]);
            let sequence = number(event, "Sequence");
            let is_new = known.get(&server).map_or_else(
                || number(event, "TimeMs") > position.start_ms,
                |last| sequence > *last,
            );
            let last = position.sequences.entry(server).or_default();
            *last = sequence.max(*last);
            is_new
        });
        (!is_first && !events.is_empty()).then(|| events.into())
    }

    /// Records a failure and returns the delay before the next query, which will not block.
    pub fn record_failure(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.index = 0;
        let times = self.failures.saturating_mul(self.failures);
        RETRY_MIN.saturating_mul(times).min(RETRY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn update(progress: &mut WatchProgress, index: u64, value: Value) -> bool {
        progress.update(&WatchTarget::Nodes, index, value).is_some()
    }

    #[test]
    fn handler_runs_for_the_first_value_and_each_change() {
        let mut progress = WatchProgress::default();
        assert_eq!(progress.index(), None);
        assert!(update(&mut progress, 7, Value::Null), "a missing value is reported, too");
        assert_eq!(progress.index(), Some(7));
        assert!(!update(&mut progress, 9, Value::Null), "the value is unchanged");
        assert!(update(&mut progress, 10, json!([1])));
        assert!(!update(&mut progress, 3, json!([1])));
        assert_eq!(progress.index(), None, "the servers were restored");
    }

    #[test]
    fn handler_gets_each_event_once() {
        let mut progress = WatchProgress::default();
        let events = |ids: &[u8]| ids.iter().map(|id| json!({ "ID": id })).collect::<Value>();
        let mut new =
            |index, ids| progress.update(&WatchTarget::Event(String::new()), index, events(ids));
        assert_eq!(new(1, &[]), None);
        assert_eq!(new(9, &[1, 2]), Some(events(&[1, 2])));
        assert_eq!(new(5, &[1, 2, 3]), Some(events(&[3])));
        assert_eq!(new(5, &[2, 3]), None);
        assert_eq!(new(8, &[7, 8]), Some(events(&[7, 8])), "event 3 is no longer in the list");
        assert_eq!(progress.index(), Some(8));
    }

    #[test]
    fn handler_gets_new_events_of_the_timeline_once() {
        let mut progress = WatchProgress::default();
        let event = |(server, time): &(&str, u64)| json!({ "Server": server, "Sequence": time, "TimeMs": time });
        let events = |all: &[(&str, u64)]| all.iter().map(event).collect::<Value>();
        let mut new = |all| progress.update(&WatchTarget::Federation, 1, events(all));
        assert_eq!(new(&[("a", 5)]), None, "it happened before the watch");
        assert_eq!(new(&[("a", 5), ("a", 6)]), Some(events(&[("a", 6)])));
        assert_eq!(new(&[("b", 4), ("b", 7)]), Some(events(&[("b", 7)])), "b is reachable, a not");
        assert_eq!(new(&[("b", 4), ("a", 5), ("a", 6), ("b", 7)]), None);
    }

    #[test]
    fn retry_delay_grows_with_each_failure() {
        let mut progress = WatchProgress::default();
        update(&mut progress, 7, json!(1));
        let pauses: Vec<u64> = (0..7).map(|_| progress.record_failure().as_secs()).collect();
        assert_eq!(pauses, [5, 20, 45, 80, 125, 180, 180]);
        assert_eq!(progress.index(), None);
        assert!(
            !update(&mut progress, 8, json!(1)),
            "the value is unchanged since before the failures"
        );
        assert_eq!(progress.record_failure().as_secs(), 5);
    }
}
