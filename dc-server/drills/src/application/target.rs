//! What a drill needs from the place where the application runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;
use topology::Datacenter;

use super::{
    ApplicationError, agent::Agent, down_addresses::DownAddresses, evidence::FaultEvidence,
    origin::Place, prober::PlacedProbe,
};
use crate::drill::{blast_radius::FederationInventory, script::DrillFault};

/// What is known about the application before a drill.
#[derive(Debug, Clone)]
pub struct ApplicationLayout {
    /// Reports with the same name can be compared.
    pub name: String,
    /// Its size, in a sentence.
    pub description: String,
    /// What stands where, in lines.
    pub overview: Vec<String>,
    /// Sorted, and at least one.
    pub datacenters: Vec<Datacenter>,
    /// The names in each datacenter; `None` if the drill does not know them.
    pub(super) members: Option<FederationInventory>,
    pub(super) agents: Vec<Agent>,
    /// What the drill cannot observe, for the report.
    pub(super) notes: Vec<String>,
    /// Why the probes may pass although the application has no failover.
    pub(super) warnings: Vec<String>,
    /// The ports of this machine that lead to a container in a datacenter, with that container's name and datacenter.
    pub(super) published: BTreeMap<u16, (String, Datacenter)>,
    pub(super) down_addresses: DownAddresses,
    /// Until then the application may still be starting, so the drill waits for it instead of giving up.
    pub(super) started_by: Instant,
}

/// Something that a container did by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetEvent {
    pub(super) who: String,
    pub(super) what: String,
}

/// Why a fault cannot be injected.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Obstacle {
    /// The application has nothing that the fault could hit.
    DoesNotApply(String),
    /// The fault could happen to the application, but the drill cannot cause it.
    CannotInject(String),
}

#[derive(Debug, Clone, Default)]
pub struct ClearedFault {
    /// `None` if the fault was not active.
    pub(super) evidence: Option<FaultEvidence>,
    /// How long Docker or the user's program took. That time does not count against the application.
    pub(super) overhead: Duration,
}

/// Injects and clears faults. Each injected fault has a number.
pub trait FaultTarget {
    fn layout(&self) -> &ApplicationLayout;

    /// Says what a fault will do, or why it cannot be injected. Changes nothing.
    fn describe(&self, fault: &DrillFault) -> Result<String, Obstacle>;

    /// Returns the place that the `from` of a probe names.
    fn place(&self, from: &str) -> Result<Place, String>;

    /// Returns a similar place in each other datacenter.
    fn stand_ins(&self, place: &Place) -> Vec<Place>;

    /// Makes sure that all faults can be injected and all probes can run.
    fn prepare(
        &mut self,
        faults: &[&DrillFault],
        probes: &[PlacedProbe],
    ) -> impl Future<Output = Result<(), ApplicationError>>;

    /// Finds out again what runs where, just before a fault.
    fn locate(&mut self) -> impl Future<Output = Result<(), ApplicationError>>;

    /// Returns the labels of what no longer responds. After an error, the fault must be cleared, too.
    fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> impl Future<Output = Result<BTreeSet<String>, ApplicationError>>;

    /// `report` gets lines of progress.
    fn clear(
        &mut self,
        number: usize,
        report: &dyn Fn(&str),
    ) -> impl Future<Output = Result<ClearedFault, ApplicationError>>;

    /// Returns what has happened since the last call. Fails if a fault is no longer in place.
    fn inspect(&mut self) -> impl Future<Output = Result<Vec<TargetEvent>, ApplicationError>>;

    /// Returns what was not as it was before the faults, at the last inspection.
    fn not_recovered(&self) -> Vec<String>;

    /// Returns what has ended with success since the first fault, and is therefore not expected to run again.
    fn finished_jobs(&self) -> Vec<String> {
        Vec::new()
    }

    /// Says what has not come back after the faults, for a drill that does not wait for the recovery.
    fn not_returned(&self) -> impl Future<Output = Vec<String>>;
}
