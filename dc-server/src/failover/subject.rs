//! The requests that failover applies to: lookups of a service and prepared queries.

use std::{borrow::Cow, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, LookupSubject, PreparedQueryRun, Selection, TargetSelection,
        Text,
    },
    config_entry::SERVICE_RESOLVER,
    prepared_query::QuerySpec,
    rpc::RpcError,
};
use bytes::Bytes;
use serde_json::Value;
use state::{ReplicatedState, catalog::fold, failovers::StoredFailover, watch::WatchTopic};
use topology::Datacenter;

use crate::lan_segment;

#[derive(Debug, Clone, Copy)]
pub enum FailoverSubject<'a> {
    Service(&'a Text),
    /// The proxies of a service (`connect`), or a target of a discovery chain. The rules and the
    /// recorded failover of the service apply.
    Target {
        service: &'a Text,
        connect: bool,
        target: &'a TargetSelection,
    },
    Query(&'a PreparedQueryRun),
}

/// Key of the choice cache. A service and a query may have the same name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SubjectKey {
    /// In lower case.
    Service(Text),
    Target {
        service: Text,
        connect: bool,
        target: TargetSelection,
    },
    Query {
        /// The name or ID of a query, or a name that matches a template.
        name: Text,
        /// LAN segment of the agent, which a template may contain.
        segment: Text,
        connect: bool,
    },
}

impl SubjectKey {
    pub fn service(service: &Text) -> Self {
        Self::Service(fold(service))
    }
}

impl<'a> FailoverSubject<'a> {
    /// Returns `None` for lookups without failover.
    pub fn from_lookup(lookup: &'a CatalogLookup) -> Option<Self> {
        let Selection { connect, no_failover, ref target, .. } = lookup.selection;
        match &lookup.subject {
            LookupSubject::Health { .. } if no_failover => None,
            LookupSubject::Health { service, .. }
                if connect || *target != TargetSelection::default() =>
            {
                Some(FailoverSubject::Target { service, connect, target })
            }
            LookupSubject::Health { service, .. } => Some(FailoverSubject::Service(service)),
            LookupSubject::Query(run) => Some(FailoverSubject::Query(run)),
            _ => None,
        }
    }

    pub fn key(self, state: &ReplicatedState) -> SubjectKey {
        match self {
            FailoverSubject::Service(service) => SubjectKey::service(service),
            FailoverSubject::Target { service, connect, target } => {
                SubjectKey::Target { service: fold(service), connect, target: target.clone() }
            }
            FailoverSubject::Query(run) => SubjectKey::Query {
                name: run.name.clone(),
                segment: lan_segment::of_node(state.catalog(), &run.agent).into(),
                connect: run.connect,
            },
        }
    }

    /// Tells whether it asks for the instances that would answer next.
    pub fn is_standby(self) -> bool {
        matches!(self, FailoverSubject::Target { target, .. } if target.standby)
    }

    /// Returns the index of the last change of all resolvers, or of all queries.
    pub fn rules_index(self, state: &ReplicatedState) -> u64 {
        match self {
            FailoverSubject::Service(_) | FailoverSubject::Target { .. } => {
                state.config_entries().index_of_kind(SERVICE_RESOLVER)
            }
            FailoverSubject::Query(_) => state.queries().index(),
        }
    }

    /// Returns the recorded failover; `None` for queries, which return to their datacenter at once.
    pub fn failover(self, state: &ReplicatedState) -> Option<&StoredFailover> {
        match self {
            FailoverSubject::Service(service) | FailoverSubject::Target { service, .. } => {
                state.failovers().get(&fold(service))
            }
            FailoverSubject::Query(_) => None,
        }
    }

    /// Returns the topics that are notified about changes of the rules.
    pub fn topics(self) -> Vec<WatchTopic> {
        let own = match self {
            FailoverSubject::Service(service) | FailoverSubject::Target { service, .. } => {
                let resolvers = WatchTopic::ConfigKind(SERVICE_RESOLVER.into());
                vec![resolvers, WatchTopic::Failover(fold(service))]
            }
            FailoverSubject::Query(_) => vec![WatchTopic::Queries],
        };
        own.into_iter().chain([WatchTopic::Drains]).collect()
    }
}

/// Wraps the instances that a query found in the body of its answer. `failovers` is the number of
/// other datacenters that were tried; `sorted` whether the instances are sorted by distance.
pub fn query_body(
    form: AnswerFormat,
    query: &QuerySpec,
    dc: &Datacenter,
    failovers: usize,
    sorted: bool,
    nodes: &Bytes,
) -> Result<Bytes, RpcError> {
    let failed = |error: String| RpcError::Failed(format!("could not encode the answer: {error}"));
    if form == AnswerFormat::Json {
        let (service, ttl) = (Value::from(&*query.service), Value::from(&*query.dns_ttl_text));
        let before = format!("{{\"Service\":{service},\"Nodes\":");
        let after = format!(
            ",\"DNS\":{{\"TTL\":{ttl}}},\"Datacenter\":\"{dc}\",\"Failovers\":{failovers}}}"
        );
        return Ok([before.as_bytes(), nodes, after.as_bytes()].concat().into());
    }
    // [`api::catalog::PreparedQueryResult`] as a map. The value of its last field is already
    // encoded.
    let seconds = query.dns_ttl.as_ref().map(Duration::as_secs);
    let ttl = seconds.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
    let service = rmp_serde::to_vec(&query.service).map_err(|error| failed(error.to_string()))?;
    let ttl = rmp_serde::to_vec(&ttl).map_err(|error| failed(error.to_string()))?;
    let (fields, sorted): (&[u8], &[u8]) =
        if sorted { (b"\x84", b"\xa1o\xc3") } else { (b"\x83", b"") };
    let parts: [Cow<'_, [u8]>; 8] = [
        fields.into(),
        sorted.into(),
        b"\xa1s"[..].into(),
        service.into(),
        b"\xa1t"[..].into(),
        ttl.into(),
        b"\xa1i"[..].into(),
        nodes[..].into(),
    ];
    Ok(parts.concat().into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{
        catalog::{CatalogNode, CatalogService, InstanceWithChecks, PreparedQueryResult},
        prepared_query::PreparedQueryDefinition,
    };

    use super::*;

    fn query(ttl: &str) -> QuerySpec {
        let query =
            format!(r#"{{"Name":"q","Service":{{"Service":"a\"b"}},"DNS":{{"TTL":"{ttl}"}}}}"#);
        PreparedQueryDefinition::parse(&query, true).unwrap().spec()
    }

    #[test]
    fn queries_and_services_have_different_keys() {
        let run =
            PreparedQueryRun { name: "Web".into(), limit: 0, agent: "n1".into(), connect: false };
        let service = Text::from("Web");
        let state = ReplicatedState::default();
        let query = FailoverSubject::Query(&run).key(&state);
        assert_ne!(query, FailoverSubject::Service(&service).key(&state));
        assert_eq!(SubjectKey::service(&service), SubjectKey::service(&"wEB".into()));
    }

    #[test]
    fn query_bodies_can_be_decoded() {
        let node = CatalogNode { name: "n".into(), ..CatalogNode::default() };
        let (node, service) = (Arc::new(node), Arc::new(CatalogService::default()));
        let instances = vec![InstanceWithChecks { node, service, checks: Vec::new(), dc: None }];
        let list = Bytes::from(rmp_serde::to_vec_named(&instances).unwrap());
        let dc = "dc2".parse().unwrap();
        for (text, ttl, sorted) in [("", None, false), ("90s", Some(90), true)] {
            let body =
                query_body(AnswerFormat::Records, &query(text), &dc, 1, sorted, &list).unwrap();
            let found: PreparedQueryResult = rmp_serde::from_slice(&body).unwrap();
            let (service, instances) = ("a\"b".into(), instances.clone());
            assert_eq!(found, PreparedQueryResult { service, ttl, sorted, instances });
        }
        let body =
            query_body(AnswerFormat::Json, &query("90s"), &dc, 1, true, &Bytes::from_static(b"[]"))
                .unwrap();
        assert_eq!(
            body,
            r#"{"Service":"a\"b","Nodes":[],"DNS":{"TTL":"90s"},"Datacenter":"dc2","Failovers":1}"#
        );
    }
}
