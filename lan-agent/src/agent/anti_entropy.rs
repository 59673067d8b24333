//! Syncs the services and checks of this node to the catalog (anti-entropy).
//!
//! ```text
//! change ────────────▶ plan, send                               immediately
//! about every minute ▶ read the catalog, compare, plan, send    full sync
//! failure ───────────▶ full sync                                with increasing delay
//! a leader is back ──▶ full sync                                soon: its catalog may be a new one
//! ```
//!
//! After failures, the next attempt is made early when the pool changes or a leader is elected. A
//! change that the servers reject for lack of a permission delays no others
//! (`local::rejected`). A lasting failure is announced in gossip (`sync_failure`).
//!
//! Changes made during a sync are sent with the next one. A request that waits for its change
//! triggers a sync immediately, even after failures. As in Consul, full syncs are less frequent and
//! more spread out in larger pools.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::{
    catalog::{CatalogLookup, HealthCheck, LookupSubject, NodeServices, SyncFailureCause},
    rpc::{Answer, Operation, RpcError},
};
use futures::{StreamExt, stream};
use primitives::backoff::{Backoff, RetryDelays};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tracing::{debug, info, warn};

use crate::{
    agent::{
        Agent,
        sync_failure::{self, SyncHealth},
    },
    local::{
        LocalServices, expiry, results,
        sync::{self, CatalogChange, SyncStage},
    },
};

/// Minimum time between two full syncs in a small pool.
const FULL_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum size of a small pool. Each doubling adds [`FULL_INTERVAL`] to the random delay.
const SMALL_POOL: usize = 128;

/// Delays after failed syncs. A random part of up to the same length is added to each.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// Time between two full syncs in a small pool while the token of the agent is unknown. An operator may create it at any moment.
const DENIED_INTERVAL: Duration = Duration::from_secs(4);

/// The first failures are not logged as warnings, because a new agent may not know a server yet.
const FAILURES_BEFORE_WARNING: u64 = 3;

/// Maximum random delay before a sync after the servers return, or before a retry after the pool changes.
const RECOVERY_SPREAD: Duration = Duration::from_secs(3);

/// Maximum number of concurrent requests. The servers write them to disk together.
const CHANGES_MAX: usize = 16;

struct SyncSchedule {
    full_sync_at: Instant,
    /// No sync before this time, after a failure.
    retry_at: Option<Instant>,
    retry_delays: RetryDelays,
    /// Whether a request waits for the next sync.
    is_requested: bool,
    /// Why the agent may not read the catalog. Its registrations are then not compared.
    denied_comparison: Option<String>,
    random: SmallRng,
}

impl SyncSchedule {
    /// Returns when to sync if nothing changes.
    fn next_sync(&self, local: &LocalServices) -> Instant {
        self.retry_at.unwrap_or_else(|| match next_retry_of_rejected(local) {
            Some(retry) => retry.min(self.full_sync_at),
            None => self.full_sync_at,
        })
    }

    /// Tells whether the servers have denied the comparison, or a change that is still needed.
    fn is_denied(&self, local: &LocalServices) -> bool {
        self.denied_comparison.is_some() || next_retry_of_rejected(local).is_some()
    }

    /// Brings the next retry forward.
    fn retry_soon(&mut self) {
        let soon = Instant::now() + self.random_delay(RECOVERY_SPREAD);
        self.retry_at = self.retry_at.map(|retry| retry.min(soon));
    }

    /// Brings the next full sync forward.
    fn compare_soon(&mut self, members: usize) {
        let soon = Instant::now() + self.random_delay(RECOVERY_SPREAD * spread_factor(members));
        self.full_sync_at = self.full_sync_at.min(soon);
    }

    fn random_delay(&mut self, max: Duration) -> Duration {
        max.mul_f64(self.random.random_range(0.0..1.0))
    }
}

fn next_retry_of_rejected(local: &LocalServices) -> Option<Instant> {
    local.read(|state| state.rejected.next_retry())
}

/// Syncs this node to the catalog and expires checks until the agent stops.
pub async fn run(agent: Arc<Agent>, seed: u64) {
    let local = &agent.local;
    local.with(sync::assume_reported);
    let (health, last_health) = watch::channel(SyncHealth::Working);
    // Separate tasks, so that unresponsive servers do not delay expiry.
    tokio::join!(
        expiry::run(local, agent.stopping()),
        results::run(local, agent.stopping()),
        sync_loop(&agent, &health, seed),
        sync_failure::run(&agent, last_health, seed)
    );
    local.0.attempted_changes.send_replace(None);
}

async fn sync_loop(agent: &Agent, health: &watch::Sender<SyncHealth>, seed: u64) {
    let local = &agent.local;
    let mut schedule = SyncSchedule {
        full_sync_at: Instant::now(),
        retry_at: None,
        retry_delays: RETRY_BACKOFF.delays(),
        is_requested: false,
        denied_comparison: None,
        random: SmallRng::seed_from_u64(seed),
    };
    let mut pool = agent.pool.changes();
    let mut status = agent.rpc_client.server_status();
    let mut tokens = agent.config.tokens.changes();
    local.0.attempted_changes.send_replace(Some(0));
    loop {
        tokio::select! {
            biased;
            () = agent.stopping().cancelled() => return,
            () = local.0.sync_requested.notified() => schedule.is_requested = true,
            () = local.0.sync_needed.notified() => {}
            () = local.0.full_sync_needed.notified() => schedule.full_sync_at = Instant::now(),
            Ok(()) = pool.changed(), if schedule.retry_at.is_some() => schedule.retry_soon(),
            Ok(()) = status.changed() => {
                if status.borrow_and_update().is_connected() {
                    schedule.retry_soon();
                    schedule.compare_soon(agent.pool.size());
                }
            }
            Ok(()) = tokens.changed() => {
                schedule.full_sync_at = Instant::now();
                schedule.retry_at = None;
            }
            () = sleep_until(schedule.next_sync(local)) => {}
        }
        let now = Instant::now();
        if schedule.is_requested || schedule.retry_at.is_none_or(|retry| retry <= now) {
            let changes = *local.0.changes.borrow();
            let result = sync_changes(agent, &mut schedule).await;
            health.send_replace(match &result {
                Ok(_) if schedule.is_denied(local) => SyncHealth::Failing(SyncFailureCause::Denied),
                Ok(_) => SyncHealth::Working,
                Err(error) => SyncHealth::after(error),
            });
            match result {
                Ok(full) => handle_success(agent, &mut schedule, full),
                Err(error) => handle_failure(agent, &mut schedule, &error),
            }
            schedule.is_requested = false;
            local.0.attempted_changes.send_replace(Some(changes));
        }
    }
}

fn handle_success(agent: &Agent, schedule: &mut SyncSchedule, full: bool) {
    let local = &agent.local;
    let now = Instant::now();
    local.record_sync(full);
    let is_recovered = local.0.failures.swap(0, Ordering::Relaxed) > 0;
    if is_recovered && next_retry_of_rejected(local).is_none() {
        info!("services and checks synced to the servers again");
    }
    schedule.retry_at = None;
    schedule.retry_delays.reset();
    if full && schedule.denied_comparison.is_some() {
        schedule.full_sync_at = now + agent.pool.poll_interval(DENIED_INTERVAL);
    } else if full {
        let scale = spread_factor(agent.pool.size());
        schedule.full_sync_at = now + FULL_INTERVAL + schedule.random_delay(FULL_INTERVAL * scale);
    }
}

fn handle_failure(agent: &Agent, schedule: &mut SyncSchedule, error: &RpcError) {
    let now = Instant::now();
    let failures = agent.local.0.failures.fetch_add(1, Ordering::Relaxed) + 1;
    const TEXT: &str = "could not sync services and checks to the servers; retrying later";
    if failures < FAILURES_BEFORE_WARNING && !schedule.is_requested {
        debug!(%error, failures, "{TEXT}");
    } else {
        warn!(%error, failures, "{TEXT}");
    }
    let delay = schedule.retry_delays.next_delay();
    schedule.retry_at = Some(now + delay + schedule.random_delay(delay));
    // Changes sent before the failure may or may not have been applied.
    schedule.full_sync_at = now;
}

/// Returns the factor by which the random delay of full syncs grows with the pool.
fn spread_factor(members: usize) -> u32 {
    members.div_ceil(SMALL_POOL).max(1).next_power_of_two().ilog2() + 1
}

/// Syncs all permitted changes. Returns whether it was a full sync.
async fn sync_changes(agent: &Agent, schedule: &mut SyncSchedule) -> Result<bool, RpcError> {
    let full = schedule.full_sync_at <= Instant::now();
    if full {
        compare(agent, &mut schedule.denied_comparison).await?;
    }
    let now = Instant::now();
    let tokens = agent.config.tokens.current();
    let mut changes = agent.local.with(|state| {
        let mut changes = sync::plan(state, &tokens);
        state.rejected.defer(&mut changes, now);
        changes
    });
    for stage in
        [SyncStage::Removal, SyncStage::First, SyncStage::AfterNode, SyncStage::AfterService]
    {
        let of_stage = changes.extract_if(.., |change| change.stage == stage).collect();
        send(agent, schedule, of_stage).await?;
    }
    Ok(full)
}

/// Sends independent changes. Returns the last error, except for rejections.
async fn send(
    agent: &Agent,
    schedule: &mut SyncSchedule,
    changes: Vec<CatalogChange>,
) -> Result<(), RpcError> {
    let outcomes: Vec<(CatalogChange, Result<Answer, RpcError>)> = stream::iter(changes)
        .map(|change| async {
            let operation = change.operation.clone();
            let token = change.token.clone();
            (change, agent.call_with_token(operation, token).await)
        })
        .buffer_unordered(CHANGES_MAX)
        .collect()
        .await;
    let mut failure = Ok(());
    for (change, outcome) in outcomes {
        match outcome {
            Ok(_) => {
                debug!(subject = ?change.subject, "synced");
                agent.local.with(|state| {
                    sync::mark_synced(state, &change);
                    state.rejected.forget(&change.subject);
                });
            }
            Err(error) if is_token_refused(&error) => {
                let reason = error.to_string();
                let now = Instant::now();
                if agent.local.with(|state| state.rejected.record(&change, &reason, now)) {
                    let record = &change.subject;
                    warn!(%record, reason, "catalog not updated; retrying until it is permitted");
                    // The catalog may have a record of another service with this ID.
                    schedule.full_sync_at = now;
                }
            }
            Err(error) => failure = Err(error),
        }
    }
    failure
}

/// Compares this node with the catalog and marks the differences. `denied` is the last rejection,
/// which is logged once.
async fn compare(agent: &Agent, denied: &mut Option<String>) -> Result<(), RpcError> {
    let me = agent.local.read(|state| state.node().name.clone());
    let found = async {
        let services = lookup(agent, LookupSubject::NodeServices(me.clone())).await?;
        Ok::<_, RpcError>((services, lookup(agent, LookupSubject::NodeChecks(me)).await?))
    };
    let (services, checks) = match found.await {
        Ok(found) => found,
        Err(error) if is_token_refused(&error) => {
            let reason = error.to_string();
            if denied.as_ref() != Some(&reason) {
                warn!(reason, "the agent may not read its registrations; check its token");
            }
            *denied = Some(reason);
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    if denied.take().is_some() {
        agent.local.with(|state| state.rejected.retry_at(Instant::now()));
    }
    let known: Option<NodeServices> = services.records()?;
    let checks: Vec<HealthCheck> = checks.records()?.unwrap_or_default();
    agent.local.inherit_results(known.as_ref(), &checks);
    agent.local.with(|state| sync::compare(state, known.as_ref(), &checks));
    Ok(())
}

/// Rebuilt servers accept all requests of a sync, unless they have lost the token.
fn is_token_refused(error: &RpcError) -> bool {
    matches!(error, RpcError::Denied(_) | RpcError::Rebuilt { .. })
}

async fn lookup(agent: &Agent, subject: LookupSubject) -> Result<Answer, RpcError> {
    agent.call_as_agent(Operation::Lookup(CatalogLookup::records(subject))).await
}

#[cfg(test)]
mod tests {
    use api::{definition, rpc::RpcRequest};
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        agent::fixture::{self, AgentFixture},
        local::{SYNC_TIMEOUT, state::DefinitionSource},
        pool::PoolCommand,
        servers::{
            rpc_client::{RpcClient, ServerControl},
            server_status::{Reachability, ServerStatus},
        },
        tokens::TokenValues,
    };
    use api::rpc::SendFuture;

    /// Servers that return the same answer to all requests, and record the last call.
    struct FakeServers {
        status: watch::Sender<ServerStatus>,
        last_call: watch::Sender<Instant>,
        /// `None` never answers.
        answer: Mutex<Option<Result<Answer, RpcError>>>,
        delay: Duration,
    }

    impl FakeServers {
        fn new(answer: Option<Result<Answer, RpcError>>) -> Self {
            let now = Instant::now();
            let disconnected = ServerStatus {
                reachability: Reachability::Disconnected("test".into()),
                since: now,
            };
            let status = watch::Sender::new(disconnected);
            let last_call = watch::Sender::new(now);
            Self { status, last_call, answer: Mutex::new(answer), delay: Duration::ZERO }
        }
    }

    impl RpcClient for FakeServers {
        fn call(&self, _: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
            self.last_call.send_replace(Instant::now());
            let answer = self.answer.lock().clone();
            let after = self.delay;
            Box::pin(async move {
                tokio::time::sleep(after).await;
                match answer {
                    Some(answer) => answer,
                    None => std::future::pending().await,
                }
            })
        }

        fn server_status(&self) -> watch::Receiver<ServerStatus> {
            self.status.subscribe()
        }

        fn is_drained(&self) -> bool {
            false
        }

        fn server(&self) -> Option<&dyn ServerControl> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sync_resumes_soon_after_servers_return() {
        // An agent with nothing to report has no failed sync to retry.
        let answers = [Err(RpcError::NoLeader), Ok(Answer::plain(""))];
        for (seed, answer) in (0..16).zip(answers.into_iter().cycle()) {
            let servers = Arc::new(FakeServers::new(Some(answer)));
            let AgentFixture { agent, stop, pool: _pool, commands: _orders } =
                fixture::agent(servers.clone(), |_| {});
            let driving = tokio::spawn(run(agent, seed));
            tokio::time::sleep(FULL_INTERVAL * 2).await;
            let back = Instant::now();
            servers.status.send_modify(|status| {
                status.update(Reachability::Connected, back);
            });
            let mut last_call = servers.last_call.subscribe();
            let at = *last_call.wait_for(|at| *at >= back).await.unwrap();
            assert!(at - back <= RECOVERY_SPREAD, "seed {seed}: {:?}", at - back);
            stop.cancel();
            driving.await.unwrap();
        }
    }

    fn register(local: &LocalServices, name: &str) {
        let service = definition::service(&serde_json::json!({ "Name": name })).unwrap();
        local.register(service, DefinitionSource::Api, false).unwrap();
    }

    /// Registers services one after the other. Returns for each how long the sync took, and whether
    /// the servers knew it afterwards.
    async fn registered(servers: FakeServers, gaps: [u64; 3]) -> Vec<(Duration, bool)> {
        let AgentFixture { agent, stop, pool: _pool, commands: _orders } =
            fixture::agent(Arc::new(servers), |_| {});
        let local = agent.local.clone();
        let driving = tokio::spawn(run(agent, 7));
        local.0.attempted_changes.subscribe().wait_for(Option::is_some).await.unwrap();
        let mut waited = Vec::new();
        for (n, gap) in gaps.into_iter().enumerate() {
            tokio::time::sleep(Duration::from_secs(gap)).await;
            let began = Instant::now();
            register(&local, &n.to_string());
            local.sync().await;
            waited.push((
                began.elapsed(),
                local.read(|state| sync::plan(state, &TokenValues::default())).is_empty(),
            ));
        }
        stop.cancel();
        driving.await.unwrap();
        register(&local, "last");
        local.sync().await;
        waited
    }

    #[tokio::test(start_paused = true)]
    async fn sync_waits_until_servers_know_the_change() {
        let after = Duration::from_millis(5);
        let servers = FakeServers { delay: after, ..FakeServers::new(Some(Ok(Answer::plain("")))) };
        let waited = registered(servers, [0, 1, 100]).await;
        assert!(waited.iter().all(|(time, synced)| *synced && *time <= 4 * after), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn sync_does_not_wait_for_unreachable_servers() {
        let unreachable = FakeServers::new(Some(Err(RpcError::Disconnected("test".to_owned()))));
        // The second registration happens long before the next retry.
        let refused = registered(unreachable, [0, 1, 100]).await;
        let immediately = Duration::from_millis(10);
        assert!(
            refused.iter().all(|(time, synced)| !synced && *time <= immediately),
            "{refused:?}"
        );
        let silent = registered(FakeServers::new(None), [0, 0, 0]).await;
        assert!(silent.iter().all(|(time, _)| *time <= SYNC_TIMEOUT), "{silent:?}");
    }

    /// Returns the first tag that an agent announces within a minute, while its servers return this error.
    async fn announcement(error: RpcError) -> Option<String> {
        let servers = FakeServers::new(Some(Err(error)));
        servers.status.send_modify(|status| {
            status.update(Reachability::Connected, Instant::now());
        });
        let AgentFixture { agent, stop: _stop, pool: _pool, mut commands } =
            fixture::agent(Arc::new(servers), |_| {});
        tokio::spawn(run(agent, 7));
        match tokio::time::timeout(FULL_INTERVAL, commands.recv()).await.ok()?? {
            PoolCommand::SetTags(mut tags) => tags.pop()?.1,
            _ => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lasting_failure_is_announced_unless_the_datacenter_has_no_leader() {
        assert_eq!(announcement(RpcError::token_not_found()).await.as_deref(), Some("denied"));
        assert_eq!(announcement(RpcError::Failed("full".into())).await.as_deref(), Some("failed"));
        assert_eq!(announcement(RpcError::NoLeader).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_announcement_ends_soon_after_the_token_was_created() {
        let servers = Arc::new(FakeServers::new(Some(Err(RpcError::token_not_found()))));
        servers.status.send_modify(|status| {
            status.update(Reachability::Connected, Instant::now());
        });
        let AgentFixture { agent, stop: _stop, pool: _pool, mut commands } =
            fixture::agent(servers.clone(), |_| {});
        tokio::spawn(run(agent, 7));
        commands.recv().await.unwrap();
        tokio::time::sleep(5 * FULL_INTERVAL).await;

        let created = Instant::now();
        *servers.answer.lock() = Some(Ok(Answer::plain("")));
        let Some(PoolCommand::SetTags(tags)) = commands.recv().await else { panic!("no tags") };
        assert_eq!(tags[0].1, None);
        assert!(created.elapsed() <= 2 * DENIED_INTERVAL, "{:?}", created.elapsed());
    }

    #[test]
    fn full_syncs_are_rarer_in_larger_pools() {
        for (members, expected) in
            [(0, 1), (1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (512, 3), (513, 4), (8192, 7)]
        {
            assert_eq!(spread_factor(members), expected, "{members}");
        }
    }
}
