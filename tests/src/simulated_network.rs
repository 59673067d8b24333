//! An in-memory packet network for simulations on a single-threaded runtime with a paused clock.
//!
//! ```text
//! Socket::send -> drop (cut, loss, MTU, queue) or schedule -> inbox of the receiver
//!                                                                      | arrival time
//! Socket::poll_packet <- in order of arrival <-------------------------+
//! ```
//!
//! Each direction between two addresses is a separate link. Jitter does not reorder its packets, because
//! QUIC treats that as loss; only [`Link::reordering`] does. All random decisions come from one
//! seed. The [`Trace`] covers every packet and what happened to it, so a hash shows whether two
//! runs are equal.
//!
//! Packets to an address without a socket are lost. A socket that is not read queues at most
//! [`INBOX_PACKETS_MAX`] packets and drops later ones.
//!
//! The network has its own time, which starts at zero. Other runtimes, such as that of a
//! [`Machine`](crate::machine::Machine), use a [`Clock`] to convert between both.

mod socket;

use std::{
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::Waker,
    time::Duration,
};

use bytes::Bytes;
use certs::link::{SocketFactory, sockets::AsyncUdpSocket};
use lan_agent::pool::packets;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::Instant;

pub use socket::Socket;

/// Maximum number of unread packets of a socket; about as many as fit into a 4 MiB socket buffer.
pub const INBOX_PACKETS_MAX: usize = 4096;

/// The longest additional delay of a reordered packet.
pub const REORDERING_DELAY_MAX: Duration = Duration::from_millis(100);

/// Sockets that ask for a free port get one above this.
const DYNAMIC_PORT_MIN: u16 = 49_152;

/// Length of the IPv4 and UDP headers.
const HEADERS_LEN: usize = 28;

/// Properties of a link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Link {
    /// One-way latency.
    pub latency: Duration,
    /// Maximum random latency added to each packet. Packets stay in order.
    pub jitter: Duration,
    /// Fraction of lost packets, from 0 to 1.
    pub loss: f64,
    /// If not zero, a loss is an outage of this length, and `loss` is the fraction of the time with outages.
    pub burst: Duration,
    /// Fraction of the packets that take up to [`REORDERING_DELAY_MAX`] longer, so that later ones overtake them.
    pub reordering: f64,
    /// Longer IPv4 packets are dropped without a notice.
    pub mtu: usize,
    /// Bytes per second; `None` means unlimited.
    pub bandwidth: Option<u64>,
    /// Packets that would wait longer for their bandwidth are dropped.
    pub queue: Duration,
}

impl Link {
    /// A local network.
    pub const LAN: Self = Self {
        latency: Duration::from_micros(200),
        jitter: Duration::from_micros(100),
        loss: 0.0,
        burst: Duration::ZERO,
        reordering: 0.0,
        mtu: usize::MAX,
        bandwidth: None,
        queue: Duration::from_secs(1),
    };

    /// A WAN link with a round-trip time of 30 ms.
    pub const WAN: Self =
        Self { latency: Duration::from_millis(15), jitter: Duration::from_millis(2), ..Self::LAN };

    pub fn with_loss(self, loss: f64) -> Self {
        Self { loss, ..self }
    }

    /// Returns the link with another one-way latency.
    pub fn with_latency(self, latency: Duration) -> Self {
        Self { latency, ..self }
    }
}

/// Summary of all packets so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trace {
    /// Hash over time, source, target, length and arrival of all packets.
    pub hash: u64,
    pub sent: u64,
    /// Packets that were or will be delivered.
    pub delivered: u64,
}

impl Trace {
    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3); // FNV-1a
        }
    }
}

/// Traffic to a port, including lost packets, without UDP and IP headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    pub packets: u64,
    pub bytes: u64,
}

const MICROS_PER_SECOND: i32 = 1_000_000;

/// Converts between the network's time and a runtime's clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    begin: Instant,
    start: Duration,
    /// How many microseconds the runtime's clock gains per second of the network's time.
    drift: i32,
}

impl Clock {
    /// Creates a clock for the current runtime; `at` is the network's current time.
    pub fn new(at: Duration, drift: i32) -> Self {
        Self { begin: Instant::now(), start: at, drift }
    }

    /// Converts network time to the runtime's clock.
    pub fn instant_at(&self, time: Duration) -> Instant {
        self.begin
            + scaled(
                time.saturating_sub(self.start),
                MICROS_PER_SECOND + self.drift,
                MICROS_PER_SECOND,
            )
    }

    /// Returns the current network time.
    pub fn now(&self) -> Duration {
        self.start + scaled(self.begin.elapsed(), MICROS_PER_SECOND, MICROS_PER_SECOND + self.drift)
    }
}

fn scaled(time: Duration, by: i32, of: i32) -> Duration {
    let nanos = time.as_nanos() * by.unsigned_abs() as u128 / of.unsigned_abs() as u128;
    Duration::from_nanos(nanos as u64)
}

/// The network. Clones share it.
#[derive(Debug, Clone)]
pub struct SimulatedNetwork {
    shared: Arc<Mutex<SharedNetwork>>,
    clock: Clock,
}

#[derive(Debug)]
struct SharedNetwork {
    rng: SmallRng,
    default_link: Link,
    links: BTreeMap<(IpAddr, IpAddr), Link>,
    cuts: BTreeSet<(IpAddr, IpAddr)>,
    queues: BTreeMap<(IpAddr, IpAddr), LinkQueue>,
    inboxes: BTreeMap<SocketAddr, SocketInbox>,
    /// The NAT table: maps the address of a socket to its external address.
    translated: BTreeMap<SocketAddr, SocketAddr>,
    last_port: u16,
    serial: u64,
    trace: Trace,
    traffic: BTreeMap<u16, Traffic>,
}

/// The queue of a link: arrival of its last packet, and the time until which it is sending.
#[derive(Debug, Clone, Copy)]
struct LinkQueue {
    last_arrival: Duration,
    busy_until: Duration,
    /// The end of the current period of [`Link::burst`], and whether its packets are lost.
    burst: (Duration, bool),
}

/// Packets for a socket, ordered by arrival.
#[derive(Debug, Default)]
struct SocketInbox {
    packets: BinaryHeap<Packet>,
    reader: Option<Waker>,
    generation: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Packet {
    key: std::cmp::Reverse<(Duration, u64)>,
    from: SocketAddr,
    data: Bytes,
}

impl Packet {
    fn arrival(&self) -> Duration {
        self.key.0.0
    }
}

impl SimulatedNetwork {
    /// Creates a network. `default` applies to all links until they are set.
    pub fn new(seed: u64, default: Link) -> Self {
        let trace = Trace { hash: 0xcbf2_9ce4_8422_2325, sent: 0, delivered: 0 };
        let state = SharedNetwork {
            rng: SmallRng::seed_from_u64(seed),
            default_link: default,
            links: BTreeMap::new(),
            cuts: BTreeSet::new(),
            queues: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            translated: BTreeMap::new(),
            last_port: DYNAMIC_PORT_MIN,
            serial: 0,
            trace,
            traffic: BTreeMap::new(),
        };
        Self { shared: Arc::new(Mutex::new(state)), clock: Clock::new(Duration::ZERO, 0) }
    }

    /// Returns a handle for another runtime, which uses its clock.
    pub fn with_clock(&self, clock: Clock) -> Self {
        Self { shared: self.shared.clone(), clock }
    }

    /// Opens a socket; port 0 selects a free port.
    pub fn socket(&self, addr: SocketAddr) -> io::Result<Socket> {
        let mut state = self.shared.lock();
        let addr = match addr.port() {
            0 => {
                state.last_port += 1;
                SocketAddr::new(addr.ip(), state.last_port)
            }
            _ => addr,
        };
        if state.inboxes.contains_key(&addr) {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                format!("{addr} is already in use"),
            ));
        }
        state.serial += 1;
        let generation = state.serial;
        state.inboxes.insert(addr, SocketInbox { generation, ..SocketInbox::default() });
        drop(state);
        Ok(Socket::new(self.clone(), addr, generation))
    }

    /// Sets the links between two groups of hosts, in both directions.
    pub fn set_link(&self, hosts: &[IpAddr], others: &[IpAddr], link: Link) {
        let mut state = self.shared.lock();
        for (a, b) in pairs(hosts, others) {
            state.links.insert((a, b), link);
            state.links.insert((b, a), link);
        }
    }

    /// Sets the links that were not set individually.
    pub fn set_default_link(&self, link: Link) {
        self.shared.lock().default_link = link;
    }

    /// Cuts the links between two groups of hosts, in both directions. Packets in transit still
    /// arrive.
    pub fn cut(&self, hosts: &[IpAddr], others: &[IpAddr]) {
        self.cut_one_way(hosts, others);
        self.cut_one_way(others, hosts);
    }

    /// Cuts the links from some hosts to others, but not the reverse direction.
    pub fn cut_one_way(&self, from: &[IpAddr], to: &[IpAddr]) {
        self.shared.lock().cuts.extend(pairs(from, to));
    }

    /// Restores the links between two groups of hosts, in both directions.
    pub fn heal(&self, hosts: &[IpAddr], others: &[IpAddr]) {
        let mut state = self.shared.lock();
        for (a, b) in pairs(hosts, others) {
            state.cuts.remove(&(a, b));
            state.cuts.remove(&(b, a));
        }
    }

    pub fn heal_all(&self) {
        self.shared.lock().cuts.clear();
    }

    /// Closes all sockets of a host, whose owners may still hold them. Its addresses can be reused.
    pub fn remove_host(&self, host: IpAddr) {
        self.shared.lock().inboxes.retain(|addr, _| addr.ip() != host);
    }

    /// Gives the outgoing sockets of a host new ports, like a NAT that has lost its table. Packets to the
    /// former ports are lost.
    pub fn change_nat_ports(&self, host: IpAddr) {
        let mut state = self.shared.lock();
        let SharedNetwork { inboxes, translated, last_port, .. } = &mut *state;
        for addr in inboxes.keys().filter(|it| it.ip() == host && it.port() > DYNAMIC_PORT_MIN) {
            *last_port += 1;
            translated.insert(*addr, SocketAddr::new(host, *last_port));
        }
    }

    /// Returns the summary of all packets so far.
    pub fn trace(&self) -> Trace {
        self.shared.lock().trace
    }

    /// Returns the traffic to a port of all hosts so far.
    pub fn traffic(&self, port: u16) -> Traffic {
        self.shared.lock().traffic.get(&port).copied().unwrap_or_default()
    }

    fn send(&self, from: &Socket, to: SocketAddr, data: Bytes) {
        let mut state = self.shared.lock();
        let is_open = state.inbox(from).is_some();
        let now = self.clock.now();
        let reader = if is_open { state.send(now, from.addr(), to, data) } else { None };
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl SocketFactory for SimulatedNetwork {
    fn udp(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(self.socket(addr)?))
    }
}

impl packets::PacketNetwork for SimulatedNetwork {
    fn bind(&self, addr: SocketAddr) -> io::Result<Box<dyn packets::PacketSocket>> {
        Ok(Box::new(self.socket(addr)?))
    }
}

impl SharedNetwork {
    /// Returns the inbox of a socket unless its host was removed.
    fn inbox(&mut self, socket: &Socket) -> Option<&mut SocketInbox> {
        let inbox = self.inboxes.get_mut(&socket.addr());
        inbox.filter(|inbox| inbox.generation == socket.generation())
    }

    /// Drops a packet or schedules its delivery. Returns the waker of the receiver if it must be
    /// notified.
    fn send(
        &mut self,
        now: Duration,
        from: SocketAddr,
        to: SocketAddr,
        data: Bytes,
    ) -> Option<Waker> {
        let arrival = self.arrival(now, from.ip(), to.ip(), data.len());
        let nanos = |at: Duration| at.as_nanos() as u64;
        let fate = arrival.map_or(u64::MAX, nanos);
        let entry = format!("{} {from} {to} {} {fate};", nanos(now), data.len());
        self.trace.add(entry.as_bytes());
        self.trace.sent += 1;
        let traffic = self.traffic.entry(to.port()).or_default();
        traffic.packets += 1;
        traffic.bytes += data.len() as u64;
        let from = self.translated.get(&from).copied().unwrap_or(from);
        let to = match self.translated.iter().find(|(_, outside)| **outside == to) {
            Some((inside, _)) => *inside,
            None if self.translated.contains_key(&to) => return None,
            None => to,
        };
        let (arrival, inbox) = (arrival?, self.inboxes.get_mut(&to)?);
        if inbox.packets.len() >= INBOX_PACKETS_MAX {
            return None;
        }
        self.trace.delivered += 1;
        self.serial += 1;
        let first = inbox.packets.peek().is_none_or(|packet| arrival < packet.arrival());
        inbox.packets.push(Packet { key: std::cmp::Reverse((arrival, self.serial)), from, data });
        if first { inbox.reader.take() } else { None }
    }

    /// Returns the arrival time of a packet; `None` if it is lost.
    fn arrival(&mut self, now: Duration, from: IpAddr, to: IpAddr, len: usize) -> Option<Duration> {
        let link = match (from == to, self.links.get(&(from, to))) {
            (true, _) => Link { latency: Duration::ZERO, jitter: Duration::ZERO, ..Link::LAN },
            (false, Some(link)) => *link,
            (false, None) => self.default_link,
        };
        let empty = LinkQueue { last_arrival: now, busy_until: now, burst: (now, false) };
        let entry = self.queues.entry((from, to)).or_insert(empty);
        if link.burst.is_zero() || now >= entry.burst.0 {
            entry.burst = (now + link.burst, link.loss > 0.0 && self.rng.random_bool(link.loss));
        }
        if entry.burst.1 || len + HEADERS_LEN > link.mtu || self.cuts.contains(&(from, to)) {
            return None;
        }
        let sent = match link.bandwidth {
            None => now,
            Some(bandwidth) => {
                let duration = Duration::from_nanos(len as u64 * 1_000_000_000 / bandwidth.max(1));
                let sent = entry.busy_until.max(now) + duration;
                if sent > now + link.queue {
                    return None;
                }
                entry.busy_until = sent;
                sent
            }
        };
        let jitter = match link.jitter.as_micros() as u64 {
            0 => Duration::ZERO,
            max => Duration::from_micros(self.rng.random_range(0..=max)),
        };
        entry.last_arrival = entry.last_arrival.max(sent + link.latency + jitter);
        if link.reordering > 0.0 && self.rng.random_bool(link.reordering) {
            return Some(entry.last_arrival + REORDERING_DELAY_MAX.mul_f64(self.rng.random()));
        }
        Some(entry.last_arrival)
    }
}

fn pairs<'a>(
    hosts: &'a [IpAddr],
    others: &'a [IpAddr],
) -> impl Iterator<Item = (IpAddr, IpAddr)> + 'a {
    hosts.iter().flat_map(move |a| others.iter().map(move |b| (*a, *b)))
}

/// Runs a simulation on a new runtime whose clock advances to the next timer when all tasks wait.
pub fn simulate<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
        .block_on(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 1))
    }

    async fn exchange(network: &SimulatedNetwork, count: u32) -> Vec<u32> {
        let (a, b) = (network.socket(addr(1)).unwrap(), network.socket(addr(2)).unwrap());
        for number in 0..count {
            a.send(addr(2), Bytes::copy_from_slice(&number.to_be_bytes()));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut received = Vec::new();
        let wait = Duration::from_secs(5);
        while let Ok((_, data)) = tokio::time::timeout(wait, b.recv()).await {
            received.push(u32::from_be_bytes(data[..].try_into().unwrap()));
        }
        received
    }

    #[test]
    fn packets_arrive_in_order_after_the_latency() {
        simulate(async {
            let network = SimulatedNetwork::new(1, Link::WAN);
            let begin = Instant::now();
            let received = exchange(&network, 1).await;
            assert_eq!(received, [0]);
            assert!(begin.elapsed() >= Link::WAN.latency);
            let others =
                SimulatedNetwork::new(1, Link { jitter: Duration::from_millis(50), ..Link::WAN });
            assert_eq!(exchange(&others, 100).await, (0..100).collect::<Vec<_>>());
        });
    }

    #[test]
    fn lossy_link_drops_its_share_of_packets() {
        simulate(async {
            let network = SimulatedNetwork::new(3, Link::LAN.with_loss(0.2));
            let received = exchange(&network, 1000).await;
            assert!((700..900).contains(&received.len()), "{}", received.len());
        });
    }

    #[test]
    fn one_way_cut_keeps_the_other_direction() {
        simulate(async {
            let network = SimulatedNetwork::new(4, Link::LAN);
            let (a, b) = (network.socket(addr(1)).unwrap(), network.socket(addr(2)).unwrap());
            network.cut_one_way(&[addr(1).ip()], &[addr(2).ip()]);
            a.send(addr(2), Bytes::from_static(b"lost"));
            b.send(addr(1), Bytes::from_static(b"found"));
            assert_eq!(a.recv().await.1, "found");
            network.heal_all();
            a.send(addr(2), Bytes::from_static(b"healed"));
            assert_eq!(b.recv().await.1, "healed");
        });
    }

    #[test]
    fn limited_bandwidth_delays_and_drops_packets() {
        simulate(async {
            let link = Link { bandwidth: Some(1000), ..Link::LAN };
            let network = SimulatedNetwork::new(5, link);
            let (a, b) = (network.socket(addr(1)).unwrap(), network.socket(addr(2)).unwrap());
            let begin = Instant::now();
            for _ in 0..3 {
                a.send(addr(2), Bytes::from(vec![0; 400]));
            }
            b.recv().await;
            b.recv().await;
            assert!(begin.elapsed() >= Duration::from_millis(800));
            let wait = Duration::from_secs(9);
            assert!(
                tokio::time::timeout(wait, b.recv()).await.is_err(),
                "the third packet was dropped"
            );
        });
    }

    #[test]
    fn dropped_socket_frees_its_address() {
        simulate(async {
            let network = SimulatedNetwork::new(6, Link::LAN);
            let first = network.socket(addr(1)).unwrap();
            assert!(network.socket(addr(1)).is_err());
            drop(first);
            assert!(network.socket(addr(1)).is_ok());
        });
    }

    #[test]
    fn removed_host_neither_sends_nor_receives() {
        simulate(async {
            let network = SimulatedNetwork::new(6, Link::LAN);
            let (old, b) = (network.socket(addr(1)).unwrap(), network.socket(addr(2)).unwrap());
            network.remove_host(addr(1).ip());
            let new = network.socket(addr(1)).unwrap();
            old.send(addr(2), Bytes::from_static(b"old"));
            new.send(addr(2), Bytes::from_static(b"new"));
            assert_eq!(b.recv().await.1, "new");
            drop(old);
            b.send(addr(1), Bytes::from_static(b"hello"));
            assert_eq!(new.recv().await.1, "hello");
        });
    }

    #[test]
    fn same_seed_gives_same_trace() {
        let run = |seed| {
            simulate(async move {
                let network = SimulatedNetwork::new(seed, Link::WAN.with_loss(0.1));
                exchange(&network, 200).await;
                network.trace()
            })
        };
        assert_eq!(run(7), run(7));
        assert_ne!(run(7).hash, run(8).hash);
    }
}
