//! One UDP socket for the gossip of all agents, which the addresses tell apart. With two sockets for each
//! agent, the process would exceed usual limits of open files.

use std::{
    collections::HashMap,
    io::{self, IoSliceMut},
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::Arc,
    task::{Context, Poll, ready},
};

use lan_agent::pool::packets::{PacketNetwork, PacketSocket};
use parking_lot::Mutex;
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Socket, Type};
use tokio::sync::mpsc;

const RECEIVE_BUFFER_LEN: usize = 64 << 20;

/// Packets that wait for an agent. Further ones are lost.
const INBOX_LEN: usize = 256;

type Packet = (Vec<u8>, SocketAddr);

#[derive(Clone)]
pub(crate) struct SharedSocket(Arc<SocketState>);

struct SocketState {
    socket: UdpSocket,
    udp: UdpSocketState,
    inboxes: Mutex<HashMap<IpAddr, mpsc::Sender<Packet>>>,
}

struct AgentSocket {
    shared: SharedSocket,
    addr: SocketAddr,
    inbox: Mutex<mpsc::Receiver<Packet>>,
}

impl SharedSocket {
    /// Listens at this port of all loopback addresses.
    pub(crate) fn bind(port: u16) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        socket.bind_device(Some(b"lo"))?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER_LEN)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
        let udp = UdpSocketState::new((&socket).into())?;
        socket.set_nonblocking(false)?;
        let socket = socket.into();
        let state = Arc::new(SocketState { socket, udp, inboxes: Mutex::default() });
        let receiver = state.clone();
        // A task would get one turn among those of all agents.
        std::thread::spawn(move || receiver.receive());
        Ok(Self(state))
    }
}

impl SocketState {
    fn receive(&self) {
        let mut buffer = vec![0; 1 << 16];
        let mut metas = [RecvMeta::default()];
        loop {
            let slices = &mut [IoSliceMut::new(&mut buffer)];
            if self.udp.recv((&self.socket).into(), slices, &mut metas).is_err() {
                continue;
            }
            let [RecvMeta { addr, len, stride, dst_ip, .. }] = metas;
            let inboxes = self.inboxes.lock();
            if let Some(inbox) = dst_ip.and_then(|ip| inboxes.get(&ip)) {
                for packet in buffer[..len].chunks(stride.max(1)) {
                    let _lost = inbox.try_send((packet.to_vec(), addr));
                }
            }
        }
    }
}

impl PacketNetwork for SharedSocket {
    fn bind(&self, addr: SocketAddr) -> io::Result<Box<dyn PacketSocket>> {
        let (sender, inbox) = mpsc::channel(INBOX_LEN);
        self.0.inboxes.lock().insert(addr.ip(), sender);
        Ok(Box::new(AgentSocket { shared: self.clone(), addr, inbox: Mutex::new(inbox) }))
    }
}

impl PacketSocket for AgentSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn send(&self, destination: SocketAddr, contents: &[u8]) -> io::Result<()> {
        let SocketState { socket, udp, .. } = &*self.shared.0;
        let src_ip = Some(self.addr.ip());
        let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip };
        udp.try_send(socket.into(), &transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let (packet, from) =
            ready!(self.inbox.lock().poll_recv(cx)).ok_or(io::ErrorKind::NotConnected)?;
        let len = packet.len().min(buf.len());
        buf[..len].copy_from_slice(&packet[..len]);
        Poll::Ready(Ok((len, from)))
    }
}
