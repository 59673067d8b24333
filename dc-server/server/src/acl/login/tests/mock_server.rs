//! An HTTP server on this machine that stands for an issuer or a Kubernetes API server.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    https::{AcceptorConfig, HttpsAcceptor},
    identity::Identity,
    store::{PemBundle, WallClock},
};
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{net::TcpListener, task::JoinSet};
use topology::NodeRole;

#[derive(Debug, Clone)]
pub(super) struct ReceivedRequest {
    pub(super) path: String,
    pub(super) authorization: String,
    /// Null if there was none.
    pub(super) document: Value,
}

/// Stops on drop.
pub(super) struct MockServer {
    /// Begins with `https://`.
    pub(super) url: String,
    /// The authority of its certificate.
    pub(super) authority: String,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
    _connections: JoinSet<()>,
}

impl MockServer {
    /// Answers requests with a status and a document. Status 0 stands for no answer.
    pub(super) async fn start(
        respond: impl Fn(&ReceivedRequest) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        let (acceptor, authority) = certificate();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());
        let requests: Arc<Mutex<Vec<ReceivedRequest>>> = Arc::default();
        let received = requests.clone();
        let respond = Arc::new(respond);
        let mut server = JoinSet::new();
        server.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let acceptor = acceptor.clone();
                let received = received.clone();
                let respond = respond.clone();
                connections.spawn(async move {
                    let service = service_fn(move |request| {
                        answer(request, received.clone(), respond.clone())
                    });
                    // Clients may close their connection at any time.
                    if let Ok(stream) = acceptor.accept(stream).await {
                        let builder = auto::Builder::new(TokioExecutor::new());
                        let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                    }
                });
            }
        });
        Self { url, authority, requests, _connections: server }
    }

    pub(super) fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().clone()
    }
}

async fn answer(
    request: Request<Incoming>,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
    respond: Arc<impl Fn(&ReceivedRequest) -> (u16, String)>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let header = head.headers.get("authorization");
    let request = ReceivedRequest {
        path: head.uri.path().to_owned(),
        authorization: header.map_or("", |value| value.to_str().unwrap()).to_owned(),
        document: serde_json::from_slice(&body).unwrap_or_default(),
    };
    received.lock().push(request.clone());
    let (status, body) = respond(&request);
    if status == 0 {
        std::future::pending::<()>().await;
    }
    Ok(Response::builder().status(status).body(Full::from(body)).unwrap())
}

/// Returns a certificate for `localhost`, and its authority.
fn certificate() -> (HttpsAcceptor, String) {
    let now = WallClock::System.now();
    let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now, 2).unwrap();
    let identity = Identity::new("dc1".parse().unwrap(), NodeRole::Server, None);
    let subject = CertificateSubject::new(identity).with_local_names();
    let issued = authority.issue(&subject, now, 2).unwrap();
    let pem = authority.certificate_pem().to_owned();
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: vec![pem.clone()],
    };
    (HttpsAcceptor::from_memory(bundle, AcceptorConfig::default()).unwrap(), pem)
}
