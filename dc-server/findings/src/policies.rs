//! Findings for policies that name a datacenter which does not exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use answers::report::{StatusReport, UnknownTarget};

use crate::{
    Finding, Step, Topic,
    lookups::NONE_MOVED,
    wording::{distinct, enumerate, first_lines, sentence},
};

/// Where a failover policy is written down. The datacenters do not share prepared queries and default policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner<'a> {
    Resolver,
    Query(&'a str),
    Default(&'a str),
}

impl<'a> Owner<'a> {
    pub(crate) fn of(target: &'a UnknownTarget) -> Self {
        if target.query {
            Self::Query(&target.source)
        } else if target.service.is_empty() {
            Self::Default(&target.source)
        } else {
            Self::Resolver
        }
    }

    /// Says where to make a change, which is the beginning of a sentence.
    pub(crate) fn change(self, change: &str) -> Step {
        match self {
            Self::Resolver => Step::run(
                format!("{change} in a service-resolver, and write it with"),
                "causeway config write FILE",
            ),
            Self::Query(dc) => {
                Step::say(format!("{change} in the prepared query, with PUT /v1/query/ID in {dc}."))
            }
            Self::Default(dc) => Step::say(format!(
                "{change} in the block failover of the configuration of the servers of {dc}."
            )),
        }
    }
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resolver => write!(f, "the service-resolver"),
            Self::Query(dc) => write!(f, "a prepared query in {dc}"),
            Self::Default(dc) => write!(f, "the default policy of {dc}"),
        }
    }
}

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
    let policy = |target: &&UnknownTarget| match &*target.service {
        "" => sentence(&format!("{} names {name}", Owner::of(target))),
        service => sentence(&format!("{} for {service} names {name}", Owner::of(target))),
    };
    let owners = BTreeSet::from_iter(targets.iter().map(|target| Owner::of(target)));
    let mut action = Vec::from_iter(owners.iter().map(|owner| owner.change("Correct the name")));
    action.push(Step::run(
        format!("If {name} is a new datacenter, join it with"),
        "causeway join -wan ADDRESS",
    ));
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
            "Callers whose lookups should go to {name}: they may get nothing when they need it."
        )],
        traffic: vec![NONE_MOVED.to_owned()],
        action,
        ..Finding::default()
    }
}
