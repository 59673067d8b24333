//! The records of the catalog, as exchanged between agents and servers: nodes, services and checks.
//!
//! ```text
//! node ──┬── service ──── checks of the service
//!        └── checks of the node
//! ```
//!
//! Agents create them from definitions, registrations carry them to the servers, and the replicated
//! state stores them. On the wire and on disk they are MessagePack maps with short field names:
//! unknown fields are ignored, missing ones have their default. The HTTP interface has its own JSON
//! form, like Consul's.

mod confirmation;
mod fields;
mod proxy;
mod service;
mod sync_failure;
mod utilization;
mod wan;

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use topology::Datacenter;

pub use confirmation::{LEASE_META_KEY, LEASE_TIME, LOCAL_CALLERS_META_KEY, Trust, Unconfirmed};
pub use fields::{CheckView, EmptyValues, Field, FieldValue, NodeView, to_json, write_fields};
pub use proxy::ServiceProxy;
pub use service::{
    CatalogService, Presentation, ServiceAddress, ServicePort, WeightScale, Weights,
};
pub use sync_failure::{SYNC_FAILURE_TAG, SyncFailure, SyncFailureCause, UnreportedFailures};
pub use utilization::Utilization;

/// A string that is often shared between records, such as a name, a tag or an address.
pub type Text = Arc<str>;

/// Used for metadata and the tagged addresses of nodes.
pub type StrMap = BTreeMap<Text, Text>;

/// The leader's check of whether the agent of a node is alive.
pub const SERF_HEALTH: &str = "serfHealth";

/// ID of the check that puts a node into maintenance mode.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";

/// ID prefix of the check that puts a service into maintenance mode. Followed by the service ID.
pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// The service that represents the Causeway servers.
pub const CONSUL_SERVICE: &str = "consul";

/// The name of the check that is critical while a snapshot agent cannot save snapshots, as in Consul.
pub const SAVING_SNAPSHOTS: &str = "Consul Snapshot Agent Saving Snapshots";

/// The kind of a service that is the proxy of another one.
pub const CONNECT_PROXY: &str = "connect-proxy";

/// The kind of services that forward mesh connections between datacenters.
pub const MESH_GATEWAY: &str = "mesh-gateway";

/// The kind of services that accept mesh connections for services outside of the mesh.
pub(crate) const TERMINATING_GATEWAY: &str = "terminating-gateway";

primitives::named_enum! {
    /// From best to worst.
    #[derive(
        Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
    )]
    #[serde(rename_all = "snake_case")]
    pub enum CheckStatus {
        Passing = "passing",
        /// The instance still serves requests.
        Warning = "warning",
        /// The initial state of a check.
        #[default]
        Critical = "critical",
    }
}

impl fmt::Display for CheckStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CatalogNode {
    /// Unique within the datacenter, ignoring case.
    #[serde(rename = "n")]
    pub name: Text,
    /// A UUID; may be empty for nodes without an agent.
    #[serde(rename = "id", default, skip_serializing_if = "is_empty")]
    pub id: Text,
    /// An IP address or a host name.
    #[serde(rename = "a", default)]
    pub address: Text,
    /// Addresses by tag, such as `lan`, `wan` or `lan_ipv4`.
    #[serde(rename = "ta", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: StrMap,
    #[serde(rename = "m", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: StrMap,
    /// Only the leader sets this.
    #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<Unconfirmed>,
    /// Only the leader sets this, to what the agent announces in gossip.
    #[serde(rename = "sf", default, skip_serializing_if = "Option::is_none")]
    pub sync_failure: Option<SyncFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Unique on its node.
    #[serde(rename = "id")]
    pub id: Text,
    #[serde(rename = "n", default)]
    pub name: Text,
    #[serde(rename = "s", default)]
    pub status: CheckStatus,
    #[serde(rename = "no", default, skip_serializing_if = "is_empty")]
    pub notes: Text,
    /// Output of the last run.
    #[serde(rename = "out", default, skip_serializing_if = "is_empty")]
    pub output: Text,
    /// Empty for a check of the node.
    #[serde(rename = "sid", default, skip_serializing_if = "is_empty")]
    pub service_id: Text,
    /// Filled in by the catalog.
    #[serde(rename = "sn", default, skip_serializing_if = "is_empty")]
    pub service_name: Text,
    /// The type of the check, such as `ttl`, `http` or `tcp`; empty for externally reported checks.
    #[serde(rename = "k", default, skip_serializing_if = "is_empty")]
    pub kind: Text,
    /// The definition as JSON, if the check was registered directly in the catalog; empty for `{}`.
    #[serde(rename = "d", default, skip_serializing_if = "is_empty")]
    pub definition: Text,
    /// Like the timeout a duration, such as `10s`; empty if the agent's definition has none.
    #[serde(rename = "iv", default, skip_serializing_if = "is_empty")]
    pub interval: Text,
    #[serde(rename = "to", default, skip_serializing_if = "is_empty")]
    pub timeout: Text,
}

/// Registers a node with an optional service and checks. Applied completely or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Registration {
    #[serde(rename = "n")]
    pub node: CatalogNode,
    /// Whether an existing node keeps its address, tagged addresses and metadata.
    #[serde(rename = "skip", default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_node_update: bool,
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub service: Option<CatalogService>,
    /// Checks of the node or of its services.
    #[serde(rename = "c", default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<HealthCheck>,
    /// Whether the critical checks have failed, although the catalog may not know their instance: its agent has left and
    /// come back, or the servers were rebuilt. Otherwise the instance would look as if it were starting.
    #[serde(rename = "st", default, skip_serializing_if = "std::ops::Not::not")]
    pub has_started: bool,
}

impl CatalogNode {
    /// Returns the size of all texts in bytes.
    pub fn text_len(&self) -> usize {
        let CatalogNode { name, id, address, tagged_addresses, meta, .. } = self;
        sum([name, id, address]) + texts_len(tagged_addresses) + texts_len(meta)
    }
}

impl HealthCheck {
    /// Returns the size of all texts in bytes.
    pub fn text_len(&self) -> usize {
        let HealthCheck {
            id, name, notes, output, service_id, service_name, kind, definition, ..
        } = self;
        sum([id, name, notes, output, service_id, service_name, kind, definition])
            + sum([&self.interval, &self.timeout])
    }

    /// Tells whether the check passes while its node has a session with this name.
    pub fn follows_session(&self, name: &str) -> bool {
        let definition = || serde_json::from_str::<serde_json::Value>(&self.definition);
        &*self.kind == "session" && definition().is_ok_and(|it| it["SessionName"] == name)
    }
}

impl Registration {
    /// Returns the size of all texts in bytes.
    pub fn text_len(&self) -> usize {
        let service = self.service.as_ref().map_or(0, CatalogService::text_len);
        self.node.text_len()
            + service
            + self.checks.iter().map(HealthCheck::text_len).sum::<usize>()
    }
}

fn sum<'a>(texts: impl IntoIterator<Item = &'a Text>) -> usize {
    texts.into_iter().map(|text| text.len()).sum()
}

fn texts_len(texts: &StrMap) -> usize {
    sum(texts.keys()) + sum(texts.values())
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deregistration {
    #[serde(rename = "n")]
    pub node: Text,
    #[serde(rename = "w")]
    pub target: DeregistrationTarget,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeregistrationTarget {
    /// The node with its services and checks.
    Node,
    /// One service with its checks.
    Service(Text),
    Check(Text),
}

impl Deregistration {
    /// Returns the length of the names and IDs in bytes.
    pub fn text_len(&self) -> usize {
        let target = match &self.target {
            DeregistrationTarget::Node => 0,
            DeregistrationTarget::Service(id) | DeregistrationTarget::Check(id) => id.len(),
        };
        self.node.len() + target
    }
}

/// A read from the catalog.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CatalogLookup {
    #[serde(rename = "s")]
    pub subject: LookupSubject,
    #[serde(rename = "w", default)]
    pub selection: Selection,
    #[serde(rename = "form", default)]
    pub format: AnswerFormat,
}

impl CatalogLookup {
    /// Creates a lookup for [`crate::rpc::Answer::records`].
    pub fn records(subject: LookupSubject) -> Self {
        Self { subject, selection: Selection::default(), format: AnswerFormat::Records }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LookupSubject {
    Nodes,
    /// One node with its services by ID (`catalog/node`).
    Node(Text),
    /// One node with a list of its services (`catalog/node-services`).
    NodeServices(Text),
    /// The names of all services with their tags.
    Services,
    /// All services with the health of their instances (`internal/ui/services`).
    ServiceSummaries,
    /// The instances of a service without their checks.
    Service(Text),
    /// The checks of a node and of its services.
    NodeChecks(Text),
    /// The checks of all instances of a service.
    ServiceChecks(Text),
    /// The checks with this status; `None` for all checks.
    State(Option<CheckStatus>),
    /// The instances of a service with their checks and those of their nodes.
    Health {
        service: Text,
        /// Whether to return only instances whose checks all pass.
        passing: bool,
    },
    /// The nodes and services with an IP address in canonical form. Used only by agents, with
    /// [`AnswerFormat::Records`].
    Address(Text),
    /// The result of a prepared query; [`crate::rpc::AnswerOutcome::Absent`] if the query does not
    /// exist.
    Query(PreparedQueryRun),
    /// The services that the entry of a gateway links to it. Only as JSON.
    GatewayServices(Text),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PreparedQueryRun {
    /// A name, an ID, or a name that matches a template.
    #[serde(rename = "n")]
    pub name: Text,
    /// Maximum number of instances; 0 for all.
    #[serde(rename = "l", default)]
    pub limit: u32,
    /// The node of the requesting agent.
    #[serde(rename = "a", default)]
    pub agent: Text,
    /// Whether to return the proxies of the service, whatever the query says.
    #[serde(rename = "cn", default, skip_serializing_if = "std::ops::Not::not")]
    pub connect: bool,
}

/// The encoding of the answer to a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AnswerFormat {
    #[default]
    Json,
    /// MessagePack maps for agents. Lists of [`CatalogNode`] for [`LookupSubject::Nodes`], of
    /// [`InstanceWithChecks`] for [`LookupSubject::Service`] and [`LookupSubject::Health`], and of
    /// [`HealthCheck`] for checks. [`NodeServices`] or nothing for a node, a map from names to tags
    /// for [`LookupSubject::Services`], [`AddressMatches`] for [`LookupSubject::Address`], and
    /// [`PreparedQueryResult`] for [`LookupSubject::Query`].
    Records,
}

/// A service instance with its node and checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceWithChecks {
    #[serde(rename = "n")]
    pub node: Arc<CatalogNode>,
    #[serde(rename = "s")]
    pub service: Arc<CatalogService>,
    /// The checks of the instance and of its node.
    #[serde(rename = "c", default)]
    pub checks: Vec<Arc<HealthCheck>>,
    /// `None` for the datacenter of the answering server.
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub dc: Option<Datacenter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PreparedQueryResult {
    /// The service that the query resolved to.
    #[serde(rename = "s")]
    pub service: Text,
    /// TTL for DNS answers in seconds; `None` for the default of the service.
    #[serde(rename = "t", default)]
    pub ttl: Option<u32>,
    /// Whether the instances are sorted by distance. Otherwise their order has no meaning.
    #[serde(rename = "o", default, skip_serializing_if = "std::ops::Not::not")]
    pub sorted: bool,
    #[serde(rename = "i")]
    pub instances: Vec<InstanceWithChecks>,
}

/// A node with its services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeServices {
    #[serde(rename = "n")]
    pub node: Arc<CatalogNode>,
    /// Sorted by ID.
    #[serde(rename = "s", default)]
    pub services: Vec<Arc<CatalogService>>,
}

/// The nodes and services with a given IP address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressMatches {
    #[serde(rename = "n", default)]
    pub nodes: Vec<Text>,
    /// Names of the services with an instance that has this address as its own. Each name appears
    /// once.
    #[serde(rename = "s", default)]
    pub services: Vec<Text>,
}

/// Filters and options of a lookup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Selection {
    /// Required metadata of the node (`node-meta`).
    #[serde(rename = "nm", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_meta: StrMap,
    /// Tags that an instance must have, ignoring case (`tag`).
    #[serde(rename = "t", default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<Text>,
    /// Filter expression; empty for none.
    #[serde(rename = "f", default, skip_serializing_if = "is_empty")]
    pub filter: Text,
    /// Sort by distance from this node; `_ip` for the node that has the address `client`; empty for
    /// no sorting.
    #[serde(rename = "near", default, skip_serializing_if = "is_empty")]
    pub near: Text,
    /// Address of the client, which `near = "_ip"` refers to; empty if unknown.
    #[serde(rename = "ip", default, skip_serializing_if = "is_empty")]
    pub client: Text,
    /// Required metadata of the instance.
    #[serde(rename = "sm", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_meta: StrMap,
    /// Tags that an instance must not have, ignoring case.
    #[serde(rename = "nt", default, skip_serializing_if = "Vec::is_empty")]
    pub without_tags: Vec<Text>,
    /// Exclude instances with a check of a worse status; `None` includes all.
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub worst_status: Option<CheckStatus>,
    /// IDs of checks that `worst_status` ignores.
    #[serde(rename = "ic", default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_checks: Vec<Text>,
    /// Whether to return the instances that accept mesh connections for the service: its proxies,
    /// terminating gateways and native instances.
    #[serde(rename = "cn", default, skip_serializing_if = "std::ops::Not::not")]
    pub connect: bool,
    /// Whether the name in the lookup is that of a kind of gateways, not of a service.
    #[serde(rename = "k", default, skip_serializing_if = "std::ops::Not::not")]
    pub by_kind: bool,
    /// See [`Selection::for_ingress`].
    #[serde(rename = "in", default, skip_serializing_if = "std::ops::Not::not")]
    pub ingress: bool,
    /// Whether to ignore resolvers, failover policies and drains.
    #[serde(rename = "nf", default, skip_serializing_if = "std::ops::Not::not")]
    pub no_failover: bool,
    /// Whether lists of services and checks, and instances in the format of the catalog, fail over, too.
    #[serde(rename = "cf", default, skip_serializing_if = "std::ops::Not::not")]
    pub catalog_failover: bool,
    #[serde(rename = "tg", default, skip_serializing_if = "crate::go_json::is_default")]
    pub target: TargetSelection,
    /// Whether the caller follows weights, so that an answer need not leave instances out to carry the shares of a
    /// failover. It is not part of `target`, because decisions do not depend on it.
    #[serde(rename = "wt", default, skip_serializing_if = "std::ops::Not::not")]
    pub weighted: bool,
    /// Whether to return WAN addresses.
    #[serde(rename = "wan", default, skip_serializing_if = "std::ops::Not::not")]
    pub wan: bool,
    /// The datacenter of an agent with `translate_wan_addrs`. After a failover, the instances of all
    /// others have their WAN addresses, whatever `wan` says.
    #[serde(rename = "wo", default, skip_serializing_if = "Option::is_none")]
    pub wan_outside_of: Option<Datacenter>,
}

impl Selection {
    /// Selects the ingress gateways of the service. They do not fail over with it: their own upstreams do.
    pub fn for_ingress(self) -> Self {
        // With `by_kind`, earlier versions find nothing, rather than the instances of the service.
        Self { ingress: true, by_kind: true, no_failover: true, ..self }
    }
}

/// Where the resolution of a service starts, for the targets of a discovery chain. Only lookups with
/// failover use it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TargetSelection {
    /// `None` for the default subset.
    pub subset: Option<Text>,
    /// The preferred datacenter; `None` for that of the server.
    pub dc: Option<Datacenter>,
    /// Whether to return the instances that would answer if those that answer now failed.
    pub standby: bool,
    /// The mesh gateways that the caller needs to reach other datacenters.
    #[serde(skip_serializing_if = "crate::go_json::is_default")]
    pub gateway: crate::gateway_mode::GatewayMode,
}

fn is_empty(text: &Text) -> bool {
    text.is_empty()
}

/// Returns the form in which the catalog compares names and IDs.
pub fn fold(text: &Text) -> Text {
    if text.is_ascii() && !text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return text.clone();
    }
    let folded = text.to_lowercase();
    if *folded == **text { text.clone() } else { folded.into() }
}
