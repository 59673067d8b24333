//! Saves which datacenters were removed from the federation, so that they stay removed after a
//! restart.
//!
//! The JSON file is replaced atomically, before a removal is acknowledged and soon after other
//! servers report one. A file that can't be read is ignored: the other servers know the same
//! removals and send them again.

use std::{io, path::Path, sync::Arc};

use host::files::saved_file::SavedFile;
use tokio::{
    sync::Mutex,
    time::{Duration, sleep},
};
use topology::gossip::DatacenterRemoval;
use wan_federation::Federation;

/// Relative to the data directory.
pub const FILE: &str = "wan-removed.json";

/// Maximum length of the file: the maximum number of removals with names of maximum length.
const LEN_MAX: u64 = 256 * 1024;

/// Delay between a change of the federation and the next write, and between retries.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Clones share the same file.
#[derive(Debug, Clone)]
pub struct RemovalStore {
    file: SavedFile,
    /// The current content of the file.
    written: Arc<Mutex<Arc<Vec<DatacenterRemoval>>>>,
}

impl RemovalStore {
    /// Reads the saved removals below the data directory, if there is one.
    pub fn open(dir: Option<&Path>) -> (Self, Vec<DatacenterRemoval>) {
        let path = dir.map(|dir| dir.join(FILE));
        let file = SavedFile::new(path, "the removals of datacenters", LEN_MAX);
        let saved: Vec<DatacenterRemoval> = file.load();
        let written = Arc::new(Mutex::new(Arc::new(saved.clone())));
        (Self { file, written }, saved)
    }

    /// Writes the current removals, unless the file already contains them.
    pub async fn save(&self, federation: &Federation) -> io::Result<()> {
        let mut written = self.written.lock().await;
        let removals = federation.removals();
        if *removals == **written {
            return Ok(());
        }
        let text = serde_json::to_vec_pretty(&*removals)?;
        self.file.save_bytes(Some(text.into())).await?;
        *written = removals;
        Ok(())
    }

    /// Saves removals that other servers report, until the federation stops.
    pub async fn run(self, federation: Federation) {
        let mut changes = federation.changes();
        loop {
            changes.mark_unchanged();
            if self.save(&federation).await.is_err() {
                changes.mark_changed();
            }
            sleep(api::poll::delay(SAVE_INTERVAL)).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_removals_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(RemovalStore::open(Some(dir.path())).1, []);
        for text in ["", "hello", "{}", r#"[{"dc":"a/b","at_ms":1}]"#] {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            assert_eq!(RemovalStore::open(Some(dir.path())).1, [], "{text:?}");
        }
        std::fs::write(dir.path().join(FILE), r#"[{"dc":"dc2","at_ms":1}]"#).unwrap();
        let saved = RemovalStore::open(Some(dir.path())).1;
        assert_eq!((saved.len(), saved[0].dc.as_str(), saved[0].is_lifted), (1, "dc2", false));
    }
}
