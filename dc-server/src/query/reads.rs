//! How each read is answered from the state: what decides which records are visible, what a blocking
//! query waits for, the index and the body of the answer, and whether it is large.
//!
//! [`super::lookup`] answers catalog lookups.

use api::{
    acl::{Authorizer, Resource},
    catalog::fold,
    rpc::{
        AnswerOutcome, Operation, RpcError, coordinate::CoordinateRead, mesh::MeshRead,
        session::SessionSelect,
    },
};
use bytes::Bytes;
use state::{
    ReplicatedState, catalog::CatalogPart, record_table::RecordKey, view::CurrentState,
    watch::WatchTopic,
};
use topology::Datacenter;

use super::{
    CATALOG, StateVersion, json, keys, lookup, mesh, size, stored_records, visibility::Visibility,
};

/// Length of a key in a JSON list of keys, without the key itself.
const KEY_LEN: usize = 25;

/// Length of a coordinate in JSON.
const COORDINATE_LEN: usize = 256;

/// Length of a session in JSON.
const SESSION_LEN: usize = 256;

/// The result of a request without its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseHead {
    /// At least 1.
    pub index: u64,
    pub outcome: AnswerOutcome,
}

/// Returns what a blocking query must watch in the current state; empty if the request can't block.
pub fn topics(state: &ReplicatedState, operation: &Operation) -> Vec<WatchTopic> {
    match operation {
        Operation::KvGet { key, .. } => vec![WatchTopic::Key(key.as_str().into())],
        Operation::KvList { prefix } | Operation::KvKeys { prefix, .. } => {
            vec![WatchTopic::Prefix(prefix.as_str().into())]
        }
        Operation::Lookup(lookup) => {
            let parts = lookup::parts(state.catalog(), lookup);
            parts.into_iter().map(WatchTopic::Catalog).collect()
        }
        Operation::ConfigRead { kind, name, .. } => vec![match (kind, name) {
            (Some(kind), Some(name)) => WatchTopic::ConfigEntry(RecordKey::new(kind, name)),
            (Some(kind), None) => WatchTopic::ConfigKind(kind.clone()),
            (None, _) => WatchTopic::ConfigEntries,
        }],
        Operation::AclRead(_) | Operation::AclReplicate => vec![WatchTopic::Acl],
        Operation::CoordinateRead(CoordinateRead { node }) => match node.as_ref().map(fold) {
            Some(node) => {
                vec![
                    WatchTopic::Coordinate(node.clone()),
                    WatchTopic::Catalog(CatalogPart::Node(node)),
                ]
            }
            None => vec![WatchTopic::Coordinates, WatchTopic::Catalog(CatalogPart::Nodes)],
        },
        Operation::SessionRead(select) => vec![match select {
            SessionSelect::All => WatchTopic::Sessions,
            SessionSelect::Node(node) => WatchTopic::NodeSessions(fold(node)),
            SessionSelect::Id(id) => WatchTopic::Session(id.clone()),
        }],
        Operation::MeshRead(read) => mesh::topics(state, read),
        _ => Vec::new(),
    }
}

/// Returns what the records in an answer belong to.
pub(super) fn resources(operation: &Operation) -> &'static [Resource] {
    match operation {
        Operation::KvGet { .. } | Operation::KvList { .. } | Operation::KvKeys { .. } => {
            &[Resource::Key]
        }
        Operation::ConfigRead { .. } => &stored_records::CONFIG_ENTRIES,
        Operation::QueryRead { .. } => &[Resource::Query],
        // Sessions list the keys that they have locked.
        Operation::SessionRead(_) => &[Resource::Session, Resource::Key],
        Operation::MeshRead(_) => &[Resource::Intention],
        _ => &CATALOG,
    }
}

/// Tells whether encoding the answer takes long. `sees_all`: the token can read all records.
pub(super) fn is_large(state: &ReplicatedState, operation: &Operation, sees_all: bool) -> bool {
    let kv = state.kv();
    match operation {
        Operation::KvList { prefix } => {
            size::are_large(kv.entries_below(prefix).map(size::entry_len))
        }
        Operation::KvKeys { prefix, separator } if sees_all && !separator.is_empty() => {
            let visited = keys::visited(kv, prefix, separator);
            size::are_large(visited.map(|key| key.len() + KEY_LEN))
        }
        Operation::KvKeys { prefix, .. } => {
            size::are_large(kv.entries_below(prefix).map(|(key, _)| key.len() + KEY_LEN))
        }
        Operation::Txn { ops } => size::are_large(size::tree_sizes(state, ops)),
        Operation::Lookup(lookup) => size::is_large_lookup(state.catalog(), lookup),
        Operation::ConfigRead { name: None, .. } => {
            size::is_large_len(state.config_entries().size())
        }
        Operation::MeshRead(read) => {
            size::is_large_len(mesh::source_len(state.config_entries(), read))
        }
        Operation::AclReplicate => size::is_large_len(state.acl().global().size()),
        Operation::QueryRead { id: None } => {
            size::are_large(state.queries().all().map(|it| it.definition.body().len()))
        }
        Operation::CoordinateRead(CoordinateRead { node: None }) => {
            size::are_large(state.coordinates().all().map(|_| COORDINATE_LEN))
        }
        Operation::SessionRead(SessionSelect::All | SessionSelect::Node(_)) => {
            size::is_large_len(state.sessions().len() * SESSION_LEN)
        }
        _ => false,
    }
}

/// Returns the version of a part of the catalog.
pub fn version(state: &CurrentState, part: &CatalogPart) -> StateVersion {
    StateVersion { lineage: state.lineage(), index: state.catalog().index_of(part) }
}

/// Tells whether the index of an answer also grows with changes that the token can't see. Keys have
/// an index of their own for each token.
pub fn hides_changes(operation: &Operation, authorizer: &Authorizer) -> bool {
    match operation {
        Operation::Lookup(_)
        | Operation::ConfigRead { name: None, .. }
        | Operation::SessionRead(_)
        | Operation::MeshRead(MeshRead::Intentions)
        | Operation::CoordinateRead(CoordinateRead { node: None }) => {
            authorizer.view(resources(operation)) != 0
        }
        _ => false,
    }
}

/// Computes the index and the outcome of a request that can block, without encoding an answer.
///
/// For keys, this is the index of the last visible change. For all else, it also grows with changes
/// of hidden records.
pub fn head(
    state: &ReplicatedState,
    operation: &Operation,
    authorizer: &Authorizer,
) -> ResponseHead {
    let kv = state.kv();
    let (index, found) = match operation {
        Operation::KvGet { key, .. } => {
            let visibility = Visibility::new(authorizer, &[Resource::Key]);
            (keys::index_of(kv, key, &visibility), kv.get(key).is_some())
        }
        Operation::KvList { prefix } | Operation::KvKeys { prefix, .. } => {
            keys::index_below(kv, prefix, &Visibility::new(authorizer, &[Resource::Key]))
        }
        Operation::Lookup(lookup) => (lookup::index(state.catalog(), lookup), true),
        Operation::QueryRead { id } => {
            let all = state.queries();
            (all.index(), id.as_ref().is_none_or(|id| all.get(id).is_some()))
        }
        Operation::QueryExplain { name } => {
            (state.queries().index(), state.queries().find(name).is_some())
        }
        Operation::ConfigRead { replicate: true, .. } => {
            // After the primary datacenter was rebuilt, the index always differs from all earlier
            // ones.
            (state.clock().created_ms().saturating_add(state.config_entries().index()), true)
        }
        Operation::ConfigRead { kind, name, replicate: false } => {
            let all = state.config_entries();
            match (kind, name) {
                (Some(kind), Some(name)) => match all.get(kind, name) {
                    Some(entry) => (entry.changed_index, true),
                    None => (all.index_of_kind(kind), false),
                },
                (Some(kind), None) => (all.index_of_kind(kind), true),
                (None, _) => (all.index(), true),
            }
        }
        Operation::SessionRead(_) => (state.sessions().index(), true),
        Operation::AclRead(read) => (stored_records::acl_index(state.acl(), read), true),
        Operation::AclReplicate => {
            (state.clock().created_ms().saturating_add(state.acl().global().index()), true)
        }
        Operation::CoordinateRead(CoordinateRead { node }) => {
            stored_records::coordinates_head(state, node.as_ref())
        }
        Operation::MeshRead(read) => mesh::head(state, read),
        _ => (state.applied(), true),
    };
    let outcome = if found { AnswerOutcome::Found } else { AnswerOutcome::Absent };
    ResponseHead { index: index.max(1), outcome }
}

/// Returns the body of an answer; `None` if the requested record does not exist.
pub(super) fn body(
    state: &CurrentState,
    home: &Datacenter,
    operation: &Operation,
    authorizer: &Authorizer,
    visibility: &Visibility<'_>,
) -> Result<Option<Bytes>, RpcError> {
    use Operation as Op;
    let kv = state.kv();
    Ok(match operation {
        Operation::KvGet { key, raw: true } => kv.get(key).map(|entry| entry.value.clone()),
        Operation::KvGet { key, raw: false } => {
            kv.get(key).map(|entry| json::entries([(key.as_str(), &**entry)].into_iter()))
        }
        Operation::KvList { prefix } => keys::list(kv, prefix, visibility),
        Operation::KvKeys { prefix, separator } => keys::keys(kv, prefix, separator, visibility),
        Operation::ConfigRead { replicate: true, .. } => Some(state.config_entries().encode()),
        Operation::ConfigRead { kind, name, replicate: false } => {
            let (kind, name) = (kind.as_deref(), name.as_deref());
            stored_records::config_entries(state.config_entries(), kind, name, visibility)?
        }
        Operation::AclReplicate => Some(state.acl().global().encode()),
        Operation::CoordinateRead(CoordinateRead { node }) => {
            stored_records::coordinates(state, node.as_ref(), visibility)
        }
        Operation::SessionRead(select) => Some(stored_records::sessions(state, select, visibility)),
        Operation::QueryRead { id } => {
            stored_records::queries(state.queries(), id.as_deref(), authorizer, visibility)?
        }
        Operation::QueryExplain { name } => {
            stored_records::rendered_query(state.queries(), name, authorizer)?
        }
        Operation::MeshRead(read) => mesh::body(state, home, read, authorizer, visibility)?,
        #[rustfmt::skip]
        Op::KvPut { .. } | Op::KvDelete { .. } | Op::KvDeleteTree { .. } | Op::Txn { .. }
        | Op::KvLock(_) | Op::SessionCreate(_) | Op::SessionDestroy { .. } | Op::SessionRenew { .. }
        | Op::Register(_) | Op::Deregister(_) | Op::Lookup(_) | Op::Union(_) | Op::ConfigSet { .. }
        | Op::ConfigDelete { .. } | Op::ConfigRecover { .. } | Op::QuerySet { .. }
        | Op::QueryDelete { .. } | Op::StatusLeader | Op::StatusPeers | Op::Datacenters
        | Op::Segments | Op::FallbackServers | Op::FederationStatus | Op::FederationTimeline { .. }
        | Op::FederationDiagnose { .. }
        | Op::FederationRemove { .. } | Op::FederationPromote { .. } | Op::FederationStepDown { .. }
        | Op::FailoverExplain(_) | Op::FailoverReturn { .. } | Op::Readiness { .. }
        | Op::RemoteUsage { .. } | Op::DrainStatus | Op::Drain(_) | Op::HeldLocks { .. }
        | Op::Feed(_) | Op::CoordinateUpdate(_) | Op::CoordinateDatacenters | Op::AclRead(_)
        | Op::AclWrite(_) | Op::AclTemplatedPolicy(_) | Op::AclBootstrap { .. }
        | Op::AclLogin { .. } | Op::AclLogout | Op::AclResolve | Op::AclRecover { .. }
        | Op::AclReplicationStatus | Op::AclAgentToken { .. } | Op::EventFire(_)
        | Op::RaftConfiguration | Op::RaftChange(_) | Op::Snapshot(_) | Op::Import(_)
        | Op::Keyring(_) | Op::Autopilot(_) | Op::Usage | Op::CaChange(_) | Op::SignLeaf(_)
        | Op::IntentionChange(_) | Op::ReportTraffic(_) | Op::MeshTraffic | Op::PromotionCheck
        | Op::PrimaryHoldings { .. } | Op::Signals(_) => {
            return Err(RpcError::Bad("not a read of stored records".to_owned()));
        }
    })
}
