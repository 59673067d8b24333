//! The state of the federation after a drill: stored keys, registrations, consistency between
//! servers, resource usage.

use std::{collections::BTreeMap, fs, net::SocketAddr, time::Duration};

use topology::NodeRole;

use crate::{
    drill::{
        history::{FinalState, ProcessFindings},
        observe,
        workload::DrillTargets,
    },
    http_client::HttpClient,
    processes::{LocalFederation, control::ResourceUsage, process::LOG_FILE, proxies::ProxyLayout},
};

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
        if let Some(stored) = observe::stored_keys(http, &agents, &dc, READ_TIMEOUT).await {
            final_state.stored.insert(dc.clone(), stored);
        }
        if let Some(registered) =
            observe::registered_instances(http, &agents, &dc, READ_TIMEOUT).await
        {
            final_state.registered.insert(dc, registered);
        }
    }
    final_state
}

/// Checks the processes of a local federation: same data on all servers, no excessive resource
/// usage, no problems with certificates.
pub async fn check_processes(
    http: &HttpClient,
    targets: &DrillTargets,
    federation: &LocalFederation,
    baseline: &UsageBaseline,
) -> ProcessFindings {
    let mut processes = ProcessFindings {
        grown: baseline.grown(&federation.usage().await),
        ..ProcessFindings::default()
    };
    for proxy in &federation.layout().proxies {
        let errors = match proxy.admin_addr() {
            Some(admin) => failed_verifications(http, admin).await,
            None => certificate_errors(proxy),
        };
        processes
            .certificate_errors
            .extend(errors.iter().map(|it| format!("{}: {it}", proxy.label())));
    }
    for dc in targets.datacenters() {
        let servers = targets.agents.iter().filter(|it| it.dc == dc && it.role == NodeRole::Server);
        let servers: Vec<_> = servers.cloned().collect();
        processes
            .diverged
            .extend(observe::diverged_servers(http, &servers, CONVERGENCE_TIMEOUT).await);
    }
    processes
}

/// Returns the warnings of a proxy about certificates. Clients see only a closed connection, and the
/// metrics of a proxy are lost when it is killed.
fn certificate_errors(proxy: &ProxyLayout) -> Vec<String> {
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
    match answer.map_err(|error| error.to_string()).and_then(|answer| answer.ok()) {
        Ok(answer) => String::from_utf8_lossy(&answer.body).lines().map(str::to_owned).collect(),
        Err(error) => vec![format!("cannot read its statistics: {error}")],
    }
}

/// Whether a log line of a proxy reports a handshake that failed because of a certificate.
pub fn is_certificate_error(line: &str) -> bool {
    line.contains(" WARN ") && line.contains("invalid certificate")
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
