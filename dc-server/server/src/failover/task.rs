//! Every server tracks the capacity of all services ([`super::history`]). The leader also stores
//! the ceilings of their targets ([`super::progress`]), so that all servers give the same answers,
//! also after a restart. A target is the instances of a service in one datacenter, its ceiling is
//! the percentage of its lookups that it accepts, and a service's record holds its stored ceilings.
//!
//! ```text
//! catalogs of all datacenters ──▶ changed services ──▶ progress ──▶ Raft ──▶ decisions of all servers
//! ```
//!
//! A failover does not wait for this: on every server, lookups follow a falling ceiling at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{catalog::fold, config_entry::SERVICE_RESOLVER, rpc::RpcError};
use raft::Raft;
use state::{
    LogCommand, WriteOp,
    catalog::{CatalogPart, FoldedKey},
    command::support::CommandGroup,
    failovers::{FailoverTable, ServiceFailover, StoredCeiling},
    view::CurrentState,
    watch::WatchTopic,
};
use tokio::{
    task::coop::consume_budget,
    time::{sleep, timeout},
};
use topology::Datacenter;
use tracing::warn;
use wan_federation::{DatacenterHealth, Federation};

use super::{
    Failover,
    check_limit::{failing_percent, ignoring_checks},
    decision::{Candidate, candidates},
    history::HistoryWriter,
    moves::MoveReporter,
    plan::{FailoverTarget, plan_subject},
    progress::{ProgressMemory, advance},
    record::with_ceilings,
    share_log::ShareSampler,
    shares::divide,
    subject::FailoverSubject,
    view::{FederationView, Observations},
};

/// How long the recorder waits for a change of local instances or health checks before it looks for
/// other changes, such as those in mirrors, and for due timers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a check, so that frequent changes are checked together.
const CHECK_PAUSE: Duration = Duration::from_millis(20);

/// How long after its start a server may still lack other datacenters or their mirrors. Until then,
/// the leader does not change records whose targets it does not know yet, and a drain does not
/// treat an unknown datacenter as gone.
pub(super) const MIRRORS_WAIT: Duration = Duration::from_secs(15);

/// How often the leader checks again whether a service's failing health checks must still be
/// ignored because of `failover.max_failing`.
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of services in one Raft command.
const BATCH_LEN: usize = 256;

pub struct FailoverRecorder {
    failover: Arc<Failover>,
    raft: Raft,
    history: HistoryWriter,
    memories: BTreeMap<FoldedKey, ProgressMemory>,
    /// When to check services again although nothing has changed.
    next_checks: BTreeMap<FoldedKey, Duration>,
    /// The stored failovers at the last check, to notice which ones were written or removed.
    records: FailoverTable,
    /// The rules at the last check as the leader. All services are checked again if the present rules differ,
    /// or if this is `None`.
    checked: Option<FailoverRules>,
    moves: MoveReporter,
    shares: ShareSampler,
    /// The rules at the last check, as leader or follower. If the present rules differ, the shares of all
    /// services are sampled again.
    sampled: Option<FailoverRules>,
}

/// The inputs that all services share. If one of them changes, every service must be checked again.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FailoverRules {
    /// The datacenters, with their health and whether they have a mirror. They are in order of their distance
    /// only if decisions depend on that, because datacenters at similar distances often change places.
    datacenters: Vec<(Datacenter, DatacenterHealth, bool)>,
    resolvers_index: u64,
    drains_index: u64,
    lineage: u64,
}

impl FailoverRecorder {
    pub fn new(failover: Arc<Failover>, raft: Raft) -> Self {
        Self {
            failover,
            raft,
            history: HistoryWriter::default(),
            memories: BTreeMap::new(),
            next_checks: BTreeMap::new(),
            records: FailoverTable::default(),
            checked: None,
            moves: MoveReporter::new(),
            shares: ShareSampler::default(),
            sampled: None,
        }
    }

    /// Checks for changes and samples the shares until it is dropped. Followers must run it too: it updates
    /// the history, the reported drains and the limits that their decisions read.
    pub async fn run(mut self) {
        let parts = [CatalogPart::Instances, CatalogPart::Checks(None)];
        let watch = self.raft.view().watches().watch(parts.map(WatchTopic::Catalog).to_vec());
        loop {
            let changed = watch.changed();
            if let Err(error) = self.check().await {
                warn!(%error, "could not record the failovers of services, retrying");
                self.checked = None;
            }
            self.shares.sample(&self.failover).await;
            sleep(CHECK_PAUSE).await;
            // Wake up as soon as the catalog changes. A failure must be stored before the instances recover,
            // or lookups would return without a hold-down time.
            let _no_change = timeout(api::poll::delay(CHECK_INTERVAL), changed).await;
        }
    }

    /// Updates the history, and marks the changed services for the share log. The leader also stores the
    /// ceilings of the services that may have changed and reports their moves, once all servers support the
    /// failover commands.
    async fn check(&mut self) -> Result<(), RpcError> {
        let now = self.failover.start.elapsed();
        let (view, mut due) = self.observe(now).await?;
        let state = view.rules();
        add_dependents(state, &mut due);
        self.shares.mark(&due);
        let rules = FailoverRules::of(&view, &self.failover);
        if self.sampled.as_ref() != Some(&rules) {
            self.shares.mark_all();
            self.sampled = Some(rules.clone());
        }
        if !self.raft.is_leader() || self.raft.check_support(CommandGroup::Failover).is_err() {
            self.memories.clear();
            self.next_checks.clear();
            self.moves.forget();
            self.checked = None;
            return Ok(());
        }
        if self.checked.as_ref() != Some(&rules) {
            due.extend(view.service_names().iter().map(fold));
            due.extend(self.records.all().map(|(service, _)| service.clone()));
            self.checked = Some(rules);
        }
        due.extend(self.next_checks.extract_if(.., |_, at| now >= *at).map(|(service, _)| service));
        let mut changes = Vec::new();
        let mut failing = None;
        // Lookups do not need the records for a failover, so they get their answers first.
        self.failover.local.queries.woken().give_way().await;
        for service in &due {
            consume_budget().await;
            let failing = || *failing.get_or_insert_with(|| failing_percent(&view));
            let next = self.next(&view, service, failing, now)?;
            if next.as_ref() != view.failover(service) {
                changes.push((service.clone(), next.unwrap_or_default()));
            }
        }
        for batch in changes.chunks(BATCH_LEN) {
            let command =
                LogCommand::new(None, &WriteOp::SetFailovers { services: batch.to_vec() });
            self.raft.write(command).await.map_err(|error| RpcError::Failed(error.to_string()))?;
        }
        let changed = changes.into_iter().map(|(service, _)| service).collect();
        self.moves.report(&self.failover, due, &changed).await
    }

    /// Updates the history and publishes it to lookups, with the drains that other datacenters
    /// report and the stored limits for failed paths and errors. Returns the view with these
    /// observations, and the services whose instances, settled sizes, records or limits have
    /// changed.
    async fn observe(
        &mut self,
        now: Duration,
    ) -> Result<(FederationView, BTreeSet<FoldedKey>), RpcError> {
        let view = self.failover.view();
        let mut changed = self.history.expire(now);
        let mut wakes_lookups = !changed.is_empty();
        for dc in view.datacenters() {
            let Some(state) = &dc.state else { continue };
            // Counting fails only for invalid filters.
            let count = |service: &FoldedKey| {
                let lookup = FailoverTarget::local(service.clone()).count_lookup(None);
                view.count(&dc.name, &lookup).unwrap_or_default()
            };
            self.history.update(&dc.name, state, count, now, &mut changed).await;
        }
        let table = view.rules().failovers();
        let written = Vec::from_iter(table.changed_since(&self.records).cloned());
        self.records = table.clone();
        if !written.is_empty() {
            self.moves.count_records(table);
        }
        for service in written {
            consume_budget().await;
            wakes_lookups |= self.accept_sizes(&view, &service)?;
            changed.insert(service);
        }
        let drains = self.failover.federation.as_ref().map(Federation::drains).unwrap_or_default();
        let before = self.failover.observations.load_full();
        let limits = view.rules().caller_limits().clone();
        let limited = Vec::from_iter(
            limits.changed_since(&before.limits).map(|(service, _)| service.clone()),
        );
        wakes_lookups |= drains != before.drains || !limited.is_empty();
        if drains != before.drains {
            self.shares.mark_all();
        }
        changed.extend(limited);
        let observations =
            Arc::new(Observations { history: self.history.history.clone(), drains, limits });
        self.failover.observations.store(observations.clone());
        if wakes_lookups {
            self.failover.observations_version.send_modify(|version| *version += 1);
        }
        Ok((view.with_observations(observations), changed))
    }

    /// For each target whose return is permitted, lowers the normal capacity in the history to that
    /// in its stored ceiling. So an operator who permits a return also accepts a smaller service.
    /// Returns whether any capacity was lowered.
    fn accept_sizes(
        &mut self,
        view: &FederationView,
        service: &FoldedKey,
    ) -> Result<bool, RpcError> {
        let is_permitted =
            |record: &&ServiceFailover| record.ceilings.iter().any(|ceiling| ceiling.may_return);
        let Some(record) = view.failover(service).filter(is_permitted) else { return Ok(false) };
        let Some((plan, _)) = plan_subject(view, &FailoverSubject::service(service))? else {
            return Ok(false);
        };
        let mut has_changed = false;
        for Candidate { target, stored, .. } in candidates(view, &plan, Some(record))? {
            if let Some(stored) = stored.filter(|stored| stored.may_return) {
                let dc = target.datacenter(view);
                let service = fold(&target.service);
                has_changed |= self.history.accept_size(dc, &service, stored.normal);
            }
        }
        Ok(has_changed)
    }

    /// Returns the record that a service should have now: its ceilings, or that its checks are ignored
    /// because of `max_failing`; `None` if it needs none. During [`MIRRORS_WAIT`], a record whose targets are
    /// not all known stays unchanged. Also updates the service's timers and schedules its next check.
    fn next(
        &mut self,
        view: &FederationView,
        service: &FoldedKey,
        failing_percent: impl FnOnce() -> usize,
        now: Duration,
    ) -> Result<Option<ServiceFailover>, RpcError> {
        let known = view.failover(service);
        let Some((plan, _)) = plan_subject(view, &FailoverSubject::service(service))? else {
            return Ok(None);
        };
        let policy = &plan.policy;
        let targets = &plan.targets;
        let is_planned = |name: &_| targets.iter().any(|target| target.name(view.home()) == *name);
        let is_incomplete = known.is_some_and(|known| {
            targets.len() < 2
                || !is_planned(&known.target)
                || targets.iter().any(|target| is_unknown(view, target))
        });
        if now < MIRRORS_WAIT && is_incomplete {
            self.next_checks.insert(service.clone(), now);
            return Ok(known.cloned());
        }
        let mut memory = self.memories.remove(service).unwrap_or_default();
        if targets.len() < 2 && policy.max_failing.is_none() {
            return Ok(None);
        }
        let candidates = candidates(view, &plan, known)?;
        if let Some(record) = ignoring_checks(view, policy, &candidates[0], known, failing_percent)
        {
            self.next_checks.insert(service.clone(), now + LIMIT_INTERVAL);
            return Ok(Some(record));
        }
        let mut ceilings = advance(policy, &candidates, &mut memory, now);
        if let Some(at) = memory.next_check() {
            self.next_checks.insert(service.clone(), at);
            self.memories.insert(service.clone(), memory);
        }
        let status = |it: &Candidate| {
            it.status.with_stored(ceilings.iter().find(|stored| stored.target == it.name))
        };
        let shares = divide(policy, &Vec::from_iter(candidates.iter().map(status)));
        // A lost datacenter may drop out of the nearest ones, and so out of the plan. Keep its ceiling, so
        // that its lookups still return by the rules.
        let is_awaited =
            |it: &&StoredCeiling| !is_planned(&it.target) && !it.may_return && shares[0] == 0.0;
        ceilings.extend(known.iter().flat_map(|known| &known.ceilings).filter(is_awaited).cloned());
        Ok(with_ceilings(ceilings, &candidates, &shares))
    }
}

/// Returns whether a target's instances may exist although this server knows none yet.
fn is_unknown(view: &FederationView, target: &FailoverTarget) -> bool {
    let dc = view.datacenter(target.datacenter(view));
    dc.is_none_or(|dc| dc.health.accepts_requests() && dc.state.is_none())
}

/// Adds the services whose resolvers redirect or fail over to a changed service, directly or through other
/// resolvers.
fn add_dependents(state: &CurrentState, changed: &mut BTreeSet<FoldedKey>) {
    while !changed.is_empty() {
        let resolvers = state.config_entries().of_kind(SERVICE_RESOLVER);
        let depends = resolvers.filter(|entry| {
            let mut targets =
                entry.definition.resolver().into_iter().flat_map(|it| it.target_services());
            targets.any(|target| changed.contains(&fold(target)))
        });
        let names = depends.map(|entry| fold(&entry.definition.name));
        let new: Vec<FoldedKey> = names.filter(|name| !changed.contains(name)).collect();
        if new.is_empty() {
            break;
        }
        changed.extend(new);
    }
}

impl FailoverRules {
    fn of(view: &FederationView, failover: &Failover) -> Self {
        let state = view.rules();
        let datacenters = view.datacenters().iter();
        let mut datacenters =
            Vec::from_iter(datacenters.map(|dc| (dc.name.clone(), dc.health, dc.state.is_some())));
        if !failover.services_follow_distance() {
            datacenters.sort_unstable();
        }
        Self {
            datacenters,
            resolvers_index: state.config_entries().index_of_kind(SERVICE_RESOLVER),
            drains_index: state.drains().index(),
            lineage: state.lineage(),
        }
    }
}
