//! What the leader asks other servers for, because its own view lacks it: the scopes that the callers of its followers look
//! up, and the targets that wait for an operator in other datacenters.
//!
//! A server that does not answer changes nothing: a scope stays for a while after it was last reported.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::Text,
    config_entry::{ConfigEntries, SERVICE_RESOLVER},
    failover_policy::{FailoverPolicy, ReturnMode},
    rpc::{Operation, operation::FederationScope},
};
use host::{blocking::in_place, metrics::count_overflow};
use state::{ReplicatedState, catalog::FoldedKey, sizes::LookupScope};
use tokio::time::{Instant, sleep};

use crate::{
    context::Context,
    failover::{
        Failover,
        decision::decide,
        facts::{
            scope::{self, local_waits},
            view::FederationView,
        },
        usage::requests::UsageRequests,
    },
};

const INTERVAL: Duration = Duration::from_secs(2);

/// How long a scope stays after the last server has reported it. A restarted server may only learn of a lookup again when
/// its blocking query returns, which takes at most ten minutes.
const SCOPE_GRACE: Duration = Duration::from_secs(15 * 60);

/// Maximum number of scopes of one service with sizes and ceilings of their own. The leader counts each of them whenever
/// the service changes. Further scopes still fail over, but return without a hold-down time of their own.
const SCOPES_MAX: usize = 32;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// The scopes in use, by service.
    pub(crate) scopes: BTreeMap<FoldedKey, BTreeSet<LookupScope>>,
    /// The targets that wait for an operator in their own datacenters. Only known while a local target waits too.
    pub(crate) waiting: BTreeSet<Text>,
}

/// When each scope was last reported.
type Reported = BTreeMap<FoldedKey, BTreeMap<LookupScope, Instant>>;

/// The task that makes the survey.
pub struct Surveyor {
    context: Arc<Context>,
    failover: Arc<Failover>,
    usage: Arc<UsageRequests>,
}

impl Surveyor {
    pub fn new(usage: Arc<UsageRequests>) -> Self {
        Self { context: usage.context.clone(), failover: usage.failover.clone(), usage }
    }

    /// Keeps the survey up to date while this server is the leader, until the future is dropped.
    pub async fn run(self) {
        let mut reported = None;
        loop {
            sleep(api::poll::delay(INTERVAL)).await;
            let state = self.context.raft.view().load();
            let has_policies = self.failover.default.is_some()
                || state.config_entries().of_kind(SERVICE_RESOLVER).next().is_some();
            if !self.context.raft.is_leader() || !has_policies {
                reported = None;
                self.failover.survey.store(None);
                continue;
            }

            let reported = reported.get_or_insert_with(|| stored_scopes(&state));
            self.update_scopes(&state, reported).await;
            let scopes = reported
                .iter()
                .map(|(service, scopes)| (service.clone(), scopes.keys().cloned().collect()));
            let survey =
                Survey { scopes: scopes.collect(), waiting: self.remote_waits(&state).await };
            if self.failover.survey.load().as_deref() != Some(&survey) {
                self.failover.survey.store(Some(Arc::new(survey)));
            }
        }
    }

    async fn update_scopes(&self, state: &ReplicatedState, reported: &mut Reported) {
        let request = self
            .context
            .internal_request(Operation::RemoteUsage { scope: FederationScope::Server });
        let usage = self.usage.with_peer_usage(self.failover.usage().report(), &request).await;

        let now = Instant::now();
        for lookup in usage.lookups.iter().filter_map(|subject| subject.as_service()) {
            let scope = scope::of(lookup, state);
            if scope != LookupScope::default() {
                reported.entry(lookup.name.clone()).or_default().insert(scope, now);
            }
        }

        reported.retain(|service, scopes| {
            scopes.retain(|_, at| now < *at + SCOPE_GRACE);
            // Forget services without a policy. Stored sizes show a policy, but end with the last
            // instance, so a resolver counts too.
            let has_policy = state.sizes().get(service).is_some()
                || state.config_entries().resolver(service).is_some();
            has_policy && !scopes.is_empty()
        });

        let view = self.failover.view();
        for (service, scopes) in reported.iter_mut().filter(|(_, all)| all.len() > SCOPES_MAX) {
            // This may take long, because filters may contain regular expressions.
            in_place(|| limit_scopes(&view, service, scopes));
        }
    }

    fn has_manual_waits(&self, state: &ReplicatedState) -> bool {
        let is_manual = |policy: &FailoverPolicy| policy.returns == ReturnMode::Manual;
        local_waits(state, &self.context.home).any(|(service, _)| {
            let resolver = state.config_entries().resolver(service);
            let mut own = resolver.into_iter().flat_map(|resolver| resolver.failovers());
            own.any(|(_, failover)| is_manual(&failover.policy))
                || self.failover.default.as_deref().is_some_and(is_manual)
        })
    }

    async fn remote_waits(&self, state: &ReplicatedState) -> BTreeSet<Text> {
        if !self.has_manual_waits(state) {
            return BTreeSet::new();
        }
        let request = self
            .context
            .internal_request(Operation::RemoteUsage { scope: FederationScope::Datacenter });
        let mut reports = self.usage.remote_usage_by_datacenter(&request).await;
        reports.remove(&self.context.home);
        reports.values().flatten().flat_map(|report| report.waiting.iter().cloned()).collect()
    }
}

/// Reduces the scopes of a service to [`SCOPES_MAX`]. Scopes with stored sizes stay, and scopes without instances leave first.
fn limit_scopes(
    view: &FederationView,
    service: &FoldedKey,
    scopes: &mut BTreeMap<LookupScope, Instant>,
) {
    let stored = view.sizes(service).map_or(&[][..], |sizes| &sizes.scopes);
    let has_instances = |scope: &LookupScope| {
        let decision = decide(view, &scope::subject(service, scope)).ok().flatten();
        decision.is_some_and(|found| {
            found.candidates.iter().any(|candidate| candidate.status.count.total > 0)
        })
    };
    scopes.retain(|scope, _| stored.contains(scope) || has_instances(scope));

    if scopes.len() > SCOPES_MAX {
        count_overflow("failover_scopes");
        let mut ranked = Vec::from_iter(std::mem::take(scopes));
        ranked.sort_by_key(|(scope, _)| !stored.contains(scope));
        scopes.extend(ranked.into_iter().take(SCOPES_MAX));
    }
}

/// Returns the scopes that have stored sizes, so that a new leader continues with the scopes of its predecessor.
fn stored_scopes(state: &ReplicatedState) -> Reported {
    let now = Instant::now();
    let with_scopes = state.sizes().all().filter(|(_, sizes)| !sizes.scopes.is_empty());
    let entry = |scope: &LookupScope| (scope.clone(), now);
    with_scopes
        .map(|(service, sizes)| (service.clone(), sizes.scopes.iter().map(entry).collect()))
        .collect()
}

#[cfg(test)]
mod tests {
    use state::sizes::InstanceFilter;

    use super::*;
    use crate::failover::fixture::TestFederation;

    fn tag(name: &str) -> LookupScope {
        let filter = InstanceFilter { tags: vec![name.into()], ..InstanceFilter::default() };
        LookupScope { subset: None, filter: Some(Box::new(filter)) }
    }

    #[test]
    fn scopes_without_instances_make_room_for_others() {
        let mut federation = TestFederation::new(2);
        federation.register(1, "db", "primary", 1, 0);
        let former = (0..2 * SCOPES_MAX).map(|number| tag(&format!("former-{number}")));
        let all = former.chain([tag("primary")]);
        let mut scopes = BTreeMap::from_iter(all.map(|scope| (scope, Instant::now())));

        limit_scopes(&federation.views()[0], &"db".into(), &mut scopes);
        assert_eq!(Vec::from_iter(scopes.into_keys()), [tag("primary")]);
    }
}
