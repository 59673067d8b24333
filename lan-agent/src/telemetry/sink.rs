//! Sends metrics to statsd, statsite or DogStatsD.
//!
//! The host name is resolved and the connection opened anew for each report, so that a receiver can
//! move. While it cannot be reached, changes are collected for the first report after it returns.
//! Datagrams that are lost on the way are not repeated.

use std::{fmt, io, path::PathBuf, time::Duration};

use certs::resolver::HostResolver;
use host::metrics::{
    MetricsRegistry,
    statsd::{StatsdFormat, StatsdReporter, packets},
};
use serde::{Serialize, Serializer};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpStream, UdpSocket, UnixDatagram},
    time::{MissedTickBehavior, interval, timeout},
};
use tracing::{info, warn};

use crate::sockets::{address::split, connect_udp};

/// Time between reports. Consul aggregates metrics for the same time, and statsd expects it.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for resolving, connecting and sending.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Port of statsd, statsite and DogStatsD.
const DEFAULT_PORT: u16 = 8125;

/// Address of a receiver: `host:port` or `unix:///path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SinkAddress {
    Host { name: String, port: u16 },
    Unix(PathBuf),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SinkTransport {
    Datagram,
    Stream,
}

/// A receiver of metrics.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricsSink {
    pub address: SinkAddress,
    /// Unix sockets always receive datagrams.
    pub transport: SinkTransport,
    pub format: StatsdFormat,
}

enum SinkConnection {
    Udp(UdpSocket),
    Unix(UnixDatagram),
    Tcp(TcpStream),
}

impl SinkAddress {
    /// Parses an address. Returns `None` if it is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("unix://") {
            Some(path) => path.starts_with('/').then(|| Self::Unix(path.into())),
            None => {
                let (name, port) = split(text, DEFAULT_PORT)?;
                (port != 0).then(|| Self::Host { name: name.to_owned(), port })
            }
        }
    }
}

impl fmt::Display for SinkAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SinkAddress::Host { name, port } if name.contains(':') => write!(f, "[{name}]:{port}"),
            SinkAddress::Host { name, port } => write!(f, "{name}:{port}"),
            SinkAddress::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

impl Serialize for SinkAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl MetricsSink {
    /// Sends reports until the future is dropped.
    pub async fn run(self, registry: MetricsRegistry, resolver: HostResolver) {
        let mut reporter = StatsdReporter::new(self.format.clone());
        let mut ticks = interval(REPORT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failed = false;
        loop {
            ticks.tick().await;
            let sent =
                timeout(SEND_TIMEOUT, self.report(&mut reporter, &registry, &resolver)).await;
            let sent = sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let address = &self.address;
            match &sent {
                Ok(()) if failed => info!(%address, "metrics are sent again"),
                Err(error) if !failed => {
                    warn!(%address, %error, "could not send metrics, retrying every 10s");
                }
                Ok(()) | Err(_) => {}
            }
            failed = sent.is_err();
        }
    }

    async fn report(
        &self,
        reporter: &mut StatsdReporter,
        registry: &MetricsRegistry,
        resolver: &HostResolver,
    ) -> io::Result<()> {
        let connection = self.connect(resolver).await?;
        // Not earlier: the reporter regards everything that it returns as sent.
        let lines = reporter.next_report(registry);
        connection.send(lines).await
    }

    async fn connect(&self, resolver: &HostResolver) -> io::Result<SinkConnection> {
        let (name, port) = match &self.address {
            SinkAddress::Unix(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                return Ok(SinkConnection::Unix(socket));
            }
            SinkAddress::Host { name, port } => (name, *port),
        };
        let addresses = resolver.resolve(name, port).await?;
        if self.transport == SinkTransport::Stream {
            return Ok(SinkConnection::Tcp(TcpStream::connect(&addresses[..]).await?));
        }
        let mut result = Err(io::ErrorKind::NotFound.into());
        for address in addresses {
            result = connect_udp(address).await;
            if result.is_ok() {
                break;
            }
        }
        result.map(SinkConnection::Udp)
    }
}

impl SinkConnection {
    async fn send(self, lines: Vec<String>) -> io::Result<()> {
        match self {
            SinkConnection::Tcp(mut stream) => {
                stream.write_all(lines.concat().as_bytes()).await?;
                stream.shutdown().await
            }
            SinkConnection::Udp(socket) => {
                for packet in packets(lines) {
                    socket.send(packet.as_bytes()).await?;
                }
                // A missing receiver on this machine is reported after the packet was sent.
                socket.take_error()?.map_or(Ok(()), Err)
            }
            SinkConnection::Unix(socket) => {
                for packet in packets(lines) {
                    socket.send(packet.as_bytes()).await?;
                }
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use host::metrics::{prefix_filter::PrefixFilter, statsd::StatsdDialect};
    use tokio::{io::AsyncReadExt, net::TcpListener};
    use tokio_util::task::AbortOnDropHandle;

    use super::*;

    fn sink(address: &str, transport: SinkTransport) -> MetricsSink {
        MetricsSink {
            address: SinkAddress::parse(address).unwrap(),
            transport,
            format: StatsdFormat {
                dialect: StatsdDialect::Plain,
                prefix: "causeway".to_owned(),
                node: None,
                tags: Vec::new(),
                filter: PrefixFilter::default(),
            },
        }
    }

    /// Starts to report one counter.
    fn start(address: &str, transport: SinkTransport) -> AbortOnDropHandle<()> {
        let registry = MetricsRegistry::default();
        metrics::with_local_recorder(&registry, || metrics::counter!("causeway.a").increment(7));
        let sink = sink(address, transport);
        AbortOnDropHandle::new(tokio::spawn(sink.run(registry, HostResolver::default())))
    }

    #[tokio::test]
    async fn metrics_arrive_over_every_transport() {
        let mut buffer = [0; 100];
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = udp.local_addr().unwrap().to_string();
        let _sink = start(&address, SinkTransport::Datagram);
        let len = udp.recv(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..len], b"causeway.a:7|c\n");

        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("localhost:{}", tcp.local_addr().unwrap().port());
        let _sink = start(&address, SinkTransport::Stream);
        let mut text = String::new();
        tcp.accept().await.unwrap().0.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "causeway.a:7|c\n");

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dsd.socket");
        let unix = UnixDatagram::bind(&path).unwrap();
        let _sink = start(&format!("unix://{}", path.display()), SinkTransport::Datagram);
        let len = unix.recv(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..len], b"causeway.a:7|c\n");
    }

    #[tokio::test]
    async fn missing_udp_receiver_is_noticed() {
        let receiver = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let sink = sink(&receiver.local_addr().unwrap().to_string(), SinkTransport::Datagram);
        drop(receiver);
        // A busy machine may report the error only after the next packet.
        let error = loop {
            let connection = sink.connect(&HostResolver::default()).await.unwrap();
            if let Err(error) = connection.send(vec!["a:1|c\n".to_owned()]).await {
                break error;
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn addresses_have_a_default_port() {
        for (text, shown) in [
            ("statsd.example.com:9125", Some("statsd.example.com:9125")),
            ("10.0.0.1", Some("10.0.0.1:8125")),
            ("[::1]:1", Some("[::1]:1")),
            ("unix:///run/dsd.socket", Some("unix:///run/dsd.socket")),
            ("unix://dsd.socket", None),
            ("a:b", None),
            ("", None),
        ] {
            let address = SinkAddress::parse(text).map(|address| address.to_string());
            assert_eq!(address.as_deref(), shown, "{text}");
        }
    }
}
