//! Runs a drill on an application.
//!
//! ```text
//!   probes work ─▶ [ break | run | expect | hold, list, clear, recover ]... ─▶ reconcile ─▶ probes stop ─▶ list
//! ```
//!
//! A fault is *held* until every probe works again, or has failed for twice its limit. Otherwise the end of the fault would
//! hide an outage that has no end of its own.
//!
//! Ctrl-C is only noticed while the runner waits, so it never leaves a change of the faults half done.

mod hold;
mod terminal;
mod warm_up;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use self::terminal::Terminal;
use super::{
    ApplicationError,
    observer::Observer,
    prober::{PlacedProbe, Prober},
    records::{LIST_DELAY, Listing},
    steps::ApplicationDrill,
    summary::{ApplicationHistory, ProbeHistory},
    target::{ClearedFault, FaultTarget, TargetEvent},
};
use crate::{
    drill::{
        forecast::{self, ForecastTarget},
        history::{DrillHistory, InjectedFault, RecordedForecast, timed_line},
        script::{DrillFault, DrillStep, Flapping, NodeSelection, NodeSelector},
    },
    processes::{
        faults::{FaultKind, FaultScope, LookupEffect},
        progress::ProgressReporter,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the observers get for their next answers.
const OBSERVE_MIN: Duration = Duration::from_secs(2);

/// Each inspection starts a process.
const INSPECT_INTERVAL: Duration = Duration::from_secs(1);

pub struct RunContext<'a> {
    pub progress: &'a dyn ProgressReporter,
    pub interrupt: &'a CancellationToken,
    /// Selects the numbers of the records.
    pub random: u64,
}

struct Runner<'a, T> {
    drill: &'a ApplicationDrill,
    target: &'a mut T,
    context: &'a RunContext<'a>,
    terminal: &'a Terminal<'a>,
    start: Instant,
    inspected: Instant,
    probers: Vec<Arc<Prober>>,
    /// For each prober, the listings during faults.
    listings: Vec<Vec<Listing>>,
    observer: Observer,
    /// The datacenters that were healthy before the first fault.
    healthy: Vec<Datacenter>,
    /// The datacenters whose lookups have to return.
    drained: BTreeSet<Datacenter>,
    /// By their index in the history.
    active: Vec<(usize, &'a DrillFault)>,
    history: DrillHistory,
    /// By the index of the fault in the history.
    cleared: BTreeMap<usize, ClearedFault>,
    /// When the last fault was completely undone.
    restored_at: Duration,
    events: Vec<(Duration, TargetEvent)>,
    notes: Vec<String>,
}

/// Runs a drill, and clears its faults however it ends.
pub async fn run<T: FaultTarget>(
    drill: &ApplicationDrill,
    target: &mut T,
    context: &RunContext<'_>,
) -> Result<ApplicationHistory, ApplicationError> {
    context.progress.step(&timed_line(None, Duration::ZERO, "preparing the faults and the probes"));
    target.prepare(&Vec::from_iter(drill.script.faults()), &drill.probes).await?;
    let start = Instant::now();
    let layout = target.layout().clone();
    let terminal = Terminal::new(context.progress, start);
    let left_out = drill.optional_steps.iter().map(|line| format!("Left out: {line}"));
    let prober = |placed: &PlacedProbe| {
        Arc::new(Prober::new(placed.clone(), layout.down_addresses.clone(), start))
    };
    let mut runner = Runner {
        drill,
        target,
        context,
        terminal: &terminal,
        start,
        inspected: start,
        probers: drill.probes.iter().map(prober).collect(),
        listings: vec![Vec::new(); drill.probes.len()],
        observer: Observer::start(&layout.agents, start),
        healthy: Vec::new(),
        drained: BTreeSet::new(),
        active: Vec::new(),
        history: DrillHistory {
            datacenters: layout.datacenters,
            skipped_steps: drill.untested_steps.clone(),
            ..DrillHistory::default()
        },
        cleared: BTreeMap::new(),
        restored_at: Duration::ZERO,
        events: Vec::new(),
        notes: layout.notes.into_iter().chain(left_out).collect(),
    };
    let mut tasks = JoinSet::new();
    let stop = CancellationToken::new();
    let probers = runner.probers.clone();
    let result = tokio::select! {
        biased;
        result = runner.run_steps(&mut tasks, &stop) => result,
        never = terminal.follow(&probers) => match never {},
    };
    let measured_from = match result {
        Ok(measured_from) => measured_from,
        Err(error) => return Err(runner.abort(error).await),
    };
    stop.cancel();
    tasks.join_all().await;
    Ok(runner.finish(measured_from).await)
}

impl<'a, T: FaultTarget> Runner<'a, T> {
    /// Returns from when on the attempts of the probes count.
    async fn run_steps(
        &mut self,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> Result<Duration, ApplicationError> {
        let measured_from = self.warm_up(tasks, stop).await?;
        for step in &self.drill.script.steps {
            match step {
                DrillStep::Run(time) => self.run_for("probing", *time).await?,
                DrillStep::Inject(fault) => self.inject(fault).await?,
                DrillStep::Expect(expectation) => self.expect(expectation).await?,
                DrillStep::Recover(kind) => self.recover(*kind).await?,
                DrillStep::Observe(_) | DrillStep::Promote { .. } => {
                    unreachable!("steps that do not apply have been left out")
                }
            }
        }
        self.recover(None).await?;
        self.await_return().await?;
        self.await_reconciliation().await?;
        self.confirm_recovery().await?;
        Ok(measured_from)
    }

    async fn finish(mut self, measured_from: Duration) -> ApplicationHistory {
        let ended = self.start.elapsed();
        self.notes.extend(self.target.finished_jobs().iter().map(|name| {
            format!(
                "{name} has exited with code 0, so the drill took it for a job that has finished."
            )
        }));
        let seen = self.observer.stop().await;
        if self.probers.iter().any(|prober| prober.probe.data.is_some()) {
            self.terminal.report("listing the records");
            sleep(LIST_DELAY).await;
        }
        let probes =
            self.probers.iter().zip(self.listings).map(async |(prober, during)| ProbeHistory {
                probe: prober.probe.clone(),
                definition: prober.definition.clone(),
                attempts: prober.attempts_since(measured_from),
                during,
                last: match &prober.lister {
                    Some(lister) => lister.list_last().await,
                    None => Vec::new(),
                },
            });
        let observations = seen.health;
        let lookups = seen.lookups;
        ApplicationHistory {
            probes: join_all(probes).await,
            causeway: DrillHistory { observations, lookups, ended, ..self.history },
            evidence: self
                .cleared
                .into_iter()
                .filter_map(|(index, it)| Some((index, it.evidence?)))
                .collect(),
            measured_from,
            events: self.events,
            warnings: self.drill.warnings.clone(),
            notes: self.notes,
        }
    }

    async fn inject(&mut self, fault: &'a DrillFault) -> Result<(), ApplicationError> {
        self.target.locate().await?;
        if fault.kind().scope == FaultScope::EachNode {
            return self.restart_each(fault).await;
        }
        self.ask_forecast(fault).await;
        let index = self.begin(fault, fault).await?;
        let DrillFault::Link { flapping: Some(Flapping { times, down, up }), .. } = fault else {
            return Ok(());
        };
        for _ in 1..*times {
            self.run_for("link down", *down).await?;
            self.undo(index).await?;
            self.run_for("link up", *up).await?;
            self.target.inject(index, fault).await?;
        }
        self.run_for("link down", *down).await?;
        self.clear(|other| other == fault).await
    }

    /// Restarts the selected containers one by one, each after the application has recovered.
    async fn restart_each(&mut self, fault: &'a DrillFault) -> Result<(), ApplicationError> {
        let members = self.target.layout().members.clone().unwrap_or_default();
        let selectors = fault.selectors().flat_map(|selector| match members.get(&selector.dc) {
            Some(members) if !selector.selection.depends_on_leader() => selector.split(members),
            Some(_) | None => vec![selector.clone()],
        });
        for selector in Vec::from_iter(selectors) {
            self.begin(fault, &DrillFault::Nodes { kind: fault.kind(), nodes: vec![selector] })
                .await?;
            self.clear(|other| other == fault).await?;
            self.await_recovery().await?;
        }
        Ok(())
    }

    /// Injects `part` of a step's fault, and returns its index.
    async fn begin(
        &mut self,
        fault: &'a DrillFault,
        part: &DrillFault,
    ) -> Result<usize, ApplicationError> {
        self.pause("probing", Duration::ZERO).await?;
        let index = self.history.faults.len();
        let what = part.to_string();
        let started_at = self.start.elapsed();
        self.history.faults.push(InjectedFault {
            what: what.clone(),
            drains_in_steps: part.kind().drains_in_steps(),
            started_at,
            ..InjectedFault::default()
        });
        self.terminal.report_fault(started_at, &what);
        self.active.push((index, fault));
        let silenced = self.target.inject(index, part).await?;
        self.history.faults[index].injected_at = self.start.elapsed();
        self.history.faults[index].affected.nodes = silenced;
        if fault.kind().lookups == LookupEffect::Drain {
            self.drained.extend(fault.selectors().map(|selector| selector.dc.clone()));
        }
        Ok(index)
    }

    /// Holds and clears one kind of fault or all, and waits for the recovery if no fault is left.
    async fn recover(&mut self, kind: Option<&'static FaultKind>) -> Result<(), ApplicationError> {
        let is_selected = |fault: &DrillFault| kind.is_none_or(|kind| kind == fault.kind());
        if self.active.iter().any(|(_, fault)| is_selected(fault)) {
            self.hold().await?;
            self.clear(is_selected).await?;
        }
        self.await_recovery().await
    }

    /// Clears the selected faults, the newest first. One that cannot be cleared does not keep the others.
    async fn clear(
        &mut self,
        is_selected: impl Fn(&DrillFault) -> bool,
    ) -> Result<(), ApplicationError> {
        let cleared = Vec::from_iter(self.active.extract_if(.., |(_, fault)| is_selected(fault)));
        let mut result = Ok(());
        for (index, _) in cleared.into_iter().rev() {
            self.terminal.report(&format!("clearing {}", self.history.faults[index].what));
            let now = self.start.elapsed();
            forecast::end(&mut self.history.forecasts, now);
            self.history.faults[index].cleared_at = Some(now);
            result = result.and(self.undo(index).await);
        }
        result
    }

    /// Ends a fault, or one round of a flapping link, and records what it has done.
    async fn undo(&mut self, index: usize) -> Result<(), ApplicationError> {
        let terminal = self.terminal;
        let mut cleared = self.target.clear(index, &|line| terminal.report(line)).await?;
        self.restored_at = self.start.elapsed();

        let earlier = self.cleared.remove(&index).and_then(|earlier| earlier.evidence);
        if let Some((evidence, earlier)) = cleared.evidence.as_mut().zip(earlier) {
            evidence.include(&earlier);
        }
        self.cleared.insert(index, cleared);
        Ok(())
    }

    /// Clears the faults after an error or Ctrl-C, and says what has not come back. Returns the error to show.
    async fn abort(&mut self, error: ApplicationError) -> ApplicationError {
        if let Err(worse) = self.clear(|_| true).await {
            self.context.progress.step(&error.to_string());
            return worse;
        }
        if !self.history.faults.is_empty() {
            self.target.not_returned().await.iter().for_each(|line| self.terminal.report(line));
        }
        error
    }

    /// Asks where lookups will go, if the fault takes one whole datacenter from a settled federation.
    async fn ask_forecast(&mut self, fault: &DrillFault) {
        forecast::end(&mut self.history.forecasts, self.start.elapsed());
        let others = self.history.datacenters.len() - 1;
        let dc = match fault {
            DrillFault::Nodes { kind, nodes } if kind.lookups != LookupEffect::Brief => {
                nodes.as_slice()
            }
            DrillFault::Link { from, to, quality, flapping: None, .. }
                if quality.cut && to.len() >= others =>
            {
                from
            }
            DrillFault::Nodes { .. } | DrillFault::Link { .. } => return,
        };
        let [NodeSelector { dc, selection: NodeSelection::All }] = dc else { return };
        let is_predictable = self.active.is_empty() && self.healthy.contains(dc);
        let Some(agent) = self.observer.remote_agents(dc).next().filter(|_| is_predictable) else {
            return;
        };
        let target = ForecastTarget {
            dc: dc.clone(),
            is_drained: fault.kind().lookups == LookupEffect::Drain,
        };
        let report = agent.api.get(&target.path()).await;
        let predictions = report
            .and_then(|it| forecast::predictions(&it, &target, &self.observer.services, |_| false));
        let index = self.history.faults.len();
        let now = self.start.elapsed();
        self.history.forecasts.push(RecordedForecast::new(target, index, now, predictions));
    }

    async fn run_for(&mut self, phase: &str, time: Duration) -> Result<(), ApplicationError> {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline {
            self.pause(phase, POLL_INTERVAL.min(deadline - Instant::now())).await?;
        }
        Ok(())
    }

    /// Waits briefly. Meanwhile it shows the progress, and notices Ctrl-C and changes of the containers.
    async fn pause(&mut self, phase: &str, time: Duration) -> Result<(), ApplicationError> {
        let failing = self.probers.iter().filter(|prober| prober.is_failing());
        let failing =
            String::from_iter(failing.map(|prober| format!("  [{} fails]", prober.probe.name)));
        self.terminal.show(&format!("{phase}{failing}"));
        if self.context.interrupt.run_until_cancelled(sleep(time)).await.is_none() {
            return Err(ApplicationError::Interrupted);
        }
        if self.inspected.elapsed() >= INSPECT_INTERVAL {
            self.inspect().await?;
        }
        Ok(())
    }

    async fn inspect(&mut self) -> Result<(), ApplicationError> {
        let at = self.start.elapsed();
        for event in self.target.inspect().await? {
            self.terminal.report(&format!("{} {}", event.who, event.what));
            self.events.push((at, event));
        }
        self.inspected = Instant::now();
        Ok(())
    }
}
