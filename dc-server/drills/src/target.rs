//! Where a drill injects its faults, and how it reaches the agents there.
//!
//! | target | breaks |
//! | --- | --- |
//! | [`federation`] | the processes or containers of a test federation |
//! | [`compose`] | the user's running Compose projects |
//! | [`programs`] | other machines, with two programs of the user |
//!
//! The last two are an [`application`], which the drill has not started and must leave as it was. Links between containers
//! are always impaired by a [`companion`].

pub(crate) mod agent;
pub mod application;
pub mod companion;
pub mod compose;
mod container_links;
pub(crate) mod down_addresses;
pub(crate) mod evidence;
pub(crate) mod federation;
pub(crate) mod origin;
pub mod programs;
pub(crate) mod request;
pub(crate) mod secrets;

use std::{collections::BTreeSet, time::Duration};

use self::{agent::Agent, evidence::FaultEvidence};
use crate::drill::{
    DrillError, blast_radius::FederationInventory, history::AffectedTargets, script::DrillFault,
};

/// Injects and clears faults. Each injected fault has a number.
pub trait FaultTarget {
    /// Returns the agents that the drill can ask.
    fn agents(&self) -> &[Agent];

    /// Returns the names in each datacenter; `None` if the drill does not know them.
    fn members(&self) -> Option<&FederationInventory>;

    /// Finds out again what runs where, just before a fault.
    fn locate(&mut self) -> impl Future<Output = Result<(), DrillError>> {
        async { Ok(()) }
    }

    /// Returns which requests may fail because of a fault that begins `now`; `None` if the fault selects no node.
    fn blast_radius(&self, _fault: &DrillFault, _now: Duration) -> Option<AffectedTargets> {
        Some(AffectedTargets::default())
    }

    /// Returns the labels of what no longer responds, beyond the blast radius. After an error, the fault must be cleared, too.
    fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> impl Future<Output = Result<BTreeSet<String>, DrillError>>;

    /// `report` gets lines of progress.
    fn clear(
        &mut self,
        number: usize,
        report: &dyn Fn(&str),
    ) -> impl Future<Output = Result<ClearedFault, DrillError>>;

    /// Returns what has happened since the last call. Fails if a fault is no longer in place.
    fn inspect(&mut self) -> impl Future<Output = Result<Vec<TargetEvent>, DrillError>> {
        async { Ok(Vec::new()) }
    }

    /// Returns what was not as it was before the faults, at the last inspection.
    fn not_recovered(&self) -> Vec<String> {
        Vec::new()
    }

    /// Says what has not come back after the faults, for a drill that does not wait for the recovery.
    fn not_returned(&self) -> impl Future<Output = Vec<String>> {
        async { Vec::new() }
    }
}

/// Something that a process or a container did by itself.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{who} {what}")]
pub struct TargetEvent {
    pub(crate) who: String,
    pub(crate) what: String,
}

#[derive(Debug, Clone, Default)]
pub struct ClearedFault {
    /// `None` if the fault was not active, and in a test federation.
    pub(crate) evidence: Option<FaultEvidence>,
    /// How long Docker or the user's program took. That time does not count against the application.
    pub(crate) overhead: Duration,
}
