//! Cache of decisions, which say whose instances answer a lookup. A decision is valid until one of
//! the versions that it depends on changes. Decisions for services that no longer exist leave the cache.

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
    failover_policy::{FAILOVER_INDEX_MAX, FAILOVER_INDEX_MIN},
    rpc::RpcError,
};
use primitives::hash::hash;
use state::catalog::CatalogPart;
use topology::Datacenter;

use crate::{
    failover::{
        Failover,
        decision::{Decision, decide, missing_mirror},
        facts::{states::RequestStates, subject::FailoverSubject, view::FederationView},
    },
    query::{self, StateVersion},
    swept_map::SweptMap,
};

/// Maximum size of all cached decisions, in bytes: several kinds of lookups for each of 20,000 services.
const DECISIONS_LEN_MAX: usize = 128 * 1024 * 1024;

/// The number of low bits of an answer's index that hold a hash of the targets that answer. They
/// let the index change even if no catalog has changed, as when a datacenter is lost.
const FINGERPRINT_BITS: u32 = 16;

/// Minimum time between two entries of the same lookup in the usage table, while its decision stays
/// cached. Writing an entry takes a lock, which is too slow for every request.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Decisions {
    table: SweptMap<DecisionKey, Arc<CachedDecision>>,
    /// The [`CachedDecision::lineage`] for the next decision that replaces none in the cache, because its
    /// lookup is new or was evicted.
    next_lineage: AtomicU64,
}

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
    /// The index for blocking queries. It changes whenever the answer may have changed. Tokens with
    /// restricted access and catalog reads get indexes of their own.
    pub(super) index: u64,
    /// A number that a decision passes on to the one that replaces it in the cache. The index is
    /// only guaranteed to grow among decisions with the same number, so not after an eviction.
    lineage: u64,
    rules: RulesVersion,
    /// The parts of catalogs that the decision has read, each with its version at that time; `None` if the
    /// datacenter had no mirror.
    versions: Vec<(Datacenter, CatalogPart, Option<StateVersion>)>,
    /// The earliest time at which the lookup is recorded in the usage table again, in seconds since the
    /// start of the server.
    record_at: AtomicU64,
}

/// The versions of all inputs of a decision except the catalogs. If one differs, the decision is outdated.
#[derive(Debug, Default, PartialEq, Eq)]
struct RulesVersion {
    /// The sum of [`Failover::federation_versions`].
    federation: u64,
    /// Index of the last change of any resolver for a service lookup, or of any prepared query for
    /// the run of a query.
    rules: u64,
    /// The indexes of the service's failover in the callers' datacenter, and of its sizes; 0 for a record that does not exist.
    records: [u64; 2],
    /// The value of [`FederationView::drain_effect`].
    drains: u64,
    /// The value of [`Failover::observations_version`].
    observations: u64,
}

impl Default for Decisions {
    fn default() -> Self {
        let table = SweptMap::new("failover_decisions", DECISIONS_LEN_MAX);
        Self { table, next_lineage: AtomicU64::new(0) }
    }
}

impl CachedDecision {
    /// Returns the parts of catalogs that the decision has read.
    pub(super) fn catalog_parts(&self) -> impl Iterator<Item = (&Datacenter, &CatalogPart)> {
        self.versions.iter().map(|(dc, part, _)| (dc, part))
    }

    /// Returns the [`FederationView::drain_effect`] with which the decision was made.
    pub(super) fn drain_effect(&self) -> u64 {
        self.rules.drains
    }

    /// Returns the index of the answer with its lineage, which tells with which other indexes it
    /// can be compared.
    pub(super) fn version(&self) -> StateVersion {
        StateVersion { lineage: self.lineage, index: self.index }
    }

    /// Returns the approximate size of this decision's cache entry, in bytes.
    fn size(&self, key: &DecisionKey) -> usize {
        size_of::<(DecisionKey, Self)>()
            + key.subject.text_len()
            + size_of_val(&*self.decision.plan.targets)
            + size_of_val(&*self.decision.candidates)
            + size_of_val(&*self.versions)
    }

    /// Returns whether the lookup has matched instances, and its service and its prepared query still exist.
    fn is_alive(&self, key: &DecisionKey, view: &FederationView) -> bool {
        let has_rules = match &key.subject {
            FailoverSubject::Service(_) => true,
            FailoverSubject::Query { name, .. } => view.rules().queries().find(name).is_some(),
        };
        let Decision { plan, candidates, .. } = &self.decision;
        has_rules
            && candidates.iter().any(|candidate| candidate.status.count.total > 0)
            && plan.targets.iter().any(|target| view.is_registered(&target.service))
    }
}

impl Failover {
    /// Returns the cached decision if it is current, and otherwise makes and caches a new one;
    /// `None` for a prepared query that does not exist. Fails for an invalid lookup, or if the
    /// datacenter of a remote caller has no mirror.
    pub(super) fn decide_cached(
        &self,
        states: &mut RequestStates<'_>,
        key: &DecisionKey,
    ) -> Result<Option<Arc<CachedDecision>>, RpcError> {
        let before = self.decisions.get(key);
        if let Some(cached) = before.as_ref().filter(|cached| self.is_current(cached, states, key))
        {
            return Ok(Some(cached.clone()));
        }

        // Read the versions before the view, so that a concurrent change invalidates the decision.
        let rules = self.rules_version(states, key);
        let view = self.view_for(states, key.remote_caller.as_ref())?;
        // The effect of drains is a hash that can return to an earlier value, so store the value of
        // the view that the decision uses.
        let rules = RulesVersion { drains: view.drain_effect(), ..rules };
        let Some(decision) = decide(&view, &key.subject)? else { return Ok(None) };

        let cached = Arc::new(self.decisions.with_versions(
            &view,
            &key.subject,
            decision,
            rules,
            before.as_deref(),
        ));
        self.decisions.insert(&view, key.clone(), cached.clone());
        Ok(Some(cached))
    }

    /// Records a lookup of a local caller in the usage table, so that it gets a forecast of its
    /// own. Skips lookups that the forecast of the whole service covers, and lookups that match no
    /// instance.
    pub(super) fn record_use(
        &self,
        lookup: &CatalogLookup,
        key: &DecisionKey,
        cached: &CachedDecision,
    ) {
        let decision = &cached.decision;
        let requested = decision.candidates[0].status.count;
        // If substitutes have instances with warnings, the forecast adds the lookup with `passing`
        // itself, so it need not be recorded.
        let passing = matches!(lookup.subject, LookupSubject::Health { passing: true, .. })
            && requested.available > requested.healthy;
        if key.remote_caller.is_some() || !(passing || key.subject.needs_own_forecast()) {
            return;
        }

        let now = self.start.elapsed().as_secs();
        let record_at = &cached.record_at;
        if now >= record_at.load(Relaxed)
            && decision.candidates.iter().any(|candidate| candidate.status.count.total > 0)
        {
            record_at.store(now + RECORD_INTERVAL.as_secs(), Relaxed);
            let subject = key.subject.clone().with_passing(passing);
            self.usage.record_lookup(&decision.plan.targets[0].service, &subject);
        }
    }

    /// Tells whether nothing has changed since the decision was made.
    pub(super) fn is_current(
        &self,
        cached: &CachedDecision,
        states: &mut RequestStates<'_>,
        key: &DecisionKey,
    ) -> bool {
        let rules = self.rules_version(states, key);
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

    fn rules_version(&self, states: &mut RequestStates<'_>, key: &DecisionKey) -> RulesVersion {
        let service = key.subject.as_service().map(|service| &service.name);
        let caller = key.remote_caller.as_ref().unwrap_or(self.home());
        let mirror = key.remote_caller.as_ref().and_then(|dc| states.mirror(dc));
        let state = &*states.local;
        let failovers = mirror.as_deref().unwrap_or(state).failovers();
        let indexes = |name| [failovers.index_of(name), state.sizes().index_of(name)];
        RulesVersion {
            federation: self
                .federation_versions(&key.subject)
                .map(|version| *version.borrow())
                .sum(),
            rules: key.subject.rules_index(state),
            records: service.map(indexes).unwrap_or_default(),
            drains: self.observations.load().drain_effect(state, caller),
            observations: *self.observations_version.borrow(),
        }
    }
}

impl Decisions {
    fn get(&self, key: &DecisionKey) -> Option<Arc<CachedDecision>> {
        self.table.get(key, |cached| Some(cached.clone()))
    }

    fn insert(&self, view: &FederationView, key: DecisionKey, cached: Arc<CachedDecision>) {
        let size = cached.size(&key);
        self.table.insert(key, cached, size, |key, cached| cached.is_alive(key, view));
    }

    /// Turns a decision into a cache entry, with the versions of the catalog parts that it has
    /// read. `before` is the previous entry for the same lookup. The new entry keeps the previous
    /// index if these versions, the targets with their shares, the treatment of checks and the
    /// prepared query are unchanged, and gets a higher one otherwise.
    fn with_versions(
        &self,
        view: &FederationView,
        subject: &FailoverSubject,
        decision: Decision,
        rules: RulesVersion,
        before: Option<&CachedDecision>,
    ) -> CachedDecision {
        let parts = decision.plan.catalog_parts(view, decision.candidates.len()).into_iter();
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

        let is_same = |known: &CachedDecision| {
            known.versions == versions
                && known.decision.targets().eq(decision.targets())
                && known.decision.ignores_checks() == decision.ignores_checks()
                && known.decision.is_last_resort == decision.is_last_resort
                && known.decision.worst_status() == decision.worst_status()
                && known.decision.query == decision.query
        };
        let index = match before {
            Some(known) if is_same(known) => known.index,
            _ => next_index(sum, fingerprint(&decision, &rules), before.map(|known| known.index)),
        };

        let missing = (decision.reason == Reason::NoMirror)
            .then(|| missing_mirror(view, subject, &decision.candidates));
        CachedDecision {
            missing_mirror: missing.flatten(),
            caller: view.home().clone(),
            decision,
            index,
            // Within a lineage, the index must only grow, so a lower index starts a new lineage.
            lineage: before
                .filter(|known| known.index <= index)
                .map_or_else(|| self.next_lineage.fetch_add(1, Relaxed), |known| known.lineage),
            rules,
            versions,
            record_at: Default::default(),
        }
    }
}

/// Returns the index of a changed answer. `sum` adds up the indexes of the catalog parts that it has read.
///
/// The loss of a datacenter changes an answer, but no catalog. A server that has no `previous` index must
/// still not repeat the index of the old answer, which a client may have from another server. So the low bits
/// are the fingerprint of the decision, and only the high bits count:
///
/// ```text
/// FAILOVER_INDEX_MIN + (sum, or one more than before) * 65,536 + fingerprint
/// ```
///
/// Above [`FAILOVER_INDEX_MAX`], after 1.5 billion writes, the count begins again. A blocking query takes a lower index
/// for a change, too.
fn next_index(sum: u64, fingerprint: u64, previous: Option<u64>) -> u64 {
    const FIRST: u64 = FAILOVER_INDEX_MIN >> FINGERPRINT_BITS;
    const COUNTS: u64 = (FAILOVER_INDEX_MAX >> FINGERPRINT_BITS) - FIRST;
    let after_previous = previous.map_or(0, |index| (index >> FINGERPRINT_BITS) + 1 - FIRST);
    let count = (sum % COUNTS).max(after_previous) % COUNTS;
    (FIRST + count) << FINGERPRINT_BITS | fingerprint
}

/// Returns a hash of the targets that answer, their shares, whether checks are ignored, and for a
/// prepared query the index of the queries. It is the same on all servers that decide alike.
fn fingerprint(decision: &Decision, rules: &RulesVersion) -> u64 {
    let parts = decision.parts.iter().flat_map(|part| {
        decision.candidates[part.target].name.bytes().chain(part.share.to_le_bytes())
    });
    // The name of a target does not show the other settings of a prepared query.
    let query_index = if decision.query.is_some() { rules.rules } else { 0 };
    let settings = query_index.to_le_bytes().into_iter().chain(
        [decision.ignores_checks(), decision.is_last_resort, decision.with_warnings.is_some()]
            .map(u8::from),
    );
    hash(parts.chain(settings)) % (1 << FINGERPRINT_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        failover::fixture::{TestFederation, dc},
        swept_map::UNSWEPT_BYTES,
    };

    /// Returns the view of dc1, where `web` is answered by dc2, and the view after the loss of dc2.
    fn views() -> [FederationView; 2] {
        let mut federation = TestFederation::new(3);
        federation.register(2, "web", "a", 2, 0);
        federation.register(3, "web", "a", 2, 0);
        let healthy = federation.views().remove(0);
        let lost = healthy.assume_lost(&[dc(2)]);
        [healthy, lost]
    }

    fn entry(view: &FederationView, before: Option<&CachedDecision>) -> CachedDecision {
        entry_in(&Decisions::default(), view, before)
    }

    fn entry_in(
        decisions: &Decisions,
        view: &FederationView,
        before: Option<&CachedDecision>,
    ) -> CachedDecision {
        let decision = decide(view, &FailoverSubject::service(&"web".into())).unwrap().unwrap();
        decisions.with_versions(
            view,
            &FailoverSubject::service(&"web".into()),
            decision,
            RulesVersion::default(),
            before,
        )
    }

    #[test]
    fn decisions_for_former_services_leave_and_others_stay() {
        let mut federation = TestFederation::new(2);
        federation.register(2, "web", "a", 1, 0);
        let view = federation.views().remove(0);
        let mut earlier = TestFederation::new(2);
        earlier.register(2, "former", "a", 1, 0);

        let decisions = Decisions::default();
        let key = |name: &str| DecisionKey {
            remote_caller: None,
            subject: FailoverSubject::service(&name.into()),
        };
        let cached = |view: &FederationView, name: &str| {
            let subject = key(name).subject;
            let decision = decide(view, &subject).unwrap().unwrap();
            Arc::new(decisions.with_versions(
                view,
                &subject,
                decision,
                RulesVersion::default(),
                None,
            ))
        };
        let former = cached(&earlier.views()[0], "former");
        decisions.insert(&view, key("web"), cached(&view, "web"));
        for number in 0..3 * UNSWEPT_BYTES / former.size(&key("former")) {
            decisions.insert(&view, key(&format!("former-{number}")), former.clone());
        }

        assert!(decisions.get(&key("web")).is_some());
        assert!(decisions.table.bytes() <= UNSWEPT_BYTES);
    }

    #[test]
    fn a_loss_changes_the_index_even_if_the_earlier_decision_is_not_cached() {
        let [healthy, lost] = views();
        assert_eq!(entry(&healthy, None).index, entry(&healthy, None).index);
        assert_ne!(entry(&lost, None).index, entry(&healthy, None).index);
    }

    #[test]
    fn a_decision_continues_the_lineage_of_the_one_that_it_replaces() {
        let [healthy, lost] = views();
        let decisions = Decisions::default();
        let first = entry_in(&decisions, &healthy, None);
        assert_eq!(entry_in(&decisions, &lost, Some(&first)).lineage, first.lineage);
        assert_ne!(entry_in(&decisions, &lost, None).lineage, first.lineage);
    }

    #[test]
    fn an_index_has_no_more_digits_than_lua_prints_and_still_changes() {
        let fingerprint = (1 << FINGERPRINT_BITS) - 1;
        let last_count = (FAILOVER_INDEX_MAX - FAILOVER_INDEX_MIN) >> FINGERPRINT_BITS;
        for first_sum in [last_count - 5, 1 << 45] {
            let mut previous = None;
            for sum in first_sum..first_sum + 10 {
                let index = next_index(sum, fingerprint, previous);
                assert!(index >= FAILOVER_INDEX_MIN && index.to_string().len() <= 14, "{index}");
                assert_ne!(Some(index), previous);
                previous = Some(index);
            }
        }
    }

    #[test]
    fn the_index_grows_with_each_move_and_only_then() {
        let [healthy, lost] = views();
        let mut cached = entry(&healthy, None);
        assert!(cached.index >= FAILOVER_INDEX_MIN);
        for view in [&lost, &healthy, &lost] {
            let next = entry(view, Some(&cached));
            assert!(next.index > cached.index);
            assert_eq!(entry(view, Some(&next)).index, next.index);
            cached = next;
        }
    }
}
