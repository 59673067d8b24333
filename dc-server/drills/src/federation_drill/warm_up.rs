//! Before the first fault: finds a rate of requests that the machine can sustain, and waits until the federation works.

use std::time::Duration;

use tokio::time::Instant;

use super::{FederationRunner, READY_TIMEOUT};
use crate::{drill::DrillError, target::FaultTarget};

/// Operations of the key clients per second. The last rate leaves an idle machine with two processors enough capacity for a
/// dozen agents.
pub(super) const RATES: [u32; 4] = [30, 60, 125, 250];

/// How long each rate is tried.
const TRIAL_TIME: Duration = Duration::from_secs(2);

/// A machine can sustain a rate if no process waits for a processor or the disk for more than this part of the time. The
/// recovery from a fault needs the remaining capacity.
const WAITING_PART_MAX: f64 = 0.2;

/// How long no request may fail before the first fault.
const CALM_TIME: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl FederationRunner<'_, '_> {
    pub(super) async fn warm_up(&mut self) -> Result<(), DrillError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        self.target.locate().await?;
        let rate = self.find_rate().await?;
        self.terminal.report(&format!("the clients start {rate} operations on keys per second"));
        self.history.rate = Some(rate);

        let steady_since = self.now();
        loop {
            let problems = self.await_health(deadline).await?;
            let Some(problem) =
                problems.into_iter().next().or(self.find_problem(steady_since).await)
            else {
                self.history.measured_from = self.now() - CALM_TIME;
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(DrillError::NotWorking(problem));
            }
            self.run_for(&format!("before the first fault ({problem})"), POLL_INTERVAL).await?;
        }
    }

    /// Raises the rate for as long as the machine can sustain it. The first rate is used in any case.
    async fn find_rate(&mut self) -> Result<u32, DrillError> {
        let mut carried = RATES[0];
        for rate in RATES {
            self.clients.workload.set_rate(rate);
            let began = self.now();
            self.run_for(&format!("trying {rate} operations per second"), TRIAL_TIME).await?;

            let waiting_part =
                self.context.load.since(self.terminal.start).waiting_part(began..self.now());
            if waiting_part > WAITING_PART_MAX
                || self.clients.workload.context.live.failure_since(began).is_some()
            {
                break;
            }
            carried = rate;
        }
        self.clients.workload.set_rate(carried);
        Ok(carried)
    }

    /// Says why no fault can be injected yet. The nodes must also have saved what a long-running federation has on its disks.
    async fn find_problem(&self, steady_since: Duration) -> Option<String> {
        let calm_since = self.now().saturating_sub(CALM_TIME);
        if let Some(failure) = self.clients.workload.context.live.failure_since(calm_since) {
            return Some(failure);
        }
        if calm_since < steady_since {
            return Some("the clients have just started".to_owned());
        }

        let targets = &self.clients.targets;
        let agents =
            Vec::from_iter(targets.datacenters().iter().filter_map(|dc| targets.lookups_in(dc)));
        let caching = Vec::from_iter(agents.iter().map(|(agent, _)| agent.label.as_str()));
        self.target.nodes.unsaved_state(&caching).await
    }
}
