//! Runs a probe at its interval, and keeps the attempts.
//!
//! An attempt does not wait for the one before it, so a timeout does not blur the end of an outage.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use super::{
    lister::Lister,
    outage::{self, Attempt, AttemptResult, Outage},
    probe::{Probe, ProbeCheck},
    records::{self, LIST_DELAY, SERIES_LEN},
};
use crate::{
    drill::{ProbeFailure, workload::ticker},
    target::{
        down_addresses::DownAddresses,
        origin::{Origin, Place, ProbeAction},
        request::{NetworkRequest, quote},
    },
};

/// How long a probe must work before the first fault.
const WARM_UP: Duration = Duration::from_secs(3);

/// A probe in one of its places.
#[derive(Debug, Clone)]
pub(super) struct PlacedProbe {
    /// Its name ends with the place.
    pub(super) probe: Probe,
    /// The name that it shares with the same probe in other places.
    pub(super) definition: String,
    pub(super) origin: Origin,
    /// The datacenter of the origin.
    pub(super) dc: Option<Datacenter>,
    /// For a data probe: where it usually lists the records, and then the stand-ins.
    pub(super) list_places: Vec<Place>,
}

impl PlacedProbe {
    /// Returns the origins from which it sends requests.
    pub(super) fn network_origins(&self) -> impl Iterator<Item = &Origin> {
        let lists_by_request =
            self.probe.data.as_ref().is_some_and(|data| data.list.uses_network());
        let listing =
            self.list_places.iter().filter(move |_| lists_by_request).map(|place| &place.origin);
        listing.chain(self.probe.check.uses_network().then_some(&self.origin))
    }
}

#[derive(Debug)]
pub(super) struct Prober {
    pub(super) probe: Probe,
    pub(super) definition: String,
    pub(super) origin: Origin,
    /// `None` unless it is a data probe.
    pub(super) lister: Option<Lister>,
    down_addresses: DownAddresses,
    start: Instant,
    /// Sorted by their start.
    attempts: Mutex<Vec<Attempt>>,
}

impl Prober {
    pub(super) fn new(placed: PlacedProbe, down_addresses: DownAddresses, start: Instant) -> Self {
        let PlacedProbe { probe, definition, origin, list_places, .. } = placed;
        let lister =
            probe.data.clone().map(|data| Lister::new(data, list_places, probe.timeout, start));
        Self {
            probe,
            definition,
            origin,
            lister,
            down_addresses,
            start,
            attempts: Mutex::default(),
        }
    }

    /// Finds an unused series for a data probe, and shows with its last number that a written record is listed once.
    /// Returns the first number.
    pub(super) async fn reserve_series(
        &self,
        lister: &Lister,
        taken: &[u32],
        random: u64,
    ) -> Result<u32, String> {
        let listed = lister.list().await?;
        let series = records::unused_series(listed.into_keys().chain(taken.to_vec()), random);
        let series =
            series.ok_or("all numbers are in use: delete the records of earlier drills")?;
        let record = records::test_record(series);
        let written = self.execute(&self.probe.check.with_record(record)).await;
        let reply = written.map_err(|reason| format!("write: {reason}"))?;
        let mut count = lister.list().await?.remove(&record);
        if count.is_none() {
            sleep(LIST_DELAY).await;
            count = lister.list().await?.remove(&record);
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
        let mut tick = ticker(self.probe.interval);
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
            match self.execute(&check).await {
                Ok(_) => AttemptResult::Passed,
                Err(_) if self.origin.is_down() => AttemptResult::Skipped,
                Err(reason) => AttemptResult::Failed(reason),
            }
        };
        let mut attempts = self.attempts.lock();
        let index = attempts.partition_point(|other| other.start <= start);
        attempts.insert(index, Attempt { start, end: self.start.elapsed(), record, result });
    }

    async fn execute(&self, check: &ProbeCheck) -> Result<String, String> {
        let reply = self.origin.perform(&check.action, self.probe.timeout).await?;
        if matches!(check.action, ProbeAction::Network(NetworkRequest::Dns { .. })) {
            self.down_addresses.check(&reply.text)?;
        }
        check.accept(reply)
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

    pub(super) fn is_failing(&self) -> bool {
        self.last_outage().is_some_and(|outage| !outage.has_ended)
    }

    pub(super) fn last_outage(&self) -> Option<Outage> {
        outage::outages(&self.attempts.lock(), self.probe.calm()).pop()
    }

    /// Returns the attempts from a time on.
    pub(super) fn attempts_since(&self, since: Duration) -> Vec<Attempt> {
        self.attempts.lock().iter().filter(|attempt| attempt.start >= since).cloned().collect()
    }

    /// Describes a failed attempt. `after` is how long the attempt took.
    pub(super) fn failure(&self, reason: String, after: Duration) -> ProbeFailure {
        let is_timeout = after >= self.probe.timeout;
        ProbeFailure { probe: self.probe.name.clone(), reason, is_timeout }
    }

    /// Returns the last failure from a time on.
    pub(super) fn last_failure(&self, since: Duration) -> Option<(Duration, ProbeFailure)> {
        let attempts = self.attempts.lock();
        attempts.iter().rev().take_while(|it| it.start >= since).find_map(|it| match &it.result {
            AttemptResult::Failed(reason) => {
                Some((it.start, self.failure(reason.clone(), it.end - it.start)))
            }
            AttemptResult::Passed | AttemptResult::Skipped => None,
        })
    }
}
