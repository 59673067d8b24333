//! Which findings of readiness forbid a drain, at its start and while it runs. Pure functions.
//!
//! A finding is a result of the check whether a datacenter can be lost. A finding that forbids a
//! drain is an *objection*.

use answers::{
    forecast::{CallerReport, Reason},
    readiness::Readiness,
};
use api::catalog::Text;
use topology::{Datacenter, drain::DatacenterDrain, letter_case::is_same_name};

use crate::failover::{
    facts::subject::is_internal_service,
    reports::readiness::{
        Finding, ReadinessFacts, ReadinessRule, describe_lookups, findings, is_accepted,
        names_finding,
    },
};

/// A drain is refused if the load of a service is not measured, and the instances that take over
/// could only carry it at a present use ([`Finding::use_max`]) below this percentage of its
/// capacity. At 50 %, the capacity that moves to a datacenter equals that datacenter's own.
const DRAINED_USE_MIN: u8 = 50;

const FIXED_CALLERS: &str = "the program that registers its instances cannot move their local callers; in Kubernetes, \
     `kubectl events -A --types=Warning` shows the cause and the remedy";

/// Returns the findings that forbid a drain of `services`, or of all services if that list is
/// empty. Lookups that would stay despite the drain are objections, too. Accepted findings never
/// forbid a drain. Neither do findings about certificates or dependencies, because everything in a
/// drained datacenter continues to run. Overridden objections are included: check them with
/// `is_overridden`.
pub fn objections(facts: &ReadinessFacts<'_>, services: &[String]) -> Vec<Finding> {
    let is_drained = |name: &str| {
        services.is_empty() || services.iter().any(|service| is_same_name(service, name))
    };

    let mut objections: Vec<Finding> = Vec::new();
    for mut finding in findings(facts).into_iter().filter(|finding| finding.accepted.is_none()) {
        let forbids = match finding.rule {
            ReadinessRule::Nowhere | ReadinessRule::Unconfirmed | ReadinessRule::Path => {
                is_drained(&finding.subject)
            }
            // Any token can report errors or fill its quota of a table, and that alone must not block a drain.
            ReadinessRule::Errors => {
                is_drained(&finding.subject) && finding.answer == Readiness::No
            }
            ReadinessRule::Overflow => false,
            ReadinessRule::Capacity => {
                let is_low = finding.use_max.is_some_and(|max| max < DRAINED_USE_MIN);
                is_drained(&finding.subject) && (finding.answer != Readiness::Yes || is_low)
            }
            ReadinessRule::Unreachable | ReadinessRule::Datacenter | ReadinessRule::Egress => true,
            // A drain of single services switches no server off.
            ReadinessRule::Primary => services.is_empty(),
            ReadinessRule::Majority => services.is_empty() && finding.answer != Readiness::Yes,
            ReadinessRule::Caller
            | ReadinessRule::Dependency
            | ReadinessRule::Certificate
            | ReadinessRule::Expiry => false,
        };

        if finding.rule == ReadinessRule::Primary {
            "is the primary datacenter. Configuration entries and global ACLs cannot change while it is \
             switched off: promote another datacenter first (causeway federation promote)"
                .clone_into(&mut finding.text);
        }
        if forbids {
            objections.push(finding);
        }
    }

    let rule = ReadinessRule::Nowhere;
    for (service, caller) in facts.failover.callers() {
        let is_known =
            objections.iter().any(|known| known.rule == rule && known.subject == *service);
        let is_exempt = is_internal_service(service)
            || !is_drained(service)
            || is_accepted(&facts.accepted, rule, service).is_some();
        let fixed = caller.answers.fixed_callers.then(|| FIXED_CALLERS.to_owned());
        let reason = reason_to_stay(facts.dc, caller).map(|reason| reason.to_string()).or(fixed);
        if let Some(reason) = reason.filter(|_| !is_known && !is_exempt) {
            let text = format!("{} would stay: {reason}", describe_lookups(caller));
            objections.push(Finding::new(Readiness::No, rule, service, &text));
        }
    }

    objections
}

/// Returns whether one of the operator's `overrides`, each `RULE` or `RULE:SUBJECT`, covers an objection.
pub fn is_overridden(overrides: &[String], Finding { rule, subject, .. }: &Finding) -> bool {
    overrides.iter().any(|name| name == rule.as_str() || names_finding(name, *rule, subject))
}

/// Returns why `dc` would still answer a lookup after its drain; `None` if it would not.
fn reason_to_stay(dc: &Datacenter, caller: &CallerReport) -> Option<Reason> {
    let drained = caller.answers.drained.as_ref()?;
    drained.instances.iter().any(|group| group.datacenter == *dc).then_some(drained.reason)
}

/// Whether a running drain would be refused now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum RuleCheck {
    /// No check has had a clear result yet.
    #[default]
    Unknown,
    Passed,
    /// The drain would be refused, with this objection. After the last step, the coordinator also
    /// reports a shortage of receiving instances this way.
    Refused(String),
}

/// Follows the objections to a drain while it runs. Each request of an operator replaces the watch with a new
/// one.
#[derive(Debug, Default)]
pub struct ObjectionWatch {
    /// The objections of the last check; `None` before the first one.
    last: Option<Vec<Finding>>,
    /// The services that lacked capacity at the first check of this watch, unless a rule had
    /// already paused the drain. An operator's request accepts the present capacity, and so does a
    /// new coordinator, so these findings do not pause the drain.
    accepted: Vec<Text>,
    pub result: RuleCheck,
    /// The text of an objection about failed paths or errors at the instances that take over, if
    /// the last two checks both had it. It makes a practice fail, whereas other objections only
    /// interrupt it.
    pub harm: Option<String>,
}

impl ObjectionWatch {
    /// Updates `result` and `harm` with the objections that a check has `found`; the caller removes
    /// overridden ones first. An objection only counts if the previous check had it too, so that a single
    /// lost answer does not pause the drain. Until then, `result` stays as it is. The first call also fills
    /// `accepted`.
    pub fn update(&mut self, drain: &DatacenterDrain, mut found: Vec<Finding>) {
        let is_capacity = |finding: &Finding| finding.rule == ReadinessRule::Capacity;
        if self.last.is_none() && !drain.paused_by_rule {
            self.accepted.extend(
                found
                    .iter()
                    .filter(|finding| is_capacity(finding))
                    .map(|finding| finding.subject.clone()),
            );
        }
        found.retain(|finding| !(is_capacity(finding) && self.accepted.contains(&finding.subject)));

        let name =
            |finding: &Finding| format!("rule {}: {}: ", finding.rule.as_str(), finding.subject);
        let last = Vec::from_iter(self.last.iter().flatten().map(name));
        let mut repeated = found.iter().filter(|finding| last.contains(&name(finding)));
        let harm = repeated
            .clone()
            .find(|finding| matches!(finding.rule, ReadinessRule::Path | ReadinessRule::Errors));
        self.harm = harm.map(|finding| name(finding) + &finding.text);

        match harm.or(repeated.next()) {
            // Keep the stored text for the same objection. Its figures may change with each check, and each
            // new text would be a write.
            Some(finding) if drain.paused.starts_with(&name(finding)) => {
                self.result = RuleCheck::Refused(drain.paused.clone());
            }
            Some(finding) => self.result = RuleCheck::Refused(name(finding) + &finding.text),
            None if found.is_empty() => self.result = RuleCheck::Passed,
            None => {}
        }

        self.last = Some(found);
    }
}
