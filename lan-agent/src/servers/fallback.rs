//! Lets client agents read from servers of other datacenters that mirror their own, if no local
//! server is reachable.
//!
//! The local servers provide the list of these fallback servers while they are reachable. The agent
//! keeps it in memory and in a file, so that it is available after a restart. When disconnected, it
//! connects to the fallback servers and sends them stale reads. When a local server is reachable
//! again, it closes these connections.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use api::rpc::{Answer, Consistency, Operation, RecordRead, RpcError, RpcRequest, wire};
use arc_swap::ArcSwap;
use host::files::saved_file::SavedFile;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use topology::{Datacenter, NodeName};
use tracing::{debug, info};
use transport::{GatewayRoutes, HeartbeatRate, LinkEndpoint, LinkRequest, LinkTarget, RequestKind};
use uuid::Uuid;

use super::{
    rpc_client::RpcClient,
    server_status::{REPORTED_AFTER, ServerStatus},
};
use crate::pool::LanPool;

/// Link request kind: an [`RpcRequest`] from an agent of another datacenter.
pub const FALLBACK_REQUEST: RequestKind = RequestKind(9);

/// Maximum length of the list.
pub const FALLBACK_SERVERS_MAX: usize = 8;

/// Interval for updating the list, unless the datacenter is large.
const UPDATE_INTERVAL: Duration = Duration::from_secs(60);

/// Delay before the first update, and after a failed one.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum file size.
const FILE_LEN_MAX: u64 = 16 * 1024;

/// A server of another datacenter that mirrors this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackServer {
    pub dc: Datacenter,
    pub name: NodeName,
    /// WAN address.
    pub addr: SocketAddr,
    /// Gateways to the server; empty if it is reached directly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<SocketAddr>,
}

/// The fallback servers of a client agent. Clones share the list.
#[derive(Clone)]
pub struct FallbackServers {
    dc: Datacenter,
    endpoint: LinkEndpoint,
    servers: Arc<ArcSwap<Vec<FallbackServer>>>,
    file: SavedFile,
}

impl FallbackServer {
    fn target(&self) -> LinkTarget {
        LinkTarget::server(&self.dc, &self.name, self.addr)
    }
}

/// Encodes the list in the format of the answer and the file.
pub fn encode(servers: &[FallbackServer]) -> Vec<u8> {
    serde_json::to_vec(servers).expect("encoding to memory cannot fail")
}

fn list_request() -> RpcRequest {
    RpcRequest {
        consistency: Consistency::Stale,
        ..RpcRequest::new(Operation::FallbackServers, Uuid::nil(), Instant::now() + LIST_TIMEOUT)
    }
}

fn decode(bytes: &[u8]) -> Result<Vec<FallbackServer>, serde_json::Error> {
    let mut servers: Vec<FallbackServer> = serde_json::from_slice(bytes)?;
    servers.truncate(FALLBACK_SERVERS_MAX);
    Ok(servers)
}

impl FallbackServers {
    /// Loads the list from the file, if there is one. `endpoint` must use the WAN profile.
    pub fn open(dc: Datacenter, endpoint: LinkEndpoint, path: Option<PathBuf>) -> Self {
        let file = SavedFile::new(path, "the list of fallback servers", FILE_LEN_MAX);
        let known = Arc::new(ArcSwap::from_pointee(file.load()));
        Self { dc, endpoint, servers: known, file }
    }

    pub(super) fn exist(&self) -> bool {
        !self.servers.load().is_empty()
    }

    /// Forgets the servers, which belong to another installation.
    pub(crate) async fn clear(&self) {
        self.servers.store(Arc::default());
        // A failure is logged.
        let _ = self.file.save_bytes(None).await;
    }

    /// Returns whether fallback servers can answer a request: only stale reads, and leaf certificates.
    pub fn can_answer(request: &RpcRequest) -> bool {
        request.consistency == Consistency::Stale
            && matches!(
                request.operation,
                Operation::Lookup(_)
                    | Operation::Read(RecordRead::KvGet { .. })
                    | Operation::Read(RecordRead::KvList { .. })
                    | Operation::Read(RecordRead::KvKeys { .. })
                    | Operation::SignLeaf(_)
            )
    }

    /// Sends a request to a connected fallback server; `None` if none answers.
    pub async fn call(&self, request: &RpcRequest) -> Option<Answer> {
        let known = self.servers.load_full();
        let paths = self.endpoint.paths();
        let is_up = |server: &&FallbackServer| {
            paths.iter().any(|path| path.addr == server.addr && path.is_up())
        };
        for server in known.iter().filter(is_up) {
            let now = Instant::now();
            let dc = match request.operation {
                // The fallback server signs with its own intermediate.
                Operation::SignLeaf(_) => None,
                _ => Some(request.dc.clone().unwrap_or_else(|| self.dc.clone())),
            };
            // The fallback server would take the local cluster for an earlier one of its own datacenter.
            let remote = RpcRequest { dc, known_cluster: None, ..request.clone() };
            let body = wire::encode_request(&remote, now);
            let link_request =
                LinkRequest { kind: FALLBACK_REQUEST, deadline: request.deadline, body };
            // Without heartbeats, a server that has failed would hold the request until its deadline.
            self.endpoint.monitor(&server.target(), HeartbeatRate::Normal);
            let answered = match self.endpoint.call(&server.target(), link_request).await {
                Ok(reply) => wire::decode_reply(reply.body).map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            match answered {
                Ok(answer) => return Some(answer),
                Err(error) => {
                    let FallbackServer { name, dc, .. } = server;
                    debug!(server = %name, %dc, error, "fallback server did not answer");
                }
            }
        }
        None
    }

    /// Updates the list regularly, and connects to the fallback servers while disconnected from the
    /// local ones. Returns when `rpc_client` is dropped.
    pub async fn run(self, rpc_client: impl RpcClient, pool: LanPool) {
        let mut status = rpc_client.server_status();
        let mut connected: Vec<FallbackServer> = Vec::new();
        let mut interval = RETRY_INTERVAL;
        // Every agent starts disconnected: try the local servers first.
        let is_connected = |status: &ServerStatus| status.disconnect_reason().is_none();
        drop(timeout(REPORTED_AFTER, status.wait_for(is_connected)).await);
        loop {
            let disconnected = status.borrow_and_update().disconnect_reason().is_some();
            let wanted = if disconnected { Vec::clone(&self.servers.load()) } else { Vec::new() };
            self.update_connections(&mut connected, wanted);
            match timeout(interval, status.changed()).await {
                Ok(Err(_)) => return,
                Ok(Ok(())) => {}
                Err(_) if disconnected => {}
                Err(_) => {
                    let is_answered = self.update(rpc_client.call(list_request()).await);
                    let least = match (is_answered, self.servers.load().is_empty()) {
                        (false, _) => RETRY_INTERVAL,
                        // A new federation has its first mirrors within seconds.
                        (true, true) => (interval + RETRY_INTERVAL).min(UPDATE_INTERVAL),
                        (true, false) => UPDATE_INTERVAL,
                    };
                    interval = pool.poll_interval(least);
                }
            }
        }
    }

    fn update_connections(&self, connected: &mut Vec<FallbackServer>, wanted: Vec<FallbackServer>) {
        let mut routes = GatewayRoutes::default();
        for server in wanted.iter().filter(|it| !it.gateways.is_empty()) {
            routes.add_gateways(server.addr, server.gateways.as_slice());
        }
        self.endpoint.set_routes(routes);
        for server in wanted.iter().filter(|it| !connected.contains(it)) {
            info!(
                dc = %server.dc,
                server = %server.name,
                "no local server reachable; connecting to a fallback server in another datacenter"
            );
            self.endpoint.connect(&server.target());
        }
        for server in connected.iter().filter(|it| !wanted.contains(it)) {
            self.endpoint.disconnect(&server.target());
        }
        *connected = wanted;
    }

    /// Applies a new list. Returns whether the local servers answered.
    fn update(&self, answered: Result<Answer, RpcError>) -> bool {
        let list = answered.map_err(|error| error.to_string());
        let list = list.and_then(|it| decode(&it.body).map_err(|error| error.to_string()));
        let list = match list {
            Ok(list) => list,
            Err(error) => {
                debug!(error, "could not update the list of fallback servers");
                return false;
            }
        };
        // An empty list may be transient: keep the previous one.
        if list.is_empty() || list == **self.servers.load() {
            return true;
        }
        // A failure is logged. It only matters if the agent restarts while its servers are away.
        let _ = self.file.save_blocking(&list);
        self.servers.store(Arc::new(list));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_round_trips_and_is_limited() {
        let server = FallbackServer {
            dc: "dc2".parse().unwrap(),
            name: "s1".parse().unwrap(),
            addr: "10.0.0.1:8302".parse().unwrap(),
            gateways: vec!["10.0.0.2:8302".parse().unwrap()],
        };
        let many = vec![server; FALLBACK_SERVERS_MAX + 1];
        assert_eq!(decode(&encode(&many)).unwrap(), many[1..]);
        assert!(decode(b"nonsense").is_err());
    }
}
