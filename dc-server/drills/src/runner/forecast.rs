//! Asks the federation where lookups will go, before a fault loses or drains a datacenter.

use topology::Datacenter;

use super::{DrillClients, Runner};
use crate::{
    drill::{
        forecast::{self, ForecastTarget},
        history::{AffectedTargets, RecordedForecast},
        script::{DrillFault, NodeSelection, NodeSelector},
    },
    processes::faults::{FaultEffect, LookupEffect},
    target::FaultTarget,
};

impl<T: FaultTarget, C: DrillClients> Runner<'_, T, C> {
    /// Asks for the forecast of the next fault, if that takes one healthy datacenter from a settled federation.
    pub(super) async fn ask_forecast(&mut self, fault: &DrillFault, affected: &AffectedTargets) {
        let now = self.now();
        forecast::end(&mut self.history.forecasts, now);
        let dc = taken_datacenter(fault, affected, &self.history.datacenters);
        let Some(dc) = dc.filter(|dc| self.healthy.contains(dc) && self.is_settled()) else {
            return;
        };
        let Some(server) = self.remote_servers(dc).next() else { return };

        let is_drained = fault.kind().lookups == LookupEffect::Drain;
        let target = ForecastTarget { dc: dc.clone(), is_drained };
        let goes_to_nearest = |service: &str| self.clients.goes_to_nearest(service);
        let predictions = server.api.get(&target.path()).await.and_then(|report| {
            forecast::predictions(&report, &target, self.clients.services(), goes_to_nearest)
        });
        let forecast =
            RecordedForecast::new(target, self.history.faults.len(), self.now(), predictions);
        self.history.forecasts.push(forecast);
    }

    /// While agents or links fail, a forecast would describe a state that is about to change.
    fn is_settled(&self) -> bool {
        self.active.iter().all(|(index, fault)| {
            let nodes = &self.history.faults[*index].affected.nodes;
            let hits_agent =
                self.target.agents().iter().any(|agent| nodes.contains(&agent.endpoint.label));
            fault.kind().effect == FaultEffect::None || (!nodes.is_empty() && !hits_agent)
        })
    }
}

/// Returns the one datacenter that a fault takes from the lookups of all others.
fn taken_datacenter<'a>(
    fault: &DrillFault,
    affected: &AffectedTargets,
    all: &'a [Datacenter],
) -> Option<&'a Datacenter> {
    let has_part =
        |side: &[NodeSelector], dc: &Datacenter| side.iter().any(|nodes| nodes.dc == *dc);
    let has_whole = |side: &[NodeSelector], dc: &Datacenter| {
        side.iter().any(|nodes| nodes.dc == *dc && nodes.selection == NodeSelection::All)
    };
    let is_taken = |dc: &&Datacenter| match fault {
        DrillFault::Nodes { kind, nodes } => match kind.lookups {
            LookupEffect::Drain => has_part(nodes, dc),
            LookupEffect::Maintenance => has_whole(nodes, dc),
            LookupEffect::Loss => has_whole(nodes, dc) || affected.lost.contains(*dc),
            LookupEffect::Brief => false,
        },
        DrillFault::Link { from, to, quality, flapping, .. } => {
            let is_cut_from = |other: &Datacenter| {
                (has_whole(from, dc) && has_whole(to, other))
                    || affected.cut_links.contains(&(other.clone(), (*dc).clone()))
            };
            // Of two datacenters, each one loses the other, so only the first side counts.
            quality.cut
                && flapping.is_none()
                && has_part(from, dc)
                && all.iter().filter(|other| other != dc).all(is_cut_from)
        }
    };
    match Vec::from_iter(all.iter().filter(is_taken))[..] {
        [only] => Some(only),
        _ => None,
    }
}
