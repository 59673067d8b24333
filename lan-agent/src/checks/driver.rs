//! The task that owns all checks of an agent. It starts the runs that are due and processes
//! results.
//!
//! Every run has its own task and a check has at most one run at a time, so a hanging check only
//! delays itself.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::{CheckStatus, Text},
    definition::CheckDefinition,
};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, Id, JoinError, JoinSet},
    time::{Instant, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{debug, error, warn};

use super::{
    CheckCommand, CheckResult, PendingCommands,
    alias::{AliasCheck, CatalogReader},
    prober::{PreparedCheck, ProbeRunner, is_program},
    schedule::{CheckSchedule, TimerKey, TimerQueue},
    slots::{RunLimits, RunPace, RunSlots},
    thresholds::ThresholdCounter,
};
use crate::local::{LocalError, LocalServices};

/// Longer runs are slow; normal ones take milliseconds.
const SLOW_RUN_MIN: Duration = Duration::from_secs(1);

/// Most results of alias checks that wait for the driver.
const ALIAS_RESULTS_MAX: usize = 64;

/// Turns the definition of a check into something that can run.
pub(super) type Prepare = Box<dyn Fn(&CheckDefinition) -> PreparedCheck + Send>;

#[derive(Debug)]
pub(super) struct AliasResult {
    pub(super) check: Text,
    /// Distinguishes successive checks with the same ID.
    pub(super) generation: u64,
    pub(super) result: CheckResult,
}

/// Owns all checks. The caller limits their number.
pub(super) struct CheckDriver {
    prepare: Prepare,
    local: LocalServices,
    catalog: Arc<dyn CatalogReader>,
    random: SmallRng,
    checks: BTreeMap<Text, ManagedCheck>,
    timers: TimerQueue<Text>,
    programs: RunSlots,
    requests: RunSlots,
    jobs: JoinSet<FinishedRun>,
    /// The runs in `jobs`. Those of stopped checks keep their slot until they have ended.
    running: HashMap<Id, CheckRun>,
    alias_results: (mpsc::Sender<AliasResult>, mpsc::Receiver<AliasResult>),
    last_generation: u64,
}

/// A run that ended normally.
struct FinishedRun {
    probe: Box<dyn ProbeRunner>,
    result: CheckResult,
}

struct CheckRun {
    check: Option<Text>,
    kind: RunKind,
    started: Instant,
}

/// The slots that a run uses.
#[derive(Debug, Clone, Copy)]
enum RunKind {
    Program,
    Request,
}

struct ManagedCheck {
    definition: Arc<CheckDefinition>,
    generation: u64,
    mode: CheckMode,
}

enum CheckMode {
    Scheduled(ScheduledCheck),
    /// The task that follows the target.
    Alias(#[expect(dead_code, reason = "dropping it ends the task")] AbortOnDropHandle<()>),
}

/// A check that runs at an interval.
struct ScheduledCheck {
    schedule: CheckSchedule,
    thresholds: ThresholdCounter,
    kind: RunKind,
    pace: RunPace,
    stage: RunStage,
    /// `None` during a run.
    probe: Option<Box<dyn ProbeRunner>>,
}

enum RunStage {
    Due(TimerKey),
    /// Due, but without a slot.
    Waiting,
    Running(AbortHandle),
}

impl CheckDriver {
    pub(super) fn new(
        seed: u64,
        limits: RunLimits,
        prepare: Prepare,
        local: LocalServices,
        catalog: Arc<dyn CatalogReader>,
    ) -> Self {
        Self {
            prepare,
            local,
            catalog,
            random: SmallRng::seed_from_u64(seed),
            checks: BTreeMap::new(),
            timers: TimerQueue::new(),
            programs: RunSlots::new(limits.programs),
            requests: RunSlots::new(limits.requests),
            jobs: JoinSet::new(),
            running: HashMap::new(),
            alias_results: mpsc::channel(ALIAS_RESULTS_MAX),
            last_generation: 0,
        }
    }

    /// Runs all checks until `stop` is cancelled.
    pub(super) async fn run(mut self, commands: Arc<PendingCommands>, stop: CancellationToken) {
        loop {
            let pending = std::mem::take(&mut *commands.pending.lock());
            for (check, command) in pending {
                self.handle_command(check, command);
            }
            self.process_pending();

            let next = self.timers.next();
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = commands.added.notified() => {}
                Some(found) = self.alias_results.1.recv() => self.handle_alias_result(found),
                Some(joined) = self.jobs.join_next_with_id() => self.finish_run(joined),
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
        }

        self.checks.clear();
        self.jobs.shutdown().await;
    }

    /// Processes everything that is due now, so that a flood of commands does not delay it.
    fn process_pending(&mut self) {
        while let Ok(found) = self.alias_results.1.try_recv() {
            self.handle_alias_result(found);
        }
        while let Some(joined) = self.jobs.try_join_next_with_id() {
            self.finish_run(joined);
        }

        let now = Instant::now();
        while let Some(check) = self.timers.pop(now) {
            self.enqueue(check);
        }

        for kind in [RunKind::Program, RunKind::Request] {
            while let Some(check) = self.slots(kind).start_next() {
                self.launch(check, kind);
            }
            let slots = self.slots(kind);
            if let Some(waiting) = slots.waiting_to_report(now) {
                let limit = slots.limit;
                api::limits::exceeded("checks");
                warn!(
                    ?kind,
                    limit,
                    waiting,
                    "health checks are delayed: the limit of simultaneous runs is reached. Shorten the \
                     timeouts of checks that hang, or allow the agent more open files"
                );
            }
        }
    }

    fn handle_command(&mut self, check: Text, command: CheckCommand) {
        let CheckCommand::Start { definition, restart } = command else {
            return self.stop(&check);
        };
        if let Some(entry) = self.checks.get(&check) {
            if !restart && entry.definition == definition {
                return;
            }
            self.stop(&check);
        }

        self.last_generation += 1;
        let generation = self.last_generation;
        let mode = match (self.prepare)(&definition) {
            PreparedCheck::Probe(probe) => CheckMode::Scheduled(self.schedule(&definition, probe)),
            PreparedCheck::Alias { node, service } => {
                let seed = self.random.next_u64();
                let check = check.clone();
                let token = definition.token.clone();
                let alias = AliasCheck { check, generation, node, service, token, seed };
                let task = alias.follow(&self.local, &self.catalog, self.alias_results.0.clone());
                CheckMode::Alias(AbortOnDropHandle::new(tokio::spawn(task)))
            }
            PreparedCheck::Reported => return,
        };
        self.checks.insert(check, ManagedCheck { definition, generation, mode });
    }

    /// Schedules a check.
    fn schedule(
        &mut self,
        definition: &CheckDefinition,
        probe: Box<dyn ProbeRunner>,
    ) -> ScheduledCheck {
        let schedule = CheckSchedule::new(definition.interval, Instant::now(), &mut self.random);
        let has_result =
            self.local.read(|state| state.check(&definition.id).is_some_and(|it| it.has_reported));
        let first = if has_result {
            schedule.first_with_old_result(Instant::now(), &mut self.random)
        } else {
            schedule.first
        };
        ScheduledCheck {
            schedule,
            thresholds: ThresholdCounter::new(definition.thresholds),
            kind: if is_program(&definition.probe) { RunKind::Program } else { RunKind::Request },
            pace: RunPace::Prompt,
            stage: RunStage::Due(self.timers.add(first, definition.id.clone())),
            probe: Some(probe),
        }
    }

    fn stop(&mut self, check: &Text) {
        // Dropping the handle of an alias check ends its task.
        let mode = self.checks.remove(check).map(|entry| entry.mode);
        let Some(CheckMode::Scheduled(scheduled)) = mode else { return };

        match scheduled.stage {
            RunStage::Due(timer) => drop(self.timers.cancel(timer)),
            RunStage::Waiting => self.slots(scheduled.kind).remove(check),
            RunStage::Running(task) => {
                task.abort();
                if let Some(job) = self.running.get_mut(&task.id()) {
                    job.check = None;
                }
            }
        }
    }

    /// Queues a check that is due for a slot.
    fn enqueue(&mut self, check: Text) {
        if let Some(ManagedCheck { mode: CheckMode::Scheduled(scheduled), .. }) =
            self.checks.get_mut(&check)
        {
            scheduled.stage = RunStage::Waiting;
            let kind = scheduled.kind;
            let pace = scheduled.pace;
            self.slots(kind).enqueue(check, pace);
        }
    }

    /// Runs a check in the slot that it was assigned.
    fn launch(&mut self, check: Text, kind: RunKind) {
        let Some(ManagedCheck { mode: CheckMode::Scheduled(scheduled), .. }) =
            self.checks.get_mut(&check)
        else {
            return self.slots(kind).release();
        };
        let Some(mut probe) = scheduled.probe.take() else { return self.slots(kind).release() };
        let task = self.jobs.spawn(async move {
            let result = probe.run_once().await;
            FinishedRun { probe, result }
        });
        self.running
            .insert(task.id(), CheckRun { check: Some(check), kind, started: Instant::now() });
        scheduled.stage = RunStage::Running(task);
    }

    /// Processes the result of a run and schedules the next one.
    fn finish_run(&mut self, joined: Result<(Id, FinishedRun), JoinError>) {
        let id = joined.as_ref().map_or_else(JoinError::id, |(id, _)| *id);
        let Some(CheckRun { check, kind, started }) = self.running.remove(&id) else { return };
        self.slots(kind).release();

        let Some(check) = check else { return };
        let Some(entry) = self.checks.get_mut(&check) else { return };
        let CheckMode::Scheduled(scheduled) = &mut entry.mode else { return };
        let result = match joined {
            Ok((_, FinishedRun { probe, result })) => {
                scheduled.probe = Some(probe);
                result
            }
            Err(error) => {
                error!(%check, %error, "internal error in a health check");
                if let PreparedCheck::Probe(probe) = (self.prepare)(&entry.definition) {
                    scheduled.probe = Some(probe);
                }
                CheckResult::critical(
                    "internal error in this check: see the log of the agent".to_owned(),
                )
            }
        };

        let now = Instant::now();
        scheduled.pace = if now - started > SLOW_RUN_MIN { RunPace::Slow } else { RunPace::Prompt };
        let at = scheduled.schedule.next_after(now);
        scheduled.stage = RunStage::Due(self.timers.add(at, check.clone()));

        match scheduled.thresholds.record(result.health) {
            Some(health) => self.report(&check, health, &result.output),
            None => {
                debug!(%check, found = %result.health, "check result ignored: too few in a row")
            }
        }
    }

    /// Processes the result of an alias check, unless it was stopped in the meantime.
    fn handle_alias_result(&mut self, AliasResult { check, generation, result }: AliasResult) {
        if self.checks.get(&check).is_some_and(|entry| entry.generation == generation) {
            self.report(&check, result.health, &result.output);
        }
    }

    fn report(&self, check: &Text, health: CheckStatus, output: &str) {
        match self.local.report(check, health, output) {
            Ok(()) => {}
            // The check is about to be stopped.
            Err(LocalError::Unknown(_)) => {}
            Err(
                error @ (LocalError::Store(_)
                | LocalError::NotSaved(_)
                | LocalError::SidecarPorts(_)),
            ) => {
                warn!(%check, %error, "could not save a check result")
            }
        }
    }

    fn slots(&mut self, kind: RunKind) -> &mut RunSlots {
        match kind {
            RunKind::Program => &mut self.programs,
            RunKind::Request => &mut self.requests,
        }
    }
}
