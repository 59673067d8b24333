//! Connects to the target of a check, at any address of its host name.
//!
//! Addresses are tried in order. The next attempt starts as soon as the previous one has failed, or
//! has not succeeded within a moment (RFC 8305). The first connection is used. The caller sets the
//! deadline.

use std::{collections::VecDeque, fmt, io, net::SocketAddr, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{net::TcpStream, time::sleep};

use certs::resolver::HostResolver;

use crate::sockets::address::split;

/// Most addresses of a host name that are tried.
const ADDRESSES_MAX: usize = 16;

/// Time before the next address is tried in parallel (RFC 8305 section 5).
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// A host and a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckTarget {
    pub(super) host: String,
    pub(super) port: u16,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CheckConnectError {
    #[error("invalid address {0:?}: expected host:port")]
    InvalidTarget(String),
    #[error("cannot resolve {host}: {source}")]
    Resolve { host: String, source: io::Error },
    #[error("no address to connect to")]
    NoAddress,
    #[error("cannot connect to {addr}: {source}")]
    Connect { addr: SocketAddr, source: io::Error },
}

impl CheckTarget {
    /// Parses `host:port`, `1.2.3.4:port`, `[::1]:port` or `:port` (this host).
    pub(super) fn parse(text: &str) -> Result<Self, CheckConnectError> {
        let invalid_target = || CheckConnectError::InvalidTarget(text.to_owned());
        if let Some(port) = text.strip_prefix(':') {
            let port = port.parse().map_err(|_| invalid_target())?;
            return Ok(Self { host: "localhost".to_owned(), port });
        }
        match split(text, 0) {
            Some((host, port)) if port != 0 => Ok(Self { host: host.to_owned(), port }),
            _ => Err(invalid_target()),
        }
    }

    /// Resolves the host name. Returns at least one address.
    pub(super) async fn addresses(
        &self,
        resolver: &HostResolver,
    ) -> Result<Vec<SocketAddr>, CheckConnectError> {
        let mut addrs = resolver
            .resolve(&self.host, self.port)
            .await
            .map_err(|source| CheckConnectError::Resolve { host: self.host.clone(), source })?;
        addrs.truncate(ADDRESSES_MAX);
        Ok(addrs)
    }

    /// Connects to any address of the host name.
    pub(super) async fn connect(
        &self,
        resolver: &HostResolver,
    ) -> Result<TcpStream, CheckConnectError> {
        connect_any(self.addresses(resolver).await?).await
    }
}

/// Connects to any of the addresses. If all fail, returns the error of the first one.
async fn connect_any(addrs: Vec<SocketAddr>) -> Result<TcpStream, CheckConnectError> {
    let mut remaining = VecDeque::from(addrs);
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;
    loop {
        attempts.extend(remaining.pop_front().map(connect_one));
        let delay = sleep(CONNECTION_ATTEMPT_DELAY);
        tokio::select! {
            biased;
            attempted = attempts.next() => match attempted {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => {
                    failure.get_or_insert(error);
                }
                None => return Err(failure.unwrap_or(CheckConnectError::NoAddress)),
            },
            () = delay, if !remaining.is_empty() => {}
        }
    }
}

async fn connect_one(addr: SocketAddr) -> Result<TcpStream, CheckConnectError> {
    let connected = TcpStream::connect(addr).await;
    connected.map_err(|source| CheckConnectError::Connect { addr, source })
}

impl fmt::Display for CheckTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::checks::tests::net::{closed_port, full_backlog};

    #[test]
    fn targets_are_parsed() {
        for (text, host, port) in [
            ("10.0.0.1:80", "10.0.0.1", 80),
            ("[::1]:80", "::1", 80),
            ("db.example:5432", "db.example", 5432),
            (":22", "localhost", 22),
        ] {
            let target = CheckTarget::parse(text).unwrap();
            assert_eq!((target.host.as_str(), target.port), (host, port), "{text}");
        }
        assert_eq!(CheckTarget::parse("[::1]:80").unwrap().to_string(), "[::1]:80");
        for text in ["", "host", "10.0.0.1", "host:", "host:x", ":", "host:0", "::1"] {
            assert!(CheckTarget::parse(text).is_err(), "{text}");
        }
    }

    #[tokio::test]
    async fn connects_to_the_first_address_that_accepts() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (refusing, _held) = closed_port();
        let answering = listener.local_addr().unwrap();
        let (silent, _backlog) = full_backlog().await;
        let stream = connect_any(vec![refusing, silent, answering]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), answering);
    }

    #[tokio::test]
    async fn host_name_resolves_to_all_its_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = CheckTarget::parse(&format!("localhost:{port}")).unwrap();
        let resolver = HostResolver::default();
        let addrs = target.addresses(&resolver).await.unwrap();
        assert!(addrs.contains(&listener.local_addr().unwrap()), "{addrs:?}");
        target.connect(&resolver).await.unwrap();
    }

    #[tokio::test]
    async fn connection_error_names_the_address() {
        let (addr, _held) = closed_port();
        let target = CheckTarget::parse(&addr.to_string()).unwrap();
        let refused = target.connect(&HostResolver::default()).await.unwrap_err();
        let text = refused.to_string();
        assert!(text.contains(&addr.to_string()) && text.contains("refused"), "{text}");
    }
}
