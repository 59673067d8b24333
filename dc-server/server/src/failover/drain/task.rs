//! Takes the steps of drains, and stores the drains that other datacenters report.
//!
//! Every leader stores the latest drains of the others. The *coordinator* decides on the next step:
//! it is the leader of the first healthy datacenter by name, if possible one that is not drained
//! itself. A separate loop asks each datacenter for a *forecast* of where its lookups go, so that
//! an unresponsive datacenter does not delay a step.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use answers::forecast::FailoverReport;
use api::{catalog::CheckStatus, rpc::RpcError};
use host::blocking::in_place;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use topology::{
    Datacenter,
    drain::{DatacenterDrain, DrainState, callers::CallerList},
};
use tracing::{info, warn};
use wan_federation::{DatacenterHealth, Federation};

use super::{
    objections::{ObjectionWatch, RuleCheck},
    progress::{DrainFacts, next, waits_for_instances},
    receivers::ReceiverWatch,
    remaining::{health_obstacle, instances_obstacle, is_drained, remaining},
    requests::DrainRequests,
    schedule::PracticeSchedule,
};
use crate::{
    failover::{
        callers::practice::add_callers,
        facts::{outages::MirrorState, view::FederationView},
    },
    metrics::DrainMetrics,
};

/// How often drains are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two rounds of forecasts is this many times as long as the last round took, so that a
/// large federation spends little time on them. The next two constants bound the pause.
const FORECAST_PAUSE_FACTOR: u32 = 10;
const FORECAST_PAUSE_MIN: Duration = Duration::from_secs(1);
const FORECAST_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long the last step may take to reach all datacenters, before the log and the timeline report
/// remaining lookups.
const STEP_SPREADS: Duration = Duration::from_secs(5);

pub struct DrainCoordinator {
    pub requests: Arc<DrainRequests>,
    pub federation: Federation,
    /// `None`: practices only start on request.
    pub schedule: Option<PracticeSchedule>,
}

/// What the coordinator knows about the drains that it continues.
type Memories = Mutex<BTreeMap<Datacenter, DrainMemory>>;

#[derive(Default)]
struct DrainMemory {
    /// The version of the drain that the last check has seen.
    version: u64,
    /// The last change that the coordinator has tried to store. The write may have failed, or may still be applied.
    attempted: Option<DatacenterDrain>,
    receivers: ReceiverWatch,
    /// Whether, in the last forecast, the drained datacenter had enough healthy instances of the
    /// drain's services to take their lookups back. Cleared while its health forbids a return.
    has_instances: bool,
    objections: ObjectionWatch,
    /// The name of a remaining lookup from another datacenter that is not accepted, and that a real
    /// loss of the drained datacenter would leave without instances.
    stranded_lookup: Option<String>,
    /// What the timeline last said after the last step: drained (`true`), or still answering lookups
    /// (`false`). `None` if it has said neither.
    is_reported_drained: Option<bool>,
    /// When a forecast first saw the drain at its last step; `None` before that step.
    last_step_seen: Option<Instant>,
    /// The callers that the datacenter has last reported since that step.
    callers: Option<CallerList>,
}

impl DrainCoordinator {
    /// Runs until the future is dropped. Every server of a federation runs it, but only leaders change
    /// drains.
    pub async fn run(self) {
        let memories = Memories::default();
        tokio::join!(self.take_steps(&memories), self.follow_lookups(&memories));
    }

    async fn take_steps(&self, memories: &Memories) {
        let metrics = DrainMetrics::resolve();
        let mut healthy_since = Instant::now();
        let mut tick = api::poll::interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            self.requests.usage.maintain_callers();

            let view = self.requests.failover.view();
            for drain in view.rules().drains().all() {
                // The record of a drain remains after its datacenter is gone, but the metric must not.
                let label = [drain.datacenter.as_str()];
                if view.datacenters().iter().any(|dc| dc.name == drain.datacenter) {
                    metrics.share.with(label).set(f64::from(drain.share));
                } else {
                    metrics.share.remove(label);
                }
            }

            if view.datacenters().iter().any(|dc| dc.health != DatacenterHealth::Healthy) {
                healthy_since = Instant::now();
            }

            let is_leader = self.requests.context.raft.is_leader();
            let is_coordinator = is_leader && coordinator(&view) == Some(view.home());
            let is_active =
                |dc: &_| view.rules().drains().get(dc).is_some_and(|drain| drain.is_active());
            memories.lock().retain(|dc, _| is_coordinator && is_active(dc));
            if is_leader && let Err(error) = self.check(&view, memories, healthy_since).await {
                warn!(%error, "could not continue the drains of datacenters, retrying");
            }
        }
    }

    /// Stores the newer drains that other datacenters report. If there are none and this datacenter is the
    /// coordinator, takes the steps that are due and starts a scheduled practice. Only call it on the leader.
    /// All datacenters have been healthy since `healthy_since`.
    async fn check(
        &self,
        view: &FederationView,
        memories: &Memories,
        healthy_since: Instant,
    ) -> Result<(), RpcError> {
        let drains = view.rules().drains();
        let reported = self.federation.drains();
        let is_new = |drain: &&DatacenterDrain| {
            drains.get(&drain.datacenter).is_none_or(|known| drain.supersedes(known))
        };
        let new: Vec<DatacenterDrain> = reported.values().filter(is_new).cloned().collect();
        if !new.is_empty() {
            return super::store(&self.requests.context.raft, new).await;
        }

        if coordinator(view) != Some(view.home()) {
            return Ok(());
        }

        let now_ms = self.requests.context.unix_time_ms();
        for drain in drains.all().filter(|drain| drain.is_active()) {
            let next = {
                let mut memories = memories.lock();
                let memory = memories.entry(drain.datacenter.clone()).or_default();
                let mut next = next(drain, &in_place(|| self.facts(view, drain, memory)), now_ms);
                if let Some(next) = &mut next {
                    add_callers(Some(drain), next, memory.callers.as_ref());
                    memory.attempted = Some(next.clone());
                }
                next
            };
            if let Some(next) = next {
                self.report(drain, &next).await;
                super::store(&self.requests.context.raft, vec![next]).await?;
            }
        }

        let names: Vec<Datacenter> = view.datacenters().iter().map(|dc| dc.name.clone()).collect();
        if let Some(schedule) = &self.schedule
            && let Some((dc, options)) =
                schedule.next(drains, &names, healthy_since.elapsed(), now_ms)
        {
            self.requests.start_scheduled_practice(dc, options).await?;
        }
        Ok(())
    }

    fn facts(
        &self,
        view: &FederationView,
        drain: &DatacenterDrain,
        memory: &mut DrainMemory,
    ) -> DrainFacts {
        let dc = &drain.datacenter;
        let health = view.health(&drain.datacenter);
        memory.follow(drain);
        if health_obstacle(dc, health).is_some() {
            memory.has_instances = false;
        }

        let mut others = view.datacenters().iter().filter(|other| other.name != *dc);
        let lost = others.find(|other| other.health == DatacenterHealth::Lost);

        let mut checks = drain
            .practice
            .iter()
            .flat_map(|practice| practice.checks.iter().map(move |name| (practice, name)));
        let failed_check = checks.find_map(|(practice, name)| {
            match view.worst_check(name, practice.owners.as_deref()) {
                Some(CheckStatus::Critical) => Some(format!("check {name} is critical")),
                None => Some(format!("there is no check {name}")),
                Some(CheckStatus::Passing | CheckStatus::Warning) => None,
            }
        });

        let counts = view.counts().all().map(|(service, entry)| (service, &entry.dc, entry.count));
        let shortages = memory.receivers.update(dc, counts);
        // After the last step, a shortage has no step left to hold up, so it pauses the drain like a failed
        // rule.
        let rules = match shortages.first().filter(|_| drain.state == DrainState::Drained) {
            Some(shortage) => RuleCheck::Refused(shortage.text.clone()),
            None => memory.objections.result.clone(),
        };

        DrainFacts {
            is_healthy: health_obstacle(dc, health).is_none(),
            has_instances: memory.has_instances,
            is_lost: health == DatacenterHealth::Lost,
            is_gone: health == DatacenterHealth::Left && self.requests.failover.knows_federation(),
            is_removed: self.requests.failover.removed_datacenters().contains(dc),
            shortages,
            emergency: lost.map(|other| format!("{} is lost", other.name)),
            is_interrupted: self.is_interrupted(view, dc),
            rules,
            harm: memory.objections.harm.clone(),
            stranded_lookup: memory.stranded_lookup.clone(),
            failed_check,
            catalog_index: view.catalog_version(dc),
        }
    }

    /// Returns whether a datacenter other than `drained` is in an outage that may still turn out to be a short pause.
    fn is_interrupted(&self, view: &FederationView, drained: &Datacenter) -> bool {
        let now = self.requests.failover.start.elapsed();
        view.datacenters().iter().filter(|dc| dc.name != *drained).any(|dc| {
            let is_back =
                dc.health == DatacenterHealth::Healthy && dc.mirror == MirrorState::Current;
            !is_back && view.pause_end(&dc.name, now).is_some()
        })
    }

    /// Periodically checks the forecast and the objections for each drain in `memories`, and stores the
    /// results there. Only the coordinator has such drains. After the last step, reports in the log and the
    /// timeline whether lookups remain.
    async fn follow_lookups(&self, memories: &Memories) {
        let mut pause = FORECAST_PAUSE_MIN;
        loop {
            sleep(pause).await;
            let began = Instant::now();

            let state = self.requests.context.raft.view().load();
            let followed: Vec<Datacenter> = memories.lock().keys().cloned().collect();
            for drain in followed.iter().filter_map(|dc| state.drains().get(dc)) {
                let dc = &drain.datacenter;
                let event = match self.requests.examine_drain(drain).await {
                    Ok(_) if self.is_interrupted(&self.requests.failover.view(), dc) => continue,
                    Ok((report, objections, callers)) => {
                        memories.lock().get_mut(dc).and_then(|memory| {
                            memory.callers = callers.or(memory.callers.take());
                            memory.objections.update(drain, objections);
                            in_place(|| memory.update(drain, &report))
                        })
                    }
                    Err(error) => {
                        warn!(%dc, %error, "could not find out what a drained datacenter answers");
                        continue;
                    }
                };

                if let Some((text, details)) = event {
                    info!(%dc, "{text}{details}");
                    super::record(&self.federation, dc, text, &details).await;
                }
            }

            pause = began.elapsed() * FORECAST_PAUSE_FACTOR;
            pause = pause.clamp(FORECAST_PAUSE_MIN, FORECAST_PAUSE_MAX);
        }
    }

    /// Records a step, the start or end of a pause, or the end of a practice in the log and in the
    /// timeline.
    async fn report(&self, before: &DatacenterDrain, next: &DatacenterDrain) {
        let DatacenterDrain { datacenter: dc, state, share, paused, .. } = next;
        info!(%dc, %state, share, paused, "drain continues");
        let (text, reason) = match &next.practised {
            Some(result) if before.practised != next.practised => {
                (format!("practice {}", result.outcome), &*result.reason)
            }
            _ if !paused.is_empty() => (format!("drain paused at {share} %"), &**paused),
            _ if before.state == *state && before.share == *share => {
                ("drain continues".to_owned(), "")
            }
            _ if before.state == *state => (format!("drain at {share} %"), ""),
            _ => {
                let text = match state {
                    DrainState::Planned | DrainState::Draining => "drain begins",
                    DrainState::Drained => "the last step of the drain is taken",
                    DrainState::Returning => "lookups begin to return",
                    DrainState::Returned => "the drain has ended",
                };
                (text.to_owned(), "")
            }
        };

        let colon = if reason.is_empty() { "" } else { ": " };
        super::record(&self.federation, dc, text, &format!("{colon}{reason}")).await;
    }
}

impl DrainMemory {
    /// Resets the watches of receivers and objections if someone else has changed the drain, usually an operator.
    fn follow(&mut self, drain: &DatacenterDrain) {
        if self.version != drain.version && self.attempted.as_ref() != Some(drain) {
            self.receivers.reset();
            self.objections = ObjectionWatch::default();
            self.stranded_lookup = None;
        }
        self.version = drain.version;
    }

    /// Updates the memory from a new forecast. Returns the text and details of a timeline event if the
    /// datacenter has become drained, turns out to still answer lookups after the last step, or holds up its return.
    fn update(
        &mut self,
        drain: &DatacenterDrain,
        report: &FailoverReport,
    ) -> Option<(String, String)> {
        self.receivers.add_receivers(drain, report);
        let obstacle = instances_obstacle(drain, report);
        let had_instances = std::mem::replace(&mut self.has_instances, obstacle.is_none());

        let remaining = remaining(drain, report);
        let open = || remaining.iter().filter(|lookup| !lookup.accepted);
        self.stranded_lookup = open().find(|lookup| lookup.would_fail).map(|lookup| lookup.name());

        if drain.state != DrainState::Drained {
            self.is_reported_drained = None;
            self.last_step_seen = None;
            self.callers = None;
            let is_returning = drain.state == DrainState::Returning && waits_for_instances(drain);
            let obstacle = obstacle.filter(|_| is_returning && had_instances)?;
            return Some(("the return waits".to_owned(), format!(": {obstacle}")));
        }

        let is_spreading =
            self.last_step_seen.get_or_insert_with(Instant::now).elapsed() < STEP_SPREADS;
        let (is_drained, text) = match (open().next(), remaining.len()) {
            (Some(_), _) if is_spreading && self.is_reported_drained.is_none() => return None,
            (Some(_), _) => (false, format!("still answers lookups ({} left)", open().count())),
            _ if !is_drained(drain, &remaining, report) => return None,
            (None, 0) => (true, "all lookups are answered by other datacenters".to_owned()),
            (None, count) => (true, format!("drained, except for accepted lookups ({count})")),
        };

        let example =
            open().next().map(|lookup| format!(", such as {}: {}", lookup.name(), lookup.reason));
        let is_news = self.is_reported_drained.replace(is_drained) != Some(is_drained);
        is_news.then(|| (text, example.unwrap_or_default()))
    }
}

/// Returns the datacenter that decides on the steps of all drains: the first healthy one by name,
/// if possible without an active drain. `None` if no datacenter is healthy.
fn coordinator(view: &FederationView) -> Option<&Datacenter> {
    let is_drained =
        |dc: &Datacenter| view.rules().drains().get(dc).is_some_and(|drain| drain.is_active());
    let healthy = view.datacenters().iter().filter(|dc| dc.health == DatacenterHealth::Healthy);
    healthy.map(|dc| &dc.name).min_by_key(|dc| (is_drained(dc), *dc))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::fixture::dc;

    #[test]
    fn a_return_that_begins_to_wait_says_why_once() {
        let drain = DatacenterDrain { state: DrainState::Returning, ..DatacenterDrain::new(dc(2)) };
        let report = FailoverReport { silent: vec![dc(2)], ..FailoverReport::default() };
        let mut memory = DrainMemory { has_instances: true, ..Default::default() };
        let event = ("the return waits".to_owned(), ": dc2 does not answer".to_owned());
        assert_eq!([(); 2].map(|()| memory.update(&drain, &report)), [Some(event), None]);
    }

    #[test]
    fn only_the_change_of_an_operator_resets_the_watches() {
        let stored = DatacenterDrain { version: 1, ..DatacenterDrain::new(dc(2)) };
        let paused = DatacenterDrain { version: 2, paused: "errors".to_owned(), ..stored.clone() };
        let resumed = DatacenterDrain { version: 2, ..stored.clone() };
        for (found, is_kept) in [(&stored, true), (&paused, true), (&resumed, false)] {
            let mut memory =
                DrainMemory { version: 1, attempted: Some(paused.clone()), ..Default::default() };
            memory.objections.result = RuleCheck::Refused("errors".to_owned());
            memory.follow(found);
            assert_eq!(memory.objections.result != RuleCheck::Unknown, is_kept);
        }
    }
}
