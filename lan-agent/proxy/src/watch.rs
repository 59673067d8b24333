//! Values that follow the agent with blocking queries, and values that are computed from them.
//!
//! A value is never taken away: while the agent restarts or answers with errors, the last one stays.
//! The task that updates a value ends when nobody holds it any more.

use std::{future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use cli::client::{AgentConnection, ApiRequest, ApiResponse};
use hyper::Method;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tracing::{info, warn};

/// How long the agent may hold a query.
const WAIT: &str = "60s";

/// [`WAIT`], the jitter that the agent adds, and time for the answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(80);

/// Shortest interval of queries. Changes within it are seen together.
const CHANGE_INTERVAL: Duration = Duration::from_millis(20);

/// Interval of queries that return without a change. Also the longest pause after errors.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after the first error. It grows with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Errors in sequence until one is logged. The first ones are normal while an agent starts.
const ERRORS_UNTIL_WARNING: u32 = 4;

/// Shortest time until another error of the same query is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A value that changes over time. It is missing until the agent has answered once.
pub(crate) struct Watched<T>(watch::Receiver<Option<Arc<T>>>);

/// Sets a [`Watched`] value.
pub(crate) struct Publisher<T>(watch::Sender<Option<Arc<T>>>);

/// A GET request to the agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Query {
    path: String,
    parameters: Vec<(&'static str, String)>,
}

/// The parameter that makes a query wait for a change.
type Cursor = (&'static str, String);

impl<T: Send + Sync + 'static> Watched<T> {
    pub(crate) fn fixed(value: T) -> Self {
        Self(watch::channel(Some(Arc::new(value))).1)
    }

    /// Runs a task that sets the value.
    pub(crate) fn computed<F>(task: impl FnOnce(Publisher<T>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, receiver) = watch::channel(None);
        let task = task(Publisher(sender.clone()));
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = task => {}
            }
        });
        Self(receiver)
    }

    /// Returns a value that is a function of this one.
    pub(crate) fn map<U>(mut self, convert: impl Fn(&T) -> U + Send + 'static) -> Watched<U>
    where
        U: PartialEq + Send + Sync + 'static,
    {
        Watched::computed(|publisher| async move {
            loop {
                let value = self.latest().await;
                publisher.set_if_different(convert(&value));
                self.changed().await;
            }
        })
    }

    pub(crate) fn current(&self) -> Option<Arc<T>> {
        self.0.borrow().clone()
    }

    /// Returns the value. [`Self::changed`] then waits for the next one.
    pub(crate) fn observe(&mut self) -> Option<Arc<T>> {
        self.0.borrow_and_update().clone()
    }

    /// Like [`Self::observe`], but waits until there is a value.
    pub(crate) async fn latest(&mut self) -> Arc<T> {
        loop {
            match self.observe() {
                Some(value) => return value,
                None => self.changed().await,
            }
        }
    }

    /// Waits until there is a value.
    pub(crate) async fn get(&self) -> Arc<T> {
        match self.current() {
            Some(value) => value,
            None => self.clone().latest().await,
        }
    }

    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            pending().await
        }
    }
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Waits until one of the values changes.
pub(crate) async fn any_changed<T: Send + Sync + 'static>(values: Vec<&mut Watched<T>>) {
    let changes: Vec<_> = values.into_iter().map(|value| Box::pin(value.changed())).collect();
    if changes.is_empty() {
        return pending().await;
    }
    futures::future::select_all(changes).await;
}

impl<T> Publisher<T> {
    pub(crate) fn set(&self, value: T) {
        self.0.send_replace(Some(Arc::new(value)));
    }

    pub(crate) fn set_if_different(&self, value: T)
    where
        T: PartialEq,
    {
        if self.0.borrow().as_deref() != Some(&value) {
            self.set(value);
        }
    }
}

impl Query {
    pub(crate) fn new(path: impl Into<String>) -> Self {
        Self { path: path.into(), parameters: Vec::new() }
    }

    /// Adds a parameter; a switch has an empty value.
    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.parameters.push((name, value.to_owned()));
        self
    }

    /// Repeats the query on a connection of its own. `parse` gets all responses, also errors.
    pub(crate) fn watch<T>(
        self,
        agent: &AgentConnection,
        parse: impl Fn(ApiResponse) -> anyhow::Result<T> + Send + 'static,
    ) -> Watched<T>
    where
        T: PartialEq + Send + Sync + 'static,
    {
        let agent = agent.another();
        Watched::computed(|publisher| self.repeat(agent, parse, publisher))
    }

    async fn repeat<T: PartialEq>(
        self,
        mut agent: AgentConnection,
        parse: impl Fn(ApiResponse) -> anyhow::Result<T>,
        publisher: Publisher<T>,
    ) {
        let (mut cursor, mut errors, mut logged) = (None, 0_u32, None);
        loop {
            let start = Instant::now();
            // After an error, the query starts anew: a restarted agent has other indexes.
            let response = self.send(&mut agent, cursor.as_ref().filter(|_| errors == 0)).await;
            match response.and_then(|response| Ok((next_cursor(&response), parse(response)?))) {
                Ok((next, value)) => {
                    if logged.take().is_some() {
                        info!(path = self.path, "query to the agent succeeded again");
                    }
                    publisher.set_if_different(value);
                    let has_advanced = next.is_some() && next != cursor;
                    (cursor, errors) = (next, 0);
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
                        warn!(path = self.path, error, "query to the agent failed; retrying");
                        logged = Some((error, Instant::now()));
                    }
                    sleep(RETRY_DELAY.saturating_mul(errors).min(POLL_INTERVAL)).await;
                }
            }
        }
    }

    async fn send(
        &self,
        agent: &mut AgentConnection,
        cursor: Option<&Cursor>,
    ) -> anyhow::Result<ApiResponse> {
        let parameters = self.parameters.iter().chain(cursor);
        let mut query: Vec<_> = parameters.map(|(name, value)| (*name, value.as_str())).collect();
        if cursor.is_some() {
            query.push(("wait", WAIT));
        }
        let (method, path, body) = (Method::GET, self.path.as_str(), Bytes::new());
        agent.send(ApiRequest { method, path, query: &query, body }, RESPONSE_TIMEOUT).await
    }
}

fn next_cursor(response: &ApiResponse) -> Option<Cursor> {
    let headers = [("hash", "x-consul-contenthash"), ("index", "x-consul-index")];
    headers.into_iter().find_map(|(parameter, header)| {
        Some((parameter, response.headers.get(header)?.to_str().ok()?.to_owned()))
    })
}
