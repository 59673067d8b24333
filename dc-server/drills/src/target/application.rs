//! What a drill needs to know about a running application, beyond how to inject faults into it.

use std::collections::BTreeMap;

use tokio::time::Instant;
use topology::Datacenter;

use super::{
    FaultTarget,
    agent::Agent,
    down_addresses::DownAddresses,
    origin::{Origin, Place},
};
use crate::drill::{DrillError, blast_radius::FederationInventory, script::DrillFault};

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
    pub(crate) members: Option<FederationInventory>,
    pub(crate) agents: Vec<Agent>,
    /// What the drill cannot observe, for the report.
    pub(crate) notes: Vec<String>,
    /// Why the probes may pass although the application has no failover.
    pub(crate) warnings: Vec<String>,
    /// The ports of this machine that lead to a container in a datacenter, with that container's name and datacenter.
    pub(crate) published: BTreeMap<u16, (String, Datacenter)>,
    pub(crate) down_addresses: DownAddresses,
    /// Until then the application may still be starting, so the drill waits for it instead of giving up.
    pub(crate) started_by: Instant,
}

/// Why a fault cannot be injected.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Obstacle {
    /// The application has nothing that the fault could hit.
    DoesNotApply(String),
    /// The fault could happen to the application, but the drill cannot cause it.
    CannotInject(String),
}

pub trait ApplicationTarget: FaultTarget {
    fn layout(&self) -> &ApplicationLayout;

    /// Says what a fault will do, or why it cannot be injected. Changes nothing.
    fn describe(&self, fault: &DrillFault) -> Result<String, Obstacle>;

    /// Returns the place that the `from` of a probe names.
    fn place(&self, from: &str) -> Result<Place, String>;

    /// Returns a similar place in each other datacenter.
    fn stand_ins(&self, _place: &Place) -> Vec<Place> {
        Vec::new()
    }

    /// Makes sure that all faults can be injected, and that requests can be sent from all origins.
    fn prepare(
        &mut self,
        _faults: &[&DrillFault],
        _origins: &[&Origin],
    ) -> impl Future<Output = Result<(), DrillError>> {
        async { Ok(()) }
    }

    fn container_ids(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns what has ended with success since the first fault, and is therefore not expected to run again.
    fn finished_jobs(&self) -> Vec<String> {
        Vec::new()
    }
}
