//! Lists the records of a data probe, from the place that fits the moment.
//!
//! The probe's own place may be the one that a fault takes away, or cuts off together with the only copy of its records.
//! Then a *stand-in* in another datacenter lists them. A stand-in only counts if it could list before the first fault, so
//! that its failure is the application's, and not a missing tool or an address that only works at home.

use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    probe::DataProbe,
    records::{self, ListError, Listing, RecordCounts},
};
use crate::target::origin::{Loss, Place};

/// Minimum timeout of a list, which is much longer than other replies.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a list is tried, and the pause in between.
const LIST_TRIES: usize = 3;
const LIST_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Lister {
    data: DataProbe,
    timeout: Duration,
    start: Instant,
    /// The usual place, and then the stand-ins.
    places: Vec<(Place, Mutex<PlaceState>)>,
    /// The records that a list which consumes them has returned so far.
    consumed: Mutex<RecordCounts>,
    /// One listing for each fault that made containers unreachable.
    surviving: Mutex<Vec<Listing>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PlaceState {
    /// It sees what the probe writes, so it must have all records at the end.
    Usable,
    /// It can list, but does not see what the probe writes. Its list says nothing about lost records.
    Separate,
    /// Why it could not list before the first fault.
    Unusable(String),
}

impl Lister {
    /// `places` must not be empty.
    pub(super) fn new(
        data: DataProbe,
        places: Vec<Place>,
        timeout: Duration,
        start: Instant,
    ) -> Self {
        let places =
            places.into_iter().map(|place| (place, Mutex::new(PlaceState::Usable))).collect();
        let timeout = timeout.max(LIST_TIMEOUT);
        Self {
            data,
            timeout,
            start,
            places,
            consumed: Mutex::default(),
            surviving: Mutex::default(),
        }
    }

    /// Lists from the usual place.
    pub(super) async fn list(&self) -> Result<RecordCounts, String> {
        self.list_from(&self.places[0].0).await
    }

    /// Lets the stand-ins look for a record that was written. Returns why none of them can list; `None` if one can, or if none is needed.
    pub(super) async fn try_stand_ins(&self, record: u32) -> Option<String> {
        let stand_ins = &self.places[1..];
        join_all(stand_ins.iter().map(async |(place, state)| {
            let listed = self.list_from(place).await;
            *state.lock() = match listed {
                Ok(counts) if counts.contains_key(&record) => PlaceState::Usable,
                Ok(_) => PlaceState::Separate,
                Err(reason) => PlaceState::Unusable(reason),
            };
        }))
        .await;
        let reasons = stand_ins.iter().map(|(_, state)| state.lock().unusable_reason());
        reasons.collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    pub(super) async fn record_surviving(&self, loss: &Loss) {
        let listing = self.list_surviving(loss).await;
        self.surviving.lock().push(listing);
    }

    pub(super) fn take_surviving(&self) -> Vec<Listing> {
        std::mem::take(&mut self.surviving.lock())
    }

    /// Lists from the side that is left after a loss. One stand-in that answers is enough.
    async fn list_surviving(&self, loss: &Loss) -> Listing {
        let (usual, _) = &self.places[0];
        if usual.survives(loss) {
            return self.listing(usual).await;
        }

        let survivors = || self.places.iter().filter(|(place, _)| place.survives(loss));
        let usable = survivors().filter(|(_, state)| state.lock().unusable_reason().is_none());
        let listings = join_all(usable.map(|(place, _)| self.listing(place)));
        let most_records = |listing: &Listing| listing.counts.as_ref().ok().map(RecordCounts::len);
        listings.await.into_iter().max_by_key(most_records).unwrap_or_else(|| {
            let reason = survivors().find_map(|(_, state)| state.lock().unusable_reason());
            let reason = reason
                .unwrap_or_else(|| "the probe has no place in a surviving datacenter".to_owned());
            let hint = "Name a service in another datacenter with list = { …, from = \"SERVICE\" }";
            Listing {
                start: self.start.elapsed(),
                counts: Err(ListError::NoPlace(format!("{reason}. {hint}"))),
            }
        })
    }

    /// Lists from the usual place, and from the stand-ins: after a fault in links, each side may keep its own records.
    pub(super) async fn list_last(&self) -> Vec<Listing> {
        let mut listings = Vec::new();
        for (place, state) in &self.places {
            if *state.lock() == PlaceState::Usable {
                listings.push(self.listing(place).await);
            }
        }
        // Each list of a queue adds to the earlier ones.
        if self.data.consumes {
            let complete = listings.iter().rposition(|listing| listing.counts.is_ok()).unwrap_or(0);
            listings = listings.split_off(complete);
        }
        listings
    }

    async fn listing(&self, place: &Place) -> Listing {
        let start = self.start.elapsed();
        Listing { start, counts: self.list_from(place).await.map_err(ListError::Failed) }
    }

    async fn list_from(&self, place: &Place) -> Result<RecordCounts, String> {
        let check = &self.data.list;
        let mut tries = 0;
        let text = loop {
            tries += 1;
            let reply = place.origin.perform(&check.action, self.timeout).await;
            match reply.and_then(|reply| check.accept(reply)) {
                Ok(text) => break text,
                Err(reason) if tries == LIST_TRIES => {
                    return Err(format!("list from {place}: {reason}"));
                }
                Err(_) => sleep(LIST_PAUSE).await,
            }
        };

        if !self.data.consumes {
            return Ok(records::count(&text));
        }
        let mut consumed = self.consumed.lock();
        for (record, count) in records::count(&text) {
            *consumed.entry(record).or_default() += count;
        }
        Ok(consumed.clone())
    }
}

impl PlaceState {
    fn unusable_reason(&self) -> Option<String> {
        match self {
            Self::Unusable(reason) => Some(reason.clone()),
            Self::Usable | Self::Separate => None,
        }
    }
}
