//! Relays packets between nodes to simulate latency, packet loss, limited bandwidth and cut links,
//! per direction.
//!
//! ```text
//!   node A binds a ──▶ b' │ the link from A to B │ a' ──▶ node B binds b
//!                         └──── this process ────┘
//! ```
//!
//! Each node binds its own address and advertises another one, on which the relay listens. The
//! relay identifies the sender by its source address and forwards the packet from the sender's
//! *advertised* address, so nodes only see advertised addresses. Senders that use another port than
//! their listeners, such as client agents, get a separate socket for as long as they are active.
//! Needs neither root nor network namespaces.
//!
//! [`link`] decides about each packet. On an unmodified link, packets that the kernel has batched (GRO)
//! are forwarded together.

pub mod link;

use std::{
    collections::BTreeMap,
    io, mem,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use host::process_limits;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use topology::link::LinkQuality;
use tracing::debug;
use wan_federation::gateway::socket::{BufferPool, DatagramBatch, DatagramRoute, GatewaySocket};

use self::link::{PacketFate, SimulatedLink};

/// Maximum number of senders with a separate socket. Each client agent has one or two, plus old
/// ones after a restart.
const FLOWS_MAX: usize = 2048;

/// Idle time until such a socket is closed: twice the idle timeout of QUIC connections.
const FLOW_IDLE_MAX: Duration = Duration::from_secs(60);

/// Open files reserved for other purposes.
const FILES_RESERVED: usize = 1024;

/// Pause after a read error that may persist.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayedHost {
    pub bound: IpAddr,
    pub advertised: IpAddr,
    pub ports: Vec<u16>,
}

/// Sender and receiver, by the addresses that they bind.
pub type LinkEnds = (IpAddr, IpAddr);

/// Relays packets until dropped.
#[derive(derive_more::Debug)]
#[debug("PacketRelay {{ relayed: {:?} }}", self.relayed())]
pub struct PacketRelay {
    shared: Arc<RelayState>,
    _tasks: DropGuard,
}

struct RelayState {
    /// The advertised address of each node, by the address that it binds.
    advertised: BTreeMap<IpAddr, IpAddr>,
    listeners: usize,
    /// By the address of the node behind them.
    sockets: Mutex<BTreeMap<SocketAddr, Arc<RelaySocket>>>,
    in_flight: Mutex<InFlightPackets>,
    /// Notified when a packet is due earlier than all others.
    reschedule: Notify,
    buffers: BufferPool,
    seed: u64,
    start: Instant,
    relayed: AtomicU64,
    lost: AtomicU64,
    tasks: CancellationToken,
}

/// A socket at the advertised address of a node. Received packets are forwarded to the node;
/// packets of the node are sent from here.
struct RelaySocket {
    node: SocketAddr,
    socket: GatewaySocket,
    /// Time of the last packet, in milliseconds since the start.
    last_used: AtomicU64,
}

/// Delayed packets and the state of modified links.
#[derive(Default)]
struct InFlightPackets {
    links: BTreeMap<LinkEnds, SimulatedLink>,
    /// By arrival time and sequence number.
    due: BTreeMap<(Duration, u64), DelayedPacket>,
    sent: u64,
}

struct DelayedPacket {
    ends: LinkEnds,
    source: Arc<RelaySocket>,
    route: DatagramRoute,
    bytes: Box<[u8]>,
}

impl PacketRelay {
    /// Listens at the advertised addresses. The same seed drops the same packets. Must be called
    /// within a tokio runtime.
    pub fn bind(hosts: &[RelayedHost], seed: u64) -> io::Result<Self> {
        let listeners = hosts.iter().map(|host| host.ports.len()).sum();
        // With a lower limit, the last senders get no socket, which is logged.
        let _allowed =
            process_limits::raise_open_file_limit((listeners + FLOWS_MAX + FILES_RESERVED) as u64);
        let mut sockets = BTreeMap::new();
        for RelayedHost { bound, advertised, ports } in hosts {
            for port in ports {
                let node = SocketAddr::new(*bound, *port);
                let socket = GatewaySocket::bind(SocketAddr::new(*advertised, *port))?;
                sockets.insert(node, Arc::new(RelaySocket { node, socket, last_used: 0.into() }));
            }
        }
        let tasks = CancellationToken::new();
        let shared = Arc::new(RelayState {
            advertised: hosts.iter().map(|host| (host.bound, host.advertised)).collect(),
            listeners,
            sockets: Mutex::new(sockets.clone()),
            in_flight: Mutex::default(),
            reschedule: Notify::new(),
            buffers: BufferPool::default(),
            seed,
            start: Instant::now(),
            relayed: AtomicU64::default(),
            lost: AtomicU64::default(),
            tasks: tasks.clone(),
        });
        for socket in sockets.into_values() {
            shared.spawn(async move |shared| shared.listen(&socket).await);
        }
        shared.spawn(async |shared| shared.deliver_delayed().await);
        Ok(Self { shared, _tasks: tasks.drop_guard() })
    }

    /// Sets the quality of several links at once. Packets from a node to itself are never affected.
    pub fn set_links(&self, links: impl IntoIterator<Item = (LinkEnds, LinkQuality)>) {
        let mut in_flight = self.shared.in_flight.lock();
        for (ends, quality) in links.into_iter().filter(|((from, to), _)| from != to) {
            match in_flight.links.get_mut(&ends) {
                Some(link) => link.set_quality(quality),
                None if quality == LinkQuality::default() => {}
                None => {
                    let mut link = SimulatedLink::new(self.shared.seed ^ seed_of(ends));
                    link.set_quality(quality);
                    in_flight.links.insert(ends, link);
                }
            }
        }
    }

    /// Returns the number of forwarded packets.
    pub fn relayed(&self) -> u64 {
        self.shared.relayed.load(Ordering::Relaxed)
    }

    /// Returns the number of deliberately dropped packets.
    pub fn lost(&self) -> u64 {
        self.shared.lost.load(Ordering::Relaxed)
    }
}

/// Derives a seed from the last two octets of both addresses, which do not depend on the address
/// block.
fn seed_of((from, to): LinkEnds) -> u64 {
    let host_part = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => u64::from(ip.to_bits() & 0xffff),
        IpAddr::V6(ip) => ip.to_bits() as u64 & 0xffff,
    };
    host_part(from) << 16 | host_part(to)
}

impl RelayState {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Runs a task until the relay is dropped.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(Arc<Self>) -> F,
    ) {
        tokio::spawn(self.tasks.clone().run_until_cancelled_owned(task(Arc::clone(self))));
    }

    /// Relays the packets received by a socket.
    async fn listen(self: &Arc<Self>, socket: &Arc<RelaySocket>) {
        loop {
            let ready = socket.socket.readable().await;
            let mut buffer = self.buffers.take();
            match ready.and_then(|()| socket.socket.receive(&mut buffer)) {
                Ok(()) => buffer.batches().for_each(|batch| self.relay(socket, &batch)),
                Err(error) => {
                    debug!(%error, node = %socket.node, "receive failed");
                    sleep(ERROR_PAUSE).await;
                }
            }
            self.buffers.put_back(buffer);
        }
    }

    /// Forwards packets of one sender to the node behind a socket.
    fn relay(self: &Arc<Self>, socket: &RelaySocket, batch: &DatagramBatch<'_>) {
        let Some(source) = self.source(batch.from) else { return };
        let used = self.now().as_millis() as u64;
        socket.last_used.store(used, Ordering::Relaxed);
        source.last_used.store(used, Ordering::Relaxed);
        let ends = (batch.from.ip(), socket.node.ip());
        let route = DatagramRoute { to: socket.node, from: None, ecn: batch.ecn };
        if self.in_flight.lock().links.get(&ends).is_none_or(SimulatedLink::is_clear) {
            self.send(&source, batch.bytes, batch.stride, route);
            return;
        }
        for datagram in batch.bytes.chunks(batch.stride) {
            match self.decide(ends, &source, route, datagram) {
                PacketFate::Immediate => self.send(&source, datagram, datagram.len(), route),
                PacketFate::Delayed(_) => {}
                PacketFate::Dropped => drop(self.lost.fetch_add(1, Ordering::Relaxed)),
            }
        }
    }

    fn send(&self, source: &RelaySocket, bytes: &[u8], stride: usize, route: DatagramRoute) {
        self.relayed.fetch_add(bytes.len().div_ceil(stride.max(1)) as u64, Ordering::Relaxed);
        // Failed packets count as lost, like on any network.
        let _unsent = source.socket.send(bytes, stride, route);
    }

    /// Decides about a packet, and queues it if it is delayed.
    fn decide(
        &self,
        ends: LinkEnds,
        source: &Arc<RelaySocket>,
        route: DatagramRoute,
        datagram: &[u8],
    ) -> PacketFate {
        let mut in_flight = self.in_flight.lock();
        // Read with the lock held, so that the time of a link never goes backwards.
        let now = self.now();
        let InFlightPackets { links, due, sent } = &mut *in_flight;
        let decision =
            links.get_mut(&ends).map_or(PacketFate::Immediate, |it| it.send(now, datagram.len()));
        if let PacketFate::Delayed(at) = decision {
            *sent += 1;
            let is_first = due.first_key_value().is_none_or(|((first, _), _)| at < *first);
            let source = Arc::clone(source);
            due.insert((at, *sent), DelayedPacket { ends, source, route, bytes: datagram.into() });
            drop(in_flight);
            if is_first {
                self.reschedule.notify_one();
            }
        }
        decision
    }

    /// Delivers delayed packets when they are due.
    async fn deliver_delayed(&self) {
        loop {
            let (ready, next) = self.in_flight.lock().take_due(self.now());
            for DelayedPacket { source, route, bytes, .. } in ready.values() {
                self.send(source, bytes, bytes.len(), *route);
            }
            if !ready.is_empty() {
                self.in_flight.lock().mark_delivered(ready.values());
            }
            match next {
                None => self.reschedule.notified().await,
                Some(at) => tokio::select! {
                    () = sleep_until(self.start + at) => {}
                    () = self.reschedule.notified() => {}
                },
            }
        }
    }

    /// Returns the socket for packets from this sender. Opens one if the address belongs to a node.
    fn source(self: &Arc<Self>, sender: SocketAddr) -> Option<Arc<RelaySocket>> {
        let mut sockets = self.sockets.lock();
        if let Some(socket) = sockets.get(&sender) {
            return Some(Arc::clone(socket));
        }
        let advertised = *self.advertised.get(&sender.ip())?;
        if sockets.len() >= self.listeners + FLOWS_MAX {
            debug!(%sender, "packets dropped: too many senders");
            return None;
        }
        let socket = GatewaySocket::bind(SocketAddr::new(advertised, 0))
            .inspect_err(
                |error| debug!(%error, %sender, "packets dropped: could not open a socket"),
            )
            .ok()?;
        let used = AtomicU64::new(self.now().as_millis() as u64);
        let socket = Arc::new(RelaySocket { node: sender, socket, last_used: used });
        sockets.insert(sender, Arc::clone(&socket));
        let opened = Arc::clone(&socket);
        self.spawn(async move |shared| {
            tokio::select! {
                () = shared.listen(&opened) => {}
                () = shared.wait_until_idle(&opened) => drop(shared.sockets.lock().remove(&opened.node)),
            }
        });
        Some(socket)
    }

    async fn wait_until_idle(&self, socket: &RelaySocket) {
        loop {
            let used = Duration::from_millis(socket.last_used.load(Ordering::Relaxed));
            if self.now() >= used + FLOW_IDLE_MAX {
                return;
            }
            sleep_until(self.start + used + FLOW_IDLE_MAX).await;
        }
    }
}

impl InFlightPackets {
    /// Removes and returns the packets that are due, and the time of the next one.
    fn take_due(
        &mut self,
        now: Duration,
    ) -> (BTreeMap<(Duration, u64), DelayedPacket>, Option<Duration>) {
        let later = self.due.split_off(&(now, u64::MAX));
        let ready = mem::replace(&mut self.due, later);
        (ready, self.due.first_key_value().map(|((at, _), _)| *at))
    }

    fn mark_delivered<'a>(&mut self, packets: impl Iterator<Item = &'a DelayedPacket>) {
        for packet in packets {
            if let Some(link) = self.links.get_mut(&packet.ends) {
                link.mark_delivered();
            }
        }
    }
}

#[cfg(test)]
mod tests;
