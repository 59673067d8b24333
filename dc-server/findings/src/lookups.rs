//! Says where lookups go, and why.

use answers::{
    forecast::{AnsweringInstances, Answers, FailingCheck, Reason, Shortage},
    report::{LookupReport, StatusReport},
};

use crate::{
    facts::Facts,
    wording::{count, first_lines, selection},
};

pub(crate) const NONE_MOVED: &str = "No lookups have moved because of this.";

/// Tells whether lookups have moved, find no instance, or are at risk.
pub fn is_unusual(answers: &Answers) -> bool {
    use Reason::{ChecksIgnored, Drained, TooFewHealthy, Unreachable, Waiting};
    matches!(answers.reason, Unreachable | TooFewHealthy | Waiting | Drained | ChecksIgnored)
        || answers.now.is_empty()
        || !answers.ceilings.is_empty()
        || !answers.unconfirmed.is_empty()
        || answers.pending_return.is_some()
        || answers.overload.is_some()
}

/// Says why the lookups go where they go now.
pub fn explanation(answers: &Answers) -> String {
    let has_details = !answers.ceilings.is_empty() || !answers.unconfirmed.is_empty();
    let general = match answers.reason {
        Reason::NoSubstitute | Reason::NoPolicy | Reason::NoMirror | Reason::ChecksIgnored => {
            Some(answers.reason.to_string())
        }
        _ if has_details => None,
        Reason::WouldOverload => Some("instances are missing".to_owned()),
        reason => Some(reason.to_string()),
    };
    let texts = answers.ceilings.iter().map(|ceiling| match ceiling.reason {
        // The servers say "is drained" from the first step on, which sounds safe to switch off.
        Reason::Drained => format!("{} is in a drain", ceiling.datacenter),
        _ => ceiling.text.clone(),
    });
    let overload = answers.overload.as_ref().map(|overload| overload.text.clone());
    let unconfirmed = answers.unconfirmed.iter().map(|group| group.text.clone());
    Vec::from_iter(texts.chain(general).chain(unconfirmed).chain(overload)).join("; ")
}

/// Returns the datacenter whose unconfirmed instances the callers get, because there are no others.
pub fn last_resort(answers: &Answers) -> Option<&str> {
    let group = answers.unconfirmed.iter().find(|group| group.last_resort)?;
    Some(group.datacenter.as_str())
}

/// Lists who answers, such as "dc1 75 % (6 instances)" and "dc2 25 % (1 instance)".
pub fn answering(groups: &[AnsweringInstances], service: &str) -> Vec<String> {
    let describe = |group: &AnsweringInstances| {
        let other = if *group.service == *service {
            String::new()
        } else {
            format!("{} in ", group.service)
        };
        let share = group.share.filter(|share| *share < 100).map(|share| format!(" {share} %"));
        let instances = count(group.instances, "instance");
        format!("{other}{}{} ({instances})", group.datacenter, share.unwrap_or_default())
    };
    groups.iter().map(describe).collect()
}

/// Says where the lookups go that have moved away from the datacenters.
pub(crate) fn traffic_from(report: &StatusReport, datacenters: &[&str]) -> Vec<String> {
    let has_moved = |lookup: &&LookupReport| {
        let mut ceilings = lookup.caller.answers.ceilings.iter();
        lookup.asked && ceilings.any(|ceiling| datacenters.contains(&ceiling.datacenter.as_str()))
    };
    let moved = Vec::from_iter(report.lookups.iter().filter(has_moved));
    if !moved.is_empty() {
        traffic(&moved)
    } else if report.has_all_lookups() {
        vec![NONE_MOVED.to_owned()]
    } else {
        vec!["Unknown: a datacenter did not respond, or your token hides services.".to_owned()]
    }
}

pub(crate) fn traffic(lookups: &[&LookupReport]) -> Vec<String> {
    first_lines(lookups.iter().map(|lookup| destination(lookup)), "lookup")
}

/// Returns what a service lacks in a datacenter, if any callers see that instances are missing there.
pub(crate) fn shortage<'a>(
    report: &'a StatusReport,
    service: &str,
    dc: &str,
) -> Option<&'a Shortage> {
    let of_service = report.lookups.iter().filter(|lookup| *lookup.service == *service);
    let all = of_service.filter_map(|lookup| lookup.caller.answers.shortage_in(dc));
    // Only the servers beside the instances name their checks.
    all.filter(|shortage| shortage.missing > 0).min_by_key(|shortage| shortage.checks.is_empty())
}

/// Names the checks that do not pass, after a space; nothing if they are unknown.
pub(crate) fn describe_checks(shortage: &Shortage) -> String {
    let describe = |FailingCheck { node, check, maintenance }: &FailingCheck| match maintenance {
        Some(reason) => format!("maintenance mode on {node} (“{reason}”)"),
        None => format!("{check} on {node}"),
    };
    match &*Vec::from_iter(shortage.checks.iter().map(describe)).join(", ") {
        "" => String::new(),
        checks => format!(" Checks that do not pass include {checks}."),
    }
}

fn destination(LookupReport { service, named, places, caller, .. }: &LookupReport) -> String {
    let answers = &caller.answers;
    let lookups =
        format!("Lookups of {service}{} from {}", selection(&answers.lookup), caller.datacenter);
    if !answers.now.is_empty() {
        let targets = answering(&answers.now, service).join(", ");
        let capacity = remaining_capacity(answers)
            .map(|(percent, dc)| format!(" That is {percent} % of the normal capacity of {dc}."));
        format!("{lookups} go to {targets}.{}", capacity.unwrap_or_default())
    } else if let Some(dc) = last_resort(answers) {
        format!("{lookups} get the last known addresses in {dc}, which may be dead.")
    } else if let Some(dc) = named {
        if places.iter().any(|place| place.datacenter == dc.as_str() && place.usable > 0) {
            format!("{lookups} only use {dc}: they fail, or get its last known addresses.")
        } else {
            format!("{lookups} only use {dc}, and find no healthy instance there.")
        }
    } else {
        format!("{lookups} find no healthy instance.")
    }
}

/// Returns the size of the targets that answer as a percentage of the usual target, and its datacenter, if they are smaller.
/// Servers only report an overload that another distribution would avoid, so they report none when a small standby is all that is left.
pub(crate) fn remaining_capacity(answers: &Answers) -> Option<(u64, &str)> {
    let usual = answers.sizes.first().filter(|_| answers.overload.is_none())?;
    let answering = answers.sizes.iter().filter(|size| {
        let mut groups = answers.now.iter();
        groups.any(|group| group.datacenter == size.datacenter && group.service == size.service)
    });
    let healthy: u64 = answering.map(|size| size.healthy).sum();
    (1..usual.normal)
        .contains(&healthy)
        .then(|| ((100 * healthy / usual.normal).max(1), usual.datacenter.as_str()))
}
