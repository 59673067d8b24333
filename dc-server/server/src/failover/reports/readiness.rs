//! Whether a datacenter can be lost now, and why not. Pure functions.
//!
//! ```text
//! failover report ─┐
//! weights, use ────┼──▶ findings ──▶ yes, no or unknown
//! paths, errors ───┤              │
//! dependencies ────┤              └─▶ may it be drained? (`drain::objections`)
//! health, primary ─┘
//! ```
//!
//! A finding is the result of one rule for one subject, such as a service. An operator can accept a
//! finding, so that it no longer counts against the datacenter. A stretched datacenter has servers
//! in several sites (locations).
//!
//! The load of services is not guessed: a finding states up to which percentage of use the
//! remaining instances are enough. Readiness never decides whether lookups fail over.

pub(crate) mod cache;
mod callers;
mod capacity;
mod egress;
mod experience;
pub(crate) mod hidden_names;
mod majority;
mod overflow;
pub mod requests;
pub mod task;
mod unconfirmed;
mod utilization;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use answers::{
    forecast::{CallerReport, FailoverReport, LookupOutcome, ServiceReport},
    readiness::{self, Readiness},
};
use api::catalog::Text;
use primitives::duration;
use serde::Serialize;
use topology::{
    Datacenter,
    drain::{AcceptedFinding, callers::CallerList},
    letter_case::is_same_name,
};

pub use self::{egress::EgressPolicies, utilization::MeasuredUse};
use super::forecast::AvailableWeights;
use crate::{
    context::stretched::StretchedDatacenter,
    failover::{
        facts::{subject::is_internal_service, view::FederationView},
        usage::{RemoteUse, UsageReport, UseKind, requests::UsageByDatacenter},
    },
    mesh::traffic::ServiceTraffic,
};

/// What Causeway cannot check. Every report lists these topics, so that the operator checks them.
const NOT_CHECKED: [&str; 4] = ["free CPU", "databases", "public DNS", "autoscaling"];

/// Maximum number of names in [`Finding::examples`].
const EXAMPLES: usize = 3;

/// The kinds of things that other datacenters may depend on, each with the words for its finding: singular,
/// plural and verb. The plural is also the subject of the finding.
const DEPENDENCIES: [(UseKind, &str, &str, &str); 5] = [
    (UseKind::Service, "service", "services", "looked up"),
    (UseKind::Query, "prepared query", "prepared queries", "executed"),
    (UseKind::Key, "key", "keys", "used"),
    (UseKind::Lock, "lock", "locks", "held"),
    (UseKind::Session, "session", "sessions", "renewed"),
];

/// A server certificate in a remaining datacenter is a finding if it expires within this time.
const CERTIFICATE_LIFE_MIN: Duration = Duration::from_secs(3 * 24 * 60 * 60);

primitives::named_enum! {
    /// What is checked. Operators name these rules to override them.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReadinessRule {
        /// A service has no instances elsewhere, or no policy that leads there. A drain also uses
        /// this rule for lookups that it would not move.
        Nowhere = "nowhere",
        /// The remaining instances may be overloaded.
        Capacity = "capacity",
        /// Callers cannot connect to instances that would take over.
        Path = "path",
        /// Network policies may keep callers from connecting, and no path check runs in their pods.
        Egress = "egress",
        /// Instances that would take over answer with errors.
        Errors = "errors",
        /// Other datacenters use something in this one.
        Dependency = "dependency",
        /// Another datacenter does not answer, or its mirror is old or missing.
        Unreachable = "unreachable",
        /// Instances that would take over are unconfirmed, or a lease in this datacenter has expired.
        Unconfirmed = "unconfirmed",
        /// Another datacenter is not healthy, is in a drain, or answers with instances whose checks
        /// fail (`failover.max_failing`).
        Datacenter = "datacenter",
        /// The datacenter is the primary one.
        Primary = "primary",
        /// A datacenter with servers in several sites may lose its majority: another one without
        /// the site of this one, or this one without one of its sites.
        Majority = "majority",
        /// A server certificate or the mesh CA intermediate of another datacenter expires soon.
        Certificate = "certificate",
        /// A full table may hide a finding about a service.
        Overflow = "overflow",
        /// A drain has no end, would last too long, or would end before its last step.
        Expiry = "expiry",
        /// A caller still connected to the datacenter at the end of the last practice.
        Caller = "caller",
    }
}

pub type Finding = readiness::Finding<ReadinessRule>;
pub type ReadinessReport = readiness::ReadinessReport<ReadinessRule>;

/// What is known about one of the datacenters that would remain.
#[derive(Debug, Clone)]
pub struct OtherDatacenter {
    pub name: Datacenter,
    /// Why the datacenter cannot take over, for example because it is lost or drained; `None` if it can.
    pub problem: Option<String>,
    /// The age of this server's copy of the datacenter's catalog; `None` if there is no copy. For
    /// the local datacenter, it is the time since the last contact with the leader.
    pub data_age: Option<Duration>,
    /// The datacenter's report on what its callers use in other datacenters and on its own state,
    /// such as its certificates, or why it has not answered.
    pub usage: Result<Arc<UsageReport>, String>,
}

/// Everything that decides whether the datacenter `dc` can be lost.
pub struct ReadinessFacts<'a> {
    pub dc: &'a Datacenter,
    /// Where lookups would go without the datacenter.
    pub failover: &'a FailoverReport,
    pub weights: &'a AvailableWeights,
    pub measured_use: &'a MeasuredUse,
    pub egress_policies: &'a EgressPolicies,
    /// What proxies send to the services of the datacenter.
    pub traffic: ServiceTraffic,
    /// What the callers of each datacenter use and report.
    pub(crate) usage: &'a UsageByDatacenter,
    /// All datacenters but `dc`. The datacenter of this server is among them, unless it is `dc`.
    pub others: &'a [OtherDatacenter],
    /// All datacenters whose servers have sites.
    pub stretched: &'a [StretchedDatacenter],
    /// A copy of a catalog that is older than this makes the answer unknown.
    pub data_age_max: Duration,
    pub is_primary: bool,
    pub accepted: Vec<AcceptedFinding>,
    /// Who still connected to the datacenter at the end of its last practice.
    pub practice_callers: Option<CallerList>,
}

/// Returns all findings about the loss of a datacenter, the worst first. Accepted findings have the answer
/// yes. For a stretched datacenter without services, the findings are only about the loss of single sites.
pub fn findings(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let mut findings = facts.as_stretched().map(majority::without_each_site).unwrap_or_default();
    if !facts.is_about_sites() {
        findings.extend(findings_without_datacenter(facts));
    }
    for finding in &mut findings {
        finding.accepted =
            is_accepted(&facts.accepted, finding.rule, &finding.subject).map(Into::into);
        finding.answer = if finding.accepted.is_some() { Readiness::Yes } else { finding.answer };
    }
    findings.extend(callers::findings(facts));
    findings.sort();
    findings
}

impl ReadinessFacts<'_> {
    /// Returns the sites and voters of the examined datacenter if one of its sites is named after another
    /// datacenter, so that its servers are not lost together. Sites with other names, such as availability
    /// zones, may all be lost at once.
    fn as_stretched(&self) -> Option<&StretchedDatacenter> {
        let own = self.stretched.iter().find(|stretched| stretched.name == *self.dc)?;
        self.others.iter().any(|other| own.sites.contains(&other.name)).then_some(own)
    }

    /// Returns whether only the loss of single sites matters: the examined datacenter is stretched
    /// and has no services. Instances have no site, so the instances of a datacenter may all be
    /// lost together, wherever its servers stand.
    fn is_about_sites(&self) -> bool {
        // Instances with an expired lease have no weights.
        let mut services = self.failover.services.iter();
        self.as_stretched().is_some()
            && !self.has_services(self.dc)
            && services.all(|service| service.expired_lease(self.dc).is_none())
    }

    fn has_services(&self, dc: &Datacenter) -> bool {
        let mut services = self.weights.iter().filter(|(name, _)| !is_internal_service(name));
        services.any(|(_, places)| places.contains_key(dc))
    }
}

fn findings_without_datacenter(facts: &ReadinessFacts<'_>) -> Vec<Finding> {
    let datacenters: BTreeSet<_> =
        facts.others.iter().map(|other| &other.name).chain([facts.dc]).collect();
    let majority = |stretched: &StretchedDatacenter| {
        let has_services = facts.has_services(&stretched.name);
        majority::without_datacenter(stretched, has_services, facts.dc, &datacenters)
    };
    let mut findings: Vec<Finding> = facts.stretched.iter().filter_map(majority).collect();

    for service in
        facts.failover.services.iter().filter(|report| !is_internal_service(&report.service))
    {
        let mut lost = lost_lookups(facts, service);
        let capacity = lost.is_empty().then(|| capacity::finding(facts, service)).flatten();
        // With unconfirmed instances, it is not known whether the lookups would fail, so that finding replaces the others.
        if let Some(finding) = unconfirmed::finding(facts, service, !lost.is_empty()) {
            lost = vec![finding];
        } else {
            lost.extend(unconfirmed::expired_lease(facts, service));
        }
        findings
            .extend(lost.into_iter().chain(capacity).chain(experience::findings(facts, service)));
    }

    for other in facts.others {
        findings.extend(other_datacenter(facts, other));
    }
    findings.extend(overflow::findings(facts));
    findings.extend(egress::findings(facts));

    if facts.failover.no_mirror.contains(facts.dc) {
        let text = "is lost, and there is no copy of its catalog: services that only ran there are not listed";
        findings.push(Finding::new(
            Readiness::Unknown,
            ReadinessRule::Unreachable,
            facts.dc.as_str(),
            text,
        ));
    }
    if facts.is_primary {
        findings.push(Finding::new(
            Readiness::Yes,
            ReadinessRule::Primary,
            facts.dc.as_str(),
            "if no configuration entries and global ACLs change: it is the primary datacenter",
        ));
    }
    findings
}

/// Returns whether `name`, in the form `RULE:SUBJECT`, refers to the finding with this rule and subject.
pub fn names_finding(name: &str, rule: ReadinessRule, subject: &str) -> bool {
    let parts = name.split_once(':');
    parts.is_some_and(|(of, about)| of == rule.as_str() && is_same_name(about, subject))
}

/// Fails if a name of the form `RULE:SUBJECT` has an unknown rule, service, namespace or kind of dependency. Such a name
/// is probably misspelled, and would never match a finding.
pub fn check_subject(name: &str, view: &FederationView) -> Result<(), String> {
    let (rule, Some(subject)) = parse_finding(name)? else { return Ok(()) };
    let kinds = DEPENDENCIES.map(|(_, _, subject, _)| subject);
    let is_named = |name: &str| is_same_name(name, subject);
    match rule {
        ReadinessRule::Dependency if !kinds.into_iter().any(is_named) => {
            Err(format!("there is no dependency {subject:?}; available: {}", kinds.join(", ")))
        }
        ReadinessRule::Egress => egress::check_subject(subject, &egress::policies(view)),
        _ if rule.is_about_service()
            && !view.service_names().iter().any(|service| is_named(service)) =>
        {
            Err(format!("there is no service {subject:?}"))
        }
        _ => Ok(()),
    }
}

/// Returns the reason that an operator gave for accepting the finding with this rule and subject;
/// `None` if the finding is not accepted.
pub fn is_accepted<'a>(
    accepted: &'a [AcceptedFinding],
    rule: ReadinessRule,
    subject: &str,
) -> Option<&'a str> {
    accepted
        .iter()
        .find(|entry| names_finding(&entry.finding, rule, subject))
        .map(|entry| &*entry.reason)
}

/// Parses `RULE` or `RULE:SUBJECT`. A missing or empty subject is `None`. Fails for an unknown
/// rule.
pub fn parse_finding(name: &str) -> Result<(ReadinessRule, Option<&str>), String> {
    let (rule, subject) =
        name.split_once(':').map_or((name, None), |(rule, subject)| (rule, Some(subject)));
    let rules = || ReadinessRule::ALL.map(ReadinessRule::as_str).join(", ");
    let unknown = || format!("there is no rule {rule:?}; rules: {}", rules());
    Ok((
        ReadinessRule::from_name(rule).ok_or_else(unknown)?,
        subject.filter(|subject| !subject.is_empty()),
    ))
}

/// Returns whether a datacenter can be lost: the worst answer among the findings, or yes if there
/// are none.
pub fn verdict(findings: &[Finding]) -> Readiness {
    findings.iter().map(|finding| finding.answer).min().unwrap_or(Readiness::Yes)
}

pub(crate) fn describe_lookups(CallerReport { datacenter, answers, .. }: &CallerReport) -> String {
    match &*answers.lookup {
        "" => format!("lookups from {datacenter}"),
        lookup => format!("lookups from {datacenter} ({lookup})"),
    }
}

/// Returns the findings for a service that only runs in the examined datacenter, or whose lookups have
/// instances now and would have none without it.
fn lost_lookups(facts: &ReadinessFacts<'_>, service: &ServiceReport) -> Vec<Finding> {
    let dc = facts.dc;
    let name = &service.service;
    let would_fail = |caller: &&CallerReport| {
        caller.outcome == LookupOutcome::Nowhere && caller.answers.would_fail()
    };
    let callers = service.callers.iter().filter(would_fail);
    let callers: Vec<&str> = callers.map(|caller| caller.datacenter.as_str()).collect();

    let places = || facts.weights.get(name).into_iter().flat_map(BTreeMap::keys);
    let is_only_here = places().any(|place| place == dc)
        && places().all(|place| facts.failover.lost.contains(place));

    let texts = match (callers.join(", ").as_str(), is_only_here) {
        ("", true) if service.outcome == LookupOutcome::Nowhere => {
            vec![format!("runs only in {dc}")]
        }
        ("", _) => {
            let lookups = service.lookups.iter().filter(would_fail).map(describe_lookups);
            lookups.map(|lookups| format!("{lookups} only find instances in {dc}")).collect()
        }
        (callers, true) => vec![format!("runs only in {dc}, serves lookups in {callers}")],
        (callers, false) => {
            vec![format!("no failover policy leads {callers} to healthy instances")]
        }
    };
    texts
        .iter()
        .map(|text| Finding::new(Readiness::No, ReadinessRule::Nowhere, name, text))
        .collect()
}

/// Returns the findings about a datacenter that would remain: whether it can take over, whether its
/// certificates expire soon, and what its callers use in the examined datacenter. If it has a `problem` or
/// does not answer, the remaining checks are skipped.
fn other_datacenter(facts: &ReadinessFacts<'_>, other: &OtherDatacenter) -> Vec<Finding> {
    let name = other.name.as_str();
    let mut findings = Vec::new();
    if let Some(problem) = &other.problem {
        findings.push(Finding::new(Readiness::No, ReadinessRule::Datacenter, name, problem));
        return findings;
    }

    let unknown = Readiness::Unknown;
    let rule = ReadinessRule::Unreachable;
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
    if let Some(missing) =
        facts.failover.unknown.iter().find(|missing| missing.datacenter == other.name)
    {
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
        let certificate = usage.expiring_authority.as_deref().unwrap_or("a server certificate");
        let text = format!("{certificate} {}", describe_expiry(life));
        findings.push(Finding::new(Readiness::No, ReadinessRule::Certificate, name, &text));
    }
    if let Some(life) = usage.intermediate_life_ms {
        let text = format!(
            "its intermediate of the mesh CA {}",
            describe_expiry(Duration::from_millis(life))
        );
        findings.push(Finding::new(Readiness::No, ReadinessRule::Certificate, name, &text));
    }

    findings.extend(dependencies(facts, name, usage));
    findings
}

fn describe_expiry(life: Duration) -> String {
    if life.is_zero() {
        "has expired".to_owned()
    } else {
        format!("expires in {} hours", life.as_secs() / 3600)
    }
}

/// Returns the findings about what the callers in the datacenter `name` use in the examined one.
fn dependencies(facts: &ReadinessFacts<'_>, name: &str, usage: &UsageReport) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (kind, one, subject, what) in DEPENDENCIES {
        let is_used = |used: &&RemoteUse| used.dc == *facts.dc && used.kind == kind;
        let names: Vec<&Text> = usage.uses.iter().filter(is_used).map(|used| &used.name).collect();
        if names.is_empty() {
            if usage.dropped_uses.contains(&(facts.dc.clone(), kind)) {
                let text = format!(
                    "{name} has used more {subject} in {} than its servers can remember",
                    facts.dc
                );
                findings.push(Finding::new(
                    Readiness::Unknown,
                    ReadinessRule::Dependency,
                    subject,
                    &text,
                ));
            }
            continue;
        }

        let count = names.len();
        let dc = facts.dc;
        let (noun, verb) = if count == 1 { (one, "is") } else { (subject, "are") };
        let text = format!("{count} {noun} in {dc} {verb} {what} from {name}");
        let finding = Finding::new(Readiness::No, ReadinessRule::Dependency, subject, &text);
        // Session IDs are not listed, because a client with the ID can use the session.
        let examples =
            names.into_iter().filter(|name| kind != UseKind::Session && !name.is_empty());
        let examples = examples.take(EXAMPLES).cloned().collect();
        findings.push(Finding { examples, ..finding });
    }
    findings
}

impl ReadinessRule {
    pub fn is_about_service(self) -> bool {
        match self {
            Self::Nowhere
            | Self::Unconfirmed
            | Self::Capacity
            | Self::Path
            | Self::Errors
            | Self::Overflow
            | Self::Caller => true,
            Self::Dependency
            | Self::Egress
            | Self::Unreachable
            | Self::Datacenter
            | Self::Primary
            | Self::Majority
            | Self::Certificate
            | Self::Expiry => false,
        }
    }
}

/// Evaluates the facts. `calculated_ms` is the present time, in milliseconds since 1970. The caller adds
/// the state of the datacenter and its last practice.
pub fn evaluate(facts: &ReadinessFacts<'_>, calculated_ms: u64) -> ReadinessReport {
    let findings = findings(facts);
    let age = facts.others.iter().filter_map(|other| other.data_age).max().unwrap_or_default();
    ReadinessReport {
        datacenter: facts.dc.clone(),
        ready: verdict(&findings),
        findings,
        state: None,
        stretched: facts.is_about_sites(),
        practised: None,
        new_services: 0,
        changed_policies: 0,
        not_checked: [
            NOT_CHECKED.map(str::to_owned).to_vec(),
            experience::untested_paths(facts),
            experience::unreported_errors(facts),
            vec![callers::not_checked(facts)],
        ]
        .concat(),
        calculated_ms,
        data_age_ms: duration::millis(age),
    }
}

#[cfg(test)]
mod tests;
