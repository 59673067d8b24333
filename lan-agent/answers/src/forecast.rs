//! `/v1/federation/failover`: where the lookups of each service go now, and where they would go if some datacenters
//! were lost or drained.
//!
//! Each datacenter computes the [`Answers`] for its own callers, and sends them to the server that combines them.

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use topology::{Datacenter, letter_case::is_same_name};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Forecast"))]
#[serde(default, rename_all = "PascalCase")]
pub struct FailoverReport {
    /// Datacenters that are lost, or assumed to be.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub lost: Vec<Datacenter>,
    /// Services that callers look up, or that only exist in the lost datacenters, by name.
    pub services: Vec<ServiceReport>,
    /// Services that some callers would not find.
    pub nowhere: Vec<Text>,
    /// Services with at least one overloaded instance.
    pub overloaded: Vec<Text>,
    /// Datacenters whose forecast is missing.
    pub unknown: Vec<UnreachableDatacenter>,
    /// Lost datacenters whose last known services the answering server lacks. Services that only ran there are missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub no_mirror: Vec<Datacenter>,
    /// Datacenters whose servers have no majority without the sites of the lost ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub no_majority: Vec<Datacenter>,
    /// Datacenters that are assumed to be lost and have not answered, although they are not lost.
    #[serde(skip)]
    pub silent: Vec<Datacenter>,
    /// Datacenters that are lost now. If they are only disconnected, they still answer their own callers.
    #[serde(skip)]
    pub disconnected: Vec<Datacenter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "MissingForecast"))]
#[serde(rename_all = "PascalCase")]
pub struct UnreachableDatacenter {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(default)]
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ServiceForecast"))]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceReport {
    pub service: Text,
    /// The worst outcome for any caller.
    pub outcome: LookupOutcome,
    /// Load of the busiest instance, relative to the present maximum, if each datacenter sends the same number of
    /// requests. Absent if it cannot be computed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<f64>,
    /// The datacenters with callers of the service. Empty if it only exists in lost datacenters and no policy leads
    /// there.
    pub callers: Vec<CallerReport>,
    /// Lookups in use for which the forecast of the whole service does not hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lookups: Vec<CallerReport>,
}

/// The effect on the callers in one datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Callers"))]
#[serde(rename_all = "PascalCase")]
pub struct CallerReport {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    /// lost, own, elsewhere, overloaded or nowhere.
    #[serde(default)]
    pub outcome: LookupOutcome,
    #[serde(flatten)]
    pub answers: Answers,
}

primitives::named_enum! {
    /// The effect on lookups, from best to worst.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum LookupOutcome {
        /// The callers are in a lost datacenter.
        Lost = "lost",
        /// The callers' own datacenter answers.
        Own = "own",
        /// Another datacenter answers, at least in part.
        Elsewhere = "elsewhere",
        /// The answering instances would be overloaded.
        Overloaded = "overloaded",
        /// There would be no instance.
        Nowhere = "nowhere",
        /// From a server of a later version.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }
}

/// Who answers one lookup in one datacenter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Answers {
    /// What the lookup selects, such as `tag primary`. Absent for the whole service.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lookup: String,
    /// Whether a failover policy or a resolver applies.
    pub policy: bool,
    /// The instances that answer now.
    pub now: Vec<AnsweringInstances>,
    /// Why these instances answer, such as requested, too-few-healthy or drained.
    pub reason: Reason,
    /// Percentage of the lookups that other targets answer than usual.
    pub moved: u8,
    /// The targets that get fewer lookups than usual, which is why lookups have moved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ceilings: Vec<TargetCeiling>,
    /// The healthy and the normal size of the targets that the decision has compared. With `service`, of all targets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<ReportedSize>,
    /// The targets that the decision has compared, if they lack instances or have some that do not pass.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shortages: Vec<Shortage>,
    /// Set if instances are overloaded, or if lookups stay because a move would overload them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overload: Option<Overload>,
    /// The targets of the policy whose path checks fail, whether they answer now or not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_paths: Vec<FailedPath>,
    /// The targets with instances that their source has not confirmed, now or after the loss.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<UnconfirmedInstances>,
    /// Set if lookups have left a better target, and the leader has recorded that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_return: Option<PendingReturn>,
    /// The instances that would answer after the loss.
    pub then: Vec<AnsweringInstances>,
    /// Who would answer after a drain of the same datacenters. Absent without `lose`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drained: Option<DrainedAnswer>,
    /// Whether the instances are the proxies of the service: if no proxy would remain, if the service only has
    /// proxies, or if it has a router or a splitter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub proxies: bool,
    /// Whether these callers use a prepared query that leads to the service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub queried: bool,
    /// Whether these callers reach a passing instance without a lookup. Only if their datacenter is in `lose`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_callers: bool,
    /// The same, if the program that registers the instance cannot move these callers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fixed_callers: bool,
    /// The shares of the last hour. Only with `service` and without `lose`, for a service with a policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<ShareHistory>,
}

/// The instances of one datacenter that answer a lookup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Instances"))]
#[serde(rename_all = "PascalCase")]
pub struct AnsweringInstances {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    /// Differs from the requested service if a resolver names another one.
    #[serde(default)]
    pub service: Text,
    /// Number of instances that get lookups, at least 1. A single answer may have fewer.
    #[serde(default)]
    pub instances: usize,
    /// The sum of the weights of the instances.
    #[serde(default)]
    pub weight: u64,
    /// The percentage of the lookups that the instances get. Absent behind routers and splitters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<u8>,
}

/// Why the instances of a decision answer. The variants are ordered from the most to the least ordinary
/// reason, so the maximum of several is the one to report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[derive(derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The requested instances are sufficient.
    #[display("these are the requested instances")]
    Requested,
    /// The policy divides the lookups.
    #[display("the policy divides the lookups")]
    Weights,
    /// The service is not registered in the requested datacenter.
    #[display("the service is not registered in the callers' datacenter")]
    NotRegistered,
    #[display("a preferred datacenter has too few healthy instances")]
    TooFewHealthy,
    /// A preferred target has instances, but its datacenter is lost or lacks mesh gateways.
    #[display("a preferred datacenter or its mesh gateways cannot be reached")]
    Unreachable,
    #[display("the instances in a preferred datacenter are unconfirmed")]
    Unconfirmed,
    #[display("a preferred datacenter is lossy, slow or has no leader")]
    Degraded,
    #[display("callers cannot connect to the instances in a preferred datacenter")]
    PathFails,
    #[display("a preferred datacenter answers with errors")]
    Errors,
    /// The stored ceiling of a target is lower than its present one.
    #[display("lookups have not moved back to the preferred datacenter yet")]
    Waiting,
    #[display("a datacenter is drained")]
    Drained,
    /// Health checks have removed more than `max_failing`.
    #[display("health checks are ignored (failover.max_failing)")]
    ChecksIgnored,
    /// Lookups should move, but no other target has room for them.
    #[display("moving the lookups would overload other instances")]
    WouldOverload,
    /// Lookups should move, but the plan has no other datacenter.
    #[display("no failover policy leads to another datacenter")]
    NoPolicy,
    /// Lookups should move, but no other target is sufficient.
    #[display("no other datacenter of the policy can take over")]
    NoSubstitute,
    /// There is no instance that may answer, but a datacenter without a mirror may have some.
    #[display("there is no mirror of a datacenter yet")]
    NoMirror,
    /// A reason that this version does not know, or that a server of another version has not sent.
    #[default]
    #[serde(other)]
    #[display("the servers of the callers have another version")]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct DrainedAnswer {
    pub instances: Vec<AnsweringInstances>,
    pub reason: Reason,
}

/// A target that gets fewer lookups than usual.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Ceiling"))]
#[serde(rename_all = "PascalCase")]
pub struct TargetCeiling {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    /// The percentage of its usual lookups that the target accepts.
    #[serde(default)]
    pub percent: u8,
    /// unreachable, unconfirmed, too-few-healthy, degraded, path-fails, errors, drained or waiting.
    #[serde(default)]
    pub reason: Reason,
    #[serde(default)]
    pub text: String,
}

/// The size of a target, as sums of the weights of its instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Size"))]
#[serde(rename_all = "PascalCase")]
pub struct ReportedSize {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(default)]
    pub service: Text,
    #[serde(default)]
    pub healthy: u64,
    /// The observed size, or the size that the policy declares.
    #[serde(default)]
    pub normal: u64,
    /// Whether the policy declares the normal size.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub declared: bool,
}

/// A target that lacks instances, or has some that do not pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Shortage {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(default)]
    pub service: Text,
    /// Number of instances whose checks all pass.
    #[serde(default)]
    pub passing: usize,
    /// Number of registered instances that do not pass, including those that are starting.
    #[serde(default)]
    pub unhealthy: usize,
    /// Number of instances that have failed, or that the size of a failed target or a declared size lacks.
    #[serde(default)]
    pub missing: usize,
    /// policy, deployment, restart or failure.
    #[serde(default)]
    pub cause: ShortageCause,
    /// Up to three checks that do not pass, the latest change first. Only for a failure in the callers' datacenter, without
    /// `lose`, and for tokens that may read all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<FailingCheck>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShortageCause {
    /// Nothing is missing or starting, but the target is smaller than the minimum of its policy.
    Policy,
    /// Instances are starting, or were deregistered.
    Deployment,
    /// At most half of the instances are missing, and only for as long as a restart takes.
    Restart,
    /// Instances need a repair. A cause that this version does not know counts as a failure, too.
    #[default]
    #[serde(other)]
    Failure,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct FailingCheck {
    pub node: Text,
    /// The ID of the check.
    pub check: Text,
    /// The reason that an operator has given, if the check stands for maintenance mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Text>,
}

/// Instances that get more than twice their normal load, and more than any instance would if all callers used their
/// first datacenter with a healthy instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Overload {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    /// The estimated load of each instance; 100 is normal.
    #[serde(default)]
    pub percent: u32,
    /// Whether the lookups stay where they are to avoid this load.
    #[serde(default)]
    pub avoided: bool,
    #[serde(default)]
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct FailedPath {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(default)]
    pub service: Text,
    /// An address, its error, and the agents that have tested it. Only for tokens that may read all nodes.
    #[serde(default)]
    pub error: String,
}

/// Instances whose checks pass, but may be out of date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Unconfirmed"))]
#[serde(rename_all = "PascalCase")]
pub struct UnconfirmedInstances {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(default)]
    pub service: Text,
    #[serde(default)]
    pub instances: usize,
    /// Whether the callers get these instances now, because there are no others.
    #[serde(default)]
    pub last_resort: bool,
    /// Whether the instances are unconfirmed because their lease has expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease_expired: bool,
    /// Whether the confirmation is still expected, because servers have just restarted or a mirror is catching up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expected: bool,
    /// What is unconfirmed, and why.
    #[serde(default)]
    pub text: String,
}

/// The return of lookups to the targets that they have left.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct PendingReturn {
    /// What the return waits for, or how many lookups have already moved back.
    pub text: String,
    /// The datacenters that lookups have left, and that have too few healthy instances.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub incomplete: Vec<Datacenter>,
    /// Whether the target has recovered, and the return waits for `causeway failover return`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_operator: bool,
}

/// The shares of one service for the callers in one datacenter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ShareHistory {
    /// The time of the answer, in milliseconds since 1970.
    pub until_ms: u64,
    /// Up to 240 changes that cover the last hour, oldest first. Nothing is known about the time before the first
    /// change.
    pub changes: Vec<ShareChange>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ShareChange {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// Empty if lookups found no instance.
    pub shares: Vec<TargetShare>,
    /// Why these targets answer, such as requested, too-few-healthy or drained.
    pub reason: Reason,
    /// The reason in words, with the datacenters that caused the move.
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct TargetShare {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    #[serde(default)]
    pub service: Text,
    /// Percentage of the lookups.
    #[serde(default)]
    pub share: u8,
}

/// Returns a name such as `db (tag primary)`. `selection` is empty for the whole service.
pub fn lookup_name(service: &str, selection: &str) -> String {
    if selection.is_empty() { service.to_owned() } else { format!("{service} ({selection})") }
}

impl FailoverReport {
    /// Returns all lookups of all datacenters, with their services.
    pub fn callers(&self) -> impl Iterator<Item = (&Text, &CallerReport)> {
        self.services.iter().flat_map(|it| it.all_lookups().map(|caller| (&it.service, caller)))
    }

    /// Returns the datacenters that may have callers, but have not answered.
    pub fn missing(&self) -> impl Iterator<Item = &Datacenter> {
        self.unknown.iter().map(|it| &it.datacenter).chain(&self.silent)
    }

    /// Returns the number of services with an outcome.
    pub fn count(&self, outcome: LookupOutcome) -> usize {
        self.services.iter().filter(|service| service.outcome == outcome).count()
    }
}

impl ServiceReport {
    pub fn all_lookups(&self) -> impl Iterator<Item = &CallerReport> {
        self.callers.iter().chain(&self.lookups)
    }

    /// Returns the callers of the whole service, and the selections that find instances now. A selection without
    /// instances, such as a tag that nobody has, says nothing about the service.
    pub fn relevant_lookups(&self) -> impl Iterator<Item = &CallerReport> {
        let selections = self.lookups.iter().filter(|caller| !caller.answers.now.is_empty());
        self.callers.iter().chain(selections)
    }

    /// Returns the lookups of the whole service from a datacenter.
    pub fn callers_in(&self, dc: &str) -> Option<&CallerReport> {
        self.callers.iter().find(|caller| caller.datacenter.as_str() == dc)
    }

    /// Returns the instances of the service in a datacenter whose lease has expired.
    pub fn expired_lease(&self, dc: &Datacenter) -> Option<&UnconfirmedInstances> {
        self.all_lookups().flat_map(|caller| &caller.answers.unconfirmed).find(|group| {
            group.lease_expired
                && group.datacenter == *dc
                && is_same_name(&group.service, &self.service)
        })
    }
}

impl LookupOutcome {
    /// Tells whether an operator should know about the outcome.
    pub fn is_notable(self) -> bool {
        matches!(self, Self::Elsewhere | Self::Overloaded | Self::Nowhere)
    }
}

impl Answers {
    /// Returns whether the loss would leave the lookup without the instances that it has now.
    pub fn would_fail(&self) -> bool {
        !self.now.is_empty() && self.then.is_empty()
    }

    /// Returns whether instances in a datacenter answer now.
    pub fn uses(&self, dc: &str) -> bool {
        self.now.iter().any(|group| group.datacenter.as_str() == dc)
    }

    pub fn shortage_in(&self, dc: &str) -> Option<&Shortage> {
        self.shortages.iter().find(|shortage| shortage.datacenter.as_str() == dc)
    }

    /// Returns whether a drain has moved lookups away from a datacenter.
    pub fn has_left(&self, dc: &Datacenter) -> bool {
        self.ceilings.iter().any(|it| it.datacenter == *dc && it.reason == Reason::Drained)
    }
}

impl std::fmt::Display for ReportedSize {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.declared { "declared" } else { "normal" };
        write!(f, "{} has {} of its {kind} size {}", self.datacenter, self.healthy, self.normal)
    }
}

impl Reason {
    /// Describes why the ceiling of a target in this datacenter is below 1.
    pub fn about(self, dc: &Datacenter) -> String {
        match self {
            Reason::Drained => format!("{dc} is drained"),
            Reason::Unreachable => format!("{dc} cannot be reached"),
            Reason::Unconfirmed => format!("{dc} has too few confirmed instances"),
            Reason::TooFewHealthy => format!("{dc} has too few healthy instances"),
            Reason::Degraded => format!("{dc} is lossy, slow or has no leader"),
            Reason::PathFails => format!("callers cannot connect to the instances in {dc}"),
            Reason::Errors => format!("{dc} answers with errors"),
            _ => format!("lookups have not moved back to {dc} yet"),
        }
    }
}

impl AnsweringInstances {
    /// Returns the sum of the weights of the instances, or their number if all weights are 0.
    pub fn capacity(&self) -> f64 {
        (if self.weight == 0 { self.instances as u64 } else { self.weight }) as f64
    }

    /// Returns this group's part of the lookups that `all` groups answer, from 0 to 1. Capacities stand in
    /// for shares that are not known.
    pub fn share_among(&self, all: &[Self]) -> f64 {
        let size = |group: &Self| group.share.map_or_else(|| group.capacity(), f64::from);
        size(self) / all.iter().map(size).sum::<f64>()
    }
}
