//! The services and checks of a node, and whether the catalog matches them.
//!
//! The state knows which records differ from the catalog, and [`crate::local::sync`] derives the
//! required requests from them. The cost of a change does not depend on the number of records.
//!
//! If only the output of a check changes, the sync is delayed ([`NodeState::output_delay`]), so that a
//! check with constantly changing output does not load the servers. A new [`Utilization`] only waits for
//! seconds. Removed records are remembered until the servers know.
//!
//! A check whose service is not registered is orphaned. It becomes active when the service is
//! registered.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

use api::{
    acl::Secret,
    catalog::{
        CatalogNode, CatalogService, CheckStatus, HealthCheck, StrMap, Text, Utilization, fold,
    },
    definition::{CheckDefinition, Probe, ServiceDefinition, sidecar_id},
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    check_table::{CheckTable, CriticalChecks},
    exposed::ExposedChecks,
    rejected::{ChangeSubject, RejectedChanges},
    spellings::Spellings,
};

/// The longest delay of a new utilization, and so the least time between two writes for it.
const UTILIZATION_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefinitionSource {
    /// The HTTP API. Preserved across restarts.
    Api,
    /// The configuration.
    File,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnknownId {
    #[error("Unknown service {0:?}")]
    Service(Text),
    /// The service of a check is not registered.
    #[error("ServiceID {0:?} does not exist")]
    Owner(Text),
    #[error("Unknown check {0:?}")]
    Check(Text),
}

/// Other services use all ports for sidecars.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no free port for the sidecar service from {} to {}: set its port", .0.start(), .0.end())]
pub struct SidecarPortsExhausted(RangeInclusive<u16>);

/// The last result of a check. Restored after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedResult {
    pub status: CheckStatus,
    pub output: Text,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportOutcome {
    /// Whether clients can see a difference.
    pub changed: bool,
    /// The result to save, if it is a new result of a TTL check.
    pub to_save: Option<SavedResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TickOutcome {
    /// Whether clients can see a difference.
    pub changed: bool,
    /// Expired TTL checks with the results to save.
    pub expired: Vec<(Text, SavedResult)>,
}

#[derive(Debug, Clone)]
pub struct LocalService {
    pub service: CatalogService,
    pub source: DefinitionSource,
    /// Whether it is removed together with the service that it is the sidecar of.
    pub is_sidecar: bool,
    /// The token that it was registered with.
    pub token: Secret,
    /// The tags from the definition. Other clients may have replaced them in the catalog
    /// (`enable_tag_override`).
    defined_tags: Vec<Text>,
}

#[derive(Debug, Clone)]
pub struct LocalCheck {
    pub check: HealthCheck,
    pub definition: CheckDefinition,
    pub source: DefinitionSource,
    /// Whether the catalog matches.
    pub in_sync: bool,
    /// When to sync a changed output.
    pub output_sync_at: Option<Instant>,
    /// What the output in the catalog says.
    pub reported_use: Utilization,
    /// Deadline for the next report of a TTL check.
    pub expires_at: Option<Instant>,
    pub critical_since: Option<Instant>,
    /// Whether the check has had a result.
    pub has_reported: bool,
    /// Whether the check has been anything but critical, or has a result from before the restart of the agent.
    pub has_started: bool,
}

/// A check whose service is not registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OrphanedCheck {
    pub(super) definition: CheckDefinition,
    pub(super) source: DefinitionSource,
}

#[derive(Debug, Default)]
pub struct NodeState {
    /// The node as registered in the catalog.
    pub(super) node: CatalogNode,
    pub(super) output_delay: Duration,
    pub(super) services: BTreeMap<Text, LocalService>,
    service_spellings: Spellings,
    pub(super) checks: CheckTable,
    orphaned: BTreeMap<Text, OrphanedCheck>,
    /// The services that the catalog does not match.
    pub(super) unsynced_services: BTreeSet<Text>,
    /// The address and port of each service that the catalog has, as far as the agent knows.
    pub(super) reported: BTreeMap<Text, (Text, u16)>,
    pub(super) removed_services: BTreeSet<Text>,
    pub(super) removed_checks: BTreeSet<Text>,
    /// Whether the catalog matches the node itself.
    pub(super) node_in_sync: bool,
    /// The services whose watchers must be notified, with an empty ID for the checks of the node.
    pub(super) changed: BTreeSet<Text>,
    pub(crate) rejected: RejectedChanges,
    /// Counts the registrations and removals of services and checks.
    pub(super) definitions_version: u64,
    pub(super) exposed: ExposedChecks,
    /// Whether the last results of the checks are only in the catalog.
    pub(super) inherits_results: bool,
}

impl NodeState {
    /// Creates an empty state. `output_delay` is the maximum delay before a changed output is
    /// synced; zero for none.
    pub fn new(me: CatalogNode, output_delay: Duration) -> Self {
        Self { node: me, output_delay, ..Self::default() }
    }

    pub fn node(&self) -> &CatalogNode {
        &self.node
    }

    /// Replaces the node's metadata. Returns whether it changed.
    pub(super) fn set_meta(&mut self, meta: StrMap) -> bool {
        let changed = self.node.meta != meta;
        if changed {
            self.node.meta = meta;
            self.node_in_sync = false;
        }
        changed
    }

    pub fn services(&self) -> impl Iterator<Item = &LocalService> {
        self.services.values()
    }

    pub fn service(&self, id: &str) -> Option<&LocalService> {
        self.services.get(id)
    }

    /// Returns the service whose record in the catalog has this ID.
    pub(crate) fn service_ignoring_case(&self, id: &str) -> Option<&LocalService> {
        self.service_spellings.find(&self.services, id)
    }

    /// The same for a check.
    pub(crate) fn check_ignoring_case(&self, id: &str) -> Option<&LocalCheck> {
        self.checks.get_ignoring_case(id)
    }

    pub fn checks(&self) -> impl Iterator<Item = &LocalCheck> {
        self.checks.all()
    }

    pub fn check(&self, id: &str) -> Option<&LocalCheck> {
        self.checks.get(id)
    }

    /// Returns whether a check was registered through the API, including orphaned checks.
    pub(super) fn is_api_check(&self, id: &str) -> bool {
        let orphaned = self.orphaned.get(id).map(|it| it.source);
        self.checks.get(id).map(|it| it.source).or(orphaned) == Some(DefinitionSource::Api)
    }

    /// Returns the checks that determine the status of a service: its own, and then those of the node.
    pub fn checks_for(&self, service: &str) -> impl Iterator<Item = &LocalCheck> {
        let own = (!service.is_empty()).then(|| self.checks.of_service(service));
        own.into_iter().flatten().chain(self.checks.of_service(""))
    }

    pub fn critical_checks(&self) -> &CriticalChecks {
        &self.checks.critical
    }

    /// Returns the statuses of the checks that have had a result. Comparing two versions is as fast as
    /// their differences are few.
    pub fn reported_checks(&self) -> &OrdMap<Text, CheckStatus> {
        &self.checks.reported
    }

    /// Returns the worst status of a service's checks and the node's. Maintenance mode is critical.
    pub fn service_status(&self, service: &str) -> CheckStatus {
        self.checks_for(service).map(|it| it.check.status).max().unwrap_or(CheckStatus::Passing)
    }

    /// Returns the IDs of the services and checks that are defined in files.
    pub fn ids_from_files(&self) -> (Vec<Text>, Vec<Text>) {
        let services = self.services.iter().filter(|(_, it)| it.source == DefinitionSource::File);
        let checks = self.checks.all().filter(|it| it.source == DefinitionSource::File);
        let orphaned = self.orphaned.iter().filter(|(_, it)| it.source == DefinitionSource::File);
        let checks = checks.map(|it| &it.check.id).chain(orphaned.map(|(id, _)| id));
        (services.map(|(id, _)| id.clone()).collect(), checks.cloned().collect())
    }

    /// Returns the service that a check belongs to; `None` for checks of the node.
    pub(crate) fn service_of_check(
        &self,
        service: &Text,
    ) -> Result<Option<&LocalService>, UnknownId> {
        if service.is_empty() {
            return Ok(None);
        }
        self.services.get(service).map(Some).ok_or_else(|| UnknownId::Owner(service.clone()))
    }

    /// Returns the checks of a service that are not in `except`, except its maintenance mode.
    pub(super) fn checks_not_in(&self, service: &Text, except: &[Text]) -> Vec<Text> {
        let stale = |entry: &&LocalCheck| {
            entry.definition.probe != Probe::Maintenance && !except.contains(&entry.check.id)
        };
        self.checks.of_service(service).filter(stale).map(|it| it.check.id.clone()).collect()
    }

    /// Registers a service. Returns its checks that were orphaned until now.
    pub(super) fn register_service(
        &mut self,
        mut service: CatalogService,
        source: DefinitionSource,
    ) -> Vec<OrphanedCheck> {
        self.definitions_version += 1;
        self.exposed.add_service(&service);
        cancel_removal(&mut self.removed_services, &service.id);
        let known = self.services.get(&service.id);
        let defined_tags = service.tags.clone();
        // Registering the same tags again keeps the tags that were replaced in the catalog.
        if let Some(known) = known.filter(|it| it.defined_tags == defined_tags)
            && service.enable_tag_override
            && known.service.enable_tag_override
        {
            service.tags.clone_from(&known.service.tags);
        }
        let id = service.id.clone();
        if known.is_none_or(|known| known.service != service) {
            self.unsynced_services.insert(id.clone());
        }
        let has_other_name = |it: &&LocalCheck| it.check.service_name != service.name;
        let of_service = self.checks.of_service(&id).filter(has_other_name);
        let renamed: Vec<Text> = of_service.map(|it| it.check.id.clone()).collect();
        for check in renamed {
            self.checks.update(&check, |entry| {
                entry.check.service_name = service.name.clone();
                entry.in_sync = false;
            });
        }
        self.rejected.forget(&ChangeSubject::Service(id.clone()));
        let token = Secret::default();
        let entry = LocalService { service, source, is_sidecar: false, token, defined_tags };
        self.services.insert(id.clone(), entry);
        self.service_spellings.insert(&id);
        self.changed.insert(id.clone());
        self.take_orphaned(&id)
    }

    /// Sets the properties of a registered service that the catalog does not contain.
    pub(super) fn set_registration(&mut self, id: &Text, is_sidecar: bool, token: Secret) {
        if let Some(entry) = self.services.get_mut(id) {
            (entry.is_sidecar, entry.token) = (is_sidecar, token);
        }
    }

    /// Returns the ID of a service's sidecar, if the sidecar was registered with the service.
    pub(super) fn sidecar_of(&self, service: &Text) -> Option<Text> {
        let id = sidecar_id(service);
        self.services.get(&id).filter(|it| it.is_sidecar).map(|_| id)
    }

    /// Turns sidecars into services of their own. A sidecar without a port keeps the one that it
    /// had, or gets the first free one.
    pub(super) fn with_sidecars(
        &self,
        definitions: Vec<ServiceDefinition>,
        ports: &RangeInclusive<u16>,
    ) -> Result<Vec<ServiceDefinition>, SidecarPortsExhausted> {
        let defined = definitions.iter().flat_map(ServiceDefinition::services).map(|it| it.port);
        let mut taken: BTreeSet<u16> = defined.collect();
        if definitions.iter().any(|it| it.sidecar.is_some()) {
            taken.extend(self.services().map(|it| it.service.port));
        }
        let mut all = Vec::new();
        for mut definition in definitions {
            let sidecar = definition.sidecar.take();
            all.push(definition.with_check_tokens());
            let Some(sidecar) = sidecar else { continue };
            let known = self.service(&sidecar.service.id).map(|it| it.service.port);
            let port = match sidecar.service.port {
                0 => known
                    .filter(|port| ports.contains(port))
                    .or_else(|| ports.clone().find(|port| !taken.contains(port)))
                    .ok_or_else(|| SidecarPortsExhausted(ports.clone()))?,
                port => port,
            };
            taken.insert(port);
            all.push(sidecar.with_sidecar_port(port).with_check_tokens());
        }
        Ok(all)
    }

    /// Stores a check whose service is not registered yet.
    pub(super) fn orphan_check(&mut self, definition: CheckDefinition, source: DefinitionSource) {
        let id = definition.id.clone();
        self.orphaned.insert(id, OrphanedCheck { definition, source });
    }

    pub(super) fn orphaned_checks(&self) -> Vec<OrphanedCheck> {
        self.orphaned.values().cloned().collect()
    }

    pub(super) fn take_orphaned(&mut self, service: &Text) -> Vec<OrphanedCheck> {
        let of_it = |_: &Text, it: &mut OrphanedCheck| it.definition.service_id == *service;
        self.orphaned.extract_if(.., of_it).map(|(_, check)| check).collect()
    }

    /// Registers a check. An existing check keeps its result. Otherwise `last` is the result from
    /// before a restart.
    pub(super) fn register_check(
        &mut self,
        definition: CheckDefinition,
        source: DefinitionSource,
        last: Option<SavedResult>,
        now: Instant,
    ) -> Result<(), UnknownId> {
        let owner = self.service_of_check(&definition.service_id)?;
        let mut check = definition.check();
        check.service_name = owner.map(|it| it.service.name.clone()).unwrap_or_default();
        let known = self.checks.get(&definition.id);
        let has_reported = known.map_or(last.is_some(), |entry| entry.has_reported);
        let has_started = known.map_or(last.is_some(), |entry| entry.has_started);
        if let Some(known) = known {
            (check.status, check.output) = (known.check.status, known.check.output.clone());
        } else if let Some(last) = last {
            (check.status, check.output) = (last.status, last.output);
        }
        let entry = LocalCheck {
            in_sync: known.is_some_and(|entry| entry.in_sync && entry.check == check),
            output_sync_at: known.and_then(|entry| entry.output_sync_at),
            reported_use: known.map(|entry| entry.reported_use).unwrap_or_default(),
            critical_since: (check.status == CheckStatus::Critical)
                .then(|| known.and_then(|entry| entry.critical_since).unwrap_or(now)),
            has_reported,
            has_started: has_started || check.status != CheckStatus::Critical,
            check,
            source,
            expires_at: ttl(&definition).map(|ttl| now + ttl),
            definition,
        };
        cancel_removal(&mut self.removed_checks, &entry.check.id);
        self.orphaned.remove(&entry.check.id);
        self.rejected.forget(&ChangeSubject::Check(entry.check.id.clone()));
        self.changed.insert(entry.check.service_id.clone());
        self.definitions_version += 1;
        self.checks.insert(entry);
        Ok(())
    }

    /// Removes a service with its checks. Returns the IDs of the checks.
    pub(super) fn deregister_service(&mut self, id: &Text) -> Result<Vec<Text>, UnknownId> {
        self.services.remove(id).ok_or_else(|| UnknownId::Service(id.clone()))?;
        self.service_spellings.remove(id);
        self.definitions_version += 1;
        self.unsynced_services.remove(id);
        self.removed_services.insert(id.clone());
        self.changed.insert(id.clone());
        let checks: Vec<Text> = self.checks.of_service(id).map(|it| it.check.id.clone()).collect();
        for check in &checks {
            // The catalog removes them with the service.
            self.checks.remove(check);
        }
        Ok(checks)
    }

    /// Removes a service that is no longer defined in a file. Its checks from the API become
    /// orphaned. Returns the IDs of all its checks.
    pub(super) fn remove_file_service(&mut self, id: &Text) -> Result<Vec<Text>, UnknownId> {
        let of_api = |entry: &&LocalCheck| entry.source == DefinitionSource::Api;
        let added = self.checks.of_service(id).filter(of_api).map(|it| it.definition.clone());
        let added: Vec<CheckDefinition> = added.collect();
        let checks = self.deregister_service(id)?;
        added.into_iter().for_each(|check| self.orphan_check(check, DefinitionSource::Api));
        Ok(checks)
    }

    /// Removes a check, including an orphaned one.
    pub(super) fn deregister_check(&mut self, id: &Text) -> Result<(), UnknownId> {
        if self.orphaned.remove(id).is_some() {
            return Ok(());
        }
        let removed = self.checks.remove(id).ok_or_else(|| UnknownId::Check(id.clone()))?;
        self.changed.insert(removed.check.service_id);
        self.definitions_version += 1;
        self.removed_checks.insert(id.clone());
        Ok(())
    }

    pub(super) fn report(
        &mut self,
        id: &Text,
        status: CheckStatus,
        output: &str,
        now: Instant,
    ) -> Result<ReportOutcome, UnknownId> {
        let delay = self.output_delay;
        let changed_services = &mut self.changed;
        let reported = self.checks.update(id, |entry| {
            let ttl = ttl(&entry.definition);
            entry.expires_at = ttl.map(|ttl| now + ttl);
            entry.has_started |= status != CheckStatus::Critical;
            let is_first = !std::mem::replace(&mut entry.has_reported, true);
            let changed = entry.update(status, output, delay, now) || is_first;
            if changed {
                changed_services.insert(entry.check.service_id.clone());
            }
            let to_save = (changed && ttl.is_some())
                .then(|| SavedResult { status, output: entry.check.output.clone() });
            ReportOutcome { changed, to_save }
        });
        reported.ok_or_else(|| UnknownId::Check(id.clone()))
    }

    /// Expires overdue TTL checks, and marks delayed outputs that are due.
    pub(super) fn tick(&mut self, now: Instant) -> TickOutcome {
        let mut outcome = TickOutcome::default();
        for id in self.checks.due(now) {
            self.checks.update(&id, |entry| {
                entry.tick(now, &mut outcome);
                self.changed.insert(entry.check.service_id.clone());
            });
        }
        outcome
    }

    /// Returns when [`NodeState::tick`] must be called next.
    pub(super) fn next_tick(&self) -> Option<Instant> {
        self.checks.next_deadline()
    }

    /// Returns the services that have been critical for longer than one of their checks allows.
    pub(super) fn critical_too_long(&self, now: Instant) -> BTreeSet<Text> {
        let overdue = |entry: &&LocalCheck| {
            let after = entry.definition.deregister_after;
            !after.is_zero() && entry.critical_since.is_some_and(|since| now - since > after)
        };
        let owners = self.checks.all().filter(overdue).map(|it| it.check.service_id.clone());
        owners.filter(|id| !id.is_empty()).collect()
    }
}

impl LocalCheck {
    /// An expired TTL is a result, too.
    pub(super) fn has_result(&self) -> bool {
        self.has_reported || !self.check.output.is_empty()
    }

    /// Returns when [`LocalCheck::tick`] must be called next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.output_sync_at.into_iter().chain(self.expires_at).min()
    }

    fn tick(&mut self, now: Instant, outcome: &mut TickOutcome) {
        if self.output_sync_at.is_some_and(|due| due <= now) {
            self.output_sync_at = None;
            self.in_sync = false;
        }
        if self.expires_at.is_some_and(|at| at <= now) {
            self.expires_at = None;
            let last = self.check.output.clone();
            let output = if last.is_empty() {
                "TTL expired".to_owned()
            } else {
                format!("TTL expired (last output before timeout follows): {last}")
            };
            outcome.changed |= self.update(CheckStatus::Critical, &output, Duration::ZERO, now);
            let expired = SavedResult { status: CheckStatus::Critical, output: last };
            outcome.expired.push((self.check.id.clone(), expired));
        }
    }

    /// Records a result. Returns whether it differs from the previous one.
    fn update(&mut self, status: CheckStatus, output: &str, delay: Duration, now: Instant) -> bool {
        let same_status = self.check.status == status;
        if same_status && *self.check.output == *output {
            return false;
        }
        if status != CheckStatus::Critical {
            self.critical_since = None;
        } else if !same_status || self.critical_since.is_none() {
            self.critical_since = Some(now);
        }
        self.check.status = status;
        self.check.output = output.into();
        if same_status && !delay.is_zero() {
            let is_new_use = self.check.utilization().differs_from(self.reported_use);
            let due = now + if is_new_use { delay.min(UTILIZATION_DELAY) } else { delay };
            self.output_sync_at = Some(self.output_sync_at.map_or(due, |earlier| earlier.min(due)));
        } else {
            self.in_sync = false;
            self.output_sync_at = None;
        }
        true
    }
}

fn ttl(check: &CheckDefinition) -> Option<Duration> {
    if let Probe::Ttl(ttl) = check.probe { Some(ttl) } else { None }
}

/// The removal of another spelling would remove the new record from the catalog, too.
pub(super) fn cancel_removal(removed: &mut BTreeSet<Text>, id: &Text) {
    let folded = fold(id);
    removed.retain(|other| fold(other) != folded);
}
