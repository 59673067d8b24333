//! Decides which records a service should have: the sizes of its targets ([`crate::failover::facts::size`]) and their ceilings
//! ([`super::progress`]), for the whole service and for each scope in use. Pure functions, called by the leader.
//!
//! A record is removed when its service has no instance left, its scope is no longer looked up, or its datacenter is removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{catalog::Text, failover_policy::ReturnMode, rpc::RpcError};
use state::{
    catalog::FoldedKey,
    failovers::{ReturnPhase, ServiceFailover, StoredCeiling},
    sizes::{LookupScope, ServiceSizes},
};
use topology::Datacenter;

use super::{
    progress::{ProgressMemory, adopt_waits, advance},
    survey::Survey,
};
use crate::failover::{
    decision::{
        candidate::{Candidate, Targets},
        check_limit::ignoring_checks,
        plan::{FailoverPlan, plan_subject},
        shares::divide,
    },
    facts::{
        scope,
        size::{self, SizeTimers},
        view::FederationView,
    },
};

/// How long after its start a server may still lack other datacenters or their mirrors. Until then,
/// the leader does not change records whose targets it does not know yet, and a drain does not
/// treat an unknown datacenter as gone.
pub(crate) const MIRRORS_WAIT: Duration = Duration::from_secs(15);

/// How often the leader checks again whether a service's failing health checks must still be
/// ignored because of `failover.max_failing`.
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);

/// How long the records of a service or a scope stay without any instance. A tag that moves to another datacenter leaves
/// such a gap.
const RETIREMENT_DELAY: Duration = Duration::from_secs(10);

/// What the records of all services depend on.
pub(crate) struct RecordFacts<'a> {
    pub(crate) view: &'a FederationView,
    /// `None` until the leader has asked the other servers.
    pub(crate) survey: Option<&'a Survey>,
    pub(crate) removed: &'a [Datacenter],
    /// The time since the start of the server.
    pub(crate) now: Duration,
}

/// The records that a service should have. The default value stands for a service without records.
#[derive(Debug, Default)]
pub(crate) struct ServiceRecords {
    pub(crate) failover: Option<ServiceFailover>,
    pub(crate) sizes: ServiceSizes,
    /// When to decide again although nothing has changed.
    pub(crate) next_check: Option<Duration>,
    /// Whether a drain can change the records. A drain alone stores no ceiling, so that needs an impaired target.
    pub(crate) depends_on_drains: bool,
}

/// The timers of a service. They restart when the leader changes.
#[derive(Debug, Default)]
pub(crate) struct ServiceTimers {
    /// The timers of the returns, by the description of their scope.
    returns: BTreeMap<String, ProgressMemory>,
    /// The timers of the sizes, by the name of their target.
    sizes: BTreeMap<Text, SizeTimers>,
    /// When the records of each scope without instances end, by its description.
    retirements: BTreeMap<String, Duration>,
}

/// The whole service, or one of its scopes.
struct ScopeTargets {
    scope: LookupScope,
    plan: FailoverPlan,
    candidates: Vec<Candidate>,
}

impl RecordFacts<'_> {
    /// Returns the records that a service should have now, and updates its timers.
    pub(crate) fn records(
        &self,
        service: &FoldedKey,
        timers: &mut ServiceTimers,
        failing_percent: impl FnOnce() -> usize,
    ) -> Result<ServiceRecords, RpcError> {
        let known = self.view.failover(service);
        let whole = self.targets(service, LookupScope::default())?;
        if self.now < MIRRORS_WAIT && self.lacks_targets(service, whole.as_ref()) {
            let sizes = self.view.sizes(service).cloned().unwrap_or_default();
            return Ok(ServiceRecords {
                failover: known.cloned(),
                sizes,
                next_check: Some(self.now),
                depends_on_drains: true,
            });
        }

        // The subset of a scope may have been deleted, or its filter be too expensive.
        let scopes = self.scopes(service).into_iter();
        let scoped = scopes.filter_map(|scope| self.targets(service, scope).ok().flatten());
        let mut all = Vec::from_iter(whole.into_iter().chain(scoped));

        let mut before = std::mem::take(timers);
        all.retain(|targets| {
            if !self.is_retired(service, targets) {
                return true;
            }
            let name = scope::describe(&targets.scope);
            let end = before.retirements.remove(&name).unwrap_or(self.now + RETIREMENT_DELAY);
            let has_records =
                targets.candidates.iter().any(|candidate| candidate.size != Default::default());
            let stays = has_records && self.now < end;
            timers.retirements.extend(stays.then_some((name, end)));
            stays
        });

        before.start_new_scopes(&all, self.view.home());

        let mut records = ServiceRecords::default();
        let mut ceilings = Vec::new();
        for targets in &mut all {
            let mut memory =
                before.returns.remove(&scope::describe(&targets.scope)).unwrap_or_default();
            let of_scope = self.ceilings(known, targets, &mut memory);
            self.add_sizes(service, targets, &of_scope, (&mut before, timers), &mut records.sizes);
            ceilings.extend(of_scope);
            if memory.next_check().is_some() {
                timers.returns.insert(scope::describe(&targets.scope), memory);
            }
        }
        records.next_check = timers.next_check();
        records.depends_on_drains = known.is_some() || all.iter().any(ScopeTargets::is_impaired);

        let Some(ScopeTargets { plan, candidates, .. }) = all.first() else { return Ok(records) };
        records.failover = ignoring_checks(&plan.policy, candidates, known, failing_percent);
        if records.failover.is_some() {
            let due = self.now + LIMIT_INTERVAL;
            records.next_check = Some(records.next_check.map_or(due, |other| other.min(due)));
        } else if !ceilings.is_empty() {
            records.failover = Some(ServiceFailover { ceilings, unchecked_target: None });
        }
        Ok(records)
    }

    /// Returns `None` for a lookup without a policy.
    fn targets(
        &self,
        service: &FoldedKey,
        scope: LookupScope,
    ) -> Result<Option<ScopeTargets>, RpcError> {
        let subject = scope::subject(service, &scope);
        let Some((plan, _)) = plan_subject(self.view, &subject)? else { return Ok(None) };
        if plan.targets.len() < 2 && plan.policy.max_failing.is_none() {
            return Ok(None);
        }
        let candidates = Targets::new(self.view, &plan, &subject).all()?;
        Ok(Some(ScopeTargets { scope, plan, candidates }))
    }

    /// Returns the scopes in use, and those that wait for an operator.
    fn scopes(&self, service: &FoldedKey) -> BTreeSet<LookupScope> {
        let ceilings = self.view.failover(service).map_or(&[][..], |known| &known.ceilings);
        let waits = |scope: &LookupScope| {
            let name = scope::describe(scope);
            let plan = plan_subject(self.view, &scope::subject(service, scope));
            matches!(plan, Ok(Some((plan, _))) if plan.policy.returns == ReturnMode::Manual)
                && ceilings.iter().any(|stored| {
                    scope::scope_of(&stored.target) == name && stored.awaits_permission()
                })
        };
        let stored = self.view.sizes(service).into_iter().flat_map(|sizes| &sizes.scopes);
        let used = self.survey.and_then(|survey| survey.scopes.get(service)).into_iter().flatten();
        stored.filter(|scope| self.survey.is_none() || waits(scope)).chain(used).cloned().collect()
    }

    /// Returns whether the records of a service name a datacenter whose instances this server does not know yet.
    fn lacks_targets(&self, service: &FoldedKey, whole: Option<&ScopeTargets>) -> bool {
        let is_known = |name: &Text| {
            let mut datacenters = self.view.datacenters().iter();
            let dc = datacenters.find(|dc| dc.name.as_str() == scope::datacenter_of(name));
            dc.is_some_and(|dc| dc.state.is_some() || !dc.health.accepts_requests())
        };

        let sizes = self.view.sizes(service).into_iter().flat_map(|sizes| &sizes.targets);
        let planned =
            whole.into_iter().flat_map(|whole| &whole.candidates).map(|candidate| &candidate.name);
        let of_failover = self.view.failover(service).is_some_and(|known| {
            let limited = known.ceilings.iter().map(|stored| &stored.target);
            whole.is_none() || !planned.chain(limited).all(is_known)
        });
        of_failover || !sizes.map(|(name, _)| name).all(is_known)
    }

    /// Returns whether no target has an instance any more. A lost datacenter may still have the instances that it had.
    fn is_retired(&self, service: &FoldedKey, targets: &ScopeTargets) -> bool {
        let is_gone = |Candidate { target, status, size, .. }: &Candidate| {
            let dc = target.datacenter(self.view);
            let is_known = self.view.state(dc).is_some() || size.instances == 0;
            self.removed.contains(dc) || (is_known && status.count.total == 0)
        };
        // A lost datacenter may also have dropped out of the plan.
        let ceilings = self.view.failover(service).map_or(&[][..], |known| &known.ceilings);
        targets.candidates.iter().all(is_gone)
            && !ceilings.iter().any(|stored| self.is_awaited(targets, stored))
    }

    fn ceilings(
        &self,
        known: Option<&ServiceFailover>,
        targets: &mut ScopeTargets,
        memory: &mut ProgressMemory,
    ) -> Vec<StoredCeiling> {
        let policy = &targets.plan.policy;
        memory.paused.restore(policy, &mut targets.candidates, self.now);
        if let Some(survey) = self.survey {
            adopt_waits(policy, &mut targets.candidates, &survey.waiting);
        }

        let mut ceilings = advance(policy, &targets.candidates, memory, self.now);
        let outage_end = |candidate: &Candidate| {
            self.view.pause_end(candidate.target.datacenter(self.view), self.now)
        };
        memory.paused.note(policy, &targets.candidates, &ceilings, outage_end, self.now);
        ceilings.retain(|stored| !self.is_removed(&stored.target));

        let known = known.iter().flat_map(|known| &known.ceilings);
        let awaited =
            Vec::from_iter(known.filter(|stored| self.is_awaited(targets, stored)).cloned());
        if !awaited.is_empty() && targets.shares(&ceilings)[0] == 0.0 {
            ceilings.extend(awaited);
        }
        ceilings
    }

    /// Returns whether a stored ceiling must stay although its target is no longer in the plan. A lost
    /// datacenter may drop out of the nearest ones, but its lookups must still move back by the usual rules.
    fn is_awaited(&self, targets: &ScopeTargets, stored: &StoredCeiling) -> bool {
        targets.candidates.iter().all(|candidate| candidate.name != stored.target)
            && scope::scope_of(&stored.target) == scope::describe(&targets.scope)
            && stored.phase != ReturnPhase::Permitted
            && !self.is_removed(&stored.target)
    }

    /// Adds a scope and the sizes of its targets to `sizes`. The timers that are still needed move from the first of
    /// `timers` to the second.
    fn add_sizes(
        &self,
        service: &FoldedKey,
        targets: &ScopeTargets,
        ceilings: &[StoredCeiling],
        (before, after): (&mut ServiceTimers, &mut ServiceTimers),
        sizes: &mut ServiceSizes,
    ) {
        let stored = |name: &Text| self.view.sizes(service).and_then(|sizes| sizes.get(name));
        for Candidate { name, size, status, .. } in &targets.candidates {
            let mut timers = before.sizes.remove(name).unwrap_or_default();
            let had_size = stored(name).is_some_and(|stored| stored.instances > 0);
            if !had_size && size.instances + status.count.healthy as u64 > 0 {
                timers.begin_new_target(self.now);
            }
            let is_in_use = status.is_usable() && status.drained == 0;
            let scale_in_delay = is_in_use.then_some(targets.plan.policy.scale_in_delay);
            let size = timers.settle(*size, status.count, scale_in_delay, self.now);
            if size != Default::default() && !self.is_removed(name) {
                sizes.targets.push((name.clone(), size));
            }
            if timers.next_check().is_some() {
                after.sizes.insert(name.clone(), timers);
            }
        }

        for StoredCeiling { target, .. } in
            ceilings.iter().filter(|ceiling| self.is_awaited(targets, ceiling))
        {
            sizes.targets.extend(stored(target).map(|size| (target.clone(), size)));
        }
        // The order of the nearest datacenters changes often, which must not cause a write.
        sizes.targets.sort_by(|(one, _), (other, _)| one.cmp(other));
        if targets.scope != LookupScope::default() {
            sizes.scopes.push(targets.scope.clone());
        }
    }

    fn is_removed(&self, target: &str) -> bool {
        self.removed.iter().any(|dc| dc.as_str() == scope::datacenter_of(target))
    }
}

impl ScopeTargets {
    fn is_impaired(&self) -> bool {
        self.candidates.iter().any(|candidate| {
            candidate.status.is_impaired(&self.plan.policy)
                || size::missing(candidate.size, candidate.status.count) > 0
        })
    }

    fn shares(&self, ceilings: &[StoredCeiling]) -> Vec<f64> {
        let status = |candidate: &Candidate| {
            candidate
                .status
                .with_stored(ceilings.iter().find(|stored| stored.target == candidate.name))
        };
        divide(&self.plan.policy, &Vec::from_iter(self.candidates.iter().map(status)))
    }
}

impl ServiceTimers {
    /// Lets the targets of scopes that get their first records continue the return of the whole service.
    fn start_new_scopes(&mut self, all: &[ScopeTargets], home: &Datacenter) {
        let Some(whole) = self.returns.get(&scope::describe(&LookupScope::default())).cloned()
        else {
            return;
        };
        for targets in all.iter().filter(|targets| targets.scope != LookupScope::default()) {
            let memory = self.returns.entry(scope::describe(&targets.scope)).or_default();
            memory.follow(&whole, &targets.candidates, home);
        }
    }

    fn next_check(&self) -> Option<Duration> {
        let returns = self.returns.values().filter_map(ProgressMemory::next_check);
        let sizes = self.sizes.values().filter_map(SizeTimers::next_check);
        returns.chain(sizes).chain(self.retirements.values().copied()).min()
    }
}

#[cfg(test)]
mod tests;
