//! How each read is answered from the state: what decides which records are visible, what a blocking
//! query waits for, the index and the body of the answer, and whether it is large.
//!
//! [`super::lookup`] answers catalog lookups.

use api::{
    acl::{Authorizer, Resource},
    catalog::fold,
    rpc::{
        AnswerOutcome, Operation, RecordRead, RpcError, coordinate::CoordinateRead, mesh::MeshRead,
        session::SessionSelect,
    },
};
use bytes::Bytes;
use state::{
    ReplicatedState, catalog::CatalogPart, config_entries::ConfigEntryTable,
    record_table::RecordKey, view::CurrentState, watch::WatchTopic,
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
        Operation::Read(read) => record_topics(state, read),
        Operation::Lookup(lookup) => {
            let parts = lookup::parts(state.catalog(), lookup);
            parts.into_iter().map(WatchTopic::Catalog).collect()
        }
        Operation::AclRead(read) => stored_records::acl_topics(read),
        _ => Vec::new(),
    }
}

fn record_topics(state: &ReplicatedState, read: &RecordRead) -> Vec<WatchTopic> {
    match read {
        RecordRead::KvGet { key, .. } => vec![WatchTopic::Key(key.as_str().into())],
        RecordRead::KvList { prefix } | RecordRead::KvKeys { prefix, .. } => {
            vec![WatchTopic::Prefix(prefix.as_str().into())]
        }
        RecordRead::ConfigRead { kind, name, .. } => vec![match (kind, name) {
            (Some(kind), Some(name)) => WatchTopic::ConfigEntry(RecordKey::new(kind, name)),
            (Some(kind), None) => WatchTopic::ConfigKind(kind.clone()),
            (None, _) => WatchTopic::ConfigEntries,
        }],
        RecordRead::AclReplicate { .. } => vec![WatchTopic::Acl],
        RecordRead::CoordinateRead(CoordinateRead { node }) => match node.as_ref().map(fold) {
            Some(node) => {
                vec![
                    WatchTopic::Coordinate(node.clone()),
                    WatchTopic::Catalog(CatalogPart::Node(node)),
                ]
            }
            None => vec![WatchTopic::Coordinates, WatchTopic::Catalog(CatalogPart::Nodes)],
        },
        RecordRead::SessionRead(select) => vec![match select {
            SessionSelect::All => WatchTopic::Sessions,
            SessionSelect::Node(node) => WatchTopic::NodeSessions(fold(node)),
            SessionSelect::Id(id) => WatchTopic::Session(id.clone()),
        }],
        RecordRead::MeshRead(read) => mesh::topics(state, read),
        RecordRead::QueryRead { .. } | RecordRead::QueryExplain { .. } => Vec::new(),
    }
}

/// Returns the kinds of ACL resources that decide which records of an answer are visible.
pub(super) fn resources(operation: &Operation) -> &'static [Resource] {
    let Operation::Read(read) = operation else { return &CATALOG };
    match read {
        RecordRead::KvGet { .. } | RecordRead::KvList { .. } | RecordRead::KvKeys { .. } => {
            &[Resource::Key]
        }
        RecordRead::ConfigRead { .. } => &stored_records::CONFIG_ENTRIES,
        RecordRead::QueryRead { .. } => &[Resource::Query],
        // Sessions list the keys that they have locked.
        RecordRead::SessionRead(_) => &[Resource::Session, Resource::Key],
        RecordRead::MeshRead(_) => &[Resource::Intention],
        RecordRead::QueryExplain { .. }
        | RecordRead::CoordinateRead(_)
        | RecordRead::AclReplicate { .. } => &CATALOG,
    }
}

/// Tells whether encoding the answer takes long. `sees_all`: the token can read all records.
pub(super) fn is_large(state: &ReplicatedState, operation: &Operation, sees_all: bool) -> bool {
    match operation {
        Operation::Read(read) => is_large_read(state, read, sees_all),
        Operation::Txn { ops } => size::are_large(size::tree_sizes(state, ops)),
        Operation::Lookup(lookup) => size::is_large_lookup(state.catalog(), lookup),
        _ => false,
    }
}

fn is_large_read(state: &ReplicatedState, read: &RecordRead, sees_all: bool) -> bool {
    let kv = state.kv();
    match read {
        RecordRead::KvList { prefix } => {
            size::are_large(kv.entries_below(prefix).map(size::entry_len))
        }
        RecordRead::KvKeys { prefix, separator } if sees_all && !separator.is_empty() => {
            let visited = keys::visited(kv, prefix, separator);
            size::are_large(visited.map(|key| key.len() + KEY_LEN))
        }
        RecordRead::KvKeys { prefix, .. } => {
            size::are_large(kv.entries_below(prefix).map(|(key, _)| key.len() + KEY_LEN))
        }
        RecordRead::ConfigRead { name: None, .. } => {
            size::is_large_len(state.config_entries().size())
        }
        RecordRead::MeshRead(read) => {
            size::is_large_len(mesh::source_len(state.config_entries(), read))
        }
        RecordRead::AclReplicate { .. } => size::is_large_len(state.acl().global().size()),
        RecordRead::QueryRead { id: None } => {
            size::are_large(state.queries().all().map(|it| it.definition.body().len()))
        }
        RecordRead::CoordinateRead(CoordinateRead { node: None }) => {
            size::are_large(state.coordinates().all().map(|_| COORDINATE_LEN))
        }
        RecordRead::SessionRead(SessionSelect::All | SessionSelect::Node(_)) => {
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
        | Operation::Read(
            RecordRead::ConfigRead { name: None, .. }
            | RecordRead::SessionRead(_)
            | RecordRead::MeshRead(MeshRead::Intentions)
            | RecordRead::CoordinateRead(CoordinateRead { node: None }),
        ) => authorizer.view(resources(operation)) != 0,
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
    let (index, found) = match operation {
        Operation::Read(read) => record_head(state, read, authorizer),
        Operation::Lookup(lookup) => (lookup::index(state.catalog(), lookup), true),
        Operation::AclRead(read) => (stored_records::acl_index(state.acl(), read), true),
        _ => (state.applied(), true),
    };
    let outcome = if found { AnswerOutcome::Found } else { AnswerOutcome::Absent };
    ResponseHead { index: index.max(1), outcome }
}

/// Returns the index of the records that a read asks for, and whether they exist.
fn record_head(state: &ReplicatedState, read: &RecordRead, authorizer: &Authorizer) -> (u64, bool) {
    let kv = state.kv();
    match read {
        RecordRead::KvGet { key, .. } => {
            let visibility = Visibility::new(authorizer, &[Resource::Key]);
            (keys::index_of(kv, key, &visibility), kv.get(key).is_some())
        }
        RecordRead::KvList { prefix } | RecordRead::KvKeys { prefix, .. } => {
            keys::index_below(kv, prefix, &Visibility::new(authorizer, &[Resource::Key]))
        }
        RecordRead::QueryRead { id } => {
            let all = state.queries();
            (all.index(), id.as_ref().is_none_or(|id| all.get(id).is_some()))
        }
        RecordRead::QueryExplain { name } => {
            (state.queries().index(), state.queries().find(name).is_some())
        }
        RecordRead::ConfigRead { replicate: true, .. } => {
            // Adding the creation time of the cluster makes the index differ from all earlier ones
            // after the primary datacenter is rebuilt.
            (state.clock().created_ms().saturating_add(state.config_entries().index()), true)
        }
        RecordRead::ConfigRead { kind, name, .. } => {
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
        RecordRead::SessionRead(_) => (state.sessions().index(), true),
        RecordRead::AclReplicate { .. } => {
            (state.clock().created_ms().saturating_add(state.acl().global().index()), true)
        }
        RecordRead::CoordinateRead(CoordinateRead { node }) => {
            stored_records::coordinates_head(state, node.as_ref())
        }
        RecordRead::MeshRead(read) => mesh::head(state, read),
    }
}

/// Returns the body of an answer; `None` if the requested record does not exist.
pub(super) fn body(
    state: &CurrentState,
    home: &Datacenter,
    read: &RecordRead,
    authorizer: &Authorizer,
    visibility: &Visibility<'_>,
) -> Result<Option<Bytes>, RpcError> {
    let kv = state.kv();
    Ok(match read {
        RecordRead::KvGet { key, raw: true } => kv.get(key).map(|entry| entry.value.clone()),
        RecordRead::KvGet { key, raw: false } => {
            kv.get(key).map(|entry| json::entries([(key.as_str(), &**entry)].into_iter()))
        }
        RecordRead::KvList { prefix } => keys::list(kv, prefix, visibility),
        RecordRead::KvKeys { prefix, separator } => keys::keys(kv, prefix, separator, visibility),
        // A rebuilt datacenter copies the records of any other one.
        RecordRead::ConfigRead { replicate: true, .. } if state.primary().is_unaccepted() => {
            Some(ConfigEntryTable::default().encode())
        }
        // An empty table would let anyone bootstrap a primary without tokens.
        RecordRead::AclReplicate { .. }
            if state.primary().is_unaccepted() && !state.acl().global().is_empty() =>
        {
            return Err(RpcError::Failed("the federation has not accepted these ACLs".to_owned()));
        }
        RecordRead::ConfigRead { replicate: true, known, .. } => {
            Some(state.config_entries().encode_changes(*known))
        }
        RecordRead::ConfigRead { kind, name, .. } => {
            let kind = kind.as_deref();
            let name = name.as_deref();
            stored_records::config_entries(state.config_entries(), kind, name, visibility)
        }
        RecordRead::AclReplicate { known } => Some(state.acl().global().encode_changes(*known)),
        RecordRead::CoordinateRead(CoordinateRead { node }) => {
            stored_records::coordinates(state, node.as_ref(), visibility)
        }
        RecordRead::SessionRead(select) => {
            Some(stored_records::sessions(state, select, visibility))
        }
        RecordRead::QueryRead { id } => {
            stored_records::queries(state.queries(), id.as_deref(), authorizer, visibility)?
        }
        RecordRead::QueryExplain { name } => {
            stored_records::rendered_query(state.queries(), name, authorizer)?
        }
        RecordRead::MeshRead(read) => mesh::body(state, home, read, authorizer, visibility)?,
    })
}
