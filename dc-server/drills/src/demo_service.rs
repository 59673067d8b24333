//! A small HTTP service that returns its identity. Used as the instances of a plan's services.
//!
//! ```text
//! GET /          {"Datacenter":"dc1","Service":"web","Instance":"web-1"}
//! GET /health    ok
//! ```
//!
//! It has no dependencies, so a response proves that this instance is alive. In drills, it can fail requests while its
//! health check passes ([`faults`]).

pub mod faults;

use std::{convert::Infallible, future::Future, io, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use host::connection_activity::ConnectionActivity;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use topology::Datacenter;
use tracing::{debug, warn};

use self::faults::{FAULTS_PATH, ServiceFaults};

/// Maximum number of connections; further ones wait. More than the clients and checks of a drill
/// need.
const CONNECTIONS_MAX: usize = 1024;

/// Timeout between requests of a connection.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Pause after a failed accept, usually caused by missing file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceIdentity {
    pub datacenter: Datacenter,
    pub service: String,
    pub instance: String,
}

/// Longest request that changes the faults.
const CHANGE_LEN_MAX: usize = 4096;

struct DemoService {
    identity: ServiceIdentity,
    /// `None` unless a drill may inject faults.
    faults: Option<Mutex<ServiceFaults>>,
}

/// Binds the listener. Returns its address and a future that serves requests until dropped.
pub async fn bind(
    addr: SocketAddr,
    identity: ServiceIdentity,
    faults: Option<ServiceFaults>,
) -> io::Result<(SocketAddr, impl Future<Output = ()> + Send)> {
    let listener = TcpListener::bind(addr).await?;
    let service = Arc::new(DemoService { identity, faults: faults.map(Mutex::new) });
    Ok((listener.local_addr()?, serve(listener, service)))
}

async fn serve(listener: TcpListener, service: Arc<DemoService>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        // The semaphore is never closed.
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                drop(tokio::spawn(handle_connection(stream, service.clone(), permit)))
            }
            Err(error) => {
                warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn handle_connection(
    stream: TcpStream,
    service: Arc<DemoService>,
    _seat: OwnedSemaphorePermit,
) {
    let activity = ConnectionActivity::new();
    let respond = service_fn(|request: Request<Incoming>| {
        let active = activity.begin();
        let service = service.clone();
        async move {
            let response = service.respond(request).await;
            drop(active);
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), respond);
    if let Some(Err(error)) = activity.unless_idle(IDLE_MAX, connection).await {
        debug!(%error, "connection ended");
    }
}

impl DemoService {
    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let Some(faults) = self.faults.as_ref().filter(|_| ["/", FAULTS_PATH].contains(&path))
        else {
            return answer(&self.identity, &head.method, path);
        };
        let target = head.uri.path_and_query().map_or(path, |target| target.as_str());
        let (status, body) = if path == FAULTS_PATH {
            let body = Limited::new(body, CHANGE_LEN_MAX).collect().await.map(|it| it.to_bytes());
            match serde_json::from_slice(&body.unwrap_or_default()) {
                Ok(change) => {
                    faults.lock().apply(change, Instant::now());
                    (StatusCode::OK, String::new())
                }
                Err(error) => (StatusCode::BAD_REQUEST, error.to_string()),
            }
        } else if faults.lock().fails(target, Instant::now()) {
            let body = serde_json::json!({ "Datacenter": self.identity.datacenter });
            (StatusCode::INTERNAL_SERVER_ERROR, body.to_string())
        } else {
            return answer(&self.identity, &head.method, path);
        };
        let mut response = Response::new(Full::from(body));
        *response.status_mut() = status;
        response
    }
}

fn answer(identity: &ServiceIdentity, method: &Method, path: &str) -> Response<Full<Bytes>> {
    const TEXT: &str = "text/plain; charset=utf-8";
    let (status, kind, body) = match (method, path) {
        (&Method::GET | &Method::HEAD, "/") => match serde_json::to_string(identity) {
            Ok(json) => (StatusCode::OK, "application/json", json),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string()),
        },
        (&Method::GET | &Method::HEAD, "/health") => (StatusCode::OK, TEXT, "ok".to_owned()),
        (_, "/" | "/health") => {
            (StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET is allowed".to_owned())
        }
        _ => (StatusCode::NOT_FOUND, TEXT, "unknown path; available: /, /health".to_owned()),
    };
    let mut response = Response::new(Full::from(body + "\n"));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http_client::HttpClient;

    #[tokio::test]
    async fn reports_identity_and_health() {
        let identity = ServiceIdentity {
            datacenter: Datacenter::new("dc1").unwrap(),
            service: "web".to_owned(),
            instance: "web-1".to_owned(),
        };
        let (addr, serving) = bind(([127, 0, 0, 1], 0).into(), identity, None).await.unwrap();
        let serving = tokio::spawn(serving);
        let client = HttpClient::new();
        let mut responses = Vec::new();
        for path in ["/", "/health", "/unknown"] {
            let answer = client.get(addr, path, Duration::from_secs(5)).await.unwrap();
            responses.push(format!("{} {}", answer.status.as_u16(), answer.text()));
        }
        let identity = r#"200 {"Datacenter":"dc1","Service":"web","Instance":"web-1"}"#;
        assert_eq!(responses, [identity, "200 ok", "404 unknown path; available: /, /health"]);
        serving.abort();
    }
}
