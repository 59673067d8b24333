//! Saves which datacenters were removed from the federation, so that they stay removed after a
//! restart.
//!
//! The JSON file is replaced atomically, before a removal is acknowledged and soon after other
//! servers report one. A file that can't be read is ignored: the other servers know the same
//! removals and send them again.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use host::files;
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Duration, sleep},
};
use topology::gossip::DatacenterRemoval;
use tracing::warn;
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
    /// `None`: nothing is saved.
    file: Option<Arc<Path>>,
    /// The current content of the file.
    written: Arc<Mutex<Arc<Vec<DatacenterRemoval>>>>,
}

impl RemovalStore {
    /// Reads the saved removals below the data directory, if there is one.
    pub fn open(dir: Option<&Path>) -> (Self, Vec<DatacenterRemoval>) {
        let file = dir.map(|dir| dir.join(FILE));
        let saved = file.as_deref().map_or_else(Vec::new, |file| {
            read(file).unwrap_or_else(|error| {
                warn!(file = %file.display(), %error, "could not read the saved removals of datacenters, ignoring them");
                Vec::new()
            })
        });
        let written = Arc::new(Mutex::new(Arc::new(saved.clone())));
        (Self { file: file.map(PathBuf::into), written }, saved)
    }

    /// Writes the current removals, unless the file already contains them.
    pub async fn save(&self, federation: &Federation) -> io::Result<()> {
        let Some(file) = self.file.clone() else { return Ok(()) };
        let mut written = self.written.lock().await;
        let removals = federation.removals();
        if *removals == **written {
            return Ok(());
        }
        let text = serde_json::to_vec_pretty(&*removals)?;
        spawn_blocking(move || files::replace(&file, &text)).await??;
        *written = removals;
        Ok(())
    }

    /// Saves removals that other servers report, until the federation stops.
    pub async fn run(self, federation: Federation) {
        let mut changes = federation.changes();
        loop {
            changes.mark_unchanged();
            if let Err(error) = self.save(&federation).await {
                warn!(%error, "could not save the removals of datacenters, retrying");
                changes.mark_changed();
            }
            sleep(api::poll::delay(SAVE_INTERVAL)).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

fn read(file: &Path) -> io::Result<Vec<DatacenterRemoval>> {
    let text = files::read(file, LEN_MAX)?;
    text.map_or(Ok(Vec::new()), |text| Ok(serde_json::from_slice(&text)?))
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
