//! Saves what the callers of a server use, so that the readiness is complete right after a restart.
//!
//! The time for which a server is stopped does not count: it may have missed requests. A file that
//! cannot be read is ignored, and uses are recorded again as callers repeat them.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use host::files;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::warn;

use super::SavedUsage;
use crate::failover::Failover;

/// Relative to the data directory.
pub const FILE: &str = "usage.json";

/// Several times what the limits of [`super::Usage`] permit.
const LEN_MAX: u64 = 64 * 1024 * 1024;

/// How soon a new use is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// How often the remaining times are saved if there is no new use.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Reads the file, and returns the task that updates it.
pub fn open(file: PathBuf, failover: Arc<Failover>) -> impl Future<Output = ()> {
    match files::read_json(&file, LEN_MAX) {
        Ok(saved) => failover.usage().restore(saved),
        Err(error) => warn!(file = %file.display(), %error, "could not read what callers use"),
    }
    async move {
        let (mut saved_version, mut saved_at) = (failover.usage().version(), Instant::now());
        loop {
            sleep(SAVE_INTERVAL).await;
            let version = failover.usage().version();
            if version == saved_version && saved_at.elapsed() < REFRESH_INTERVAL {
                continue;
            }
            (saved_version, saved_at) = (version, Instant::now());
            if let Err(error) = save(file.clone(), failover.usage().to_saved()).await {
                warn!(file = %file.display(), %error, "could not save what callers use");
            }
        }
    }
}

async fn save(file: PathBuf, usage: SavedUsage) -> io::Result<()> {
    spawn_blocking(move || files::replace_json(&file, &usage)).await?
}
