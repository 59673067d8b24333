//! What `/v1/federation/timeline` says: the events of all servers, and which servers cannot store data.

mod incidents;
pub(crate) mod view;

use serde::Deserialize;
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};

use crate::{api::PageError, document::Context, links::Url, status::FederationStatus};

/// How operating systems describe a full disk or an exhausted quota, in lower case.
const DISK_FULL: [&str; 3] = ["no space left", "no storage space", "quota exceeded"];

const DAY: &[BorrowedFormatItem<'_>] = format_description!("[year]-[month]-[day]");
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[hour]:[minute]:[second]");

/// Answer of `/v1/federation/timeline`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Timeline {
    /// The oldest first.
    events: Vec<TimelineEvent>,
    #[serde(default)]
    servers: Vec<RespondingServer>,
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

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RespondingServer {
    datacenter: String,
    server: String,
    raft_failure: Option<String>,
}

/// A server that runs, but takes no part in Raft.
pub(crate) struct RaftFailure<'a> {
    pub(crate) server: &'a str,
    pub(crate) error: &'a str,
}

pub(crate) async fn read(cx: &Context<'_>) -> Result<Timeline, PageError> {
    cx.api.get(Url::new("/v1/federation/timeline")).await
}

impl RaftFailure<'_> {
    pub(crate) fn is_disk_full(&self) -> bool {
        let error = self.error.to_lowercase();
        DISK_FULL.iter().any(|text| error.contains(text))
    }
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

    /// Returns the datacenter and the name of the server that recorded the event.
    fn source(&self) -> (&str, &str) {
        (&self.datacenter, &self.server)
    }

    /// Returns the health before and after a verdict or a recovery.
    fn states(&self) -> Option<(&str, &str)> {
        self.change().split_once(" -> ").filter(|_| matches!(&*self.kind, "verdict" | "recovery"))
    }

    /// Returns the new health if it is a problem.
    fn alarm(&self) -> Option<&str> {
        self.states()
            .map(|(_, after)| after)
            .filter(|after| !matches!(*after, "healthy" | "left" | "unseen"))
    }

    /// Tells whether two servers report the same event. Their reasons can differ.
    fn is_same(&self, other: &Self) -> bool {
        self.about == other.about && self.kind == other.kind && self.change() == other.change()
    }
}

impl Timeline {
    /// Returns when the server that reported the status last changed the health of a datacenter.
    pub(crate) fn last_change_ms(&self, by: &FederationStatus, about: &str) -> Option<i64> {
        let source = (&*by.datacenter, &*by.server);
        let is_change = |event: &&TimelineEvent| {
            event.kind == "verdict" && event.source() == source && event.about == about
        };
        Some(self.events.iter().rfind(is_change)?.time_ms)
    }

    /// Returns the first verdict "lost" since any server last saw the datacenter come back.
    pub(crate) fn loss_start_ms(&self, dc: &str) -> Option<i64> {
        let mut start_ms = None;
        for event in self.events.iter().filter(|event| event.about == dc) {
            match event.states() {
                Some((_, "lost")) => start_ms = start_ms.or(Some(event.time_ms)),
                Some(("lost", _) | (_, "healthy")) => start_ms = None,
                _ => {}
            }
        }
        start_ms
    }

    pub(crate) fn raft_failures<'a>(
        &'a self,
        dc: &'a str,
    ) -> impl Iterator<Item = RaftFailure<'a>> {
        let servers = self.servers.iter().filter(move |it| it.datacenter == dc);
        servers.filter_map(|it| {
            Some(RaftFailure { server: &it.server, error: it.raft_failure.as_ref()? })
        })
    }
}

/// Formats the time of day of a Unix time, in UTC.
pub(crate) fn format_clock(millis: i64) -> String {
    format(millis, TIME)
}

/// Formats a Unix time in UTC.
pub(crate) fn format_time(millis: i64) -> String {
    format!("{} {}", format(millis, DAY), format(millis, TIME))
}

fn format(millis: i64, format: &[BorrowedFormatItem<'_>]) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok();
    at.and_then(|at| at.format(format).ok()).unwrap_or_default()
}
