//! Which stored ceilings wait for an operator. Pure functions.

use api::catalog::Text;
use state::{
    ReplicatedState,
    catalog::FoldedKey,
    failovers::{CeilingCause, ReturnPhase, StoredCeiling},
};
use topology::Datacenter;

use super::scope;

/// Returns whether a ceiling waits for an operator if its return is manual.
pub(crate) fn awaits_permission(stored: &StoredCeiling) -> bool {
    stored.phase == ReturnPhase::Waiting && stored.cause != CeilingCause::Deployment
}

/// Returns the services and the names of the targets in `home` whose return needs the permission of an operator if
/// it is manual.
pub(crate) fn local_waits<'a>(
    state: &'a ReplicatedState,
    home: &'a Datacenter,
) -> impl Iterator<Item = (&'a FoldedKey, &'a Text)> {
    state.failovers().all().flat_map(move |(service, record)| {
        let waiting = record.ceilings.iter().filter(|stored| awaits_permission(stored));
        let local =
            waiting.filter(move |stored| scope::datacenter_of(&stored.target) == home.as_str());
        local.map(move |stored| (service, &stored.target))
    })
}
