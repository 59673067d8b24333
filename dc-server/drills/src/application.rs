//! Drills of a user's own application: how long is it away when a datacenter fails, and which records are lost?
//!
//! ```text
//!   probes work ─▶ steps of the runner ─▶ lookups return ─▶ reconcile ─▶ probes stop ─▶ list ─▶ summary
//! ```
//!
//! The application already runs, in a Compose project or on machines of the user. The drill judges it by the user's [`probe`]s.
//! It only reads from Causeway, except to drain, and also works without it.
//!
//! However a drill ends, its faults are cleared.

mod hold;
mod lister;
mod lookups;
mod outage;
pub mod probe;
mod probe_changes;
mod prober;
mod records;
pub mod steps;
pub mod summary;
mod warm_up;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use self::{
    lister::Lister,
    lookups::LookupObserver,
    prober::{PlacedProbe, Prober},
    records::LIST_DELAY,
    steps::ApplicationDrill,
    summary::{ApplicationHistory, ProbeHistory},
};
use crate::{
    drill::{DrillError, history::DrillHistory, script::ExpectedState},
    runner::{DrillClients, RunContext, Runner, terminal::Terminal},
    target::{
        FaultTarget,
        application::{ApplicationLayout, ApplicationTarget},
    },
};

/// How long the observers get for their next answers.
const OBSERVE_MIN: Duration = Duration::from_secs(2);

/// The running probes of a drill.
struct Probes<'a> {
    drill: &'a ApplicationDrill,
    /// As it was before the first fault.
    layout: ApplicationLayout,
    probers: Vec<Arc<Prober>>,
    tasks: JoinSet<()>,
    stop: CancellationToken,
    lookups: LookupObserver,
    notes: Vec<String>,
    /// Whether the warm-up has said that it waits for containers that have just started.
    has_announced_wait: bool,
}

/// Runs a drill, and clears its faults however it ends. `random` selects the numbers of the records.
pub async fn run(
    drill: &ApplicationDrill,
    target: &mut impl ApplicationTarget,
    context: &RunContext<'_>,
    random: u64,
) -> Result<ApplicationHistory, DrillError> {
    let terminal = Terminal::new(context.progress, Instant::now());
    terminal.report("preparing the faults and the probes");
    context.load.add_containers(target.container_ids());
    let origins = Vec::from_iter(drill.probes.iter().flat_map(PlacedProbe::network_origins));
    target.prepare(&Vec::from_iter(drill.script.faults()), &origins).await?;

    let probes = Probes::new(drill, target.layout().clone(), terminal.start);
    let probers = probes.probers.clone();
    let mut runner = Runner::new(&drill.script, target, probes, &terminal, context);
    runner.history.datacenters = runner.clients.layout.datacenters.clone();
    runner.history.skipped_steps = drill.untested_steps.clone();
    let phases = async {
        runner.warm_up(random).await?;
        runner.run_steps().await?;
        runner.await_return().await?;
        runner.await_reconciliation().await?;
        runner.confirm_recovery().await
    };
    let result = tokio::select! {
        biased;
        result = phases => result,
        never = probe_changes::follow(&terminal, &probers) => match never {},
    };
    match result {
        Ok(()) => Ok(runner.finish().await),
        Err(error) => Err(runner.abort(error).await),
    }
}

impl<T: ApplicationTarget> Runner<'_, T, Probes<'_>> {
    async fn finish(mut self) -> ApplicationHistory {
        self.clients.stop.cancel();
        std::mem::take(&mut self.clients.tasks).join_all().await;
        self.history.lookups = self.clients.lookups.stop().await;
        self.stop_observing().await;

        let Probes { drill, probers, mut notes, .. } = self.clients;
        notes.extend(self.target.finished_jobs().iter().map(|name| {
            format!(
                "{name} has exited with code 0, so the drill took it for a job that has finished."
            )
        }));
        if probers.iter().any(|prober| prober.probe.data.is_some()) {
            self.terminal.report("listing the records");
            sleep(LIST_DELAY).await;
        }
        let probes = probers.iter().map(async |prober| ProbeHistory {
            probe: prober.probe.clone(),
            definition: prober.definition.clone(),
            attempts: prober.attempts_since(self.history.measured_from),
            during: prober.lister.as_ref().map(Lister::take_surviving).unwrap_or_default(),
            last: match &prober.lister {
                Some(lister) => lister.list_last().await,
                None => Vec::new(),
            },
        });
        let evidence =
            self.cleared.into_iter().filter_map(|(index, fault)| Some((index, fault.evidence?)));
        ApplicationHistory {
            probes: join_all(probes).await,
            causeway: self.history,
            evidence: evidence.collect(),
            events: self.events,
            warnings: drill.warnings.clone(),
            notes,
        }
    }
}

impl<'a> Probes<'a> {
    fn new(drill: &'a ApplicationDrill, layout: ApplicationLayout, start: Instant) -> Self {
        let prober = |placed: &PlacedProbe| {
            Arc::new(Prober::new(placed.clone(), layout.down_addresses.clone(), start))
        };
        let left_out = drill.optional_steps.iter().map(|line| format!("Left out: {line}"));
        Self {
            drill,
            probers: drill.probes.iter().map(prober).collect(),
            tasks: JoinSet::new(),
            stop: CancellationToken::new(),
            lookups: LookupObserver::default(),
            notes: layout.notes.iter().cloned().chain(left_out).collect(),
            has_announced_wait: false,
            layout,
        }
    }
}

impl DrillClients for Probes<'_> {
    const IS_APPLICATION: bool = true;

    fn status(&self) -> String {
        let failing = self.probers.iter().filter(|prober| prober.is_failing());
        failing.map(|prober| format!("  [{} fails]", prober.probe.name)).collect()
    }

    fn services(&self) -> &BTreeMap<Arc<str>, Vec<Datacenter>> {
        &self.lookups.services
    }

    async fn hold(runner: &mut Runner<'_, impl FaultTarget, Self>) -> Result<(), DrillError> {
        runner.hold_faults().await
    }

    async fn check(&mut self, _: &ExpectedState, _: &DrillHistory) -> Result<Duration, String> {
        unreachable!("expectations that need the built-in clients have been left out")
    }

    /// The probes must keep working for their calm time after the containers are back, because traffic only returns then.
    async fn check_recovered(
        &self,
        settled_at: Duration,
        _: &DrillHistory,
    ) -> Result<Duration, String> {
        self.probers.iter().try_fold(settled_at, |latest, prober| {
            match prober.calm_since(settled_at) {
                Some(since) => Ok(latest.max(since)),
                None => Err(format!("{} has not worked long enough", prober.probe.name)),
            }
        })
    }
}
