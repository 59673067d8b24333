//! Reloads the configuration of a running node and applies the settings that can change.
//!
//! ```text
//! sources as at startup ──▶ load ──▶ plan ──▶ certificates ──▶ services, checks ──▶ other settings
//!                            │                     │                  │               (can't fail)
//!                            └──────── on error: nothing changes
//! ```
//!
//! Connections, requests and checks that are not affected continue. Errors are logged and returned
//! to the caller.

use certs::{
    error::CertError,
    https::HttpsAcceptor,
    store::{KeyStore, PreparedKeys},
};
use cli::logging::LevelHandle;
use lan_agent::{
    agent::process::{ReloadReport, ReloadResult},
    dns::DnsHandle,
    http::AdjustableLimit,
    local::LocalError,
    watches::WatchRunner,
};
use server::dispatch::request_rates::RequestLimiter;
use tokio::{task::spawn_blocking, time::Instant};
use tracing::{error, info, warn};

use super::{
    LocalNode, interface,
    keys::{files, from_secret},
    services,
};
use crate::config::{
    self, ConfigErrors, HostInfo, LoadedConfig,
    agent::{AgentConfig, services::Definitions},
    flags::ConfigSources,
    reload::{ReloadPlan, check_overrides, plan},
};

/// Why a reload was rejected. The previous configuration stays in effect.
#[derive(Debug, thiserror::Error)]
enum ReloadError {
    #[error(transparent)]
    Configuration(#[from] ConfigErrors),
    #[error("invalid certificate for {of}: {error}")]
    Certificate { of: &'static str, error: CertError },
    /// The changes could not be saved to disk.
    #[error("could not update services and checks: {0}")]
    Local(#[from] LocalError),
    /// The process is stopping.
    #[error("could not read the configuration: {0}")]
    Reading(#[from] tokio::task::JoinError),
}

/// The parts of a running node that can be reconfigured.
#[derive(Clone)]
pub(super) struct ReloadTargets {
    pub(super) agent: std::sync::Arc<lan_agent::Agent>,
    pub(super) keys: KeyStore,
    pub(super) acceptor: Option<HttpsAcceptor>,
    pub(super) grpc_acceptor: Option<HttpsAcceptor>,
    pub(super) connections_max: AdjustableLimit,
    pub(super) limiter: RequestLimiter,
    pub(super) dns: DnsHandle,
    pub(super) watches: WatchRunner,
}

/// Reloads a node's configuration. Each reload is compared with the last one, so there must be only
/// one per node.
pub struct Reloader {
    request: ConfigSources,
    started: LoadedConfig,
    last: LoadedConfig,
    targets: ReloadTargets,
    level: LevelHandle,
}

impl Reloader {
    /// `loaded` is the configuration that the node was started with.
    pub fn new(
        node: &LocalNode,
        request: ConfigSources,
        loaded: LoadedConfig,
        level: LevelHandle,
    ) -> Self {
        let targets = node.parts.clone();
        Self { request, started: loaded.clone(), last: loaded, targets, level }
    }

    /// Reloads the configuration. On an error nothing changes.
    pub async fn reload(&mut self) -> ReloadResult {
        match self.apply().await {
            Ok(reloaded) => {
                match reloaded.changed.as_slice() {
                    [] => info!("configuration reloaded, no settings changed"),
                    changed => info!(changed = changed.join(" "), "configuration reloaded"),
                }
                for warning in reloaded.warnings() {
                    warn!("{warning}");
                }
                Ok(reloaded)
            }
            Err(refused) => {
                let reason = refused.to_string();
                error!(%reason, "configuration reload failed, keeping the previous configuration");
                Err(reason)
            }
        }
    }

    async fn apply(&mut self) -> Result<ReloadReport, ReloadError> {
        let request = self.request.clone();
        // Reading files may block.
        let reading = spawn_blocking(move || {
            request.check_links()?;
            config::load(&request, &HostInfo::detect())
        });
        let mut new = reading.await??;
        let overridden = check_overrides(&self.last, &new).map_err(ConfigErrors::from)?;
        let ReloadPlan { agent, changed, needs_restart: restart } =
            plan(&self.started, &self.last, &new);
        let certificates = self.targets.prepare_certificates(&agent)?;
        self.targets.reload_definitions(&self.last.agent, &agent)?;
        for certificate in certificates {
            certificate.commit();
        }
        self.level.set(agent.log.level);
        self.targets.apply_settings(&agent);
        let insecure = agent.insecure_settings();
        let known =
            [self.last.warnings.clone(), self.last.agent.insecure_settings(), overridden.clone()]
                .concat();
        for warning in new.warnings.iter().chain(&insecure).filter(|it| !known.contains(it)) {
            warn!("{warning}");
        }
        new.agent = agent;
        self.last = new;
        Ok(ReloadReport { changed, restart, overridden })
    }
}

impl ReloadTargets {
    /// Reads all certificates without activating them.
    fn prepare_certificates(&self, config: &AgentConfig) -> Result<Vec<PreparedKeys>, ReloadError> {
        let mut prepared = Vec::new();
        let refused = |error| ReloadError::Certificate { of: "links", error };
        if let Some(secret) = from_secret(config) {
            prepared.push(self.keys.prepare_secret(secret).map_err(refused)?);
        } else if let Some(pem) = &config.tls.link {
            prepared.push(self.keys.prepare(files(pem)).map_err(refused)?);
        }
        let of_grpc = config.tls.grpc.as_ref().and_then(|tls| tls.files.as_ref());
        let interfaces = [
            ("HTTPS", config.tls.https.files.as_ref(), &self.acceptor),
            ("gRPC", of_grpc, &self.grpc_acceptor),
        ];
        for (of, pem, acceptor) in interfaces {
            if let (Some(pem), Some(acceptor)) = (pem, acceptor) {
                let refused = |error| ReloadError::Certificate { of, error };
                prepared.push(acceptor.prepare(files(pem)).map_err(refused)?);
            }
        }
        Ok(prepared)
    }

    /// Updates the services and checks that are defined in files, and the tokens that they are
    /// registered with.
    fn reload_definitions(&self, last: &AgentConfig, new: &AgentConfig) -> Result<(), LocalError> {
        let Definitions { services, checks, .. } = new.definitions.clone();
        let tokens = &self.agent.config.tokens;
        tokens.configure(new.acl.tokens.clone());
        self.agent
            .local
            .reload(services, checks)
            .inspect_err(|_| tokens.configure(last.acl.tokens.clone()))
    }

    /// Applies plain values. Settings that are stored in other parts of the node are updated here.
    fn apply_settings(&self, config: &AgentConfig) {
        self.connections_max.set(interface::connections_max(config));
        self.limiter.configure(&config.request_rates, Instant::now());
        self.dns.update_settings(config.dns.in_domain(&config.domain));
        self.agent.local.set_discard_output(config.checks.discard_output);
        self.agent.local.set_node_meta(services::meta(config));
        self.watches.set(&config.definitions.watches);
        self.agent.replace_settings(config.to_redacted_json());
    }
}
