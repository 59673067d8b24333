//! Opens sockets, and limits the connections of an interface, per client and in total.

pub mod address;
pub mod own_connections;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::Arc,
};

use host::connection_slots::{Confirmation, ConnectionSlot, ConnectionSlots};
use metrics::Gauge;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};

/// Connections that the kernel queues until they are accepted.
pub(crate) const BACKLOG: u32 = 1024;

/// Starts to listen on a TCP address.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Allows a restarted agent to use the port while old connections are closing.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Opens a UDP socket that exchanges datagrams with one address. Only connected sockets receive the
/// error of a closed port.
pub(crate) async fn connect_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match addr {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(addr).await?;
    Ok(socket)
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum ClientKey {
    /// The IP address of the client.
    Addr(IpAddr),
    /// The path of the socket file. Its clients have no address.
    Socket(Arc<Path>),
}

/// Adds a limit for each client to [`ConnectionSlots`].
pub(crate) struct ConnectionLimiter {
    slots: ConnectionSlots,
    /// The number of connections of each client that has any.
    by_client: Mutex<HashMap<ClientKey, usize>>,
    /// Shows the number of open connections.
    gauge: Gauge,
}

/// An open connection. Dropping it frees its place.
pub(crate) struct ConnectionPermit {
    slot: ConnectionSlot,
    _counted: CountedConnection,
}

/// Counts towards the limit of a client until it is dropped.
struct CountedConnection {
    connections: Arc<ConnectionLimiter>,
    client: ClientKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExceededLimit {
    Client,
    Total,
}

impl ConnectionLimiter {
    pub(crate) fn new(total_max: usize, gauge: Gauge) -> Arc<Self> {
        Arc::new(Self {
            slots: ConnectionSlots::new(total_max),
            by_client: Mutex::default(),
            gauge,
        })
    }

    /// Admits a new connection, if necessary in place of an unconfirmed one, or returns the limit that it
    /// would exceed.
    pub(crate) async fn open(
        self: &Arc<Self>,
        client: ClientKey,
        per_client_max: usize,
    ) -> Result<ConnectionPermit, ExceededLimit> {
        let counted = self.count(client, per_client_max).ok_or(ExceededLimit::Client)?;
        let slot = self.slots.take().await.ok_or(ExceededLimit::Total)?;
        Ok(ConnectionPermit { slot, _counted: counted })
    }

    fn count(self: &Arc<Self>, client: ClientKey, max: usize) -> Option<CountedConnection> {
        let mut by_client = self.by_client.lock();
        let open = by_client.get(&client).copied().unwrap_or_default();
        if open >= max {
            return None;
        }
        by_client.insert(client.clone(), open + 1);
        self.gauge.increment(1);
        Some(CountedConnection { connections: self.clone(), client })
    }
}

impl ConnectionPermit {
    pub(crate) fn confirmation(&self) -> Confirmation {
        self.slot.confirmation()
    }

    /// Serves the connection until it ends or is displaced.
    pub(crate) async fn run(self, connection: impl Future<Output = ()>) {
        self.slot.run(connection).await;
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut by_client = self.connections.by_client.lock();
        self.connections.gauge.decrement(1);
        if let Some(open) = by_client.get_mut(&self.client) {
            *open -= 1;
            if *open == 0 {
                by_client.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn client(last: u8) -> ClientKey {
        ClientKey::Addr([10, 0, 0, last].into())
    }

    #[tokio::test]
    async fn connections_are_limited_per_client_and_in_total() {
        let connections = ConnectionLimiter::new(3, Gauge::noop());
        let open = async |last: u8| {
            let opened = connections.open(client(last), 2).await;
            opened.inspect(|permit| permit.confirmation().confirm())
        };
        let first = open(1).await.unwrap();
        let _second = open(1).await.unwrap();
        assert_eq!(open(1).await.err(), Some(ExceededLimit::Client));
        let _third = open(2).await.unwrap();
        assert_eq!(open(3).await.err(), Some(ExceededLimit::Total));
        drop(first);
        let _fourth = open(3).await.unwrap();
        assert_eq!(open(1).await.err(), Some(ExceededLimit::Total));
    }

    #[tokio::test]
    async fn silent_connections_lock_nobody_out() {
        let connections = ConnectionLimiter::new(10, Gauge::noop());
        for last in 0..20 {
            let permit = connections.open(client(last), 1).await.unwrap();
            tokio::spawn(permit.run(pending()));
        }
        let _permit = connections.open(client(99), 1).await.unwrap();
        assert_eq!(connections.by_client.lock().len(), 10);
    }

    #[tokio::test]
    async fn clients_without_connections_are_forgotten() {
        let connections = ConnectionLimiter::new(1, Gauge::noop());
        drop(connections.open(client(1), 1).await.unwrap());
        assert!(connections.by_client.lock().is_empty());
    }
}
