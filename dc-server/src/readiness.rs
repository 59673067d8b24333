//! Whether a datacenter can be lost now, and why not. Pure functions.
//!
//! ```text
//! failover report ─┐
//! weights, use ────┼──▶ findings ──▶ yes, no or unknown
//! dependencies ────┤              └─▶ may it be drained?
//! health, primary ─┘
//! ```
//!
//! The load of services is not guessed: a finding states up to which use the remaining instances are
//! enough. Readiness never decides whether lookups fail over.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use state::catalog::fold;
use topology::{Datacenter, drain::PracticeResult};

use crate::{
    failover::explain::{
        AvailableWeights,
        report::{FailoverReport, LookupOutcome},
    },
    mesh::traffic::ServiceTraffic,
    remote_usage::{RemoteUse, UsageReport, UseKind},
};

/// What nobody but the operator can know.
const NOT_CHECKED: [&str; 4] = ["free CPU", "databases", "public DNS", "autoscaling"];

/// The service that the servers register themselves.
const SERVERS: &str = "consul";

/// A drain is refused if a service must use less than this percentage of its capacity, unless its use is
/// known.
const DRAINED_USE_MIN: u8 = 50;

/// Number of names in a finding.
const EXAMPLES: usize = 3;

/// A certificate that expires earlier is reported.
const CERTIFICATE_LIFE_MIN: Duration = Duration::from_secs(3 * 24 * 60 * 60);

api::named_enum! {
    /// What is checked. Operators name these rules to override them.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReadinessRule {
        /// A service has no instances elsewhere, or no policy that leads there.
        Nowhere = "nowhere",
        /// The remaining instances may be overloaded.
        Capacity = "capacity",
        /// Other datacenters use something in this one.
        Dependency = "dependency",
        /// Another datacenter is unreachable, or its mirror is old.
        Unreachable = "unreachable",
        /// Another datacenter is lost, degraded or drained.
        Datacenter = "datacenter",
        /// The datacenter is the primary one.
        Primary = "primary",
        /// A certificate expires soon.
        Certificate = "certificate",
        /// A drain must end.
        Expiry = "expiry",
    }
}

/// What a finding means for the question whether the datacenter can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Readiness {
    No,
    Unknown,
    /// Yes, if the text is true.
    Yes,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    pub answer: Readiness,
    pub rule: ReadinessRule,
    /// A service, a datacenter, or a kind of record.
    pub subject: Text,
    pub text: String,
    /// Names of what is used, for tokens that may read everything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<Text>,
    /// The percentage of its capacity that a service may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub use_max: Option<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ReadinessReport {
    pub datacenter: Datacenter,
    /// Whether the datacenter can be lost now.
    pub ready: Readiness,
    pub findings: Vec<Finding>,
    /// The last practice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub practised: Option<PracticeResult>,
    /// The numbers of services and of failover policies that are new or changed since then.
    pub new_services: usize,
    pub changed_policies: usize,
    pub not_checked: Vec<String>,
    /// When this was calculated, in milliseconds since 1970.
    pub calculated_ms: u64,
    /// The age of the oldest data in milliseconds.
    pub data_age_ms: u64,
}

/// What is known about another datacenter.
#[derive(Debug, Clone)]
pub struct OtherDatacenter {
    pub name: Datacenter,
    /// Why it cannot take over everything, for example because it is lost or drained.
    pub problem: Option<String>,
    /// The age of the local copy of its catalog; `None` if there is none.
    pub data_age: Option<Duration>,
    /// What its callers use in other datacenters.
    pub usage: Result<Arc<UsageReport>, String>,
}

pub struct ReadinessFacts<'a> {
    pub dc: &'a Datacenter,
    /// Where lookups would go without the datacenter.
    pub failover: &'a FailoverReport,
    pub weights: &'a AvailableWeights,
    /// The percentages of their capacity that services use, as their checks report.
    pub measured_use: &'a BTreeMap<Text, u8>,
    /// What proxies send to the services of the datacenter.
    pub traffic: ServiceTraffic,
    /// All other datacenters, including the local one.
    pub others: &'a [OtherDatacenter],
    /// Data that is older does not count.
    pub data_age_max: Duration,
    pub is_primary: bool,
}

/// Returns everything that is to be known before a datacenter is lost, the worst first.
pub fn findings(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let mut findings = services(facts);
    for other in facts.others {
        findings.extend(other_datacenter(facts, other));
    }
    if facts.is_primary {
        findings.push(Finding::new(
            Readiness::Yes,
            ReadinessRule::Primary,
            facts.dc.as_str(),
            "if no configuration entries and global ACLs change: it is the primary datacenter",
        ));
    }
    findings.sort();
    findings
}

/// Returns whether a datacenter can be lost, given all findings.
pub fn verdict(findings: &[Finding]) -> Readiness {
    findings.iter().map(|finding| finding.answer).min().unwrap_or(Readiness::Yes)
}

/// Returns the findings that forbid a drain. Everything in a drained datacenter continues to run, so
/// its other users are not affected.
pub fn objections(facts: &ReadinessFacts<'_>, services: &[String]) -> Vec<Finding> {
    let is_drained = |name: &str| {
        services.is_empty() || services.iter().any(|service| service.eq_ignore_ascii_case(name))
    };
    let mut objections: Vec<Finding> = Vec::new();
    for finding in findings(facts) {
        let forbids = match finding.rule {
            ReadinessRule::Nowhere => is_drained(&finding.subject),
            ReadinessRule::Capacity => {
                let is_low = finding.use_max.is_some_and(|max| max < DRAINED_USE_MIN);
                is_drained(&finding.subject) && (finding.answer == Readiness::No || is_low)
            }
            ReadinessRule::Unreachable | ReadinessRule::Datacenter | ReadinessRule::Primary => true,
            ReadinessRule::Dependency | ReadinessRule::Certificate | ReadinessRule::Expiry => false,
        };
        if forbids {
            objections.push(finding);
        }
    }
    // Without a policy, the lookups of clients in the datacenter stay there.
    for service in &facts.failover.services {
        let stays = service.callers.iter().any(|caller| {
            caller.datacenter == *facts.dc && !caller.policy && !caller.now.is_empty()
        });
        let is_known = objections
            .iter()
            .any(|it| it.rule == ReadinessRule::Nowhere && it.subject == service.service);
        if stays && !is_known && *service.service != *SERVERS && is_drained(&service.service) {
            let text = format!("no failover policy applies to it in {}", facts.dc);
            let rule = ReadinessRule::Nowhere;
            objections.push(Finding::new(Readiness::No, rule, &service.service, &text));
        }
    }
    objections
}

fn services(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for service in facts.failover.services.iter().filter(|it| *it.service != *SERVERS) {
        let name = &service.service;
        let no_weights = BTreeMap::new();
        let weights = facts.weights.get(name).unwrap_or(&no_weights);
        let all: u64 = weights.values().sum();
        let here = weights.get(facts.dc).copied().unwrap_or(0);
        if service.outcome == LookupOutcome::Nowhere {
            let callers = service.callers.iter().filter(|it| it.outcome == LookupOutcome::Nowhere);
            let callers: Vec<&str> = callers.map(|it| it.datacenter.as_str()).collect();
            let text = match (&*callers, all > here) {
                ([], _) => format!("runs only in {}", facts.dc),
                (callers, false) => {
                    format!("runs only in {}, used from {}", facts.dc, callers.join(", "))
                }
                (callers, true) => {
                    format!("no failover policy leads {} elsewhere", callers.join(", "))
                }
            };
            findings.push(Finding::new(Readiness::No, ReadinessRule::Nowhere, name, &text));
            continue;
        }
        if here == 0 || all == here {
            continue;
        }
        let max = ((all - here) * 100 / all) as u8;
        let (answer, text) = match facts.measured_use.get(name) {
            Some(used) if *used > max => {
                (Readiness::No, format!("uses {used} % of its capacity, the rest can take {max} %"))
            }
            Some(used) => (
                Readiness::Yes,
                format!("uses {used} % of its capacity, the rest can take {max} %"),
            ),
            None => (Readiness::Yes, format!("if it uses less than {max} % of its capacity now")),
        };
        let text = match facts.traffic.get(&fold(name)) {
            Some(traffic) => format!(
                "{text}; {} requests per second and {} open connections would move",
                traffic.rate(),
                traffic.open_connections
            ),
            None => text,
        };
        let finding = Finding::new(answer, ReadinessRule::Capacity, name, &text);
        let is_known = facts.measured_use.contains_key(name);
        findings.push(Finding { use_max: (!is_known).then_some(max), ..finding });
    }
    findings
}

fn other_datacenter(facts: &ReadinessFacts<'_>, other: &OtherDatacenter) -> Vec<Finding> {
    let name = other.name.as_str();
    let mut findings = Vec::new();
    if let Some(problem) = &other.problem {
        findings.push(Finding::new(Readiness::No, ReadinessRule::Datacenter, name, problem));
        return findings;
    }
    let (unknown, rule) = (Readiness::Unknown, ReadinessRule::Unreachable);
    match other.data_age {
        Some(age) if age <= facts.data_age_max => {}
        Some(age) => {
            let text = format!("the copy of its catalog is {} s old", age.as_secs());
            findings.push(Finding::new(unknown, rule, name, &text));
        }
        None => findings.push(Finding::new(unknown, rule, name, "there is no copy of its catalog")),
    }
    let usage = match &other.usage {
        Ok(usage) => usage,
        Err(reason) => {
            findings.push(Finding::new(unknown, rule, name, &format!("does not answer: {reason}")));
            return findings;
        }
    };
    if let Some(missing) = facts.failover.unknown.iter().find(|it| it.datacenter == other.name) {
        let text = format!("does not answer: {}", missing.reason);
        findings.push(Finding::new(unknown, rule, name, &text));
        return findings;
    }
    if usage.limited_services > 0 {
        let text = format!(
            "answers lookups of {} services with instances whose checks fail (failover.max_failing)",
            usage.limited_services
        );
        findings.push(Finding::new(Readiness::No, ReadinessRule::Datacenter, name, &text));
    }
    let life = usage.certificate_life_ms.map(Duration::from_millis);
    if let Some(life) = life.filter(|life| *life < CERTIFICATE_LIFE_MIN) {
        let text = format!("a server certificate expires in {} hours", life.as_secs() / 3600);
        findings.push(Finding::new(Readiness::No, ReadinessRule::Certificate, name, &text));
    }
    if let Some(life) = usage.intermediate_life_ms {
        let text = format!("its intermediate of the mesh CA expires in {} hours", life / 3_600_000);
        findings.push(Finding::new(Readiness::No, ReadinessRule::Certificate, name, &text));
    }
    for kind in [UseKind::Service, UseKind::Query, UseKind::Key, UseKind::Lock, UseKind::Session] {
        let is_used = |used: &&RemoteUse| used.dc == *facts.dc && used.kind == kind;
        let names: Vec<&Text> = usage.uses.iter().filter(is_used).map(|used| &used.name).collect();
        if names.is_empty() {
            continue;
        }
        let (one, subject, what) = match kind {
            UseKind::Service => ("service", "services", "looked up"),
            UseKind::Query => ("prepared query", "prepared queries", "executed"),
            UseKind::Key => ("key", "keys", "used"),
            UseKind::Lock => ("lock", "locks", "held"),
            UseKind::Session => ("session", "sessions", "renewed"),
        };
        let (count, dc) = (names.len(), facts.dc);
        let (noun, verb) = if count == 1 { (one, "is") } else { (subject, "are") };
        let text = format!("{count} {noun} in {dc} {verb} {what} from {name}");
        let finding = Finding::new(Readiness::No, ReadinessRule::Dependency, subject, &text);
        let examples = names.into_iter().take(EXAMPLES).cloned().collect();
        findings.push(Finding { examples, ..finding });
    }
    findings
}

impl ReadinessReport {
    /// `calculated_ms` is the present time.
    pub fn new(facts: &ReadinessFacts<'_>, calculated_ms: u64) -> Self {
        let findings = findings(facts);
        let age = facts.others.iter().filter_map(|other| other.data_age).max().unwrap_or_default();
        Self {
            datacenter: facts.dc.clone(),
            ready: verdict(&findings),
            findings,
            practised: None,
            new_services: 0,
            changed_policies: 0,
            not_checked: NOT_CHECKED.map(str::to_owned).to_vec(),
            calculated_ms,
            data_age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

impl Finding {
    pub fn new(answer: Readiness, rule: ReadinessRule, subject: &str, text: &str) -> Self {
        Self {
            answer,
            rule,
            subject: subject.into(),
            text: text.to_owned(),
            examples: Vec::new(),
            use_max: None,
        }
    }
}

#[cfg(test)]
mod tests;
