//! Which findings of readiness forbid a drain. Pure functions.

use topology::Datacenter;

use crate::failover::{
    decision::Reason,
    forecast::report::CallerReport,
    readiness::{
        Finding, Readiness, ReadinessFacts, ReadinessRule, describe_lookups, findings, is_accepted,
    },
    usage::is_internal_service,
};

/// A drain is refused if a service must use less than this percentage of its capacity, unless its use is
/// known.
const DRAINED_USE_MIN: u8 = 50;

/// Returns the findings that forbid a drain. Everything in a drained datacenter continues to run, so
/// its other users are not affected.
pub fn objections(facts: &ReadinessFacts<'_>, services: &[String]) -> Vec<Finding> {
    let is_drained = |name: &str| {
        services.is_empty() || services.iter().any(|service| service.eq_ignore_ascii_case(name))
    };
    let mut objections: Vec<Finding> = Vec::new();
    for mut finding in findings(facts).into_iter().filter(|it| it.accepted.is_none()) {
        let forbids = match finding.rule {
            ReadinessRule::Nowhere => is_drained(&finding.subject),
            ReadinessRule::Capacity => {
                let is_low = finding.use_max.is_some_and(|max| max < DRAINED_USE_MIN);
                is_drained(&finding.subject) && (finding.answer == Readiness::No || is_low)
            }
            ReadinessRule::Unreachable | ReadinessRule::Datacenter | ReadinessRule::Primary => true,
            ReadinessRule::Majority => finding.answer != Readiness::Yes,
            ReadinessRule::Dependency | ReadinessRule::Certificate | ReadinessRule::Expiry => false,
        };
        if finding.rule == ReadinessRule::Primary {
            "is the primary datacenter. Configuration entries and global ACLs cannot change while it is \
             switched off: promote another one first (causeway federation promote)"
                .clone_into(&mut finding.text);
        }
        if forbids {
            objections.push(finding);
        }
    }
    let rule = ReadinessRule::Nowhere;
    for (service, caller) in facts.failover.callers() {
        let is_known = objections.iter().any(|it| it.rule == rule && it.subject == *service);
        let is_exempt = is_internal_service(service)
            || !is_drained(service)
            || is_accepted(&facts.accepted, rule, service).is_some();
        if let Some(reason) = reason_to_stay(facts.dc, caller).filter(|_| !is_known && !is_exempt) {
            let text = format!("{} would stay: {reason}", describe_lookups(caller));
            objections.push(Finding::new(Readiness::No, rule, service, &text));
        }
    }
    objections
}

/// Returns why a drained datacenter would still answer a lookup.
fn reason_to_stay(dc: &Datacenter, caller: &CallerReport) -> Option<Reason> {
    let answers = &caller.answers;
    match &answers.drained {
        Some(it) => it.instances.iter().any(|group| group.datacenter == *dc).then_some(it.reason),
        // Servers of version 0.2 only tell whether there is a policy.
        None => (answers.uses(dc) && !answers.policy).then_some(Reason::NoPolicy),
    }
}
