//! Runs a drill: start the clients, execute the steps, clear all faults, collect the final state.
//!
//! ```text
//!   ready -> logs filled -> clients run -> state saved -> [ break | run | expect | recover ]... -> clear faults
//!         -> recovered -> clients stop -> final state
//! ```
//!
//! The result is a [`DrillHistory`]. It is evaluated elsewhere.

mod forecast;
mod wait;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until};
use topology::{Datacenter, link::LinkQuality};

use self::wait::WaitCondition;
use crate::{
    drill::{
        DrillError,
        blast_radius::{self, FederationInventory},
        config_entries::TestConfigEntries,
        final_state::{self, UsageBaseline},
        history::{
            AffectedTargets, AgentEndpoint, DrillHistory, ExpectationResult, FinalState,
            InjectedFault, ProcessFindings, RECOVERY_FIGURE, RecordedForecast, SkippedStep,
            timed_line,
        },
        inventory,
        live_status::LiveStatus,
        log_filler,
        script::{
            CallerLimits, DrillFault, DrillScript, DrillStep, Expectation, ExpectedState, Flapping,
            NodeSelector,
        },
        workload::{self, DrillTargets, DrillWorkload},
    },
    http_client::HttpClient,
    processes::{
        ExitedNode, LocalFederation,
        error::ProcessesError,
        faults::{FaultKind, FaultScope},
        progress::ProgressReporter,
    },
};

const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// How long clients run at least before the first fault, as a reference.
const WARM_UP: Duration = Duration::from_secs(5);

/// How long clients run after the recovery: longer than agents take to synchronise after a
/// disconnection.
const COOL_DOWN: Duration = Duration::from_secs(4);

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct ActiveFault {
    kind: &'static FaultKind,
    labels: BTreeSet<String>,
    /// Links affected by the fault.
    links: Option<LinkFault>,
    /// Index in the list of injected faults.
    index: usize,
}

/// Links between two sets of nodes, and their quality during the fault.
#[derive(Debug)]
struct LinkFault {
    from: BTreeSet<String>,
    to: BTreeSet<String>,
    both: bool,
    quality: LinkQuality,
}

struct DrillRunner<'a> {
    federation: &'a mut LocalFederation,
    progress: &'a dyn ProgressReporter,
    http: HttpClient,
    start: Instant,
    targets: DrillTargets,
    live: Arc<LiveStatus>,
    config_entries: TestConfigEntries,
    recovery: Duration,
    active: Vec<ActiveFault>,
    faults: Vec<InjectedFault>,
    expectations: Vec<ExpectationResult>,
    skipped_steps: Vec<SkippedStep>,
    forecasts: Vec<RecordedForecast>,
    caller_limits: Vec<(Duration, CallerLimits)>,
    crashed: Vec<String>,
}

/// Runs a drill on a federation that was started, and returns what happened. The script must be [fitted to the
/// plan](DrillScript::fit_to_plan).
pub async fn run(
    script: &DrillScript,
    federation: &mut LocalFederation,
    http: &HttpClient,
    progress: &dyn ProgressReporter,
) -> Result<DrillHistory, DrillError> {
    let (targets, config_entries) = prepare(federation, http, progress).await?;
    let workload = DrillWorkload::start(http, &targets, workload::REQUEST_INTERVAL, progress);
    let mut runner = DrillRunner {
        federation,
        progress,
        http: http.clone(),
        start: workload.start,
        targets,
        live: workload.live.clone(),
        config_entries,
        recovery: script.recovery,
        active: Vec::new(),
        faults: Vec::new(),
        expectations: Vec::new(),
        skipped_steps: Vec::new(),
        forecasts: Vec::new(),
        caller_limits: Vec::new(),
        crashed: Vec::new(),
    };
    runner.warm_up().await?;
    let baseline = UsageBaseline::record(runner.federation).await;
    for step in &script.steps {
        runner.run_step(step).await?;
    }
    runner.recover(None).await?;
    runner.run_for("after", COOL_DOWN).await?;

    let history = workload.stop().await;
    let requests = history.operations.len() + history.lookups.len();
    progress.step(&format!("checking {requests} requests"));
    let DrillRunner {
        targets,
        faults,
        expectations,
        skipped_steps,
        forecasts,
        caller_limits,
        config_entries,
        mut crashed,
        ..
    } = runner;
    let processes = final_state::check_processes(http, &targets, federation, &baseline).await;
    let final_state = final_state::collect(http, &targets).await;
    crashed.extend(take_exited(federation)?);
    let final_state = FinalState {
        missing_config_entries: Some(config_entries.missing(http).await),
        unfollowed_primary: config_entries.unfollowed(http, &targets).await,
        processes: Some(ProcessFindings { crashed, ..processes }),
        ..final_state
    };
    let instances = targets.instances.into_values().collect();
    Ok(DrillHistory {
        faults,
        expectations,
        skipped_steps,
        forecasts,
        caller_limits,
        instances,
        final_state,
        ..history
    })
}

/// Waits until the federation is ready, and writes what must exist before the clients start.
async fn prepare(
    federation: &mut LocalFederation,
    http: &HttpClient,
    progress: &dyn ProgressReporter,
) -> Result<(DrillTargets, TestConfigEntries), DrillError> {
    let started = Instant::now();
    federation.wait_until_ready(http, progress, READY_TIMEOUT).await?;
    progress.step(&format!("ready after {:.1} s", started.elapsed().as_secs_f64()));
    let targets = inventory::targets(federation.layout());
    let config_entries =
        TestConfigEntries::write(http, &targets, federation.layout().primary.as_ref()).await?;
    log_filler::fill(http, &targets, federation.layout().snapshot_threshold.unwrap_or(0)).await;
    Ok((targets, config_entries))
}

impl DrillRunner<'_> {
    /// Keeps the clients running until the nodes have saved their state.
    async fn warm_up(&mut self) -> Result<(), DrillError> {
        self.run_for("before", WARM_UP).await?;
        let datacenters = self.targets.datacenters();
        let agents =
            Vec::from_iter(datacenters.iter().filter_map(|dc| self.targets.lookups_in(dc)));
        let caching: Vec<&str> = agents.iter().map(|(agent, _)| agent.label.as_str()).collect();
        while let Some(summary) = self.federation.unsaved_state(&self.http, &caching).await {
            if self.start.elapsed() > READY_TIMEOUT {
                let dir = self.federation.dir().to_owned();
                return Err(ProcessesError::NotReady { within: READY_TIMEOUT, summary, dir }.into());
            }
            self.run_for(&summary, 4 * PROGRESS_INTERVAL).await?;
        }
        Ok(())
    }

    async fn run_step(&mut self, step: &DrillStep) -> Result<(), DrillError> {
        match step {
            DrillStep::Run(time) => self.run_for("clients running", *time).await,
            DrillStep::Inject(fault) => self.inject(fault).await,
            DrillStep::Expect(expectation) => self.expect(expectation).await,
            DrillStep::Observe(limits) => {
                self.caller_limits.push((self.start.elapsed(), limits.clone()));
                self.run_for("observing callers", limits.time).await
            }
            DrillStep::Recover(kind) => self.recover(*kind).await,
            DrillStep::Promote { dc, within } => self.promote(dc, *within).await,
        }
    }

    async fn inject(&mut self, fault: &DrillFault) -> Result<(), DrillError> {
        let mut inventory = inventory::inventory(&self.http, self.federation.layout()).await;
        for (dc, members) in &mut inventory {
            let holder = self.live.lock_holder(dc, workload::LOCAL_LOCK);
            members.lock_holder = holder.and_then(|via| Some(via.label.rsplit_once('.')?.0.into()));
        }
        let choose =
            |nodes: &[NodeSelector], inventory: &FederationInventory| -> BTreeSet<String> {
                let of = |nodes: &NodeSelector| {
                    inventory.get(&nodes.dc).map(|members| nodes.select(members))
                };
                nodes.iter().filter_map(of).flatten().collect()
            };
        let kind = fault.kind();
        let what = fault.to_string();
        let (labels, links) = match fault {
            DrillFault::Nodes { nodes, .. } => {
                let labels = choose(nodes, &inventory);
                if labels.is_empty() && kind.scope != FaultScope::Federation {
                    self.skip_fault(what);
                    return Ok(());
                }
                match kind.scope {
                    FaultScope::EachNode => return self.inject_each(kind, labels).await,
                    FaultScope::EachOutdatedNode => {
                        let outdated = self.federation.outdated(&labels);
                        return self.inject_each(kind, outdated).await;
                    }
                    FaultScope::Federation | FaultScope::Nodes | FaultScope::Links => {}
                }
                let down = self.unresponsive_nodes();
                let affected = blast_radius::of_node_fault(kind, &labels, &down, &inventory);
                self.ask_forecast(self.forecast_target(kind, &labels, &affected)).await;
                self.record_fault(kind, what, affected);
                (kind.inject)(self.federation, &self.http, &labels).await?;
                (labels, None)
            }
            DrillFault::Link { from, to, both, quality, flapping, .. } => {
                let linked = inventory
                    .iter()
                    .map(|(dc, members)| (dc.clone(), members.without_instances()))
                    .collect();
                let from = choose(from, &linked);
                let to = &choose(to, &linked) - &from;
                if from.is_empty() || to.is_empty() {
                    self.skip_fault(what);
                    return Ok(());
                }
                let affected = blast_radius::of_link_fault(&from, &to, *quality, &inventory);
                let target = self.forecast_target(kind, &from, &affected);
                self.ask_forecast(target.filter(|_| quality.cut && flapping.is_none())).await;
                self.record_fault(kind, what, affected);
                let links = LinkFault { from, to, both: *both, quality: *quality };
                self.apply_link_fault(kind, &links, *flapping).await?;
                (BTreeSet::new(), Some(links))
            }
        };
        let index = self.faults.len() - 1;
        let done = self.start.elapsed();
        self.faults[index].injected_at = done;
        self.live.record_change(done);
        self.active.push(ActiveFault { kind, labels, links, index });
        match kind.clear {
            Some(_) => Ok(()),
            None => self.recover(Some(kind)).await,
        }
    }

    fn skip_fault(&mut self, step: String) {
        self.skipped_steps.push(SkippedStep { step, reason: "it selects no node".to_owned() });
    }

    /// Injects a fault into nodes one by one, each after the previous one is ready. Each time, there
    /// may be at most one election.
    async fn inject_each(
        &mut self,
        kind: &'static FaultKind,
        labels: BTreeSet<String>,
    ) -> Result<(), DrillError> {
        self.end_forecast();
        for label in labels {
            let inventory = inventory::inventory(&self.http, self.federation.layout()).await;
            let one = BTreeSet::from([label]);
            let down = self.unresponsive_nodes();
            let affected = blast_radius::of_node_fault(kind, &one, &down, &inventory);
            let what = one.iter().map(|label| format!("{kind} {label}")).collect();
            let affected = blast_radius::until_elected(affected, self.start.elapsed());
            self.record_fault(kind, what, affected);
            (kind.inject)(self.federation, &self.http, &one).await?;
            let index = self.faults.len() - 1;
            let done = self.start.elapsed();
            self.faults[index].injected_at = done;
            self.active.push(ActiveFault { kind, labels: one, links: None, index });
            self.recover(Some(kind)).await?;
        }
        Ok(())
    }

    fn active_faults(&self) -> impl Iterator<Item = &InjectedFault> {
        self.active.iter().map(|active_fault| &self.faults[active_fault.index])
    }

    /// Returns the nodes that currently do not respond.
    fn unresponsive_nodes(&self) -> BTreeSet<String> {
        self.active_faults().flat_map(|fault| &fault.affected.unresponsive).cloned().collect()
    }

    /// Applies a link fault and leaves it in place, after repeating it if it flaps.
    async fn apply_link_fault(
        &mut self,
        kind: &'static FaultKind,
        links: &LinkFault,
        flapping: Option<Flapping>,
    ) -> Result<(), DrillError> {
        self.set_links(links).await?;
        let Some(Flapping { times, down, up }) = flapping else { return Ok(()) };
        for _ in 1..times {
            self.run_for("link down", down).await?;
            self.clear(kind, &BTreeSet::new()).await?;
            self.run_for("link up", up).await?;
            self.set_links(links).await?;
        }
        self.run_for("link down", down).await
    }

    async fn set_links(&self, links: &LinkFault) -> Result<(), DrillError> {
        self.federation.set_links(&links.from, &links.to, links.quality).await?;
        if links.both {
            self.federation.set_links(&links.to, &links.from, links.quality).await?;
        }
        self.update_client_links(self.faults.last());
        Ok(())
    }

    /// Applies the cut links also to requests from clients to service instances.
    fn update_client_links(&self, now: Option<&InjectedFault>) {
        let cut_links = self.active_faults().chain(now).flat_map(|fault| &fault.affected.cut_links);
        self.live.set_cut_links(cut_links.cloned().collect());
    }

    /// Clears a fault. After a link fault, restores the links of other active link faults.
    async fn clear(
        &mut self,
        kind: &'static FaultKind,
        labels: &BTreeSet<String>,
    ) -> Result<(), DrillError> {
        if let Some(clear) = kind.clear {
            clear(self.federation, &self.http, labels).await?;
        }
        if kind.scope == FaultScope::Links {
            for links in self.active.iter().filter_map(|active_fault| active_fault.links.as_ref()) {
                self.set_links(links).await?;
            }
            self.update_client_links(None);
        }
        Ok(())
    }

    /// Records a fault before it is injected, because the injection may take a while.
    fn record_fault(&mut self, kind: &FaultKind, what: String, affected: AffectedTargets) {
        let from = self.start.elapsed();
        let first = self.faults.first().map_or(from, |fault| fault.started_at);
        self.progress.step(&timed_line(Some(first), from, &what));
        self.faults.push(InjectedFault {
            what,
            drains_in_steps: kind.drains_in_steps(),
            started_at: from,
            injected_at: from,
            affected,
            ..InjectedFault::default()
        });
    }

    /// Clears one kind of fault or all, and waits for full recovery if no fault is left.
    async fn recover(&mut self, kind: Option<&'static FaultKind>) -> Result<(), DrillError> {
        let (clearing, left) =
            std::mem::take(&mut self.active).into_iter().partition(|active_fault: &ActiveFault| {
                kind.is_none_or(|kind| kind == active_fault.kind)
            });
        self.active = left;
        if clearing.is_empty() {
            return Ok(());
        }
        if clearing.iter().any(|fault| fault.kind.clear.is_some()) {
            self.end_forecast();
        }
        let since = self.start.elapsed();
        self.progress.step(&self.timed("clearing faults"));
        // In reverse order: maintenance mode can be changed only while the node runs.
        for active_fault in clearing.iter().rev() {
            // Processes that another fault has stopped stay down.
            let labels = &active_fault.labels - &self.unresponsive_nodes();
            self.clear(active_fault.kind, &labels).await?;
            self.faults[active_fault.index].cleared_at = Some(since);
        }
        self.live.record_change(since);
        if !self.active.is_empty() {
            return Ok(());
        }
        let state = WaitCondition::Recovered;
        let what = "the federation has recovered";
        let met = self.wait_for(state, what, RECOVERY_FIGURE, self.recovery).await?;
        for fault in self.faults.iter_mut().filter(|fault| fault.recovered_at.is_none()) {
            fault.recovered_at = met;
        }
        Ok(())
    }

    async fn expect(&mut self, expectation: &Expectation) -> Result<(), DrillError> {
        let (what, figure) = expectation.state.describe();
        let state = WaitCondition::Expected(&expectation.state);
        let met = self.wait_for(state, &what, figure, expectation.within).await?;
        if let (ExpectedState::Drain(dc, "drained"), Some(_)) = (&expectation.state, met) {
            super::forecast::record_drained(&mut self.forecasts, dc, self.start.elapsed());
        }
        if let (ExpectedState::AcceptsWrites(dc), Some(_)) = (&expectation.state, met) {
            for fault in &mut self.faults {
                if let Some(elected_at) = fault.affected.leaderless.get_mut(dc) {
                    *elected_at = elected_at.or(met);
                }
            }
        }
        Ok(())
    }

    /// Promotes a datacenter to the primary one, and waits until all datacenters accept
    /// configuration entries again.
    async fn promote(&mut self, dc: &Datacenter, within: Duration) -> Result<(), DrillError> {
        let writers = self.unaffected_agents();
        let state = WaitCondition::Promoted { dc, writers: &writers };
        let what = format!("{dc} is the primary and accepts configuration entries");
        if self.wait_for(state, &what, "promotion_seconds", within).await?.is_some() {
            self.config_entries.expect_promoted(dc, &writers, &self.targets);
        }
        Ok(())
    }

    /// Returns an agent of each datacenter that has one without an active fault.
    fn unaffected_agents(&self) -> Vec<Arc<AgentEndpoint>> {
        let agent = |dc: &Datacenter| {
            let mut agents = self.targets.agents.iter().filter(|agent| agent.dc == *dc);
            agents.find(|agent| !self.is_affected(&agent.label)).cloned()
        };
        self.targets.datacenters().iter().filter_map(agent).collect()
    }

    /// Tells whether requests to a node may fail because of an active fault.
    fn is_affected(&self, label: &str) -> bool {
        let mut active = self.active_faults().map(|fault| &fault.affected);
        active.any(|affected| affected.nodes.contains(label) || affected.isolated.contains(label))
    }

    /// Keeps the clients running for some time.
    async fn run_for(&mut self, phase: &str, time: Duration) -> Result<(), DrillError> {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline {
            self.show_progress(phase);
            self.record_exits()?;
            sleep_until(deadline.min(Instant::now() + PROGRESS_INTERVAL)).await;
        }
        Ok(())
    }

    fn record_exits(&mut self) -> Result<(), DrillError> {
        for ended in take_exited(self.federation)? {
            self.progress.step(&ended);
            self.crashed.push(ended);
        }
        Ok(())
    }

    fn show_progress(&self, phase: &str) {
        self.progress.live(&self.timed(&format!("{phase}  {}", self.live)));
    }

    fn timed(&self, line: &str) -> String {
        timed_line(self.faults.first().map(|fault| fault.started_at), self.start.elapsed(), line)
    }
}

/// Describes the processes that exited unexpectedly since the last call.
fn take_exited(federation: &mut LocalFederation) -> Result<Vec<String>, DrillError> {
    let exited = federation.take_exited()?.into_iter();
    let describe =
        |it: ExitedNode| format!("{} exited unexpectedly ({}): {}", it.node, it.status, it.log);
    Ok(exited.map(describe).collect())
}
