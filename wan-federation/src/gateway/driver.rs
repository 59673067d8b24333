//! The sockets of a gateway: a public one, and one per flow that is connected to its server.
//!
//! One task reads the public socket and passes each datagram to [`Flows`]. Each flow has a task
//! that reads from its server. Datagrams that can't be sent immediately are dropped: QUIC
//! retransmits them.

use std::{
    collections::BTreeMap, future::Future, io, net::SocketAddr, ops::Range, sync::Arc,
    time::Duration,
};

use certs::resolver::HostResolver;
use parking_lot::Mutex;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, interval, sleep, timeout},
};
use topology::{Datacenter, NodeName};
use tracing::{debug, info, warn};

pub use super::metrics::Totals;
use super::{
    flows::{DatagramAction, DropReason, FlowId, FlowLimits, Flows, GatewayClient},
    map::{BackendIndex, ServerMap},
    metrics::GatewayMetrics,
    socket::{BufferPool, DatagramBatch, DatagramRoute, GatewaySocket, ReceiveBuffer},
};

/// How often expired flows are removed.
const EXPIRE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the host names of servers are resolved.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// How soon the host names are resolved again after a failed lookup.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The timeout for one name.
const LOOKUP_MAX: Duration = Duration::from_secs(5);

/// The maximum number of addresses used for one name.
const ADDRS_MAX: usize = 8;

/// How often the totals are logged.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// The pause after a read error that may persist.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The UDP address to listen on. Port 0 selects a free one.
    pub bind: SocketAddr,
    /// The datacenter behind the gateway.
    pub dc: Datacenter,
    /// The names and WAN addresses (`host:port`) of its servers.
    pub servers: Vec<(NodeName, String)>,
    pub limits: FlowLimits,
}

/// A handle to a gateway; clones share it.
#[derive(Clone)]
pub struct Gateway(Arc<GatewayShared>);

struct GatewayShared {
    public_socket: GatewaySocket,
    flows: Mutex<Flows>,
    buffers: BufferPool,
    metrics: GatewayMetrics,
    start: Instant,
}

/// Reads the public socket.
struct GatewayDriver {
    shared: Arc<GatewayShared>,
    sockets: BTreeMap<FlowId, (Arc<GatewaySocket>, AbortHandle)>,
    tasks: JoinSet<()>,
}

/// The datagrams of a batch by flow: ranges of consecutive datagrams, in their order.
#[derive(Default)]
struct SortedDatagrams {
    runs: Vec<(FlowId, Range<usize>)>,
    opened: Vec<(FlowId, SocketAddr, Vec<Vec<u8>>)>,
}

impl Gateway {
    /// Binds the address. The gateway works while the returned future runs. Must be called within a
    /// tokio runtime.
    pub fn bind(
        config: GatewayConfig,
    ) -> io::Result<(Self, impl Future<Output = ()> + Send + 'static + use<>)> {
        let public_socket = GatewaySocket::bind(config.bind)?;
        let (names, hosts): (Vec<_>, Vec<_>) = config.servers.into_iter().unzip();
        let map = ServerMap::new(config.dc, names);
        for server in map.prefix_collisions() {
            warn!(
                %server,
                "connection-ID prefix collides with another server; clients of both cannot \
                 change address mid-connection"
            );
        }

        let servers: Vec<(BackendIndex, String)> = map.indexes().zip(hosts).collect();
        let start = Instant::now();
        let shared = Arc::new(GatewayShared {
            public_socket,
            flows: Mutex::new(Flows::new(map, config.limits)),
            buffers: BufferPool::default(),
            metrics: GatewayMetrics::resolve(),
            start,
        });
        for (index, host) in &servers {
            if let Ok(addr) = host.parse() {
                shared.flows.lock().servers().set_addr(*index, addr);
            }
        }

        let driver = GatewayDriver {
            shared: shared.clone(),
            sockets: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        let lookups = look_up_servers(shared.clone(), servers);
        let summaries = log_totals(shared.clone());
        let run = async move {
            tokio::join!(driver.run(), lookups, summaries);
        };
        Ok((Self(shared), run))
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.public_socket.local_addr()
    }

    /// Returns the totals since the start.
    pub fn totals(&self) -> Totals {
        self.0.metrics.totals()
    }

    /// Returns the number of open flows.
    pub fn open_flows(&self) -> usize {
        self.0.flows.lock().len()
    }
}

impl GatewayShared {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Forwards the datagrams of a server to its client.
    fn forward_to_clients(&self, flow: FlowId, buffer: &ReceiveBuffer) {
        for batch in buffer.batches() {
            let mut runs: Vec<(GatewayClient, Range<usize>)> = Vec::new();
            let mut flows = self.flows.lock();
            for range in segments(&batch) {
                match flows.receive_from_server(flow, &batch.bytes[range.clone()]) {
                    Ok(client) => append(&mut runs, client, range),
                    Err(reason) => self.metrics.dropped(reason),
                }
            }
            drop(flows);
            for (client, range) in runs {
                let target =
                    DatagramRoute { to: client.addr, from: client.local_ip, ecn: batch.ecn };
                self.metrics.to_clients.add(range.len().div_ceil(batch.stride));
                let unsent = self.public_socket.send(&batch.bytes[range], batch.stride, target);
                self.metrics.unsent.add(unsent);
            }
        }
    }
}

impl GatewayDriver {
    async fn run(mut self) {
        let mut expire = interval(EXPIRE_INTERVAL);
        loop {
            tokio::select! {
                biased;
                _ = expire.tick() => self.expire(),
                ready = self.shared.public_socket.readable() => {
                    let mut buffer = self.shared.buffers.take();
                    match ready.and_then(|()| self.shared.public_socket.receive(&mut buffer)) {
                        Ok(()) => self.relay(&buffer),
                        Err(error) => {
                            debug!(%error, "could not read from the public socket");
                            sleep(ERROR_PAUSE).await;
                        }
                    }
                    self.shared.buffers.put_back(buffer);
                }
            }
        }
    }

    /// Forwards the datagrams of clients.
    fn relay(&mut self, buffer: &ReceiveBuffer) {
        for batch in buffer.batches() {
            let SortedDatagrams { runs, opened } = self.sort(&batch);
            for (flow, server, first) in opened {
                self.open(flow, server);
                for datagram in first {
                    self.send_to_server(flow, &datagram, datagram.len(), &batch);
                }
            }
            for (flow, range) in runs {
                self.send_to_server(flow, &batch.bytes[range], batch.stride, &batch);
            }
        }
        self.close_ended();
    }

    fn sort(&self, batch: &DatagramBatch<'_>) -> SortedDatagrams {
        let now = self.shared.now();
        let mut sorted = SortedDatagrams::default();
        let client = GatewayClient { addr: batch.from, local_ip: batch.local_ip };
        let mut flows = self.shared.flows.lock();
        for range in segments(batch) {
            match flows.receive_from_client(now, client, &batch.bytes[range.clone()]) {
                DatagramAction::Forward(flow) => append(&mut sorted.runs, flow, range),
                DatagramAction::Open { flow, server, first } => {
                    if first.is_empty() {
                        append(&mut sorted.runs, flow, range);
                    }
                    sorted.opened.push((flow, server, first));
                }
                DatagramAction::Buffer => {}
                DatagramAction::Drop(reason) => self.shared.metrics.dropped(reason),
            }
        }
        sorted
    }

    fn send_to_server(&self, flow: FlowId, bytes: &[u8], stride: usize, batch: &DatagramBatch<'_>) {
        let Some((socket, to)) =
            self.sockets.get(&flow).and_then(|(socket, _)| Some((socket, socket.peer()?)))
        else {
            return;
        };
        self.shared.metrics.to_servers.add(bytes.len().div_ceil(stride.max(1)));
        let unsent = socket.send(bytes, stride, DatagramRoute { to, from: None, ecn: batch.ecn });
        self.shared.metrics.unsent.add(unsent);
    }

    /// Opens the socket of a new flow and starts reading from it.
    fn open(&mut self, flow: FlowId, server: SocketAddr) {
        if self.sockets.contains_key(&flow) {
            return;
        }
        let socket = match GatewaySocket::connect(server) {
            Ok(socket) => Arc::new(socket),
            Err(error) => {
                debug!(%server, %error, "could not open a socket for a flow");
                self.shared.flows.lock().close(flow);
                self.shared.metrics.dropped(DropReason::Full);
                return;
            }
        };
        self.shared.metrics.opened.add(1);
        let task = self.tasks.spawn(forward_replies(self.shared.clone(), socket.clone(), flow));
        self.sockets.insert(flow, (socket, task));
    }

    fn expire(&mut self) {
        let mut flows = self.shared.flows.lock();
        flows.expire(self.shared.now());
        self.shared.metrics.flows(flows.len(), flows.unverified());
        drop(flows);
        self.close_ended();
    }

    /// Closes the sockets of flows that have ended.
    fn close_ended(&mut self) {
        let ended = self.shared.flows.lock().take_ended();
        for flow in ended {
            if let Some((_, task)) = self.sockets.remove(&flow) {
                task.abort();
            }
        }
        while self.tasks.try_join_next().is_some() {}
    }
}

/// Reads what the server of a flow sends, until the task is aborted.
async fn forward_replies(shared: Arc<GatewayShared>, socket: Arc<GatewaySocket>, flow: FlowId) {
    loop {
        if socket.readable().await.is_err() {
            return;
        }
        let mut buffer = shared.buffers.take();
        // An error is ignored: it means that nothing listens at the server's address, and is
        // reported once per datagram. The server may be back for the next datagram.
        if socket.receive(&mut buffer).is_ok() {
            shared.forward_to_clients(flow, &buffer);
        }
        shared.buffers.put_back(buffer);
    }
}

/// Resolves the host names of servers regularly, because addresses may change.
async fn look_up_servers(shared: Arc<GatewayShared>, servers: Vec<(BackendIndex, String)>) {
    let is_name = |(_, host): &(BackendIndex, String)| host.parse::<SocketAddr>().is_err();
    let names: Vec<(BackendIndex, String)> = servers.into_iter().filter(is_name).collect();
    if names.is_empty() {
        return;
    }

    let resolver = HostResolver::default();
    loop {
        let mut wait = LOOKUP_INTERVAL;
        for (index, host) in &names {
            match resolve(&resolver, host).await {
                Ok(addrs) => update_addr(&shared, *index, &addrs),
                Err(error) => {
                    warn!(host, %error, "could not resolve the address of a server");
                    wait = LOOKUP_RETRY_INTERVAL;
                }
            }
        }
        sleep(wait).await;
    }
}

/// Returns the addresses of `host:port` in a stable order.
pub(crate) async fn resolve(resolver: &HostResolver, host: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(addr) = host.parse::<SocketAddr>() {
        return Ok(vec![addr]);
    }
    let no_port = || io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} has no port"));
    let (name, port) = host.rsplit_once(':').ok_or_else(no_port)?;
    let port = port.parse().map_err(|_| no_port())?;
    let found = timeout(LOOKUP_MAX, resolver.resolve(name, port)).await;
    let mut addrs = found.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    addrs.truncate(ADDRS_MAX);
    Ok(addrs)
}

/// Updates the address of a server, unless the current one is still among the results.
fn update_addr(shared: &GatewayShared, index: BackendIndex, addrs: &[SocketAddr]) {
    let mut flows = shared.flows.lock();
    let map = flows.servers();
    let Some(first) = addrs.first() else { return };
    if !map.addr(index).is_some_and(|current| addrs.contains(&current)) {
        let server = map.name(index).map(ToString::to_string).unwrap_or_default();
        info!(server, addr = %first, "address of a server changed");
        map.set_addr(index, *first);
    }
}

/// Logs the totals if they have changed.
async fn log_totals(shared: Arc<GatewayShared>) {
    let mut before = Totals::default();
    loop {
        sleep(SUMMARY_INTERVAL).await;
        let totals = shared.metrics.totals();
        if totals == before {
            continue;
        }
        let (flows, unverified) = {
            let flows = shared.flows.lock();
            (flows.len(), flows.unverified())
        };
        let Totals { opened, to_servers, to_clients, dropped } = &totals;
        info!(flows, unverified, opened, to_servers, to_clients, ?dropped, "gateway totals");
        before = totals;
    }
}

/// Returns the ranges of the individual datagrams in a batch.
fn segments(batch: &DatagramBatch<'_>) -> impl Iterator<Item = Range<usize>> + use<> {
    let len = batch.bytes.len();
    let stride = batch.stride;
    (0..len).step_by(stride).map(move |start| start..len.min(start + stride))
}

/// Adds a datagram, merging it with the previous one if both are adjacent and have the same target.
fn append<T: PartialEq>(runs: &mut Vec<(T, Range<usize>)>, target: T, range: Range<usize>) {
    match runs.last_mut() {
        Some((last, run)) if *last == target && run.end == range.start => run.end = range.end,
        _ => runs.push((target, range)),
    }
}
