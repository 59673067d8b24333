//! Computes the requests that make the catalog match the local node, as pure functions.
//!
//! [`compare`] finds all records that differ from the catalog, which also finds changes made by
//! others. [`plan`] creates requests for the records that are not synced. [`mark_synced`] marks
//! records as synced after a successful request, unless they have changed again.
//!
//! Each service and check is registered with the token that a client gave for it. Such a token may
//! not permit to update the node, which is then registered first, with the token of the agent.
//! If the servers reject that token later, the agent reports the results of the checks with its own.
//! Otherwise a failed instance would stay in lookups. Nor may such a token replace the record of another
//! service that has the same ID, so the agent removes that record.
//!
//! While no request succeeds, [`unreported_failures`] says which instances the catalog shows as better than they are.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use api::{
    acl::Secret,
    catalog::{
        CONSUL_SERVICE, CatalogNode, CatalogService, CheckStatus, Deregistration,
        DeregistrationTarget, HealthCheck, NodeServices, Registration, SERF_HEALTH, Text,
        UnreportedFailures, fold,
    },
    definition::Probe,
    rpc::{Operation, RecordWrite},
};

use super::{
    rejected::ChangeSubject,
    state::{DefinitionSource, LocalCheck, LocalService, NodeState, cancel_removal},
};
use crate::tokens::TokenValues;

/// When a change is sent. Changes of one stage are independent of each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SyncStage {
    /// A registration may need the ID of the removed record.
    Removal,
    First,
    /// The change cannot contain the node, because its token may not permit that.
    AfterNode,
    /// Checks with another token than their service.
    AfterService,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogChange {
    /// The request to send.
    pub operation: Operation,
    /// The token to send it with.
    pub token: Secret,
    pub stage: SyncStage,
    pub subject: ChangeSubject,
}

impl CatalogChange {
    /// Returns `None` for a removal.
    fn registration(&self) -> Option<&Registration> {
        match &self.operation {
            Operation::Write(RecordWrite::Register(registration)) => Some(registration),
            _ => None,
        }
    }
}

/// Compares the local state with the catalog. `known` is the node with its services in the catalog,
/// `checks` are its checks.
pub fn compare(state: &mut NodeState, known: Option<&NodeServices>, checks: &[HealthCheck]) {
    state.node_in_sync = known.is_some_and(|known| {
        CatalogNode { sync_failure: None, ..CatalogNode::clone(&known.node) } == state.node
    });
    // A token that may not read the node gets the same answer as for a node that does not exist.
    if let Some(known) = known {
        state.reported.retain(|id, _| state.services.contains_key(id));
        state.reported.extend(known.services.iter().map(|it| (it.id.clone(), endpoint(it))));
    }

    let services: HashMap<&Text, &CatalogService> =
        known.into_iter().flat_map(|known| &known.services).map(|it| (&it.id, &**it)).collect();
    state.unsynced_services.clear();
    for (id, entry) in &mut state.services {
        let known = services.get(id);
        if let Some(known) = known.filter(|_| entry.service.enable_tag_override) {
            entry.service.tags.clone_from(&known.tags);
        }
        if known.is_none_or(|known| **known != entry.service) {
            state.unsynced_services.insert(id.clone());
        }
    }
    let is_unknown = |known: &&CatalogService| {
        let local = state.service_ignoring_case(&known.id);
        *known.id != *CONSUL_SERVICE
            && local.is_none_or(|local| !local.service.represented().eq(known.represented()))
    };
    state.removed_services =
        services.into_values().filter(is_unknown).map(|it| it.id.clone()).collect();
    compare_checks(state, checks);
}

fn compare_checks(state: &mut NodeState, known: &[HealthCheck]) {
    let known: HashMap<&Text, &HealthCheck> = known.iter().map(|it| (&it.id, it)).collect();
    let delayed = !state.output_delay.is_zero();
    for id in state.checks.ids() {
        // The catalog removes the checks of a service with it.
        let known = known.get(&id).filter(|it| !state.removed_services.contains(&it.service_id));
        state.checks.update(&id, |entry| {
            entry.in_sync = known.is_some_and(|known| checks_match(known, &entry.check, delayed));
            entry.reported_use = known.map(|known| known.utilization()).unwrap_or_default();
        });
    }
    let is_unknown = |check: &&HealthCheck| {
        let local = state.check_ignoring_case(&check.id);
        *check.id != *SERF_HEALTH
            && local.is_none_or(|it| fold(&it.check.service_id) != fold(&check.service_id))
            && !state.removed_services.contains(&check.service_id)
    };
    state.removed_checks = known.into_values().filter(is_unknown).map(|it| it.id.clone()).collect();
}

/// Returns the required requests, ordered by record.
pub fn plan(state: &NodeState, tokens: &TokenValues) -> Vec<CatalogChange> {
    let mut changes = removals(state, tokens);
    let unsynced: BTreeSet<&Text> =
        state.unsynced_services.iter().chain(state.checks.unsynced_services()).collect();
    for entry in unsynced.into_iter().filter_map(|id| state.service(id)) {
        let of_service = service_changes(state, tokens, entry);
        if !state.unsynced_services.contains(&entry.service.id) {
            changes.extend(rejected_results(state, tokens, &of_service));
        }
        changes.extend(of_service);
    }
    changes.extend(node_changes(state, tokens, &changes));
    changes
}

/// Returns the requests for a service and its checks.
fn service_changes(
    state: &NodeState,
    tokens: &TokenValues,
    entry: &LocalService,
) -> Vec<CatalogChange> {
    let id = &entry.service.id;
    let own = effective_token(&entry.token, entry.source, tokens);
    let in_sync = !state.unsynced_services.contains(id);
    let mut pending = pending_checks(state, tokens, id);
    if !in_sync {
        pending.entry(own).or_default();
    }
    let change = |(token, checks): (&Secret, Vec<HealthCheck>)| {
        let has_service = !in_sync && token == own;
        let service = has_service.then(|| entry.service.clone());
        // Without tokens, one request is enough for both.
        let node = if token.is_empty() && tokens.for_agent().is_empty() {
            NodePart::Included
        } else {
            NodePart::Separate
        };
        let subject =
            if token == own { ChangeSubject::Service(id.clone()) } else { check_subject(&checks) };
        let mut change = registration(state, node, (token, subject), service, checks);
        if !in_sync && !has_service {
            change.stage = SyncStage::AfterService;
        }
        change
    };
    pending.into_iter().map(change).collect()
}

/// Repeats the checks of rejected requests with the token of the agent. Each has a request of its own,
/// because that token may only update the checks that the catalog has.
fn rejected_results(
    state: &NodeState,
    tokens: &TokenValues,
    changes: &[CatalogChange],
) -> Vec<CatalogChange> {
    let token = tokens.for_agent();
    let rejected = changes.iter().filter(|it| it.token != *token && state.rejected.contains(it));
    let change = |check: &HealthCheck| {
        let subject = ChangeSubject::CheckResult(check.id.clone());
        registration(state, NodePart::Separate, (token, subject), None, vec![check.clone()])
    };
    rejected.filter_map(CatalogChange::registration).flat_map(|it| &it.checks).map(change).collect()
}

/// Returns the requests for the node and its own checks, in addition to those for services.
fn node_changes(
    state: &NodeState,
    tokens: &TokenValues,
    of_services: &[CatalogChange],
) -> Vec<CatalogChange> {
    let mut pending = pending_checks(state, tokens, "");
    let is_included =
        of_services.iter().filter_map(CatalogChange::registration).any(|it| !it.skip_node_update);
    if !state.node_in_sync && !is_included {
        pending.entry(tokens.for_agent()).or_default();
    }
    let change = |(token, checks): (&Secret, Vec<HealthCheck>)| {
        let (node, subject) = if token == tokens.for_agent() {
            (NodePart::Included, ChangeSubject::Node)
        } else {
            (NodePart::Separate, check_subject(&checks))
        };
        registration(state, node, (token, subject), None, checks)
    };
    pending.into_iter().map(change).collect()
}

/// Returns the requests that remove records. As in Consul, they always have the token of the agent:
/// that of a removed service may not exist any more.
fn removals(state: &NodeState, tokens: &TokenValues) -> Vec<CatalogChange> {
    let removal = |subject, target| {
        let deregistration = Deregistration { node: state.node.name.clone(), target };
        let operation = Operation::Write(RecordWrite::Deregister(deregistration));
        let token = tokens.for_agent().clone();
        CatalogChange { operation, token, stage: SyncStage::Removal, subject }
    };
    let services = state.removed_services.iter().map(|id| {
        let target = DeregistrationTarget::Service(id.clone());
        removal(ChangeSubject::RemovedService(id.clone()), target)
    });
    let checks = state.removed_checks.iter().map(|id| {
        removal(ChangeSubject::RemovedCheck(id.clone()), DeregistrationTarget::Check(id.clone()))
    });
    services.chain(checks).collect()
}

/// Returns the checks of a service, or of the node, that the catalog does not match, by token.
fn pending_checks<'a>(
    state: &'a NodeState,
    tokens: &'a TokenValues,
    owner: &str,
) -> BTreeMap<&'a Secret, Vec<HealthCheck>> {
    let mut pending: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for entry in state.checks.unsynced_of(owner) {
        let token = effective_token(&entry.definition.token, entry.source, tokens);
        pending.entry(token).or_default().push(entry.check.clone());
    }
    pending
}

fn effective_token<'a>(
    own: &'a Secret,
    source: DefinitionSource,
    tokens: &'a TokenValues,
) -> &'a Secret {
    match source {
        _ if !own.is_empty() => own,
        DefinitionSource::File => tokens.for_files(),
        DefinitionSource::Api => &tokens.default,
    }
}

fn check_subject(checks: &[HealthCheck]) -> ChangeSubject {
    ChangeSubject::Check(checks.first().map(|check| check.id.clone()).unwrap_or_default())
}

/// Marks the records of a successful request as synced.
pub fn mark_synced(state: &mut NodeState, change: &CatalogChange) {
    match &change.subject {
        ChangeSubject::RemovedService(id) => {
            state.removed_services.remove(id);
            state.reported.remove(id);
        }
        ChangeSubject::RemovedCheck(id) => {
            state.removed_checks.remove(id);
        }
        ChangeSubject::Node
        | ChangeSubject::Service(_)
        | ChangeSubject::Check(_)
        | ChangeSubject::CheckResult(_) => {}
    }

    let Some(confirmed) = change.registration() else { return };
    state.node_in_sync |= !confirmed.skip_node_update && confirmed.node == state.node;
    state.reported.extend(confirmed.service.iter().map(|it| (it.id.clone(), endpoint(it))));
    if let Some(service) = &confirmed.service
        && state.service(&service.id).is_some_and(|entry| entry.service == *service)
    {
        state.unsynced_services.remove(&service.id);
        cancel_removal(&mut state.removed_services, &service.id);
    }
    for check in &confirmed.checks {
        state.checks.update(&check.id, |entry| {
            entry.in_sync |= entry.check == *check;
            entry.reported_use = check.utilization();
        });
        if state.check(&check.id).is_some_and(|it| it.check.service_id == check.service_id) {
            cancel_removal(&mut state.removed_checks, &check.id);
        }
    }
}

/// Assumes that the catalog has the services with which the agent starts. The agent may never get to read it.
pub fn assume_reported(state: &mut NodeState) {
    let services = state.services.iter();
    state.reported = services.map(|(id, entry)| (id.clone(), endpoint(&entry.service))).collect();
}

/// Returns the instances that have failed, have been removed or have moved to another address, without the catalog knowing.
pub fn unreported_failures(state: &NodeState) -> UnreportedFailures {
    let has_failed = |owner: &str| state.checks.unsynced_of(owner).any(is_seen_failure);
    if has_failed("") {
        return UnreportedFailures::All;
    }

    let is_affected = |(id, reported): &(&Text, &(Text, u16))| {
        has_failed(id) || state.service(id).is_none_or(|it| endpoint(&it.service) != **reported)
    };
    let affected = state.reported.iter().filter(is_affected);
    UnreportedFailures::Instances(affected.map(|(id, _)| id.clone()).collect())
}

/// A check is also critical until its first result, which says nothing about the instance.
fn is_seen_failure(entry: &LocalCheck) -> bool {
    entry.check.status == CheckStatus::Critical
        && (entry.has_result() || entry.definition.probe == Probe::Maintenance)
}

fn endpoint(service: &CatalogService) -> (Text, u16) {
    (service.address.clone(), service.port)
}

/// Whether a registration updates the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodePart {
    Included,
    /// Another registration updates it.
    Separate,
}

fn registration(
    state: &NodeState,
    node: NodePart,
    (token, subject): (&Secret, ChangeSubject),
    service: Option<CatalogService>,
    checks: Vec<HealthCheck>,
) -> CatalogChange {
    let updates_node = !state.node_in_sync && node == NodePart::Included;
    let has_failed = |check: &HealthCheck| {
        check.status == CheckStatus::Critical
            && state.check(&check.id).is_some_and(|local| local.has_started)
    };
    let has_started = service.is_some() && checks.iter().any(has_failed);
    let node = state.node.clone();
    let registration =
        Registration { node, skip_node_update: !updates_node, service, checks, has_started };
    CatalogChange {
        operation: Operation::Write(RecordWrite::Register(Arc::new(registration))),
        token: token.clone(),
        stage: if state.node_in_sync || updates_node {
            SyncStage::First
        } else {
            SyncStage::AfterNode
        },
        subject,
    }
}

/// Compares a check with its catalog record. Ignores the output if its sync may be delayed, except for a new utilization.
fn checks_match(known: &HealthCheck, local: &HealthCheck, output_may_be_late: bool) -> bool {
    let known = HealthCheck { definition: local.definition.clone(), ..known.clone() };
    if output_may_be_late && !known.utilization().differs_from(local.utilization()) {
        HealthCheck { output: local.output.clone(), ..known } == *local
    } else {
        known == *local
    }
}

#[cfg(test)]
mod tests;
