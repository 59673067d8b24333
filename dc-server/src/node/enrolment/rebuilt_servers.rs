//! Enrols an agent with `auto_config` again if its servers were rebuilt, because its token was local to the lost cluster.
//!
//! While no server of the cluster that has enrolled the agent is alive, the agent sends its JWT, and names that cluster. Servers
//! of the same cluster refuse, so a token that an operator has revoked there does not come back.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use api::{acl::Secret, rpc::rebuild::ClusterFingerprint};
use certs::store::KeyStore;
use host::files::{self, saved_file::SavedFile};
use lan_agent::{pool::LanPool, servers::cluster_memory::live_clusters};
use serde_json::Value;
use tokio::{task::spawn_blocking, time::sleep};
use tracing::{debug, info, warn};
use transport::enroll::EnrolmentClient;

use super::agent::{AgentSource, SETTINGS_FILE, read_settings};

/// The cluster that has enrolled the agent, in the data directory.
const ISSUER_FILE: &str = "auto-config-cluster.json";

const ISSUER_LEN_MAX: u64 = 64;

/// In a small pool.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Reenrolment {
    /// With the JWT.
    source: AgentSource,
    settings_file: PathBuf,
    issuer_file: SavedFile,
    /// The addresses of the new servers, which may differ from those in the settings that the agent has started with.
    join: Vec<String>,
}

impl Reenrolment {
    pub(super) fn new(source: AgentSource, data_dir: &Path) -> Self {
        let path = Some(data_dir.join(ISSUER_FILE));
        let issuer_file = SavedFile::new(path, "the cluster of auto_config", ISSUER_LEN_MAX);
        Self { source, settings_file: data_dir.join(SETTINGS_FILE), issuer_file, join: Vec::new() }
    }

    /// Runs forever.
    pub(super) async fn run(mut self, client: &EnrolmentClient, keys: &KeyStore, pool: LanPool) {
        self.source.pool = Some(pool.clone());
        let mut issuer: Option<ClusterFingerprint> = self.issuer_file.load();
        let mut last_error = String::new();
        loop {
            sleep(pool.poll_interval(CHECK_INTERVAL)).await;
            let live = live_clusters(&pool);
            if live.is_empty() && !self.join.is_empty() {
                // The pool logs the reason, and the next check tries again.
                let _ = pool.join(self.join.clone()).await;
            }

            let is_replaced = issuer.is_some_and(|issuer| !live.contains(&issuer));
            // Without a token, only a valid certificate or the JWT gets the agent a new certificate.
            let has_no_token = self.source.tokens.current().for_agent().is_empty();
            if is_replaced || (has_no_token && !client.is_valid(keys)) {
                self.source.issuer = issuer.filter(|_| !has_no_token);
                match self.enrol(client, keys).await.map_err(|error| format!("{error:#}")) {
                    Ok(()) => issuer = self.save_issuer(None).await,
                    Err(error) if live.is_empty() || error == last_error => {
                        debug!(error, "could not enrol again");
                    }
                    Err(error) => {
                        warn!(error, "could not enrol again, retrying");
                        last_error = error;
                    }
                }
            } else if issuer.is_none() && !live.is_empty() {
                issuer = self.save_issuer(live.first().copied()).await;
            }
        }
    }

    async fn save_issuer(&self, issuer: Option<ClusterFingerprint>) -> Option<ClusterFingerprint> {
        // A failure is logged. The agent then only knows the cluster until it restarts.
        let _ = self.issuer_file.save(issuer).await;
        issuer
    }

    async fn enrol(&mut self, client: &EnrolmentClient, keys: &KeyStore) -> anyhow::Result<()> {
        let encoded = client.attempt(&self.source, None).await?.settings;
        let settings: Value = serde_json::from_slice(&encoded).context("invalid settings")?;

        let file = self.settings_file.clone();
        let keys = keys.clone();
        let store = move || {
            let former = read_settings(&file).unwrap_or_default();
            // If this fails, `KeyStore::watch` logs the reason and tries again.
            let _ = keys.reload();
            files::replace(&file, &encoded).map(|()| former)
        };
        let former = spawn_blocking(store).await?;
        let former =
            former.with_context(|| format!("cannot write {}", self.settings_file.display()))?;

        self.source.tokens.reissue_agent_token(&agent_token(&former), agent_token(&settings));
        self.join = serde_json::from_value(settings["retry_join"].clone()).unwrap_or_default();
        info!("enrolled again with the JWT of auto_config");
        Ok(())
    }
}

fn agent_token(settings: &Value) -> Secret {
    Secret::new(settings["acl"]["tokens"]["agent"].as_str().unwrap_or_default())
}
