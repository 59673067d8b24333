//! The targets of watches: how they are queried, and the values that handlers get.
//!
//! Handlers get the same values as in Consul: keys with all their fields, checks with complete
//! definitions, and `null` for missing keys.

use serde_json::{Map, Value, json};

use crate::{
    catalog::{AnswerFormat, CatalogLookup, CheckStatus, LookupSubject, Selection, Text},
    rpc::{Operation, RecordRead, operation::FederationScope},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchTarget {
    Key(String),
    /// All keys with a prefix.
    KeyPrefix(String),
    /// The names of all services.
    Services,
    Nodes,
    /// The instances of a service and their checks.
    Service {
        name: String,
        /// Tags that instances must have.
        tags: Vec<String>,
        /// Omit instances whose checks are not all passing.
        passing: bool,
    },
    ServiceChecks(String),
    /// Checks with a status; `any` for all.
    Checks(String),
    /// User events with a name; empty for all.
    Event(String),
    /// The root certificates of the service mesh.
    ConnectRoots,
    /// The leaf certificate of a service, with its private key.
    ConnectLeaf(String),
    /// The events of the timeline, without single observations.
    Federation,
}

/// Who has the value of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it exists only until it is sent")]
pub enum WatchQuery {
    Servers(Operation),
    /// The agent: the last events with this name; empty for all.
    Events(String),
    /// The agent: its cached roots.
    Roots,
    /// The agent: the leaf certificate of this service.
    Leaf(Text),
}

impl WatchTarget {
    /// Returns the type of the watch as in configurations.
    pub fn kind(&self) -> &'static str {
        match self {
            WatchTarget::Key(_) => "key",
            WatchTarget::KeyPrefix(_) => "keyprefix",
            WatchTarget::Services => "services",
            WatchTarget::Nodes => "nodes",
            WatchTarget::Service { .. } => "service",
            WatchTarget::ServiceChecks(_) | WatchTarget::Checks(_) => "checks",
            WatchTarget::Event(_) => "event",
            WatchTarget::ConnectRoots => "connect_roots",
            WatchTarget::ConnectLeaf(_) => "connect_leaf",
            WatchTarget::Federation => "federation",
        }
    }

    /// Returns the path of the HTTP API and its parameters.
    pub fn path(&self) -> (String, Vec<(&'static str, String)>) {
        match self {
            WatchTarget::Key(key) => (format!("/v1/kv/{key}"), Vec::new()),
            WatchTarget::KeyPrefix(prefix) => {
                (format!("/v1/kv/{prefix}"), vec![("recurse", String::new())])
            }
            WatchTarget::Services => ("/v1/catalog/services".to_owned(), Vec::new()),
            WatchTarget::Nodes => ("/v1/catalog/nodes".to_owned(), Vec::new()),
            WatchTarget::Service { name, tags, passing } => {
                let mut query: Vec<_> = tags.iter().map(|tag| ("tag", tag.clone())).collect();
                query.extend(passing.then(|| ("passing", "1".to_owned())));
                (format!("/v1/health/service/{name}"), query)
            }
            WatchTarget::ServiceChecks(service) => {
                (format!("/v1/health/checks/{service}"), Vec::new())
            }
            WatchTarget::Checks(state) => (format!("/v1/health/state/{state}"), Vec::new()),
            WatchTarget::Event(name) => {
                let name = Some(("name", name.clone())).filter(|(_, name)| !name.is_empty());
                ("/v1/event/list".to_owned(), name.into_iter().collect())
            }
            WatchTarget::Federation => ("/v1/federation/timeline".to_owned(), Vec::new()),
            WatchTarget::ConnectRoots => ("/v1/agent/connect/ca/roots".to_owned(), Vec::new()),
            WatchTarget::ConnectLeaf(service) => {
                (format!("/v1/agent/connect/ca/leaf/{service}"), Vec::new())
            }
        }
    }

    /// Returns the query for the value. Only the catalog has a `filter`.
    pub fn query(&self, filter: &str) -> WatchQuery {
        let mut selection = Selection { filter: filter.into(), ..Selection::default() };
        let subject = match self {
            WatchTarget::Key(key) => {
                return WatchQuery::Servers(Operation::Read(RecordRead::KvGet {
                    key: key.clone(),
                    raw: false,
                }));
            }
            WatchTarget::KeyPrefix(prefix) => {
                return WatchQuery::Servers(Operation::Read(RecordRead::KvList {
                    prefix: prefix.clone(),
                }));
            }
            WatchTarget::Event(name) => return WatchQuery::Events(name.clone()),
            WatchTarget::Federation => {
                let scope = FederationScope::Federation;
                return WatchQuery::Servers(Operation::FederationTimeline {
                    latest: None,
                    about: None,
                    scope,
                });
            }
            WatchTarget::ConnectRoots => return WatchQuery::Roots,
            WatchTarget::ConnectLeaf(service) => return WatchQuery::Leaf(service.as_str().into()),
            WatchTarget::Services => LookupSubject::Services,
            WatchTarget::Nodes => LookupSubject::Nodes,
            WatchTarget::Service { name, tags, passing } => {
                selection.tags = tags.iter().map(|tag| Text::from(tag.as_str())).collect();
                LookupSubject::Health { service: name.as_str().into(), passing: *passing }
            }
            WatchTarget::ServiceChecks(service) => {
                LookupSubject::ServiceChecks(service.as_str().into())
            }
            WatchTarget::Checks(state) => LookupSubject::State(CheckStatus::from_name(state)),
        };
        let format = AnswerFormat::Json;
        WatchQuery::Servers(Operation::Lookup(CatalogLookup { subject, selection, format }))
    }

    /// Returns the value for the handler from the body of a response; `None` stands for 404.
    pub fn value(&self, body: Option<&[u8]>) -> Result<Value, serde_json::Error> {
        let Some(body) = body else { return Ok(Value::Null) };
        let mut value: Value = serde_json::from_slice(body)?;
        let items = || value_items(&value);
        Ok(match self {
            WatchTarget::Key(_) => items().next().map_or(Value::Null, with_all_key_fields),
            WatchTarget::KeyPrefix(_) => items().map(with_all_key_fields).collect(),
            WatchTarget::Federation => value_items(&value["Events"])
                .filter(|it| it["Kind"] != "observation")
                .cloned()
                .collect(),
            WatchTarget::Services
            | WatchTarget::Nodes
            | WatchTarget::Event(_)
            | WatchTarget::ConnectRoots
            | WatchTarget::ConnectLeaf(_) => value,
            WatchTarget::ServiceChecks(_) | WatchTarget::Checks(_) => {
                value.as_array_mut().into_iter().flatten().for_each(add_missing_definition_fields);
                value
            }
            WatchTarget::Service { .. } => {
                for instance in value.as_array_mut().into_iter().flatten() {
                    instance["Checks"]
                        .as_array_mut()
                        .into_iter()
                        .flatten()
                        .for_each(add_missing_definition_fields);
                }
                value
            }
        })
    }
}

fn value_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a key with all fields, including empty ones.
fn with_all_key_fields(entry: &Value) -> Value {
    let session = entry.get("Session").cloned().unwrap_or_else(|| "".into());
    json!({
        "Key": entry["Key"],
        "CreateIndex": entry["CreateIndex"],
        "ModifyIndex": entry["ModifyIndex"],
        "LockIndex": entry["LockIndex"],
        "Flags": entry["Flags"],
        "Value": entry["Value"],
        "Session": session,
    })
}

/// Completes the definition of a check with all fields, including empty ones.
fn add_missing_definition_fields(check: &mut Value) {
    let Value::Object(given) = check["Definition"].take() else { return };
    let mut complete = Map::new();
    for (name, default) in [
        ("Interval", json!("0s")),
        ("Timeout", json!("0s")),
        ("DeregisterCriticalServiceAfter", json!("0s")),
        ("HTTP", json!("")),
        ("Header", Value::Null),
        ("Method", json!("")),
        ("Body", json!("")),
        ("TLSSkipVerify", json!(false)),
        ("TCP", json!("")),
    ] {
        complete.insert(name.to_owned(), default);
    }
    complete.extend(given);
    check["Definition"] = Value::Object(complete);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_all_fields_and_missing_keys_are_null() {
        let body = br#"[{"LockIndex":0,"Key":"a/b","Flags":0,"Value":"aGVsbG8=","CreateIndex":97,"ModifyIndex":98}]"#;
        // From Consul 1.8.7.
        let one = r#"{"Key":"a/b","CreateIndex":97,"ModifyIndex":98,"LockIndex":0,"Flags":0,"Value":"aGVsbG8=","Session":""}"#;
        let value = |target: WatchTarget| target.value(Some(body)).unwrap().to_string();
        assert_eq!(value(WatchTarget::Key("a/b".to_owned())), one);
        assert_eq!(value(WatchTarget::KeyPrefix("a/".to_owned())), format!("[{one}]"));
        for target in [WatchTarget::Key("x".to_owned()), WatchTarget::KeyPrefix("x".to_owned())] {
            assert_eq!(target.value(None).unwrap(), Value::Null);
        }
    }

    #[test]
    fn checks_have_complete_definitions() {
        let checks = br#"[{"CheckID":"c","Definition":{"Interval":"10s","UDP":"a:1"}}]"#;
        let value = WatchTarget::Checks("any".to_owned()).value(Some(checks)).unwrap();
        let complete = r#"{"Interval":"10s","Timeout":"0s","DeregisterCriticalServiceAfter":"0s","HTTP":"","Header":null,"Method":"","Body":"","TLSSkipVerify":false,"TCP":"","UDP":"a:1"}"#;
        assert_eq!(value[0]["Definition"].to_string(), complete);
        let target =
            WatchTarget::Service { name: "web".to_owned(), tags: Vec::new(), passing: false };
        let instances = br#"[{"Service":{"ID":"w"},"Checks":[{"CheckID":"c","Definition":{}}]}]"#;
        let value = target.value(Some(instances)).unwrap();
        assert_eq!(value[0]["Checks"][0]["Definition"]["Timeout"], "0s");
    }

    #[test]
    fn service_query_has_tags_and_health() {
        let tags = vec!["a".to_owned(), "b c".to_owned()];
        let target = WatchTarget::Service { name: "web".to_owned(), tags, passing: true };
        let (path, query) = target.path();
        let query: Vec<_> = query.iter().map(|(name, value)| (*name, value.as_str())).collect();
        assert_eq!(path, "/v1/health/service/web");
        assert_eq!(query, [("tag", "a"), ("tag", "b c"), ("passing", "1")]);
    }
}
