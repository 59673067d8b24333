//! The datagram network of the pool: UDP, or a simulation.

#[cfg(any(test, feature = "simulation"))]
mod simulated;

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    task::{Context, Poll},
};

use tokio::{io::ReadBuf, net::UdpSocket};

/// Receive buffer in the kernel. 5,000 nodes that join at once send about 4 MiB.
const RECEIVE_BUFFER_LEN: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
#[error("cannot bind {addr} (UDP) for {purpose}")]
pub struct BindError {
    addr: SocketAddr,
    /// `the LAN pool` or the name of a segment.
    purpose: String,
    source: io::Error,
}

/// Opens the socket of a LAN segment.
pub(super) fn bind(
    packets: &dyn PacketNetwork,
    addr: SocketAddr,
    segment: &str,
) -> Result<Box<dyn PacketSocket>, BindError> {
    packets.bind(addr).map_err(|source| {
        let purpose = match segment {
            "" => "the LAN pool".to_owned(),
            segment => format!("LAN segment {segment}"),
        };
        BindError { addr, purpose, source }
    })
}

pub trait PacketNetwork: Send + Sync {
    /// Opens a socket; port 0 selects a free port.
    fn bind(&self, addr: SocketAddr) -> io::Result<Box<dyn PacketSocket>>;
}

/// A datagram socket. Packets may be lost, duplicated and reordered.
pub trait PacketSocket: Send + Sync + 'static {
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Sends a packet without waiting. Returns an error if it cannot be sent now; it is then lost.
    fn send(&self, to: SocketAddr, packet: &[u8]) -> io::Result<()>;

    /// Receives a packet into `buf` and returns its length and sender. Longer packets are
    /// truncated.
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>>;
}

pub(super) async fn recv(
    socket: &dyn PacketSocket,
    buf: &mut [u8],
) -> io::Result<(usize, SocketAddr)> {
    poll_fn(|cx| socket.poll_recv(cx, buf)).await
}

#[derive(Debug, Clone, Copy, Default)]
pub struct UdpNetwork;

impl PacketNetwork for UdpNetwork {
    fn bind(&self, addr: SocketAddr) -> io::Result<Box<dyn PacketSocket>> {
        let domain = socket2::Domain::for_address(addr);
        let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, None)?;
        // The kernel may apply a lower limit, which only increases packet loss.
        let _sized = socket.set_recv_buffer_size(RECEIVE_BUFFER_LEN);
        socket.set_nonblocking(true)?;
        socket.bind(&addr.into())?;
        Ok(Box::new(UdpSocket::from_std(socket.into())?))
    }
}

impl PacketSocket for UdpSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        UdpSocket::local_addr(self)
    }

    fn send(&self, to: SocketAddr, packet: &[u8]) -> io::Result<()> {
        self.try_send_to(packet, to).map(|_len| ())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut read = ReadBuf::new(buf);
        self.poll_recv_from(cx, &mut read).map_ok(|from| (read.filled().len(), from))
    }
}
