//! Before the first fault: shows that every probe works, and notes what is healthy.
//!
//! An application whose containers have just started gets time. Otherwise, the first failure ends the drill.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    OBSERVE_MIN, Probes, lister::Lister, lookups::SERVICES_MAX, prober::Prober,
    records::test_record,
};
use crate::{
    drill::{DrillError, ProbeFailure},
    runner::{POLL_INTERVAL, Runner},
    target::FaultTarget,
};

/// How long the drill waits for lookups that an earlier failure has moved. It covers the default hold-down time even after
/// that time has doubled.
const RETURN_TIMEOUT: Duration = Duration::from_secs(180);

/// Long enough for an election, and for servers that have just started to find each other.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);

impl<T: FaultTarget> Runner<'_, T, Probes<'_>> {
    /// Starts the probes, and notes since when all of them work.
    pub(super) async fn warm_up(&mut self, random: u64) -> Result<(), DrillError> {
        self.await_federation().await?;
        // A datacenter to which the lookups have not moved back is idle, so its loss would show nothing.
        let pending = self.await_lookups(RETURN_TIMEOUT).await?.pending;
        self.clients.notes.extend(pending.map(|pending| {
            format!("The drill began before all lookups had moved back after an earlier failure ({pending}).")
        }));

        let mut taken = Vec::new();
        for prober in self.clients.probers.clone() {
            let series = match &prober.lister {
                Some(lister) => Some(self.try_records(&prober, lister, &taken, random).await?),
                None => None,
            };
            taken.extend(series);
            self.clients.tasks.spawn(prober.run(series, self.clients.stop.clone()));
        }

        self.terminal.report("probing before the first fault");
        let mut since = Duration::ZERO;
        loop {
            if let Some((at, failure)) = self.last_failure(since) {
                self.tolerate(failure)?;
                since = at + Duration::from_nanos(1);
            } else if self.clients.probers.iter().all(|it| it.has_worked_since(since)) {
                break;
            }
            self.pause("probing before the first fault", POLL_INTERVAL).await?;
        }
        let probers = self.clients.probers.iter();
        let listers = probers.filter_map(|prober| Some((prober, prober.lister.as_ref()?)));
        for ((prober, lister), series) in listers.zip(taken) {
            if let Some(reason) = lister.try_stand_ins(test_record(series)).await {
                let name = &prober.probe.name;
                self.terminal.report(&format!(
                    "no other datacenter can list the records of {name}: {reason}"
                ));
            }
        }

        let skipped =
            self.clients.lookups.watch_services(self.target.agents(), self.terminal.start).await;
        if skipped > 0 {
            self.clients.notes.push(format!(
                "Only the first {SERVICES_MAX} services were looked up, and {skipped} were not."
            ));
        }
        self.run_for("probing before the first fault", OBSERVE_MIN).await?;
        self.history.measured_from = since;
        self.last_failure(since).map_or(Ok(()), |(_, failure)| Err(failure.into()))
    }

    fn last_failure(&self, since: Duration) -> Option<(Duration, ProbeFailure)> {
        let failures = self.clients.probers.iter().filter_map(|prober| prober.last_failure(since));
        failures.max_by_key(|(at, _)| *at)
    }

    /// Shows that a data probe can write and list. Returns the first number of its series.
    async fn try_records(
        &mut self,
        prober: &Prober,
        lister: &Lister,
        taken: &[u32],
        random: u64,
    ) -> Result<u32, DrillError> {
        let name = &prober.probe.name;
        self.terminal.report(&format!("writing and listing a first record of {name}"));
        loop {
            let began = Instant::now();
            match prober.reserve_series(lister, taken, random).await {
                Ok(series) => return Ok(series),
                Err(reason) => self.tolerate(prober.failure(reason, began.elapsed()))?,
            }
            self.run_for("waiting for the application", OBSERVE_MIN).await?;
        }
    }

    /// Returns the error for a failed probe, unless the application may still be starting.
    fn tolerate(&mut self, failure: ProbeFailure) -> Result<(), DrillError> {
        let rest = self.clients.layout.started_by - Instant::now();
        if rest.is_zero() {
            return Err(failure.into());
        }
        let ProbeFailure { probe, reason, .. } = failure;
        if !std::mem::replace(&mut self.clients.has_announced_wait, true) {
            let seconds = rest.as_secs();
            self.terminal.report(&format!("{probe} fails: {reason}. The containers have just started: waiting up to {seconds} s"));
        }
        Ok(())
    }

    /// Fails if a datacenter stays lost or without a leader. Other problems may be permanent, and are only noted.
    async fn await_federation(&mut self) -> Result<(), DrillError> {
        let deadline = self.clients.layout.started_by.max(Instant::now() + OBSERVE_MIN);
        let mut problems = self.await_health(deadline).await?;
        if let Some(problem) = self.broken_datacenter() {
            self.terminal
                .report(&format!("{problem}: waiting up to {} s", REPAIR_TIMEOUT.as_secs()));
            problems = self.await_health(Instant::now() + REPAIR_TIMEOUT).await?;
        }
        if let Some(problem) = self.broken_datacenter() {
            return Err(DrillError::NotWorking(problem));
        }
        self.clients
            .notes
            .extend(problems.iter().map(|problem| format!("Before the first fault: {problem}")));
        Ok(())
    }
}
