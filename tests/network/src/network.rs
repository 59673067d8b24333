//! The sockets of all hosts, on top of their [`Links`].
//!
//! The network plays the part of the kernels: it goes on for a process that is frozen. It has no task of its own, so that
//! the runtimes of several simulated machines can share it. Each socket has a timer for its next packet.

pub(crate) mod tcp;
pub(crate) mod udp;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    task::Waker,
    time::Duration,
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use self::{tcp::TcpState, udp::UdpState};
use crate::{Clock, Link, Links};

/// Sockets that ask for a free port get one above this.
const DYNAMIC_PORT_MIN: u16 = 32_768;

/// A handle to the network. Clones share it.
#[derive(Debug, Clone)]
pub struct SimulatedNetwork {
    state: Arc<Mutex<NetworkState>>,
    clock: Clock,
}

#[derive(Debug)]
struct NetworkState {
    links: Links,
    udp: UdpState,
    tcp: TcpState,
    /// Tasks to wake when the lock is released.
    woken: Vec<Waker>,
    last_id: u64,
    last_port: u16,
}

impl SimulatedNetwork {
    /// Creates a network for the current runtime. `default` applies to all links until they are set.
    pub fn new(seed: u64, default: Link) -> Self {
        let state = NetworkState {
            links: Links::new(seed, default),
            udp: UdpState::default(),
            tcp: TcpState::default(),
            woken: Vec::new(),
            last_id: 0,
            last_port: DYNAMIC_PORT_MIN,
        };
        Self { state: Arc::new(Mutex::new(state)), clock: Clock::new(Duration::ZERO, 0) }
    }

    /// Returns a handle for another runtime, which uses its clock.
    pub fn with_clock(&self, clock: Clock) -> Self {
        Self { state: self.state.clone(), clock }
    }

    /// Locks the links, to inject faults or to read their traffic.
    pub fn links(&self) -> MappedMutexGuard<'_, Links> {
        MutexGuard::map(self.state.lock(), |state| &mut state.links)
    }

    /// Switches a host off: closes its sockets without a notice, although their owners may still hold them. Its
    /// addresses can be reused.
    pub fn remove_host(&self, host: IpAddr) {
        self.update(|state| {
            state.udp.remove_host(host);
            state.tcp.remove_host(host);
        });
    }

    /// Gives the outgoing sockets of a host new ports, like a NAT that has lost its table. Packets to the
    /// former ports are lost, and TCP connections are reset.
    pub fn change_nat_ports(&self, host: IpAddr) {
        self.update(|state| {
            for socket in state.udp.outgoing_sockets(host) {
                let outside = state.free_addr(host);
                state.udp.translate(socket, outside);
            }
            state.tcp.change_nat_ports(host);
        });
    }

    fn update<T>(&self, change: impl FnOnce(&mut NetworkState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let woken = std::mem::take(&mut state.woken);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        result
    }
}

impl NetworkState {
    /// Returns a number that distinguishes a socket from earlier and later ones with the same address.
    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn free_addr(&mut self, host: IpAddr) -> SocketAddr {
        self.last_port = self.last_port.checked_add(1).expect("fewer than 32,768 sockets");
        SocketAddr::new(host, self.last_port)
    }
}

fn address_in_use(addr: SocketAddr) -> io::Error {
    io::Error::new(io::ErrorKind::AddrInUse, format!("{addr} is already in use"))
}
