//! In-memory network for the tests of this crate. It delays packets, preserves their order and can
//! be partitioned.
//!
//! It uses the runtime's clock, so tests with a paused clock don't wait.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::link::SocketFactory;

/// Clones share the same network.
#[derive(Debug, Clone)]
pub(crate) struct InMemoryNetwork(Arc<Mutex<NetworkState>>);

#[derive(Debug)]
struct NetworkState {
    latency: Duration,
    /// Of each sender.
    bytes_per_second: f64,
    busy_until: BTreeMap<SocketAddr, Instant>,
    sockets: BTreeMap<SocketAddr, Arc<MemorySocket>>,
    cut: BTreeSet<(SocketAddr, SocketAddr)>,
    next_port: u16,
}

#[derive(Debug)]
struct MemorySocket {
    addr: SocketAddr,
    network: InMemoryNetwork,
    queue: Mutex<PacketQueue>,
}

#[derive(Debug, Default)]
struct PacketQueue {
    packets: VecDeque<QueuedPacket>,
    waker: Option<Waker>,
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
struct QueuedPacket {
    at: Instant,
    from: SocketAddr,
    data: Vec<u8>,
}

impl InMemoryNetwork {
    pub(crate) fn new(latency: Duration) -> Self {
        let state = NetworkState {
            latency,
            bytes_per_second: f64::INFINITY,
            busy_until: BTreeMap::new(),
            sockets: BTreeMap::new(),
            cut: BTreeSet::new(),
            next_port: 40_000,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Lets packets queue for a line with this bandwidth.
    pub(crate) fn limit(&self, bytes_per_second: f64) {
        self.0.lock().bytes_per_second = bytes_per_second;
    }

    /// Drops all packets from one address to the other.
    pub(crate) fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().cut.insert((from, to));
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        self.0.lock().cut.clear();
    }

    /// Sends a packet with any source address.
    pub(crate) fn send(&self, from: SocketAddr, to: SocketAddr, data: Vec<u8>) {
        let (socket, at) = {
            let mut state = self.0.lock();
            if state.cut.contains(&(from, to)) {
                return;
            }
            let Some(socket) = state.sockets.get(&to).cloned() else { return };
            let on_line = Duration::from_secs_f64(data.len() as f64 / state.bytes_per_second);
            let busy_until = state.busy_until.entry(from).or_insert_with(Instant::now);
            *busy_until = Instant::now().max(*busy_until) + on_line;
            let sent = *busy_until;
            (socket, sent + state.latency)
        };
        let mut queue = socket.queue.lock();
        queue.packets.push_back(QueuedPacket { at, from, data });
        if let Some(waker) = queue.waker.take() {
            waker.wake();
        }
    }
}

impl SocketFactory for InMemoryNetwork {
    fn udp(&self, mut addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let mut state = self.0.lock();
        if addr.port() == 0 {
            state.next_port += 1;
            addr.set_port(state.next_port);
        }
        let socket = Arc::new(MemorySocket {
            addr,
            network: self.clone(),
            queue: Mutex::new(PacketQueue::default()),
        });
        // A restarted node takes over its address.
        state.sockets.insert(addr, Arc::clone(&socket));
        Ok(socket)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for MemorySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.network.send(self.addr, transmit.destination, transmit.contents.to_vec());
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut queue = self.queue.lock();
        loop {
            match queue.packets.front() {
                Some(packet) if packet.at <= Instant::now() => {
                    let packet = queue.packets.pop_front().unwrap();
                    let len = packet.data.len();
                    bufs[0][..len].copy_from_slice(&packet.data);
                    meta[0] = RecvMeta { len, stride: len, ecn: None, ..RecvMeta::default() };
                    meta[0].addr = packet.from;
                    return Poll::Ready(Ok(1));
                }
                Some(packet) => {
                    let at = packet.at;
                    let timer = queue.timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
                    timer.as_mut().reset(at);
                    if timer.as_mut().poll(cx).is_pending() {
                        queue.waker = Some(cx.waker().clone());
                        return Poll::Pending;
                    }
                }
                None => {
                    queue.waker = Some(cx.waker().clone());
                    return Poll::Pending;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}
