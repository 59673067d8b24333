//! The leader records which services are failed over, and lets their lookups return ([`super::progress`]).
//! All servers follow the record, so they give the same answers, also after a restart.
//!
//! ```text
//! catalogs of all datacenters ──▶ changed services ──▶ progress ──▶ Raft ──▶ decisions of all servers
//! ```
//!
//! A failover does not wait for this: every server leaves a target that has too few instances at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::{Text, fold},
    config_entry::SERVICE_RESOLVER,
    failover_policy::Percentage,
    rpc::RpcError,
};
use raft::Raft;
use state::{
    LogCommand, WriteOp,
    catalog::{CatalogPart, FoldedKey},
    command::support::CommandGroup,
    failovers::ServiceFailover,
    view::CurrentState,
    watch::WatchTopic,
};
use tokio::{
    task::yield_now,
    time::{sleep, timeout},
};
use topology::Datacenter;
use tracing::{info, warn};
use wan_federation::{
    DatacenterHealth,
    health::timeline::{EventSummary, TimelineEventKind, TimelineNote},
};

use super::{
    Failover,
    decision::{
        Candidate, candidates, decide,
        shares::{Grade, grade},
    },
    plan::{FailoverTarget, plan_subject},
    progress::{NamedTarget, ProgressMemory, advance},
    subject::FailoverSubject,
    view::FederationView,
};
use crate::metrics::FailoverMetrics;

/// How often the services are checked without a change in this datacenter.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a check, so that frequent changes are checked together.
const CHECK_PAUSE: Duration = Duration::from_millis(20);

/// How long after its start a server waits for mirrors of other datacenters. By then, there are those of
/// all that are reachable.
pub(super) const MIRRORS_WAIT: Duration = Duration::from_secs(15);

/// How often to check whether health checks alone still remove too many instances.
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Number of services in a command, and between two pauses for other tasks.
const BATCH_LEN: usize = 256;

/// Maximum number of changes of one check that are recorded in the timeline. If a datacenter is lost, there
/// may be thousands, which would displace other events.
const RECORDED_MAX: usize = 20;

pub struct FailoverRecorder {
    failover: Arc<Failover>,
    raft: Raft,
    memories: BTreeMap<FoldedKey, ProgressMemory>,
    /// The services whose return was permitted at the last check.
    permitted: BTreeSet<FoldedKey>,
    /// What all failovers depend on, at the last check as the leader.
    checked: Option<FailoverRules>,
    /// The percentage of the instances that health checks alone have removed, if the current check has
    /// needed it.
    failing_percent: Option<usize>,
    metrics: FailoverMetrics,
}

/// A change of these may affect every service.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FailoverRules {
    /// The datacenters in order of their distance, with their health and whether they have a mirror.
    datacenters: Vec<(Datacenter, DatacenterHealth, bool)>,
    resolvers_index: u64,
    /// The datacenters whose own callers have begun to leave.
    drained: Vec<Datacenter>,
    lineage: u64,
}

impl FailoverRecorder {
    pub fn new(failover: Arc<Failover>, raft: Raft) -> Self {
        Self {
            failover,
            raft,
            memories: BTreeMap::new(),
            permitted: BTreeSet::new(),
            checked: None,
            failing_percent: None,
            metrics: FailoverMetrics::resolve(),
        }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        let parts = [CatalogPart::Instances, CatalogPart::Checks(None)];
        let watch = self.raft.view().watches().watch(parts.map(WatchTopic::Catalog).to_vec());
        loop {
            let changed = watch.changed();
            if let Err(error) = self.check().await {
                warn!(%error, "could not record the failovers of services, retrying");
                self.checked = None;
            }
            sleep(CHECK_PAUSE).await;
            // Without a record, lookups would return as soon as an instance recovers.
            let _no_change = timeout(api::poll::delay(CHECK_INTERVAL), changed).await;
        }
    }

    async fn check(&mut self) -> Result<(), RpcError> {
        let (view, now) = (self.failover.view(), self.failover.start.elapsed());
        let state = view.rules();
        let mut due = self.changed_services(&view);
        self.failover.history.lock().expire(now);
        self.failing_percent = None;
        let (mut elsewhere, mut limited) = (0, 0);
        for (_, failover) in state.failovers().all() {
            *(if failover.ignores_checks { &mut limited } else { &mut elsewhere }) += 1;
        }
        self.metrics.services.set(f64::from(elsewhere));
        self.metrics.limited.set(f64::from(limited));
        if !self.raft.is_leader() || self.raft.check_support(CommandGroup::Failover).is_err() {
            self.memories.clear();
            self.checked = None;
            return Ok(());
        }
        add_dependents(state, &mut due);
        let rules = FailoverRules::of(&view);
        if self.checked.as_ref() != Some(&rules) {
            due.extend(view.service_names().iter().map(fold));
            due.extend(state.failovers().all().map(|(service, _)| service.clone()));
            self.checked = Some(rules);
        }
        let is_due = |memory: &ProgressMemory| memory.next_check.is_some_and(|at| now >= at);
        let waiting = self.memories.iter().filter(|(_, memory)| is_due(memory));
        due.extend(waiting.map(|(service, _)| service.clone()));
        // An operator may have permitted a return.
        let permitted = state.failovers().all().filter(|(_, failover)| failover.may_return);
        let permitted: BTreeSet<FoldedKey> = permitted.map(|(name, _)| name.clone()).collect();
        due.extend(permitted.difference(&self.permitted).cloned());
        self.permitted = permitted;
        let mut changes = Vec::new();
        for (position, service) in due.into_iter().enumerate() {
            if position % BATCH_LEN == BATCH_LEN - 1 {
                yield_now().await;
            }
            if let Some(change) = self.next(&view, &service, now)? {
                changes.push((service, change));
            }
        }
        self.write(state, changes).await
    }

    /// Updates the history, and returns the services that have changed in any datacenter.
    fn changed_services(&self, view: &FederationView) -> BTreeSet<FoldedKey> {
        let mut changed = BTreeSet::new();
        for dc in view.datacenters() {
            let Some(state) = &dc.state else { continue };
            // Counting fails only for invalid filters.
            let count = |service: &FoldedKey| {
                let lookup = FailoverTarget::local(service.clone()).count_lookup(None);
                view.count(&dc.name, &lookup).unwrap_or_default()
            };
            self.failover.history.lock().update(&dc.name, state, count, &mut changed);
        }
        changed
    }

    /// Returns the new failover of a service if it has changed. An empty one removes the record.
    fn next(
        &mut self,
        view: &FederationView,
        service: &FoldedKey,
        now: Duration,
    ) -> Result<Option<ServiceFailover>, RpcError> {
        let stored = view.failover(service);
        let Some((plan, _)) = plan_subject(view, &FailoverSubject::service(service))? else {
            return Ok(None);
        };
        let (policy, targets) = (&plan.policy, &plan.targets);
        let is_incomplete = stored.is_some_and(|known| {
            targets.iter().all(|target| target.name(view.home()) != known.target)
                || targets.iter().any(|target| is_unknown(view, target))
        });
        if now < MIRRORS_WAIT && is_incomplete {
            self.memories.entry(service.clone()).or_default().next_check = Some(now);
            return Ok(None);
        }
        if targets.len() < 2 && policy.max_failing.is_none() {
            self.memories.remove(service);
            return Ok(stored.map(|_| ServiceFailover::default()));
        }
        let candidates = candidates(view, &plan, stored)?;
        let named: Vec<NamedTarget> = candidates.iter().map(|it| self.named(view, it)).collect();
        let mut memory = self.memories.remove(service).unwrap_or_default();
        memory.next_check = None;
        let is_limited = policy.max_failing.is_some_and(|Percentage(max)| {
            let NamedTarget { status, healthy_before, .. } = &named[0];
            let failing = status.count.failing;
            let is_failing = match stored {
                None => {
                    let has_failed = grade(policy, status) != Grade::Sufficient;
                    has_failed && failing > 0 && 2 * failing >= *healthy_before as usize
                }
                Some(known) => known.ignores_checks && status.count.healthy + failing > 0,
            };
            is_failing && status.drained == 0 && self.failing_percent(view) > usize::from(max)
        });
        if is_limited {
            memory.next_check = Some(now + LIMIT_INTERVAL);
        }
        let known = stored.filter(|known| is_limited || !known.ignores_checks);
        let next = match is_limited && known.is_none() {
            true => Some(ServiceFailover {
                target: named[0].name.clone(),
                left: vec![(named[0].name.clone(), named[0].healthy_before)],
                ignores_checks: true,
                ..ServiceFailover::default()
            }),
            false => advance(policy, &named, known, &mut memory, now),
        };
        if memory.next_check.is_some() {
            self.memories.insert(service.clone(), memory);
        }
        Ok((next.as_ref() != stored).then(|| next.unwrap_or_default()))
    }

    /// Returns the percentage of the federation's instances that health checks alone have removed. Those
    /// in lost or drained datacenters do not count.
    fn failing_percent(&mut self, view: &FederationView) -> usize {
        let counts = |dc: &Datacenter, service: &FoldedKey| {
            view.health(dc).accepts_requests() && view.drained_percent(dc, service) == 0
        };
        // The history forgets the numbers from before a long failure, and a new leader has none.
        let recorded = |dc: &Datacenter, service: &FoldedKey| {
            let stored = view.failover(service).filter(|it| it.ignores_checks && dc == view.home());
            stored.and_then(|it| it.left.first()).map_or(0, |(_, before)| *before as usize)
        };
        let history = self.failover.history.lock();
        *self.failing_percent.get_or_insert_with(|| history.failing_percent(counts, recorded))
    }

    fn named(&self, view: &FederationView, candidate: &Candidate) -> NamedTarget {
        let Candidate { target, name, status } = candidate;
        let (dc, service) = (target.datacenter(view), fold(&target.service));
        let healthy_before = match &*target.selection.filter {
            "" => self.failover.history.lock().healthy_before(dc, &service),
            // The history is about all instances of the service.
            _ => status.count.total,
        };
        let healthy_before = u32::try_from(healthy_before).unwrap_or(u32::MAX);
        NamedTarget { name: name.clone(), status: *status, healthy_before }
    }

    async fn write(
        &self,
        before: &CurrentState,
        changes: Vec<(FoldedKey, ServiceFailover)>,
    ) -> Result<(), RpcError> {
        for batch in changes.chunks(BATCH_LEN) {
            let command =
                LogCommand::new(None, &WriteOp::SetFailovers { services: batch.to_vec() });
            self.raft.write(command).await.map_err(|error| RpcError::Failed(error.to_string()))?;
        }
        let view = self.failover.view();
        let events = changes.iter().filter_map(|(service, failover)| {
            let known = before.failovers().get(service).map(|stored| &stored.failover.target);
            let text =
                (known != Some(&failover.target)).then(|| describe(&view, service, failover))?;
            Some((service, text?))
        });
        for (position, (service, text)) in events.enumerate() {
            info!("{text}");
            if position < RECORDED_MAX {
                self.record(service, text).await;
            }
        }
        Ok(())
    }

    /// Adds an event to the timeline.
    async fn record(&self, service: &str, text: String) {
        let Some(federation) = &self.failover.federation else { return };
        let note = TimelineNote::new(self.failover.home(), TimelineEventKind::Effect, text);
        let text = "lookups of a service have moved".to_owned();
        let summary = Some(EventSummary { text, service: Some(service.to_owned()) });
        // Fails only when the server stops.
        let _stopped = federation.record(TimelineNote { summary, ..note }).await;
    }
}

/// Returns whether a target's instances may exist although this server knows none yet.
fn is_unknown(view: &FederationView, target: &FailoverTarget) -> bool {
    let dc = view.datacenter(target.datacenter(view));
    dc.is_none_or(|dc| dc.health.accepts_requests() && dc.state.is_none())
}

/// Describes who answers after a change of the record, for logs and the timeline.
fn describe(view: &FederationView, service: &Text, failover: &ServiceFailover) -> Option<String> {
    let decision = decide(view, &FailoverSubject::service(service)).ok()??;
    let names = decision.parts.iter().map(|part| &*decision.candidates[part.target].name);
    Some(match decision.targets().all(|(target, _)| target.dc.is_none()) {
        _ if failover.ignores_checks => format!(
            "lookups of {service} return instances with failing checks: health checks alone would have \
             removed more than failover.max_failing"
        ),
        true if failover.target.is_empty() => {
            format!("lookups of {service} are answered locally again")
        }
        _ => format!("lookups of {service} are answered by {}", Vec::from_iter(names).join(", ")),
    })
}

/// Adds the services whose lookups are sent to one of the changed ones.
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
    fn of(view: &FederationView) -> Self {
        let state = view.rules();
        let datacenters = view.datacenters().iter();
        let drains = state.drains().all().filter(|drain| drain.is_active() && drain.share > 50);
        Self {
            datacenters: datacenters
                .map(|dc| (dc.name.clone(), dc.health, dc.state.is_some()))
                .collect(),
            resolvers_index: state.config_entries().index_of_kind(SERVICE_RESOLVER),
            drained: drains.map(|drain| drain.datacenter.clone()).collect(),
            lineage: state.lineage(),
        }
    }
}
