//! Configuration entries, prepared queries, coordinates and sessions as JSON.

use std::sync::Arc;

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::Text,
    go_json,
    prepared_query::PreparedQueryDefinition,
    rpc::{
        RpcError,
        acl::{AclKind, AclRead},
        requirement::config_entry_read_permission,
        session::SessionSelect,
    },
};
use bytes::Bytes;
use state::{
    ReplicatedState,
    acl::AclTable,
    catalog::CatalogPart,
    config_entries::{ConfigEntry, ConfigEntryTable},
    coordinates::StoredCoordinate,
    prepared_queries::{PreparedQueryEntry, PreparedQueryTable},
    record_table::Link,
    sessions::Session,
    watch::WatchTopic,
};

use super::{
    json::{self, session::describe_session},
    lan_segment,
    visibility::Visibility,
};

/// The kinds of ACL resources that decide which configuration entries are visible.
pub(super) const CONFIG_ENTRIES: [Resource; 3] =
    [Resource::Intention, Resource::Mesh, Resource::Service];

/// Returns an entry, or the visible entries of a kind or of all kinds.
pub(super) fn config_entries(
    all: &ConfigEntryTable,
    kind: Option<&str>,
    name: Option<&str>,
    visibility: &Visibility<'_>,
) -> Option<Bytes> {
    let is_visible = |entry: &&Arc<ConfigEntry>| {
        let permission =
            config_entry_read_permission(&entry.definition.kind, &entry.definition.name);
        permission.is_none_or(|permission| visibility.shows(&permission))
    };

    match (kind, name) {
        (Some(kind), Some(name)) => all.get(kind, name).map(|entry| json::config_entry(entry)),
        (Some(kind), None) => Some(json::config_entries(all.of_kind(kind).filter(is_visible))),
        (None, _) => Some(json::config_entries(all.all().filter(is_visible))),
    }
}

/// Returns the coordinate of a node, or all visible ones if `node` is `None`.
pub(super) fn coordinates<'a>(
    state: &'a ReplicatedState,
    node: Option<&Text>,
    visibility: &Visibility<'_>,
) -> Option<Bytes> {
    let all = state.coordinates();
    let catalog = state.catalog();
    let with_segment =
        |stored: &'a StoredCoordinate| (lan_segment::of_node(catalog, &stored.node), stored);
    match node {
        Some(node) => {
            all.get(node).map(|stored| json::coordinates([with_segment(stored)].into_iter()))
        }
        None => {
            let visible = all.all().filter(|stored| visibility.shows_node(&stored.node));
            Some(json::coordinates(visible.map(with_segment)))
        }
    }
}

/// Returns the index of an answer with coordinates, and whether the node has one. The answer also has the
/// LAN segments of the nodes, which are in the catalog.
pub(super) fn coordinates_head(state: &ReplicatedState, node: Option<&Text>) -> (u64, bool) {
    let all = state.coordinates();
    let catalog = state.catalog();
    let Some(node) = node else {
        return (all.index().max(catalog.index_of(&CatalogPart::Nodes)), true);
    };
    let registered = catalog.host(node).map_or(0, |host| host.node().modify_index);
    match all.get(node) {
        Some(_) => (all.index_of(node).max(registered), true),
        None => (all.index_of(node), false),
    }
}

/// Returns the selected sessions that are visible. A session is visible with `session:read` for its
/// node.
pub(super) fn sessions(
    state: &ReplicatedState,
    select: &SessionSelect,
    visibility: &Visibility<'_>,
) -> Bytes {
    let is_visible = |session: &&Arc<Session>| {
        let node = &session.definition.node;
        visibility.shows(&Permission::exact(Resource::Session, Access::Read, node))
    };
    let all = state.sessions();
    let selected: Vec<&Arc<Session>> = match select {
        SessionSelect::All => all.all().filter(is_visible).collect(),
        SessionSelect::Node(node) => all.of_node(node).filter(is_visible).collect(),
        SessionSelect::Id(id) => all.get(id).into_iter().filter(is_visible).collect(),
    };

    let shown = selected.into_iter().map(|session| {
        let locked = state.kv().locked_by(&session.id);
        describe_session(
            session,
            locked.filter(|key| visibility.may_name_key(key)).cloned().collect(),
        )
    });
    go_json::to_string(&shown.collect::<Vec<_>>()).into()
}

/// Returns one prepared query, or all visible ones if `id` is `None`.
pub(super) fn queries(
    all: &PreparedQueryTable,
    id: Option<&str>,
    authorizer: &Authorizer,
    visibility: &Visibility<'_>,
) -> Result<Option<Bytes>, RpcError> {
    let found: Vec<_> = match id {
        None => {
            let visible = |entry: &&Arc<PreparedQueryEntry>| {
                visibility.shows(&query_permission(Access::Read, entry))
            };
            all.all().filter(visible).collect()
        }
        Some(id) => match all.get(id) {
            None => return Ok(None),
            Some(entry) => {
                authorizer.require(&query_permission(Access::Read, entry))?;
                vec![entry]
            }
        },
    };

    let json = found.into_iter().map(|it| query_json(it, &it.definition, authorizer));
    let json: Vec<String> = json.collect::<Result<_, _>>()?;
    Ok(Some(format!("[{}]", json.join(",")).into()))
}

/// Returns a prepared query as it is executed for a name.
pub(super) fn rendered_query(
    all: &PreparedQueryTable,
    name: &Text,
    authorizer: &Authorizer,
) -> Result<Option<Bytes>, RpcError> {
    let Some(entry) = all.find(name) else { return Ok(None) };
    authorizer.require(&query_permission(Access::Read, entry))?;
    let query = query_json(entry, &entry.definition.render(name, "")?, authorizer)?;
    Ok(Some(format!("{{\"Query\":{query}}}").into()))
}

/// Returns the permission for a stored query. Its name is a prefix if it is a template.
pub fn query_permission(access: Access, entry: &PreparedQueryEntry) -> Permission<'_> {
    Permission::exact(Resource::Query, access, entry.definition.name())
}

/// Encodes a query. Only those who manage access control see its token, as in Consul.
fn query_json(
    entry: &PreparedQueryEntry,
    definition: &PreparedQueryDefinition,
    authorizer: &Authorizer,
) -> Result<String, RpcError> {
    let shows_token = authorizer.allows(&Permission::new(Resource::Acl, Access::Write));
    let json = if shows_token {
        definition.to_json(&entry.id, entry.create_index, entry.modify_index)
    } else {
        definition.without_token().to_json(&entry.id, entry.create_index, entry.modify_index)
    };
    json.map_err(|error| RpcError::Failed(format!("could not encode a prepared query: {error}")))
}

/// Returns the index of an answer about ACL records. A record shows the current names of the policies and
/// roles that it links to, and loses a link when its target is deleted, so the index also covers those kinds.
pub fn acl_index(table: &AclTable, read: &AclRead) -> u64 {
    let own = table.index_of_kind(read.kind);
    linked_kinds(read.kind).iter().map(|kind| table.index_of_kind(*kind)).fold(own, u64::max)
}

/// Returns what a blocking query for records of access control must watch.
pub(super) fn acl_topics(read: &AclRead) -> Vec<WatchTopic> {
    let Some(id) = read.linked_id() else { return vec![WatchTopic::Acl] };
    let kinds = linked_kinds(read.kind).iter().map(|kind| api::acl_record::kind_name(*kind));
    let names = kinds.map(|kind| WatchTopic::AclKind(kind.into()));
    names.chain([WatchTopic::Link(Link::new(id))]).collect()
}

/// Returns the kinds whose names appear in the records of a kind.
fn linked_kinds(kind: AclKind) -> &'static [AclKind] {
    match kind {
        AclKind::Token => &[AclKind::Policy, AclKind::Role],
        AclKind::Role => &[AclKind::Policy],
        AclKind::Policy | AclKind::AuthMethod | AclKind::BindingRule => &[],
    }
}
