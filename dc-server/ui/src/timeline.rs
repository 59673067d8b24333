//! What `/v1/federation/timeline` says: the events of all servers, and which servers cannot store data.

mod incidents;
pub(crate) mod view;

use answers::{
    status::{FederationStatus, Health},
    timeline::{Timeline, TimelineEvent},
};
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};

use crate::{
    api::{Api, PageError},
    links::Url,
};

const DAY: &[BorrowedFormatItem<'_>] = format_description!("[year]-[month]-[day]");
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[hour]:[minute]:[second]");

/// A server that runs, but takes no part in Raft.
pub(crate) struct RaftFailure<'a> {
    pub(crate) server: &'a str,
    pub(crate) error: &'a str,
    pub(crate) is_disk_full: bool,
}

pub(crate) async fn read(api: &Api) -> Result<Timeline, PageError> {
    api.get(Url::new("/v1/federation/timeline")).await
}

/// Returns when the server that reported the status last changed the health of a datacenter.
pub(crate) fn last_change_ms(
    timeline: &Timeline,
    by: &FederationStatus,
    about: &str,
) -> Option<u64> {
    let source = (&*by.datacenter, &*by.server);
    let is_change = |event: &&TimelineEvent| {
        event.kind == "verdict" && event.source() == source && event.about == about
    };
    Some(timeline.events.iter().rfind(is_change)?.time_ms)
}

/// Returns the first verdict "lost" since any server last saw the datacenter come back.
pub(crate) fn loss_start_ms(timeline: &Timeline, dc: &str) -> Option<u64> {
    let mut start_ms = None;
    for event in timeline.events.iter().filter(|event| event.about == dc) {
        let Some((before, after)) = event.states() else { continue };
        match (Health::from_name(before), Health::from_name(after)) {
            (_, Some(Health::Lost)) => start_ms = start_ms.or(Some(event.time_ms)),
            (Some(Health::Lost), _) | (_, Some(Health::Healthy)) => start_ms = None,
            _ => {}
        }
    }
    start_ms
}

impl<'a> RaftFailure<'a> {
    /// Returns the failures in a datacenter. Servers only report the text of the operating system's error, so this
    /// is the one place that interprets it.
    pub(crate) fn all_in(timeline: &'a Timeline, dc: &'a str) -> impl Iterator<Item = Self> {
        let servers = timeline.servers.iter().filter(move |source| source.datacenter == dc);
        servers.filter_map(|source| {
            let error = source.raft_failure.as_ref()?;
            Some(Self { server: &source.server, error, is_disk_full: source.disk_full })
        })
    }
}

/// Formats the time of day of a Unix time, in UTC.
pub(crate) fn format_clock(millis: u64) -> String {
    format(millis, TIME)
}

/// Formats a Unix time in UTC.
pub(crate) fn format_time(millis: u64) -> String {
    format!("{} {}", format(millis, DAY), format(millis, TIME))
}

fn format(millis: u64, format: &[BorrowedFormatItem<'_>]) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok();
    at.and_then(|at| at.format(format).ok()).unwrap_or_default()
}
