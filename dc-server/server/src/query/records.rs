//! MessagePack answers for agents, in the formats of [`api::catalog`].

use std::borrow::Cow;

use api::catalog::{CatalogNode, CatalogService, HealthCheck, Presentation};
use bytes::Bytes;
use primitives::msgpack;
use serde::Serialize;
use state::catalog::{CatalogHost, IndexedRecord};
use topology::Datacenter;

use super::lookup::{NodeInstances, PlacedCheck, PlacedInstance, checks_at};

/// Serialised form of [`api::catalog::InstanceWithChecks`].
#[derive(Serialize)]
struct InstanceRecord<'a> {
    #[serde(rename = "n")]
    node: Cow<'a, CatalogNode>,
    #[serde(rename = "s")]
    service: Cow<'a, CatalogService>,
    #[serde(rename = "c")]
    checks: Vec<&'a HealthCheck>,
    #[serde(rename = "d", skip_serializing_if = "Option::is_none")]
    dc: Option<&'a Datacenter>,
}

/// Serialised form of [`api::catalog::NodeServices`].
#[derive(Serialize)]
struct InventoryRecord<'a> {
    #[serde(rename = "n")]
    node: Cow<'a, CatalogNode>,
    #[serde(rename = "s")]
    services: Vec<Cow<'a, CatalogService>>,
}

pub(super) fn nodes(wan: bool, nodes: &[&CatalogHost]) -> Bytes {
    write(&nodes.iter().map(|host| host.node().value.translate_for_dns(wan)).collect::<Vec<_>>())
}

pub(super) fn inventory(presentation: Presentation, found: Option<NodeInstances<'_>>) -> Bytes {
    write(&found.map(|NodeInstances { host, instances, .. }| {
        InventoryRecord {
            node: host.node().value.translate_for_dns(presentation.wan),
            services: instances
                .iter()
                .map(|instance| instance.service().value.present_for_dns(presentation))
                .collect(),
        }
    }))
}

/// Encodes instances without checks. `dc` is set if they are in another datacenter.
pub(super) fn instances(
    presentation: Presentation,
    dc: Option<&Datacenter>,
    found: &[PlacedInstance<'_>],
) -> Bytes {
    let rows = found.iter().map(|found| instance(presentation, dc, found, Vec::new()));
    write(&rows.collect::<Vec<_>>())
}

/// Encodes instances with checks. `dc` is set if they are in another datacenter.
pub(super) fn health(
    presentation: Presentation,
    dc: Option<&Datacenter>,
    found: &[PlacedInstance<'_>],
) -> Bytes {
    let checks = |found| checks_at(found).map(value).collect();
    let rows = found.iter().map(|found| instance(presentation, dc, found, checks(found)));
    write(&rows.collect::<Vec<_>>())
}

pub(super) fn checks(checks: &[PlacedCheck<'_>]) -> Bytes {
    write(&checks.iter().map(|(_, check)| value(check)).collect::<Vec<_>>())
}

fn instance<'a>(
    presentation: Presentation,
    dc: Option<&'a Datacenter>,
    (host, instance): &PlacedInstance<'a>,
    checks: Vec<&'a HealthCheck>,
) -> InstanceRecord<'a> {
    let node = &host.node().value;
    let service = &instance.service().value;
    InstanceRecord {
        node: node.translate_for_dns(presentation.wan),
        service: service.present_for_dns(presentation),
        checks,
        dc,
    }
}

fn value<T>(record: &IndexedRecord<T>) -> &T {
    &record.value
}

pub(super) fn write(rows: &impl Serialize) -> Bytes {
    msgpack::encode(rows).expect("serialising into memory cannot fail").into()
}
