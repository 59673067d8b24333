//! Executes the steps of a drill on a [`FaultTarget`], while its [`DrillClients`] send requests.
//!
//! ```text
//!   [ break | run | observe | promote | expect | hold, clear, recover ]... ─▶ hold, clear, recover
//! ```
//!
//! The runner only records what happens. The limits are evaluated afterwards, from its history.
//!
//! The runner only notices Ctrl-C while it waits, so it never stops halfway through injecting or clearing a fault.

mod forecast;
pub(crate) mod observer;
pub(crate) mod terminal;
mod wait;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use self::{observer::HealthObserver, terminal::Terminal};
use crate::{
    drill::{
        DrillError,
        forecast::end as end_forecast,
        history::{DrillHistory, InjectedFault, SkippedStep},
        script::{DrillFault, DrillScript, DrillStep, ExpectedState, Flapping},
    },
    load_monitor::LoadMonitor,
    processes::{
        faults::{FaultKind, LookupEffect},
        progress::ProgressReporter,
    },
    target::{ClearedFault, FaultTarget, TargetEvent},
};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Pause between two inspections of the target. It is longer than [`POLL_INTERVAL`], because an inspection may run `docker`.
const INSPECT_INTERVAL: Duration = Duration::from_secs(1);

pub struct RunContext<'a> {
    pub progress: &'a dyn ProgressReporter,
    pub interrupt: &'a CancellationToken,
    pub load: &'a LoadMonitor,
}

/// Sends the requests that decide the verdict of a drill: the built-in clients, or the user's probes.
pub(crate) trait DrillClients: Sized {
    /// Whether the clients use the user's application, and not only Causeway.
    const IS_APPLICATION: bool;

    /// Returns a few words for the status line.
    fn status(&self) -> String;

    /// Returns the services that the clients look up, each with the datacenters in which it is looked up.
    fn services(&self) -> &BTreeMap<Arc<str>, Vec<Datacenter>>;

    /// Tells whether measured round-trip times decide where a service fails over to.
    fn goes_to_nearest(&self, _service: &str) -> bool {
        false
    }

    /// Tells the clients that a fault was injected or cleared at this time.
    fn note_change(&self, _at: Duration) {}

    /// Runs just before faults are cleared, so that the clients can keep them in place for longer.
    async fn hold(_runner: &mut Runner<'_, impl FaultTarget, Self>) -> Result<(), DrillError> {
        Ok(())
    }

    /// Returns since when a state holds, or what is missing. The runner checks the health and the drains itself.
    async fn check(
        &mut self,
        state: &ExpectedState,
        history: &DrillHistory,
    ) -> Result<Duration, String>;

    /// Returns since when the requests succeed again, or what is missing. All processes or containers of the target
    /// have been back since `settled_at`.
    async fn check_recovered(
        &self,
        settled_at: Duration,
        history: &DrillHistory,
    ) -> Result<Duration, String>;
}

pub(crate) struct Runner<'a, T, C> {
    pub(crate) target: &'a mut T,
    pub(crate) clients: C,
    pub(crate) terminal: &'a Terminal<'a>,
    pub(crate) context: &'a RunContext<'a>,
    pub(crate) history: DrillHistory,
    /// What each cleared fault has done, by the index of the fault in the history.
    pub(crate) cleared: BTreeMap<usize, ClearedFault>,
    /// When the last fault was completely undone.
    pub(crate) restored_at: Duration,
    pub(crate) events: Vec<(Duration, TargetEvent)>,
    script: &'a DrillScript,
    observer: HealthObserver,
    inspected: Instant,
    /// The datacenters that were healthy before the first fault. Only these have to be healthy again.
    healthy: Vec<Datacenter>,
    /// The datacenters of an application that the drill has drained. Their lookups have to move back before the drill ends,
    /// so that the application is left as it was.
    drained: BTreeSet<Datacenter>,
    /// The faults that are in place, each with its index in the history.
    active: Vec<(usize, &'a DrillFault)>,
}

impl<'a, T: FaultTarget, C: DrillClients> Runner<'a, T, C> {
    /// Starts to watch the health of the datacenters.
    pub(crate) fn new(
        script: &'a DrillScript,
        target: &'a mut T,
        clients: C,
        terminal: &'a Terminal<'a>,
        context: &'a RunContext<'a>,
    ) -> Self {
        Self {
            observer: HealthObserver::start(target.agents(), terminal.start),
            target,
            clients,
            terminal,
            context,
            history: DrillHistory::default(),
            cleared: BTreeMap::new(),
            restored_at: Duration::ZERO,
            events: Vec::new(),
            script,
            inspected: terminal.start,
            healthy: Vec::new(),
            drained: BTreeSet::new(),
            active: Vec::new(),
        }
    }

    /// Runs all steps, clears the remaining faults, and waits for the recovery.
    pub(crate) async fn run_steps(&mut self) -> Result<(), DrillError> {
        for step in &self.script.steps {
            match step {
                DrillStep::Run(time) => self.run_for("running", *time).await?,
                DrillStep::Inject(fault) => self.inject(fault).await?,
                DrillStep::Expect(expectation) => self.expect(expectation).await?,
                DrillStep::Observe(limits) => {
                    self.history.caller_limits.push((self.now(), limits.clone()));
                    self.run_for("observing callers", limits.time).await?;
                }
                DrillStep::Recover(kind) => self.recover(*kind).await?,
            }
        }
        self.recover(None).await
    }

    /// Completes the history with the observations of the servers and of the machine.
    pub(crate) async fn stop_observing(&mut self) {
        self.history.ended = self.now();
        self.history.observations = self.observer.stop().await;
        self.history.load = self.context.load.since(self.terminal.start);
    }

    /// Clears the faults after an error or Ctrl-C, and names the containers that do not run again. Returns the error to
    /// show: that of clearing the faults if there is one, otherwise `error`.
    pub(crate) async fn abort(&mut self, error: DrillError) -> DrillError {
        if let Err(worse) = self.clear(|_| true).await {
            self.context.progress.step(&error.to_string());
            return worse;
        }
        if !self.history.faults.is_empty() {
            self.target.not_returned().await.iter().for_each(|line| self.terminal.report(line));
        }
        error
    }

    /// Returns the time since the start of the drill.
    pub(crate) fn now(&self) -> Duration {
        self.terminal.start.elapsed()
    }

    pub(crate) fn active_faults(&self) -> impl Iterator<Item = &'a DrillFault> {
        self.active.iter().map(|(_, fault)| *fault)
    }

    pub(crate) async fn run_for(&mut self, phase: &str, time: Duration) -> Result<(), DrillError> {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline {
            self.pause(phase, POLL_INTERVAL.min(deadline - Instant::now())).await?;
        }
        Ok(())
    }

    /// Waits briefly. Meanwhile it shows the progress, and notices Ctrl-C and changes of the target.
    pub(crate) async fn pause(&mut self, phase: &str, time: Duration) -> Result<(), DrillError> {
        self.terminal.show(&format!("{phase}{}", self.clients.status()));
        if self.context.interrupt.run_until_cancelled(sleep(time)).await.is_none() {
            return Err(DrillError::Interrupted);
        }
        if self.inspected.elapsed() >= INSPECT_INTERVAL {
            self.inspect().await?;
        }
        Ok(())
    }

    pub(crate) async fn inspect(&mut self) -> Result<(), DrillError> {
        let at = self.now();
        for event in self.target.inspect().await? {
            self.terminal.report(&event.to_string());
            self.events.push((at, event));
        }
        self.inspected = Instant::now();
        Ok(())
    }

    async fn inject(&mut self, fault: &'a DrillFault) -> Result<(), DrillError> {
        self.target.locate().await?;
        if fault.kind().scope.is_one_by_one() {
            return self.restart_each(fault).await;
        }
        let Some(index) = self.begin(fault, fault).await? else {
            let reason = "it selects no node".to_owned();
            self.history.skipped_steps.push(SkippedStep { step: fault.to_string(), reason });
            return Ok(());
        };

        if let DrillFault::Link { flapping: Some(Flapping { times, down, up }), .. } = fault {
            for _ in 1..*times {
                self.run_for("link down", *down).await?;
                self.undo(index).await?;
                self.run_for("link up", *up).await?;
                let pause = self.restored_at..self.now();
                self.history.faults[index].pauses.push(pause);
                self.target.inject(index, fault).await?;
            }
            self.run_for("link down", *down).await?;
            // In a test federation, the link stays down after the last round, so that the following steps can check that state.
            if !C::IS_APPLICATION {
                self.note_injected(index);
                return Ok(());
            }
        } else if fault.kind().lasts() {
            return Ok(());
        }
        self.clear(|other| other == fault).await?;
        self.await_recovery().await
    }

    /// Restarts the selected nodes one by one, each after the recovery from the previous one.
    async fn restart_each(&mut self, fault: &'a DrillFault) -> Result<(), DrillError> {
        let members = self.target.members().cloned().unwrap_or_default();
        let selectors = fault.selectors().flat_map(|selector| {
            let needs_leader = selector.selection.depends_on_leader();
            match members.get(&selector.dc) {
                Some(members) if members.leader.is_some() || !needs_leader => {
                    selector.split(members)
                }
                Some(_) | None => vec![selector.clone()],
            }
        });
        for selector in Vec::from_iter(selectors) {
            self.begin(fault, &DrillFault::Nodes { kind: fault.kind(), nodes: vec![selector] })
                .await?;
            self.clear(|other| other == fault).await?;
            self.await_recovery().await?;
            self.target.locate().await?;
        }
        Ok(())
    }

    /// Injects `part`, which is either the `fault` of a step, or that fault for a single node of a rolling restart. Returns
    /// the index of `part` in the history; `None` if it selects no node.
    async fn begin(
        &mut self,
        fault: &'a DrillFault,
        part: &DrillFault,
    ) -> Result<Option<usize>, DrillError> {
        self.pause("running", Duration::ZERO).await?;
        let Some(affected) = self.target.blast_radius(part, self.now()) else { return Ok(None) };
        self.ask_forecast(part, &affected).await;

        // The fault is recorded first, because the injection may take a while, or fail.
        let index = self.history.faults.len();
        let started_at = self.now();
        self.terminal.report_fault(started_at, &part.to_string());
        self.history.faults.push(InjectedFault {
            what: part.to_string(),
            drains_in_steps: part.kind().drains_in_steps(),
            started_at,
            injected_at: started_at,
            affected,
            ..InjectedFault::default()
        });
        self.active.push((index, fault));
        let silenced = self.target.inject(index, part).await?;

        self.history.faults[index].affected.nodes.extend(silenced);
        self.note_injected(index);
        if C::IS_APPLICATION && fault.kind().lookups == LookupEffect::Drain {
            self.drained.extend(fault.selectors().map(|selector| selector.dc.clone()));
        }
        Ok(Some(index))
    }

    fn note_injected(&mut self, index: usize) {
        let now = self.now();
        self.history.faults[index].injected_at = now;
        self.clients.note_change(now);
    }

    /// Clears the faults of one kind, or all faults, once the clients no longer [hold](DrillClients::hold) them. Then waits for
    /// the recovery if no fault is left.
    async fn recover(&mut self, kind: Option<&'static FaultKind>) -> Result<(), DrillError> {
        let is_selected = |fault: &DrillFault| kind.is_none_or(|kind| kind == fault.kind());
        if self.active_faults().any(is_selected) {
            C::hold(self).await?;
            self.clear(is_selected).await?;
        }
        self.await_recovery().await
    }

    /// Clears the selected faults. The newest comes first, because maintenance mode can only end once its node runs again. If
    /// one fault cannot be cleared, the others are still cleared, and the first error is returned.
    async fn clear(&mut self, is_selected: impl Fn(&DrillFault) -> bool) -> Result<(), DrillError> {
        let cleared = Vec::from_iter(self.active.extract_if(.., |(_, fault)| is_selected(fault)));
        let mut result = Ok(());
        for (index, _) in cleared.into_iter().rev() {
            self.terminal.report(&format!("clearing {}", self.history.faults[index].what));
            let now = self.now();
            end_forecast(&mut self.history.forecasts, now);
            self.history.faults[index].cleared_at = Some(now);
            result = result.and(self.undo(index).await);
            self.clients.note_change(now);
        }
        result
    }

    /// Ends a fault, or one round of a flapping link, and records the evidence of its effect. The evidence of all rounds is added up.
    async fn undo(&mut self, index: usize) -> Result<(), DrillError> {
        let terminal = self.terminal;
        let mut cleared = self.target.clear(index, &|line| terminal.report(line)).await?;
        self.restored_at = self.now();

        let earlier = self.cleared.remove(&index).and_then(|earlier| earlier.evidence);
        if let Some((evidence, earlier)) = cleared.evidence.as_mut().zip(earlier) {
            evidence.include(&earlier);
        }
        self.cleared.insert(index, cleared);
        Ok(())
    }
}
