//! Removes instances from answers that this agent knows to have failed: those on nodes that have
//! failed or left according to the LAN pool, and those of this node with critical checks.
//!
//! Applies only to lists of instances. Lists of nodes and checks stay unchanged. Monitoring must keep seeing failed instances, so
//! a health lookup over HTTP without `?passing` gets them after the others, with a critical check.
//!
//! If a link fails repeatedly, each side marks the other as failed. DNS would then have no instance left,
//! so this node counts as alive whenever others are removed.

use std::collections::BTreeSet;

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, CheckStatus, InstanceWithChecks, LookupSubject,
        PreparedQueryResult, SERF_HEALTH, Text,
    },
    filter::without_check_status,
    rpc::Answer,
};
use bytes::Bytes;
use imbl::OrdMap;
use primitives::msgpack;
use serde_json::{Value, json};
use topology::{Datacenter, MemberStatus, PoolMember};

use super::{
    CachedRead,
    rows::{self, RowKey},
};
use crate::local::state::NodeState;

/// The ID of the check that marks a known failure in an answer. The catalog has no such check.
const OBSERVED_FAILURE: &str = "causewayObservedFailure";

/// Failed nodes and services known to this agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownFailures {
    /// The local datacenter. Remote nodes may have the same names as local ones.
    home: String,
    /// Names in lower case.
    nodes: BTreeSet<String>,
    /// Name of the local node in lower case.
    me: String,
    /// Numbers of critical checks of this node by service ID.
    critical: OrdMap<Text, u32>,
}

impl KnownFailures {
    pub fn collect(home: &Datacenter, members: &[PoolMember], local: &NodeState) -> Self {
        let local_node = local.node().name.to_lowercase();
        let is_excluded = |member: &&PoolMember| {
            matches!(member.status, MemberStatus::Failed | MemberStatus::Left)
        };
        let names =
            members.iter().filter(is_excluded).map(|it| it.profile.name.as_str().to_lowercase());
        // After a leave, the pool also reports the local node as left.
        let nodes = names.filter(|name| *name != local_node).collect();
        let critical = local.critical_checks().by_service_id.clone();
        Self { home: home.to_string(), nodes, me: local_node, critical }
    }

    /// Returns the same with the current checks of this node. Its cost does not depend on the number
    /// of members and checks.
    pub fn with_checks_of(&self, local: &NodeState) -> Self {
        Self { critical: local.critical_checks().by_service_id.clone(), ..self.clone() }
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.critical.is_empty()
    }

    fn has_row(&self, row: &RowKey<'_>) -> bool {
        row.dc.is_none_or(|dc| dc == self.home) && self.contains(row.node, row.service_id)
    }

    pub(crate) fn contains(&self, node: &str, service: &str) -> bool {
        let node = node.to_lowercase();
        // Critical checks of the node concern all its services.
        let is_critical = || self.critical.contains_key("") || self.critical.contains_key(service);
        self.nodes.contains(&node) || (node == self.me && is_critical())
    }
}

/// Returns an answer without known failures. Bodies that cannot be decoded stay unchanged.
pub fn prune_answer(answer: &Answer, read: &CachedRead, known_failures: &KnownFailures) -> Answer {
    let CachedRead::Catalog(lookup) = read else { return answer.clone() };
    if known_failures.is_empty() {
        return answer.clone();
    }
    let keep = &mut |row: RowKey<'_>| !known_failures.has_row(&row);
    let Some(left) = rows::retain(&answer.body, lookup, keep) else { return answer.clone() };

    let body = if lists_failed_instances(lookup) {
        let has_failed = &mut |row: RowKey<'_>| known_failures.has_row(&row);
        let failed = rows::retain(&answer.body, lookup, has_failed);
        let failed = as_critical(failed.as_ref().unwrap_or(&answer.body));
        failed.and_then(|failed| rows::concat([&left, &failed], AnswerFormat::Json))
    } else {
        without_own_serf_health(&left, &known_failures.me)
    };
    Answer { body: body.unwrap_or(left), ..answer.clone() }
}

/// Adds the instances that only this agent knows to have failed to the answer with their substitutes. The servers have added the
/// other failed instances.
pub fn add_observed_failures(standby: &mut Answer, pruned: &Answer, lookup: &CatalogLookup) {
    if !lists_failed_instances(lookup) {
        return;
    }
    let mut observed: Vec<Value> = serde_json::from_slice(&pruned.body).unwrap_or_default();
    observed.retain(|row| has_check(row, "CheckID", OBSERVED_FAILURE));
    let observed = Value::from(observed).to_string();
    if let Some(body) = rows::concat([&standby.body, observed.as_bytes()], AnswerFormat::Json) {
        standby.body = body;
    }
}

/// Returns whether pruning has left no usable instance in an answer that a failover decision has chosen.
pub fn has_removed_all(answer: &Answer, pruned: &Answer, read: &CachedRead) -> bool {
    let CachedRead::Catalog(lookup) = read else { return false };
    if answer.meta.served.is_empty() || pruned.body.len() == answer.body.len() {
        return false;
    }

    let is_critical = |row: &InstanceWithChecks| {
        row.checks.iter().any(|check| check.status == CheckStatus::Critical)
    };
    let all_critical = match (&lookup.subject, lookup.format) {
        (_, AnswerFormat::Json) => {
            let body: Value = serde_json::from_slice(&pruned.body).unwrap_or_default();
            let rows = body.get("Nodes").unwrap_or(&body).as_array();
            rows.map(|rows| rows.iter().all(|row| has_check(row, "Status", "critical")))
        }
        (LookupSubject::Query(_), AnswerFormat::Records) => {
            let result = msgpack::decode::<PreparedQueryResult>(&pruned.body).ok();
            result.map(|result| result.instances.is_empty())
        }
        (_, AnswerFormat::Records) => {
            let rows = msgpack::decode::<Vec<InstanceWithChecks>>(&pruned.body).ok();
            rows.map(|rows| rows.iter().all(is_critical))
        }
    };
    all_critical == Some(true)
}

/// Only servers evaluate filters, and one that tests the status of checks may exclude failed instances.
fn lists_failed_instances(lookup: &CatalogLookup) -> bool {
    let filter = &*lookup.selection.filter;
    matches!(lookup.subject, LookupSubject::Health { passing: false, .. })
        && lookup.format == AnswerFormat::Json
        && without_check_status(filter) == filter
}

fn has_check(row: &Value, field: &str, value: &str) -> bool {
    row["Checks"].as_array().into_iter().flatten().any(|check| check[field] == value)
}

/// Gives each instance in a JSON list a critical check, unless it has one.
fn as_critical(body: &[u8]) -> Option<Vec<u8>> {
    let mut rows: Vec<Value> = serde_json::from_slice(body).ok()?;
    for row in rows.iter_mut().filter(|row| !has_check(row, "Status", "critical")) {
        let check = json!({
            "Node": row["Node"]["Node"],
            "CheckID": OBSERVED_FAILURE,
            "Name": "Failure observed by the agent",
            "Status": "critical",
            "Output": "The node or a check has failed, and no leader has recorded that yet",
            "ServiceID": row["Service"]["ID"],
            "ServiceName": row["Service"]["Service"],
        });
        row.get_mut("Checks")?.as_array_mut()?.push(check);
    }
    serde_json::to_vec(&rows).ok()
}

/// Returns `None` unless the body is a list of records, as DNS uses it.
fn without_own_serf_health(body: &[u8], me: &str) -> Option<Bytes> {
    let mut rows: Vec<InstanceWithChecks> = msgpack::decode(body).ok()?;
    for row in rows.iter_mut().filter(|row| row.node.name.to_lowercase() == me) {
        row.checks.retain(|check| *check.id != *SERF_HEALTH);
    }
    Some(msgpack::encode(&rows).ok()?.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::catalog::{CatalogNode, HealthCheck};

    use super::*;

    #[test]
    fn the_own_node_is_alive_when_others_are_removed() {
        let row = |node: &str, status| InstanceWithChecks {
            node: Arc::new(CatalogNode { name: node.into(), ..CatalogNode::default() }),
            service: Arc::default(),
            checks: vec![Arc::new(HealthCheck {
                id: SERF_HEALTH.into(),
                status,
                ..Default::default()
            })],
            dc: None,
        };
        let rows = [row("me", CheckStatus::Critical), row("other", CheckStatus::Passing)];
        let nodes = ["other".to_owned()].into();
        let me = "me".to_owned();
        let known = KnownFailures { nodes, me, ..KnownFailures::default() };
        let read = CatalogLookup::records(LookupSubject::Service("web".into())).into();
        let pruned = prune_answer(&Answer::plain(msgpack::encode(&rows).unwrap()), &read, &known);
        let pruned: Vec<InstanceWithChecks> = msgpack::decode(&pruned.body).unwrap();
        assert_eq!(pruned, [InstanceWithChecks { checks: Vec::new(), ..rows[0].clone() }]);
    }
}
