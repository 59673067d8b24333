//! Restores registrations after a restart, and applies changed configuration files.

use std::{collections::BTreeSet, time::Duration};

use api::{
    catalog::{CheckStatus, Text},
    definition::{CheckDefinition, ServiceDefinition},
};
use tokio::time::Instant;
use tracing::warn;

use super::{
    DefinitionSource, LocalError, LocalServices, ignore_unknown,
    state::{OrphanedCheck, SavedResult},
    store::{CHECKS, SERVICES},
};

const FORBIDDEN_SCRIPT: &str = "check not started: it runs a program and was registered through the API, which \
    requires enable_script_checks. Define the check in a configuration file instead, or deregister it";

impl LocalServices {
    /// Applies new definitions from files. Removes services and checks that are no longer defined,
    /// and does not interrupt unchanged ones.
    pub fn reload(
        &self,
        services: Vec<ServiceDefinition>,
        checks: Vec<CheckDefinition>,
    ) -> Result<(), LocalError> {
        let services = self.with(|state| state.with_sidecars(services, &self.0.sidecar_ports))?;
        let (old_services, old_checks) = self.with(|state| state.ids_from_files());
        let of_services = services.iter().flat_map(|it| &it.checks);
        let checks_left: BTreeSet<Text> =
            checks.iter().chain(of_services).map(|it| it.id.clone()).collect();
        let services_left: BTreeSet<&Text> = services.iter().map(|it| &it.service.id).collect();
        for id in old_services.iter().filter(|id| !services_left.contains(id)) {
            self.remove_file_service(id)?;
        }
        for id in old_checks.into_iter().filter(|id| !checks_left.contains(id)) {
            // It may have been removed together with its service.
            ignore_unknown(self.deregister_check(&id))?;
        }
        for mut service in services {
            service.checks.retain(|check| !self.is_unchanged(check));
            self.register_one(service, DefinitionSource::File, false)?;
        }
        for check in checks.into_iter().filter(|check| !self.is_unchanged(check)) {
            self.make_room_for_check(&check.id, DefinitionSource::File)?;
            self.start_or_orphan(check, DefinitionSource::File)?;
        }
        self.notify_changed();
        // All checks from before the restart are registered now.
        *self.0.last_results.lock() = Default::default();
        self.warn_orphaned();
        Ok(())
    }

    /// Removes a service that is no longer defined in a file. Checks added through the API stay on
    /// disk, as after a restart without the service.
    fn remove_file_service(&self, id: &Text) -> Result<(), LocalError> {
        for check in self.with(|state| state.remove_file_service(id))? {
            if self.read(|state| state.is_api_check(&check)) {
                self.0.check_control.stop(&check);
            } else {
                self.remove_check(&check)?;
            }
        }
        self.notify_changed();
        Ok(())
    }

    /// Returns whether a check from a file is already running with the same definition.
    fn is_unchanged(&self, check: &CheckDefinition) -> bool {
        self.read(|state| {
            let there = state.check(&check.id).filter(|it| it.source == DefinitionSource::File);
            there.is_some_and(|it| it.definition == *check)
        })
    }

    /// Logs the checks that do not run because their service is not registered.
    fn warn_orphaned(&self) {
        for OrphanedCheck { definition, source } in self.read(|state| state.orphaned_checks()) {
            let remove = match source {
                DefinitionSource::Api => "deregister the check (PUT /v1/agent/check/deregister/ID)",
                DefinitionSource::File => "remove the check from the configuration",
            };
            warn!(
                check = %definition.id,
                service = %definition.service_id,
                "check not started: its service is not registered. Register it, or {remove}",
            );
        }
    }

    /// Restores the registrations from the store.
    pub(super) fn restore(&self) {
        let Some(store) = &self.0.store else { return };
        for service in store.all(&SERVICES) {
            self.add_service(service, DefinitionSource::Api);
        }
        for check in store.all(&CHECKS) {
            let id = check.id.clone();
            if let Err(error) = self.start_or_orphan(check, DefinitionSource::Api) {
                warn!(check = %id, %error, "could not restore a check");
            }
        }
    }

    /// Adds a saved check whose program may no longer run. It stays critical, because its instance would count as
    /// healthy without it.
    pub(super) fn add_forbidden_script(&self, check: CheckDefinition) -> Result<(), LocalError> {
        let id = check.id.clone();
        // The instance has not failed, so it must stay registered.
        let check = CheckDefinition { deregister_after: Duration::ZERO, ..check };
        let result = SavedResult { status: CheckStatus::Critical, output: FORBIDDEN_SCRIPT.into() };
        self.with(|state| {
            state.register_check(check, DefinitionSource::Api, Some(result), Instant::now())
        })?;
        warn!(check = %id, "{FORBIDDEN_SCRIPT}");
        Ok(())
    }
}
