//! The selectors of each endpoint, with their fields and types.

use crate::catalog::{
    CatalogNode, CatalogService, CheckView, Field, FieldValue, HealthCheck, LookupSubject,
    NodeView, StrMap,
};

use super::IdentityView;

/// The records that a filter applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterSchema {
    /// `catalog/nodes`.
    Nodes,
    /// `catalog/node`, `catalog/node-services`, `agent/services`.
    Services,
    /// Services and their nodes in one record: `catalog/service`, `catalog/services`.
    ServiceNodes,
    /// Services with their nodes and checks: `health/service`.
    Health,
    /// `health/checks`, `health/node`, `health/state`, `agent/checks`.
    Checks,
    /// Identities of the auth method `jwt`.
    JwtIdentity,
    /// Identities of the auth method `kubernetes`.
    ServiceAccount,
}

/// What a selector refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// A field of the node, by its position in [`NodeView::fields`].
    Node(usize),
    /// A field of the service, by its position in [`CatalogService::fields`].
    Service(usize),
    /// A field of any of the checks, by its position in [`CheckView::fields`].
    Check(usize),
    /// The list of checks.
    Checks,
    /// A field of the proxy configuration, as a JSON pointer. If the first pointer is not empty, any
    /// of the records in that list can have the field.
    Proxy(&'static str, &'static str),
    /// A field of the identity, by its position in [`IdentityView::fields`].
    Identity(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterFieldType {
    Text,
    Number,
    Flag,
    Texts,
    Map,
    Records,
}

/// A selector of a schema.
#[derive(Debug, Clone)]
pub(super) struct KnownSelector {
    /// Names, separated by dots. [`ANY_KEY`] stands for a key of a map.
    pub(super) path: String,
    pub(super) subject: Subject,
    /// How many of the names refer to parts of the subject, such as a key.
    pub(super) parts: usize,
    pub(super) field_type: FilterFieldType,
}

/// Stands for a key of a map in the path of a selector.
pub(super) const ANY_KEY: &str = "<key>";

/// The fields of proxies, as in [`Subject::Proxy`].
const PROXY: [(&str, &str, FilterFieldType); 26] = {
    use FilterFieldType::{Flag, Number, Records, Text};
    [
        ("", "/DestinationServiceName", Text),
        ("", "/DestinationServiceID", Text),
        ("", "/LocalServiceAddress", Text),
        ("", "/LocalServicePort", Number),
        ("", "/LocalServiceSocketPath", Text),
        ("", "/Mode", Text),
        ("", "/MeshGateway/Mode", Text),
        ("", "/Expose/Checks", Flag),
        ("", "/Expose/Paths", Records),
        ("/Expose/Paths", "/Path", Text),
        ("/Expose/Paths", "/ListenerPort", Number),
        ("/Expose/Paths", "/LocalPathPort", Number),
        ("/Expose/Paths", "/Protocol", Text),
        ("/Expose/Paths", "/ParsedFromCheck", Flag),
        ("", "/Upstreams", Records),
        ("/Upstreams", "/DestinationType", Text),
        ("/Upstreams", "/DestinationNamespace", Text),
        ("/Upstreams", "/DestinationPartition", Text),
        ("/Upstreams", "/DestinationPeer", Text),
        ("/Upstreams", "/DestinationName", Text),
        ("/Upstreams", "/Datacenter", Text),
        ("/Upstreams", "/LocalBindAddress", Text),
        ("/Upstreams", "/LocalBindPort", Number),
        ("/Upstreams", "/LocalBindSocketPath", Text),
        ("/Upstreams", "/LocalBindSocketMode", Text),
        ("/Upstreams", "/MeshGateway/Mode", Text),
    ]
};

impl FilterFieldType {
    /// Returns the operators that this type supports, for error messages.
    pub(super) fn operators(self) -> &'static str {
        match self {
            FilterFieldType::Text => "==, !=, in, contains, matches",
            FilterFieldType::Number | FilterFieldType::Flag => "==, !=",
            FilterFieldType::Texts | FilterFieldType::Map => "in, contains, is empty",
            FilterFieldType::Records => "is empty",
        }
    }
}

impl FilterSchema {
    /// Returns the schema for the results of a lookup; `None` if they cannot be filtered.
    pub fn for_subject(subject: &LookupSubject) -> Option<Self> {
        Some(match subject {
            LookupSubject::Nodes => FilterSchema::Nodes,
            LookupSubject::Node(_) | LookupSubject::NodeServices(_) => FilterSchema::Services,
            LookupSubject::Address(_)
            | LookupSubject::GatewayServices(_)
            | LookupSubject::Query(_) => return None,
            LookupSubject::Services | LookupSubject::Service(_) => FilterSchema::ServiceNodes,
            LookupSubject::NodeChecks(_)
            | LookupSubject::ServiceChecks(_)
            | LookupSubject::State(_) => FilterSchema::Checks,
            LookupSubject::ServiceSummaries | LookupSubject::Health { .. } => FilterSchema::Health,
        })
    }

    /// Returns all selectors.
    pub(super) fn selectors(self) -> Vec<KnownSelector> {
        let node = CatalogNode::default();
        let service = CatalogService::default();
        let check = HealthCheck::default();
        let node = NodeView { datacenter: "", node: &node }.fields();
        let service = service.fields();
        let check = CheckView { node: "", check: &check, tags: &[] }.fields();
        match self {
            FilterSchema::Nodes => selectors("", &node, Subject::Node),
            FilterSchema::Services => selectors("", &service, Subject::Service),
            FilterSchema::ServiceNodes => {
                let mut known = selectors("", &node, Subject::Node);
                for node in known.iter_mut().filter(|it| it.path.starts_with("Meta")) {
                    node.path.insert_str(0, "Node");
                }
                known.extend(selectors("Service", &service, Subject::Service));
                known
            }
            FilterSchema::Health => {
                let mut known = selectors("Node.", &node, Subject::Node);
                known.extend(selectors("Service.", &service, Subject::Service));
                let path = "Checks".to_owned();
                let field_type = FilterFieldType::Records;
                known.push(KnownSelector { path, subject: Subject::Checks, parts: 0, field_type });
                known.extend(selectors("Checks.", &check, Subject::Check));
                known
            }
            FilterSchema::Checks => selectors("", &check, Subject::Check),
            FilterSchema::JwtIdentity => {
                let identity = IdentityView { values: &StrMap::new(), lists: &Default::default() };
                selectors("", &identity.fields(), Subject::Identity)
            }
            FilterSchema::ServiceAccount => {
                let selector = |name: &str| KnownSelector {
                    path: format!("serviceaccount.{name}"),
                    subject: Subject::Identity(0),
                    parts: 1,
                    field_type: FilterFieldType::Text,
                };
                ["namespace", "name", "uid"].map(selector).into()
            }
        }
    }
}

/// Returns the selectors for the fields of a record, whose paths start with `prefix`.
fn selectors(
    prefix: &str,
    fields: &[Field<'_>],
    subject: fn(usize) -> Subject,
) -> Vec<KnownSelector> {
    let mut known = Vec::new();
    let mut fields: Vec<(usize, &Field<'_>)> = fields.iter().enumerate().collect();
    // Error messages list the name of a service first.
    fields.sort_by_key(|(_, field)| field.name != "Service");
    for (position, Field { name, value, .. }) in fields {
        let name = match *name {
            // In the same object as a node.
            "Service" if prefix == "Service" => "Name",
            name => name,
        };
        if let FieldValue::Proxy(_) = value {
            known.extend(PROXY.map(|(list, field, field_type)| KnownSelector {
                path: format!("{prefix}{name}{list}{field}").replace('/', "."),
                subject: Subject::Proxy(list, field),
                parts: 0,
                field_type,
            }));
        }
        known.extend(parts(value).iter().map(|(part, field_type)| KnownSelector {
            path: format!("{prefix}{name}{part}"),
            subject: subject(position),
            parts: part.matches('.').count(),
            field_type: *field_type,
        }));
    }
    known
}

/// Returns what filters can test of a value: itself, its keys or its fields.
fn parts(value: &FieldValue<'_>) -> &'static [(&'static str, FilterFieldType)] {
    use FilterFieldType::{Flag, Map, Number, Text, Texts};
    match value {
        FieldValue::Text(_) => &[("", Text)],
        FieldValue::Number(_) => &[("", Number)],
        FieldValue::Flag(_) => &[("", Flag)],
        FieldValue::Texts(_) => &[("", Texts)],
        FieldValue::Map(_) => &[("", Map), (".<key>", Text)],
        FieldValue::Lists(_) => &[("", Map), (".<key>", Texts)],
        FieldValue::Addresses(_) => &[("", Map), (".<key>.Address", Text), (".<key>.Port", Number)],
        FieldValue::Weights(_) => &[(".Passing", Number), (".Warning", Number)],
        FieldValue::Native(_) => &[(".Native", Flag)],
        FieldValue::Ports(_) | FieldValue::Proxy(_) | FieldValue::Json(_) => &[],
    }
}
