//! TCP sockets of the operating system.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    task::{Context, Poll, ready},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{self, TcpSocket};

use super::{TCP_SEGMENT_LEN_MAX, TcpConnecting, TcpListener, TcpSockets, TcpStream};

/// TCP keepalive settings: a probe after 10 s without traffic, repeated every 2 s. They detect the loss
/// of a connection that carries no data because only blocking queries wait on it.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(10)).with_interval(Duration::from_secs(2));

pub(super) struct KernelTcp;

impl TcpSockets for KernelTcp {
    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        Ok(Box::new(bind(addr)?.listen(1024)?))
    }

    fn connect(&self, from: IpAddr, to: SocketAddr) -> TcpConnecting {
        Box::pin(async move { configure(bind(SocketAddr::new(from, 0))?.connect(to).await?) })
    }
}

impl TcpListener for net::TcpListener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let (stream, from) = ready!(net::TcpListener::poll_accept(self, cx))?;
        Poll::Ready(Ok((configure(stream)?, from)))
    }
}

fn bind(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    if !addr.ip().is_loopback() {
        SockRef::from(&socket).set_tcp_mss(TCP_SEGMENT_LEN_MAX.into())?;
    }
    socket.bind(addr)?;
    Ok(socket)
}

fn configure(stream: net::TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(super::TCP_ACKNOWLEDGE_TIMEOUT))?;
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    Ok(Box::new(stream))
}
