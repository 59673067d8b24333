//! The clients of a drill. They record the outcome of every request.
//!
//! ```text
//!   keys           for every pair of datacenters: write and read keys
//!   lookups        in every datacenter: look up services over HTTP and DNS, call an instance
//!   registrations  in every datacenter: register and deregister service instances
//!   watchers       in every datacenter: blocking queries for a key of each datacenter
//!   locks          for every datacenter: compete for its locks, also from other datacenters
//!   proxy_calls    for every sidecar: call its upstreams, also the denied ones
//!   callers        if the drill has them: send a steady load through sidecars, and to addresses from DNS
//! ```
//!
//! Each client returns its part of the [`DrillHistory`]. All keys and instances have names that
//! begin with `drill`. [`DrillWorkload::stop`] leaves them in place for the audit.

mod callers;
pub(crate) mod dns;
mod keys;
mod locks;
mod lookups;
mod proxy_calls;
mod registrations;
mod watchers;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, Interval, MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

pub use self::locks::LOCAL_LOCK;
use crate::{
    drill::{
        history::{AgentEndpoint, DrillHistory, OperationOutcome},
        linearizable,
        live_status::LiveStatus,
    },
    http_client::{HttpAnswer, HttpClient, HttpError},
    processes::{progress::ProgressReporter, proxies::UpstreamRoute},
};

/// Timeout of a request. A write that is in the log when the quorum is lost fails at the agent's deadline
/// of ten seconds; a longer wait means that it hangs.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(11);

/// The agents that clients use, and the services that they should find.
#[derive(Debug, Clone, Default)]
pub struct DrillTargets {
    /// Ordered by datacenter.
    pub agents: Vec<Arc<AgentEndpoint>>,
    /// Datacenters without an accessible agent, reached only through other datacenters.
    pub indirect: Vec<Datacenter>,
    /// Datacenters whose servers have sites.
    pub stretched: Vec<Datacenter>,
    /// Services to look up, with the datacenters where they must resolve.
    pub services: BTreeMap<Arc<str>, Vec<Datacenter>>,
    /// Known instances, by address.
    pub instances: BTreeMap<SocketAddr, TargetInstance>,
    /// Upstreams of sidecar proxies.
    pub routes: Vec<UpstreamRoute>,
    /// The services that callers find with DNS; `None` if the drill has no callers.
    pub called_by_dns: Option<Vec<Arc<str>>>,
}

#[derive(Debug, Clone)]
pub struct TargetInstance {
    pub dc: Datacenter,
    pub service: Arc<str>,
    /// Such as `web-1.dc1`.
    pub label: Arc<str>,
    /// The label of the agent that registers it.
    pub agent: String,
    /// The datacenters whose lookups may return it.
    pub callers: Vec<Datacenter>,
}

impl DrillTargets {
    pub fn datacenters(&self) -> Vec<Datacenter> {
        let mut all: Vec<Datacenter> = self.agents.iter().map(|agent| agent.dc.clone()).collect();
        all.dedup();
        all.extend(self.indirect.iter().cloned());
        all
    }

    /// Returns the agents of a datacenter, client agents first.
    fn agents_in(&self, dc: &Datacenter) -> Vec<Arc<AgentEndpoint>> {
        let mut all: Vec<_> = self.agents.iter().filter(|agent| agent.dc == *dc).cloned().collect();
        all.sort_by_key(|agent| agent.role == topology::NodeRole::Server);
        all
    }

    /// Returns the agent that gets the lookups of a datacenter, and the services that must resolve there.
    pub fn lookups_in(&self, dc: &Datacenter) -> Option<(Arc<AgentEndpoint>, Vec<Arc<str>>)> {
        let services = self.services.iter().filter(|(_, datacenters)| datacenters.contains(dc));
        let services: Vec<_> = services.map(|(service, _)| service.clone()).collect();
        self.agents_in(dc).into_iter().next().filter(|_| !services.is_empty()).zip(Some(services))
    }

    /// Returns the agents that accept requests for a datacenter: its own, or all if it has no
    /// accessible agent.
    pub fn agents_serving(&self, dc: &Datacenter) -> Vec<Arc<AgentEndpoint>> {
        if self.indirect.contains(dc) { self.agents.clone() } else { self.agents_in(dc) }
    }
}

/// State shared by all clients.
#[derive(Debug, Clone)]
pub(crate) struct ClientContext {
    http: HttpClient,
    pub(crate) live: Arc<LiveStatus>,
    /// The operations that all key clients together start per second.
    rate: Arc<AtomicU32>,
    calls: linearizable::CallHistory,
    /// Makes every value written to a shared key unique.
    values: Arc<AtomicU64>,
    /// All times of the history are relative to this one.
    pub(crate) start: Instant,
    stop: CancellationToken,
}

impl ClientContext {
    /// Waits for the next tick. Returns `false` when the clients should stop.
    async fn next_tick(&self, tick: &mut Interval) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            _ = tick.tick() => true,
        }
    }

    /// Returns the time since the start of the drill.
    fn now(&self) -> Duration {
        self.start.elapsed()
    }
}

#[derive(Debug)]
pub struct DrillWorkload {
    clients: JoinSet<DrillHistory>,
    pub(crate) context: ClientContext,
}

impl DrillWorkload {
    /// Starts all clients. The key clients together start `rate` operations per second.
    pub fn start(
        http: &HttpClient,
        targets: &DrillTargets,
        live: Arc<LiveStatus>,
        rate: u32,
        progress: &dyn ProgressReporter,
    ) -> Self {
        let context = ClientContext {
            http: http.clone(),
            live,
            rate: Arc::new(AtomicU32::new(rate)),
            calls: linearizable::CallHistory::default(),
            values: Arc::default(),
            start: Instant::now(),
            stop: CancellationToken::new(),
        };

        let mut clients = JoinSet::new();
        keys::start(&mut clients, &context, targets);
        for dc in &targets.datacenters() {
            lookups::start(&mut clients, &context, targets, dc);
            clients.spawn(registrations::run(context.clone(), targets.agents_in(dc)));
            watchers::start(&mut clients, &context, targets, dc);
            locks::start(&mut clients, &context, targets, dc);
        }
        progress.step(&format!(
            "{} clients write, read, look up services, watch keys and lock them",
            clients.len()
        ));
        for route in &targets.routes {
            proxy_calls::start(&mut clients, &context, route);
        }
        if !targets.routes.is_empty() {
            progress.step(&format!("clients call {} upstreams of sidecars", targets.routes.len()));
        }
        callers::start(&mut clients, &context, targets);
        Self { clients, context }
    }

    pub fn set_rate(&self, rate: u32) {
        self.context.rate.store(rate, Ordering::Relaxed);
    }

    /// Stops the clients after their current requests, and adds all that they have recorded to a history.
    pub async fn stop(&mut self, history: &mut DrillHistory) {
        self.context.stop.cancel();
        for part in std::mem::take(&mut self.clients).join_all().await {
            history.operations.extend(part.operations);
            history.lookups.extend(part.lookups);
            history.proxy_clients.extend(part.proxy_clients);
            history.caller_requests.extend(part.caller_requests);
            history.locks.extend(part.locks);
            history.holder_requests.extend(part.holder_requests);
            history.missed_updates.extend(part.missed_updates);
        }
        history.shared_keys = self.context.calls.calls();
    }
}

/// Creates a timer that does not catch up on missed ticks.
pub(crate) fn ticker(every: Duration) -> Interval {
    let mut tick = interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

/// Returns the age of the data according to the response headers.
fn answer_age(answer: &HttpAnswer) -> Duration {
    Duration::from_millis(answer.number("x-consul-lastcontact").unwrap_or(0))
}

/// Returns a response whose status is 2xx, or else how the request has failed.
fn successful(answer: &Result<HttpAnswer, HttpError>) -> Result<&HttpAnswer, OperationOutcome> {
    match answer {
        Ok(answer) if answer.status.is_success() => Ok(answer),
        Ok(answer) => {
            Err(OperationOutcome::Error { status: answer.status.as_u16(), text: answer.text() })
        }
        Err(error @ HttpError::Connect { .. }) => {
            Err(OperationOutcome::NoConnection(error.to_string()))
        }
        Err(error) => Err(OperationOutcome::NoAnswer(error.to_string())),
    }
}
