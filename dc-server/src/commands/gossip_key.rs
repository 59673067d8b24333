//! Reads the gossip key from the data directory. As in Consul, `-encrypt` is only needed for the first
//! start of an agent.
//!
//! The file has the place and format of Consul's, so that an agent that takes over the data
//! directory of Consul joins with the same key. [`gossip_keys`] saves the keys.

use anyhow::Context;
use api::wrapped_base64;
use lan_agent::pool::encryption::is_generated;
use tracing::info;

use crate::{
    config::{AgentConfig, agent::cluster::GossipKey},
    node::gossip_keys,
};

/// Uses the saved key as the setting if none is configured, unless the servers have generated it.
pub(super) fn restore(config: &mut AgentConfig) -> anyhow::Result<()> {
    let Some(files) = gossip_keys::files(config).filter(|_| config.encrypt.is_none()) else {
        return Ok(());
    };
    let keys = files.read_keyring().with_context(|| {
        let file = files.keyring_path();
        let file = file.display();
        format!("cannot read the gossip key in {file}: set encrypt, or remove the file")
    })?;
    if let Some(key) = keys.first().filter(|_| !is_generated(&keys)) {
        info!(file = %files.keyring_path().display(), "using the saved gossip key");
        config.encrypt = Some(GossipKey(wrapped_base64::decode(&**key)?));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use api::{catalog::Text, rpc::keyring::IndexedKeys};
    use cli::config_text::SourceText;
    use lan_agent::pool::gossip_keys::files::SavedKeys;
    use server::cluster::keyring::KeySetting;

    use super::*;
    use crate::config::{self, HostInfo, flags::ConfigSources};

    const ONE: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
    const TWO: &str = "AgICAgICAgICAgICAgICAg==";
    const THREE: &str = "AwMDAwMDAwMDAwMDAwMDAw==";

    /// Returns the configuration of an agent with this value of `encrypt`.
    fn config(dir: &Path, encrypt: &str) -> AgentConfig {
        let text = SourceText {
            name: "a.hcl".to_owned(),
            format: cli::config_text::ConfigFormat::Hcl,
            body: format!(
                "data_dir = {dir:?} bind_addr = \"127.0.0.1\" node_name = \"a\" encrypt = {encrypt:?}"
            ),
        };
        let host = HostInfo { name: None, addresses: Vec::new() };
        config::build(&ConfigSources::default(), &[text], &host).unwrap().agent
    }

    /// Starts an agent with saved keys. Returns the keys that it uses, and whether the setting is new.
    fn start(dir: &Path, encrypt: &str) -> (IndexedKeys, bool) {
        let mut config = config(dir, encrypt);
        restore(&mut config).unwrap();
        (gossip_keys::initial(&config), gossip_keys::key_setting(&config) == KeySetting::Changed)
    }

    fn keys(index: u64, keys: &[&str]) -> IndexedKeys {
        let keys: Vec<Text> = keys.iter().map(|key| Text::from(*key)).collect();
        IndexedKeys { index, keys: keys.into() }
    }

    fn save(dir: &Path, keys: IndexedKeys, setting: &str) {
        let files = gossip_keys::files(&config(dir, "")).unwrap();
        let setting = Some(Text::from(setting)).into();
        files.save(&SavedKeys { keys, setting, servers: Vec::new() }).unwrap();
    }

    #[test]
    fn key_is_only_needed_for_the_first_start() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(start(dir.path(), ""), (keys(0, &[]), false));
        assert_eq!(start(dir.path(), ONE), (keys(0, &[ONE]), false));
        save(dir.path(), keys(0, &[ONE]), ONE);
        assert_eq!(start(dir.path(), ""), (keys(0, &[ONE]), false));
        assert_eq!(start(dir.path(), TWO), (keys(0, &[TWO]), true));
    }

    #[test]
    fn changed_keys_take_precedence_over_an_outdated_setting() {
        let dir = tempfile::tempdir().unwrap();
        let changed = keys(7, &[TWO]);
        save(dir.path(), changed.clone(), ONE);
        for (encrypt, is_new) in [(ONE, false), (TWO, false), (THREE, true), ("", false)] {
            assert_eq!(start(dir.path(), encrypt), (changed.clone(), is_new), "{encrypt}");
        }
    }

    #[test]
    fn key_with_line_breaks_is_used() {
        let dir = tempfile::tempdir().unwrap();
        save(dir.path(), keys(0, &["AQEBAQEBAQEB\nAQEBAQEBAQ=="]), ONE);
        let mut config = config(dir.path(), "");
        restore(&mut config).unwrap();
        assert_eq!(config.encrypt.unwrap().bytes(), [1; 16]);
    }

    #[test]
    fn invalid_file_is_an_error_unless_a_key_is_configured() {
        let dir = tempfile::tempdir().unwrap();
        let file = gossip_keys::files(&config(dir.path(), "")).unwrap().keyring_path();
        fs::create_dir(dir.path().join("serf")).unwrap();
        for text in ["", "key", "[\"AQE=\"]"] {
            fs::write(&file, text).unwrap();
            let error = restore(&mut config(dir.path(), "")).unwrap_err().to_string();
            assert!(error.ends_with("set encrypt, or remove the file"), "{error}");
        }
        assert_eq!(start(dir.path(), ONE).0, keys(0, &[ONE]));
    }
}
