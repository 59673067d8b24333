//! What happened between the datacenters, the latest first.
//!
//! All servers report what they notice, so most events exist several times: they are shown once, with
//! the number of servers.

use std::collections::BTreeSet;

use maud::{Markup, html};
use serde::Deserialize;
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};

use crate::advice::enumerate;

/// Events that are shown.
const SHOWN_MAX: usize = 50;

/// Time within which all servers report the same event.
const SPREAD_MAX_MS: u64 = 5_000;

const DAY: &[BorrowedFormatItem<'_>] = format_description!("[year]-[month]-[day]");
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[hour]:[minute]:[second]");

/// Answer of `/v1/federation/timeline`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Timeline {
    /// The oldest first.
    events: Vec<TimelineEvent>,
    #[serde(default)]
    unreachable: Vec<SilentServer>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TimelineEvent {
    time_ms: i64,
    datacenter: String,
    server: String,
    about: String,
    kind: String,
    text: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SilentServer {
    datacenter: String,
    /// `None` for a whole datacenter.
    server: Option<String>,
}

/// An event and the servers that reported it.
#[derive(Debug)]
struct EventGroup<'a> {
    first: &'a TimelineEvent,
    servers: Vec<&'a TimelineEvent>,
}

impl TimelineEvent {
    /// Splits the text into what happened and why.
    fn parts(&self) -> (&str, &str) {
        self.text.split_once(": ").unwrap_or((&self.text, ""))
    }

    /// Returns what happened, without how long the previous state lasted: each server measures that.
    fn change(&self) -> &str {
        let what = self.parts().0;
        what.split_once(" after ").map_or(what, |(change, _)| change)
    }

    /// Tells whether two servers report the same event. Their reasons can differ.
    fn is_same(&self, other: &Self) -> bool {
        self.about == other.about
            && self.kind == other.kind
            && self.time_ms.abs_diff(other.time_ms) <= SPREAD_MAX_MS
            && self.change() == other.change()
    }
}

impl EventGroup<'_> {
    fn reporters(&self) -> String {
        let servers: BTreeSet<(&str, &str)> =
            self.servers.iter().map(|event| (&*event.datacenter, &*event.server)).collect();
        let datacenters: BTreeSet<&str> =
            self.servers.iter().map(|event| &*event.datacenter).collect();
        let datacenters: Vec<&str> = datacenters.into_iter().collect();
        let datacenters = enumerate(&datacenters);
        match servers.len() {
            1 => format!("{} in {datacenters}", self.first.server),
            count => format!("{count} servers in {datacenters}"),
        }
    }
}

impl Timeline {
    /// Returns when the servers of a datacenter changed the health of another one, in UTC.
    pub(crate) fn last_change(&self, by: &str, about: &str) -> Option<String> {
        let is_change = |event: &&TimelineEvent| {
            event.kind == "verdict" && event.datacenter == by && event.about == about
        };
        let event = self.events.iter().rfind(is_change)?;
        Some(format_time(event.time_ms))
    }

    fn groups(&self) -> Vec<EventGroup<'_>> {
        let mut groups: Vec<EventGroup<'_>> = Vec::new();
        for event in self.events.iter().rev() {
            let known = groups.iter().position(|group| group.first.is_same(event));
            match known {
                Some(nth) => {
                    groups[nth].first = event;
                    groups[nth].servers.push(event);
                }
                None if groups.len() == SHOWN_MAX => break,
                None => groups.push(EventGroup { first: event, servers: vec![event] }),
            }
        }
        groups.sort_by_key(|group| std::cmp::Reverse(group.first.time_ms));
        groups
    }

    pub(crate) fn show(&self) -> Markup {
        let silent =
            self.unreachable.iter().map(|it| it.server.as_deref().unwrap_or(&it.datacenter));
        let silent: Vec<&str> = silent.collect();
        let groups = self.groups();
        let day = |group: &EventGroup<'_>| format(group.first.time_ms, DAY);
        html! {
            @if !silent.is_empty() { p.note { "Without the events of " (enumerate(&silent)) ", which cannot be reached." } }
            @if groups.is_empty() { p.note { "Nothing has happened since the servers started." } }
            @for groups in groups.chunk_by(|a, b| day(a) == day(b)) {
                h3 { (day(&groups[0])) " (UTC)" }
                ol.events { @for group in groups { (show(group)) } }
            }
        }
    }
}

fn show(group: &EventGroup<'_>) -> Markup {
    let (what, why) = group.first.parts();
    let is_healthy = group.first.kind == "verdict" && group.first.change().ends_with("-> healthy");
    let class = if is_healthy { "recovery" } else { &group.first.kind };
    html! {
        li class=(class) {
            span.at { (format(group.first.time_ms, TIME)) }
            span {
                b { (group.first.about) } " " (what.replace("->", "→"))
                span.note { " – " (group.reporters()) }
                @if !why.is_empty() { span.reason { (why) } }
            }
        }
    }
}

/// Formats a Unix time in UTC.
pub(crate) fn format_time(millis: i64) -> String {
    format!("{} {}", format(millis, DAY), format(millis, TIME))
}

fn format(millis: i64, format: &[BorrowedFormatItem<'_>]) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok();
    at.and_then(|at| at.format(format).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_that_several_servers_report_is_shown_once() {
        let event = |millis: i64, server: &str, text: &str| {
            json!({
                "TimeMs": 1_766_000_000_000_i64 + millis, "Datacenter": &server[..3], "Server": server,
                "About": "dc2", "Kind": "verdict", "Text": text,
            })
        };
        let timeline: Timeline = serde_json::from_value(json!({ "Events": [
            event(0, "dc1-a", "healthy -> lost: no response"),
            event(700, "dc3-a", "healthy -> lost: connection closed"),
            event(9_000, "dc1-a", "lost -> healthy after 8.3s: 1 of 1 servers up"),
            event(9_100, "dc1-b", "lost -> healthy after 8.4s: 1 of 1 servers up"),
            event(60_000, "dc1-a", "healthy -> lost: no response"),
        ] }))
        .unwrap();
        let shown: Vec<(&str, String)> = timeline
            .groups()
            .iter()
            .map(|group| (group.first.parts().0, group.reporters()))
            .collect();
        assert_eq!(
            shown,
            [
                ("healthy -> lost", "dc1-a in dc1".to_owned()),
                ("lost -> healthy after 8.3s", "2 servers in dc1".to_owned()),
                ("healthy -> lost", "2 servers in dc1 and dc3".to_owned()),
            ]
        );
        assert_eq!(timeline.last_change("dc3", "dc2").unwrap(), "2025-12-17 19:33:20");
    }
}
