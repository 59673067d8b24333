//! Background tasks for the cache of an agent.
//!
//! Entries are kept up to date with consecutive blocking queries. While the servers are unavailable,
//! an entry records since when it is unconfirmed. When they return, the refreshes of all entries
//! resume at staggered times. Answers with failover continue at fallback servers meanwhile.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use api::{
    failover_policy::CallingAgent,
    rpc::{Answer, Blocking, Consistency, RpcError, RpcRequest},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::{cached, mesh_rules, other_cluster};
use crate::{
    agent::Agent,
    cache::{CachedRead, entry::CacheEntry, prune::KnownFailures, rules},
    servers::server_status::DETECTION_TIME_MAX,
};

const SAVE_INTERVAL: Duration = Duration::from_secs(15);

/// How long a lookup or a shutdown waits for the cache file, whose writing usually takes milliseconds.
pub(super) const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The file is written every 20 intervals even without changes, to update the times in it.
const SAVE_UNCHANGED_EVERY: u64 = 20;

const EXPIRE_INTERVAL: Duration = Duration::from_secs(60);

/// Wait of a blocking query: the maximum that servers allow.
const WAIT: Duration = Duration::from_secs(600);

/// Minimum time between two queries. Frequently changing services are fetched ten times a second.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Pause before an answer with failover is requested again while no local server is reachable.
const FALLBACK_RETRY: Duration = Duration::from_secs(1);

/// How often the servers hear of the hits of an entry: well within [`answers::report::CALLER_MINUTES`].
const REPORT_INTERVAL_MS: u64 = 5 * 60_000;

/// The same for an entry without instances. The status should soon show that its callers get nothing.
const EMPTY_REPORT_INTERVAL_MS: u64 = 10_000;

/// Starts to refresh an entry, unless a task refreshes it already.
pub(super) fn start_refresh(agent: &Arc<Agent>, entry: &Arc<CacheEntry>) {
    if let Some(ended) = agent.cache.start_refresh(entry) {
        tokio::spawn(refresh(agent.clone(), entry.clone(), ended));
    }
}

/// Refreshes an entry until the cache ends the refresh or the agent stops.
async fn refresh(agent: Arc<Agent>, entry: Arc<CacheEntry>, ended: CancellationToken) {
    tokio::select! {
        biased;
        () = agent.stopping().cancelled() => {}
        () = ended.cancelled() => entry.end_refresh(last_certain_ms(&agent)),
        () = refresh_loop(&agent, &entry) => {}
    }
}

async fn refresh_loop(agent: &Arc<Agent>, entry: &Arc<CacheEntry>) {
    let mut random =
        SmallRng::seed_from_u64(agent.new_request_id().0.as_u64_pair().1 ^ agent.config.seed);
    let mut index = entry.answer().map_or(0, |answer| answer.meta.index);
    let mut failures = 0;
    loop {
        let sent_at = Instant::now();
        match mesh_rules::call(agent, &entry.key, query(agent, entry, index)).await {
            Ok(answer) => {
                failures = 0;
                index = next_index(index, &answer);
                mesh_rules::replace_cached(agent, entry, &answer).await;
                entry.mark_refreshing();
                tokio::time::sleep_until(sent_at + INTERVAL_MIN).await;
            }
            Err(error @ RpcError::Denied(_)) => {
                debug!(%error, "a cached answer is no longer permitted");
                return agent.cache.forget(&entry.key);
            }
            Err(error) => {
                entry.interrupt_refresh(last_certain_ms(agent));
                // Requests that no server has received are no reason to wait longer.
                failures += u32::from(!matches!(error, RpcError::Disconnected(_)));
                debug!(%error, failures, "could not refresh a cached answer");
                if entry.has_failover() && agent.is_disconnected() {
                    sleep(FALLBACK_RETRY.mul_f64(random.random_range(0.5..1.0))).await;
                } else {
                    wait_before_retry(agent, &error, failures, &mut random).await;
                }
                // Fetch the current state without waiting for a change.
                index = 0;
            }
        }
    }
}

/// Returns when a waiting refresh was last certain to receive changes: its server may have failed
/// unnoticed since.
fn last_certain_ms(agent: &Agent) -> u64 {
    let unnoticed = DETECTION_TIME_MAX + cached::detection_delay(agent);
    agent.now_ms().saturating_sub(unnoticed.as_millis() as u64)
}

/// Returns the index for the next blocking query. 0 if the index decreased, for example after a
/// cluster reset.
fn next_index(last_index: u64, answer: &Answer) -> u64 {
    if answer.meta.index < last_index { 0 } else { answer.meta.index.max(1) }
}

/// Waits until a retry makes sense.
async fn wait_before_retry(agent: &Agent, error: &RpcError, failures: u32, random: &mut SmallRng) {
    let mut status = agent.rpc_client.server_status();
    if !matches!(error, RpcError::Disconnected(_)) {
        // A new leader or connection ends the delay.
        status.mark_unchanged();
        let delay = rules::REFRESH_BACKOFF.jittered_delay(failures, random);
        if timeout(delay, status.changed()).await.is_err() {
            return;
        }
    }
    if status.wait_for(|status| status.disconnect_reason().is_none()).await.is_ok() {
        sleep(rules::stagger(agent.cache.len(), random)).await;
    }
    // Limits the rate if servers become available and unavailable in quick succession.
    sleep(INTERVAL_MIN.mul_f64(random.random_range(0.5..1.0))).await;
}

fn query(agent: &Agent, entry: &CacheEntry, index: u64) -> RpcRequest {
    let blocking = (index > 0).then_some(Blocking { index, wait: WAIT });
    let request = agent.request(entry.key.lookup.operation(), entry.key.token.clone(), blocking);
    RpcRequest {
        agent: CallingAgent { has_no_caller: true, ..request.agent },
        dc: entry.key.dc.clone(),
        consistency: Consistency::Stale,
        max_stale: agent.is_disconnected().then(|| cached::mirror_age_max(agent, entry)).flatten(),
        ..request
    }
}

/// Repeats a lookup that the cache has answered, now and then. The servers learn from it that the caller still exists.
pub(super) fn report_hit(agent: &Arc<Agent>, entry: &CacheEntry) {
    let interval_ms = if entry.is_empty() { EMPTY_REPORT_INTERVAL_MS } else { REPORT_INTERVAL_MS };
    let now_ms = agent.now_ms();
    let is_due = |last_ms: u64| (now_ms.abs_diff(last_ms) >= interval_ms).then_some(now_ms);
    if !matches!(entry.key.lookup, CachedRead::Catalog(_))
        || entry.reported_ms.fetch_update(Relaxed, Relaxed, is_due).is_err()
    {
        return;
    }

    let mut request = query(agent, entry, 0);
    request.agent.has_no_caller = false;
    let agent = agent.clone();
    tokio::spawn(async move { agent.call(request).await });
}

/// Saves the cache, expires entries and tracks failed nodes and services, until the agent stops.
pub async fn maintain_cache(agent: Arc<Agent>) {
    tokio::spawn(
        agent.stopping().clone().run_until_cancelled_owned(other_cluster::run(agent.clone())),
    );
    let began = Instant::now();
    let tick = |every| {
        let mut tick = tokio::time::interval_at(began + every, every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        tick
    };
    let mut saves = tick(SAVE_INTERVAL);
    let mut expiries = tick(EXPIRE_INTERVAL);
    let mut members = agent.pool.changes();
    let mut local_changes = agent.local.changes();
    let cache = &agent.cache;
    let mut round = 0;
    agent.update_known_failures();
    loop {
        tokio::select! {
            biased;
            () = agent.stopping().cancelled() => return,
            changed = members.changed() => match changed {
                Ok(()) => agent.update_known_failures(),
                Err(_) => return,
            },
            changed = local_changes.changed() => match changed {
                Ok(()) => {
                    let known_failures = cache.known_failures();
                    let current = agent.local.read(|local| known_failures.with_checks_of(local));
                    cache.set_known_failures(current);
                }
                Err(_) => return,
            },
            _ = expiries.tick() => {
                cache.expire(agent.now_ms());
                cache.metrics().record(&cache.stats(agent.now_ms()));
            }
            _ = saves.tick() => {
                round += 1;
                agent.write_cache(round % SAVE_UNCHANGED_EVERY == 0 && cache.len() > 0).await;
            }
        }
    }
}

impl Agent {
    /// Saves the cache when the agent stops.
    pub async fn save_cache(&self) {
        if timeout(SAVE_TIMEOUT, self.write_cache(true)).await.is_err() {
            warn!("saving the cache timed out; stopping without it");
        }
    }

    /// Writes the cache file if something has changed.
    async fn write_cache(&self, force: bool) {
        let cache = self.cache.clone();
        let now_ms = self.now_ms();
        if let Err(error) = spawn_blocking(move || cache.save(now_ms, force)).await {
            warn!(%error, "saving the cache was aborted");
        }
    }

    /// Updates the known failures from the LAN pool and the local checks.
    fn update_known_failures(&self) {
        let members = self.pool.members();
        let known_failures =
            self.local.read(|local| KnownFailures::collect(&self.config.me.dc, &members, local));
        self.cache.set_known_failures(known_failures);
    }
}
