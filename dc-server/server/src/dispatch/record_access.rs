//! Permissions that depend on stored records.
//!
//! The rules for the catalog are Consul's. To register a service, a token needs permission for it,
//! and for the service that it replaces. Permission for the node is only needed to change the node
//! itself. Everything on a node can be deregistered with permission for the node.
//!
//! Two rules are stricter than in Consul: renaming a node requires permission for the old and the
//! new name, and moving a check to another service requires permission for both services.
//!
//! One is wider: permission for the node is enough to update an existing check of a service, which it
//! could also remove. So an agent can report a failure after the token of the service has expired.

use api::{
    acl::{Access, AclSettings, Authorizer, Permission, Resource},
    catalog::{CatalogNode, Deregistration, DeregistrationTarget, Registration, Text},
    rpc::{
        CatalogOp, CatalogRecord, CatalogVerb, KvOp, KvVerb, RpcError, TxnOp,
        requirement::config_entry_permission,
        session::{KvLock, LockVerb},
    },
};
use state::{
    ReplicatedState, WriteOp,
    catalog::{Catalog, CatalogHost},
    txn::{TxnFailure, TxnOutcome},
};

use crate::{cluster::sessions, context::access::check_key_list, query::query_permission};

/// Checks the permission for a write whose requirement depends on its content or on records.
pub(super) fn check_write(
    authorizer: &Authorizer,
    settings: &AclSettings,
    state: &ReplicatedState,
    op: &WriteOp,
) -> Result<(), RpcError> {
    match op {
        WriteOp::Register(registration) => {
            check_registration(authorizer, settings, state.catalog(), registration)
        }
        WriteOp::Deregister(what) => check_deregistration(authorizer, state.catalog(), what),
        WriteOp::ConfigSet { definition, .. } => {
            let kind = &definition.kind;
            let name = &definition.name;
            authorizer.require(&config_entry_permission(Access::Write, kind, name))?;
            definition.target_services().iter().try_for_each(|service| {
                authorizer.require(&Permission::exact(Resource::Service, Access::Read, service))
            })
        }
        WriteOp::QuerySet { id, definition, .. } => {
            if let Some(definition) = definition {
                let name = definition.name();
                authorizer.require(&Permission::exact(Resource::Query, Access::Write, name))?;
            }
            check_query(authorizer, state, id)
        }
        WriteOp::QueryDelete { id } => check_query(authorizer, state, id),
        WriteOp::SessionDestroy { ids } => sessions::check_destroy(authorizer, state, ids),
        // The operations behind these writes declare their required permission themselves.
        WriteOp::KvSet { .. }
        | WriteOp::KvDelete { .. }
        | WriteOp::KvDeleteTree { .. }
        | WriteOp::KvLock(_)
        | WriteOp::ImportFrom { .. }
        | WriteOp::ImportLocks(_)
        | WriteOp::SessionCreate { .. }
        | WriteOp::SessionCreateWithChecks { .. }
        | WriteOp::ConfigDelete { .. } => Ok(()),
        // Checked by `check_txn`.
        WriteOp::Txn { .. } => Ok(()),
        // Only servers request or write these.
        WriteOp::ReapTombstones { .. }
        | WriteOp::ConfigReplicate(_)
        | WriteOp::SetClusterId { .. }
        | WriteOp::Promote(_)
        | WriteOp::ReportRestored { .. }
        | WriteOp::AclSet { .. }
        | WriteOp::AclDelete { .. }
        | WriteOp::AclReplicate(_)
        | WriteOp::AclBootstrap { .. }
        | WriteOp::EndLockDelays {}
        | WriteOp::SetGossipKeys { .. }
        | WriteOp::SetAutopilot { .. }
        | WriteOp::StageSnapshot { .. }
        | WriteOp::RestoreSnapshot { .. }
        | WriteOp::CancelRestore { .. }
        | WriteOp::Coordinates { .. }
        | WriteOp::MarkNodes { .. }
        | WriteOp::SetSyncFailures { .. }
        | WriteOp::SetFailovers { .. }
        | WriteOp::SetSizes { .. }
        | WriteOp::SetCallerLimits { .. }
        | WriteOp::SetMeshCa { .. }
        | WriteOp::SetReplicated { .. }
        | WriteOp::SetRecordOrigin { .. }
        | WriteOp::AdvanceRebuild { .. }
        | WriteOp::ReportMergedTokens { .. }
        | WriteOp::AcceptMergedTokens {}
        | WriteOp::FenceLocks {}
        | WriteOp::SetDrains { .. } => Ok(()),
    }
}

fn check_query(
    authorizer: &Authorizer,
    state: &ReplicatedState,
    id: &Text,
) -> Result<(), RpcError> {
    match state.queries().get(id) {
        Some(entry) => authorizer.require(&query_permission(Access::Write, entry)),
        None => Ok(()),
    }
}

/// Returns the operations of a transaction that may run, or the answer that denies it. As in Consul,
/// reading a hidden record is no error: its result is left out.
pub(super) fn check_txn(
    authorizer: &Authorizer,
    settings: &AclSettings,
    catalog: &Catalog,
    ops: &[TxnOp],
) -> Result<Vec<TxnOp>, TxnOutcome> {
    let failures = ops.iter().enumerate().filter_map(|(op, checked)| {
        let denied = check_txn_op(authorizer, settings, catalog, checked).err()?;
        Some(TxnFailure { op, what: denied.to_string() })
    });
    let failures: Vec<TxnFailure> = failures.collect();
    if failures.is_empty() {
        Ok(ops.iter().map(|op| without_existence(authorizer, op)).collect())
    } else {
        Err(TxnOutcome { results: Vec::new(), failures })
    }
}

fn check_txn_op(
    authorizer: &Authorizer,
    settings: &AclSettings,
    catalog: &Catalog,
    op: &TxnOp,
) -> Result<(), RpcError> {
    match op {
        TxnOp::Kv(KvOp { verb, key, .. }) => {
            let permission = match verb {
                KvVerb::Get | KvVerb::GetOrEmpty => return Ok(()),
                KvVerb::GetTree => return check_key_list(authorizer, settings, key),
                // The outcome reveals something about the key.
                KvVerb::CheckIndex | KvVerb::CheckNotExists => {
                    Permission::exact(Resource::Key, Access::Read, key)
                }
                KvVerb::DeleteTree => Permission::below(Resource::Key, Access::Write, key),
                KvVerb::Set | KvVerb::Cas | KvVerb::Delete | KvVerb::DeleteCas => {
                    Permission::exact(Resource::Key, Access::Write, key)
                }
            };
            authorizer.require(&permission)
        }
        TxnOp::Lock(KvLock { verb, key, .. }) => {
            let access = match verb {
                LockVerb::Acquire | LockVerb::Release => Access::Write,
                // The outcome reveals something about the key.
                LockVerb::Check => Access::Read,
            };
            authorizer.require(&Permission::exact(Resource::Key, access, key))
        }
        TxnOp::Catalog(op) => {
            let CatalogOp { verb, record, .. } = &**op;
            match verb {
                CatalogVerb::Get | CatalogVerb::GetOrEmpty => Ok(()),
                CatalogVerb::Set | CatalogVerb::Cas => {
                    check_registration(authorizer, settings, catalog, &registration(record))
                }
                CatalogVerb::Delete | CatalogVerb::DeleteCas => {
                    check_deregistration(authorizer, catalog, &deregistration(catalog, record))
                }
            }
        }
    }
}

/// Turns the read of a record that the token may not see into a read that cannot fail. An error
/// would reveal that the record does not exist.
///
/// The log only contains [`CatalogVerb::GetOrEmpty`] if a restricted token may write. Then all servers
/// know ACLs, and this verb.
fn without_existence(authorizer: &Authorizer, op: &TxnOp) -> TxnOp {
    match op {
        TxnOp::Kv(op) if op.verb == KvVerb::Get && !authorizer.may_read(Resource::Key, &op.key) => {
            TxnOp::Kv(KvOp { verb: KvVerb::GetOrEmpty, ..op.clone() })
        }
        TxnOp::Catalog(op)
            if op.verb == CatalogVerb::Get && !may_read_any(authorizer, &op.record) =>
        {
            TxnOp::Catalog(Box::new(CatalogOp { verb: CatalogVerb::GetOrEmpty, ..(**op).clone() }))
        }
        op => op.clone(),
    }
}

/// Tells whether a record is visible, whatever it contains: the ID of a service or check does not
/// tell which service it belongs to.
fn may_read_any(authorizer: &Authorizer, record: &CatalogRecord) -> bool {
    let may_read_all = |resource| authorizer.allows_all(resource, Access::Read);
    match record {
        CatalogRecord::Node(node) if node.id.is_empty() => {
            authorizer.may_read(Resource::Node, &node.name)
        }
        CatalogRecord::Node(_) => may_read_all(Resource::Node),
        CatalogRecord::Service(..) => may_read_all(Resource::Service),
        CatalogRecord::Check(node, _) => {
            may_read_all(Resource::Service) && authorizer.may_read(Resource::Node, node)
        }
    }
}

fn registration(record: &CatalogRecord) -> Registration {
    let on = |name: &Text| CatalogNode { name: name.clone(), ..CatalogNode::default() };
    match record.clone() {
        CatalogRecord::Node(node) => Registration { node, ..Registration::default() },
        CatalogRecord::Service(node, service) => Registration {
            node: on(&node),
            skip_node_update: true,
            service: Some(service),
            ..Registration::default()
        },
        CatalogRecord::Check(node, check) => Registration {
            node: on(&node),
            skip_node_update: true,
            checks: vec![check],
            ..Registration::default()
        },
    }
}

fn deregistration(catalog: &Catalog, record: &CatalogRecord) -> Deregistration {
    let (node, target) = match record.clone() {
        CatalogRecord::Node(node) => {
            let by_id = catalog.host_by_id(&node.id).filter(|_| !node.id.is_empty());
            let name = by_id.map_or(node.name, |host| host.node().value.name.clone());
            (name, DeregistrationTarget::Node)
        }
        CatalogRecord::Service(node, service) => (node, DeregistrationTarget::Service(service.id)),
        CatalogRecord::Check(node, check) => (node, DeregistrationTarget::Check(check.id)),
    };
    Deregistration { node, target }
}

fn check_registration(
    authorizer: &Authorizer,
    settings: &AclSettings,
    catalog: &Catalog,
    registration: &Registration,
) -> Result<(), RpcError> {
    let Registration { node, skip_node_update, service, checks, .. } = registration;
    let host = catalog.host(&node.name);
    if host.is_none_or(|host| !skip_node_update && host.node().value != *node) {
        require_node(authorizer, &node.name)?;
        let renamed = catalog.host_by_id(&node.id).filter(|_| !node.id.is_empty());
        renamed.map_or(Ok(()), |host| require_node(authorizer, &host.node().value.name))?;
    }

    if let Some(service) = service {
        authorizer.require_registration(service, settings)?;
        let replaced = host.and_then(|host| host.instance(&service.id));
        replaced
            .map_or(Ok(()), |it| authorizer.require_registration(&it.service().value, settings))?;
    }

    checks.iter().try_for_each(|check| {
        let replaced = host.and_then(|host| host.check(&check.id));
        let is_update = replaced.is_some_and(|stored| stored.value.service_id == check.service_id);
        if is_update && require_node(authorizer, &node.name).is_ok() {
            return Ok(());
        }

        let belongs_here = |id: &Text| service.as_ref().is_some_and(|service| service.id == *id);
        let owners = [Some(&check.service_id), replaced.map(|stored| &stored.value.service_id)];
        let mut others = owners.into_iter().flatten().filter(|id| !belongs_here(id));
        others.try_for_each(|id| require_owner(authorizer, &node.name, host, id))
    })
}

fn check_deregistration(
    authorizer: &Authorizer,
    catalog: &Catalog,
    Deregistration { node, target }: &Deregistration,
) -> Result<(), RpcError> {
    let by_node = require_node(authorizer, node);
    let host = catalog.host(node);
    match target {
        _ if by_node.is_ok() => Ok(()),
        DeregistrationTarget::Node => by_node,
        DeregistrationTarget::Service(id) => require_owner(authorizer, node, host, id),
        DeregistrationTarget::Check(id) => {
            let check = host.and_then(|host| host.check(id));
            let owner = check.map_or_else(Text::default, |check| check.value.service_id.clone());
            require_owner(authorizer, node, host, &owner)
        }
    }
}

/// Requires permission for the service with this ID; for the node if the ID is empty or unknown.
fn require_owner(
    authorizer: &Authorizer,
    node: &Text,
    host: Option<&CatalogHost>,
    service_id: &Text,
) -> Result<(), RpcError> {
    match host.and_then(|host| host.instance(service_id)) {
        Some(instance) => {
            let name = &instance.service().value.name;
            authorizer.require(&Permission::exact(Resource::Service, Access::Write, name))
        }
        None => require_node(authorizer, node),
    }
}

fn require_node(authorizer: &Authorizer, name: &Text) -> Result<(), RpcError> {
    authorizer.require(&Permission::exact(Resource::Node, Access::Write, name))
}

#[cfg(test)]
mod tests;
