//! The sockets of the simulated network, as an endpoint needs them.

use std::{
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use simulated_network::{SimulatedNetwork, TcpSettings, UdpSocket};

use super::{
    AsyncUdpSocket, SocketFactory, TCP_ACKNOWLEDGE_TIMEOUT, TCP_SEGMENT_LEN_MAX, TcpConnecting,
    TcpListener, TcpSockets, TcpStream, UdpPoller,
    udp::{RecvMeta, Transmit},
};

const TCP_SETTINGS: TcpSettings = TcpSettings {
    segment_len_max: TCP_SEGMENT_LEN_MAX as usize,
    acknowledge_timeout: TCP_ACKNOWLEDGE_TIMEOUT,
};

#[derive(Debug)]
struct QuicSocket(UdpSocket);

#[derive(Debug)]
struct AlwaysWritable;

impl SocketFactory for SimulatedNetwork {
    fn udp(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(QuicSocket(self.bind_udp(addr)?)))
    }

    fn tcp(&self) -> Arc<dyn TcpSockets> {
        Arc::new(self.clone())
    }
}

impl TcpSockets for SimulatedNetwork {
    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn TcpListener>> {
        Ok(Box::new(SimulatedNetwork::listen(self, addr)?))
    }

    fn connect(&self, from: IpAddr, to: SocketAddr) -> TcpConnecting {
        let network = self.clone();
        Box::pin(async move {
            Ok(Box::new(SimulatedNetwork::connect(&network, from, to, TCP_SETTINGS).await?) as _)
        })
    }
}

impl TcpListener for simulated_network::TcpListener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let accepted = simulated_network::TcpListener::poll_accept(self, cx);
        accepted.map(|(stream, from)| Ok((Box::new(stream) as _, from)))
    }
}

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for QuicSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for data in transmit.contents.chunks(segment) {
            self.0.send(transmit.destination, Bytes::copy_from_slice(data));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut count = 0;
        for (buf, meta) in bufs.iter_mut().zip(metas) {
            let Poll::Ready((len, addr)) = self.0.poll_recv_from(cx, buf) else { break };
            *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
            count += 1;
        }
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0.addr())
    }

    fn may_fragment(&self) -> bool {
        false
    }
}
