//! Servers for checks, correct and faulty ones.

use std::{convert::Infallible, net::SocketAddr, path::PathBuf, sync::Arc};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm, San},
    https::{AcceptorConfig, ClientAuthMode, HttpsAcceptor},
    identity::Identity,
    store::{PemBundle, WallClock},
};
use client::exchange::IoStream;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use topology::NodeRole;

use crate::checks::CheckCredentials;

/// A port that refuses connections while the returned socket exists.
pub(in crate::checks) fn closed_port() -> (SocketAddr, Socket) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&"127.0.0.1:0".parse::<SocketAddr>().unwrap().into()).unwrap();
    (socket.local_addr().unwrap().as_socket().unwrap(), socket)
}

/// A port that does not respond: its queue of connections is full.
pub(in crate::checks) async fn full_backlog() -> (SocketAddr, impl Sized) {
    let (addr, socket) = closed_port();
    socket.listen(0).unwrap();
    let first = TcpStream::connect(addr).await.unwrap();
    (addr, (socket, first))
}

/// A server that stops on drop.
#[derive(Default)]
pub(in crate::checks) struct StubServer {
    pub(in crate::checks) addr: Option<SocketAddr>,
    _tasks: JoinSet<()>,
}

impl StubServer {
    pub(in crate::checks) fn address(&self) -> SocketAddr {
        self.addr.unwrap()
    }

    pub(in crate::checks) fn port(&self) -> u16 {
        self.address().port()
    }
}

/// Starts a server, with TLS if there is an acceptor.
pub(in crate::checks) async fn serve<F>(
    acceptor: Option<HttpsAcceptor>,
    handle: impl Fn(Box<dyn Duplex>) -> F + Send + Sync + 'static,
) -> StubServer
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = Some(listener.local_addr().unwrap());
    let handle = Arc::new(handle);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let acceptor = acceptor.clone();
            let handle = handle.clone();
            connections.spawn(async move {
                match acceptor {
                    None => handle(Box::new(stream)).await,
                    Some(acceptor) => {
                        // Clients may close the connection during the handshake.
                        if let Ok(stream) = acceptor.accept(stream).await {
                            handle(Box::new(stream)).await;
                        }
                    }
                }
            });
        }
    });
    StubServer { addr, _tasks: tasks }
}

pub(in crate::checks) trait Duplex: IoStream {}

impl<T: IoStream> Duplex for T {}

#[derive(Debug, Clone)]
pub(in crate::checks) struct ReceivedRequest {
    pub(in crate::checks) head: Arc<hyper::http::request::Parts>,
    pub(in crate::checks) body: Bytes,
}

impl ReceivedRequest {
    pub(in crate::checks) fn header(&self, name: &str) -> &str {
        self.head.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// An HTTP server that records its requests.
pub(in crate::checks) struct WebServer {
    pub(in crate::checks) server: StubServer,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl WebServer {
    /// Responds with `answer`, over HTTP/1.1 and HTTP/2.
    pub(in crate::checks) async fn start(
        acceptor: Option<HttpsAcceptor>,
        answer: impl Fn(&ReceivedRequest) -> Response<Full<Bytes>> + Send + Sync + 'static,
    ) -> Self {
        let received: Arc<Mutex<Vec<ReceivedRequest>>> = Arc::default();
        let recorded = received.clone();
        let answer = Arc::new(answer);
        let server = serve(acceptor, move |stream| {
            let recorded = recorded.clone();
            let answer = answer.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let recorded = recorded.clone();
                let answer = answer.clone();
                async move {
                    let (head, body) = request.into_parts();
                    let body = body.collect().await.unwrap().to_bytes();
                    let received = ReceivedRequest { head: Arc::new(head), body };
                    recorded.lock().push(received.clone());
                    Ok::<_, Infallible>(answer(&received))
                }
            });
            async move {
                let builder = auto::Builder::new(TokioExecutor::new());
                // Checks may close their connections at any time.
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            }
        })
        .await;
        Self { server, requests: received }
    }

    pub(in crate::checks) fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().clone()
    }

    pub(in crate::checks) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.server.address())
    }
}

/// A server that responds to the first data with these bytes and keeps the connection open.
pub(in crate::checks) async fn canned_server(
    acceptor: Option<HttpsAcceptor>,
    bytes: &'static [u8],
) -> StubServer {
    serve(acceptor, move |mut stream| async move {
        let mut piece = [0; 1024];
        if stream.read(&mut piece).await.is_ok() && stream.write_all(bytes).await.is_ok() {
            let _ = stream.flush().await;
            std::future::pending().await
        }
    })
    .await
}

/// A certificate authority, and its certificate as a file.
pub(in crate::checks) struct TestAuthority {
    home: TempDir,
    authority: Authority,
}

impl TestAuthority {
    pub(in crate::checks) fn new() -> Self {
        let now = WallClock::System.now();
        let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now, 2).unwrap();
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("ca.pem"), authority.certificate_pem()).unwrap();
        Self { home, authority }
    }

    /// Uses a certificate for `localhost`.
    pub(in crate::checks) fn acceptor(&self, callers: ClientAuthMode) -> HttpsAcceptor {
        let now = WallClock::System.now();
        let identity = Identity::new("dc1".parse().unwrap(), NodeRole::Server, None);
        let sans = vec![San::Dns("localhost".to_owned())];
        let subject = CertificateSubject { identity, domain: "consul".to_owned(), sans };
        let issued = self.authority.issue(&subject, now, 2).unwrap();
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: vec![self.authority.certificate_pem().to_owned()],
        };
        let config = AcceptorConfig { client_auth: callers, ..AcceptorConfig::default() };
        HttpsAcceptor::from_memory(bundle, config).unwrap()
    }

    /// Trusts this authority.
    pub(in crate::checks) fn credentials(&self) -> CheckCredentials {
        CheckCredentials {
            authorities: vec![self.home.path().join("ca.pem")],
            ..CheckCredentials::default()
        }
    }

    /// Trusts this authority and has a client certificate from it.
    pub(in crate::checks) fn client_credentials(&self) -> CheckCredentials {
        let now = WallClock::System.now();
        let issued = self.authority.issue_for_tool("check.dc1.consul", &[], now, 2).unwrap();
        let own: [PathBuf; 2] = ["own.pem", "own-key.pem"].map(|name| self.home.path().join(name));
        std::fs::write(&own[0], issued.certificate_pem).unwrap();
        std::fs::write(&own[1], issued.key_pem).unwrap();
        let [certificate, key] = own;
        CheckCredentials { client_certificate: Some((certificate, key)), ..self.credentials() }
    }
}
