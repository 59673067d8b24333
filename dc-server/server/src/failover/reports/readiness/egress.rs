//! The rule `egress`: path checks prove nothing for callers that have firewall rules of their own.
//!
//! In Kubernetes, the checks run in the pods of the servers, and network policies apply to single pods. So the controller
//! lists the namespaces with egress policies in the metadata of its node. The answer is unknown until an operator has
//! tested the path from such a namespace, and has accepted the finding.

use std::collections::{BTreeMap, BTreeSet};

use answers::{forecast::CallerReport, readiness::Readiness};
use topology::Datacenter;

use super::{Finding, ReadinessFacts, ReadinessRule};
use crate::failover::facts::view::FederationView;

/// The key in the metadata of a node whose value lists namespaces, separated by commas.
pub(super) const NAMESPACES_META_KEY: &str = "causeway-egress-policies";

/// The namespaces with egress policies in each datacenter.
pub type EgressPolicies = BTreeMap<Datacenter, BTreeSet<String>>;

pub(super) fn policies(view: &FederationView) -> EgressPolicies {
    let mut policies = EgressPolicies::new();
    for dc in view.datacenters() {
        let hosts = dc.state.iter().flat_map(|state| state.catalog().hosts());
        for list in hosts.filter_map(|host| host.node().value.meta.get(NAMESPACES_META_KEY)) {
            let namespaces = list.split_terminator(',').map(str::to_owned);
            policies.entry(dc.name.clone()).or_default().extend(namespaces);
        }
    }
    policies
}

/// Fails unless a finding can have this subject.
pub(super) fn check_subject(subject: &str, policies: &EgressPolicies) -> Result<(), String> {
    let is_listed = |(dc, namespace): (&str, &str)| {
        policies
            .iter()
            .any(|(known, namespaces)| known.as_str() == dc && namespaces.contains(namespace))
    };
    if subject.split_once('/').is_some_and(is_listed) {
        return Ok(());
    }
    Err(format!(
        "no egress policies are listed as {subject:?}: write egress: before the name that `causeway federation ready` shows"
    ))
}

pub(super) fn findings(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (callers, namespaces) in facts.egress_policies {
        let mut lookups = facts.failover.services.iter().flat_map(|service| service.all_lookups());
        if !lookups.any(|lookup| lookup.datacenter == *callers && needs_new_path(facts.dc, lookup))
        {
            continue;
        }

        let text = "network policies may keep these pods from reaching the instances that would take over: \
                    test a connection from one of the pods (`kubectl get networkpolicies -A` lists their namespaces), then accept this finding";
        findings.extend(namespaces.iter().map(|namespace| {
            let subject = format!("{callers}/{namespace}");
            Finding::new(Readiness::Unknown, ReadinessRule::Egress, &subject, text)
        }));
    }
    findings
}

/// Returns whether a lookup would move from `dc` to a datacenter other than that of its callers.
fn needs_new_path(
    dc: &Datacenter,
    CallerReport { datacenter, answers, .. }: &CallerReport,
) -> bool {
    let drained = answers.drained.iter().flat_map(|drained| &drained.instances);
    let mut receivers = answers.then.iter().chain(drained).map(|group| &group.datacenter);
    (answers.uses(dc.as_str()) || answers.has_left(dc))
        && receivers.any(|receiver| receiver != dc && receiver != datacenter)
}
