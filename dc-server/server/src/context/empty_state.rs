//! The rule for a rebuilt datacenter: until a restore or `operator accept empty-state`, it never says that something does
//! not exist if only its backup could know. Such a request fails, and caches and mirrors bridge that like an outage.
//!
//! [`Claim::of`] decides this for every operation. It has no wildcard, so a new operation does not compile without a decision.

use api::{
    catalog::{CatalogLookup, LookupSubject},
    rpc::{
        Answer, CatalogVerb, KvVerb, Operation as Op, RecordRead, RecordWrite, RpcError,
        RpcRequest, TxnOp,
        acl::{AclKind, AclRead, AclSelect, AclVerb, AclWrite},
        mesh::MeshRead,
        rebuild::{KnownCluster, LostRecords},
        snapshot::SnapshotRequest,
    },
};
use lan_agent::cache::rows;
use state::ReplicatedState;

use self::{
    Claim::{Absence, AbsenceIfEmpty, Nothing},
    Scope::{Global, Local},
};
use super::Context;

/// What the answer to an operation says about records that the state does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Claim {
    Nothing,
    /// That they do not exist: it lists all records, or its record is missing. The operation is not carried out.
    Absence(Scope),
    /// The same, but only if a read finds nothing.
    AbsenceIfEmpty(Scope),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Only this datacenter had the records.
    Local,
    /// Other datacenters may have sent their copies.
    Global,
}

impl Context {
    /// Returns the records that only the backup of this datacenter has; `None` unless it waits for a restore.
    pub(crate) fn lost_records(&self, known: Option<KnownCluster>) -> Option<LostRecords> {
        self.rebuild(known)?.lost_records()
    }

    /// Fails if a request needs the backup of this datacenter. `answer` is `None` before the request is carried out.
    pub(crate) fn check_empty_state(
        &self,
        request: &RpcRequest,
        answer: Option<&Answer>,
    ) -> Result<(), RpcError> {
        let Some(lost) = self.lost_records(request.known_cluster) else { return Ok(()) };
        let operation = &request.operation;
        let scope = match Claim::of(operation, &self.raft.view().load()) {
            Absence(scope) => scope,
            AbsenceIfEmpty(scope) if answer.is_some_and(|found| is_empty(operation, found)) => {
                scope
            }
            AbsenceIfEmpty(_) | Nothing => return Ok(()),
        };
        if scope == Global && lost == LostRecords::Local {
            return Ok(());
        }
        Err(RpcError::Rebuilt { dc: self.home.clone(), lost })
    }
}

/// Tells whether the mirror of a rebuilt datacenter would say with this answer that a node or an instance does not exist.
pub(crate) fn is_unfounded(operation: &Op, answer: &Answer) -> bool {
    matches!(operation, Op::Lookup(lookup) if Claim::of_lookup(lookup) != Nothing)
        && is_empty(operation, answer)
}

fn is_empty(operation: &Op, answer: &Answer) -> bool {
    match operation {
        Op::Lookup(lookup @ CatalogLookup { subject: LookupSubject::Query(_), .. }) => {
            rows::instances(answer, lookup).is_empty()
        }
        _ => answer.is_empty(),
    }
}

impl Claim {
    fn of(operation: &Op, state: &ReplicatedState) -> Self {
        match operation {
            Op::Read(read) => Self::of_read(read, state),
            Op::Write(write) => Self::of_write(write, state),
            Op::Lookup(lookup) => Self::of_lookup(lookup),
            Op::Txn { ops } => {
                let mut claims = ops.iter().map(|op| Self::of_txn_op(op, state));
                claims.find(|claim| *claim != Nothing).unwrap_or(Nothing)
            }
            Op::AclRead(AclRead { kind, select, .. }) => match select {
                AclSelect::All(_) => Absence(Scope::of(*kind)),
                AclSelect::Id(_) | AclSelect::Name(_) => AbsenceIfEmpty(Scope::of(*kind)),
                // The check of the request's own token decides.
                AclSelect::Self_ => Nothing,
            },
            Op::AclWrite(AclWrite { kind, verb, id, .. }) => match verb {
                AclVerb::Create | AclVerb::Import => Nothing,
                AclVerb::Update | AclVerb::Delete | AclVerb::Clone => {
                    Self::unless(state.acl().get(*kind, id).is_some(), Scope::of(*kind))
                }
            },
            Op::AclLogin { .. } => {
                Self::unless(state.acl().all(AclKind::AuthMethod).next().is_some(), Local)
            }
            // The change keeps the other intentions of the destination.
            Op::IntentionChange(_) => Absence(Global),
            Op::Snapshot(snapshot) => Self::of_snapshot(snapshot),

            // The sessions of the earlier cluster have ended. Their holders must learn that, and give up their locks.
            Op::SessionCreate(_) | Op::SessionRenew { .. } | Op::HeldLocks { .. } => Nothing,
            // Each part of a union is a lookup, and a feed says that it is partial.
            Op::Union(_) | Op::Feed(_) => Nothing,
            // These only add records, or have a guard of their own.
            Op::AclBootstrap { .. } | Op::AclAgentToken { .. } | Op::Import(_) => Nothing,
            Op::AclResolve | Op::AclLogout | Op::CaChange(_) | Op::SignLeaf(_) => Nothing,
            // These are about the running servers and agents, or about what their callers get now.
            Op::StatusLeader | Op::StatusPeers | Op::Datacenters | Op::Segments => Nothing,
            Op::RaftConfiguration | Op::RaftChange(_) | Op::Autopilot(_) | Op::Usage => Nothing,
            Op::Keyring(_) | Op::OfferGossipKeys { .. } | Op::EventFire(_) => Nothing,
            Op::CoordinateUpdate(_) | Op::CoordinateDatacenters | Op::LeaseRenew { .. } => Nothing,
            Op::AclTemplatedPolicy(_) | Op::AclReplicationStatus => Nothing,
            Op::RebuildStatus { .. } | Op::AcceptWarning { .. } => Nothing,
            Op::FallbackServers | Op::FederationStatus | Op::FederationTimeline { .. } => Nothing,
            Op::FederationDiagnose { .. } | Op::FederationRemove { .. } => Nothing,
            Op::FederationPromote { .. } | Op::FederationStepDown { .. } => Nothing,
            Op::StatusReport { .. } | Op::AskedLookups => Nothing,
            Op::PromotionCheck | Op::PrimaryHoldings { .. } => Nothing,
            Op::ExchangeActions { .. } | Op::ReportMergedTokens { .. } => Nothing,
            Op::FailoverExplain(_) | Op::FailoverReturn { .. } | Op::Readiness { .. } => Nothing,
            Op::RemoteUsage { .. } | Op::DrainStatus | Op::Drain(_) => Nothing,
            Op::ReportCallers(_) | Op::ReportTraffic(_) | Op::MeshTraffic | Op::Signals(_) => {
                Nothing
            }
        }
    }

    fn of_read(read: &RecordRead, state: &ReplicatedState) -> Self {
        match read {
            RecordRead::KvGet { key, .. } => Self::of_key(key, state),
            RecordRead::KvList { .. } | RecordRead::KvKeys { .. } => Absence(Local),
            RecordRead::QueryRead { id: None } => Absence(Local),
            RecordRead::QueryRead { id: Some(id) } => Self::of_query(id, state),
            RecordRead::QueryExplain { name } => {
                Self::unless(state.queries().find(name).is_some(), Local)
            }
            // Other datacenters compare the times of the changes, so they lose nothing.
            RecordRead::ConfigRead { replicate: true, .. } | RecordRead::AclReplicate { .. } => {
                Nothing
            }
            RecordRead::ConfigRead { name: Some(_), .. } => AbsenceIfEmpty(Global),
            RecordRead::ConfigRead { name: None, .. } => Absence(Global),
            RecordRead::MeshRead(read) => match read {
                MeshRead::Intention(_) => AbsenceIfEmpty(Global),
                MeshRead::Intentions
                | MeshRead::IntentionsFrom(_)
                | MeshRead::IntentionsTo(_)
                | MeshRead::DecidingIntention { .. }
                | MeshRead::DiscoveryChain(_) => Absence(Global),
                MeshRead::Roots
                | MeshRead::CaConfiguration
                | MeshRead::CaStatus
                | MeshRead::TrustBundle => Nothing,
            },
            RecordRead::SessionRead(_) | RecordRead::CoordinateRead(_) => Nothing,
        }
    }

    fn of_write(write: &RecordWrite, state: &ReplicatedState) -> Self {
        match write {
            RecordWrite::KvPut { key, cas: Some(_), .. }
            | RecordWrite::KvDelete { key, cas: Some(_) } => Self::of_key(key, state),
            RecordWrite::ConfigSet { cas: Some(_), .. }
            | RecordWrite::ConfigDelete { cas: Some(_), .. } => Absence(Global),
            RecordWrite::QuerySet { id, new: false, .. } | RecordWrite::QueryDelete { id } => {
                Self::of_query(id, state)
            }
            // The fence of the rebuild protects the earlier holders.
            RecordWrite::KvLock(_) | RecordWrite::SessionDestroy { .. } => Nothing,
            RecordWrite::KvPut { cas: None, .. }
            | RecordWrite::KvDelete { cas: None, .. }
            | RecordWrite::KvDeleteTree { .. }
            | RecordWrite::ConfigSet { cas: None, .. }
            | RecordWrite::ConfigDelete { cas: None, .. }
            | RecordWrite::QuerySet { new: true, .. }
            | RecordWrite::Register(_)
            | RecordWrite::Deregister(_)
            | RecordWrite::ConfigRecover { .. }
            | RecordWrite::AclRecover { .. } => Nothing,
        }
    }

    fn of_txn_op(op: &TxnOp, state: &ReplicatedState) -> Self {
        match op {
            TxnOp::Kv(op) => match op.verb {
                KvVerb::Set | KvVerb::Delete | KvVerb::DeleteTree => Nothing,
                KvVerb::GetTree => Absence(Local),
                KvVerb::Get
                | KvVerb::GetOrEmpty
                | KvVerb::Cas
                | KvVerb::DeleteCas
                | KvVerb::CheckIndex
                | KvVerb::CheckNotExists => Self::of_key(&op.key, state),
            },
            TxnOp::Catalog(op) => match op.verb {
                CatalogVerb::Set | CatalogVerb::Delete => Nothing,
                CatalogVerb::Get
                | CatalogVerb::GetOrEmpty
                | CatalogVerb::Cas
                | CatalogVerb::DeleteCas => Absence(Local),
            },
            TxnOp::Lock(_) => Nothing,
        }
    }

    /// The agents register their services again, so callers get these instances. But any name may be that of a node without an
    /// agent, or of a service whose agents are late.
    fn of_lookup(lookup: &CatalogLookup) -> Self {
        match lookup.subject {
            // Agents and the Kubernetes controller compare these with their own records, in order to register them again.
            LookupSubject::NodeServices(_) | LookupSubject::NodeChecks(_) => Nothing,
            LookupSubject::GatewayServices(_) => AbsenceIfEmpty(Global),
            LookupSubject::Nodes
            | LookupSubject::Node(_)
            | LookupSubject::Address(_)
            | LookupSubject::Services
            | LookupSubject::ServiceSummaries
            | LookupSubject::Service(_)
            | LookupSubject::ServiceChecks(_)
            | LookupSubject::State(_)
            | LookupSubject::Health { .. }
            | LookupSubject::Query(_) => AbsenceIfEmpty(Local),
        }
    }

    fn of_snapshot(request: &SnapshotRequest) -> Self {
        match request {
            // The empty state would replace the good backups.
            SnapshotRequest::Begin | SnapshotRequest::BeginForConsul => Absence(Local),
            SnapshotRequest::Next { .. }
            | SnapshotRequest::Upload { .. }
            | SnapshotRequest::Restore(_)
            | SnapshotRequest::Preview(_)
            | SnapshotRequest::Cancel { .. }
            | SnapshotRequest::Import { .. }
            | SnapshotRequest::Convert { .. } => Nothing,
        }
    }

    fn of_key(key: &str, state: &ReplicatedState) -> Self {
        Self::unless(state.kv().get(key).is_some(), Local)
    }

    fn of_query(id: &str, state: &ReplicatedState) -> Self {
        Self::unless(state.queries().get(id).is_some(), Local)
    }

    fn unless(exists: bool, scope: Scope) -> Self {
        if exists { Nothing } else { Absence(scope) }
    }
}

impl Scope {
    fn of(kind: AclKind) -> Self {
        match kind {
            AclKind::Policy | AclKind::Role => Global,
            AclKind::Token | AclKind::AuthMethod | AclKind::BindingRule => Local,
        }
    }
}
