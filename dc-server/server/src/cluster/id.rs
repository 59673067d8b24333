//! Announces the cluster ID of this server in the WAN pool, and saves it across restarts.
//!
//! The first leader of a cluster writes the ID to the replicated state. It is also saved in a
//! file, because a starting server contacts other datacenters before Raft is available. The
//! replicated state takes precedence. A server whose Raft log was deleted announces the saved ID
//! until it joins a cluster again.
//!
//! In the LAN pool, the tag tells which servers belong to a cluster ([`label`]).

use std::{io, path::Path};

use host::files::saved_file::SavedFile;
use raft::Raft;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use time::OffsetDateTime;
use tokio::time::{Duration, sleep};
use topology::member::CLUSTER_TAG;
use tracing::info;
use uuid::{Builder, Uuid};
use wan_federation::Federation;

/// Name of the file in the data directory.
pub const FILE_NAME: &str = "cluster-id";

/// Maximum size of the file: a UUID, and white space that an editor may add.
const LEN_MAX: u64 = 64;

/// Label of a cluster whose ID is not known yet.
pub const UNKNOWN_ID: &str = "unknown";

/// Interval at which the replicated state is checked. Other datacenters accept a server without a
/// cluster ID, so no one waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct ClusterId {
    file: SavedFile,
    /// ID that the WAN pool knows.
    announced: Option<Uuid>,
}

impl ClusterId {
    /// Reads the saved ID from the data directory, if there is one.
    pub fn open(dir: Option<&Path>) -> (Self, Option<Uuid>) {
        let file = SavedFile::new(dir.map(|dir| dir.join(FILE_NAME)), "the cluster ID", LEN_MAX);
        let saved = file.load_with(|text| {
            Uuid::parse_str(String::from_utf8_lossy(&text).trim()).map_err(io::Error::other)
        });
        (Self { file, announced: saved }, saved)
    }

    /// Saves and announces the cluster ID whenever the replicated state changes it.
    pub async fn run(mut self, raft: Raft, federation: Federation) {
        loop {
            let replicated = raft.view().load().cluster();
            if let Some(cluster) = replicated.filter(|_| replicated != self.announced) {
                info!(%cluster, "joined cluster");
                // A failure is logged. After a restart, the replicated state provides the ID again.
                let _ = self.save(cluster).await;
                let mut profile = federation.me().clone();
                profile.tags.insert(CLUSTER_TAG.to_owned(), cluster.to_string());
                if federation.update(profile).await.is_err() {
                    return;
                }
                self.announced = replicated;
            }
            sleep(api::poll::delay(POLL_INTERVAL)).await;
        }
    }

    async fn save(&self, cluster: Uuid) -> io::Result<()> {
        self.file.save_bytes(Some(format!("{cluster}\n").into())).await
    }
}

/// Generates an ID from values that differ for each server and each start. It contains the time.
pub fn generate(seed: u64, boot_ms: u64) -> Uuid {
    let mut random = SmallRng::seed_from_u64(seed ^ boot_ms.rotate_left(32));
    Builder::from_unix_timestamp_millis(boot_ms, &random.random()).into_uuid()
}

/// Returns when a cluster was created; `None` if its ID is from an earlier version.
pub fn creation_time(label: &str) -> Option<OffsetDateTime> {
    let (seconds, _) = Uuid::parse_str(label).ok()?.get_timestamp()?.to_unix();
    OffsetDateTime::from_unix_timestamp(i64::try_from(seconds).ok()?).ok()
}

/// Returns the cluster ID of a server for the LAN pool; `None` if it does not belong to a cluster.
pub fn label(raft: &Raft) -> Option<String> {
    let cluster = raft.view().load().cluster();
    // Without a leader, the state of a restarted server may not contain the ID yet.
    let unknown = || (!raft.servers().is_empty()).then(|| UNKNOWN_ID.to_owned());
    cluster.map(|cluster| cluster.to_string()).or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn saved_id_is_read_and_invalid_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster_id, saved) = ClusterId::open(Some(dir.path()));
        assert_eq!(saved, None);
        let cluster = generate(1, 2);
        cluster_id.save(cluster).await.unwrap();
        assert_eq!(ClusterId::open(Some(dir.path())).1, Some(cluster));
        for text in ["", "hello", &"x".repeat(100)] {
            std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
            assert_eq!(ClusterId::open(Some(dir.path())).1, None, "{text:?}");
        }
    }

    #[test]
    fn generated_ids_differ() {
        assert_ne!(generate(1, 2), generate(2, 2));
        assert_ne!(generate(1, 2), generate(1, 3));
        let created = creation_time(&generate(1, 1_800_000_000_000).to_string());
        assert_eq!(created.unwrap().unix_timestamp(), 1_800_000_000);
        assert_eq!(creation_time("67e55044-10b1-426f-9247-bb680e5fe0c8"), None);
    }
}
