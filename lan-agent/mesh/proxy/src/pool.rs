//! The endpoints of an upstream, and the attempts to reach one of them.
//!
//! ```text
//! 0 ms    attempt A ──────────────────────────▶ frozen: avoided from 500 ms on
//! 500 ms            attempt B ─▶ refused
//!                               attempt C ─▶ connected: A is given up
//! ```
//!
//! An attempt that fails is replaced at once. One that takes long continues, and the next one starts
//! beside it (as in RFC 8305). So a frozen instance costs half a second, and a distant one still
//! works. Each attempt selects from the endpoints of that moment, also after a failover. Nothing of
//! the client is sent before an attempt has succeeded.
//!
//! The servers need seconds to notice that a machine has failed. So a connection that reaches no endpoint
//! also tries the standby endpoints: those that would answer after a failover.

mod member_table;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use discovery::{
    routing::Endpoints,
    watch::{Publisher, Watched},
};
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use self::member_table::{MemberTable, WeightedMembers};
use crate::{
    balancer::{self, Candidate},
    context::Context,
    error::ConnectionError,
    member::Member,
    pool_cache::CachedPool,
    usage::{Flow, Outcome},
};

/// Default time for all attempts of a connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time until the next attempt starts beside one that has not finished.
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// Time until standby endpoints are tried beside attempts that have not finished. A distant or busy
/// instance answers sooner.
const STANDBY_DELAY: Duration = Duration::from_secs(2);

/// Attempts for one connection.
const ATTEMPTS_MAX: usize = 16;

/// Attempts through the same gateway if the instances behind it are unavailable.
const GATEWAY_ATTEMPTS_MAX: usize = 3;

pub(crate) struct Pool {
    members: Watched<Members>,
    table: Arc<Mutex<MemberTable>>,
    standby: Option<Standby>,
    ticket: AtomicU64,
}

/// Followed from the first use on, because that takes a connection to the agent.
struct Standby {
    watch: Box<dyn Fn() -> Watched<Endpoints> + Send + Sync>,
    endpoints: OnceLock<Watched<Endpoints>>,
}

struct Members {
    weighted: WeightedMembers,
    was_ever_filled: bool,
}

impl Pool {
    pub(crate) fn new(context: &Arc<Context>, flow: Flow, endpoints: Watched<Endpoints>) -> Self {
        let table = Arc::new(Mutex::new(MemberTable::new(context.clone(), flow)));
        let members = Watched::computed(|publisher| follow(table.clone(), endpoints, publisher));
        Self { members, table, standby: None, ticket: AtomicU64::new(context.seed) }
    }

    pub(crate) fn set_standby(
        &mut self,
        watch: impl Fn() -> Watched<Endpoints> + Send + Sync + 'static,
    ) {
        self.standby = Some(Standby { watch: Box::new(watch), endpoints: OnceLock::new() });
    }

    /// Tells whether there is a member that has not failed recently.
    pub(crate) fn has_available(&self) -> bool {
        let now = Instant::now();
        self.members.current().is_some_and(|members| {
            members.weighted.iter().any(|(member, _)| member.avoided_since(now).is_none())
        })
    }

    /// Makes attempts until one succeeds, and returns its result and its member.
    pub(crate) async fn dial<T, F>(
        &self,
        timeout: Duration,
        attempt: impl Fn(Arc<Member>) -> F,
    ) -> Result<(T, Arc<Member>), ConnectionError>
    where
        F: Future<Output = Result<T, ConnectionError>>,
    {
        let deadline = Instant::now() + timeout;
        let standby_at = Instant::now() + STANDBY_DELAY;
        timeout_at(deadline, self.members.get()).await.map_err(|_| ConnectionError::NotLoaded)?;
        let mut running = FuturesUnordered::new();
        let mut tried = Vec::<Arc<Member>>::new();
        let mut unfinished = Vec::<Arc<Member>>::new();
        let mut last_error = ConnectionError::NoInstance;
        let mut attempts = 0;
        let mut repeated = 1;
        let mut standby = None;
        loop {
            let mut next = self.members.current().and_then(|it| self.select(&it.weighted, &tried));
            let is_standby_due = running.is_empty() || Instant::now() >= standby_at;
            if next.is_none() && attempts > 0 && is_standby_due {
                next = self.select_standby(&mut standby, &tried).await;
            }
            let next = next.filter(|_| attempts < ATTEMPTS_MAX);
            if let Some(member) = next.clone() {
                attempts += 1;
                tried.push(member.clone());
                unfinished.push(member.clone());
                running.push(attempt(member.clone()).map(|outcome| (outcome, member)));
            } else if running.is_empty() {
                return Err(last_error);
            }
            let delayed = deadline.min(Instant::now() + ATTEMPT_DELAY);
            let ended = timeout_at(delayed, running.next()).await.unwrap_or(None);
            unfinished.retain(|it| ended.as_ref().is_none_or(|(_, done)| !Arc::ptr_eq(it, done)));
            match ended {
                Some((Ok(connection), member)) => {
                    member.record_success();
                    return Ok((connection, member));
                }
                // All instances have the same intentions.
                Some((Err(ConnectionError::Denied), member)) => {
                    member.record_success();
                    return Err(ConnectionError::Denied);
                }
                Some((Err(ConnectionError::Unavailable), member))
                    if member.endpoint.is_gateway && repeated < GATEWAY_ATTEMPTS_MAX =>
                {
                    repeated += 1;
                    tried.retain(|other| !Arc::ptr_eq(other, &member));
                    last_error = ConnectionError::Unavailable;
                }
                Some((Err(error), member)) => {
                    member.record_failure(&error);
                    last_error = error;
                }
                None => {
                    next.inspect(|member| member.record_slow());
                    if delayed == deadline {
                        unfinished.iter().for_each(|member| member.meter.count(Outcome::Failed));
                        return Err(ConnectionError::Timeout(timeout));
                    }
                }
            }
        }
    }

    /// Loads the standby members into `cached` at the first call of a connection.
    async fn select_standby(
        &self,
        cached: &mut Option<WeightedMembers>,
        tried: &[Arc<Member>],
    ) -> Option<Arc<Member>> {
        if cached.is_none() {
            *cached = Some(self.standby_members().await);
        }
        self.select(cached.as_ref()?, tried)
    }

    async fn standby_members(&self) -> WeightedMembers {
        let Some(Standby { watch, endpoints }) = &self.standby else { return Vec::new() };
        let loaded = timeout(ATTEMPT_DELAY, endpoints.get_or_init(watch).get()).await;
        loaded.map(|endpoints| self.table.lock().standby(&endpoints)).unwrap_or_default()
    }

    fn select(&self, members: &WeightedMembers, tried: &[Arc<Member>]) -> Option<Arc<Member>> {
        let now = Instant::now();
        let is_new = |member: &Arc<Member>| !tried.iter().any(|it| Arc::ptr_eq(it, member));
        let untried = members.iter().filter(|(member, _)| is_new(member));
        let candidates = untried.map(|(item, weight)| Candidate {
            item,
            weight: *weight,
            avoided_since: item.avoided_since(now),
        });
        balancer::select(&candidates.collect::<Vec<_>>(), self.ticket.fetch_add(1, Relaxed))
            .cloned()
    }
}

impl CachedPool for Pool {
    /// Tells whether the pool has ever had a member.
    fn was_ever_filled(&self) -> bool {
        self.members.current().is_some_and(|members| members.was_ever_filled)
    }

    /// Returns `false` until the first lookup has answered.
    fn is_empty(&self) -> bool {
        self.members.current().is_some_and(|members| members.weighted.is_empty())
    }
}

async fn follow(
    table: Arc<Mutex<MemberTable>>,
    mut endpoints: Watched<Endpoints>,
    publisher: Publisher<Members>,
) {
    let mut was_ever_filled = false;
    loop {
        let wanted = endpoints.latest().await;
        let weighted = table.lock().replace(&wanted);
        was_ever_filled |= !weighted.is_empty();
        publisher.set(Members { weighted, was_ever_filled });
        endpoints.changed().await;
    }
}

#[cfg(test)]
mod tests;
