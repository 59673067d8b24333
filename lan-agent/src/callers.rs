//! Reports who still connects to the instances of this node while its datacenter is drained.
//!
//! ```text
//! socket_table ──▶ instance ──▶ history ──▶ report to the leader
//! the kernel's     whose are    who is      (api::rpc::callers)
//! sockets          they?        a caller?
//! ```
//!
//! Outside of a drain, the agent reads no sockets and sends nothing. If its reports do not arrive, the leader shows
//! the callers of this node as unknown.

mod history;
mod instance;
mod socket_table;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::Text,
    poll,
    rpc::{
        Operation,
        callers::{CALLERS_MAX, CallerAssignment, CallerCoverage, CallerReport},
    },
};
use certs::resolver::HostResolver;
use futures::future::join_all;
use host::blocking::in_place;
use tokio::time::{Instant, sleep};
use tracing::warn;

use self::{
    history::QUIET_TIME,
    instance::{InstanceAddresses, WatchedInstance},
    socket_table::SocketState,
};
use crate::{agent::Agent, sockets::own_connections::OwnConnections};

/// How often an idle agent looks at the last heartbeat of its server.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The time that the last step of a drain needs to reach all datacenters. Until then, callers connect for good reason.
const START_DELAY: Duration = Duration::from_secs(2);

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a sample is at least this many times as long as the sample took, which is 2 % of a core.
const PAUSE_FACTOR: u32 = 50;

/// Maximum number of probes before one sample. Each holds a connection open.
const PROBES_MAX: usize = 256;

const RETRY_DELAY: Duration = Duration::from_secs(5);

struct Sampler {
    /// By their IDs.
    instances: BTreeMap<Text, WatchedInstance>,
    own: OwnConnections,
    resolver: HostResolver,
    /// Whether the last sample has failed.
    has_failed: bool,
}

/// Runs until it is dropped. The checks of the agent record their connections in `own`.
pub async fn run(agent: Arc<Agent>, own: OwnConnections) {
    let mut tick = poll::interval(IDLE_INTERVAL);
    loop {
        tick.tick().await;
        if agent.rpc_client.is_drained()
            && agent.local.read(|state| state.services().next().is_some())
        {
            own.start_recording();
            sleep(START_DELAY).await;
            report_callers(&agent, own.clone()).await;
            own.stop_recording();
        }
    }
}

/// Samples and reports until the drain ends.
async fn report_callers(agent: &Agent, own: OwnConnections) {
    let resolver = HostResolver::default();
    let mut sampler = Sampler { instances: BTreeMap::new(), own, resolver, has_failed: false };
    let mut sample_at = Instant::now();
    let mut report_at = Instant::now();
    let mut has_warned = false;
    loop {
        if Instant::now() >= sample_at {
            let took = sampler.sample().await;
            sample_at = Instant::now() + (took * PAUSE_FACTOR).min(QUIET_TIME / 2);
        }

        if Instant::now() >= report_at {
            let report = Operation::ReportCallers(sampler.report(agent));
            let pause = match agent.call_for_json::<Option<CallerAssignment>>(report).await {
                Ok(Some(assignment)) => {
                    sampler.assign(agent, assignment.instances);
                    assignment.interval
                }
                Ok(None) => return,
                Err(_) if !agent.rpc_client.is_drained() => return,
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!(%error, "could not report the callers of drained instances, retrying");
                    }
                    agent.pool.poll_interval(RETRY_DELAY)
                }
            };
            report_at = Instant::now() + pause;
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

impl Sampler {
    /// Watches these instances from now on. The leader also names deregistered instances while they have callers.
    fn assign(&mut self, agent: &Agent, ids: Vec<Text>) {
        let now = Instant::now();
        let mut before = std::mem::take(&mut self.instances);
        for id in ids {
            let addresses = agent.local.read(|state| InstanceAddresses::of(state, &id));
            let instance = match (before.remove(&id), addresses) {
                (Some(known), Some(addresses)) => known.with_addresses(addresses, now),
                (Some(known), None) => known,
                (None, Some(addresses)) => WatchedInstance::new(addresses, now),
                (None, None) => continue,
            };
            self.instances.insert(id, instance);
        }
    }

    /// Returns how long it took to read the sockets.
    async fn sample(&mut self) -> Duration {
        let now = Instant::now();
        self.own.remove_old(now);

        let is_due =
            |instance: &&mut WatchedInstance| instance.probe_time().is_some_and(|at| at <= now);
        let mut due = Vec::from_iter(self.instances.values_mut().filter(is_due));
        due.sort_by_key(|instance| instance.probe_time());
        let probed = due.into_iter().take(PROBES_MAX);
        join_all(probed.map(|instance| instance.probe(&self.resolver, &self.own))).await;

        let began = Instant::now();
        let result = in_place(|| self.read_sockets(began));
        self.instances.values_mut().for_each(|instance| instance.finish_sample(began));
        if let (Err(error), false) = (&result, self.has_failed) {
            warn!(%error, "could not list sockets with sock_diag: the callers of drained instances are unknown");
        }
        self.has_failed = result.is_err();
        began.elapsed()
    }

    fn read_sockets(&mut self, now: Instant) -> io::Result<()> {
        let mut instances = Vec::from_iter(self.instances.values_mut());
        let mut by_port = BTreeMap::<u16, BTreeSet<usize>>::new();
        for (index, instance) in instances.iter().enumerate() {
            for port in instance.ports() {
                by_port.entry(port).or_default().insert(index);
            }
        }
        let Some((lowest, highest)) = by_port.keys().min().zip(by_port.keys().max()) else {
            return Ok(());
        };

        let mut wildcard_ports = BTreeSet::new();
        socket_table::list(&(*lowest..=*highest), |socket| {
            let server = socket.ends.server;
            if socket.state == SocketState::Listening && server.ip().is_unspecified() {
                wildcard_ports.insert(server.port());
            }
            for index in by_port.get(&server.port()).into_iter().flatten() {
                let instance = &mut instances[*index];
                if self.own.contains(&socket.ends) {
                    instance.add_own_socket(socket);
                } else {
                    instance.add_socket(socket, wildcard_ports.contains(&server.port()), now);
                }
            }
        })
    }

    fn report(&self, agent: &Agent) -> CallerReport {
        let now = Instant::now();
        let instances = self.instances.iter().map(|(id, instance)| {
            let mut callers = instance.report(now);
            if self.has_failed {
                callers.coverage = CallerCoverage::Unsupported;
            }
            (id.clone(), callers)
        });

        let node = agent.config.me.name.as_str().into();
        let mut report = CallerReport { node, instances: instances.collect() };
        report.truncate(CALLERS_MAX);
        report
    }
}
