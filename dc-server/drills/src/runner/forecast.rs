//! Asks the federation where lookups will go, before a fault loses or drains a datacenter.

use std::time::Duration;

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

/// How long lookups may take to leave a lost datacenter.
const FAILOVER_TIME: Duration = Duration::from_secs(5);

impl<T: FaultTarget, C: DrillClients> Runner<'_, T, C> {
    /// Records the forecast for a fault that is about to be injected. There is only one if the fault moves the lookups away
    /// from exactly one healthy datacenter, and if the federation [is settled](Self::is_settled).
    pub(super) async fn ask_forecast(&mut self, fault: &DrillFault, affected: &AffectedTargets) {
        let now = self.now();
        forecast::end(&mut self.history.forecasts, now);
        let dc = vacated_datacenter(fault, affected, &self.history.datacenters);
        let Some(dc) = dc.filter(|dc| self.healthy.contains(dc) && self.is_settled()) else {
            return;
        };
        let Some(server) = self.remote_servers(dc).next() else { return };

        let is_drained = fault.kind().lookups == LookupEffect::Drain;
        let target = ForecastTarget { dc: dc.clone(), is_drained };
        let goes_to_nearest = |service: &str| self.clients.goes_to_nearest(service);
        let report = server.api.get(&format!("/v1/federation/failover?lose={dc}")).await;
        let predictions = report.and_then(|report| {
            forecast::predictions(&report, &target, self.clients.services(), goes_to_nearest)
        });
        // The forecast of a drain only becomes due when all agents report the datacenter as drained.
        let due_at = if is_drained { Duration::MAX } else { self.now() + FAILOVER_TIME };
        let due = due_at..Duration::MAX;
        let fault = self.history.faults.len();
        self.history.forecasts.push(RecordedForecast {
            target: target.dc,
            fault,
            due,
            predictions,
        });
    }

    /// Tells whether no active fault affects an agent or a link. During such a fault, a forecast would describe a state
    /// that is about to change.
    fn is_settled(&self) -> bool {
        self.active.iter().all(|(index, fault)| {
            let nodes = &self.history.faults[*index].affected.nodes;
            let hits_agent =
                self.target.agents().iter().any(|agent| nodes.contains(&agent.endpoint.label));
            fault.kind().effect == FaultEffect::None || (!nodes.is_empty() && !hits_agent)
        })
    }
}

/// Returns the datacenter that no longer answers the lookups of the others during a fault; `None` unless there is exactly one.
fn vacated_datacenter<'a>(
    fault: &DrillFault,
    affected: &AffectedTargets,
    all: &'a [Datacenter],
) -> Option<&'a Datacenter> {
    let has_part =
        |side: &[NodeSelector], dc: &Datacenter| side.iter().any(|nodes| nodes.dc == *dc);
    let has_whole = |side: &[NodeSelector], dc: &Datacenter| {
        side.iter().any(|nodes| nodes.dc == *dc && nodes.selection == NodeSelection::All)
    };
    let is_vacated = |dc: &&Datacenter| match fault {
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
            // A cut between the only two datacenters makes each one lose the other. The forecast is then about the side `from`.
            quality.cut
                && flapping.is_none()
                && has_part(from, dc)
                && all.iter().filter(|other| other != dc).all(is_cut_from)
        }
    };
    match Vec::from_iter(all.iter().filter(is_vacated))[..] {
        [only] => Some(only),
        _ => None,
    }
}
