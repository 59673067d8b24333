//! The timeline of a server: its observations, the resulting health changes, their effects, and
//! recoveries.
//!
//! ```text
//!   12:00:07.412  dc1 a2  observation  dc2  b1 is unreachable: no packet for 1.9s
//!   12:00:07.903  dc1 a1  verdict      dc2  healthy -> lost: 3 of 3 servers down: ...
//!   12:00:07.903  dc1 a1  effect       dc2  requests are no longer sent there
//!   12:00:31.077  dc1 a1  recovery     dc2  lost -> healthy after 23.2s: 3 of 3 servers up
//! ```
//!
//! Each server keeps its last [`EVENTS_MAX`] events in memory, with the time of its own clock.
//! [`merge`] combines the events of several servers; the order is as accurate as their clocks. An
//! unstable connection causes many observations. They use at most half of the space, so that they
//! never displace health changes.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use serde::{Deserialize, Serialize};
use topology::{Datacenter, NodeName};

/// The maximum number of events on a server's timeline. That is enough for several hundred outages,
/// and takes about half a megabyte.
pub const EVENTS_MAX: usize = 1024;

/// The maximum number of events of the kind `Observation`.
pub const OBSERVATIONS_MAX: usize = EVENTS_MAX / 2;

/// The maximum length of a text in bytes: enough for the evidence of a datacenter with a dozen
/// servers.
pub const TEXT_LEN_MAX: usize = 1024;

primitives::named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum TimelineEventKind {
        /// A server became reachable or unreachable, or there is a new leader.
        Observation = "observation",
        /// The health of the datacenter changed.
        Verdict = "verdict",
        /// The routing of requests changed.
        Effect = "effect",
        /// The datacenter is healthy again.
        Recovery = "recovery",
        /// A server joined, left or failed, according to gossip.
        Member = "member",
        /// A datacenter was removed from the federation or readmitted.
        Removal = "removal",
        /// A server is rejected because of its cluster or datacenter, or no longer rejected.
        Refusal = "refusal",
        /// Another datacenter became the primary, or changes that it lacked were restored.
        Primary = "primary",
        /// Lookups of a datacenter move to others, or return.
        Drain = "drain",
        /// An operator has permitted lookups to move back.
        Return = "return",
        /// An operator has restored a snapshot.
        Restore = "restore",
        /// A snapshot was saved. Only the record of who acted has these events.
        Backup = "backup",
    }
}

/// An event without time and origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineNote {
    /// The datacenter that the event concerns.
    pub about: Datacenter,
    pub kind: TimelineEventKind,
    /// A sentence without a full stop, truncated to [`TEXT_LEN_MAX`].
    pub text: String,
    pub summary: Option<EventSummary>,
    pub facts: EventFacts,
}

/// What programs need to know about an event, so that they never search its text. The JSON is described in the crate `answers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EventFacts {
    /// What happened, without reasons and measurements. Empty if the text has nothing else.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub title: String,
    /// The new health, in a verdict or a recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Cow<'static, str>>,
    /// Only in an effect on the lookups of services: the datacenters that have lost lookups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_from: Option<BTreeSet<Datacenter>>,
}

/// A version of an event's text without names, for readers whose token may not read those names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventSummary {
    pub text: String,
    /// The service that the full text names, if it names nothing else; `None` if the full text may
    /// contain any names.
    pub service: Option<String>,
}

impl TimelineNote {
    pub fn new(about: &Datacenter, kind: TimelineEventKind, text: impl Into<String>) -> Self {
        let facts = EventFacts::default();
        Self { about: about.clone(), kind, text: text.into(), summary: None, facts }
    }

    /// Creates a note whose text is the title, a colon and the reason.
    pub fn with_reason(
        about: &Datacenter,
        kind: TimelineEventKind,
        title: String,
        reason: impl std::fmt::Display,
    ) -> Self {
        let note = Self::new(about, kind, format!("{title}: {reason}"));
        Self { facts: EventFacts { title, ..EventFacts::default() }, ..note }
    }

    /// Creates a note with details that not every reader of the timeline may see.
    pub fn with_details(
        about: &Datacenter,
        kind: TimelineEventKind,
        text: String,
        details: &str,
    ) -> Self {
        let mut note = Self::new(about, kind, format!("{text}{details}"));
        if !details.is_empty() {
            note.facts.title.clone_from(&text);
        }
        Self {
            summary: (!details.is_empty()).then_some(EventSummary { text, service: None }),
            ..note
        }
    }
}

/// An event on the timeline of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TimelineEvent {
    /// Milliseconds since 1970 by the server's clock.
    pub time_ms: u64,
    /// The datacenter of the server that recorded the event.
    pub datacenter: Datacenter,
    pub server: NodeName,
    /// Unique for this server and increasing, also across restarts.
    pub sequence: u64,
    /// The datacenter that the event concerns.
    pub about: Datacenter,
    /// The name of a [`TimelineEventKind`], or one of a later version.
    pub kind: Cow<'static, str>,
    pub text: String,
    #[serde(flatten)]
    pub facts: EventFacts,
    /// The text for readers who may not see the full one. It is never sent: each server selects the
    /// text for its own events before it answers.
    #[serde(skip)]
    pub summary: Option<EventSummary>,
}

/// The events of one server, oldest first.
#[derive(Debug)]
pub struct FederationTimeline {
    dc: Datacenter,
    server: NodeName,
    next: u64,
    events: VecDeque<TimelineEvent>,
}

impl FederationTimeline {
    /// `first` is the sequence number of the first event. It must exceed all numbers used before
    /// the restart, for example milliseconds since 1970.
    pub fn new(dc: Datacenter, server: NodeName, first: u64) -> Self {
        Self { dc, server, next: first.max(1), events: VecDeque::new() }
    }

    /// Adds an event; `now_ms` is in milliseconds since 1970.
    pub fn record(&mut self, now_ms: u64, entry: TimelineNote) -> &TimelineEvent {
        let TimelineNote { about, kind, mut text, summary, facts } = entry;
        text.truncate(text.floor_char_boundary(TEXT_LEN_MAX));

        let observation = TimelineEventKind::Observation;
        let is_observation = |event: &TimelineEvent| event.kind == observation.as_str();
        let observations = self.events.iter().filter(|event| is_observation(event)).count();
        if kind == observation && observations >= OBSERVATIONS_MAX {
            let oldest = self.events.iter().position(is_observation);
            self.events.remove(oldest.expect("the timeline has `OBSERVATIONS_MAX` observations"));
        } else if self.events.len() >= EVENTS_MAX {
            self.events.pop_front();
        }

        self.events.push_back(TimelineEvent {
            time_ms: now_ms,
            datacenter: self.dc.clone(),
            server: self.server.clone(),
            sequence: self.next,
            about,
            kind: kind.as_str().into(),
            text,
            facts,
            summary,
        });
        self.next += 1;
        &self.events[self.events.len() - 1]
    }

    /// Returns the events, oldest first.
    pub fn events(&self) -> impl ExactSizeIterator<Item = &TimelineEvent> {
        self.events.iter()
    }
}

/// Sorts the events of several servers by time and removes duplicates. Events of the same server
/// keep their order. The result does not depend on the order of the input.
pub fn merge(events: impl IntoIterator<Item = TimelineEvent>) -> Vec<TimelineEvent> {
    let mut of_server: BTreeMap<(Datacenter, NodeName), BTreeMap<u64, TimelineEvent>> =
        BTreeMap::new();
    for event in events {
        let server = (event.datacenter.clone(), event.server.clone());
        of_server.entry(server).or_default().insert(event.sequence, event);
    }
    let mut ordered = Vec::new();
    for (server, events) in of_server {
        // A clock that is set back must not change the order of a server's events.
        let mut latest = 0;
        for (sequence, event) in events {
            latest = event.time_ms.max(latest);
            ordered.push((latest, server.clone(), sequence, event));
        }
    }
    ordered.sort_by(|a, b| (a.0, &a.1, a.2).cmp(&(b.0, &b.1, b.2)));
    ordered.into_iter().map(|(.., event)| event).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(kind: TimelineEventKind, text: &str) -> TimelineNote {
        TimelineNote::new(&"dc2".parse().unwrap(), kind, text)
    }

    fn timeline(server: &str) -> FederationTimeline {
        FederationTimeline::new("dc1".parse().unwrap(), server.parse().unwrap(), 100)
    }

    #[test]
    fn keeps_last_events_only() {
        let mut timeline = timeline("a1");
        for at in 0..EVENTS_MAX as u64 + 10 {
            timeline.record(at, entry(TimelineEventKind::Verdict, "x"));
        }
        assert_eq!(timeline.events().len(), EVENTS_MAX);
        assert_eq!(timeline.events().next().unwrap().time_ms, 10);
        assert_eq!(timeline.events().last().unwrap().sequence, 100 + EVENTS_MAX as u64 + 9);
    }

    #[test]
    fn observations_do_not_displace_other_events() {
        let mut timeline = timeline("a1");
        timeline.record(0, entry(TimelineEventKind::Verdict, "the verdict"));
        for at in 0..3 * EVENTS_MAX as u64 {
            timeline.record(at, entry(TimelineEventKind::Observation, "it flaps"));
        }
        assert_eq!(timeline.events().len(), OBSERVATIONS_MAX + 1);
        assert_eq!(timeline.events().next().unwrap().text, "the verdict");
    }

    #[test]
    fn text_is_truncated_at_character_boundary() {
        let mut timeline = timeline("a1");
        timeline.record(0, entry(TimelineEventKind::Verdict, &"ü".repeat(TEXT_LEN_MAX)));
        assert_eq!(timeline.events().next().unwrap().text, "ü".repeat(TEXT_LEN_MAX / 2));
    }

    #[test]
    fn clock_set_back_keeps_order_of_events() {
        let mut timeline = timeline("a1");
        for (at, text) in [(5, "first"), (3, "second"), (4, "third")] {
            timeline.record(at, entry(TimelineEventKind::Verdict, text));
        }
        let merged = merge(timeline.events().cloned());
        let texts: Vec<&str> = merged.iter().map(|event| &*event.text).collect();
        assert_eq!(texts, ["first", "second", "third"]);
    }

    /// Events of three servers whose clocks jump.
    fn histories() -> impl Strategy<Value = Vec<Vec<TimelineEvent>>> {
        let times = || proptest::collection::vec(0..50_u64, 0..20);
        [times(), times(), times()].prop_map(|all| {
            let one = |(server, times): (&str, Vec<u64>)| {
                let mut timeline = timeline(server);
                times
                    .into_iter()
                    .for_each(|at| _ = timeline.record(at, entry(TimelineEventKind::Verdict, "x")));
                timeline.events().cloned().collect()
            };
            ["a1", "a2", "b1"].into_iter().zip(all).map(one).collect()
        })
    }

    proptest! {
        #[test]
        fn merge_is_independent_of_order_and_duplicates(
            histories in histories(), shuffle in any::<proptest::sample::Index>(),
        ) {
            let all: Vec<TimelineEvent> = histories.concat();
            let merged = merge(all.clone());
            let mut shuffled = [all.clone(), all.clone()].concat();
            let at = shuffle.index(shuffled.len() + 1).min(shuffled.len());
            shuffled.rotate_left(at);
            shuffled.reverse();
            prop_assert_eq!(&merge(shuffled), &merged);
            prop_assert_eq!(merged.len(), all.len());
            prop_assert_eq!(&merge(merged.clone()), &merged);
            for history in &histories {
                let own: Vec<&TimelineEvent> =
                    merged.iter().filter(|event| history.contains(event)).collect();
                prop_assert!(own.windows(2).all(|pair| pair[0].sequence < pair[1].sequence));
            }
        }

        #[test]
        fn merged_events_are_chronological(
            times in proptest::collection::vec((0..3_usize, 0..9_u64), 0..40),
        ) {
            let mut lines = ["a1", "a2", "b1"].map(timeline);
            let mut now = 0;
            for (server, later) in times {
                now += later;
                lines[server].record(now, entry(TimelineEventKind::Verdict, "x"));
            }
            let merged = merge(lines.iter().flat_map(FederationTimeline::events).cloned());
            prop_assert!(merged.windows(2).all(|pair| pair[0].time_ms <= pair[1].time_ms));
        }
    }
}
