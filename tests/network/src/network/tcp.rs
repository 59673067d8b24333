//! TCP sockets. Their segments cross the same links as datagrams; [`connection`] has the protocol.
//!
//! Both ends of a connection share its state. Whichever end is polled first handles the segments that are due, so a
//! frozen process still acknowledges them.

mod connection;

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::connection::{Connection, Side, SynResponse};
use super::{NetworkState, SimulatedNetwork, address_in_use};
use crate::clock::Timer;

/// The socket options of both ends of a connection.
#[derive(Debug, Clone, Copy)]
pub struct TcpSettings {
    /// `TCP_MAXSEG`. There is no search for the MTU of the path.
    pub segment_len_max: usize,
    /// `TCP_USER_TIMEOUT`: an open connection fails if data is not acknowledged for this long.
    pub acknowledge_timeout: Duration,
}

/// Accepts connections. Its address is free again when it is dropped.
#[derive(Debug)]
pub struct TcpListener {
    network: SimulatedNetwork,
    addr: SocketAddr,
    id: u64,
}

/// One end of a connection. Dropping it closes the connection.
#[derive(Debug)]
pub struct TcpStream {
    network: SimulatedNetwork,
    connection: u64,
    side: Side,
    timer: Timer,
}

#[derive(Debug, Default)]
pub(super) struct TcpState {
    backlogs: BTreeMap<SocketAddr, Backlog>,
    connections: BTreeMap<u64, Connection>,
}

#[derive(Debug)]
struct Backlog {
    listener: u64,
    /// Connections that were not accepted yet, with the addresses of their clients.
    connections: VecDeque<(u64, SocketAddr)>,
    acceptor: Option<Waker>,
}

impl SimulatedNetwork {
    /// Listens on a TCP port.
    pub fn listen(&self, addr: SocketAddr) -> io::Result<TcpListener> {
        self.update(|state| {
            if state.tcp.backlogs.contains_key(&addr) {
                return Err(address_in_use(addr));
            }
            let id = state.new_id();
            let backlog = Backlog { listener: id, connections: VecDeque::new(), acceptor: None };
            state.tcp.backlogs.insert(addr, backlog);
            Ok(TcpListener { network: self.clone(), addr, id })
        })
    }

    /// Opens a connection. A host that is switched on refuses it if nothing listens; otherwise this waits for ever.
    pub async fn connect(
        &self,
        from: IpAddr,
        to: SocketAddr,
        settings: TcpSettings,
    ) -> io::Result<TcpStream> {
        let id = self.update(|state| {
            let id = state.new_id();
            let from = state.free_addr(from);
            state.tcp.connections.insert(id, Connection::new(from, to, settings));
            id
        });
        let mut stream = self.stream(id, Side::Client);
        poll_fn(|cx| stream.poll_with(cx, |connection, _| connection.poll_open())).await?;
        Ok(stream)
    }

    fn stream(&self, connection: u64, side: Side) -> TcpStream {
        TcpStream { network: self.clone(), connection, side, timer: Timer::default() }
    }
}

impl TcpListener {
    /// Returns the next connection and the address of its client.
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(TcpStream, SocketAddr)> {
        let accepted = self.network.update(|state| {
            let backlog = state.tcp.backlog(self)?;
            backlog.acceptor = Some(cx.waker().clone());
            backlog.connections.pop_front()
        });
        accepted.map_or(Poll::Pending, |(id, client)| {
            Poll::Ready((self.network.stream(id, Side::Server), client))
        })
    }
}

impl Drop for TcpListener {
    fn drop(&mut self) {
        let backlog = self.network.update(|state| {
            state.tcp.backlog(self)?;
            state.tcp.backlogs.remove(&self.addr)
        });
        for (id, _) in backlog.into_iter().flat_map(|backlog| backlog.connections) {
            drop(self.network.stream(id, Side::Server));
        }
    }
}

impl TcpStream {
    /// Handles what is due, then tries an operation. If that has to wait, the task is woken by the next change.
    fn poll_with<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut operation: impl FnMut(&mut Connection, Side) -> Poll<T>,
    ) -> Poll<T> {
        let clock = self.network.clock;
        let id = self.connection;
        let side = self.side;
        loop {
            let (result, next) = self.network.update(|state| {
                state.advance(id, |time| clock.has_reached(time));
                let connection = state.tcp.connections.get_mut(&id).expect("an open connection");
                let result = operation(connection, side);
                connection.transmit(clock.now(), &mut state.links);
                state.woken.extend(connection.take_woken());
                if result.is_pending() {
                    connection.wake_on_change(cx.waker());
                }
                (result, connection.next_time())
            });
            match next {
                Some(next) if result.is_pending() => {
                    ready!(self.timer.poll_until(clock.instant_at(next), cx));
                }
                _ => return result,
            }
        }
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_with(cx, |connection, side| connection.poll_read(side, buf))
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(cx, |connection, side| connection.poll_write(side, data))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(cx, |connection, side| {
            connection.shut_down(side);
            Poll::Ready(Ok(()))
        })
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        self.network.update(|state| {
            let connections = &mut state.tcp.connections;
            let connection = connections.get_mut(&self.connection).expect("an open connection");
            connection.close(self.side);
            connection.transmit(self.network.clock.now(), &mut state.links);
            state.woken.extend(connection.take_woken());
            if connection.is_abandoned() {
                connections.remove(&self.connection);
            }
        });
    }
}

impl NetworkState {
    /// Handles the segments and timeouts of a connection that are due.
    fn advance(&mut self, id: u64, is_due: impl Fn(Duration) -> bool) {
        let Self { links, udp, tcp: TcpState { backlogs, connections }, woken, .. } = self;
        let connection = connections.get_mut(&id).expect("an open connection");
        while let Some(now) = connection.next_time().filter(|time| is_due(*time)) {
            let is_on = |host| udp.has_host(host);
            connection.step(now, links, is_on, |client, server| {
                let Some(backlog) = backlogs.get_mut(&server) else { return SynResponse::Closed };
                backlog.connections.push_back((id, client));
                woken.extend(backlog.acceptor.take());
                SynResponse::Accepted
            });
        }
    }
}

impl TcpState {
    pub(super) fn remove_host(&mut self, host: IpAddr) {
        self.backlogs.retain(|addr, _| addr.ip() != host);
        self.connections.values_mut().for_each(|connection| connection.remove_host(host));
    }

    pub(super) fn change_nat_ports(&mut self, host: IpAddr) {
        self.connections.values_mut().for_each(|connection| connection.change_nat_port(host));
    }

    /// Returns the backlog of a listener unless its host was removed.
    fn backlog(&mut self, listener: &TcpListener) -> Option<&mut Backlog> {
        self.backlogs.get_mut(&listener.addr).filter(|backlog| backlog.listener == listener.id)
    }
}
