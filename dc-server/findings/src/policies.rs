//! Findings for policies that name a datacenter which does not exist.

use std::collections::{BTreeMap, BTreeSet};

use answers::report::{StatusReport, UnknownTarget};

use crate::{
    Finding, Step, Topic,
    lookups::NONE_MOVED,
    wording::{distinct, enumerate, first_lines},
};

/// Returns one finding for each unknown name.
pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let mut names = BTreeMap::<&str, BTreeSet<&UnknownTarget>>::new();
    for target in &report.unknown_targets {
        names.entry(&target.datacenter).or_default().insert(target);
    }
    // The servers of one datacenter may not have met another one yet.
    names.retain(|name, _| report.status.position(name).is_none());
    names.into_iter().map(|(name, targets)| describe(report, name, &targets)).collect()
}

fn describe(report: &StatusReport, name: &str, targets: &BTreeSet<&UnknownTarget>) -> Finding {
    let policy = |UnknownTarget { service, query, .. }: &&UnknownTarget| match &**service {
        _ if *query => format!("A prepared query for {service} names {name}."),
        "" => format!("The default policy (failover in the servers' configuration) names {name}."),
        _ => format!("The service-resolver of {service} names {name}."),
    };
    let known = Vec::from_iter(report.status.datacenters.iter().map(|dc| &*dc.name));
    let mut evidence = first_lines(targets.iter().map(policy), "use");
    evidence.push(format!("The federation has {}.", enumerate(&known)));

    Finding {
        code: "unknown-datacenter",
        title: format!("A failover policy names {name}, but there is no such datacenter"),
        topic: Topic::Failover,
        services: distinct(targets.iter().map(|it| &*it.service).filter(|name| !name.is_empty())),
        evidence,
        affected: vec![format!(
            "Callers whose lookups should go to {name}: at the next failure, they may get nothing."
        )],
        traffic: vec![NONE_MOVED.to_owned()],
        action: vec![
            Step::run(
                "Correct the name. For a service-resolver, run",
                "causeway config write FILE",
            ),
            Step::run(
                format!("If {name} is a new datacenter, join it with"),
                "causeway join -wan ADDRESS",
            ),
        ],
        ..Finding::default()
    }
}
