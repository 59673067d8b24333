//! Remembers the first cluster of each remote datacenter, which every request to that datacenter names. New servers there learn
//! from it that they were rebuilt ([`crate::context::rebuild`]).
//!
//! The clusters are saved, because one power failure can stop this datacenter and destroy the disks of another one. A datacenter
//! that has left or was removed is forgotten: a later one with its name is a new installation.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use api::rpc::rebuild::ClusterFingerprint;
use host::files::saved_file::SavedFile;
use topology::{Datacenter, MemberStatus};
use wan_federation::Federation;

use crate::context::Context;

/// Relative to the data directory.
const FILE: &str = "wan-clusters.json";

const FILE_LEN_MAX: u64 = 1 << 20;

type KnownClusters = BTreeMap<Datacenter, ClusterFingerprint>;

/// Runs until the federation stops.
pub async fn run(context: Arc<Context>, federation: Federation, data_dir: Option<PathBuf>) {
    let path = data_dir.map(|dir| dir.join(FILE));
    let file = SavedFile::new(path, "the clusters of other datacenters", FILE_LEN_MAX);
    let mut known: KnownClusters = file.load();
    let mut changes = federation.changes();
    let mut present = Vec::new();
    loop {
        changes.mark_unchanged();
        let saved = known.clone();
        let present_before = std::mem::replace(&mut present, context.remote_datacenters());
        let members = federation.members();
        let removals = federation.removals();

        // After a restart, a datacenter is neither present nor gone until this server hears of it.
        let is_heard_of = |dc: &Datacenter| {
            present_before.contains(dc)
                || members
                    .iter()
                    .any(|member| member.profile.dc == *dc && member.status == MemberStatus::Left)
                || removals.iter().any(|removal| removal.dc == *dc && !removal.is_lifted)
        };
        known.retain(|dc, _| present.contains(dc) || !is_heard_of(dc));
        for dc in present.iter().filter(|dc| !saved.contains_key(*dc)) {
            known.extend(context.announced_cluster_of(dc).map(|cluster| (dc.clone(), cluster)));
        }

        context.history.remote.store(Arc::new(known.clone()));
        if known != saved {
            // A failure is logged. This server then only knows the clusters until it restarts.
            let _ = file.save(known.clone()).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
