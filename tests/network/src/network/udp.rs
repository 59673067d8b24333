//! UDP sockets: each has an inbox of packets with arrival times.
//!
//! Sending never blocks and never fails. Packets to an address without a socket are lost, and so are packets to a full
//! inbox.

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{DYNAMIC_PORT_MIN, NetworkState, SimulatedNetwork, address_in_use};
use crate::{EventQueue, clock::Timer};

/// Maximum number of unread packets of a socket; about as many as fit into a 4 MiB socket buffer.
const INBOX_PACKETS_MAX: usize = 4096;

/// A socket. Its address is free again when it is dropped.
pub struct UdpSocket {
    network: SimulatedNetwork,
    addr: SocketAddr,
    id: u64,
    timer: Mutex<Timer>,
}

/// A UDP packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// The source address.
    pub from: SocketAddr,
    /// The target address.
    pub to: SocketAddr,
    /// Without headers.
    pub data: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct UdpState {
    inboxes: BTreeMap<SocketAddr, Inbox>,
    /// The NAT table: maps the address of a socket to its external address.
    translated: BTreeMap<SocketAddr, SocketAddr>,
    /// All packets since [`SimulatedNetwork::start_capture`].
    captured: Option<Vec<Datagram>>,
}

#[derive(Debug)]
struct Inbox {
    socket: u64,
    packets: EventQueue<Datagram>,
    reader: Option<Waker>,
}

impl SimulatedNetwork {
    /// Opens a UDP socket; port 0 selects a free port.
    pub fn bind_udp(&self, addr: SocketAddr) -> io::Result<UdpSocket> {
        self.update(|state| {
            let addr = if addr.port() == 0 { state.free_addr(addr.ip()) } else { addr };
            if state.udp.inboxes.contains_key(&addr) {
                return Err(address_in_use(addr));
            }
            let id = state.new_id();
            let inbox = Inbox { socket: id, packets: EventQueue::default(), reader: None };
            state.udp.inboxes.insert(addr, inbox);
            Ok(UdpSocket { network: self.clone(), addr, id, timer: Mutex::default() })
        })
    }

    /// Sends a datagram with any source address.
    pub fn inject(&self, datagram: Datagram) {
        self.update(|state| state.send_datagram(self.clock.now(), datagram));
    }

    /// Begins to keep all datagrams that are sent.
    pub fn start_capture(&self) {
        self.update(|state| state.udp.captured = Some(Vec::new()));
    }

    /// Returns the datagrams since [`Self::start_capture`], including lost ones.
    pub fn captured(&self) -> Vec<Datagram> {
        self.update(|state| state.udp.captured.clone()).expect("the capture was started")
    }
}

impl UdpSocket {
    /// Returns the address that the socket is bound to.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Sends a datagram, which may be lost.
    pub fn send(&self, to: SocketAddr, data: Bytes) {
        self.network.update(|state| {
            if state.udp.inbox(self).is_some() {
                state.send_datagram(
                    self.network.clock.now(),
                    Datagram { from: self.addr, to, data },
                );
            }
        });
    }

    /// Waits for the next datagram.
    pub async fn recv(&self) -> Datagram {
        poll_fn(|cx| self.poll_datagram(cx)).await
    }

    /// Copies the next datagram into a buffer, as far as it fits. Returns the length and the sender.
    pub fn poll_recv_from(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<(usize, SocketAddr)> {
        let Datagram { from, data, .. } = ready!(self.poll_datagram(cx));
        let len = data.len().min(buf.len());
        buf[..len].copy_from_slice(&data[..len]);
        Poll::Ready((len, from))
    }

    fn poll_datagram(&self, cx: &mut Context<'_>) -> Poll<Datagram> {
        let clock = self.network.clock;
        self.network.update(|state| {
            let Some(inbox) = state.udp.inbox(self) else { return Poll::Pending };
            inbox.reader = Some(cx.waker().clone());
            let Some(arrival) = inbox.packets.next_time() else { return Poll::Pending };
            if !clock.has_reached(arrival) {
                ready!(self.timer.lock().poll_until(clock.instant_at(arrival), cx));
            }
            Poll::Ready(inbox.packets.pop_until(arrival).expect("the packet that is due").1)
        })
    }
}

impl Drop for UdpSocket {
    fn drop(&mut self) {
        // The inbox has a waker, which must not be dropped under the lock.
        let _inbox = self.network.update(|state| {
            state.udp.inbox(self)?;
            state.udp.inboxes.remove(&self.addr)
        });
    }
}

impl fmt::Debug for UdpSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("UdpSocket").field(&self.addr).finish()
    }
}

impl NetworkState {
    fn send_datagram(&mut self, now: Duration, mut datagram: Datagram) {
        let udp = &mut self.udp;
        udp.captured.iter_mut().for_each(|captured| captured.push(datagram.clone()));
        let arrival = self.links.send(now, datagram.from, datagram.to, datagram.data.len());
        datagram.from = udp.translated.get(&datagram.from).copied().unwrap_or(datagram.from);
        let inbox = udp.socket_at(datagram.to).and_then(|socket| udp.inboxes.get_mut(&socket));
        let (Some(arrival), Some(inbox)) = (arrival, inbox) else { return };
        if inbox.packets.len() >= INBOX_PACKETS_MAX {
            return;
        }
        if inbox.packets.next_time().is_none_or(|next| arrival < next) {
            self.woken.extend(inbox.reader.take());
        }
        inbox.packets.push(arrival, datagram);
    }
}

impl UdpState {
    /// Tells whether a host is switched on, which it is while it has a socket.
    pub(super) fn has_host(&self, host: IpAddr) -> bool {
        self.inboxes.keys().any(|addr| addr.ip() == host)
    }

    pub(super) fn remove_host(&mut self, host: IpAddr) {
        self.inboxes.retain(|addr, _| addr.ip() != host);
    }

    pub(super) fn outgoing_sockets(&self, host: IpAddr) -> Vec<SocketAddr> {
        let sockets = self.inboxes.keys().copied();
        sockets.filter(|addr| addr.ip() == host && addr.port() > DYNAMIC_PORT_MIN).collect()
    }

    pub(super) fn translate(&mut self, socket: SocketAddr, outside: SocketAddr) {
        self.translated.insert(socket, outside);
    }

    /// Returns the socket that gets the packets to an external address.
    fn socket_at(&self, outside: SocketAddr) -> Option<SocketAddr> {
        match self.translated.iter().find(|(_, translated)| **translated == outside) {
            Some((socket, _)) => Some(*socket),
            None => Some(outside).filter(|addr| !self.translated.contains_key(addr)),
        }
    }

    /// Returns the inbox of a socket unless its host was removed.
    fn inbox(&mut self, socket: &UdpSocket) -> Option<&mut Inbox> {
        self.inboxes.get_mut(&socket.addr).filter(|inbox| inbox.socket == socket.id)
    }
}
