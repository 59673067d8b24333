//! Everything that a decision depends on, at one moment: the instances and the health of all
//! datacenters, the policies, the drains and the recorded failovers.
//!
//! A view is a value. A forecast changes a copy of it, and asks for the same decision.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::{
        CONSUL_SERVICE, CatalogLookup, CheckStatus, LOCAL_CALLERS_META_KEY, LookupSubject,
        Selection, Text, Trust, fold,
    },
    config_entry::{SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER},
    failover_policy::{FailoverPolicy, InstanceCount},
    rpc::RpcError,
};
use state::{
    caller_limits::{CallerLimit, CallerLimitTable},
    failovers::{FailoverTable, ServiceFailover},
    rebuild::GlobalRecords,
    sizes::{ServiceSizes, TargetSize},
    view::CurrentState,
};
use topology::{Datacenter, drain::DatacenterDrain};
use wan_federation::DatacenterHealth;

use super::{
    counts::InstanceCounts,
    outages::{MirrorState, Outages},
    scope, size,
    subject::is_internal_service,
    target::FailoverTarget,
};
use crate::query;

#[derive(Debug, Clone)]
pub struct FederationView {
    /// All known datacenters: the callers' datacenter first, then the others by their distance from
    /// this server. Never empty.
    datacenters: Vec<DatacenterView>,
    /// The local state of this server, from which resolvers, prepared queries and drains are read.
    rules: Arc<CurrentState>,
    /// The policy for services without failover settings of their own; `None` if they do not fail over.
    default: Option<Arc<FailoverPolicy>>,
    /// The failovers that the leader of the callers' datacenter has stored.
    failovers: FailoverTable,
    observations: Arc<Observations>,
    /// Datacenters that count as completely drained, whatever their records say.
    assumed_drained: Vec<Datacenter>,
    /// Whether unconfirmed instances count as healthy.
    is_last_resort: bool,
}

/// The inputs of decisions that are neither in the server's state nor in its mirrors.
#[derive(Debug, Clone, Default)]
pub struct Observations {
    pub counts: InstanceCounts,
    /// The drains that other datacenters report. Decisions follow them before they are stored, because
    /// servers without a leader or with full disks cannot store them.
    pub drains: Arc<BTreeMap<Datacenter, DatacenterDrain>>,
    /// The stored limits for failed paths and errors. Decisions read this copy instead of the state, so that
    /// cached lookups and forecasts see a change at the same time.
    pub limits: CallerLimitTable,
    pub outages: Outages,
    /// [`FederationView::awaits_earlier_waits`] at the last observation, to notice its end.
    pub awaited_earlier_waits: bool,
    /// Whether this server has run long enough to have discovered all datacenters.
    pub knows_federation: bool,
}

impl Observations {
    /// Returns the active drain of a datacenter, whether it is stored in `state` or only reported by
    /// another datacenter.
    fn drain<'a>(
        &'a self,
        state: &'a CurrentState,
        dc: &Datacenter,
    ) -> Option<&'a DatacenterDrain> {
        let stored = state.drains().get(dc);
        let reported = self.drains.get(dc);
        reported
            .filter(|reported| stored.is_none_or(|stored| reported.supersedes(stored)))
            .or(stored)
            .filter(|drain| drain.is_active())
    }

    /// Returns a hash of what the drains do to the lookups of the callers in `home`. It stays the same when a reported
    /// drain is stored, when a drain pauses, and during the steps that only move other callers.
    pub fn drain_effect(&self, state: &CurrentState, home: &Datacenter) -> u64 {
        let stored = state.drains().all().map(|drain| &drain.datacenter);
        let only_reported = self.drains.keys().filter(|dc| state.drains().get(dc).is_none());
        let effects = stored.chain(only_reported).filter_map(|dc| {
            let drain = self.drain(state, dc)?;
            let percent = drain.moved_percent(dc == home);
            let effect = (dc, percent, &drain.services, &drain.suspended);
            (percent > 0).then(|| BuildHasherDefault::<DefaultHasher>::new().hash_one(effect))
        });
        effects.fold(0, u64::wrapping_add)
    }
}

#[derive(Debug, Clone)]
pub struct DatacenterView {
    pub name: Datacenter,
    pub health: DatacenterHealth,
    /// The local state, or the mirror (this server's copy of the catalog) of a remote datacenter;
    /// `None` if there is no mirror yet.
    pub state: Option<Arc<CurrentState>>,
    pub mirror: MirrorState,
}

impl FederationView {
    /// Returns the view for callers in the datacenter `home`. `others` are sorted by distance.
    pub fn new(
        home: Datacenter,
        state: Arc<CurrentState>,
        default: Option<Arc<FailoverPolicy>>,
        others: impl IntoIterator<Item = DatacenterView>,
    ) -> Self {
        let health = DatacenterHealth::Healthy;
        let home = DatacenterView {
            name: home,
            health,
            state: Some(state.clone()),
            mirror: MirrorState::Current,
        };
        Self {
            datacenters: [home].into_iter().chain(others).collect(),
            failovers: state.failovers().clone(),
            rules: state,
            default,
            observations: Arc::default(),
            assumed_drained: Vec::new(),
            is_last_resort: false,
        }
    }

    pub fn with_observations(mut self, observations: Arc<Observations>) -> Self {
        for dc in &mut self.datacenters {
            dc.mirror = observations.outages.mirror(&dc.name).unwrap_or(dc.mirror);
        }
        Self { observations, ..self }
    }

    /// Returns the view for callers in a remote datacenter that use this server as a fallback server; `None`
    /// if there is no mirror of that datacenter. It counts as healthy, even if it is marked as lost. The view
    /// has the mirrored failovers, but not the limits for failed paths and errors, which mirrors lack.
    pub fn for_callers_in(mut self, dc: &Datacenter) -> Option<Self> {
        let at =
            self.datacenters.iter().position(|known| known.name == *dc && known.state.is_some())?;
        self.datacenters[..=at].rotate_right(1);

        // The datacenter may be marked as lost, but its agent has just sent a request, so its instances may
        // still run.
        self.datacenters[0].health = DatacenterHealth::Healthy;
        self.datacenters[0].mirror = MirrorState::Current;

        let observations = Observations {
            limits: CallerLimitTable::default(),
            ..Observations::clone(&self.observations)
        };
        Some(Self {
            failovers: self.state(dc)?.failovers().clone(),
            observations: Arc::new(observations),
            ..self
        })
    }

    /// Returns the view after the loss of datacenters.
    pub fn assume_lost(&self, lost: &[Datacenter]) -> Self {
        let mut view = self.clone();
        for dc in view.datacenters.iter_mut().filter(|dc| lost.contains(&dc.name)) {
            dc.health = DatacenterHealth::Lost;
        }
        view
    }

    /// Returns the view in which these datacenters are completely drained. They replace the datacenters of an
    /// earlier call; real drains still apply.
    pub fn assume_drained(&self, drained: &[Datacenter]) -> Self {
        Self { assumed_drained: drained.to_vec(), ..self.clone() }
    }

    /// Returns the view in which the last known state of each datacenter is true, unless it is older than `max_stale`.
    pub fn assume_confirmed(&self) -> Self {
        let mut view = Self { is_last_resort: true, ..self.clone() };
        for dc in view.datacenters.iter_mut().filter(|dc| dc.mirror != MirrorState::Expired) {
            dc.health = DatacenterHealth::Healthy;
            dc.mirror = MirrorState::Current;
        }
        view
    }

    /// Returns which unconfirmed instances in `dc` count as healthy for the callers of this view.
    pub fn trust(&self, dc: &Datacenter) -> Trust {
        if self.is_last_resort {
            Trust::LastResort
        } else if dc == self.home() {
            Trust::Local
        } else {
            Trust::Remote
        }
    }

    /// Returns each of the given datacenters for which this server has no mirror.
    pub fn without_mirror(&self, datacenters: &[Datacenter]) -> Vec<Datacenter> {
        datacenters.iter().filter(|dc| self.state(dc).is_none()).cloned().collect()
    }

    pub fn mirror_state(&self, dc: &Datacenter) -> MirrorState {
        self.datacenter(dc).map_or(MirrorState::Expired, |dc| dc.mirror)
    }

    /// Returns until when the latest outage of a datacenter counts as a pause; `None` if that time is over.
    pub fn pause_end(&self, dc: &Datacenter, now: Duration) -> Option<Duration> {
        self.observations.outages.pause_end(dc, self.health(dc), now)
    }

    /// Returns whether the callers' datacenter was rebuilt, and does not know yet which of its
    /// targets were waiting for lookups to move back.
    pub fn awaits_earlier_waits(&self) -> bool {
        self.state(self.home()).and_then(|state| state.rebuild()).is_some_and(|rebuild| {
            rebuild.earlier.is_federated && rebuild.global_records == GlobalRecords::Unknown
        })
    }

    /// Returns a datacenter in which a service had instances, and which this recently started server may not have discovered yet.
    pub fn unmet_datacenter(&self, service: &Text) -> Option<Datacenter> {
        let sizes = self.sizes(service).filter(|_| !self.observations.knows_federation)?;
        let names = sizes.targets.iter().map(|(name, _)| scope::datacenter_of(name));
        names.filter_map(|name| name.parse().ok()).find(|dc| self.datacenter(dc).is_none())
    }

    /// Returns the datacenter of the callers.
    pub fn home(&self) -> &Datacenter {
        &self.datacenters[0].name
    }

    pub fn datacenters(&self) -> &[DatacenterView] {
        &self.datacenters
    }

    pub fn datacenter(&self, name: &Datacenter) -> Option<&DatacenterView> {
        self.datacenters.iter().find(|dc| dc.name == *name)
    }

    /// Returns `Left` for a datacenter that is not known.
    pub fn health(&self, name: &Datacenter) -> DatacenterHealth {
        self.datacenter(name).map_or(DatacenterHealth::Left, |dc| dc.health)
    }

    pub fn state(&self, dc: &Datacenter) -> Option<&CurrentState> {
        self.datacenter(dc)?.state.as_deref()
    }

    /// Returns whether a service has an instance in any datacenter, as far as this server knows.
    pub(crate) fn is_registered(&self, service: &Text) -> bool {
        let mut states = self.datacenters.iter().filter_map(|dc| dc.state.as_deref());
        states.any(|state| state.catalog().instances(service).next().is_some())
    }

    pub fn rules(&self) -> &CurrentState {
        &self.rules
    }

    pub fn counts(&self) -> &InstanceCounts {
        &self.observations.counts
    }

    /// Returns what this server's leader has stored about the sizes of a service's targets.
    pub fn sizes(&self, service: &Text) -> Option<&ServiceSizes> {
        self.rules.sizes().get(&fold(service))
    }

    /// Returns the stored size of the target in `dc` for the lookups of a whole service.
    pub fn whole_size(&self, service: &Text, dc: &Datacenter) -> Option<TargetSize> {
        let mut targets = self.sizes(service)?.targets.iter();
        targets.find(|(name, _)| scope::is_whole_target(name, service, dc)).map(|(_, size)| *size)
    }

    /// Returns how many instances a service lacks in `dc` because they have failed. `count` has all of its instances there.
    pub fn failed_instances(&self, service: &Text, dc: &Datacenter, count: InstanceCount) -> u64 {
        let size = self.whole_size(service, dc).map(|stored| size::present(stored, count));
        size.map_or(count.failed() as u64, |size| size::failed(size, count))
    }

    /// Returns [`Observations::drain_effect`] for the callers of this view.
    pub fn drain_effect(&self) -> u64 {
        self.observations.drain_effect(&self.rules, self.home())
    }

    pub fn default_policy(&self) -> Option<&FailoverPolicy> {
        self.default.as_deref()
    }

    pub fn failover(&self, service: &Text) -> Option<&ServiceFailover> {
        self.failovers.get(&fold(service))
    }

    /// Returns the limits that failed path checks and errors put on the instances of a service in a
    /// datacenter; `None` if there are none.
    pub fn caller_limit(&self, dc: &Datacenter, service: &Text) -> Option<&CallerLimit> {
        self.observations.limits.get(&(fold(service), dc.clone()))
    }

    /// Returns the number of services in a datacenter, without gateways and Causeway's own
    /// services; 0 without a mirror. A proxy counts as the service that it represents.
    pub fn service_count(&self, dc: &Datacenter) -> usize {
        let names = self.state(dc).into_iter().flat_map(application_names);
        BTreeSet::from_iter(names.filter(|name| !is_internal_service(name)).map(|name| fold(&name)))
            .len()
    }

    /// Returns the number of service names in the largest catalog, as an estimate of the cost of a forecast.
    pub fn largest_catalog_len(&self) -> usize {
        let states = self.datacenters.iter().filter_map(|dc| dc.state.as_deref());
        states.map(|state| state.catalog().names().len()).max().unwrap_or(0)
    }

    /// Counts the instances in `dc` that match a lookup; all counts are 0 if there is no mirror of
    /// `dc`. Fails for invalid filters.
    pub fn count(
        &self,
        dc: &Datacenter,
        lookup: &CatalogLookup,
    ) -> Result<InstanceCount, RpcError> {
        let Some(state) = self.state(dc) else { return Ok(InstanceCount::default()) };
        // Use the cached count if possible, because visiting the instances would be most of the cost of a decision.
        if let LookupSubject::Health { service, .. } = &lookup.subject
            && lookup.selection == Selection::default()
            && let Some(count) = self.counts().current(dc, state, &fold(service))
            && count.unconfirmed == 0
        {
            return Ok(count);
        }
        query::count(state, dc, lookup, self.trust(dc))
    }

    /// Returns whether the callers reach a passing instance of a service in their own datacenter without a lookup.
    /// Unconfirmed instances count, too, because a program that has failed moves no callers. `kind` is the value of the
    /// metadata: `true`, or `fixed` for callers that the program cannot move.
    pub fn has_local_callers(&self, service: &Text, kind: &str) -> Result<bool, RpcError> {
        let Some(state) = self.state(self.home()) else { return Ok(false) };
        let mut lookup = FailoverTarget::local(service.clone()).count_lookup(None);
        lookup.selection.service_meta = [(LOCAL_CALLERS_META_KEY.into(), kind.into())].into();
        Ok(query::count(state, self.home(), &lookup, Trust::LastResort)?.healthy > 0)
    }

    /// Returns the percentage of a service's lookups that a drain moves away from `dc`, for the
    /// callers of this view. The service `consul` is never drained, because the servers of other
    /// datacenters have other keys, locks and sessions.
    pub fn drained_percent(&self, dc: &Datacenter, service: &str) -> u8 {
        if service.eq_ignore_ascii_case(CONSUL_SERVICE) {
            return 0;
        }
        if self.assumed_drained.contains(dc) {
            return 100;
        }
        let drain = self.observations.drain(&self.rules, dc);
        drain.map_or(0, |drain| drain.share_for(service, dc == self.home()))
    }

    /// Returns the worst status of the health checks with this name or ID in all datacenters; `None` if there
    /// is no such check. If `owners` is set, only the checks of the listed services count. Their names must be in
    /// lower case, and an empty name selects node checks.
    pub fn worst_check(&self, name: &str, owners: Option<&[String]>) -> Option<CheckStatus> {
        let counts = |(owner, _): &(String, _)| owners.is_none_or(|owners| owners.contains(owner));
        self.checks_named(name).filter(counts).map(|(_, status)| status).max()
    }

    /// Returns the status of each check with this name or ID, beside the name of its service in lower case.
    /// That name is empty for a node check.
    pub fn checks_named(&self, name: &str) -> impl Iterator<Item = (String, CheckStatus)> {
        let states = self.datacenters.iter().filter_map(|dc| dc.state.as_deref());
        states.flat_map(|state| state.catalog().hosts()).flat_map(move |host| {
            let named = host
                .checks()
                .filter(move |check| *check.value.name == *name || *check.value.id == *name);
            named.map(|check| {
                let service = host
                    .instance(&check.value.service_id)
                    .map(|instance| &instance.service().value.name);
                (service.map(|name| name.to_lowercase()).unwrap_or_default(), check.value.status)
            })
        })
    }

    /// Returns the version of the catalog of a datacenter; 0 if it is unknown.
    pub fn catalog_version(&self, dc: &Datacenter) -> u64 {
        self.state(dc).map_or(0, |state| state.catalog().version())
    }

    /// Returns the names of the services that are in any catalog or have a resolver, router or
    /// splitter. A proxy counts as its service, and registered gateways are left out. Names that
    /// only differ in case appear once.
    pub fn service_names(&self) -> BTreeSet<Text> {
        let states = self.datacenters.iter().filter_map(|dc| dc.state.as_deref());
        let entries = [SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER]
            .into_iter()
            .flat_map(|kind| self.rules.config_entries().of_kind(kind))
            .map(|entry| entry.definition.name.clone());
        let mut names: BTreeMap<Text, Text> = BTreeMap::new();
        for name in states.flat_map(application_names).chain(entries) {
            names.entry(fold(&name)).or_insert(name);
        }
        names.into_values().collect()
    }
}

/// Returns the service names that clients look up. A proxy counts under the name of the service that it
/// represents, and gateways are left out. A name may appear more than once.
fn application_names(state: &CurrentState) -> impl Iterator<Item = Text> + '_ {
    state.catalog().names().iter().filter_map(|(name, usage)| {
        if !usage.has_proxies_or_gateways() {
            return Some(name.clone());
        }
        application_name(state, name)
    })
}

/// Returns the name under which clients look up the instances of a service; `None` for gateways, and without instances.
pub(crate) fn application_name(state: &CurrentState, service: &Text) -> Option<Text> {
    let (_, instance) = state.catalog().instances(service).next()?;
    let service = &instance.service().value;
    if service.kind.is_empty() {
        Some(service.name.clone())
    } else {
        service.connect_service().map(Text::from)
    }
}

#[cfg(test)]
mod tests {
    use topology::drain::DrainState;

    use super::*;
    use crate::failover::fixture::{TestFederation, dc};

    fn step(version: u64, share: u8) -> DatacenterDrain {
        let state = DrainState::Draining;
        DatacenterDrain { version, share, state, ..DatacenterDrain::new(dc(2)) }
    }

    /// Returns the views of dc1 and dc2 with a stored and a reported drain.
    fn views(stored: &DatacenterDrain, reported: &DatacenterDrain) -> Vec<FederationView> {
        let mut federation = TestFederation::new(2);
        federation.store_drain(1, stored.clone());
        federation.store_drain(2, stored.clone());
        let drains = Arc::new(BTreeMap::from([(dc(2), reported.clone())]));
        let observations = Arc::new(Observations { drains, ..Observations::default() });
        let observe = |view: FederationView| view.with_observations(observations.clone());
        federation.views().into_iter().map(observe).collect()
    }

    #[test]
    fn the_effect_of_drains_changes_exactly_when_lookups_move() {
        let drains = [
            step(1, 0),
            step(2, 30),
            DatacenterDrain { paused: "errors".to_owned(), ..step(3, 30) },
            DatacenterDrain { suspended: vec!["web".to_owned()], ..step(4, 30) },
            DatacenterDrain { services: vec!["web".to_owned()], ..step(5, 30) },
            step(6, 50),
            step(7, 80),
            DatacenterDrain { state: DrainState::Returned, ..step(8, 80) },
        ];
        let pairs = drains.iter().flat_map(|stored| drains.iter().map(move |it| (stored, it)));
        let all = Vec::from_iter(pairs.map(|(stored, reported)| views(stored, reported)));
        let moved =
            |view: &FederationView| ["web", "db"].map(|it| view.drained_percent(&dc(2), it));

        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            for (one, other) in one.iter().zip(other) {
                assert_eq!(one.drain_effect() == other.drain_effect(), moved(one) == moved(other));
            }
        }
    }
}
