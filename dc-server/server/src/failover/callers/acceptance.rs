//! Which callers an operator has accepted, such as monitoring and replication.
//!
//! | finding | accepts |
//! | --- | --- |
//! | `caller:db@backup1` | the node `backup1` as a caller of `db`; an address can stand for the node |
//! | `caller:*@10.0.0.7` | this caller of every service |
//! | `caller:db` | all callers of `db`, including unknown ones |

use std::net::IpAddr;

use topology::{
    drain::{
        AcceptedFinding,
        callers::{CallerList, SeenCaller},
    },
    letter_case::is_same_name,
};

use crate::failover::facts::view::FederationView;

const ALL_SERVICES: &str = "*";

/// The subject of a finding of the rule `caller`.
#[derive(Clone, Copy)]
pub(crate) struct CallerPattern<'a> {
    pub(crate) service: &'a str,
    /// A node or an address; `None` for all callers.
    pub(crate) caller: Option<&'a str>,
}

impl<'a> CallerPattern<'a> {
    /// Returns `None` for the findings of other rules.
    pub(crate) fn parse(finding: &'a str) -> Option<Self> {
        let subject = finding.strip_prefix("caller:")?;
        Some(match subject.rsplit_once('@') {
            Some((service, caller)) => Self { service, caller: Some(caller) },
            None => Self { service: subject, caller: None },
        })
    }

    /// Fails if a name is unknown. It is probably misspelled, and would never match.
    pub(crate) fn check(self, view: &FederationView) -> Result<(), String> {
        let Self { service, caller } = self;
        let is_for_all = service == ALL_SERVICES && caller.is_some();
        if !is_for_all && !view.service_names().iter().any(|name| is_same_name(name, service)) {
            return Err(format!(
                "there is no service {service:?}: name caller:SERVICE, caller:SERVICE@NODE or caller:*@NODE"
            ));
        }

        let Some(node) = caller.filter(|caller| caller.parse::<IpAddr>().is_err()) else {
            return Ok(());
        };
        let mut states = view.datacenters().iter().flat_map(|dc| &dc.state);
        if states.any(|state| state.catalog().host(&node.into()).is_some()) {
            Ok(())
        } else {
            Err(format!("there is no node {node:?}: name a node or an IP address after the @"))
        }
    }

    pub(crate) fn covers(self, seen: &SeenCaller) -> bool {
        let is_caller = |caller: &str| match caller.parse::<IpAddr>() {
            Ok(address) => seen.address.parse() == Ok(address),
            Err(_) => !seen.node.is_empty() && is_same_name(caller, &seen.node),
        };
        self.has_service(&seen.service) && self.caller.is_none_or(is_caller)
    }

    fn has_service(self, service: &str) -> bool {
        self.service == ALL_SERVICES || is_same_name(self.service, service)
    }
}

/// Marks the callers that an operator has accepted, either permanently or with the `overrides` of one drain.
pub(crate) fn mark_accepted(
    list: &mut CallerList,
    accepted: &[AcceptedFinding],
    overrides: &[String],
) {
    let findings = accepted.iter().map(|accepted| &accepted.finding).chain(overrides);
    let patterns = Vec::from_iter(findings.filter_map(|finding| CallerPattern::parse(finding)));

    for caller in &mut list.seen {
        caller.accepted = patterns.iter().any(|pattern| pattern.covers(caller));
    }
    for row in &mut list.unknown {
        row.accepted = patterns
            .iter()
            .any(|pattern| pattern.caller.is_none() && pattern.has_service(&row.service));
    }
}
