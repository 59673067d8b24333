//! Saves what the callers of a server use (their lookups, and what they request from other
//! datacenters), so that the readiness check and the status know these uses right after a restart.
//!
//! Entries do not age while the server is stopped, because it may have missed requests. A file that
//! cannot be read is ignored, and uses are recorded again as callers repeat them.

use std::{mem, path::PathBuf, sync::Arc, time::Duration};

use host::files::saved_file::SavedFile;
use tokio::time::{Instant, sleep};

use super::SavedUsage;
use crate::failover::Failover;

/// The path of the usage file, relative to the data directory.
pub const FILE: &str = "usage.json";

/// Maximum size of the file in bytes: several times what the limits of [`super::Usage`] permit.
const LEN_MAX: u64 = 64 * 1024 * 1024;

/// How soon a new or removed use, or a new lookup, is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// How often the file is saved if no entry is added or removed. The file has the time until each
/// entry expires, which changes even then.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Loads the file into the usage tables of `failover`, and returns the endless task that saves them. Call it
/// once when the server starts, and run the task.
pub fn open(path: PathBuf, failover: Arc<Failover>) -> impl Future<Output = ()> {
    let file = SavedFile::new(Some(path), "what callers use", LEN_MAX);
    let mut saved: SavedUsage = file.load();
    failover.asked.restore_ended(mem::take(&mut saved.ended));
    failover.usage().restore(saved);

    async move {
        let mut saved_version = failover.usage().version();
        let mut saved_at = Instant::now();
        loop {
            sleep(SAVE_INTERVAL).await;
            let version = failover.usage().version();
            if version == saved_version && saved_at.elapsed() < REFRESH_INTERVAL {
                continue;
            }
            saved_version = version;
            saved_at = Instant::now();
            let saved = SavedUsage { ended: failover.asked.ended(), ..failover.usage().to_saved() };
            // A failure is logged, and the next change or refresh tries again.
            let _ = file.save(saved).await;
        }
    }
}
