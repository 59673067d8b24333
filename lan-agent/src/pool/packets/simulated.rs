//! The sockets of the simulated network, as the pool needs them.

use std::{
    io,
    net::SocketAddr,
    task::{Context, Poll},
};

use bytes::Bytes;
use simulated_network::{SimulatedNetwork, UdpSocket};

use super::{PacketNetwork, PacketSocket};

impl PacketNetwork for SimulatedNetwork {
    fn bind(&self, addr: SocketAddr) -> io::Result<Box<dyn PacketSocket>> {
        Ok(Box::new(self.bind_udp(addr)?))
    }
}

impl PacketSocket for UdpSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr())
    }

    fn send(&self, to: SocketAddr, packet: &[u8]) -> io::Result<()> {
        UdpSocket::send(self, to, Bytes::copy_from_slice(packet));
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        self.poll_recv_from(cx, buf).map(Ok)
    }
}
