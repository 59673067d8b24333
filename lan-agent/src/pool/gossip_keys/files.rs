//! The gossip keys and the servers that a node remembers for its next start.
//!
//! ```text
//! serf/local.keyring   the keys as a JSON list, the primary one first. The format is Consul's
//! gossip-keys.json     index of these keys, the setting `encrypt` at that time, the last known servers
//! ```
//!
//! Generated keys are in the second file instead. Versions before 0.7.0 treat a key in the first one as
//! configured, and would keep it even if their servers were rebuilt without a key.
//!
//! An unreadable file is logged and ignored: the node then asks the servers for the keys.

use std::{io, net::SocketAddr, path::PathBuf};

use api::{
    catalog::Text,
    rpc::{acl::Confidential, keyring::IndexedKeys},
};
use host::files::{self, saved_file::SavedFile};
use serde::{Deserialize, Serialize};
use topology::NodeName;
use tracing::warn;

use crate::pool::encryption::{KeyRing, is_generated};

const KEYRING_FILE: &str = "serf/local.keyring";
const INDEX_FILE: &str = "gossip-keys.json";

/// Maximum size of a file. A keyring has a few keys, and a datacenter a few servers.
const LEN_MAX: u64 = 16 * 1024;

/// Maximum number of remembered servers. One that answers is enough.
const SERVERS_MAX: usize = 16;

/// A server that can be asked for the keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownServer {
    pub name: NodeName,
    pub link: SocketAddr,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedKeys {
    pub keys: IndexedKeys,
    /// The setting `encrypt` when the keys were saved.
    pub setting: Confidential<Option<Text>>,
    pub servers: Vec<KnownServer>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct IndexFile {
    index: u64,
    generated: Confidential<Vec<Text>>,
    setting: Confidential<Option<Text>>,
    servers: Vec<KnownServer>,
}

#[derive(Debug, Clone)]
pub struct KeyFiles {
    data_dir: PathBuf,
    /// Whether to save the keys, and not only the servers.
    keyring: KeyringFile,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyringFile {
    On,
    /// `disable_keyring_file`.
    Off,
}

impl KeyFiles {
    pub fn new(data_dir: PathBuf, keyring: KeyringFile) -> Self {
        Self { data_dir, keyring }
    }

    /// Returns the path of Consul's file.
    pub fn keyring_path(&self) -> PathBuf {
        self.data_dir.join(KEYRING_FILE)
    }

    pub fn load(&self) -> SavedKeys {
        let index_path = Some(self.data_dir.join(INDEX_FILE));
        let IndexFile { index, generated, setting, servers } =
            SavedFile::new(index_path, "the index of the gossip keys", LEN_MAX).load();
        let mut keys = self.read_keyring().unwrap_or_else(|error| {
            warn!(%error, file = KEYRING_FILE, "could not read a file, ignoring it");
            Vec::new()
        });
        if keys.is_empty() && self.keyring == KeyringFile::On && KeyRing::parse(&generated).is_ok()
        {
            keys = generated.0;
        }
        // The index belongs to the keys.
        let index = if keys.is_empty() { 0 } else { index };
        SavedKeys { keys: IndexedKeys { index, keys: keys.into() }, setting, servers }
    }

    pub fn save(&self, saved: &SavedKeys) -> io::Result<()> {
        let SavedKeys { keys, setting, servers } = saved;
        let mut generated = Confidential::default();
        let (index, setting) = match self.keyring {
            KeyringFile::On if is_generated(&keys.keys) => {
                files::remove(&self.keyring_path())?;
                generated = keys.keys.clone();
                (keys.index, setting.clone())
            }
            KeyringFile::On => {
                // An unreadable file is replaced, too.
                let is_saved = |before: Vec<Text>| before == *keys.keys;
                if !keys.keys.is_empty() && !self.read_keyring().is_ok_and(is_saved) {
                    self.write_keyring(&keys.keys)?;
                }
                (keys.index, setting.clone())
            }
            KeyringFile::Off => (0, Confidential::default()),
        };
        let servers = servers[..servers.len().min(SERVERS_MAX)].to_vec();
        let index = IndexFile { index, generated, setting, servers };
        files::replace_json(&self.data_dir.join(INDEX_FILE), &index)
    }

    /// Returns the keys in Consul's file; none if there is no file.
    pub fn read_keyring(&self) -> io::Result<Vec<Text>> {
        if self.keyring == KeyringFile::Off {
            return Ok(Vec::new());
        }
        let keys: Vec<Text> = files::read_json(&self.keyring_path(), LEN_MAX)?;
        KeyRing::parse(&keys).map_err(io::Error::other)?;
        Ok(keys)
    }

    /// Replaces Consul's file.
    fn write_keyring(&self, keys: &[Text]) -> io::Result<()> {
        let file = self.keyring_path();
        if let Some(directory) = file.parent() {
            files::create_dir(directory)?;
        }
        files::replace_json(&file, keys)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::pool::encryption::generated_key;

    const ONE: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
    const TWO: &str = "AgICAgICAgICAgICAgICAg==";

    fn saved() -> SavedKeys {
        let server =
            KnownServer { name: "s1".parse().unwrap(), link: "10.0.0.1:8300".parse().unwrap() };
        SavedKeys {
            keys: IndexedKeys { index: 7, keys: vec![Text::from(TWO), Text::from(ONE)].into() },
            setting: Confidential(Some(ONE.into())),
            servers: vec![server],
        }
    }

    #[test]
    fn keys_and_servers_are_restored() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::new(dir.path().to_owned(), KeyringFile::On);
        assert_eq!(files.load(), SavedKeys::default());
        files.save(&saved()).unwrap();
        assert_eq!(files.load(), saved());
        let keyring = fs::read_to_string(dir.path().join(KEYRING_FILE)).unwrap();
        assert_eq!(keyring, format!("[\"{TWO}\",\"{ONE}\"]"));
    }

    #[test]
    fn generated_key_is_moved_out_of_the_keyring_of_consul() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::new(dir.path().to_owned(), KeyringFile::On);
        let keys = vec![generated_key([1; 26])];
        files.write_keyring(&keys).unwrap();
        let generated = SavedKeys { keys: IndexedKeys { index: 7, keys: keys.into() }, ..saved() };
        files.save(&generated).unwrap();
        assert_eq!(files.load(), generated);
        assert!(!files.keyring_path().exists());

        let disabled = KeyFiles::new(dir.path().to_owned(), KeyringFile::Off);
        assert_eq!(disabled.load().keys, IndexedKeys::default());
        disabled.save(&generated).unwrap();
        assert_eq!(files.load().keys, IndexedKeys::default());
    }

    #[test]
    fn keyring_of_consul_is_read_and_not_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::new(dir.path().to_owned(), KeyringFile::On);
        let keyring = format!("[\n  \"{ONE}\",\n  \"{TWO}\"\n]");
        fs::create_dir(dir.path().join("serf")).unwrap();
        fs::write(files.keyring_path(), &keyring).unwrap();
        let loaded = files.load();
        assert_eq!((loaded.keys.index, loaded.keys.keys.len()), (0, 2));
        files.save(&loaded).unwrap();
        assert_eq!(fs::read_to_string(files.keyring_path()).unwrap(), keyring);
    }

    #[test]
    fn disabled_keyring_file_saves_only_the_servers() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::new(dir.path().to_owned(), KeyringFile::Off);
        files.save(&saved()).unwrap();
        assert_eq!(files.load(), SavedKeys { servers: saved().servers, ..SavedKeys::default() });
        assert!(!dir.path().join("serf").exists());
        assert!(!fs::read_to_string(dir.path().join(INDEX_FILE)).unwrap().contains(ONE));
    }

    #[test]
    fn unreadable_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::new(dir.path().to_owned(), KeyringFile::On);
        files.save(&saved()).unwrap();
        fs::write(dir.path().join(KEYRING_FILE), "[\"AQE=\"]").unwrap();
        assert_eq!(files.load(), SavedKeys { keys: IndexedKeys::default(), ..saved() });
        fs::write(dir.path().join(INDEX_FILE), "{").unwrap();
        assert_eq!(files.load(), SavedKeys::default());
    }
}
