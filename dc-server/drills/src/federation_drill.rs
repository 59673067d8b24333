//! Drills of a test federation, which are judged by the built-in clients.
//!
//! ```text
//!   ready ─▶ logs filled ─▶ rate found ─▶ state saved ─▶ no failures ─▶ steps ─▶ clients stop ─▶ final state
//! ```
//!
//! The result is a [`DrillHistory`], which `drill::summary` evaluates.

mod clients;
mod warm_up;

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use self::clients::BuiltInClients;
use crate::{
    drill::{
        DrillError,
        config_entries::TestConfigEntries,
        final_state::{self, UsageBaseline},
        history::{DrillHistory, FinalState, ProcessFindings},
        inventory,
        live_status::LiveStatus,
        log_filler,
        script::DrillScript,
        workload::DrillWorkload,
    },
    processes::LocalFederation,
    runner::{RunContext, Runner, terminal::Terminal},
    target::federation::TestFederation,
};

const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// How long clients run after the recovery: longer than agents take to synchronise after a disconnection.
const COOL_DOWN: Duration = Duration::from_secs(4);

type FederationRunner<'a, 'b> = Runner<'a, TestFederation<'b>, BuiltInClients>;

/// Runs a drill on a federation that was started, and returns what happened. The script must be [fitted to the
/// plan](DrillScript::fit_to_plan). After an error, the faults are still in place.
pub async fn run(
    script: &DrillScript,
    federation: &mut LocalFederation,
    context: &RunContext<'_>,
) -> Result<DrillHistory, DrillError> {
    let progress = context.progress;
    let http = federation.http.clone();
    let started = Instant::now();
    context.load.add_containers(federation.container_ids());
    federation.wait_until_ready(progress, READY_TIMEOUT).await?;
    progress.step(&format!("ready after {:.1} s", started.elapsed().as_secs_f64()));

    let layout = federation.layout.clone();
    let targets = inventory::targets(&layout);
    let config_entries =
        TestConfigEntries::write(&http, &targets, layout.plan.primary.as_ref()).await?;
    log_filler::fill(&http, &targets, layout.plan.snapshot_threshold.unwrap_or(0)).await;
    let live = Arc::new(LiveStatus::new(&targets.datacenters()));
    let mut target = TestFederation::open(federation, &targets, live.clone()).await?;

    let workload = DrillWorkload::start(&http, &targets, live, warm_up::RATES[0], progress);
    let terminal = Terminal::new(progress, workload.context.start);
    let clients = BuiltInClients { http, layout, targets, config_entries, workload };
    let mut runner = Runner::new(script, &mut target, clients, &terminal, context);
    runner.history.datacenters = runner.clients.targets.datacenters();
    runner.warm_up().await?;
    let baseline = UsageBaseline::record(runner.target.nodes).await;
    runner.run_steps().await?;
    runner.run_for("running", COOL_DOWN).await?;
    runner.finish(&baseline).await
}

impl FederationRunner<'_, '_> {
    async fn finish(mut self, baseline: &UsageBaseline) -> Result<DrillHistory, DrillError> {
        self.stop_observing().await;
        self.clients.workload.stop(&mut self.history).await;
        let requests = self.history.operations.len() + self.history.lookups.len();
        self.context.progress.step(&format!("checking {requests} requests"));

        let BuiltInClients { http, targets, config_entries, .. } = &self.clients;
        let processes = final_state::check_processes(targets, self.target.nodes, baseline).await;
        let missing_config_entries = Some(config_entries.missing().await);
        let unfollowed_primary = config_entries.unfollowed().await;
        let stored = final_state::collect(http, targets).await;
        self.inspect().await?;
        let crashed = self.events.iter().map(|(_, event)| event.to_string()).collect();
        let processes = Some(ProcessFindings { crashed, ..processes });
        Ok(DrillHistory {
            instances: self.clients.targets.instances.into_values().collect(),
            final_state: FinalState {
                missing_config_entries,
                unfollowed_primary,
                processes,
                ..stored
            },
            load: self.context.load.since(self.terminal.start),
            ..self.history
        })
    }
}
