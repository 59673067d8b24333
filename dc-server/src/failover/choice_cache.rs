//! Cache of failover choices. A choice is valid until one of the versions that it depends on
//! changes.

use std::sync::Arc;

use api::{
    catalog::Text,
    config_entry::{ConfigEntries, ServiceTarget},
    failover_policy::{FailoverPolicy, InstanceCount},
    prepared_query::QuerySpec,
    rpc::RpcError,
};
use state::{
    ReplicatedState,
    catalog::{CatalogPart, connect_group, fold},
    failovers::ServiceFailover,
    view::CurrentState,
};
use topology::Datacenter;
use wan_federation::{DatacenterHealth, Federation, HealthVerdict};

use super::{
    Failover,
    choice::{ActiveFailover, Grade, TargetStatus, choose, grade},
    plan::{FailoverPlan, FailoverTarget, plan, plan_query},
    progress::is_recovering,
    subject::FailoverSubject,
};
use crate::{
    lan_segment,
    query::{self, InstancePortion, StateVersion},
};

/// Maximum number of cached choices. Lookups of services that don't exist are cached too, so the
/// number must be limited.
const CHOICES_MAX: usize = 16 * 1024;

/// A choice and the versions that it depends on.
pub(super) struct CachedChoice {
    rules: RulesVersion,
    /// `None` for a service.
    pub(super) query: Option<QuerySpec>,
    /// Number of targets that were tried before the one that answers.
    pub(super) failovers: usize,
    /// The target that answers when all is well. All others are substitutes.
    pub(super) preferred: FailoverTarget,
    /// Versions of the targets that were evaluated. The remaining targets did not affect the
    /// choice.
    versions: Vec<TargetVersion>,
    /// The targets that answer, each with a part of its instances.
    pub(super) parts: Vec<(FailoverTarget, InstancePortion)>,
    /// The targets that would answer if no datacenter were drained. They have the only instances that
    /// match some filters.
    pub(super) drained: Vec<FailoverTarget>,
    /// Index of the answer.
    pub(super) index: u64,
}

/// Versions of everything but the instances.
#[derive(Debug, PartialEq, Eq)]
struct RulesVersion {
    /// Counts the changes of the federation.
    federation: u64,
    /// Index of the last change of all resolvers, or of all queries.
    rules: u64,
    /// Index of the service's recorded failover; 0 if there is none.
    failover: u64,
    drains: u64,
}

/// A target with what the choice needs to know about it.
#[derive(Debug, Clone)]
pub(super) struct FailoverCandidate {
    pub(super) target: FailoverTarget,
    pub(super) status: TargetStatus,
}

/// The version of a target that a choice depends on.
#[derive(Debug, PartialEq, Eq)]
struct TargetVersion {
    dc: Option<Datacenter>,
    part: CatalogPart,
    /// `None` if there is no mirror of its datacenter.
    version: Option<StateVersion>,
}

impl CachedChoice {
    /// Returns the version of the answer. It is not related to those of the state.
    pub(super) fn version(&self) -> StateVersion {
        StateVersion { lineage: 0, index: self.index }
    }
}

pub(super) struct LookupPlan {
    pub(super) plan: FailoverPlan,
    /// `None` for a service.
    pub(super) query: Option<QuerySpec>,
}

impl Failover {
    /// Returns `None` if the query does not exist.
    pub(super) fn plan(
        &self,
        state: &ReplicatedState,
        subject: FailoverSubject<'_>,
    ) -> Result<Option<LookupPlan>, RpcError> {
        let nearest = |limit| {
            let known = self.federation.iter().flat_map(Federation::datacenters);
            known.skip(1).map(|(dc, _)| dc).take(limit).collect()
        };
        let (entries, home) = (state.config_entries(), self.local.queries.home());
        Ok(match subject {
            FailoverSubject::Service(service) => {
                let start = ServiceTarget::new(service.clone());
                let plan = plan(entries, self.default.as_ref(), home, start, nearest);
                Some(LookupPlan { plan, query: None })
            }
            FailoverSubject::Target { service, connect, target } => {
                let (subset, dc) = (target.subset.clone(), target.dc.clone());
                let start = ServiceTarget { service: service.clone(), subset, dc };
                check_subset(entries, &start)?;
                let mut plan = plan(entries, self.default.as_ref(), home, start, nearest);
                plan.targets.iter_mut().for_each(|target| target.selection.connect = connect);
                Some(LookupPlan { plan, query: None })
            }
            FailoverSubject::Query(run) => {
                let Some(entry) = state.queries().find(&run.name) else { return Ok(None) };
                let segment = lan_segment::of_node(state.catalog(), &run.agent);
                let mut query = entry.definition.render(&run.name, segment)?.spec();
                query.selection.connect |= run.connect;
                let plan = plan_query(&query, home, nearest);
                Some(LookupPlan { plan, query: Some(query) })
            }
        })
    }

    /// Returns the cached choice if it is current, otherwise a new one; `None` if the query does
    /// not exist.
    pub(super) fn choose_cached(
        self: &Arc<Self>,
        state: &CurrentState,
        subject: FailoverSubject<'_>,
    ) -> Result<Option<Arc<CachedChoice>>, RpcError> {
        let key = subject.key(state);
        let before = self.choices.load().get(&key).cloned();
        if let Some(choice) =
            before.as_ref().filter(|choice| self.is_current(choice, state, subject))
        {
            return Ok(Some(choice.clone()));
        }
        let Some(choice) = self.choose(state, subject, before.as_deref())? else {
            return Ok(None);
        };
        let choice = Arc::new(choice);
        self.choices.rcu(|all| {
            let full = all.len() >= CHOICES_MAX && !all.contains_key(&key);
            let mut all = match full {
                true => imbl::HashMap::new(),
                false => imbl::HashMap::clone(all),
            };
            all.insert(key.clone(), choice.clone());
            all
        });
        Ok(Some(choice))
    }

    /// Tells whether nothing has changed since the choice was made.
    fn is_current(
        &self,
        choice: &CachedChoice,
        state: &CurrentState,
        subject: FailoverSubject<'_>,
    ) -> bool {
        let version = |it: &TargetVersion| self.version(state, it.dc.as_ref(), &it.part);
        choice.rules == self.rules_version(state, subject)
            && choice.versions.iter().all(|it| version(it) == it.version)
    }

    fn rules_version(&self, state: &CurrentState, subject: FailoverSubject<'_>) -> RulesVersion {
        RulesVersion {
            federation: self.federation.as_ref().map_or(0, Federation::version),
            rules: subject.rules_index(state),
            failover: subject.failover(state).map_or(0, |stored| stored.modify_index),
            drains: state.drains().index(),
        }
    }

    /// Returns the version of a part of the catalog; `None` if there is no mirror of the
    /// datacenter.
    fn version(
        &self,
        state: &CurrentState,
        dc: Option<&Datacenter>,
        part: &CatalogPart,
    ) -> Option<StateVersion> {
        match dc {
            None => Some(query::version(state, part)),
            Some(dc) => Some(query::version(&self.mirrors.get(dc)?.view().load(), part)),
        }
    }

    fn choose(
        &self,
        state: &CurrentState,
        subject: FailoverSubject<'_>,
        before: Option<&CachedChoice>,
    ) -> Result<Option<CachedChoice>, RpcError> {
        // Read these first, so that a concurrent change invalidates the choice.
        let rules = self.rules_version(state, subject);
        let Some(LookupPlan { plan, query }) = self.plan(state, subject)? else {
            return Ok(None);
        };
        let FailoverPlan { policy, targets } = plan;
        let verdicts = self.verdicts();
        let (mut versions, mut candidates) = (Vec::new(), Vec::new());
        for target in &targets {
            let (dc, part) = (target.dc.clone(), catalog_part(target));
            versions.push(TargetVersion {
                version: self.version(state, dc.as_ref(), &part),
                dc,
                part,
            });
            let candidate = self.candidate(state, &policy, target, &verdicts)?;
            let is_sufficient = grade(&policy, &candidate.status) == Grade::Sufficient;
            let is_alone = candidate.status.drained == 0 && policy.weights.is_empty();
            candidates.push(candidate);
            let is_settled = rules.failover == 0 && !subject.is_standby();
            if is_sufficient && is_alone && is_settled && versions.len() == 1 {
                // The remaining targets can't affect the choice.
                break;
            }
        }
        healthy_first(&mut candidates, &verdicts);
        let parts = self.parts(state, subject, &policy, &candidates);
        let (parts, drained) = if subject.is_standby() {
            (self.standby_parts(state, subject, &policy, candidates.clone(), &parts), Vec::new())
        } else {
            let mut drained = self.undrained_targets(state, subject, &policy, &candidates);
            drained.retain(|it| parts.iter().all(|(target, _)| target != it));
            (parts, drained)
        };
        let sum =
            versions.iter().flat_map(|it| it.version).map(|version| version.index).sum::<u64>();
        let index = match before {
            Some(it) if it.versions == versions && it.parts == parts && it.query == query => {
                it.index
            }
            Some(it) => sum.max(it.index + 1),
            None => sum.max(1),
        };
        let preferred = candidates[0].target.clone();
        let answers = |candidate: &FailoverCandidate| {
            candidate.status.reachable
                && candidate.status.count.healthy > 0
                && parts.iter().any(|(at, _)| *at == candidate.target)
        };
        let failovers = candidates.iter().position(answers).unwrap_or(candidates.len() - 1);
        Ok(Some(CachedChoice {
            rules,
            query,
            failovers,
            preferred,
            versions,
            parts,
            drained,
            index,
        }))
    }

    /// Returns the targets that would answer if no datacenter were drained; none if none is.
    fn undrained_targets(
        &self,
        state: &CurrentState,
        subject: FailoverSubject<'_>,
        policy: &FailoverPolicy,
        candidates: &[FailoverCandidate],
    ) -> Vec<FailoverTarget> {
        if candidates.iter().all(|candidate| candidate.status.drained == 0) {
            return Vec::new();
        }
        let mut undrained = candidates.to_vec();
        undrained.iter_mut().for_each(|candidate| candidate.status.drained = 0);
        self.parts(state, subject, policy, &undrained).into_iter().map(|(it, _)| it).collect()
    }

    /// Returns the targets that would answer if all instances of the `answering` ones failed.
    fn standby_parts(
        &self,
        state: &CurrentState,
        subject: FailoverSubject<'_>,
        policy: &FailoverPolicy,
        mut candidates: Vec<FailoverCandidate>,
        answering: &[(FailoverTarget, InstancePortion)],
    ) -> Vec<(FailoverTarget, InstancePortion)> {
        for FailoverCandidate { target, status } in &mut candidates {
            if answering.iter().any(|(it, _)| it == target) {
                status.count = InstanceCount::default();
            }
        }
        let mut parts = self.parts(state, subject, policy, &candidates);
        candidates.retain(|it| grade(policy, &it.status) != Grade::Unavailable);
        parts.retain(|(target, _)| candidates.iter().any(|it| it.target == *target));
        parts
    }

    /// Chooses the targets that answer, with the recorded failover.
    pub(super) fn parts(
        &self,
        state: &CurrentState,
        subject: FailoverSubject<'_>,
        policy: &FailoverPolicy,
        candidates: &[FailoverCandidate],
    ) -> Vec<(FailoverTarget, InstancePortion)> {
        let home = self.local.queries.home();
        let position = |name: &Text| candidates.iter().position(|it| it.target.name(home) == *name);
        let known = subject.failover(state).map(|stored| &stored.failover);
        let active = known.and_then(|known| {
            let ServiceFailover { target, returning, ignores_checks, .. } = known;
            let returning = returning.as_ref();
            Some(ActiveFailover {
                target: position(target)?,
                returning: returning.and_then(|it| Some((position(&it.target)?, it.percent))),
                ignores_checks: *ignores_checks,
            })
        });
        let status = |candidate: &FailoverCandidate| {
            let (name, healthy) = (candidate.target.name(home), candidate.status.count.healthy);
            let is_recovering = is_recovering(policy, known, &name, healthy);
            TargetStatus { is_recovering, ..candidate.status }
        };
        let statuses: Vec<TargetStatus> = candidates.iter().map(status).collect();
        let parts = choose(policy, &statuses, active.as_ref()).into_iter();
        parts.map(|part| (candidates[part.target].target.clone(), part.portion)).collect()
    }

    /// Counts the instances of a target and checks whether its datacenter is reachable.
    pub(super) fn candidate(
        &self,
        state: &CurrentState,
        policy: &FailoverPolicy,
        target: &FailoverTarget,
        verdicts: &[(Datacenter, HealthVerdict)],
    ) -> Result<FailoverCandidate, RpcError> {
        let home = self.local.queries.home();
        let (dc, lookup) = (target.dc.as_ref().unwrap_or(home), target.count_lookup());
        let (count, reachable) = match &target.dc {
            None => (self.local.queries.count(state, &lookup)?, true),
            Some(dc) => {
                let mirror = self.mirrors.get(dc);
                let count = mirror.map(|it| it.answers().count(&it.view().load(), &lookup));
                let verdict = verdicts.iter().find(|(of, _)| of == dc);
                let reachable = verdict.is_some_and(|(_, it)| it.health.accepts_requests());
                (count.transpose()?.unwrap_or_default(), reachable)
            }
        };
        let drained = state.drains().get(dc).filter(|drain| drain.is_active());
        let status = TargetStatus {
            count,
            reachable,
            drained: drained.map_or(0, |it| it.share_for(&fold(&target.service), dc == home)),
            weight: policy.weights.get(dc).copied().unwrap_or(0),
            is_recovering: false,
        };
        Ok(FailoverCandidate { target: target.clone(), status })
    }
}

/// Rejects a subset that is not defined, rather than answering with all instances.
fn check_subset(entries: &impl ConfigEntries, target: &ServiceTarget) -> Result<(), RpcError> {
    let ServiceTarget { service, subset: Some(subset), .. } = target else { return Ok(()) };
    if entries.resolver(service).is_some_and(|resolver| resolver.subsets.contains_key(subset)) {
        return Ok(());
    }
    Err(RpcError::Bad(format!("service {service:?} does not have a subset named {subset:?}")))
}

/// Sorts targets in healthy datacenters before those in degraded ones and otherwise keeps the
/// order. The first target stays in place.
pub(super) fn healthy_first(
    candidates: &mut [FailoverCandidate],
    verdicts: &[(Datacenter, HealthVerdict)],
) {
    if let Some((_, others)) = candidates.split_first_mut() {
        others.sort_by_key(|candidate| !is_healthy(candidate.target.dc.as_ref(), verdicts));
    }
}

/// Tells whether a datacenter is healthy; `None` is the local one.
fn is_healthy(dc: Option<&Datacenter>, verdicts: &[(Datacenter, HealthVerdict)]) -> bool {
    let matches = |(of, verdict): &(Datacenter, HealthVerdict)| {
        Some(of) == dc && verdict.health == DatacenterHealth::Healthy
    };
    dc.is_none() || verdicts.iter().any(matches)
}

/// Returns the part of the catalog that contains a target's instances.
pub(super) fn catalog_part(target: &FailoverTarget) -> CatalogPart {
    let FailoverTarget { service, selection, .. } = target;
    CatalogPart::Health(if selection.connect { connect_group(service) } else { fold(service) })
}
