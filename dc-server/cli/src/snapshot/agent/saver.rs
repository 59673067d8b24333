//! Saves snapshots and deletes old ones.

use std::time::Duration;

use anyhow::{Context, bail};
use api::catalog::CheckStatus;
use client::AgentConnection;
use time::OffsetDateTime;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    names::{self, StoredFile},
    registration::SavingStatus,
    settings::Settings,
    storage::Storage,
};
use crate::snapshot::save;

/// Pause after a failure. Shorter intervals have shorter pauses.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Saver<'a> {
    pub(super) agent: AgentConnection,
    pub(super) datacenter: String,
    pub(super) storage: Storage,
    pub(super) settings: &'a Settings,
}

/// A snapshot in the storage.
pub(super) struct SavedSnapshot {
    name: String,
    /// Why old snapshots could not be deleted.
    warning: Option<String>,
}

/// Why an agent does not save snapshots any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    /// It was asked to stop.
    Stopped,
    /// Too many snapshots in sequence have failed.
    Failures,
}

impl Saver<'_> {
    /// Saves a snapshot in each interval, until `stop` is canceled or too many have failed.
    pub(super) async fn run(
        &mut self,
        interval: Duration,
        status: &watch::Sender<SavingStatus>,
        stop: CancellationToken,
    ) -> StopReason {
        info!("obtained leadership");
        let report = |health, output| {
            status.send_replace(SavingStatus::Leader { health, output });
        };
        if *status.borrow() == SavingStatus::Standby {
            report(CheckStatus::Passing, "waiting for the next snapshot".to_owned());
        }
        let mut next = Instant::now() + self.first_pause(interval).await;
        let mut failures = 0;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return StopReason::Stopped,
                () = sleep_until(next) => {}
            }
            let started = Instant::now();
            match self.save(&stop).await {
                Ok(SavedSnapshot { name, warning }) => {
                    failures = 0;
                    next = started + interval;
                    match warning {
                        None => report(CheckStatus::Passing, format!("saved snapshot {name}")),
                        Some(warning) => report(CheckStatus::Warning, warning),
                    }
                }
                Err(_) if stop.is_cancelled() => return StopReason::Stopped,
                Err(error) => {
                    failures += 1;
                    next = Instant::now() + interval.min(RETRY_INTERVAL);
                    let error = format!("{error:#}");
                    warn!(error, failures, "snapshot failed");
                    report(CheckStatus::Critical, error);
                }
            }
            if failures >= self.settings.max_failures {
                return StopReason::Failures;
            }
        }
    }

    /// Returns how long to wait before the first snapshot.
    async fn first_pause(&self, interval: Duration) -> Duration {
        if !self.rotates() {
            return Duration::ZERO;
        }
        match self.storage.list(&names::prefix(&self.datacenter)).await {
            Ok(stored) => names::first_pause(&self.datacenter, &stored, unix_nanos(), interval),
            // Saving reports the same problem.
            Err(_) => Duration::ZERO,
        }
    }

    fn rotates(&self) -> bool {
        self.settings.retain > 0 && self.storage.keeps_old_snapshots()
    }

    /// Saves a snapshot, and then deletes old ones.
    pub(super) async fn save(&mut self, stop: &CancellationToken) -> anyhow::Result<SavedSnapshot> {
        let name = names::name(&self.datacenter, unix_nanos());
        let file = self.storage.local_file(&name);
        let saved = tokio::select! {
            biased;
            () = stop.cancelled() => bail!("interrupted"),
            saved = save::to_file(&mut self.agent, &file, self.settings.format) => saved?,
        };
        let stored = StoredFile { name, len: saved.len };
        self.storage.store(&file, &stored, stop).await?;
        info!(name = stored.name, index = saved.index, bytes = stored.len, "saved snapshot");
        let deleted = if self.rotates() { self.delete_expired(&stored).await } else { Ok(()) };
        let warning = deleted.err().map(|error| format!("cannot delete old snapshots: {error:#}"));
        if let Some(warning) = &warning {
            warn!("{warning}");
        }
        Ok(SavedSnapshot { name: stored.name, warning })
    }

    async fn delete_expired(&self, saved: &StoredFile) -> anyhow::Result<()> {
        let stored = self.storage.list(&names::prefix(&self.datacenter)).await?;
        let expired = names::expired(&self.datacenter, &stored, saved, self.settings.retain);
        for name in expired.context("the new snapshot is not listed with its full size")? {
            self.storage.delete(&name).await.with_context(|| name.clone())?;
            info!(name, "deleted old snapshot");
        }
        Ok(())
    }
}

/// Returns the current Unix time in nanoseconds.
fn unix_nanos() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos()).unwrap_or_default()
}
