//! Removes what a new registration replaces: a saved one that a file overrides, and one whose ID only differs in letter
//! case. The catalog has one record for both spellings, so they would overwrite and remove each other there.

use api::catalog::{CatalogService, Text};
use tracing::{info, warn};

use super::{
    LocalError, LocalServices, ignore_unknown,
    state::{DefinitionSource, NodeState},
    store::{CHECKS, RecordKind, SERVICES},
};

impl LocalServices {
    pub(super) fn make_room_for_service(
        &self,
        CatalogService { id, name, .. }: &CatalogService,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        let replaced = self.read(|state| {
            let known = state.service_ignoring_case(id)?;
            let overrides =
                source == DefinitionSource::File && known.source == DefinitionSource::Api;
            let is_other = known.service.id != *id || overrides && known.service.name != *name;
            is_other.then(|| known.service.id.clone())
        });
        if let Some(replaced) = replaced {
            let reason = if replaced == *id {
                "the configuration has another service with this ID"
            } else {
                "IDs must differ in more than their letter case"
            };
            warn!(service = %id, %replaced, "service replaced with its checks: {reason}");
            // The catalog does not remove them with the service, because its record stays.
            let checks: Vec<Text> = self.read(|state| {
                state.checks.of_service(&replaced).map(|it| it.check.id.clone()).collect()
            });
            checks.iter().try_for_each(|check| ignore_unknown(self.deregister_check(check)))?;
            ignore_unknown(self.deregister(&replaced))?;
        }
        self.replace_saved(&SERVICES, id, source)
    }

    pub(super) fn make_room_for_check(
        &self,
        id: &Text,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        let known = self.read(|state| Some(state.check_ignoring_case(id)?.check.id.clone()));
        if let Some(replaced) = known.filter(|known| known != id) {
            warn!(check = %id, %replaced, "check replaced: IDs must differ in more than their letter case");
            ignore_unknown(self.deregister_check(&replaced))?;
        }
        self.replace_saved(&CHECKS, id, source)
    }

    /// Removes the saved registration from the API that one from a file replaces.
    fn replace_saved<T>(
        &self,
        kind: &RecordKind<T>,
        id: &Text,
        source: DefinitionSource,
    ) -> Result<(), LocalError> {
        let Some(store) = &self.0.store else { return Ok(()) };
        if source == DefinitionSource::Api {
            return Ok(());
        }
        // Saved registrations that are not in use, for example of later versions, are kept.
        let is_in_use = |state: &mut NodeState| {
            let service = state.service(id);
            service.is_some_and(|it| it.source == DefinitionSource::Api) || state.is_api_check(id)
        };
        if self.with(is_in_use) && store.contains(kind, id) {
            info!(%id, "the configuration replaces a registration through the API");
            store.remove(kind, id)?;
        }
        Ok(())
    }
}
