//! The data plane of the service mesh: sidecar proxies and gateways. They know the agent only by its
//! HTTP API, and continue with its last answers while it is away.
//!
//! ```text
//! agent ─▶ discovery ─▶ chain_upstream ───▶ pool ─▶ member
//!                                           │ dial     │ forward
//!               client ─▶ listener ─▶ handler ─────────┴─▶ copy ─▶ server
//! ```
//!
//! | role | its handlers |
//! | --- | --- |
//! | [`sidecar`] | `inbound` for its service, for each upstream `dialer`, or `http_session` if it has routes |
//! | [`mesh_gateway`] | reads the server name, and passes the handshake on |
//! | [`ingress`] | `dialer` for TCP, `http_session` for HTTP |
//! | [`terminating`] | reads the server name, then `inbound` of that service |

pub mod ingress;
pub mod mesh_gateway;
pub mod sidecar;
pub mod terminating;

mod access_log;
mod balancer;
mod chain_upstream;
mod context;
mod copy;
mod credentials;
mod dialer;
mod error;
mod exposed;
mod frontend;
mod http_body;
mod http_exchange;
mod http_headers;
mod http_router;
mod http_session;
mod inbound;
mod ingress_tls;
mod listener;
mod member;
mod metrics;
mod metrics_endpoint;
mod pool;
mod pool_cache;
mod registration;
mod response_counter;
mod socket;
mod source;
mod usage;

use std::{net::SocketAddr, sync::Arc};

use api::config_entry::{GLOBAL, PROXY_DEFAULTS};
use client::AgentConnection;
use discovery::{records::watch_entry, registration::SettingsLayer};
use host::metrics::MetricsRegistry;
use tokio_util::sync::CancellationToken;

use self::{
    context::Context,
    frontend::Frontend,
    ingress::IngressConfig,
    listener::{Listeners, handler},
    mesh_gateway::MeshGatewayConfig,
    sidecar::SidecarConfig,
    terminating::TerminatingConfig,
};
pub use self::{context::Limits, error::ProxyError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Sidecar(SidecarConfig),
    MeshGateway(MeshGatewayConfig),
    Ingress(IngressConfig),
    Terminating(TerminatingConfig),
}

pub struct ProxyConfig {
    pub role: Role,
    pub agent: AgentConnection,
    pub limits: Limits,
    /// Where to serve the metrics, and the recorder of the process.
    pub metrics: Option<(SocketAddr, MetricsRegistry)>,
    /// Random.
    pub seed: u64,
    /// The proxy cancels it when it listens.
    pub ready: CancellationToken,
    /// The caller cancels it to stop the proxy.
    pub stopping: CancellationToken,
}

/// Runs a proxy or gateway until it has been stopped and its connections have been drained.
pub async fn run(config: ProxyConfig) -> Result<(), ProxyError> {
    let ProxyConfig { role, agent, limits, metrics, seed, ready, stopping } = config;
    let context = Arc::new(Context::new(agent, limits, seed, stopping));
    // A proxy that follows a registration later replaces these settings by its own.
    let global = watch_entry(&context.agent, PROXY_DEFAULTS, GLOBAL);
    context.access_log.follow(global.map(|entry| SettingsLayer::parse(entry).access_logs()));
    let mut monitoring = Listeners::new(context.clone());
    monitoring
        .update(metrics.map(|(addr, registry)| {
            (addr, handler(Arc::new(registry), metrics_endpoint::serve))
        }))?;
    let mut frontend = Frontend::new(&context, ready);
    let serving = async {
        let following = async {
            match role {
                Role::Sidecar(config) => sidecar::run(&context, config, &mut frontend).await,
                Role::MeshGateway(config) => {
                    mesh_gateway::run(&context, config, &mut frontend).await
                }
                Role::Ingress(config) => ingress::run(&context, config, &mut frontend).await,
                Role::Terminating(config) => {
                    terminating::run(&context, config, &mut frontend).await
                }
            }
        };
        let outcome = context.stopping.run_until_cancelled(following).await;
        frontend.shutdown(limits.drain_timeout).await;
        outcome.transpose().map(drop)
    };
    tokio::select! {
        outcome = serving => outcome,
        never = context.usage.report(&context.metrics, context.connection.another()) => match never {},
    }
}
