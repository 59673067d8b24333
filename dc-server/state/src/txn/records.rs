//! The catalog operations of a transaction: registrations and deregistrations of single records,
//! with a condition.

use api::{
    catalog::{
        CatalogNode, CatalogService, Deregistration, DeregistrationTarget, HealthCheck,
        Registration, Text,
    },
    rpc::{CatalogOp, CatalogRecord, CatalogVerb},
};

use super::{TxnCatalogResult, TxnResult};
use crate::{
    ChangeSet,
    catalog::{Catalog, CatalogHost, IndexedRecord},
};

/// Executes an operation, and adds what it has found to `results`. Fails with a message for the
/// client.
pub(super) fn apply(
    catalog: &mut Catalog,
    index: u64,
    op: CatalogOp,
    results: &mut Vec<TxnResult>,
    touched: &mut ChangeSet,
) -> Result<(), String> {
    let CatalogOp { verb, record, index: cas } = op;
    let found = find(catalog, &record);
    let matches = match (&found, verb) {
        (
            _,
            CatalogVerb::Get | CatalogVerb::GetOrEmpty | CatalogVerb::Set | CatalogVerb::Delete,
        ) => true,
        (None, CatalogVerb::Cas) => cas == 0,
        (None, CatalogVerb::DeleteCas) => false,
        (Some(found), CatalogVerb::Cas | CatalogVerb::DeleteCas) => found.modify_index() == cas,
    };
    if !matches {
        let what = if verb == CatalogVerb::Cas { "set" } else { "delete" };
        return Err(format!("failed to {what} {}, index is stale", name(&record)));
    }
    match verb {
        CatalogVerb::Get => match found {
            Some(found) => results.push(TxnResult::Record(found)),
            None => return Err(format!("{} doesn't exist", name(&record))),
        },
        CatalogVerb::GetOrEmpty => results.extend(found.map(TxnResult::Record)),
        CatalogVerb::Set | CatalogVerb::Cas => {
            set(catalog, index, &record, touched)?;
            results.extend(find(catalog, &record).map(TxnResult::Record));
        }
        CatalogVerb::Delete | CatalogVerb::DeleteCas => {
            catalog.deregister(index, &removal(record), touched);
        }
    }
    Ok(())
}

fn set(
    catalog: &mut Catalog,
    index: u64,
    record: &CatalogRecord,
    touched: &mut ChangeSet,
) -> Result<(), String> {
    let on = |name: &Text| CatalogNode { name: name.clone(), ..CatalogNode::default() };
    let registration = match record.clone() {
        CatalogRecord::Node(node) => Registration { node, ..Registration::default() },
        CatalogRecord::Service(node, service) => {
            let service = Some(service);
            Registration {
                node: on(&node),
                skip_node_update: true,
                service,
                ..Registration::default()
            }
        }
        CatalogRecord::Check(node, check) => {
            let checks = vec![check];
            Registration {
                node: on(&node),
                skip_node_update: true,
                checks,
                ..Registration::default()
            }
        }
    };
    let needs_node = !matches!(record, CatalogRecord::Node(_));
    if needs_node && catalog.host(&registration.node.name).is_none() {
        return Err("Missing node registration".to_owned());
    }
    let registered = catalog.register(index, &registration, touched);
    registered.map_err(|rejection| rejection.sentence.to_string())
}

fn removal(record: CatalogRecord) -> Deregistration {
    let (node, what) = match record {
        CatalogRecord::Node(node) => (node.name, DeregistrationTarget::Node),
        CatalogRecord::Service(node, service) => (node, DeregistrationTarget::Service(service.id)),
        CatalogRecord::Check(node, check) => (node, DeregistrationTarget::Check(check.id)),
    };
    Deregistration { node, target: what }
}

fn find(catalog: &Catalog, record: &CatalogRecord) -> Option<TxnCatalogResult> {
    match record {
        CatalogRecord::Node(CatalogNode { name, id, .. }) => {
            let host = if id.is_empty() { catalog.host(name) } else { catalog.host_by_id(id) };
            host.map(|host| TxnCatalogResult::Node(host.node().clone()))
        }
        CatalogRecord::Service(node, CatalogService { id, .. }) => {
            let instance = catalog.host(node)?.instance(id)?;
            Some(TxnCatalogResult::Service(instance.service().clone()))
        }
        CatalogRecord::Check(node, HealthCheck { id, .. }) => {
            let host = catalog.host(node)?;
            host.check(id).map(|check| check_result(host, check))
        }
    }
}

fn check_result(host: &CatalogHost, check: &IndexedRecord<HealthCheck>) -> TxnCatalogResult {
    let instance = host.instance(&check.value.service_id);
    TxnCatalogResult::Check {
        node: host.node().value.name.clone(),
        tags: instance.map(|it| it.service().value.tags.clone()).unwrap_or_default(),
        check: check.clone(),
    }
}

fn name(record: &CatalogRecord) -> String {
    match record {
        CatalogRecord::Node(node) => format!("node {:?}", node.name),
        CatalogRecord::Service(node, service) => {
            format!("service {:?} on node {node:?}", service.id)
        }
        CatalogRecord::Check(node, check) => format!("check {:?} on node {node:?}", check.id),
    }
}

impl TxnCatalogResult {
    fn modify_index(&self) -> u64 {
        match self {
            TxnCatalogResult::Node(record) => record.modify_index,
            TxnCatalogResult::Service(record) => record.modify_index,
            TxnCatalogResult::Check { check, .. } => check.modify_index,
        }
    }
}
