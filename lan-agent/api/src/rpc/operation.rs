//! The operations that servers perform: for each one what it does, its number between nodes, who may
//! request it, and where it is answered.
//!
//! ```text
//! NUMBER NAME PARAMETERS => effect: Effect, place: Place, priority: Priority, needs: Requirement,
//!     len: bytes of keys, values and texts, if it has any;
//! ```
//!
//! Each operation has one entry: plain reads and writes of stored records in [`record_read`] and [`record_write`],
//! all others here. `server::dispatch::handlers` says which code answers them.
//!
//! Never change or reuse a number, and never rename a parameter without `serde(rename)`: nodes of
//! other versions know them. New parameters need a default.

mod record_read;
mod record_write;
mod table;

use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::{
    FeedRequest, TxnOp, UnionLookup,
    acl::{AclRead, AclScope, AclSelect, AclWrite, Confidential, TemplatedPolicyRead},
    autopilot::AutopilotRequest,
    callers::CallerReport,
    coordinate::CoordinateUpdate,
    drain::DrainRequest,
    event::UserEvent,
    import::ImportRequest,
    keyring::{KeyOffer, KeyringRequest},
    mesh::{CaChange, LeafRequest, TrafficReport},
    rebuild::AcceptableWarning,
    requirement::{
        Requirement::{Filtered, Public, Records, Server},
        exact, whole,
    },
    session::SessionDefinition,
    signals::SignalRequest,
    snapshot::SnapshotRequest,
};
use crate::{
    acl::{Access, Resource},
    catalog::{CatalogLookup, LookupSubject, Text},
    intention_change::IntentionChange,
};
use Effect::{Read, Write};
use Place::{AnyServer, Leader, Primary};
use Priority::{Essential, Internal, Normal};
use table::operations;

pub use record_read::RecordRead;
pub use record_write::RecordWrite;

/// Maximum number of operations in one transaction, as in Consul.
pub const TXN_OPS_MAX: usize = 128;

/// Default limit for the value of a key, as in Consul: 512 KiB.
pub const VALUE_LEN_MAX: usize = 512 * 1024;

/// Maximum bytes of keys and values in one write, regardless of configuration. Far below the
/// maximum size of a Raft log entry.
pub const WRITE_LEN_MAX: usize = 4 * 1024 * 1024;

/// Maximum size of a configuration entry in JSON, in bytes. Embedded Envoy configuration is the
/// largest part.
pub const CONFIG_ENTRY_LEN_MAX: usize = 128 * 1024;

/// Default load per instance that counts as overload, in percent of the current load. Capacity
/// planned for the loss of one of two datacenters is twice the current load.
pub const OVERLOAD_PERCENT: u32 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Respects [`super::Consistency`].
    Read,
    Write,
}

/// Which servers answer an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// Any server, whatever the requested consistency.
    AnyServer,
    /// The leader. Stale reads are answered by any server that is recent enough.
    Leader,
    /// The leader of the primary datacenter.
    Primary,
}

/// How rate limits treat an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// For operators and servers: neither limited nor counted.
    Internal,
    /// Counted, but never rejected: what agents report, and what keeps or releases locks.
    Essential,
    /// Like `Essential` as a consistent blocking query, otherwise `Normal`. Clients that hold a lock
    /// notice its loss with such queries, and some give it up if one fails.
    LockMonitor,
    Normal,
}

operations! {
    enum Operation { Read(RecordRead), Write(RecordWrite) };

    /// Applies all operations or none. Returns a JSON object with the results, or
    /// [`super::AnswerOutcome::Conflict`] with the errors. Read-only transactions respect the
    /// consistency mode and are not written to the log.
    7 Txn {
        /// 1 to [`TXN_OPS_MAX`] operations.
        ops: Vec<TxnOp>,
    } =>
        effect: read_if(ops.iter().all(TxnOp::is_read_only)), place: Leader, priority: Normal,
        needs: Records, len: ops.iter().map(TxnOp::written_len).sum();

    /// Creates a session, and returns its ID as JSON.
    71 SessionCreate(new: SessionDefinition) =>
        effect: Write, place: Leader, priority: Normal,
        needs: exact(Resource::Session, Access::Write, &new.node), len: new.written_len();

    /// Restarts the TTL of a session, and returns the session like [`RecordRead::SessionRead`]. Only
    /// the leader knows when sessions expire.
    73 SessionRenew { id: Text } =>
        effect: Write, place: Leader, priority: Essential, needs: Records, len: id.len();

    /// Confirms the nodes that name this lease for [`LEASE_TIME`](crate::catalog::LEASE_TIME). Returns `true`, or
    /// `false` if no node names it.
    106 LeaseRenew { name: Text } =>
        effect: Write, place: Leader, priority: Essential,
        needs: exact(Resource::Node, Access::Write, name), len: name.len();

    /// Reads from the catalog.
    14 Lookup(lookup: CatalogLookup) =>
        effect: Read, place: Leader,
        priority: match lookup.subject {
            // Agents compare these with their own services and checks.
            LookupSubject::NodeServices(_) | LookupSubject::NodeChecks(_) => Essential,
            _ => Normal,
        },
        needs: Filtered;

    /// Reads from the catalogs of several datacenters. Each part is requested separately, with the
    /// requested consistency.
    24 Union(union: UnionLookup) =>
        effect: Read, place: AnyServer, priority: Normal, needs: Filtered;

    /// Returns the leader's address as a JSON string; empty if there is no leader.
    8 StatusLeader =>
        effect: Read, place: AnyServer, priority: Internal, needs: Public;

    /// Lists the addresses of the Raft peers as JSON.
    9 StatusPeers =>
        effect: Read, place: AnyServer, priority: Internal, needs: Public;

    /// Lists the names of the known datacenters as JSON, the local one first.
    10 Datacenters =>
        effect: Read, place: AnyServer, priority: Internal, needs: Public;

    /// Lists the names of the LAN segments as JSON, the default one first.
    85 Segments =>
        effect: Read, place: AnyServer, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// Lists servers of other datacenters that mirror this one (`lan_agent::servers::fallback`).
    16 FallbackServers =>
        effect: Read, place: AnyServer, priority: Internal, needs: Public;

    /// `/v1/federation/status`: the answering server's view of all datacenters.
    20 FederationStatus =>
        effect: Read, place: AnyServer, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// `/v1/federation/timeline`: events between the datacenters.
    21 FederationTimeline {
        /// Restricts the events to those about one datacenter.
        #[serde(default)]
        about: Option<Datacenter>,
        scope: FederationScope,
        /// The maximum number of events of each server.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        latest: Option<usize>,
    } =>
        effect: Read, place: AnyServer, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// `/v1/federation/report`: the facts for `causeway status`.
    114 StatusReport { scope: FederationScope } =>
        effect: Read, place: AnyServer, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// Returns the recent lookups of the answering server's callers that the status has to examine. Used only by servers.
    115 AskedLookups =>
        effect: Read, place: AnyServer, priority: Internal, needs: Server;

    /// `/v1/federation/diagnose`: tests the paths from the answering server to all others, or else
    /// to these addresses. Choosing where a server connects to needs more than reading.
    47 FederationDiagnose { addresses: Vec<String> } =>
        effect: Read, place: AnyServer, priority: Normal,
        needs: whole(Resource::Operator, if addresses.is_empty() { Access::Read } else { Access::Write });

    /// `/v1/federation/remove`: removes a datacenter from the federation, or readmits it. Returns
    /// `true`. Spreads by gossip.
    22 FederationRemove {
        dc: Datacenter,
        #[serde(rename = "removing")]
        mode: RemovalMode,
    } =>
        effect: Write, place: AnyServer, priority: Internal,
        needs: whole(Resource::Operator, Access::Write);

    /// `/v1/federation/promote`: makes the datacenter that answers the primary one. Returns `true`.
    43 FederationPromote {
        /// Replace the primary even if it is reachable.
        #[serde(default)]
        force: bool,
    } =>
        effect: Write, place: Leader, priority: Internal,
        needs: whole(Resource::Operator, Access::Write);

    /// Asks the primary datacenter to accept no more writes, because another one takes over.
    /// Returns `true`, or `false` if a later promotion is known. Used only by servers of the new
    /// primary.
    44 FederationStepDown {
        /// The epoch of the new primary.
        epoch: u64,
        /// The new primary.
        dc: Datacenter,
    } =>
        effect: Write, place: Leader, priority: Internal, needs: Server;

    /// `/v1/federation/promote`: lists what does not move to the datacenter that answers when it is
    /// promoted, as JSON.
    45 PromotionCheck =>
        effect: Read, place: AnyServer, priority: Normal,
        needs: whole(Resource::Operator, Access::Read);

    /// Returns what the datacenter that answers has, and a primary would need. Used only by servers.
    46 PrimaryHoldings {
        /// The datacenter that is or becomes the primary.
        primary: Datacenter,
    } =>
        effect: Read, place: AnyServer, priority: Internal, needs: Server;

    /// `/v1/federation/failover`: where lookups are answered now, and where after the loss of
    /// datacenters.
    23 FailoverExplain(explain: FailoverExplain) =>
        effect: Read, place: Leader, priority: Normal,
        needs: if explain.is_complete { Server } else { Filtered };

    /// Lets the lookups of a service return to the local datacenter, although its policy waits for a
    /// person; those of all services if the name is empty. Returns `true`, or `false` if they are not
    /// failed over.
    90 FailoverReturn { service: Text } =>
        effect: Write, place: Leader, priority: Internal,
        needs: whole(Resource::Operator, Access::Write), len: service.len();

    /// `/v1/federation/readiness`: which datacenters can be lost now.
    91 Readiness {
        /// `None` for all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        dc: Option<Datacenter>,
        /// The maximum number of findings for each datacenter.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        findings: Option<usize>,
    } =>
        effect: Read, place: Leader, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// Returns what callers of the answering server or datacenter use in other datacenters. Used only
    /// by servers.
    92 RemoteUsage { scope: FederationScope } =>
        effect: Read, place: AnyServer, priority: Internal, needs: Server;

    /// `/v1/federation/drain`: the drains of all datacenters.
    93 DrainStatus =>
        effect: Read, place: AnyServer, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// `/v1/federation/drain/:datacenter`: moves the lookups of a datacenter to others, or back.
    94 Drain(request: DrainRequest) =>
        effect: Write, place: Leader, priority: Internal,
        needs: whole(Resource::Operator, Access::Write), len: request.written_len();

    /// Tells the leader who connects to the drained instances of a node. Returns a
    /// [`super::callers::CallerAssignment`] as JSON, or `null` if the datacenter is not drained.
    108 ReportCallers(report: CallerReport) =>
        effect: Write, place: Leader, priority: Essential,
        needs: exact(Resource::Node, Access::Write, &report.node), len: report.node.len();

    /// Returns a list that tells for each session whether it exists, and holds the lock of the key if
    /// that is not empty. Used only by servers.
    95 HeldLocks { sessions_and_keys: Vec<(Text, Text)> } =>
        effect: Read, place: Leader, priority: Internal, needs: Server;

    /// Hands over new entries in the record of who acted, as JSON. Returns all entries, unless `digest` is that of the
    /// record afterwards. Used only by servers.
    107 ExchangeActions { actions: Text, digest: u64, scope: FederationScope } =>
        effect: Read, place: AnyServer, priority: Internal, needs: Server;

    /// Reports or reads what callers experience: failed paths and errors. Returns JSON.
    96 Signals(request: SignalRequest) =>
        effect: request.effect(), place: Leader, priority: request.priority(),
        needs: request.requirement(), len: request.written_len();

    /// Returns changes for a mirror. Servers that mirror another datacenter also answer this for
    /// the other servers of their own datacenter.
    15 Feed(position: FeedRequest) =>
        effect: Read, place: Leader, priority: Internal, needs: Server;

    /// Updates the coordinate of a node. Returns `true` once it is written, or `false` if the node
    /// is not in the catalog. The leader writes updates in batches every few seconds.
    40 CoordinateUpdate(new: CoordinateUpdate) =>
        effect: Write, place: Leader, priority: Essential,
        needs: exact(Resource::Node, Access::Write, &new.node), len: new.written_len();

    /// Lists the coordinates of the servers of all datacenters as JSON, as far as known to the
    /// answering server.
    42 CoordinateDatacenters =>
        effect: Read, place: AnyServer, priority: Normal, needs: Public;

    /// Reads tokens, policies, roles, auth methods or binding rules as JSON.
    50 AclRead(wanted: AclRead) =>
        effect: Read, place: Leader, priority: Normal,
        needs: match wanted.select {
            AclSelect::Self_ => Public,
            _ => whole(Resource::Acl, Access::Read),
        };

    /// Changes a token, policy, role, auth method or binding rule.
    51 AclWrite(change: AclWrite) =>
        effect: Write, place: if change.scope == AclScope::Global { Primary } else { Leader },
        priority: Normal, needs: whole(Resource::Acl, Access::Write),
        len: change.id.len() + change.body.len();

    /// Reads or renders the templated policies, which are built in, as JSON.
    52 AclTemplatedPolicy(wanted: TemplatedPolicyRead) =>
        effect: Read, place: Leader, priority: Normal, needs: whole(Resource::Acl, Access::Read);

    /// Creates the first management token, and returns it. Works once, until it is reset.
    53 AclBootstrap {
        /// Empty, or JSON with the secret to use.
        #[serde(default)]
        body: Confidential<Text>,
    } =>
        effect: Write, place: Primary, priority: Normal, needs: Public, len: body.len();

    /// Exchanges the credentials of an auth method for a token, and returns it.
    54 AclLogin {
        /// JSON with the name of the auth method, the bearer token and metadata.
        #[serde(default)]
        body: Confidential<Text>,
    } =>
        effect: Write, place: Leader, priority: Normal, needs: Public, len: body.len();

    /// Deletes the token of the request, which a login has created. Returns `true`.
    55 AclLogout =>
        effect: Write, place: Leader, priority: Normal, needs: Public;

    /// Returns what the token of the request permits, in a format for agents.
    56 AclResolve =>
        effect: Read, place: Leader, priority: Essential, needs: Public;

    /// `/v1/acl/replication`: what the leader has replicated from the primary datacenter.
    59 AclReplicationStatus =>
        effect: Read, place: Leader, priority: Normal, needs: Public;

    /// Returns a local token with the identity of a node, which is created if there is none. Used
    /// only by servers that configure an agent (`auto_config`).
    60 AclAgentToken { node: Text } =>
        effect: Write, place: Leader, priority: Internal, needs: Server, len: node.len();

    /// Fires an event in the LAN pool of the datacenter that answers. Returns `true`. Spreads by
    /// gossip.
    75 EventFire(event: UserEvent) =>
        effect: Write, place: AnyServer, priority: Normal,
        needs: exact(Resource::Event, Access::Write, &event.name), len: event.written_len();

    /// `/v1/operator/raft/configuration`.
    11 RaftConfiguration =>
        effect: Read, place: Leader, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// Changes the Raft cluster of the datacenter that answers.
    80 RaftChange(change: RaftChange) =>
        effect: Write, place: Leader, priority: Internal,
        needs: match change {
            RaftChange::Leave { .. } => Server,
            _ => whole(Resource::Operator, Access::Write),
        };

    /// Saves or restores the replicated state. The permission is that for changes, because snapshots
    /// contain all tokens.
    81 Snapshot(request: SnapshotRequest) =>
        effect: read_if(request.is_read_only()),
        // The request names the server that keeps the snapshot.
        place: if let SnapshotRequest::Next { .. } = request { AnyServer } else { Leader },
        priority: Internal, needs: whole(Resource::Acl, Access::Write), len: request.written_len();

    /// Returns a [`super::rebuild::RebuildStatus`] as JSON. Used only by agents.
    112 RebuildStatus {
        /// The names of nodes, with the IDs of services.
        instances: Vec<(Text, Text)>,
    } =>
        effect: Read, place: Leader, priority: Internal, needs: Public;

    /// Tells the leader of a new cluster which gossip keys a client agent still uses. Fails until the leader has chosen
    /// the keys of the datacenter. Used only by servers.
    113 OfferGossipKeys {
        /// The name or the address of the agent.
        agent: Text,
        offer: KeyOffer,
    } =>
        effect: Write, place: Leader, priority: Internal, needs: Server;

    /// `/v1/operator/accept/:warning`: ends a warning of the status. Returns `false` if the datacenter does not have it.
    110 AcceptWarning { warning: AcceptableWarning } =>
        effect: Write, place: Leader, priority: Internal, needs: warning.requirement();

    /// Tells the primary datacenter that tokens from another cluster become valid in the federation. Used only by servers.
    111 ReportMergedTokens { accessors: Vec<Text> } =>
        effect: Write, place: Leader, priority: Internal, needs: Server;

    /// `/v1/operator/import`. It names all keys, and needs the permission for snapshots.
    86 Import(request: ImportRequest) =>
        effect: read_if(*request == ImportRequest::Authorship), place: Leader, priority: Internal,
        needs: whole(Resource::Acl, Access::Write), len: request.written_len();

    /// Lists or changes the gossip keys of the datacenter that answers.
    82 Keyring(request: KeyringRequest) =>
        effect: read_if(request.is_read_only()), place: Leader, priority: Internal,
        needs: whole(Resource::Keyring, access_if(request.is_read_only()));

    /// Reads or changes the settings of autopilot, or reads its state.
    83 Autopilot(request: AutopilotRequest) =>
        effect: read_if(request.is_read_only()), place: Leader, priority: Internal,
        needs: whole(Resource::Operator, access_if(request.is_read_only())),
        len: request.written_len();

    /// `/v1/operator/usage`: how many services, instances and nodes there are.
    84 Usage =>
        effect: Read, place: Leader, priority: Internal,
        needs: whole(Resource::Operator, Access::Read);

    /// Changes the certificate authority of the service mesh.
    101 CaChange(change: CaChange) =>
        effect: Write, place: Primary, priority: Internal, needs: change.requirement();

    /// Returns a [`super::mesh::LeafGrant`] as JSON. It requires `service:write` in the datacenter
    /// that the certificate names.
    102 SignLeaf(leaf: LeafRequest) =>
        effect: Read, place: AnyServer, priority: Essential, needs: Records;

    /// Changes one intention. Returns `true`, or the ID of a created one as JSON.
    103 IntentionChange(change: IntentionChange) =>
        effect: Write, place: Primary, priority: Normal, needs: Records, len: change.written_len();

    /// Tells the leader the traffic of a proxy. Returns `true`.
    104 ReportTraffic(report: TrafficReport) =>
        effect: Write, place: Leader, priority: Essential,
        needs: exact(Resource::Service, Access::Write, &report.service);

    /// `/v1/federation/mesh/usage`: the traffic of all services.
    105 MeshTraffic =>
        effect: Read, place: Leader, priority: Normal,
        needs: whole(Resource::Operator, Access::Read);
}

fn read_if(is_read_only: bool) -> Effect {
    if is_read_only { Read } else { Write }
}

fn access_if(is_read_only: bool) -> Access {
    if is_read_only { Access::Read } else { Access::Write }
}

impl Operation {
    /// Returns all configuration entries and the deleted ones, for servers.
    pub const CONFIG_REPLICATE: Self =
        Self::Read(RecordRead::ConfigRead { kind: None, name: None, replicate: true, known: None });

    pub fn is_read_only(&self) -> bool {
        self.effect() == Read
    }

    /// Returns whether the operation changes data that only the primary datacenter writes.
    pub fn is_for_primary(&self) -> bool {
        self.place() == Primary
    }

    /// Returns whether the leader collects the operation for seconds before it answers.
    pub fn is_batched(&self) -> bool {
        matches!(self, Self::CoordinateUpdate(_))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RaftChange {
    /// Transfers leadership to the server with this ID, or to any voter. Returns a JSON object.
    TransferLeadership { to: Option<Text> },
    /// Removes the server with this ID. Returns nothing.
    RemoveId(Text),
    /// Removes the server with this address for Raft messages. Returns nothing.
    RemoveAddress(Text),
    /// Removes the server with this ID or address, even if a site then has half of the voters or more.
    ForceRemove(Text),
    /// Removes the server with this Raft ID, which is about to leave. Only servers with a site send it.
    Leave { id: u64, force: bool },
}

/// Parameters of [`Operation::FailoverExplain`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverExplain {
    /// `None` for all services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Text>,
    /// Limits a forecast without `service` to these services, unless it is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<Text>,
    /// The datacenters to assume as lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<Datacenter>,
    /// Load per instance that counts as overload, in percent of the current load.
    pub overload_percent: u32,
    /// Which clients to consider; never [`FederationScope::Server`].
    pub scope: FederationScope,
    /// Includes all services, whatever the token permits. Only for servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalMode {
    /// Remove the datacenter if it is lost or left.
    IfGone,
    /// Remove the datacenter regardless of its state.
    #[serde(rename = "anyway")]
    Force,
    /// Readmit the datacenter.
    Undo,
}

/// Whose data a federation request covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FederationScope {
    /// All reachable datacenters.
    Federation,
    /// The answering datacenter.
    Datacenter,
    /// The answering server.
    Server,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn numbers_are_unique_among_all_kinds() {
        let numbers = [Operation::NUMBERS, RecordRead::NUMBERS, RecordWrite::NUMBERS].concat();
        assert_eq!(BTreeSet::from_iter(&numbers).len(), numbers.len());
    }
}
