//! `/v1/federation/timeline`: the merged events of many servers, and the servers that are missing.

use std::collections::BTreeMap;

use answers::timeline::{MissingSource, Timeline, TimelineSource};
use serde::{Deserialize, Serialize};
use topology::{Datacenter, NodeName};
use wan_federation::health::timeline::{TimelineEvent, merge};

/// Maximum number of events in an answer, the latest ones: full timelines of four servers, about 2
/// MB.
pub const EVENTS_MAX: usize = 4096;

/// The answer of one or more servers. Servers also send it to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Deref)]
#[serde(transparent)]
pub struct MergedTimeline(Timeline<TimelineEvent>);

impl MergedTimeline {
    pub fn from_server(mut source: TimelineSource, events: Vec<TimelineEvent>) -> Self {
        source.sequence = events.last().map_or(0, |event| event.sequence);
        Self(Timeline { events, servers: vec![source], unreachable: Vec::new() })
    }

    /// Returns the timeline of a server that did not respond, or of a whole datacenter if `server` is `None`.
    pub fn missing(datacenter: Datacenter, server: Option<NodeName>, reason: String) -> Self {
        let missing = MissingSource {
            datacenter: datacenter.into(),
            server: server.map(String::from),
            reason,
        };
        Self(Timeline { events: Vec::new(), servers: Vec::new(), unreachable: vec![missing] })
    }

    /// Merges several timelines and keeps the latest [`EVENTS_MAX`] events, of one datacenter or of
    /// all.
    pub fn merge(parts: Vec<Self>, about: Option<&Datacenter>) -> Self {
        let mut events = Vec::new();
        let mut servers = BTreeMap::new();
        let mut unreachable = Vec::new();
        let key = |source: &TimelineSource| (source.datacenter.clone(), source.server.clone());
        for Self(part) in parts {
            events.extend(part.events);
            servers.extend(part.servers.into_iter().map(|source| (key(&source), source)));
            unreachable.extend(part.unreachable);
        }
        let is_about = |event: &TimelineEvent| about.is_none_or(|about| *about == event.about);
        let mut events = merge(events.into_iter().filter(is_about));
        events.drain(..events.len().saturating_sub(EVENTS_MAX));
        unreachable.sort_by(|a, b| (&a.datacenter, &a.server).cmp(&(&b.datacenter, &b.server)));
        Self(Timeline { events, servers: servers.into_values().collect(), unreachable })
    }

    /// Adds events that the servers may no longer have on their own timelines.
    pub fn add(&mut self, events: Vec<TimelineEvent>) {
        self.0.events = merge(events.into_iter().chain(std::mem::take(&mut self.0.events)));
    }

    /// Returns a number that changes whenever a server has new events or the set of servers
    /// changes. Never 0.
    pub fn index(&self) -> u64 {
        let sum = |sum: u64, source: &TimelineSource| sum.wrapping_add(source.sequence);
        self.servers.iter().fold(0, sum).max(1)
    }
}

#[cfg(test)]
mod tests {
    use wan_federation::health::timeline::{FederationTimeline, TimelineEventKind, TimelineNote};

    use super::*;

    fn of(dc: &str, server: &str, times: &[u64]) -> MergedTimeline {
        let dc: Datacenter = dc.parse().unwrap();
        let server: NodeName = server.parse().unwrap();
        let mut timeline = FederationTimeline::new(dc.clone(), server.clone(), 50);
        for at in times {
            let about = if at % 2 == 0 { "dc2" } else { "dc3" };
            let about = about.parse().unwrap();
            let text = at.to_string();
            timeline.record(*at, TimelineNote::new(&about, TimelineEventKind::Verdict, text));
        }
        let events: Vec<TimelineEvent> = timeline.events().cloned().collect();
        let sequence = events.last().map_or(0, |event| event.sequence);
        let servers = vec![TimelineSource {
            datacenter: dc.into(),
            server: server.into(),
            sequence,
            ..TimelineSource::default()
        }];
        MergedTimeline(Timeline { events, servers, unreachable: Vec::new() })
    }

    fn times(timeline: &MergedTimeline) -> Vec<u64> {
        timeline.events.iter().map(|event| event.time_ms).collect()
    }

    #[test]
    fn events_are_merged_in_order_without_duplicates() {
        let one = of("dc1", "a1", &[1, 4]);
        let two = of("dc2", "b1", &[2, 3]);
        let merged = MergedTimeline::merge(vec![two.clone(), one.clone(), two], None);
        assert_eq!(times(&merged), [1, 2, 3, 4]);
        assert_eq!(merged.servers.len(), 2);
        assert_eq!(merged.index(), 51 + 51);
    }

    #[test]
    fn events_of_other_datacenters_are_omitted_but_affect_the_index() {
        let about = "dc2".parse().unwrap();
        let merged = MergedTimeline::merge(vec![of("dc1", "a1", &[1, 2, 4, 5])], Some(&about));
        assert_eq!(times(&merged), [2, 4]);
        assert_eq!(merged.index(), 53);
    }

    #[test]
    fn the_latest_events_are_kept() {
        let many: Vec<u64> = (0..1000).collect();
        let names = ["a1", "a2", "a3", "a4", "a5"];
        let all = names.map(|name| of("dc1", name, &many)).to_vec();
        let merged = MergedTimeline::merge(all, None);
        assert_eq!(merged.events.len(), EVENTS_MAX);
        assert_eq!(merged.events.last().unwrap().time_ms, 999);
    }

    #[test]
    fn a_timeline_may_contain_only_missing_servers() {
        let missing = MergedTimeline::missing("dc2".parse().unwrap(), None, "lost".to_owned());
        let merged = MergedTimeline::merge(vec![missing.clone()], None);
        assert_eq!((merged.index(), &merged), (1, &missing));
    }

    #[test]
    fn readers_get_every_field_of_the_recorded_events() {
        let sent = serde_json::to_string(&of("dc1", "a1", &[1, 2])).unwrap();
        let read: Timeline = serde_json::from_str(&sent).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), sent);
    }

    #[test]
    fn unknown_fields_are_ignored_and_missing_ones_are_empty() {
        let text = r#"{"Events":[{"TimeMs":7,"Datacenter":"dc1","Server":"a1","Sequence":9,
            "About":"dc2","Kind":"mood","Text":"fine","Colour":"blue"}],"More":1}"#;
        let read: MergedTimeline = serde_json::from_str(text).unwrap();
        assert_eq!((read.events[0].time_ms, &*read.events[0].kind), (7, "mood"));
        assert!(read.servers.is_empty() && read.unreachable.is_empty());
    }
}
