//! Follows the answers of the agent with blocking queries. While the agent restarts or answers with
//! errors, the last answer stays. Callers with the same question share one query.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use crate::{
    http_source,
    source::{Read, Reply, Source},
    watch::{Publisher, Watched},
};

/// Shortest interval of queries. Changes within it are seen together.
const CHANGE_INTERVAL: Duration = Duration::from_millis(20);

/// Interval of queries that return without a change. Also the longest pause after errors.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after the first error. Each further error adds the same time, up to [`POLL_INTERVAL`].
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Errors in sequence until one is logged. The first ones are normal while an agent starts.
const ERRORS_UNTIL_WARNING: u32 = 4;

/// Shortest time until another error of the same query is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// An agent, and the token for it. Clones share their queries.
#[derive(Clone)]
pub struct AgentApi(Arc<SharedSource>);

struct SharedSource {
    source: Box<dyn Source>,
    queries: Mutex<RunningQueries>,
}

#[derive(Default)]
struct RunningQueries {
    /// By the query and the type of its value.
    values: BTreeMap<(Read, TypeId), Weak<dyn Any + Send + Sync>>,
    /// Queries that have ended are removed when `values` has more entries than this.
    len_max: usize,
}

impl AgentApi {
    pub fn new(source: impl Source + 'static) -> Self {
        Self(Arc::new(SharedSource { source: Box::new(source), queries: Mutex::default() }))
    }

    /// Returns a new connection.
    pub fn connect(&self) -> Box<dyn Source> {
        self.0.source.another()
    }

    /// Tells whether there is a clone.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Read {
    /// Repeats the query on a connection of its own. `parse` also gets refusals. It is
    /// not used if the query already runs for values of this type.
    pub fn watch<T>(
        self,
        agent: &AgentApi,
        parse: impl FnMut(Reply) -> anyhow::Result<T> + Send + 'static,
    ) -> Watched<T>
    where
        T: PartialEq + Send + Sync + 'static,
    {
        let key = (self.clone(), TypeId::of::<T>());
        let mut running = agent.0.queries.lock();
        let known = running.values.get(&key).and_then(Weak::upgrade);
        if let Some(Ok(origin)) = known.map(Arc::downcast) {
            return Watched::of(origin);
        }
        if running.values.len() > running.len_max {
            running.values.retain(|_, value| value.strong_count() > 0);
            running.len_max = 2 * running.values.len();
        }
        let watched = Watched::computed(|publisher| self.repeat(agent.connect(), parse, publisher));
        running.values.insert(key, Arc::downgrade(&watched.origin) as Weak<_>);
        watched
    }

    async fn repeat<T: PartialEq>(
        self,
        mut agent: Box<dyn Source>,
        mut parse: impl FnMut(Reply) -> anyhow::Result<T>,
        publisher: Publisher<T>,
    ) {
        let mut cursor = None;
        let mut errors = 0_u32;
        let mut logged = None;
        let (path, _) = http_source::target(&self);
        loop {
            let start = Instant::now();
            // After an error, the query starts anew: a restarted agent has other indexes.
            let response =
                agent.read(&self, cursor.filter(|_| errors == 0)).await.and_then(Reply::checked);
            match response.and_then(|response| Ok((response.version, parse(response)?))) {
                Ok((next, value)) => {
                    if logged.take().is_some() {
                        info!(path, "query to the agent succeeded again");
                    }
                    publisher.set_if_different(value);
                    let has_advanced = next.is_some() && next != cursor;
                    cursor = next;
                    errors = 0;
                    let interval = if has_advanced { CHANGE_INTERVAL } else { POLL_INTERVAL };
                    sleep_until(start + interval).await;
                }
                Err(error) => {
                    errors = errors.saturating_add(1);
                    let error = format!("{error:#}");
                    let is_news = |(text, at): &(String, Instant)| {
                        *text != error && at.elapsed() >= WARNING_INTERVAL
                    };
                    if errors >= ERRORS_UNTIL_WARNING && logged.as_ref().is_none_or(is_news) {
                        warn!(path, error, "query to the agent failed; retrying");
                        logged = Some((error, Instant::now()));
                    }
                    sleep(RETRY_DELAY.saturating_mul(errors).min(POLL_INTERVAL)).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api::acl::{DefaultPolicy, UNCHECKED_TOKEN};
    use futures::future::BoxFuture;

    use super::*;
    use crate::{
        intentions::Rules,
        source::{Body, Refusal},
    };

    /// Answers with an empty list, or with this denial.
    #[derive(Clone, Default)]
    struct DenyingAgent(Arc<Mutex<Option<String>>>);

    impl Source for DenyingAgent {
        fn another(&self) -> Box<dyn Source> {
            Box::new(self.clone())
        }

        fn read<'a>(
            &'a mut self,
            _: &'a Read,
            _: Option<u64>,
        ) -> BoxFuture<'a, anyhow::Result<Reply>> {
            let body = match self.0.lock().clone() {
                None => Ok(Body::Json("[]".into())),
                Some(reason) => Err(Refusal::Denied(reason)),
            };
            let default_intention = DefaultPolicy::Allow;
            Box::pin(async move {
                Ok(Reply { body, version: None, is_filtered: false, default_intention })
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_that_cannot_be_checked_is_not_a_rejected_one() {
        let agent = DenyingAgent::default();
        let rules = Rules::watch(&AgentApi::new(agent.clone()), "db");
        assert!(rules.get().await.allows("web"));
        for (denial, is_allowed) in [(UNCHECKED_TOKEN, true), ("ACL not found", false)] {
            *agent.0.lock() = Some(format!("Unexpected response code: 403 ({denial})"));
            tokio::time::sleep(3 * POLL_INTERVAL).await;
            assert_eq!(rules.get().await.allows("web"), is_allowed, "{denial}");
        }
    }
}
