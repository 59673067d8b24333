//! The number of services, instances and nodes as JSON, in Consul's format.

use std::time::Duration;

use answers::operator::{DatacenterUsage, Usage};
use api::rpc::Consistency;
use serde::Serialize;
use state::catalog::Catalog;
use topology::Datacenter;

/// Instances that belong to a service mesh, by Consul's names.
const MESH_KINDS: [&str; 6] = [
    "api-gateway",
    "connect-native",
    "connect-proxy",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
];

/// The service that the servers register.
const SERVERS: &str = "consul";

/// Response of `/v1/operator/usage`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct UsageView {
    #[serde(flatten)]
    usage: Usage,
    #[serde(flatten)]
    source: AnswerSource,
}

/// What the answer says about the server that gave it.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AnswerSource {
    /// Nanoseconds since the server last heard from its leader.
    last_contact: u64,
    known_leader: bool,
    consistency_level: &'static str,
    /// Consul's cache sets it, never a server.
    not_modified: bool,
    /// Always 0: the answer is not from a stream.
    backend: u8,
    /// Always false: the token may read all or nothing.
    #[serde(rename = "ResultsFilteredByACLs")]
    is_filtered: bool,
}

impl AnswerSource {
    pub(crate) fn new(
        last_contact: Duration,
        known_leader: bool,
        consistency: Consistency,
    ) -> Self {
        Self {
            last_contact: u64::try_from(last_contact.as_nanos()).unwrap_or(u64::MAX),
            known_leader,
            consistency_level: consistency.effective_name(),
            not_modified: false,
            backend: 0,
            is_filtered: false,
        }
    }
}

pub(crate) fn view(dc: &Datacenter, catalog: &Catalog, source: AnswerSource) -> UsageView {
    let usage = [(dc.to_string(), count(catalog))].into();
    UsageView { usage: Usage { usage, index: catalog.version() }, source }
}

fn count(catalog: &Catalog) -> DatacenterUsage {
    let mut usage = DatacenterUsage {
        services: catalog.names().iter().count(),
        connect_service_instances: MESH_KINDS.map(|kind| (kind.to_owned(), 0)).into(),
        nodes: catalog.hosts().count(),
        ..DatacenterUsage::default()
    };
    for instance in catalog.hosts().flat_map(|host| host.instances()) {
        let service = &instance.service().value;
        usage.service_instances += 1;
        let kind = if service.connect_native { "connect-native" } else { &*service.kind };
        if let Some(instances) = usage.connect_service_instances.get_mut(kind) {
            *instances += 1;
        }
        if service.kind.is_empty() && &*service.name != SERVERS {
            usage.billable_service_instances += 1;
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use api::catalog::{CatalogNode, CatalogService, Registration};
    use state::ChangeSet;

    use super::*;

    #[test]
    fn answer_describes_its_source_like_consul() {
        let source = AnswerSource::new(Duration::from_millis(3), true, Consistency::Stale);
        let dc = "dc1".parse().unwrap();
        let catalog = Catalog::default();
        let answer = serde_json::to_value(view(&dc, &catalog, source)).unwrap();
        let described = serde_json::json!({
            "Usage": answer["Usage"],
            "Index": 0,
            "LastContact": 3_000_000,
            "KnownLeader": true,
            "ConsistencyLevel": "stale",
            "NotModified": false,
            "Backend": 0,
            "ResultsFilteredByACLs": false,
        });
        assert_eq!(answer, described);
    }

    #[test]
    fn ordinary_instances_are_billable() {
        let mut catalog = Catalog::default();
        for (id, name, kind, connect_native) in [
            ("1", "consul", "", false),
            ("2", "web", "", false),
            ("3", "web", "", true),
            ("4", "web-proxy", "connect-proxy", false),
        ] {
            let service = CatalogService {
                id: id.into(),
                name: name.into(),
                kind: kind.into(),
                connect_native,
                ..CatalogService::default()
            };
            let node = CatalogNode {
                name: "n1".into(),
                address: "10.0.0.1".into(),
                ..CatalogNode::default()
            };
            let registration =
                Registration { node, service: Some(service), ..Registration::default() };
            catalog.register(1, &registration, &mut ChangeSet::default()).unwrap();
        }
        let usage = count(&catalog);
        assert_eq!((usage.services, usage.service_instances, usage.nodes), (3, 4, 1));
        assert_eq!(usage.billable_service_instances, 2);
        let mesh: Vec<_> = usage.connect_service_instances.values().copied().collect();
        assert_eq!(mesh, [0, 1, 1, 0, 0, 0]);
    }
}
