//! The gossip keys of a node: its files and settings, and the task that keeps the keys up to date.
//! [`lan_agent::pool::gossip_keys`] decides which keys are valid.

use std::sync::Arc;

use api::{
    catalog::Text,
    rpc::{acl::Confidential, keyring::IndexedKeys},
    wrapped_base64,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use lan_agent::pool::{
    LanPool,
    encryption::{KeyRing, generated_key},
    gossip_keys::{
        KeyUpdater, KeyUpdaterConfig, KeysInUse,
        files::{KeyFiles, KeyringFile, SavedKeys},
        selection,
    },
};
use rand::{TryRng, rngs::SysRng};
use server::{
    cluster::keyring::{KeySetting, RaftCluster},
    dispatch::server_agent::ServerAgent,
};
use transport::LinkEndpoint;

use super::NodeBuilder;
use crate::config::{AgentConfig, agent::cluster::GossipKey};

/// Returns the key in the setting `encrypt`, in base64.
pub fn configured(config: &AgentConfig) -> Confidential<Option<Text>> {
    let key = config.encrypt.as_ref();
    Confidential(key.map(|key| BASE64_STANDARD.encode(key.bytes()).into()))
}

/// Returns the files of a node; `None` without a data directory.
pub fn files(config: &AgentConfig) -> Option<KeyFiles> {
    let keyring = if config.disable_keyring_file { KeyringFile::Off } else { KeyringFile::On };
    config.data_dir.clone().map(|dir| KeyFiles::new(dir, keyring))
}

/// Returns the keys that a node starts with.
pub fn initial(config: &AgentConfig) -> IndexedKeys {
    let SavedKeys { keys, setting, .. } = saved(config);
    selection::initial(&keys, setting.as_ref(), configured(config).as_ref())
}

/// Returns the key that a node encrypts with when it starts.
pub fn primary(config: &AgentConfig) -> Option<GossipKey> {
    let keys = initial(config).keys;
    keys.first().and_then(|key| wrapped_base64::decode(&**key).ok()).map(GossipKey)
}

pub(crate) fn key_setting(config: &AgentConfig) -> KeySetting {
    let SavedKeys { keys, setting, .. } = saved(config);
    let Confidential(configured) = configured(config);
    if configured.is_some_and(|key| selection::is_new_setting(&keys, setting.as_ref(), &key)) {
        KeySetting::Changed
    } else {
        KeySetting::Unchanged
    }
}

/// Returns whether a datacenter without a key gets one. It does not if the agents use the development CA on loopback.
pub(super) fn expects_key(config: &AgentConfig) -> bool {
    config.has_certificate() || config.reachable_address().is_some()
}

/// Returns a key for a datacenter that has none.
fn first_key(config: &AgentConfig) -> anyhow::Result<Option<Text>> {
    if !expects_key(config) {
        return Ok(None);
    }
    let mut random = [0; _];
    SysRng.try_fill_bytes(&mut random)?;
    Ok(Some(generated_key(random)))
}

impl NodeBuilder<'_> {
    /// Adds the task that keeps the keys up to date. `server` is absent on client agents.
    pub(super) fn start_key_updates(
        &mut self,
        link: &LinkEndpoint,
        pool: &LanPool,
        server: Option<&ServerAgent>,
    ) -> anyhow::Result<()> {
        let Self { config, environment, me, tasks, .. } = self;
        let dispatch = server.map(|server| server.dispatch.clone());
        let keys = initial(config);
        KeyRing::parse(&keys.keys)?;
        let in_use = match &dispatch {
            Some(dispatch) => dispatch.keyring.in_use().clone(),
            None => KeysInUse::default(),
        };
        in_use.store(keys);
        let updater = KeyUpdater::new(KeyUpdaterConfig {
            me: me.clone(),
            link: link.clone(),
            pool: pool.clone(),
            cluster: server.map(|server| Arc::new(RaftCluster(server.raft.clone())) as _),
            servers: environment.join.links.clone(),
            setting: configured(config),
            in_use,
            files: files(config),
            seed: environment.seed,
        });
        let Confidential(configured) = configured(config);
        let setting = key_setting(config);
        let generated = first_key(config)?;
        tasks.add(async move {
            let introduce = async {
                let Some(dispatch) = dispatch else { return };
                if let Some(key) = configured {
                    dispatch.keyring.introduce_gossip_key(key, setting).await;
                } else if let Some(key) = generated {
                    dispatch.keyring.store_first_key(key).await;
                }
            };
            tokio::join!(updater.run(), introduce);
        });
        Ok(())
    }
}

fn saved(config: &AgentConfig) -> SavedKeys {
    files(config).map(|files| files.load()).unwrap_or_default()
}
