//! Runs the watches in the configuration of an agent.

use std::{sync::Arc, time::Duration};

use api::{
    acl::Secret,
    rpc::{Answer, AnswerOutcome, Blocking, Consistency, Operation, RpcError, RpcRequest},
    watch::{WatchConfig, WatchHandler, WatchProgress, WatchTarget, target::WatchQuery},
};
use client::forward_proxy::ForwardProxies;
use parking_lot::Mutex;
use primitives::loggable;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use topology::Datacenter;
use tracing::{debug, error, warn};

use crate::{
    agent::{Agent, events::EventQuery},
    checks::JsonClient,
    http::rules::HttpLimits,
    watches::handler::{WatchEvent, notify_handler},
};

/// When to log that a handler is still running.
const REPORT_AFTER: Duration = Duration::from_secs(60);

/// The running watches. They stop when this is dropped.
#[derive(Clone)]
pub struct WatchRunner(Arc<WatchRunnerState>);

struct WatchRunnerState {
    agent: Arc<Agent>,
    proxies: ForwardProxies,
    running: Mutex<Vec<RunningWatch>>,
}

struct RunningWatch {
    config: WatchConfig,
    _task: AbortOnDropHandle<()>,
}

/// Index and value, or an error message.
type WatchQueryResult = Result<(u64, Value), String>;

impl WatchRunner {
    /// Creates a runner without watches.
    pub fn new(agent: Arc<Agent>, proxies: ForwardProxies) -> Self {
        Self(Arc::new(WatchRunnerState { agent, proxies, running: Mutex::default() }))
    }

    /// Replaces the running watches. Their running handlers may continue until their timeout. Every
    /// new handler runs once with the current value. Unchanged watches of events continue, so that
    /// their handlers get each event once.
    ///
    /// Must be called within a tokio runtime.
    pub fn set(&self, watches: &[WatchConfig]) {
        let mut running = self.0.running.lock();
        let mut previous = std::mem::take(&mut *running);
        let start = |config: &WatchConfig| {
            let continues = |it: &RunningWatch| {
                matches!(config.target, WatchTarget::Event(_)) && it.config == *config
            };
            if let Some(index) = previous.iter().position(continues) {
                return previous.swap_remove(index);
            }
            let client = Arc::new(JsonClient::new("", self.0.proxies.clone()));
            let task = tokio::spawn(run(self.0.agent.clone(), Arc::new(config.clone()), client));
            RunningWatch { config: config.clone(), _task: AbortOnDropHandle::new(task) }
        };
        *running = watches.iter().map(start).collect();
    }
}

/// Runs a watch until the agent stops.
async fn run(agent: Arc<Agent>, watch: Arc<WatchConfig>, client: Arc<JsonClient>) {
    let mut progress = WatchProgress::default();
    let kind = watch.target.kind();
    loop {
        let result = tokio::select! {
            biased;
            () = agent.stopping().cancelled() => return,
            result = query(&agent, &watch, progress.index()) => result,
        };
        match result {
            Ok((index, value)) => {
                if let Some(value) = progress.update(&watch.target, index, value) {
                    run_handler(&watch, &client, index, &value).await;
                }
            }
            Err(error) => {
                let pause = progress.record_failure();
                warn!(kind, %error, retry = ?pause, "watch failed");
                agent.stopping().run_until_cancelled(sleep(pause)).await;
            }
        }
    }
}

/// Runs the handler and waits for it. The handler continues if this future is dropped.
async fn run_handler(
    watch: &Arc<WatchConfig>,
    client: &Arc<JsonClient>,
    index: u64,
    value: &Value,
) {
    let kind = watch.target.kind();
    let handler = handler_name(&watch.handler);
    let watch_copy = watch.clone();
    let client = client.clone();
    let line = format!("{value}\n");
    let mut running_handler = tokio::spawn(async move {
        notify_handler(&watch_copy, &client, WatchEvent { index, line: &line }).await
    });
    let ended = match timeout(REPORT_AFTER, &mut running_handler).await {
        Ok(ended) => ended,
        Err(_) => {
            let timeout = watch.timeout;
            warn!(
                kind,
                handler,
                ?timeout,
                "watch handler still running; further changes are reported when it has ended"
            );
            running_handler.await
        }
    };
    match ended {
        Ok(Ok(())) => debug!(kind, handler, "watch handler ran"),
        Ok(Err(error)) => warn!(kind, handler, %error, "watch handler failed"),
        Err(error) => error!(kind, handler, %error, "internal error in a watch handler"),
    }
}

/// Queries the value; with an index, waits for the next change.
async fn query(agent: &Arc<Agent>, watch: &WatchConfig, index: Option<u64>) -> WatchQueryResult {
    let wait = HttpLimits::default().wait_default;
    let blocking = index.map(|index| Blocking { index, wait });
    let token = agent.config.tokens.or_default(watch.token.clone());
    let answer = match watch.target.query(&watch.filter) {
        WatchQuery::Servers(operation) => {
            ask_servers(agent, watch, operation, token, blocking).await
        }
        WatchQuery::Roots => agent.watch_roots(blocking).await,
        WatchQuery::Leaf(service) => agent.watch_leaf_json(&service, &token, blocking).await,
        WatchQuery::Events(name) => {
            let events = agent.list_events(&EventQuery { name, token, blocking }).await;
            let events = events.map_err(|error| error.to_string())?;
            return Ok((events.index(), events.to_json()));
        }
    };
    let answer = answer.map_err(|error| error.to_string())?;
    let body = match answer.outcome {
        AnswerOutcome::Absent => None,
        AnswerOutcome::Found | AnswerOutcome::Conflict => Some(&*answer.body),
    };
    let value = watch.target.value(body);
    let value =
        value.map_err(|error| format!("cannot decode the response of the servers: {error}"))?;
    Ok((answer.meta.index.max(1), value))
}

async fn ask_servers(
    agent: &Agent,
    watch: &WatchConfig,
    operation: Operation,
    token: Secret,
    blocking: Option<Blocking>,
) -> Result<Answer, RpcError> {
    let dc = match watch.datacenter.as_str() {
        "" => None,
        name => Some(Datacenter::new(name).map_err(|error| RpcError::Bad(error.to_string()))?),
    };
    let request = RpcRequest {
        dc: dc.filter(|dc| *dc != agent.config.me.dc),
        consistency: if watch.stale { Consistency::Stale } else { Consistency::Default },
        ..agent.request(operation, token, blocking)
    };
    agent.call(request).await
}

/// Returns the name of a handler in log messages, without the parts that may be secret.
fn handler_name(handler: &WatchHandler) -> String {
    match handler {
        WatchHandler::Program(args) => args.first().cloned().unwrap_or_default(),
        WatchHandler::Shell(line) => loggable::program(line).to_owned(),
        WatchHandler::Http(http) => loggable::origin(&http.url),
    }
}
