//! Client side: the servers and credentials of an agent, and the files of its enrolment.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use api::{acl::Secret, rpc::rebuild::ClusterFingerprint};
use bytes::Bytes;
use certs::{
    identity::IdentityDomains,
    store::{KeyStore, WallClock},
};
use futures::future::OptionFuture;
use host::files;
use lan_agent::{pool::LanPool, sockets::address::resolve, tokens::AgentTokens};
use primitives::{msgpack, text};
use serde_json::Value;
use topology::NodeName;
use tracing::warn;
use transport::{
    enroll::{ChannelBinding, EnrolmentClient, EnrolmentConfig, EnrolmentSource},
    sockets::KernelSockets,
};

use super::{Credentials, rebuilt_servers::Reenrolment};
use crate::{
    auto_join::{self, JoinSource},
    config::agent::{
        AgentConfig,
        addresses::SERVER_PORT,
        cluster::GossipKey,
        enrolment::{CERTIFICATE_FILE, ClientEnrolment, IntroToken, server_addresses},
    },
    node::gossip_keys,
};

/// Settings from `auto_config` in the data directory, as in Consul.
pub(super) const SETTINGS_FILE: &str = "auto-config.json";

/// Longest file with settings or a JWT.
const FILE_LEN_MAX: u64 = 64 * 1024;

/// Renews the certificate of an agent.
pub struct CertificateRenewal {
    client: EnrolmentClient,
    keys: KeyStore,
    source: AgentSource,
    /// Only with `auto_config`.
    reenrolment: Option<Reenrolment>,
}

impl CertificateRenewal {
    /// Runs forever. Also asks servers that are only known from the LAN pool.
    pub async fn run(mut self, pool: LanPool) {
        self.source.pool = Some(pool.clone());
        let reenrol = self.reenrolment.map(|it| it.run(&self.client, &self.keys, pool));
        let renew = self.client.renew(self.keys.clone(), &self.source);
        tokio::join!(renew, OptionFuture::from(reenrol));
    }
}

/// Returns the stored certificate of an agent, even if it has expired, or waits until a server issues the first one.
pub async fn keys(
    config: &AgentConfig,
    enrolment: &ClientEnrolment,
    tokens: AgentTokens,
) -> anyhow::Result<(KeyStore, CertificateRenewal)> {
    let client = client(config, enrolment)?;
    let new_source =
        || AgentSource { tokens: tokens.clone(), ..AgentSource::new(config, enrolment) };
    let source = new_source();
    let keys = match client.stored() {
        Some(keys) => keys,
        None => client.enroll(&source).await.keys,
    };

    let dir = data_dir(config)?;
    let reenrolment = enrolment
        .intro_token
        .clone()
        .map(|jwt| Reenrolment::new(AgentSource { intro_token: Some(jwt), ..new_source() }, dir));
    Ok((keys.clone(), CertificateRenewal { client, keys, source, reenrolment }))
}

/// Returns the settings from `auto_config`: those that are stored with a certificate, or new
/// ones, for which it waits until a server accepts the JWT. They have the form of a configuration.
pub async fn settings(config: &AgentConfig, enrolment: &ClientEnrolment) -> anyhow::Result<Value> {
    let file = data_dir(config)?.join(SETTINGS_FILE);
    let client = client(config, enrolment)?;
    if client.stored().is_some() {
        match read_settings(&file) {
            Ok(stored) => return Ok(stored),
            Err(error) => {
                warn!(file = %file.display(), %error, "requesting the settings of auto_config again");
            }
        }
    }
    let intro_token = enrolment.intro_token.clone();
    let source = AgentSource { intro_token, ..AgentSource::new(config, enrolment) };
    let settings = client.enroll(&source).await.settings;
    files::replace(&file, &settings).with_context(|| format!("cannot write {}", file.display()))?;
    serde_json::from_slice(&settings).context("a server returned invalid settings for auto_config")
}

pub(super) fn read_settings(file: &Path) -> io::Result<Value> {
    let text = files::read(file, FILE_LEN_MAX)?.ok_or(io::ErrorKind::NotFound)?;
    Ok(serde_json::from_slice(&text)?)
}

fn data_dir(config: &AgentConfig) -> anyhow::Result<&PathBuf> {
    let dir = config.data_dir.as_ref().context("automatic certificates require data_dir")?;
    files::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}

pub(super) fn client(
    config: &AgentConfig,
    enrolment: &ClientEnrolment,
) -> anyhow::Result<EnrolmentClient> {
    Ok(EnrolmentClient::new(EnrolmentConfig {
        me: config.identity(),
        authorities: enrolment.ca.clone(),
        file: data_dir(config)?.join(CERTIFICATE_FILE),
        domains: IdentityDomains::new(Some(&config.domain)),
        clock: WallClock::System,
        sockets: Arc::new(KernelSockets),
        bind: config.addresses.link.bind.ip(),
    }))
}

/// The servers and credentials of an agent.
pub(super) struct AgentSource {
    node: NodeName,
    /// As in [`ClientEnrolment`].
    servers: Vec<String>,
    sources: Vec<JoinSource>,
    server_port: u16,
    /// `None` while the agent starts.
    pub(super) pool: Option<LanPool>,
    gossip_key: Option<GossipKey>,
    pub(super) tokens: AgentTokens,
    pub(super) intro_token: Option<IntroToken>,
    /// As in [`Credentials`].
    pub(super) issuer: Option<ClusterFingerprint>,
}

impl AgentSource {
    /// Returns a source without token and JWT.
    pub(super) fn new(config: &AgentConfig, enrolment: &ClientEnrolment) -> Self {
        Self {
            node: config.node_name.clone(),
            servers: enrolment.servers.clone(),
            sources: enrolment.sources.clone(),
            server_port: config.addresses.server_port,
            pool: None,
            gossip_key: gossip_keys::primary(config),
            tokens: AgentTokens::default(),
            intro_token: None,
            issuer: None,
        }
    }
}

impl EnrolmentSource for AgentSource {
    async fn servers(&self) -> Vec<SocketAddr> {
        let members = self.pool.as_ref().map(LanPool::members).unwrap_or_default();
        let mut servers: Vec<_> = members.iter().filter_map(|it| it.profile.link).collect();
        let discovered =
            server_addresses(&auto_join::discover(&self.sources).await, self.server_port);
        for name in self.servers.iter().chain(&discovered) {
            match resolve(name, SERVER_PORT).await {
                Ok(found) => servers.extend(found),
                Err(error) => warn!(name, %error, "cannot resolve a server"),
            }
        }
        // Each agent has its own order, which distributes them evenly.
        servers.sort_by_cached_key(|addr| {
            let mut hasher = DefaultHasher::new();
            (self.node.as_str(), addr).hash(&mut hasher);
            hasher.finish()
        });
        servers.dedup();
        servers
    }

    fn credentials(&self, binding: &ChannelBinding) -> Result<Bytes, String> {
        let jwt = match &self.intro_token {
            None => Secret::default(),
            Some(IntroToken::Text(jwt)) => jwt.clone(),
            Some(IntroToken::File(file)) => read_jwt(file)
                .map_err(|error| format!("cannot read {}: {error}", file.display()))?,
        };
        let proof = self.gossip_key.as_ref().map(|key| binding.prove(key.bytes()));
        let credentials = Credentials {
            token: self.tokens.current().for_agent().clone(),
            jwt,
            issuer: self.issuer,
            gossip_key_proof: proof.unwrap_or_default().into(),
        };
        let encoded = msgpack::encode(&credentials);
        encoded.map(Bytes::from).map_err(|error| error.to_string())
    }
}

fn read_jwt(file: &Path) -> io::Result<Secret> {
    let text = files::read(file, FILE_LEN_MAX)?.ok_or(io::ErrorKind::NotFound)?;
    Ok(Secret::new(text::decode(text)?.trim()))
}
