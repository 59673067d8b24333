//! A UDP socket that receives and sends several datagrams per system call, using GRO and GSO where
//! the kernel supports them.

use std::{
    array,
    io::{self, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use parking_lot::Mutex;
use tokio::{io::Interest, net::UdpSocket, task::yield_now};
use transport::sockets::udp::{EcnCodepoint, RecvMeta, Transmit, UdpSocketState};

/// The maximum number of buffers filled per call.
const BATCH: usize = 8;

/// The kernel joins up to this many bytes from one sender (GRO).
const BUFFER_LEN: usize = 65536;

/// The size of the kernel's buffers in each direction: a burst of 3,000 packets while all cores are
/// busy. Limited by `net.core.rmem_max`.
const SOCKET_BUFFER_LEN: usize = 4 << 20;

/// The size of the kernel's buffers for the socket of one flow.
const FLOW_SOCKET_BUFFER_LEN: usize = 1 << 20;

/// The maximum number of unused buffers that are kept.
const POOLED_BUFFERS_MAX: usize = 16;

pub struct GatewaySocket {
    peer: Option<SocketAddr>,
    socket: UdpSocket,
    state: UdpSocketState,
}

#[derive(Debug, Clone, Copy)]
pub struct DatagramRoute {
    pub to: SocketAddr,
    /// The local source address; `None`: any.
    pub from: Option<IpAddr>,
    /// The congestion marks to send.
    pub ecn: Option<EcnCodepoint>,
}

/// Buffers for received datagrams. Unused parts take no physical memory.
pub struct ReceiveBuffer {
    bytes: Vec<u8>,
    metas: [RecvMeta; BATCH],
    filled: usize,
}

/// Consecutive datagrams of one sender. All but the last are `stride` bytes long.
#[derive(Debug, Clone, Copy)]
pub struct DatagramBatch<'a> {
    pub bytes: &'a [u8],
    /// The length of each datagram; the last one may be shorter.
    pub stride: usize,
    pub from: SocketAddr,
    /// The local address that received them.
    pub local_ip: Option<IpAddr>,
    /// The congestion marks that arrived with them.
    pub ecn: Option<EcnCodepoint>,
}

/// Unused buffers.
#[derive(Default)]
pub struct BufferPool(Mutex<Vec<ReceiveBuffer>>);

impl GatewaySocket {
    pub fn bind(addr: SocketAddr) -> io::Result<Self> {
        Self::open(std::net::UdpSocket::bind(addr)?, None, SOCKET_BUFFER_LEN)
    }

    /// Opens a socket that only communicates with one address.
    pub fn connect(addr: SocketAddr) -> io::Result<Self> {
        let any: IpAddr = match addr {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = std::net::UdpSocket::bind((any, 0))?;
        socket.connect(addr)?;
        Self::open(socket, Some(addr), FLOW_SOCKET_BUFFER_LEN)
    }

    fn open(
        socket: std::net::UdpSocket,
        peer: Option<SocketAddr>,
        backlog_len: usize,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        // A failure to enlarge the buffers is ignored: smaller buffers only lose more datagrams under load.
        let _granted = state.set_recv_buffer_size((&socket).into(), backlog_len);
        let _granted = state.set_send_buffer_size((&socket).into(), backlog_len);
        Ok(Self { peer, socket: UdpSocket::from_std(socket)?, state })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    pub fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Waits until datagrams may be available. Yields to other tasks first: otherwise a flood would
    /// prevent responses from being sent.
    pub async fn readable(&self) -> io::Result<()> {
        yield_now().await;
        self.socket.readable().await
    }

    /// Receives the available datagrams, if any.
    pub fn receive(&self, buffer: &mut ReceiveBuffer) -> io::Result<()> {
        let ReceiveBuffer { bytes, metas, filled } = buffer;
        *filled = 0;
        let received = self.socket.try_io(Interest::READABLE, || {
            let mut buffers = bytes.chunks_exact_mut(BUFFER_LEN);
            let mut slices: [IoSliceMut<'_>; BATCH] = array::from_fn(|_| {
                IoSliceMut::new(buffers.next().expect("each slot of a batch has a buffer"))
            });
            self.state.recv((&self.socket).into(), &mut slices, metas)
        });
        match received {
            Ok(count) => *filled = count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends datagrams of `stride` bytes; the last one may be shorter. Returns how many could not
    /// be sent: QUIC retransmits them.
    pub fn send(&self, bytes: &[u8], stride: usize, route: DatagramRoute) -> usize {
        let stride = stride.max(1);
        let at_once = self.state.max_gso_segments().max(1) * stride;
        let mut lost = 0;
        for contents in bytes.chunks(at_once) {
            let transmit = Transmit {
                destination: route.to,
                ecn: route.ecn,
                contents,
                segment_size: (contents.len() > stride).then_some(stride),
                src_ip: route.from,
            };
            // Bypasses the runtime's readiness state, which is not known yet for a new socket:
            // unsent datagrams are dropped anyway.
            let sent = self.state.try_send((&self.socket).into(), &transmit);
            if sent.is_err() {
                lost += contents.len().div_ceil(stride);
            }
        }
        lost
    }
}

impl ReceiveBuffer {
    fn new() -> Self {
        let metas = [RecvMeta::default(); BATCH];
        Self { bytes: vec![0; BATCH * BUFFER_LEN], metas, filled: 0 }
    }

    /// Returns the received datagrams.
    pub fn batches(&self) -> impl Iterator<Item = DatagramBatch<'_>> {
        let buffers = self.bytes.chunks_exact(BUFFER_LEN).zip(&self.metas).take(self.filled);
        buffers.map(|(buffer, meta)| DatagramBatch {
            bytes: buffer.get(..meta.len).unwrap_or_default(),
            stride: meta.stride.max(1),
            from: meta.addr,
            local_ip: meta.dst_ip,
            ecn: meta.ecn,
        })
    }
}

impl BufferPool {
    pub fn take(&self) -> ReceiveBuffer {
        let unused = self.0.lock().pop();
        unused.unwrap_or_else(ReceiveBuffer::new)
    }

    pub fn put_back(&self, buffer: ReceiveBuffer) {
        let mut unused = self.0.lock();
        if unused.len() < POOLED_BUFFERS_MAX {
            unused.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reading_yields_to_other_tasks() {
        let socket = GatewaySocket::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let to_itself = DatagramRoute { to: socket.local_addr().unwrap(), from: None, ecn: None };
        let mut buffer = ReceiveBuffer::new();
        let mut other = None;
        for _ in 0..10 {
            assert_eq!(socket.send(b"again", 5, to_itself), 0);
            socket.readable().await.unwrap();
            socket.receive(&mut buffer).unwrap();
            other.get_or_insert_with(|| tokio::spawn(async {}));
        }
        assert!(other.is_some_and(|it| it.is_finished()));
    }
}
