//! Opens sockets, and limits the connections of an interface, per client and in total.

pub mod address;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::Arc,
};

use metrics::Gauge;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};

/// Connections that the kernel queues until they are accepted.
pub(crate) const BACKLOG: u32 = 1024;

/// Starts to listen on a TCP address.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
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

pub(crate) struct ConnectionLimiter {
    open: Mutex<OpenConnections>,
    total_max: usize,
    /// Shows the number of open connections.
    gauge: Gauge,
}

#[derive(Default)]
struct OpenConnections {
    total: usize,
    by_client: HashMap<ClientKey, usize>,
}

/// An open connection. Dropping it frees its place.
pub(crate) struct ConnectionPermit {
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
        Arc::new(Self { open: Mutex::default(), total_max, gauge })
    }

    /// Counts a new connection, or returns the limit that it would exceed.
    pub(crate) fn open(
        self: &Arc<Self>,
        client: ClientKey,
        per_client_max: usize,
    ) -> Result<ConnectionPermit, ExceededLimit> {
        let mut open = self.open.lock();
        let of_client = open.by_client.get(&client).copied().unwrap_or_default();
        if of_client >= per_client_max {
            return Err(ExceededLimit::Client);
        }
        if open.total >= self.total_max {
            return Err(ExceededLimit::Total);
        }
        open.total += 1;
        self.gauge.increment(1);
        open.by_client.insert(client.clone(), of_client + 1);
        Ok(ConnectionPermit { connections: self.clone(), client })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.total -= 1;
        self.connections.gauge.decrement(1);
        if let Some(of_client) = open.by_client.get_mut(&self.client) {
            *of_client -= 1;
            if *of_client == 0 {
                open.by_client.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(last: u8) -> ClientKey {
        ClientKey::Addr([10, 0, 0, last].into())
    }

    #[test]
    fn connections_are_limited_per_client_and_in_total() {
        let connections = ConnectionLimiter::new(3, Gauge::noop());
        let open = |last| connections.open(client(last), 2);
        let first = open(1).unwrap();
        let _second = open(1).unwrap();
        assert_eq!(open(1).err(), Some(ExceededLimit::Client));
        let _third = open(2).unwrap();
        assert_eq!(open(3).err(), Some(ExceededLimit::Total));
        drop(first);
        let _fourth = open(3).unwrap();
        assert_eq!(open(1).err(), Some(ExceededLimit::Total));
    }

    #[test]
    fn clients_without_connections_are_forgotten() {
        let connections = ConnectionLimiter::new(1, Gauge::noop());
        drop(connections.open(client(1), 1).unwrap());
        assert!(connections.open.lock().by_client.is_empty());
    }
}
