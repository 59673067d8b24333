//! Runs a probe at its interval, and keeps the attempts.
//!
//! An attempt does not wait for the one before it, so a timeout does not blur the end of an outage.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    origin::Origin,
    outage::{self, Attempt, AttemptResult, Outage},
    probe::{Probe, ProbeCheck, quote},
    records::{self, LIST_DELAY, Listing, RecordCounts, SERIES_LEN},
};

/// Minimum timeout of a list, which is much longer than other replies.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a list is tried, and the pause in between.
const LIST_TRIES: usize = 3;
const LIST_PAUSE: Duration = Duration::from_secs(1);

/// How long a probe must work before the first fault.
const WARM_UP: Duration = Duration::from_secs(3);

/// A probe in one of its places.
#[derive(Debug, Clone)]
pub struct PlacedProbe {
    pub(super) probe: Probe,
    pub(super) origin: Origin,
}

#[derive(Debug)]
pub(super) struct Prober {
    pub(super) probe: Probe,
    pub(super) origin: Origin,
    start: Instant,
    /// Sorted by their start.
    attempts: Mutex<Vec<Attempt>>,
    /// The records that a list which consumes them has returned so far.
    consumed: Mutex<RecordCounts>,
}

impl Prober {
    pub(super) fn new(placed: PlacedProbe, start: Instant) -> Self {
        let PlacedProbe { probe, origin } = placed;
        Self { probe, origin, start, attempts: Mutex::default(), consumed: Mutex::default() }
    }

    /// Finds an unused series for a data probe, and shows with its last number that a written record is listed once.
    /// Returns the first number.
    pub(super) async fn reserve_series(&self, taken: &[u32], random: u64) -> Result<u32, String> {
        let listed = self.list().await.counts?;
        let series = records::unused_series(listed.into_keys().chain(taken.to_vec()), random);
        let series =
            series.ok_or("all numbers are in use: delete the records of earlier drills")?;
        let record = series + SERIES_LEN - 1;
        let written = self.execute(&self.probe.check.with_record(record), self.probe.timeout).await;
        let reply = written.map_err(|reason| format!("write: {reason}"))?;
        let mut count = self.list().await.counts?.remove(&record);
        if count.is_none() {
            sleep(LIST_DELAY).await;
            count = self.list().await.counts?.remove(&record);
        }
        match count {
            Some(1) => Ok(series),
            Some(count) => Err(format!(
                "the list contains the new record {record} {count} times: print each record once"
            )),
            None => Err(format!(
                "the list does not contain the record {record}, whose write answered {:?}",
                quote(&reply)
            )),
        }
    }

    /// Makes attempts until `stop`, and waits for the last ones. A data probe writes the records after `series`.
    pub(super) async fn run(self: Arc<Self>, series: Option<u32>, stop: CancellationToken) {
        let mut tick = interval(self.probe.interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pending = JoinSet::new();
        for number in 1..SERIES_LEN - 1 {
            if stop.run_until_cancelled(tick.tick()).await.is_none() {
                break;
            }
            while pending.try_join_next().is_some() {}
            pending.spawn(self.clone().attempt(series.map(|series| series + number)));
        }
        pending.join_all().await;
    }

    async fn attempt(self: Arc<Self>, record: Option<u32>) {
        let start = self.start.elapsed();
        let check = self.probe.check.with_record(record.unwrap_or_default());
        let result = if self.origin.is_down() {
            AttemptResult::Skipped
        } else {
            match self.execute(&check, self.probe.timeout).await {
                Ok(_) => AttemptResult::Passed,
                Err(_) if self.origin.is_down() => AttemptResult::Skipped,
                Err(reason) => AttemptResult::Failed(reason),
            }
        };
        let mut attempts = self.attempts.lock();
        let index = attempts.partition_point(|other| other.start <= start);
        attempts.insert(index, Attempt { start, end: self.start.elapsed(), record, result });
    }

    async fn execute(&self, check: &ProbeCheck, within: Duration) -> Result<String, String> {
        check.accept(self.origin.perform(&check.action, within).await?)
    }

    /// Lists the records of a data probe.
    pub(super) async fn list(&self) -> Listing {
        let mut listing = Listing { start: self.start.elapsed(), counts: Ok(RecordCounts::new()) };
        let Some(data) = &self.probe.data else { return listing };
        for _ in 0..LIST_TRIES {
            match self.execute(&data.list, self.probe.timeout.max(LIST_TIMEOUT)).await {
                Ok(text) if data.consumes => {
                    let mut consumed = self.consumed.lock();
                    for (record, count) in records::count(&text) {
                        *consumed.entry(record).or_default() += count;
                    }
                    return Listing { counts: Ok(consumed.clone()), ..listing };
                }
                Ok(text) => return Listing { counts: Ok(records::count(&text)), ..listing },
                Err(reason) => listing.counts = Err(format!("list: {reason}")),
            }
            sleep(LIST_PAUSE).await;
        }
        listing
    }

    pub(super) fn calm_since(&self, since: Duration) -> Option<Duration> {
        outage::calm_since(&self.attempts.lock(), self.probe.calm(), since)
    }

    /// Tells whether the attempts from a time on cover [`WARM_UP`], and the timeout of the first one.
    pub(super) fn has_worked_since(&self, since: Duration) -> bool {
        let attempts = self.attempts_since(since);
        let covered =
            attempts.first().zip(attempts.last()).map(|(first, last)| last.start - first.start);
        covered >= Some(WARM_UP.max(self.probe.timeout))
    }

    pub(super) fn last_outage(&self) -> Option<Outage> {
        outage::outages(&self.attempts.lock(), self.probe.calm()).pop()
    }

    /// Returns the attempts from a time on.
    pub(super) fn attempts_since(&self, since: Duration) -> Vec<Attempt> {
        self.attempts.lock().iter().filter(|attempt| attempt.start >= since).cloned().collect()
    }

    /// Returns the last failure from a time on.
    pub(super) fn last_failure(&self, since: Duration) -> Option<(Duration, String)> {
        let attempts = self.attempts.lock();
        attempts.iter().rev().take_while(|it| it.start >= since).find_map(|it| match &it.result {
            AttemptResult::Failed(reason) => Some((it.start, reason.clone())),
            AttemptResult::Passed | AttemptResult::Skipped => None,
        })
    }
}
