//! Before the first fault: shows that every probe works, and notes what is healthy.
//!
//! An application whose containers have just started gets time. Otherwise, the first failure ends the drill.

use std::time::Duration;

use answers::status::Health;
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{OBSERVE_MIN, POLL_INTERVAL, Runner};
use crate::application::{
    ApplicationError, lister::Lister, observer::SERVICES_MAX, prober::Prober, records::test_record,
    target::FaultTarget,
};

/// How long the drill waits for lookups that an earlier failure has moved. It covers the default hold-down time even after
/// that time has doubled.
const RETURN_TIMEOUT: Duration = Duration::from_secs(180);

impl<T: FaultTarget> Runner<'_, T> {
    /// Starts the probes. Returns since when all of them work.
    pub(super) async fn warm_up(
        &mut self,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> Result<Duration, ApplicationError> {
        self.await_federation().await?;
        // A datacenter whose lookups are still away is idle, and its loss would show nothing.
        let pending = self.await_lookups(RETURN_TIMEOUT).await?.pending;
        self.notes.extend(pending.map(|pending| {
            format!("The drill began before all lookups had moved back after an earlier failure ({pending}).")
        }));

        let mut taken = Vec::new();
        let mut has_announced_wait = false;
        for prober in self.probers.clone() {
            let series = match &prober.lister {
                Some(lister) => {
                    Some(self.try_records(&prober, lister, &taken, &mut has_announced_wait).await?)
                }
                None => None,
            };
            taken.extend(series);
            tasks.spawn(prober.run(series, stop.clone()));
        }

        self.terminal.report("probing before the first fault");
        let mut since = Duration::ZERO;
        loop {
            let failures = self.probers.iter().filter_map(|it| Some((it.last_failure(since)?, it)));
            if let Some(((at, reason), prober)) = failures.max_by_key(|((at, _), _)| *at) {
                self.tolerate(&prober.probe.name, reason, &mut has_announced_wait)?;
                since = at + Duration::from_nanos(1);
            } else if self.probers.iter().all(|it| it.has_worked_since(since)) {
                break;
            }
            self.pause("probing before the first fault", POLL_INTERVAL).await?;
        }
        let listers =
            self.probers.iter().filter_map(|prober| Some((prober, prober.lister.as_ref()?)));
        for ((prober, lister), series) in listers.zip(taken) {
            if let Some(reason) = lister.try_stand_ins(test_record(series)).await {
                let name = &prober.probe.name;
                self.terminal.report(&format!(
                    "no other datacenter can list the records of {name}: {reason}"
                ));
            }
        }

        let skipped = self.observer.watch_services().await;
        if skipped > 0 {
            self.notes.push(format!(
                "Only the first {SERVICES_MAX} services were looked up, and {skipped} were not."
            ));
        }
        self.run_for("probing before the first fault", OBSERVE_MIN).await?;
        match self.probers.iter().find_map(|it| Some((it.last_failure(since)?, it))) {
            Some(((_, reason), prober)) => {
                Err(ApplicationError::Probe { probe: prober.probe.name.clone(), reason })
            }
            None => Ok(since),
        }
    }

    /// Shows that a data probe can write and list. Returns the first number of its series.
    async fn try_records(
        &mut self,
        prober: &Prober,
        lister: &Lister,
        taken: &[u32],
        has_announced_wait: &mut bool,
    ) -> Result<u32, ApplicationError> {
        let name = &prober.probe.name;
        self.terminal.report(&format!("writing and listing a first record of {name}"));
        loop {
            match prober.reserve_series(lister, taken, self.context.random).await {
                Ok(series) => return Ok(series),
                Err(reason) => self.tolerate(name, reason, has_announced_wait)?,
            }
            self.run_for("waiting for the application", OBSERVE_MIN).await?;
        }
    }

    /// Returns the error for a failed probe, unless the application may still be starting.
    fn tolerate(
        &self,
        probe: &str,
        reason: String,
        has_announced_wait: &mut bool,
    ) -> Result<(), ApplicationError> {
        let rest = self.target.layout().started_by - Instant::now();
        if rest.is_zero() {
            return Err(ApplicationError::Probe { probe: probe.to_owned(), reason });
        }
        if !std::mem::replace(has_announced_wait, true) {
            let seconds = rest.as_secs();
            self.terminal.report(&format!("{probe} fails: {reason}. The containers have just started: waiting up to {seconds} s"));
        }
        Ok(())
    }

    /// Notes which datacenters are healthy. Only these have to be healthy again after the faults.
    async fn await_federation(&mut self) -> Result<(), ApplicationError> {
        let layout = self.target.layout();
        let deadline = layout.started_by.max(self.start + OBSERVE_MIN);
        let has_servers = |dc: &&_| {
            layout
                .members
                .as_ref()
                .is_none_or(|all| all.get(*dc).is_some_and(|it| !it.servers.is_empty()))
        };
        let observed = layout.datacenters.iter().filter(has_servers);
        let mut waiting = Vec::from_iter(
            observed.filter(|dc| self.observer.remote_agents(dc).next().is_some()).cloned(),
        );
        if !waiting.is_empty() {
            self.terminal.report("checking the health of the datacenters");
        }
        loop {
            let problem = |dc: &_| self.observer.health_since(dc, &[Health::Healthy]).err();
            self.healthy.extend(waiting.extract_if(.., |dc| problem(dc).is_none()));
            let problems = Vec::from_iter(waiting.iter().filter_map(problem));
            if problems.is_empty() || Instant::now() >= deadline {
                self.notes
                    .extend(problems.iter().map(|it| format!("Before the first fault: {it}")));
                return Ok(());
            }
            self.pause(&format!("waiting for the federation ({})", problems[0]), POLL_INTERVAL)
                .await?;
        }
    }
}
