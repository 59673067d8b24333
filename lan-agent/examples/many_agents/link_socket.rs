//! Sockets for links that receive one message at a time.
//!
//! quinn reserves 3 MB for a batch. With huge pages, a backlog of a few packets makes most of that resident: when
//! all agents are woken at once, the kernel spends seconds on clearing gigabytes.

use std::{
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use transport::sockets::{
    AsyncUdpSocket, KernelSockets, SocketFactory, TcpSockets, UdpPoller,
    udp::{RecvMeta, Transmit},
};

pub(crate) struct UnbatchedSockets;

#[derive(Debug)]
struct UnbatchedSocket(Arc<dyn AsyncUdpSocket>);

impl SocketFactory for UnbatchedSockets {
    fn udp(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(UnbatchedSocket(KernelSockets.udp(addr)?)))
    }

    fn tcp(&self) -> Arc<dyn TcpSockets> {
        KernelSockets.tcp()
    }
}

impl AsyncUdpSocket for UnbatchedSocket {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(cx, &mut buffers[..1], &mut metas[..1])
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}
