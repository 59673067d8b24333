//! Every server counts the instances of all services ([`super::facts::counts`]). The leader also stores the sizes and the
//! ceilings of their targets ([`super::returns::service_records`]), so that all servers give the same answers, also after a restart.
//!
//! ```text
//! catalogs of all datacenters ──▶ changed services ──▶ records ──▶ Raft ──▶ decisions of all servers
//! ```
//!
//! A failover does not wait for this: on every server, lookups follow a falling ceiling at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{catalog::fold, config_entry::SERVICE_RESOLVER, rpc::RpcError};
use host::blocking::in_place;
use raft::Raft;
use state::{
    ChangeSet,
    catalog::{CatalogPart, FoldedKey},
    failovers::FailoverTable,
    sizes::{ServiceSizes, SizeTable},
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
    decision::check_limit::failing_percent,
    facts::{
        counts::CountWriter,
        outages::MirrorState,
        scope::is_slow,
        view::{FederationView, Observations},
    },
    reports::{moves::MoveReporter, share_log::ShareSampler},
    returns::{
        changes::RecordChanges,
        service_records::{RecordFacts, ServiceTimers},
        survey::Survey,
    },
};

/// How long the recorder waits for a change of local instances or health checks before it looks for
/// other changes, such as those in mirrors, and for due timers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a check, so that frequent changes are checked together.
const CHECK_PAUSE: Duration = Duration::from_millis(20);

pub struct FailoverRecorder {
    failover: Arc<Failover>,
    raft: Raft,
    counts: CountWriter,
    /// The timers of each service, and when to check it again although nothing has changed.
    timers: BTreeMap<FoldedKey, (Duration, ServiceTimers)>,
    /// The services that the leader checks again when a drain changes.
    drain_dependents: BTreeSet<FoldedKey>,
    /// The index of the stored drains at the last check.
    drains_index: u64,
    /// The records and the survey at the last check, to notice what has changed.
    failovers: FailoverTable,
    sizes: SizeTable,
    survey: Option<Arc<Survey>>,
    /// The rules at the last check as the leader. All services are checked again if the present rules differ,
    /// or if this is `None`.
    checked: Option<FailoverRules>,
    moves: MoveReporter,
    shares: ShareSampler,
    /// The rules and the effect of drains at the last check, as leader or follower. If the present ones differ, the
    /// shares of all services are sampled again.
    sampled: Option<(FailoverRules, u64)>,
}

/// The inputs that all services share. If one of them changes, every service must be checked again.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FailoverRules {
    /// The datacenters, with their health and the state of their mirror. They are in order of their distance
    /// only if decisions depend on that, because datacenters at similar distances often change places.
    datacenters: Vec<(Datacenter, DatacenterHealth, Option<MirrorState>)>,
    removed: Vec<Datacenter>,
    resolvers_index: u64,
    lineage: u64,
}

impl FailoverRecorder {
    pub fn new(failover: Arc<Failover>, raft: Raft) -> Self {
        Self {
            failover,
            raft,
            counts: CountWriter::default(),
            timers: BTreeMap::new(),
            drain_dependents: BTreeSet::new(),
            drains_index: 0,
            failovers: FailoverTable::default(),
            sizes: SizeTable::default(),
            survey: None,
            checked: None,
            moves: MoveReporter::new(),
            shares: ShareSampler::default(),
            sampled: None,
        }
    }

    /// Checks for changes and samples the shares until it is dropped. Followers must run it too: it updates
    /// the counts, the reported drains and the limits that their decisions read.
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

    /// Updates the counts, and marks the changed services for the share log. The leader also stores the
    /// records of the services that may have changed and reports their moves.
    async fn check(&mut self) -> Result<(), RpcError> {
        let now = self.failover.start.elapsed();
        let (view, mut due) = self.observe().await;
        add_dependents(view.rules(), &mut due);
        self.shares.mark(&due);

        let rules = FailoverRules::of(&view, &self.failover);
        let sampled = Some((rules.clone(), view.drain_effect()));
        if self.sampled != sampled {
            self.shares.mark_all();
            self.sampled = sampled;
        }

        let drains_index = view.rules().drains().index();
        if std::mem::replace(&mut self.drains_index, drains_index) != drains_index {
            due.extend(self.drain_dependents.iter().cloned());
        }

        if !self.raft.is_leader() || view.awaits_earlier_waits() {
            self.timers.clear();
            self.drain_dependents.clear();
            self.moves.forget();
            self.checked = None;
            return Ok(());
        }

        if self.checked.as_ref() != Some(&rules) {
            due.extend(view.service_names().iter().map(fold));
            due.extend(self.failovers.all().map(|(service, _)| service.clone()));
            due.extend(self.sizes.all().map(|(service, _)| service.clone()));
            self.checked = Some(rules.clone());
        }
        due.extend(
            self.timers
                .iter()
                .filter(|(_, (at, _))| now >= *at)
                .map(|(service, _)| service.clone()),
        );
        let survey = self.update_survey(&mut due);

        // Yield to the woken blocking queries first: they can fail over without the records that are written here.
        self.failover.local.queries.woken().give_way().await;
        let facts =
            RecordFacts { view: &view, survey: survey.as_deref(), removed: &rules.removed, now };
        let changes = self.changes(&facts, &due).await?;
        changes.write(&self.raft).await?;
        self.moves.report(&self.failover, &view, due, &changes).await;
        Ok(())
    }

    /// Updates the counts and publishes them to lookups, with the drains that other datacenters
    /// report and the stored limits for failed paths and errors. Returns the view with these
    /// observations, and the services whose instances, records or limits have changed.
    async fn observe(&mut self) -> (FederationView, BTreeSet<FoldedKey>) {
        let view = self.failover.view();
        let mut changed = self.counts.update(&view, self.failover.start.elapsed()).await;
        let observed_at = self.failover.start.elapsed();
        for service in changed.iter().filter(|service| !self.counts.counts.contains(service)) {
            self.failover.record_end(service);
        }

        let state = view.rules();
        if state.failovers().changed_since(&self.failovers).next().is_some() {
            self.moves.count_records(state.failovers());
        }
        changed.extend(state.failovers().changed_since(&self.failovers).cloned());
        changed.extend(state.sizes().changed_since(&self.sizes).cloned());
        self.failovers = state.failovers().clone();
        self.sizes = state.sizes().clone();

        let drains = self.failover.federation.as_ref().map(Federation::drains).unwrap_or_default();
        let before = self.failover.observations.load_full();
        let limits = state.caller_limits().clone();
        let limited = Vec::from_iter(
            limits.changed_since(&before.limits).map(|(service, _)| service.clone()),
        );

        let mirrors = &self.failover.mirrors;
        let remote = view.datacenters()[1..].iter().map(|dc| {
            (dc.name.clone(), dc.health, mirrors.get(&dc.name).and_then(|mirror| mirror.age()))
        });
        let outages = before.outages.next(remote, mirrors.limits(), observed_at);

        let observations = Arc::new(Observations {
            counts: self.counts.counts.clone(),
            drains,
            limits,
            outages,
            awaited_earlier_waits: view.awaits_earlier_waits(),
            knows_federation: self.failover.knows_federation(),
        });
        let observed = view.clone().with_observations(observations.clone());
        let has_new_drains = observations.drains != before.drains;
        let wakes_lookups = !limited.is_empty()
            || observations.outages.changes_decisions(&before.outages)
            || observations.awaited_earlier_waits != before.awaited_earlier_waits
            || observations.knows_federation != before.knows_federation;
        changed.extend(limited);

        self.failover.observations.store(observations);
        if has_new_drains {
            self.raft.view().watches().wake(&ChangeSet { drains: true, ..ChangeSet::default() });
        }
        if wakes_lookups {
            self.failover.observations_version.send_modify(|version| *version += 1);
        }
        (observed, changed)
    }

    /// Returns the present survey, and adds the services that its changes may affect to `due`.
    fn update_survey(&mut self, due: &mut BTreeSet<FoldedKey>) -> Option<Arc<Survey>> {
        let survey = self.failover.survey.load_full();
        let earlier = std::mem::replace(&mut self.survey, survey.clone());
        let none = Survey::default();
        let [before, after] = [&earlier, &survey].map(|survey| survey.as_deref().unwrap_or(&none));
        if !std::ptr::eq(before, after) {
            let services = before.scopes.keys().chain(after.scopes.keys());
            due.extend(
                services
                    .filter(|service| before.scopes.get(*service) != after.scopes.get(*service))
                    .cloned(),
            );
            if before.waiting != after.waiting {
                due.extend(self.failovers.all().map(|(service, _)| service.clone()));
            }
        }
        survey
    }

    /// Returns the records of the `due` services that differ from the stored ones, and updates their timers.
    async fn changes(
        &mut self,
        facts: &RecordFacts<'_>,
        due: &BTreeSet<FoldedKey>,
    ) -> Result<RecordChanges, RpcError> {
        let mut changes = RecordChanges::default();
        let mut failing = None;
        for service in due {
            consume_budget().await;
            let (_, mut timers) = self.timers.remove(service).unwrap_or_default();
            let failing = || *failing.get_or_insert_with(|| failing_percent(facts.view));
            let decide = || facts.records(service, &mut timers, failing);
            let mut scopes =
                facts.survey.and_then(|survey| survey.scopes.get(service)).into_iter().flatten();
            let records = if scopes.any(is_slow) { in_place(decide) } else { decide() }?;

            if let Some(at) = records.next_check {
                self.timers.insert(service.clone(), (at, timers));
            }
            if records.depends_on_drains {
                self.drain_dependents.insert(service.clone());
            } else {
                self.drain_dependents.remove(service);
            }
            if records.failover.as_ref() != facts.view.failover(service) {
                changes.failovers.push((service.clone(), records.failover.unwrap_or_default()));
            }
            if records.sizes != *facts.view.sizes(service).unwrap_or(&ServiceSizes::default()) {
                changes.sizes.push((service.clone(), records.sizes));
            }
        }
        Ok(changes)
    }
}

/// Adds the services whose resolvers redirect or fail over to a changed service, directly or through other
/// resolvers.
fn add_dependents(state: &CurrentState, changed: &mut BTreeSet<FoldedKey>) {
    while !changed.is_empty() {
        let resolvers = state.config_entries().of_kind(SERVICE_RESOLVER);
        let depends = resolvers.filter(|entry| {
            let mut targets = entry
                .definition
                .resolver()
                .into_iter()
                .flat_map(|resolver| resolver.target_services());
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
        let mut datacenters = Vec::from_iter(
            datacenters
                .map(|dc| (dc.name.clone(), dc.health, dc.state.as_ref().map(|_| dc.mirror))),
        );
        if !failover.services_follow_distance() {
            datacenters.sort_unstable();
        }
        Self {
            datacenters,
            removed: failover.removed_datacenters(),
            resolvers_index: state.config_entries().index_of_kind(SERVICE_RESOLVER),
            lineage: state.lineage(),
        }
    }
}
