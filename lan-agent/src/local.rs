//! The services and checks of the local node.
//!
//! ```text
//! API, files ──▶ LocalServices ──▶ disk                 registrations from the API
//!                     │  ▲
//!                     │  └── results of checks
//!                     ├────▶ CheckControl               starts and stops checks
//!                     └────▶ sync ──▶ servers           updates the catalog ([`crate::agent::anti_entropy`])
//! ```
//!
//! The agent is authoritative for its node: it corrects differences in the catalog (anti-entropy).
//! [`state`] holds the registrations and [`sync`] computes the required catalog changes, both as
//! pure functions. Registrations from the API are on disk before the request is answered; they are
//! saved and synced at the same time. A failed sync is retried until it succeeds.
//!
//! A restart and a reload lead to the same state: the definitions from files, and everything
//! registered through the API. If both define the same service or check, the file takes precedence,
//! as in Consul. A check whose service is not registered is logged, and starts once the service is
//! registered.

pub mod check_metrics;
pub mod state;
pub mod store;
pub mod sync;

pub(crate) mod expiry;
pub(crate) mod results;

mod check_table;
mod exposed;
mod rejected;
mod reload;
mod replacement;
mod service_watch;
mod spellings;

use std::{
    net::IpAddr,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    acl::Secret,
    catalog::{CatalogNode, CatalogService, CheckStatus, ServiceAddress, StrMap, Text},
    definition::{CheckDefinition, Probe, ServiceDefinition},
};
use parking_lot::Mutex;
use results::LastResults;
use serde::Serialize;
use service_watch::ServiceWatchers;
use state::{DefinitionSource, NodeState, OrphanedCheck, SidecarPortsExhausted, UnknownId};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};
use topology::NodeName;
use tracing::warn;

use crate::tokens::TokenValues;
pub use exposed::EXPOSE_PORTS;
pub use service_watch::ServiceWatch;
use store::{
    CHECKS, RecordKind, RegistrationStore, SERVICES, StoreError, StoredService, TTL_STATUSES,
};

/// How long a request waits until the servers know its change. Slightly longer than servers hold
/// writes without a leader (`performance.rpc_hold_timeout`, 7 s).
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_millis(7500);

/// Starts and stops checks. Results are reported to [`LocalServices::report`].
pub trait CheckControl: Send + Sync + 'static {
    /// Starts a check. Replaces a running one with the same ID. Must not block: the state is locked.
    fn start(&self, check: &CheckDefinition);

    /// Stops a check and its current run.
    fn stop(&self, id: &Text);
}

#[derive(Debug, Clone)]
pub struct Config {
    /// The node as registered in the catalog.
    pub node: CatalogNode,
    /// Maximum delay before a changed output is synced; zero to sync immediately.
    pub output_delay: Duration,
    /// Whether to discard the output of checks.
    pub discard_output: bool,
    /// Maximum size of stored output in bytes.
    pub output_len_max: usize,
    /// Whether checks registered through the API may run programs (`enable_script_checks`).
    pub remote_scripts: bool,
    /// For sidecars without a port of their own.
    pub sidecar_ports: RangeInclusive<u16>,
    /// For checks that run through a proxy.
    pub expose_ports: RangeInclusive<u16>,
}

#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error(transparent)]
    Unknown(#[from] UnknownId),
    #[error(transparent)]
    SidecarPorts(#[from] SidecarPortsExhausted),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "registered, but lost when the agent restarts: {0}. Repeat the request when it can be written"
    )]
    NotSaved(#[source] StoreError),
}

/// The services and checks of the local node. Clones share them.
#[derive(Clone)]
pub struct LocalServices(pub(crate) Arc<LocalInner>);

pub(crate) struct LocalInner {
    discard_output: AtomicBool,
    output_len_max: usize,
    remote_scripts: bool,
    state: Mutex<NodeState>,
    store: Option<RegistrationStore>,
    check_control: Arc<dyn CheckControl>,
    /// Notified if there are changes to sync.
    pub(crate) sync_needed: Notify,
    /// Notified if a request waits for a sync.
    pub(crate) sync_requested: Notify,
    /// Notified if the catalog was replaced.
    pub(crate) full_sync_needed: Notify,
    /// Incremented with every change that clients can see.
    pub(crate) changes: watch::Sender<u64>,
    watchers: ServiceWatchers,
    /// The value of `changes` that the last sync attempt covered, successful or not; `None` while
    /// no task syncs.
    pub(crate) attempted_changes: watch::Sender<Option<u64>>,
    pub(crate) failures: AtomicU64,
    last_sync: Mutex<SyncTimes>,
    sidecar_ports: RangeInclusive<u16>,
    expose_ports: RangeInclusive<u16>,
    /// From before the restart.
    last_results: Mutex<LastResults>,
}

/// Times of the last successful syncs.
#[derive(Debug, Clone, Copy, Default)]
struct SyncTimes {
    last: Option<Instant>,
    last_full: Option<Instant>,
}

/// The sync state between this node and the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncStatus {
    /// Failed attempts since the last successful one.
    pub failures: u64,
    /// Number of changes that are not synced yet.
    pub pending: usize,
    /// Time since the last successful sync.
    pub last: Option<Duration>,
    /// Time since the last successful full comparison with the catalog.
    pub last_full: Option<Duration>,
}

impl LocalServices {
    /// Restores the registrations from the store. Unreadable files are logged and kept.
    pub fn new(
        config: Config,
        store: Option<RegistrationStore>,
        check_control: Arc<dyn CheckControl>,
    ) -> Self {
        let mut state = NodeState::new(config.node, config.output_delay);
        state.inherits_results = store.as_ref().is_some_and(|it| !it.results_path().exists());
        let last_results = store.as_ref().map(|store| LastResults::read(&store.results_path()));
        let shared = LocalInner {
            state: Mutex::new(state),
            store,
            check_control,
            sync_needed: Notify::new(),
            sync_requested: Notify::new(),
            full_sync_needed: Notify::new(),
            changes: watch::Sender::new(0),
            watchers: ServiceWatchers::default(),
            attempted_changes: watch::Sender::new(None),
            failures: AtomicU64::new(0),
            last_sync: Mutex::default(),
            discard_output: AtomicBool::new(config.discard_output),
            output_len_max: config.output_len_max,
            remote_scripts: config.remote_scripts,
            sidecar_ports: config.sidecar_ports,
            expose_ports: config.expose_ports,
            last_results: Mutex::new(last_results.unwrap_or_default()),
        };
        let local = Self(Arc::new(shared));
        local.restore();
        local
    }

    /// Compares this node with the catalog now, because that was replaced.
    pub fn compare_with_catalog(&self) {
        self.0.full_sync_needed.notify_one();
    }

    /// Registers a service with its checks and its sidecar. With `replace`, removes other checks of
    /// them.
    ///
    /// Registrations from the API are on disk when this returns.
    pub fn register(
        &self,
        definition: ServiceDefinition,
        source: DefinitionSource,
        replace: bool,
    ) -> Result<(), LocalError> {
        let services =
            self.with(|state| state.with_sidecars(vec![definition], &self.0.sidecar_ports))?;
        services.into_iter().try_for_each(|service| self.register_one(service, source, replace))
    }

    /// Registers a service whose sidecar is separate.
    fn register_one(
        &self,
        definition: ServiceDefinition,
        source: DefinitionSource,
        replace: bool,
    ) -> Result<(), LocalError> {
        let ServiceDefinition { service, checks, is_sidecar, token, .. } = definition;
        let id = service.id.clone();
        let unused = service.proxy.value("").map(api::config_entry::effects::of_proxy);
        if let Some(fields) = unused.filter(|fields| !fields.is_empty()) {
            warn!(service = %id, ?fields, "proxy registered with fields that have no effect");
        }
        // The rule is the same as for nodes.
        let dns_name = idna::domain_to_ascii(&service.name).unwrap_or_default();
        if !NodeName::new(dns_name).is_ok_and(|name| name.is_dns_label()) {
            warn!(
                service = ?service.name,
                "DNS clients may not find the service: its name should consist of letters, digits \
                 and dashes, and have at most 63 characters"
            );
        }
        let stored = StoredService { service, is_sidecar, token };
        self.make_room_for_service(&stored.service, source)?;
        checks.iter().try_for_each(|check| self.make_room_for_check(&check.id, source))?;
        let orphaned = self.add_service(stored.clone(), source);
        for OrphanedCheck { definition, source } in orphaned {
            self.start_check(definition, source)?;
        }
        checks.iter().try_for_each(|check| self.start_check(check.clone(), source))?;
        if replace {
            let named: Vec<Text> = checks.iter().map(|check| check.id.clone()).collect();
            let stale = self.with(|state| state.checks_not_in(&id, &named));
            stale.iter().try_for_each(|check| self.deregister_check(check))?;
        }
        self.notify_changed();
        // The disk and the servers need about the same time, so both start now.
        self.save(&SERVICES, &id, &stored, source)?;
        checks.iter().try_for_each(|check| self.save(&CHECKS, &check.id, check, source))
    }

    /// Adds a service to the state. Returns its checks that were orphaned until now.
    fn add_service(&self, stored: StoredService, source: DefinitionSource) -> Vec<OrphanedCheck> {
        let StoredService { mut service, is_sidecar, token } = stored;
        add_ip_addresses(&mut service);
        self.with(|state| {
            let id = service.id.clone();
            let orphaned = state.register_service(service, source);
            state.set_registration(&id, is_sidecar, token);
            orphaned
        })
    }

    /// Registers a check of the node or of a registered service.
    pub fn register_check(
        &self,
        check: CheckDefinition,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        self.with(|state| state.service_of_check(&check.service_id).map(drop))?;
        self.make_room_for_check(&check.id, source)?;
        self.start_check(check.clone(), source)?;
        self.notify_changed();
        self.save(&CHECKS, &check.id, &check, source)
    }

    /// Saves a registration from the API, which is already in effect.
    fn save<T: Serialize>(
        &self,
        kind: &RecordKind<T>,
        id: &Text,
        value: &T,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        match &self.0.store {
            Some(store) if source == DefinitionSource::Api => {
                store.save(kind, id, value).map_err(LocalError::NotSaved)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn start_check(
        &self,
        check: CheckDefinition,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        if source == DefinitionSource::Api && check.probe.runs_programs() && !self.0.remote_scripts
        {
            return self.add_forbidden_script(check);
        }

        let last = match check.probe {
            Probe::Ttl(_) => {
                self.0.store.as_ref().and_then(|store| store.get(&TTL_STATUSES, &check.id))
            }
            _ => self.0.last_results.lock().get(&check),
        };
        self.with(|state| state.register_check(check.clone(), source, last, Instant::now()))?;
        self.with(|state| self.0.check_control.start(&state.exposed.route(&check)));
        Ok(())
    }

    /// Starts a check, or marks it as orphaned if its service is not registered.
    fn start_or_orphan(
        &self,
        check: CheckDefinition,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        match self.start_check(check.clone(), source) {
            Err(LocalError::Unknown(_)) => {
                self.with(|state| state.orphan_check(check, source));
                Ok(())
            }
            started => started,
        }
    }

    /// Removes a service with its checks and its sidecar.
    pub fn deregister(&self, id: &Text) -> Result<(), LocalError> {
        if let Some(sidecar) = self.with(|state| state.sidecar_of(id)) {
            self.deregister(&sidecar)?;
        }
        for orphaned in self.with(|state| state.take_orphaned(id)) {
            self.remove_check(&orphaned.definition.id)?;
        }
        let checks = self.with(|state| state.deregister_service(id))?;
        if let Some(store) = &self.0.store {
            store.remove(&SERVICES, id)?;
        }
        checks.iter().try_for_each(|check| self.remove_check(check))?;
        self.notify_changed();
        Ok(())
    }

    pub fn deregister_check(&self, id: &Text) -> Result<(), LocalError> {
        let known = self.with(|state| state.deregister_check(id));
        // The file may exist even if the check was not restored.
        self.remove_check(id)?;
        known?;
        self.notify_changed();
        Ok(())
    }

    fn remove_check(&self, id: &Text) -> Result<(), LocalError> {
        self.0.check_control.stop(id);
        if let Some(store) = &self.0.store {
            store.remove(&CHECKS, id)?;
            store.remove(&TTL_STATUSES, id)?;
        }
        Ok(())
    }

    /// Records the result of a check.
    ///
    /// Returns an error if the check does not exist.
    pub fn report(&self, id: &Text, health: CheckStatus, output: &str) -> Result<(), LocalError> {
        let output = if self.0.discard_output.load(Ordering::Relaxed) { "" } else { output };
        let now = Instant::now();
        let reported = self.with(|state| state.report(id, health, output, now))?;
        if let (Some(status), Some(store)) = (reported.to_save, &self.0.store) {
            store.save(&TTL_STATUSES, id, &status)?;
        }
        if reported.changed {
            self.notify_changed();
        }
        Ok(())
    }

    /// Enables or disables the maintenance mode of a service, or of the node for `None`.
    /// Implemented as a critical check, which is registered with `token`.
    pub fn set_maintenance(
        &self,
        service: Option<&Text>,
        enable: bool,
        reason: &str,
        token: Secret,
    ) -> Result<(), LocalError> {
        if enable {
            let check = CheckDefinition { token, ..CheckDefinition::maintenance(service, reason) };
            return self.register_check(check, DefinitionSource::Api);
        }
        ignore_unknown(self.deregister_check(&CheckDefinition::maintenance_id(service)))
    }

    /// Calls `at` with the current state. The state is locked meanwhile, so `at` must not block.
    pub fn read<T>(&self, at: impl FnOnce(&NodeState) -> T) -> T {
        self.with(|state| at(state))
    }

    /// Returns the maximum stored output of a check in bytes.
    pub fn output_len_max(&self, check: &CheckDefinition) -> usize {
        check.output_limit(self.0.output_len_max)
    }

    /// Changes whenever clients can see a change. [`LocalServices::watch`] follows a single service.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Starts a sync and waits until the servers know all changes made so far, or the sync has
    /// failed. Errors are logged. Concurrent callers share one sync.
    pub async fn sync(&self) {
        let made = *self.0.changes.borrow();
        let mut attempted = self.0.attempted_changes.subscribe();
        let is_covered = |changes: &Option<u64>| changes.is_none_or(|changes| changes >= made);
        if !is_covered(&attempted.borrow_and_update()) {
            self.0.sync_requested.notify_one();
        }
        let waiting = attempted.wait_for(is_covered);
        if timeout(SYNC_TIMEOUT, waiting).await.is_err() {
            warn!(
                waited = ?SYNC_TIMEOUT,
                "change not synced to the servers yet; continuing in the background"
            );
        }
    }

    pub fn sync_status(&self) -> SyncStatus {
        let last_sync = *self.0.last_sync.lock();
        SyncStatus {
            failures: self.0.failures.load(Ordering::Relaxed),
            pending: self.read(|state| sync::plan(state, &TokenValues::default()).len()),
            last: last_sync.last.map(|at| at.elapsed()),
            last_full: last_sync.last_full.map(|at| at.elapsed()),
        }
    }

    /// Records a successful sync.
    pub(crate) fn record_sync(&self, full: bool) {
        let mut last_sync = self.0.last_sync.lock();
        let now = Some(Instant::now());
        last_sync.last = now;
        if full {
            last_sync.last_full = now;
        }
    }

    pub fn set_discard_output(&self, discard: bool) {
        self.0.discard_output.store(discard, Ordering::Relaxed);
    }

    /// Replaces the node's metadata in the catalog.
    pub fn set_node_meta(&self, meta: StrMap) {
        if self.with(|state| state.set_meta(meta)) {
            self.notify_changed();
        }
    }

    fn notify_changed(&self) {
        let changed = self.with(|state| {
            let rerouted = state.expose_checks(&self.0.expose_ports);
            rerouted.iter().for_each(|check| self.0.check_control.start(check));
            std::mem::take(&mut state.changed)
        });
        self.0.watchers.wake(&changed);
        self.0.changes.send_modify(|count| *count += 1);
        self.0.sync_needed.notify_one();
    }

    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut NodeState) -> T) -> T {
        act(&mut self.0.state.lock())
    }
}

/// Adds the address of a service under the tags of its IP version, as in Consul.
fn add_ip_addresses(service: &mut CatalogService) {
    let tags = match service.address.parse() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return,
    };
    for tag in tags {
        let own = || ServiceAddress { address: service.address.clone(), port: service.port };
        service.tagged_addresses.entry(tag.into()).or_insert_with(own);
    }
}

/// Treats the removal of something that does not exist as success.
pub(crate) fn ignore_unknown(removed: Result<(), LocalError>) -> Result<(), LocalError> {
    match removed {
        Err(LocalError::Unknown(_)) => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests;
