//! The state of the federation after a drill: stored keys, registrations, consistency between
//! servers, resource usage.

use std::{collections::BTreeMap, fs, net::SocketAddr, sync::Arc, time::Duration};

use answers::catalog::CatalogEntry;
use api::drill::{KEY_PREFIX, TEST_SERVICE};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use topology::NodeRole;

use crate::{
    drill::{
        history::{AgentEndpoint, FinalState, ProcessFindings},
        workload::DrillTargets,
    },
    http_client::HttpClient,
    poll::retry,
    processes::{LocalFederation, control::ResourceUsage, process::LOG_FILE, proxies::ProxyLayout},
};

/// Endpoints that return the complete replicated state of a server: keys, checks and services.
const STATE_PATHS: [&str; 3] =
    ["/v1/kv/?recurse&stale", "/v1/health/state/any?stale", "/v1/catalog/services?stale"];

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for reading the data of a datacenter.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the servers of a datacenter to have the same data after the last write.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Allowed memory beyond twice the initial usage. Caches and log buffers fill up to their limits.
const GROWTH_BYTES: u64 = 128 << 20;

/// Allowed open files beyond twice the initial number. New connections coexist with old ones for a
/// while.
const GROWTH_DESCRIPTORS: usize = 128;

/// Resource usage of the processes before the first fault.
#[derive(Debug, Clone, Default)]
pub struct UsageBaseline(BTreeMap<String, ResourceUsage>);

impl UsageBaseline {
    pub async fn record(federation: &LocalFederation) -> Self {
        Self(federation.usage().await)
    }

    /// Returns the processes whose usage grew too much.
    fn grown(&self, now: &BTreeMap<String, ResourceUsage>) -> Vec<String> {
        let mut grown = Vec::new();
        for (label, now) in now {
            let Some(before) = self.0.get(label) else { continue };
            if now.resident_bytes > 2 * before.resident_bytes + GROWTH_BYTES {
                let before = before.resident_bytes >> 20;
                let now = now.resident_bytes >> 20;
                grown.push(format!("{label}: memory grew from {before} to {now} MiB"));
            } else if now.descriptors > 2 * before.descriptors + GROWTH_DESCRIPTORS {
                let before = before.descriptors;
                let now = now.descriptors;
                grown.push(format!("{label}: open files grew from {before} to {now}"));
            }
        }
        grown
    }
}

/// Reads the keys and instances that the clients left behind.
pub async fn collect(http: &HttpClient, targets: &DrillTargets) -> FinalState {
    let mut final_state = FinalState::default();
    for dc in targets.datacenters() {
        let agents = targets.agents_serving(&dc);
        let path = format!("/v1/kv/{KEY_PREFIX}?recurse&consistent&dc={dc}");
        if let Some(stored) = first_answer(http, &agents, &path).await {
            final_state.stored.insert(dc.clone(), stored);
        }

        let path = format!("/v1/catalog/service/{TEST_SERVICE}?consistent&dc={dc}");
        let instances = first_answer::<CatalogEntry>(http, &agents, &path);
        if let Some(instances) = instances.await {
            final_state
                .registered
                .insert(dc, instances.into_iter().map(|entry| entry.id).collect());
        }
    }
    final_state
}

/// Checks the processes of a local federation: same data on all servers, no excessive resource
/// usage, no problems with certificates.
pub async fn check_processes(
    targets: &DrillTargets,
    federation: &LocalFederation,
    baseline: &UsageBaseline,
) -> ProcessFindings {
    let http = &federation.http;
    let grown = baseline.grown(&federation.usage().await);

    let mut certificate_errors = Vec::new();
    for proxy in &federation.layout.proxies {
        let errors = match proxy.admin_addr() {
            Some(admin) => failed_verifications(http, admin).await,
            None => certificate_warnings(proxy),
        };
        certificate_errors.extend(errors.iter().map(|error| format!("{}: {error}", proxy.label())));
    }

    let mut diverged = Vec::new();
    for dc in targets.datacenters() {
        let servers = targets.agents.iter().filter(|it| it.dc == dc && it.role == NodeRole::Server);
        let servers: Vec<_> = servers.cloned().collect();
        diverged.extend(diverged_servers(http, &servers).await);
    }
    ProcessFindings { diverged, crashed: Vec::new(), grown, certificate_errors }
}

/// Returns the warnings of a proxy about certificates. Clients see only a closed connection, and the
/// metrics of a proxy are lost when it is killed.
fn certificate_warnings(proxy: &ProxyLayout) -> Vec<String> {
    match fs::read(proxy.dir.join(LOG_FILE)) {
        Ok(log) => {
            let log = String::from_utf8_lossy(&log);
            log.lines().filter(|line| is_certificate_error(line)).map(str::to_owned).collect()
        }
        Err(error) => vec![format!("cannot read its log: {error}")],
    }
}

/// Returns Envoy's counters of rejected certificates that are not 0. It does not log them.
async fn failed_verifications(http: &HttpClient, admin: SocketAddr) -> Vec<String> {
    // A listener counts denied sources as `fail_verify_san`.
    let path = "/stats?usedonly&filter=ssl.fail_verify_error%7C%5Ecluster.*ssl.fail_verify";
    let answer = http.get(admin, path, CONVERGENCE_TIMEOUT).await;
    match answer.map_err(String::from).and_then(|answer| answer.ok()) {
        Ok(answer) => String::from_utf8_lossy(&answer.body).lines().map(str::to_owned).collect(),
        Err(error) => vec![format!("cannot read its statistics: {error}")],
    }
}

/// Whether a log line of a proxy reports a handshake that failed because of a certificate.
pub fn is_certificate_error(line: &str) -> bool {
    line.contains(" WARN ") && line.contains("invalid certificate")
}

/// Returns the first response of any agent; an empty list for status 404, and `None` if no agent responds in time.
async fn first_answer<T: DeserializeOwned>(
    http: &HttpClient,
    agents: &[Arc<AgentEndpoint>],
    path: &str,
) -> Option<Vec<T>> {
    let deadline = Instant::now() + READ_TIMEOUT;
    while Instant::now() < deadline {
        for agent in agents {
            let Ok(answer) = http.get(agent.http, path, ANSWER_TIMEOUT).await else { continue };
            if answer.status.as_u16() == 404 {
                return Some(Vec::new());
            }
            if answer.status.is_success() {
                return answer.json();
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
    None
}

/// Compares the data of a datacenter's servers until it is identical or the time is over. Returns
/// the servers that differ from the first one, and where.
async fn diverged_servers(http: &HttpClient, servers: &[Arc<AgentEndpoint>]) -> Vec<String> {
    let compare = async || {
        let mut diverged = Vec::new();
        for path in STATE_PATHS {
            let mut bodies = Vec::new();
            for server in servers {
                let answer = http.get(server.http, path, ANSWER_TIMEOUT).await;
                bodies.push(answer.ok().filter(|it| it.status.is_success()).map(|it| it.body));
            }
            for (server, body) in servers.iter().zip(&bodies) {
                if body.is_none() || *body != bodies[0] {
                    diverged.push(format!("{} in {path}", server.label));
                }
            }
        }
        if diverged.is_empty() { Ok(()) } else { Err(diverged) }
    };
    retry(CONVERGENCE_TIMEOUT, RETRY_INTERVAL, compare).await.err().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(mib: u64, descriptors: usize) -> BTreeMap<String, ResourceUsage> {
        [("server-1.dc1".to_owned(), ResourceUsage { resident_bytes: mib << 20, descriptors })]
            .into()
    }

    #[test]
    fn excessive_growth_is_reported() {
        let baseline = UsageBaseline(usage(40, 50));
        assert!(baseline.grown(&usage(200, 200)).is_empty());
        assert_eq!(
            baseline.grown(&usage(300, 50)),
            ["server-1.dc1: memory grew from 40 to 300 MiB"]
        );
        assert_eq!(
            baseline.grown(&usage(40, 300)),
            ["server-1.dc1: open files grew from 50 to 300"]
        );
        assert!(
            UsageBaseline::default().grown(&usage(900, 50)).is_empty(),
            "no baseline after a restart"
        );
    }
}
