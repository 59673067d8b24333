//! Requests about the service mesh: its certificate authority, intentions, discovery chains and traffic.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::{
    acl::Confidential,
    requirement::{Requirement, exact, whole},
};
use crate::{
    acl::{Access, Resource},
    catalog::Text,
    discovery_chain::ChainRequest,
    intention_change::IntentionKey,
    mesh_ca::{TrustBundle, Validity},
};

/// Reads that can block. Those of the authority are absent before it is created.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MeshRead {
    /// `/v1/connect/ca/roots`.
    Roots,
    /// `/v1/connect/ca/configuration`.
    CaConfiguration,
    /// `/v1/federation/mesh/ca`.
    CaStatus,
    /// The [`TrustBundle`] as JSON, for other datacenters.
    TrustBundle,
    /// All intentions that the token may read, as a JSON list in the order of their precedence.
    Intentions,
    /// Those whose source includes a service.
    IntentionsFrom(Text),
    /// Those whose destination includes a service.
    IntentionsTo(Text),
    /// A list with the intention that decides about a connection, if there is one.
    DecidingIntention { source: Text, destination: Text },
    /// One intention, which may be absent.
    Intention(IntentionKey),
    /// `/v1/discovery-chain/:service`.
    DiscoveryChain(Box<ChainRequest>),
}

/// Changes of the authority in the primary datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CaChange {
    /// Creates the authority, unless it exists. This and the next two return the ID of the active root.
    Create,
    /// Applies a configuration in JSON.
    Configure(Confidential<Text>),
    /// Replaces the root by a new one.
    Rotate,
    /// Returns an [`IntermediateGrant`] as JSON.
    SignIntermediate(Box<IntermediateRequest>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntermediateRequest {
    pub dc: Datacenter,
    /// A SubjectPublicKeyInfo.
    pub public_key: Bytes,
    /// What the datacenter trusts so far. The primary may have lost it.
    pub bundle: Option<TrustBundle>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntermediateGrant {
    pub bundle: TrustBundle,
    /// In PEM form.
    pub certificate: Text,
    pub validity: Validity,
}

/// Asks for a leaf certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafRequest {
    pub service: Text,
    /// The datacenter of the agent. A fallback server of another one may sign for it.
    pub dc: Datacenter,
    /// A SubjectPublicKeyInfo.
    pub public_key: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafGrant {
    /// The leaf and all certificates up to the trusted roots, in PEM form.
    pub chain: Text,
    /// The SPIFFE ID.
    pub uri: Text,
    pub root_id: Text,
    pub validity: Validity,
    /// The DNS names that the entry of an ingress gateway asks for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_names: Vec<String>,
}

/// What a proxy reports every few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficReport {
    pub node: Text,
    /// Unique on its node.
    pub proxy: Text,
    pub service: Text,
    pub inbound: Traffic,
    /// By the datacenter and the name of the service.
    pub upstreams: Vec<(Datacenter, Text, Traffic)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Traffic {
    pub open_connections: u64,
    /// New connections or HTTP requests.
    pub per_minute: u64,
    #[serde(default, skip_serializing_if = "RequestCounts::is_empty")]
    pub counts: RequestCounts,
}

/// The requests that have ended since the last report. A connection without HTTP counts as one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RequestCounts {
    pub requests: u64,
    /// Failed connections, timeouts and server errors. `errors + cancelled <= requests`.
    pub errors: u64,
    /// The requests whose caller gave up before a response had begun.
    #[serde(default)]
    pub cancelled: u64,
    #[serde(default)]
    pub coverage: ReportCoverage,
    /// The requests whose time until the response is known.
    pub timed: u64,
    /// The sum of these times, in microseconds.
    pub wait_us: u64,
}

/// Which failures a proxy can see, from the most to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportCoverage {
    #[default]
    Responses,
    /// The proxy forwards a protocol that it does not understand.
    Connections,
    /// An Envoy whose bootstrap file does not let it report failed connections and cancelled requests.
    WithoutFailures,
}

impl ReportCoverage {
    /// Returns the failures that the numbers lack, for operators.
    pub fn not_checked(self) -> Option<&'static str> {
        match self {
            Self::Responses => None,
            Self::Connections => Some("responses, because proxies only see TCP connections"),
            Self::WithoutFailures => Some(
                "failed connections and cancelled requests, because an Envoy needs a new bootstrap file",
            ),
        }
    }
}

impl MeshRead {
    pub fn is_about_intentions(&self) -> bool {
        match self {
            Self::Intentions
            | Self::IntentionsFrom(_)
            | Self::IntentionsTo(_)
            | Self::DecidingIntention { .. }
            | Self::Intention(_) => true,
            Self::Roots
            | Self::CaConfiguration
            | Self::CaStatus
            | Self::TrustBundle
            | Self::DiscoveryChain(_) => false,
        }
    }

    pub(super) fn requirement(&self) -> Requirement<'_> {
        match self {
            Self::Roots => Requirement::Public,
            Self::CaConfiguration | Self::CaStatus => whole(Resource::Operator, Access::Read),
            Self::TrustBundle => Requirement::Server,
            Self::Intentions => Requirement::Filtered,
            Self::IntentionsFrom(service) | Self::IntentionsTo(service) => {
                exact(Resource::Intention, Access::Read, service)
            }
            Self::DecidingIntention { destination, .. } => {
                exact(Resource::Service, Access::Read, destination)
            }
            Self::DiscoveryChain(chain) => exact(Resource::Service, Access::Read, &chain.service),
            Self::Intention(_) => Requirement::Records,
        }
    }
}

impl CaChange {
    pub(super) fn requirement(&self) -> Requirement<'static> {
        match self {
            // The roots are public, and the first request for them creates the authority.
            Self::Create => Requirement::Public,
            Self::Configure(_) | Self::Rotate => whole(Resource::Operator, Access::Write),
            Self::SignIntermediate(_) => Requirement::Server,
        }
    }
}

impl Traffic {
    pub fn plus(self, other: Self) -> Self {
        Self {
            open_connections: self.open_connections.saturating_add(other.open_connections),
            per_minute: self.per_minute.saturating_add(other.per_minute),
            counts: self.counts.plus(other.counts),
        }
    }

    /// Returns the rate per second, with two decimal places.
    pub fn rate(self) -> f64 {
        (self.per_minute as f64 / 0.6).round() / 100.0
    }
}

impl RequestCounts {
    pub fn is_empty(&self) -> bool {
        self.requests == 0
    }

    pub fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests.saturating_add(other.requests),
            errors: self.errors.saturating_add(other.errors),
            cancelled: self.cancelled.saturating_add(other.cancelled),
            coverage: self.coverage.max(other.coverage),
            timed: self.timed.saturating_add(other.timed),
            wait_us: self.wait_us.saturating_add(other.wait_us),
        }
    }

    /// Decides what the cancelled requests mean. Callers cancel some requests for reasons of their own, so one for
    /// every three other requests is left out. The rest are errors: the instances did not answer in time.
    ///
    /// With 60 responses and 40 cancelled requests, 20 are left out, and 20 of 80 requests have failed.
    pub fn resolve_cancelled(self) -> Self {
        let others = self.requests.saturating_sub(self.cancelled);
        let unusual = self.cancelled.saturating_sub(others / 3);
        Self {
            requests: others.saturating_add(unusual),
            errors: self.errors.saturating_add(unusual),
            cancelled: 0,
            ..self
        }
    }

    /// Returns the part of the requests that have failed, from 0 to 1.
    pub fn error_rate(self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }

    /// Returns the mean time until a response in milliseconds, with one decimal place.
    pub fn latency_ms(self) -> Option<f64> {
        (self.timed > 0).then(|| (self.wait_us as f64 / self.timed as f64 / 100.0).round() / 10.0)
    }
}
