//! The catalog in JSON, with the fields of Consul 1.8 in the same order.
//!
//! Missing values are `null` for maps of nodes and services, `[]` for tags, and `{}` for an
//! instance's metadata in `catalog/service`. Empty tagged addresses of services are omitted.

use std::{borrow::Cow, collections::BTreeMap};

use api::{
    catalog::{
        CatalogNode, CatalogService, CheckView, EmptyValues, HealthCheck, NodeView, Presentation,
        write_fields,
    },
    go_json,
};
use bytes::Bytes;
use primitives::hash::hash;
use state::{
    catalog::{CatalogHost, IndexedRecord},
    txn::TxnCatalogResult,
};
use topology::Datacenter;
use uuid::Uuid;

use super::{list, put_indexes};
use crate::query::lookup::{
    NodeInstances, PlacedCheck, PlacedInstance, ServiceTags, checks_at, shown_check,
};

/// Upper estimate of the length of a node, a service or a check.
const RECORD_LEN: usize = 512;

#[derive(Clone, Copy)]
pub(in crate::query) struct CatalogView<'a> {
    /// The datacenter that the catalog belongs to.
    pub(in crate::query) home: &'a Datacenter,
    pub(in crate::query) presentation: Presentation,
    /// Whether nodes without an ID are shown with one that is derived from their name. Traefik identifies an instance by the IDs
    /// of its node and its service, so it would take the status of a failed instance for that of its substitutes.
    pub(in crate::query) derives_ids: bool,
}

impl<'a> CatalogView<'a> {
    pub(in crate::query) fn new(home: &'a Datacenter, presentation: Presentation) -> Self {
        Self { home, presentation, derives_ids: false }
    }

    fn node<'n>(&self, node: &'n CatalogNode) -> Cow<'n, CatalogNode> {
        let mut shown = node.translate_address(self.presentation.wan);
        if self.presentation.qualifies_nodes {
            shown.to_mut().name = self.node_name(&node.name).as_ref().into();
        }
        if self.derives_ids && node.id.is_empty() {
            shown.to_mut().id = Uuid::from_u64_pair(0, hash(node.name.bytes())).to_string().into();
        }
        shown
    }

    fn node_name<'n>(&self, name: &'n str) -> Cow<'n, str> {
        if self.presentation.qualifies_nodes {
            Cow::Owned(format!("{name}.{}", self.home))
        } else {
            Cow::Borrowed(name)
        }
    }
}

/// `catalog/nodes`.
pub(in crate::query) fn nodes(view: CatalogView<'_>, nodes: &[&CatalogHost]) -> Bytes {
    rows(nodes, RECORD_LEN, |out, host| node(out, view, host.node()))
}

/// `catalog/node`: services by ID.
pub(in crate::query) fn node_with_services(
    view: CatalogView<'_>,
    found: Option<NodeInstances<'_>>,
) -> Bytes {
    let Some(NodeInstances { host, instances, .. }) = found else {
        return Bytes::from_static(b"null");
    };
    let mut out = b"{\"Node\":".to_vec();
    node(&mut out, view, host.node());
    out.extend_from_slice(b",\"Services\":{");
    // Unlike other lists, this map is sorted case-sensitively.
    let services = instances.iter().map(|instance| instance.service());
    let services: BTreeMap<_, _> = services.map(|record| (&record.value.id, record)).collect();
    for (position, (id, record)) in services.into_iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        go_json::write_text(&mut out, id);
        out.push(b':');
        service(&mut out, view, record, EmptyValues::NullMaps);
    }
    out.extend_from_slice(b"}}");
    out.into()
}

/// `catalog/node-services`: services as a list.
pub(in crate::query) fn node_and_services(
    view: CatalogView<'_>,
    found: Option<NodeInstances<'_>>,
) -> Bytes {
    let Some(NodeInstances { host, instances, filtered }) = found else {
        return Bytes::from_static(b"{\"Node\":null,\"Services\":null}");
    };
    let mut out = b"{\"Node\":".to_vec();
    node(&mut out, view, host.node());
    out.extend_from_slice(b",\"Services\":");
    if instances.is_empty() && !filtered {
        out.extend_from_slice(b"null");
    } else {
        list(&mut out, instances.iter(), |out, instance| {
            service(out, view, instance.service(), EmptyValues::NullMaps)
        });
    }
    out.push(b'}');
    out.into()
}

/// `catalog/services`.
pub(in crate::query) fn names(names: &ServiceTags<'_>) -> Bytes {
    go_json::to_string(names).into()
}

/// `catalog/service`.
pub(in crate::query) fn instances(view: CatalogView<'_>, found: &[PlacedInstance<'_>]) -> Bytes {
    rows(found, 2 * RECORD_LEN, |out, (host, instance)| {
        service_node(out, view, &host.node().value, instance.service());
    })
}

/// `health/service`.
pub(in crate::query) fn health(view: CatalogView<'_>, found: &[PlacedInstance<'_>]) -> Bytes {
    rows(found, 4 * RECORD_LEN, |out, (host, instance)| {
        out.extend_from_slice(b"{\"Node\":");
        node(out, view, host.node());
        out.extend_from_slice(b",\"Service\":");
        service(out, view, instance.service(), EmptyValues::NullMaps);
        out.extend_from_slice(b",\"Checks\":");
        let checks = checks_at(&(*host, *instance));
        list(out, checks, |out, record| check_of(out, view, host, record));
        out.push(b'}');
    })
}

/// `health/node`, `health/checks`, `health/state`.
pub(in crate::query) fn checks(view: CatalogView<'_>, checks: &[PlacedCheck<'_>]) -> Bytes {
    rows(checks, RECORD_LEN, |out, (host, record)| check_of(out, view, host, record))
}

/// A record in the results of a transaction, without the closing brace of the outer object. Empty
/// values are `null`, including lists.
pub(super) fn found(out: &mut Vec<u8>, home: &Datacenter, found: &TxnCatalogResult) {
    let view = CatalogView::new(home, Presentation::default());
    match found {
        TxnCatalogResult::Node(record) => {
            out.extend_from_slice(b"{\"Node\":");
            node(out, view, record);
        }
        TxnCatalogResult::Service(record) => {
            out.extend_from_slice(b"{\"Service\":");
            service(out, view, record, EmptyValues::Null);
        }
        TxnCatalogResult::Check { node, tags, check: record } => {
            out.extend_from_slice(b"{\"Check\":");
            let view = CheckView { node, check: &record.value, tags };
            check(out, view, record, EmptyValues::Null);
        }
    }
}

fn node(out: &mut Vec<u8>, view: CatalogView<'_>, record: &IndexedRecord<CatalogNode>) {
    let node = view.node(&record.value);
    out.push(b'{');
    let node = NodeView { datacenter: view.home.as_str(), node: &node };
    write_fields(out, "", &node.fields(), EmptyValues::NullMaps);
    put_indexes(out, record.create_index, record.modify_index);
}

fn service(
    out: &mut Vec<u8>,
    view: CatalogView<'_>,
    record: &IndexedRecord<CatalogService>,
    empty: EmptyValues,
) {
    out.push(b'{');
    write_fields(out, "", &record.value.present(view.presentation).fields(), empty);
    put_indexes(out, record.create_index, record.modify_index);
}

/// An instance with the fields of its node in the same object.
fn service_node(
    out: &mut Vec<u8>,
    view: CatalogView<'_>,
    node: &CatalogNode,
    record: &IndexedRecord<CatalogService>,
) {
    let node = view.node(node);
    let service = record.value.present(view.presentation);

    let mut fields = NodeView { datacenter: view.home.as_str(), node: &node }.fields();
    for field in fields.iter_mut().filter(|field| field.name == "Meta") {
        field.name = "NodeMeta";
    }
    out.push(b'{');
    write_fields(out, "", &fields, EmptyValues::NullMaps);

    let mut fields = service.fields();
    for field in &mut fields {
        match field.name {
            "Kind" => field.optional = false,
            "Service" => field.name = "Name",
            _ => {}
        }
    }

    // Unlike in other answers, the weights precede the metadata.
    let position = |name: &str| fields.iter().position(|field| field.name == name);
    if let (Some(meta), Some(weights)) = (position("Meta"), position("Weights")) {
        fields[meta..=weights].rotate_right(1);
    }

    write_fields(out, "Service", &fields, EmptyValues::Collections);
    put_indexes(out, record.create_index, record.modify_index);
}

fn check_of(
    out: &mut Vec<u8>,
    view: CatalogView<'_>,
    host: &CatalogHost,
    record: &IndexedRecord<HealthCheck>,
) {
    let shown = shown_check(host, &record.value);
    let node = view.node_name(shown.node);
    check(out, CheckView { node: &node, ..shown }, record, EmptyValues::NullMaps);
}

fn check(
    out: &mut Vec<u8>,
    check: CheckView<'_>,
    record: &IndexedRecord<HealthCheck>,
    empty: EmptyValues,
) {
    out.push(b'{');
    write_fields(out, "", &check.fields(), empty);
    put_indexes(out, record.create_index, record.modify_index);
}

fn rows<T>(rows: &[T], row_len: usize, write: impl Fn(&mut Vec<u8>, &T)) -> Bytes {
    let mut out = Vec::with_capacity(2 + rows.len() * row_len);
    list(&mut out, rows.iter(), write);
    // Release the unused capacity, because the bytes may be cached for a long time.
    out.shrink_to_fit();
    out.into()
}
