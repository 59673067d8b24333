//! Cache of decisions. A decision is valid until one of the versions that it depends on changes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use answers::forecast::Reason;
use api::{
    catalog::{CatalogLookup, LookupSubject},
    failover_policy::FAILOVER_INDEX_MIN,
    rpc::RpcError,
};
use foldhash::fast::RandomState;
use imbl::{GenericHashMap, shared_ptr::DefaultSharedPtr};
use state::{catalog::CatalogPart, view::CurrentState};
use topology::Datacenter;
use wan_federation::Federation;

use super::{
    Failover,
    decision::{Decision, decide},
    states::RequestStates,
    subject::FailoverSubject,
    view::FederationView,
};
use crate::query::{self, StateVersion};

/// Maximum number of cached decisions. Lookups of services that don't exist are cached too, so the
/// number must be limited.
const DECISIONS_MAX: usize = 16 * 1024;

/// Maximum total length in bytes of the names and filters in the keys of cached decisions.
const FILTERS_LEN_MAX: usize = 16 * 1024 * 1024;

/// Minimum time between two entries of the same lookup in the usage table. Writing an entry takes a lock,
/// which is too slow for every request.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);

/// The cached decisions. Every lookup with a policy hashes its key, so the map uses a fast hash function.
pub(super) type Decisions =
    GenericHashMap<DecisionKey, Arc<CachedDecision>, RandomState, DefaultSharedPtr>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct DecisionKey {
    /// `None` for callers in the datacenter of this server.
    pub(super) remote_caller: Option<Datacenter>,
    pub(super) subject: FailoverSubject,
}

/// A decision and the versions that it depends on.
pub(super) struct CachedDecision {
    pub(super) decision: Decision,
    /// The datacenter of the callers.
    pub(super) caller: Datacenter,
    /// A datacenter whose mirror the answer needs, but which has none yet. The lookup then fails.
    pub(super) missing_mirror: Option<Datacenter>,
    /// The index that clients get for blocking queries. It grows whenever the answer may have changed.
    pub(super) index: u64,
    rules: RulesVersion,
    /// The parts of catalogs that the decision has read, each with its version at that time; `None` if the
    /// datacenter had no mirror.
    versions: Vec<(Datacenter, CatalogPart, Option<StateVersion>)>,
    /// The earliest times at which the lookup is recorded in the usage table again, in seconds since the
    /// start of the server: first for callers that accept warnings, then for callers that ask for `passing`.
    record_at: [AtomicU64; 2],
}

/// The versions of all inputs of a decision except the catalogs. If one differs, the decision is outdated.
#[derive(Debug, PartialEq, Eq)]
struct RulesVersion {
    /// Counts the changes of the federation.
    federation: u64,
    /// Index of the last change of all resolvers, or of all queries.
    rules: u64,
    /// Index of the service's recorded failover; 0 if there is none.
    failover: u64,
    /// Index of the last change of the stored drains.
    drains: u64,
    /// The value of [`Failover::observations_version`].
    observations: u64,
}

impl CachedDecision {
    /// Returns the index of the answer as a version. Its lineage is always 0, because the index is calculated
    /// by this server and does not belong to any replicated state.
    pub(super) fn version(&self) -> StateVersion {
        StateVersion { lineage: 0, index: self.index }
    }
}

impl Failover {
    /// Returns the cached decision if it is current, otherwise a new one; `None` if the query does
    /// not exist.
    pub(super) fn decide_cached(
        &self,
        states: &mut RequestStates<'_>,
        key: &DecisionKey,
    ) -> Result<Option<Arc<CachedDecision>>, RpcError> {
        let before = self.decisions.load().get(key).cloned();
        if let Some(cached) = before.as_ref().filter(|it| self.is_current(it, states, key)) {
            return Ok(Some(cached.clone()));
        }
        // Read the versions before the view, so that a concurrent change invalidates the decision.
        let rules = self.rules_version(&states.local, key);
        let view = self.view_for(states, key.remote_caller.as_ref())?;
        let Some(decision) = decide(&view, &key.subject)? else { return Ok(None) };
        let cached = Arc::new(with_versions(&view, decision, rules, before.as_deref()));
        let added = if before.is_some() { 0 } else { key.subject.text_len() };
        let is_full = self.filters_len.fetch_add(added, Relaxed) > FILTERS_LEN_MAX
            || (before.is_none() && self.decisions.load().len() >= DECISIONS_MAX);
        if is_full {
            self.filters_len.store(0, Relaxed);
            self.decisions.store(Arc::default());
        }
        self.decisions.rcu(|all| all.update(key.clone(), cached.clone()));
        Ok(Some(cached))
    }

    /// Records a lookup of a local caller in the usage table, so that readiness checks forecast it
    /// separately. Skips lookups that the forecast of the whole service covers, and lookups that match no
    /// instance.
    pub(super) fn record_use(
        &self,
        lookup: &CatalogLookup,
        key: &DecisionKey,
        cached: &CachedDecision,
    ) {
        let decision = &cached.decision;
        let requested = decision.candidates[0].status.count;
        // `passing` only makes a difference if requested instances have warnings: substitutes must always
        // pass.
        let passing = matches!(lookup.subject, LookupSubject::Health { passing: true, .. })
            && requested.available > requested.healthy;
        if key.remote_caller.is_some() || !(passing || key.subject.needs_own_forecast()) {
            return;
        }
        let now = self.start.elapsed().as_secs();
        let record_at = &cached.record_at[usize::from(passing)];
        if now >= record_at.load(Relaxed)
            && decision.candidates.iter().any(|it| it.status.count.total > 0)
        {
            record_at.store(now + RECORD_INTERVAL.as_secs(), Relaxed);
            let subject = key.subject.clone().with_passing(passing);
            self.usage.record_lookup(&decision.plan.targets[0].service, &subject);
        }
    }

    /// Tells whether nothing has changed since the decision was made.
    fn is_current(
        &self,
        cached: &CachedDecision,
        states: &mut RequestStates<'_>,
        key: &DecisionKey,
    ) -> bool {
        let rules = self.rules_version(&states.local, key);
        let mut version = |dc: &Datacenter, part| {
            if dc == self.home() {
                Some(query::version(&states.local, part))
            } else {
                Some(query::version(&*states.mirror(dc)?, part))
            }
        };
        cached.rules == rules
            && cached.versions.iter().all(|(dc, part, known)| version(dc, part) == *known)
    }

    fn rules_version(&self, state: &CurrentState, key: &DecisionKey) -> RulesVersion {
        let stored = key.subject.as_service().and_then(|it| state.failovers().get(&it.name));
        RulesVersion {
            federation: self.federation.as_ref().map_or(0, Federation::version),
            rules: key.subject.rules_index(state),
            failover: stored.map_or(0, |stored| stored.modify_index),
            drains: state.drains().index(),
            observations: *self.observations_version.borrow(),
        }
    }
}

/// Turns a decision into a cache entry, with the versions of the catalog parts that it has read. `before` is
/// the previous entry for the same lookup. The new entry keeps that index if the answer is the same, and gets
/// a higher one otherwise.
fn with_versions(
    view: &FederationView,
    decision: Decision,
    rules: RulesVersion,
    before: Option<&CachedDecision>,
) -> CachedDecision {
    let parts = decision.plan.catalog_parts(view, decision.targets_read).into_iter();
    let versions = parts.map(|(dc, part)| {
        let version = view.state(&dc).map(|state| query::version(state, &part));
        (dc, part, version)
    });
    let versions: Vec<_> = versions.collect();
    let sum = versions
        .iter()
        .flat_map(|(_, _, version)| *version)
        .map(|version| version.index)
        .sum::<u64>();
    let sum = sum + FAILOVER_INDEX_MIN;
    let is_same = |it: &CachedDecision| {
        it.versions == versions
            && it.decision.targets().eq(decision.targets())
            && it.decision.ignores_checks() == decision.ignores_checks()
            && it.decision.query == decision.query
    };
    let index = match before {
        Some(it) if is_same(it) => it.index,
        Some(it) => sum.max(it.index + 1),
        None => sum,
    };
    let reachable = decision.candidates.iter().filter(|it| it.status.reachable);
    let missing =
        reachable.map(|it| it.target.datacenter(view)).find(|dc| view.state(dc).is_none());
    CachedDecision {
        missing_mirror: missing.filter(|_| decision.reason == Reason::NoMirror).cloned(),
        caller: view.home().clone(),
        decision,
        index,
        rules,
        versions,
        record_at: Default::default(),
    }
}
