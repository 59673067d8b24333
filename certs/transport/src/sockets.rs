//! The sockets of an endpoint: real ones or simulated ones.

mod kernel_tcp;
#[cfg(any(test, feature = "simulation"))]
mod simulated;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

pub use quinn::{AsyncUdpSocket, UdpPoller, udp};
use quinn::{Runtime, TokioRuntime};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::debug;

/// A TCP connection fails if the peer does not acknowledge data for this long. Only Linux and the
/// simulated network apply this timeout.
const TCP_ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum TCP segment size in bytes, except for kernel sockets on a loopback address. With 40
/// bytes of IPv4 and TCP headers, a packet has 1228 bytes, which every path that carries QUIC must
/// support. Tunnels may drop larger packets without a notice. Both directions use the lower limit
/// of the two sides.
const TCP_SEGMENT_LEN_MAX: u16 = 1188;

/// Size of a UDP socket's send and receive buffers: 3,000 full packets while the runtime is busy.
/// Linux reduces them to `net.core.wmem_max` and `net.core.rmem_max`.
const SOCKET_BUFFER_LEN: usize = 4 << 20;

pub trait SocketFactory: Send + Sync {
    /// Binds a socket; port 0 selects a free port.
    fn udp(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// Returns the TCP sockets of the same network.
    fn tcp(&self) -> Arc<dyn TcpSockets>;
}

/// Opens and accepts the TCP connections that carry calls in a LAN, with a limited segment size and
/// a short timeout for acknowledgements.
pub trait TcpSockets: Send + Sync {
    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn TcpListener>>;

    fn connect(&self, from: IpAddr, to: SocketAddr) -> TcpConnecting;
}

pub trait TcpListener: Send + Sync {
    /// Returns the next connection and the address of its client.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>>;
}

pub type TcpConnecting = Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send>>;

pub type TcpStream = Box<dyn ByteStream>;

pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Sockets of the operating system. UDP sockets have large buffers.
#[derive(Debug, Clone, Copy, Default)]
pub struct KernelSockets;

impl SocketFactory for KernelSockets {
    fn tcp(&self) -> Arc<dyn TcpSockets> {
        Arc::new(kernel_tcp::KernelTcp)
    }

    fn udp(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
        for resized in [
            socket.set_recv_buffer_size(SOCKET_BUFFER_LEN),
            socket.set_send_buffer_size(SOCKET_BUFFER_LEN),
        ] {
            if let Err(error) = resized {
                debug!(%error, "could not enlarge the UDP socket buffer");
            }
        }

        socket.set_nonblocking(true)?;
        socket.bind(&addr.into())?;
        TokioRuntime.wrap_udp_socket(socket.into())
    }
}
