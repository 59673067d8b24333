//! Reads the records of a cluster through its API, over several connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow};
use api::{
    config_entry::{
        INGRESS_GATEWAY, MESH, PROXY_DEFAULTS, SERVICE_DEFAULTS, SERVICE_RESOLVER, SERVICE_ROUTER,
        SERVICE_SPLITTER, TERMINATING_GATEWAY,
    },
    rpc::import::ImportRequest,
};
use client::{AgentConnection, ApiRequest, response::ApiResponse};
use futures::future::try_join_all;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    authors, catalog, intentions,
    key_tree::KeyTree,
    record::{self, Record, RecordKind, Unsupported},
};
use crate::response::text;

/// Enough to keep a server busy. Agents permit many more connections per client.
const CONNECTIONS: usize = 8;

/// Longer than the longest blocking query, and long enough for a million keys.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(700);

/// How often a list is read again because one of its records has disappeared.
const READS_MAX: usize = 5;

/// The configuration entries that are copied, except for intentions.
const ENTRY_KINDS: [&str; 7] = [
    SERVICE_DEFAULTS,
    PROXY_DEFAULTS,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
    INGRESS_GATEWAY,
    TERMINATING_GATEWAY,
];

pub(super) struct Cluster {
    /// For messages.
    pub(super) name: &'static str,
    pub(super) connections: Vec<AgentConnection>,
    /// Records that lists do not contain completely, as they were listed and completely.
    details: BTreeMap<(RecordKind, String), (Value, Value)>,
    pub(super) keys: KeyTree,
}

#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// By ID.
    pub(super) records: Arc<BTreeMap<String, Record>>,
    pub(super) unsupported: Vec<Unsupported>,
    /// The unsupported records, by ID. Causeway may have such records from a snapshot of Consul.
    unparsed: BTreeMap<String, Record>,
    /// The nodes whose services cannot be read, in lower case.
    pub(super) unreadable_nodes: BTreeSet<String>,
}

impl Inventory {
    /// Adds a record from an answer of the API.
    pub(super) fn add(&mut self, kind: RecordKind, json: &Value, now_ms: u64) {
        match Record::parse(kind, json, now_ms) {
            Ok(record) => {
                Arc::make_mut(&mut self.records).extend(record.map(|it| (it.id.clone(), it)));
            }
            Err(unsupported) => {
                self.unsupported.push(unsupported);
                self.unparsed.extend(record::unparsed(kind, json).map(|it| (it.id.clone(), it)));
            }
        }
    }

    /// Includes the unsupported records in the comparison that Consul has deleted or corrected since.
    pub(super) fn add_outdated(&mut self, consul: &Self) {
        for (id, record) in std::mem::take(&mut self.unparsed) {
            if !consul.unparsed.contains_key(&id) {
                Arc::make_mut(&mut self.records).insert(id, record);
            }
        }
    }

    /// Removes records that are not compared, and returns them.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&Record) -> bool) -> Vec<Record> {
        let removed: Vec<_> = self.records.values().filter(|it| is_removed(it)).cloned().collect();
        for record in &removed {
            Arc::make_mut(&mut self.records).remove(&record.id);
        }
        removed
    }

    /// Leaves out on both sides what belongs to an unsupported record of Consul's catalog: without one of its checks, an
    /// instance could look healthy. Returns the nodes on which Causeway keeps such records, in lower case.
    pub(super) fn remove_incomplete(&mut self, causeway: &mut Self) -> BTreeSet<String> {
        let parts = BTreeSet::from_iter(self.unparsed.values().map(Record::part));
        let is_incomplete = |record: &Record| {
            parts.contains(&record.part()) || parts.contains(&(record.node_key(), String::new()))
        };

        let left_out = self.remove(is_incomplete);
        let is_missing = |it: &&Record| it.is_instance() && !causeway.records.contains_key(&it.id);
        self.unsupported.extend(left_out.iter().filter(is_missing).map(|instance| Unsupported {
            name: instance.name().to_owned(),
            reason: "its node or one of its checks is not copied".to_owned(),
        }));
        causeway.remove(is_incomplete).iter().map(Record::node_key).collect()
    }

    /// Gives tokens the accessor IDs that they have in Consul.
    pub(super) fn align_tokens(&mut self, consul: &Self) {
        let secret = |record: &Record| text(record.json(), "SecretID").to_owned();
        let by_secret: BTreeMap<String, &Record> =
            consul.records.values().map(|record| (secret(record), record)).collect();
        let known = self.records.values().map(|record| {
            let original = by_secret.get(&secret(record)).copied();
            let is_alias = |it: &&Record| it.id != record.id && it.is_same_token(record);
            original.filter(is_alias).unwrap_or(record).clone()
        });
        self.records = Arc::new(known.map(|record| (record.id.clone(), record)).collect());
    }
}

impl Cluster {
    pub(super) fn new(name: &'static str, first: AgentConnection) -> Self {
        let mut connections: Vec<_> = (1..CONNECTIONS).map(|_| first.another()).collect();
        connections.push(first);
        Self { name, connections, details: BTreeMap::new(), keys: KeyTree::default() }
    }

    /// Drops the connections, on which a request may have been abandoned.
    pub(super) fn reconnect(&mut self) {
        self.connections = self.connections.iter().map(AgentConnection::another).collect();
    }

    /// Makes the next reads complete ones.
    pub(super) fn clear_cache(&mut self) {
        (self.details, self.keys) = Default::default();
    }

    /// Sends a request of the import to Causeway. Returns `false` if it declines.
    pub(super) async fn request(&mut self, request: &ImportRequest) -> anyhow::Result<bool> {
        let body = json!(request).to_string().into();
        let request = ApiRequest { method: Method::PUT, path: authors::PATH, query: &[], body };
        let response = self.connections[0].send(request, RESPONSE_TIMEOUT).await;
        let answer = response.and_then(ApiResponse::ok).context("cannot write to Causeway")?;
        Ok(answer.trim_ascii() != b"false")
    }

    pub(super) async fn get(&mut self, path: &str) -> anyhow::Result<ApiResponse> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let response = get(&mut self.connections[0], path, query).await;
        response.with_context(|| format!("cannot read from {}", self.name))
    }

    /// Reads JSON; null if there is nothing.
    pub(super) async fn json(&mut self, path: &str) -> anyhow::Result<Value> {
        match self.get(path).await? {
            response if response.status == StatusCode::NOT_FOUND => Ok(Value::Null),
            response => response.json().with_context(|| format!("{}: {path}", self.name)),
        }
    }

    /// Reads all records of a kind. `now_ms` is the Unix time.
    pub(super) async fn read(
        &mut self,
        kind: RecordKind,
        now_ms: u64,
    ) -> anyhow::Result<Inventory> {
        let mut inventory = Inventory::default();
        let records = match kind {
            RecordKind::Policy => {
                self.list(kind, "/v1/acl/policies", "/v1/acl/policy/", "ID").await?
            }
            RecordKind::Token => {
                self.list(kind, "/v1/acl/tokens", "/v1/acl/token/", "AccessorID").await?
            }
            RecordKind::AuthMethod => {
                self.list(kind, "/v1/acl/auth-methods", "/v1/acl/auth-method/", "Name").await?
            }
            RecordKind::Role => self.items("/v1/acl/roles").await?,
            RecordKind::BindingRule => self.items("/v1/acl/binding-rules").await?,
            RecordKind::Query => self.items("/v1/query").await?,
            RecordKind::ConfigEntry => self.config_entries().await?,
            RecordKind::Intention => return intentions::read(self).await,
            RecordKind::Catalog => return catalog::read(self, now_ms).await,
            RecordKind::Key => {
                let mut keys = std::mem::take(&mut self.keys);
                keys.update(self).await?;
                (inventory.records, self.keys) = (keys.records.clone(), keys);
                return Ok(inventory);
            }
        };

        for json in records {
            inventory.add(kind, &json, now_ms);
        }
        Ok(inventory)
    }

    async fn config_entries(&mut self) -> anyhow::Result<Vec<Value>> {
        let mut entries = Vec::new();
        for kind in ENTRY_KINDS {
            entries.extend(self.items(&format!("/v1/config/{kind}")).await?);
        }
        // Consul 1.8 does not know this kind.
        entries.extend(intentions::list(self, &format!("/v1/config/{MESH}")).await?);
        Ok(entries)
    }

    /// Reads records that `list` does not contain completely. Each one is at `path`, followed by its field `id`.
    async fn list(
        &mut self,
        kind: RecordKind,
        list: &str,
        path: &str,
        id: &str,
    ) -> anyhow::Result<Vec<Value>> {
        for _ in 0..READS_MAX {
            let listed = self.items(list).await?;
            if let Some(complete) = self.complete(kind, &listed, path, id).await? {
                return Ok(complete);
            }
        }
        Err(anyhow!("{}: the {} change too often to be read", self.name, kind.names().1))
    }

    pub(super) async fn items(&mut self, path: &str) -> anyhow::Result<Vec<Value>> {
        match self.json(path).await? {
            Value::Array(items) => Ok(items),
            Value::Null => Ok(Vec::new()),
            _ => Err(anyhow!("{}: {path}: expected a list", self.name)),
        }
    }

    /// Reads those listed records completely that have changed. Returns `None` if one was deleted in the meantime.
    async fn complete(
        &mut self,
        kind: RecordKind,
        listed: &[Value],
        path: &str,
        id_field: &str,
    ) -> anyhow::Result<Option<Vec<Value>>> {
        self.forget_unlisted(kind, listed, id_field);
        let key = |json: &Value| (kind, text(json, id_field).to_owned());
        // The deletion of a policy changes how a token reads, but not its index.
        let is_outdated = |json: &&Value| {
            let has_index = json["ModifyIndex"].as_u64().is_some_and(|index| index > 0);
            !has_index || self.details.get(&key(json)).is_none_or(|(known, _)| known != *json)
        };
        let (legacy, listed): (Vec<_>, Vec<_>) =
            listed.iter().cloned().partition(|json| text(json, id_field).is_empty());
        let outdated: Vec<&Value> = listed.iter().filter(is_outdated).collect();
        let paths = outdated.iter().map(|json| format!("{path}{}", text(json, id_field))).collect();
        for (listed, response) in outdated.iter().zip(self.get_all(paths, "").await?) {
            if matches!(response.status, StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) {
                return Ok(None);
            }
            let context = || format!("{}: {}", self.name, kind.names().0);
            let record = response.json().with_context(context)?;
            self.details.insert(key(listed), ((*listed).clone(), record));
        }
        let known = listed.iter().filter_map(|json| self.details.get(&key(json)));
        Ok(Some(known.map(|(_, record)| record.clone()).chain(legacy).collect()))
    }

    /// Forgets the details of deleted records. An import may follow Consul for weeks, and each login creates a token.
    fn forget_unlisted(&mut self, kind: RecordKind, listed: &[Value], id_field: &str) {
        let ids: BTreeSet<&str> = listed.iter().map(|json| text(json, id_field)).collect();
        self.details.retain(|(other, id), _| *other != kind || ids.contains(id.as_str()));
    }

    /// Sends GET requests over all connections. The responses have the order of the paths.
    pub(super) async fn get_all(
        &mut self,
        paths: Vec<String>,
        query: &str,
    ) -> anyhow::Result<Vec<ApiResponse>> {
        let get = async |connection: &mut _, path: &String| get(connection, path, query).await;
        let responses = distribute(&mut self.connections, &paths, get).await;
        responses.with_context(|| format!("cannot read from {}", self.name))
    }
}

/// Sends the requests for all items, one at a time on each connection. The results have the order of the items.
pub(super) async fn distribute<T, R>(
    connections: &mut [AgentConnection],
    items: &[T],
    send: impl AsyncFn(&mut AgentConnection, &T) -> anyhow::Result<R>,
) -> anyhow::Result<Vec<R>> {
    let count = connections.len();
    let shares = connections.iter_mut().enumerate().map(async |(first, connection)| {
        let mut results = Vec::new();
        for (position, item) in items.iter().enumerate().skip(first).step_by(count) {
            results.push((position, send(connection, item).await?));
        }
        anyhow::Ok(results)
    });

    let results = BTreeMap::from_iter(try_join_all(shares).await?.into_iter().flatten());
    Ok(results.into_values().collect())
}

async fn get(
    connection: &mut AgentConnection,
    path: &str,
    query: &str,
) -> anyhow::Result<ApiResponse> {
    let query: Vec<(&str, &str)> = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect();
    connection.send(ApiRequest::get(path, &query), RESPONSE_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routers(names: &[&str]) -> Inventory {
        let mut inventory = Inventory::default();
        for name in names {
            let invalid = json!({ "Match": { "HTTP": { "PathRegex": "(" } } });
            let router = json!({ "Kind": SERVICE_ROUTER, "Name": name, "Routes": [invalid] });
            inventory.add(RecordKind::ConfigEntry, &router, 0);
        }
        inventory
    }

    #[test]
    fn an_unsupported_record_is_compared_once_consul_no_longer_has_it() {
        let mut causeway = routers(&["deleted", "kept"]);
        causeway.add_outdated(&routers(&["kept"]));
        assert_eq!(Vec::from_iter(causeway.records.keys()), ["service-router/deleted"]);
    }

    fn instances(checks: &[(&str, &str)]) -> Inventory {
        let mut inventory = Inventory::default();
        for (node, status) in checks {
            let service = json!({ "Verb": "set", "Node": node, "Service": { "ID": "web", "Service": "web" } });
            let check =
                json!({ "Node": node, "CheckID": "up", "ServiceID": "web", "Status": status });
            let check = json!({ "Check": { "Verb": "set", "Check": check } });
            inventory.add(RecordKind::Catalog, &json!({ "Service": service }), 0);
            inventory.add(RecordKind::Catalog, &check, 0);
        }
        inventory
    }

    #[test]
    fn an_instance_with_an_unsupported_check_is_neither_copied_nor_changed() {
        let mut consul = instances(&[("old", "broken"), ("new", "broken"), ("good", "passing")]);
        let mut causeway = instances(&[("old", "passing")]);
        assert_eq!(Vec::from_iter(consul.remove_incomplete(&mut causeway)), ["old"]);
        assert!(consul.records.values().all(|record| record.node() == "good"));
        assert!(causeway.records.is_empty());

        let reported = Vec::from_iter(consul.unsupported.iter().map(|it| it.name.as_str()));
        assert_eq!(reported, ["check old/up", "check new/up", "service new/web"]);
    }

    #[test]
    fn details_end_with_their_records() {
        let key = |kind: RecordKind, id: &str| (kind, id.to_owned());
        let live = [key(RecordKind::Policy, "read"), key(RecordKind::Token, "web")];
        let deleted = (0..100).map(|number| key(RecordKind::Token, &number.to_string()));
        let details = deleted.chain(live.clone()).map(|key| (key, (Value::Null, Value::Null)));
        let mut cluster = Cluster {
            name: "Consul",
            connections: Vec::new(),
            details: details.collect(),
            keys: KeyTree::default(),
        };

        cluster.forget_unlisted(RecordKind::Token, &[json!({ "AccessorID": "web" })], "AccessorID");
        assert_eq!(Vec::from_iter(cluster.details.into_keys()), live);
    }
}
