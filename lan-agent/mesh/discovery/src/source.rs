//! Where a proxy gets its data from. The built-in one uses the HTTP API of its agent ([`crate::http_source`]);
//! for Envoy, the agent answers itself. Both check the token of the proxy, and answer from the agent's cache.

use std::{sync::Arc, time::Duration};

use answers::{certificates::LeafCertificate, failure::Failure};
use anyhow::Context;
use api::{acl::DefaultPolicy, discovery_chain::ChainRequest, gateway_mode::GatewayMode};
use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::StatusCode;
use serde::de::DeserializeOwned;

use crate::registration::Registration;

/// How long the agent may hold a read.
pub const WAIT: Duration = Duration::from_secs(60);

const UNEXPECTED: &str = "unexpected response from the agent";

/// An agent, and the token for it. It handles one request at a time.
pub trait Source: Send + Sync {
    /// Returns a source with the same token, for other requests.
    fn another(&self) -> Box<dyn Source>;

    /// Waits up to [`WAIT`] while the answer has the `known` version.
    fn read<'a>(
        &'a mut self,
        read: &'a Read,
        known: Option<u64>,
    ) -> BoxFuture<'a, anyhow::Result<Reply>>;
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Read {
    /// A service of the agent, by its ID.
    Registration(String),
    Roots,
    /// The certificate of a service.
    Leaf(String),
    /// The intentions whose destination is this service.
    Intentions(String),
    Chain(ChainRequest),
    /// A configuration entry, or all of a kind.
    Entry {
        kind: String,
        name: Option<String>,
    },
    Health(HealthRead),
    PreparedQuery {
        name: String,
        dc: Option<String>,
        gateway: GatewayMode,
    },
    /// The mesh gateways of a datacenter.
    Gateways(String),
    /// The names of the services that have proxies or native instances.
    MeshServices,
    /// The services of the gateway with this name.
    GatewayServices(String),
    Datacenters,
}

/// The instances of a service. The fields are the parameters of `/v1/health/service`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HealthRead {
    pub service: String,
    pub connect: bool,
    pub passing: bool,
    pub filter: Option<String>,
    pub dc: Option<String>,
    pub no_failover: bool,
    pub prefer_dc: Option<String>,
    pub subset: Option<String>,
    pub standby: bool,
    pub gateway: GatewayMode,
}

#[derive(Debug, Clone)]
pub struct Reply {
    pub body: Result<Body, Refusal>,
    /// `None` if the agent cannot wait for a change.
    pub version: Option<u64>,
    /// Whether the answer lacks records that the token may not read.
    pub is_filtered: bool,
    /// The policy for connections that match no intention. Only meaningful for [`Read::Intentions`].
    pub default_intention: DefaultPolicy,
}

#[derive(Debug, Clone)]
pub enum Body {
    /// Consul's JSON. Servers encode their answers, and agents cache them and pass them on in that form.
    Json(Bytes),
    /// The answer to [`Read::Registration`] within the agent, which has no reason to encode it.
    Registration(Box<Registration>),
    /// The answer to [`Read::Leaf`] within the agent.
    Leaf(Arc<LeafCertificate>),
}

/// An answer of a working agent that has no data.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Refusal {
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Absent(String),
}

impl Reply {
    /// Fails if the agent could not check the token, as after a restart without servers. That is an outage, and
    /// no refusal.
    pub(crate) fn checked(self) -> anyhow::Result<Self> {
        if let Err(Refusal::Denied(reason)) = &self.body {
            let failure = Failure::of(StatusCode::FORBIDDEN.as_u16(), reason);
            anyhow::ensure!(failure != Failure::UncheckedToken, "{reason}");
        }
        Ok(self)
    }

    pub fn json<T: DeserializeOwned>(self) -> anyhow::Result<T> {
        let Body::Json(bytes) = self.body? else { anyhow::bail!(UNEXPECTED) };
        serde_json::from_slice(&bytes).context(UNEXPECTED)
    }

    pub(crate) fn registration(self) -> anyhow::Result<Registration> {
        match self.body {
            Ok(Body::Registration(registration)) => Ok(*registration),
            _ => Ok(Registration::parse(&self.json()?)),
        }
    }

    pub(crate) fn leaf(self) -> anyhow::Result<Arc<LeafCertificate>> {
        match self.body {
            Ok(Body::Leaf(leaf)) => Ok(leaf),
            _ => self.json(),
        }
    }
}
