//! Saves the members of lost datacenters, so that the loss is still known after a restart.
//!
//! A server learns the members of the WAN pool from other servers. If all servers restart that knew a lost datacenter, it
//! would vanish from the status, and its names would not fail over anymore.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use host::files::saved_file::SavedFile;
use tokio::{task::spawn_blocking, time::sleep};
use topology::{Datacenter, PoolMember};
use wan_federation::{DatacenterHealth, Degradation, Federation, WanPoolError};

/// Relative to the data directory. It has the format in which servers exchange their members.
pub const FILE: &str = "wan-lost";

const LEN_MAX: u64 = 16 * 1024 * 1024;

/// Delay between writes.
const PAUSE: Duration = Duration::from_secs(1);

/// Restores the saved members, and keeps the file up to date.
pub async fn run(dir: PathBuf, federation: Federation) {
    let file = SavedFile::new(Some(dir.join(FILE)), "the members of lost datacenters", LEN_MAX);
    // An error means that the pool has stopped.
    let _ = restore_and_save(&file, &federation).await;
}

async fn restore_and_save(file: &SavedFile, federation: &Federation) -> Result<(), WanPoolError> {
    let mut changes = federation.changes();
    let reader = file.clone();
    if let Ok(Some(state)) = spawn_blocking(move || reader.load_with(Ok)).await {
        federation.import_members(state.into()).await?;
    }
    let mut saved = None;
    loop {
        sleep(PAUSE).await;
        changes.mark_unchanged();
        let lost = lost_members(federation);
        if saved.as_ref() != Some(&lost) {
            let datacenters = BTreeSet::from_iter(lost.iter().map(|it| it.profile.dc.clone()));
            let state = if lost.is_empty() {
                None
            } else {
                Some(federation.export_members(datacenters).await?)
            };
            // A failure is logged, and the next change of the lost members tries again.
            let _ = file.save_bytes(state).await;
            saved = Some(lost);
        }
        changes.changed().await.map_err(|_| WanPoolError::Stopped)?;
    }
}

/// Returns whether another datacenter is lost, or has not been reached since the start.
pub(super) fn is_missing(federation: &Federation, dc: &Datacenter) -> bool {
    let unseen = DatacenterHealth::Degraded(Degradation::Unseen);
    federation.health(dc).is_none_or(|health| health == DatacenterHealth::Lost || health == unseen)
}

fn lost_members(federation: &Federation) -> Vec<PoolMember> {
    let is_lost = |dc: &Datacenter| *dc != federation.me().dc && is_missing(federation, dc);
    federation.members().iter().filter(|it| is_lost(&it.profile.dc)).cloned().collect()
}
