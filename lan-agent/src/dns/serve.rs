//! The sockets of the DNS interface and their limits.
//!
//! ```text
//! UDP socket, one per core (SO_REUSEPORT)
//!   `-> loop: receive; answer immediately if possible, otherwise in a new task
//! TCP listener
//!   `-> one task per connection; answers may be out of order (RFC 7766)
//! ```
//!
//! Questions for recursors ([`super::recursor`]) and other datacenters ([`super::source`]) have
//! lower limits than those here, so there is always capacity for local names.
//!
//! hickory-server reads and writes the messages of a connection, and ends idle ones. Its loops for
//! accepting connections and for UDP are not used: docs/internals/architecture.md says why.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use hickory_proto::op::{ResponseCode, SerialMessage};
use hickory_server::{
    net::{DnsStreamHandle, runtime::iocompat::AsyncIoTokioAsStd, tcp},
    server::TimeoutStream,
};
use host::connection_slots::Confirmation;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};

use super::{
    DnsBindError,
    datagrams::{DatagramBuffer, DatagramPeer, DatagramSocket},
    message::Transport,
    request::{self, DnsRequest, IncomingMessage},
    resolve::DnsResolver,
};
use crate::{
    limits,
    metrics::DnsMetrics,
    sockets::{self, ClientKey, ConnectionLimiter},
};

/// Most sockets per address. Machines with more cores need them for other work.
const SOCKETS_MAX: usize = 8;

/// Most waiting questions, separately for UDP and TCP. Each takes a few KiB and is answered within
/// seconds; further ones get SERVFAIL. Three times the limits for recursors and other datacenters.
const WAITING_MAX: usize = 16_384;

/// Most waiting questions per connection. Half of them may wait for recursors and other
/// datacenters.
const PIPELINED_MAX: usize = 256;

/// How long a connection may be idle, as in Consul. That includes a client that does not read.
const IDLE_MAX: Duration = Duration::from_secs(8);

/// Delay after a socket error, which is usually a lack of memory or file descriptors.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// Shared by all sockets.
struct DnsServer {
    resolver: Arc<DnsResolver>,
    metrics: DnsMetrics,
    /// Questions over UDP that wait for their answer.
    waiting: TaskTracker,
    /// Permits for questions over TCP, so that clients that do not read their answers do not block
    /// UDP.
    pipelined: Semaphore,
    connections: Arc<ConnectionLimiter>,
    /// Half of all connections.
    per_client_max: usize,
    stop: CancellationToken,
}

pub(super) struct DnsSockets {
    udp: Vec<DatagramSocket>,
    tcp: TcpListener,
}

impl DnsSockets {
    /// Binds the sockets; also returns their address.
    pub(super) fn bind(addr: SocketAddr) -> Result<(Self, SocketAddr), DnsBindError> {
        let failed = |source| DnsBindError { addr, source };
        // TCP first: it fails if another process uses the port, while UDP ports can be shared.
        let tcp = sockets::listen(addr).map_err(failed)?;
        let addr = tcp.local_addr().map_err(failed)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let udp = (0..cores.min(SOCKETS_MAX))
            .map(|_| DatagramSocket::bind(addr))
            .collect::<io::Result<_>>();
        Ok((Self { udp: udp.map_err(failed)?, tcp }, addr))
    }
}

pub(super) async fn run(resolver: Arc<DnsResolver>, sockets: Vec<DnsSockets>) {
    let stop = resolver.agent.stopping().clone();
    let connections_max = limits::dns_connections();
    let metrics = DnsMetrics::resolve();
    let server = Arc::new(DnsServer {
        resolver,
        waiting: TaskTracker::new(),
        pipelined: Semaphore::new(WAITING_MAX),
        connections: ConnectionLimiter::new(connections_max, metrics.connections.clone()),
        metrics,
        per_client_max: connections_max.div_ceil(2),
        stop,
    });

    let tasks = TaskTracker::new();
    for DnsSockets { udp, tcp } in sockets {
        for socket in udp {
            tasks.spawn(server.clone().serve_udp(Arc::new(socket)));
        }
        tasks.spawn(server.clone().serve_tcp(tcp));
    }
    tasks.close();
    tasks.wait().await;
}

impl DnsServer {
    async fn serve_udp(self: Arc<Self>, socket: Arc<DatagramSocket>) {
        let mut buffer = DatagramBuffer::new();
        loop {
            let received = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                received = socket.receive(&mut buffer) => received,
            };
            match received {
                Ok(()) => {
                    for (bytes, from) in buffer.datagrams() {
                        self.handle_datagram(&socket, bytes, from).await;
                    }
                }
                Err(error) => {
                    // Also reports clients that have closed their port.
                    debug!(%error, "could not receive a DNS question");
                    if error.kind() != io::ErrorKind::ConnectionRefused {
                        tokio::time::sleep(FAILURE_PAUSE).await;
                    }
                }
            }
        }
    }

    async fn handle_datagram(
        self: &Arc<Self>,
        socket: &Arc<DatagramSocket>,
        bytes: &[u8],
        from: DatagramPeer,
    ) {
        let mut request = match request::parse(bytes) {
            IncomingMessage::Question(request) => request,
            IncomingMessage::Malformed(header) => {
                self.metrics.malformed.increment(1);
                return send(socket, &header, from).await;
            }
            IncomingMessage::Ignored => return self.metrics.malformed.increment(1),
        };

        if let Some(edns) = &mut request.edns {
            edns.set_max_payload(edns.max_payload().min(from.payload_max()));
        }

        let busy = request.header_only(ResponseCode::ServFail);
        let mut answer = Box::pin(self.clone().answer(request, Transport::Udp, from.addr.ip()));
        match (&mut answer).now_or_never() {
            Some(bytes) => send(socket, &bytes, from).await,
            None if self.waiting.len() >= WAITING_MAX => {
                self.count_overload();
                send(socket, &busy, from).await;
            }
            None => {
                let socket = socket.clone();
                self.waiting.spawn(async move { send(&socket, &answer.await, from).await });
            }
        }
    }

    /// Counts a question that is rejected because too many wait.
    fn count_overload(&self) {
        api::limits::exceeded("dns_waiting");
        self.metrics.count(ResponseCode::ServFail);
    }

    /// Answers a question and updates the metrics.
    async fn answer(
        self: Arc<Self>,
        request: Box<DnsRequest>,
        transport: Transport,
        from: IpAddr,
    ) -> Vec<u8> {
        let started = Instant::now();
        let (code, bytes) = self.resolver.clone().answer(request, transport, from).await;
        self.metrics.count(code);
        self.metrics.seconds.record(started.elapsed());
        bytes
    }

    /// Accepts connections.
    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, from)) => {
                    let client = ClientKey::Addr(from.ip());
                    let Ok(permit) = self.connections.open(client, self.per_client_max).await
                    else {
                        api::limits::exceeded("dns_connections");
                        self.metrics.connections_refused.increment(1);
                        debug!(%from, "DNS connection rejected: too many connections");
                        continue;
                    };

                    let server = self.clone();
                    let confirmation = permit.confirmation();
                    tokio::spawn(permit.run(async move {
                        tokio::select! {
                            biased;
                            () = server.stop.cancelled() => {}
                            ended = server.handle_connection(stream, from, confirmation) => {
                                if let Err(error) = ended {
                                    debug!(%from, %error, "DNS connection failed");
                                }
                            }
                        }
                    }));
                }
                Err(error) => {
                    warn!(%error, "could not accept a DNS connection");
                    tokio::time::sleep(FAILURE_PAUSE).await;
                }
            }
        }
    }

    /// Answers the questions of a connection until it is closed or idle for too long.
    async fn handle_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        confirmation: Confirmation,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let stream = AsyncIoTokioAsStd(stream);
        let (stream, mut answers) =
            tcp::TcpStream::from_stream_with_buffer_size(stream, from, PIPELINED_MAX);
        // It sends the queued answers before it reads the next question.
        let mut questions = TimeoutStream::new(stream, IDLE_MAX);
        let mut send =
            |bytes| answers.send(SerialMessage::new(bytes, from)).map_err(io::Error::other);
        let mut in_progress = FuturesUnordered::new();

        loop {
            let question = tokio::select! {
                biased;
                question = questions.next(), if in_progress.len() < PIPELINED_MAX => question,
                Some(answer) = in_progress.next() => {
                    send(answer)?;
                    continue;
                }
            };
            let Some(question) = question.transpose()? else {
                // The client has sent all questions, and may still read.
                match in_progress.next().await {
                    Some(answer) => send(answer)?,
                    None => return Ok(()),
                }
                continue;
            };

            let parsed = request::parse(question.bytes());
            if !matches!(parsed, IncomingMessage::Question(_)) {
                self.metrics.malformed.increment(1);
            }
            match parsed {
                IncomingMessage::Question(request) => {
                    confirmation.confirm();
                    match self.admit_pipelined(&request, in_progress.len()) {
                        Some(permit) => {
                            let answer = self.clone().answer(request, Transport::Tcp, from.ip());
                            in_progress.push(answer.inspect(move |_| drop(permit)));
                        }
                        None => send(request.header_only(ResponseCode::ServFail).to_vec())?,
                    }
                }
                IncomingMessage::Malformed(header) => send(header.to_vec())?,
                // The client does not speak DNS.
                IncomingMessage::Ignored => return Ok(()),
            }
        }
    }

    /// Returns a permit for a question on a connection where `waiting` others wait.
    ///
    /// Questions for recursors and other datacenters leave capacity for local names.
    fn admit_pipelined(&self, request: &DnsRequest, waiting: usize) -> Option<SemaphorePermit<'_>> {
        let has_room = waiting < PIPELINED_MAX / 2 || self.resolver.is_local(&request.query);
        let permit = self.pipelined.try_acquire().ok().filter(|_| has_room);
        if permit.is_none() {
            self.count_overload();
        }
        permit
    }
}

async fn send(socket: &DatagramSocket, bytes: &[u8], to: DatagramPeer) {
    // A lost datagram is not an error: the client retries.
    if let Err(error) = socket.send(bytes, to).await {
        debug!(to = %to.addr, %error, "could not send a DNS answer");
    }
}

#[cfg(test)]
mod tests {
    use api::rpc::{Answer, RpcError, RpcRequest, SendFuture};
    use metrics::Gauge;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        sync::watch,
        time::timeout,
    };

    use super::*;
    use crate::{
        agent::fixture,
        dns::settings::DnsSettings,
        servers::{
            rpc_client::{RpcClient, ServerControl},
            server_status::ServerStatus,
        },
    };

    /// The length, a header with the ID 7, and a question for the address of `example.`.
    const QUESTION: &[u8] =
        b"\x00\x19\x00\x07\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x07example\x00\x00\x01\x00\x01";

    struct LeaderlessServers(watch::Sender<ServerStatus>);

    impl RpcClient for LeaderlessServers {
        fn call(&self, _: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
            Box::pin(std::future::ready(Err(RpcError::NoLeader)))
        }

        fn server_status(&self) -> watch::Receiver<ServerStatus> {
            self.0.subscribe()
        }

        fn is_drained(&self) -> bool {
            false
        }

        fn server(&self) -> Option<&dyn ServerControl> {
            None
        }
    }

    #[tokio::test]
    async fn silent_connections_do_not_block_questions() {
        let status = watch::Sender::new(ServerStatus::initial(Instant::now()));
        let rig = fixture::agent(Arc::new(LeaderlessServers(status)), |_| {});
        let server = Arc::new(DnsServer {
            resolver: Arc::new(DnsResolver::new(rig.agent.clone(), DnsSettings::default())),
            metrics: DnsMetrics::resolve(),
            waiting: TaskTracker::new(),
            pipelined: Semaphore::new(WAITING_MAX),
            connections: ConnectionLimiter::new(4, Gauge::noop()),
            // All connections of this test come from one address.
            per_client_max: usize::MAX,
            stop: rig.stop.clone(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(server.serve_tcp(listener));

        let mut silent = Vec::new();
        for _ in 0..8 {
            silent.push(TcpStream::connect(addr).await.unwrap());
        }
        let mut client = TcpStream::connect(addr).await.unwrap();
        client.write_all(QUESTION).await.unwrap();

        let _len = client.read_u16().await.unwrap();
        assert_eq!(client.read_u16().await.unwrap(), 7);
        let closed = timeout(IDLE_MAX / 2, silent[0].read(&mut [0])).await.unwrap();
        assert_eq!(closed.unwrap(), 0, "the oldest connection is closed");
    }
}
