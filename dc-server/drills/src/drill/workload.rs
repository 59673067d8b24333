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
    sync::watch,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};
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

const CLIENTS_PER_PAIR: usize = 2;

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
pub(super) struct ClientContext {
    pub(super) http: HttpClient,
    pub(super) live: Arc<LiveStatus>,
    calls: linearizable::CallHistory,
    /// Makes every value written to a shared key unique.
    values: Arc<AtomicU64>,
    pub(super) start: Instant,
    pub(super) stopped: watch::Receiver<bool>,
}

impl ClientContext {
    /// Waits for the next tick. Returns `false` when the clients should stop.
    async fn next_tick(&mut self, tick: &mut tokio::time::Interval) -> bool {
        tokio::select! {
            biased;
            _ = self.stopped.wait_for(|stop| *stop) => false,
            _ = tick.tick() => true,
        }
    }
}

#[derive(Debug)]
pub struct DrillWorkload {
    clients: JoinSet<DrillHistory>,
    rate: Arc<AtomicU32>,
    calls: linearizable::CallHistory,
    stop: watch::Sender<bool>,
    pub live: Arc<LiveStatus>,
    /// All times of the history are relative to this one.
    pub start: Instant,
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
        let datacenters = targets.datacenters();
        let rate = Arc::new(AtomicU32::new(rate));
        let start = Instant::now();
        let (stop, stopped) = watch::channel(false);
        let calls = linearizable::CallHistory::default();
        let context = ClientContext {
            http: http.clone(),
            live: live.clone(),
            calls: calls.clone(),
            values: Arc::default(),
            start,
            stopped,
        };
        let mut clients = JoinSet::new();
        let direct = datacenters.iter().filter(|dc| !targets.indirect.contains(dc));
        let pairs = direct.flat_map(|from| datacenters.iter().map(move |to| (from, to)));
        let pairs: Vec<_> = pairs.flat_map(|pair| [pair; CLIENTS_PER_PAIR]).collect();
        let count = pairs.len();
        for (number, (from, to)) in pairs.into_iter().enumerate() {
            let client =
                keys::KeyClient::new(context.clone(), targets.agents_in(from), to.clone(), number);
            clients.spawn(client.run(count, rate.clone()));
        }
        for dc in &datacenters {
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
        Self { clients, rate, calls, stop, live, start }
    }

    pub fn set_rate(&self, rate: u32) {
        self.rate.store(rate, Ordering::Relaxed);
    }

    /// Stops the clients after their current requests, and adds all that they have recorded to a history.
    pub async fn stop(&mut self, history: &mut DrillHistory) {
        self.stop.send_replace(true);
        for part in std::mem::take(&mut self.clients).join_all().await {
            history.operations.extend(part.operations);
            history.lookups.extend(part.lookups);
            history.proxy_clients.extend(part.proxy_clients);
            history.caller_requests.extend(part.caller_requests);
            history.locks.extend(part.locks);
            history.holder_requests.extend(part.holder_requests);
            history.missed_updates.extend(part.missed_updates);
        }
        history.shared_keys = self.calls.calls();
    }
}

/// Creates a timer that does not catch up on missed ticks.
fn ticker(every: Duration) -> tokio::time::Interval {
    let mut tick = interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

/// Returns the age of the data according to the response headers.
fn answer_age(answer: &HttpAnswer) -> Duration {
    Duration::from_millis(answer.number("x-consul-lastcontact").unwrap_or(0))
}

fn error_outcome(answer: &HttpAnswer) -> OperationOutcome {
    OperationOutcome::Error { status: answer.status.as_u16(), text: answer.text() }
}

fn transport_outcome(error: &HttpError) -> OperationOutcome {
    match error {
        HttpError::Connect { .. } => OperationOutcome::NoConnection(error.to_string()),
        _ => OperationOutcome::NoAnswer(error.to_string()),
    }
}
