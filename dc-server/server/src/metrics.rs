//! Metrics of a server.

use std::{
    iter::zip,
    path::{Path, PathBuf},
    time::Duration,
};

use lan_agent::servers::server_status::{Reachability, ServerStatus};
use primitives::{
    series,
    series::{Counter, Gauge},
};
use procfs_core::{FromRead, process::Status};
use raft::{Raft, RaftRole};
use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior, interval},
};
use topology::MemberProfile;
use tracing::debug;

/// Sampling interval for values without change notifications.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

series! {
    /// Requests by the route that was chosen for them.
    pub struct RouteMetrics {
        /// Requests forwarded to another datacenter.
        datacenter: Counter = "causeway.dispatch.datacenter",
        /// Requests for another datacenter that were answered from this server's mirror of it.
        mirror: Counter = "causeway.dispatch.mirror",
        /// Requests forwarded to the leader of the datacenter.
        leader: Counter = "causeway.dispatch.leader",
        /// Requests forwarded to the leader of the datacenter through another datacenter.
        detour: Counter = "causeway.dispatch.detour",
        /// Requests answered by this server as the leader.
        as_leader: Counter = "causeway.dispatch.as_leader",
        /// Requests answered from the state of this server without the leader.
        local: Counter = "causeway.dispatch.local",
        /// Attempts to answer a request while there was no leader.
        waiting: Counter = "causeway.dispatch.no_leader",
        /// Writes rejected because the sender considers this datacenter the primary, but it is not.
        not_primary: Counter = "causeway.dispatch.not_primary",
    }

    /// Encoding of answers about the catalog.
    pub struct EncodingMetrics {
        /// Answers about the catalog that were encoded.
        encoded: Counter = "causeway.lookup.encoded",
        /// Answers about the catalog that were served from the cache of encoded answers.
        cached: Counter = "causeway.lookup.cached",
    }

    /// The certificate authority of the service mesh.
    pub struct MeshMetrics {
        /// Leaf certificates that this server has signed.
        leaves: Counter = "causeway.mesh.leaves_signed",
        /// How often the leader began to fail at renewing the mesh CA, or at following the primary datacenter.
        failures: Counter = "causeway.mesh.ca.failures",
        /// When the active root of the mesh CA expires, in seconds since 1970; only set on the leader.
        root_expires: Gauge = "causeway.mesh.root.expires",
        /// When the intermediate of this datacenter expires, in seconds since 1970; only set on the leader.
        intermediate_expires: Gauge = "causeway.mesh.intermediate.expires",
    }

    /// Replication of configuration entries from the primary datacenter.
    pub struct ConfigReplicationMetrics {
        /// Raft commands written to replicate configuration entries from the primary datacenter.
        commands: Counter = "causeway.config_entries.replicated",
        /// Changes of configuration entries that the primary datacenter had lost and this one restored.
        recovered: Counter = "causeway.config_entries.recovered",
        /// Failed attempts to replicate configuration entries.
        failures: Counter = "causeway.config_entries.failures",
        /// 1 while the replication of configuration entries fails, 0 otherwise; only set on the leader.
        failing: Gauge = "causeway.config_entries.failing",
        /// Seconds since the last successful replication of configuration entries, while it fails; only set on the leader.
        lag: Gauge = "causeway.config_entries.lag.seconds",
    }

    /// Replication of tokens, policies and roles from the primary datacenter.
    pub struct AclReplicationMetrics {
        /// Raft commands written to replicate tokens, policies and roles from the primary datacenter.
        commands: Counter = "causeway.acl.replicated",
        /// Changes of tokens, policies and roles that the primary datacenter had lost and this one restored.
        recovered: Counter = "causeway.acl.recovered",
        /// Failed attempts to replicate tokens, policies and roles.
        failures: Counter = "causeway.acl.failures",
        /// 1 while the replication of tokens, policies and roles fails, 0 otherwise; only set on the leader.
        failing: Gauge = "causeway.acl.failing",
        /// Seconds since the last successful replication of tokens, policies and roles, while it fails; only set on the leader.
        lag: Gauge = "causeway.acl.lag.seconds",
    }

    /// Sessions, which hold locks.
    pub struct SessionMetrics {
        /// Number of sessions in the datacenter.
        active: Gauge = "causeway.sessions.active",
        /// Sessions that this leader has ended because their TTL had expired.
        expired: Counter = "causeway.sessions.expired",
        /// Renewals of sessions that this leader has answered.
        renewed: Counter = "causeway.sessions.renewed",
    }

    /// State of Raft.
    pub struct RaftMetrics {
        /// 1 while this server is the leader, 0 otherwise.
        leads: Gauge = "causeway.raft.is_leader",
        /// Current Raft term.
        term: Gauge = "causeway.raft.term",
        /// Index of the last log entry.
        last_index: Gauge = "causeway.raft.last_index",
        /// Index of the last committed log entry.
        commit_index: Gauge = "causeway.raft.commit_index",
        /// Index of the last log entry applied to the state.
        applied_index: Gauge = "causeway.raft.applied_index",
        /// Index of the last log entry in the latest snapshot.
        snapshot_index: Gauge = "causeway.raft.snapshot_index",
        /// Seconds since the last contact with the leader; 0 on the leader.
        last_contact: Gauge = "causeway.raft.last_contact.seconds",
        /// 1 if the Raft log can't be written any more, 0 otherwise.
        broken: Gauge = "causeway.raft.log_failed",
        /// Number of voting servers.
        voters: Gauge = "causeway.raft.voters",
        /// Number of voting servers that do not respond to this leader; 0 on other servers.
        voters_silent: Gauge = "causeway.raft.voters_unresponsive",
        /// 1 if a site has half of the voters or more, or only some voters have a site; 0 otherwise.
        site_rule_violated: Gauge = "causeway.raft.site_rule_violated",
    }

    /// Drained datacenters.
    pub struct DrainMetrics {
        /// Percentage of the lookups of a datacenter that others answer because it is drained.
        share: Gauge by dc = "causeway.federation.drained_percent",
    }

    /// Whether datacenters can be lost.
    pub struct ReadinessMetrics {
        /// 1 if the server's datacenter could be lost now, 0 if not, -1 if that is unknown. Only the leader knows.
        ready: Gauge by dc = "causeway.federation.ready",
    }

    /// Service failover.
    pub struct FailoverMetrics {
        /// Services whose lookups have failed over, completely or in part. Deployments do not count.
        services: Gauge = "causeway.failover.services",
        /// The highest percentage of the lookups of one service that has moved for a reason. Only the leader knows.
        moved: Gauge by reason = "causeway.failover.moved_percent",
        /// Services whose answers contain instances with failing checks, because of failover.max_failing.
        limited: Gauge = "causeway.failover.limited",
    }

    /// What callers experience. Only the leader knows.
    pub struct SignalMetrics {
        /// Services whose instances in a datacenter fail the path checks of this one.
        failed_paths: Gauge by dc = "causeway.failover.failed_paths",
        /// Reported requests per second to the instances of a service in a datacenter, over 30 seconds.
        requests: Gauge by service, dc = "causeway.failover.requests_per_second",
        /// The percentage of these requests that have failed.
        errors: Gauge by service, dc = "causeway.failover.error_percent",
        /// The mean time until their responses in seconds; 0 if it is not reported.
        latency: Gauge by service, dc = "causeway.failover.latency_seconds",
    }

    /// File system of the data directory.
    pub struct DiskMetrics {
        /// Bytes available to the agent in the file system of its data directory.
        free: Gauge = "causeway.disk.free.bytes",
        /// Size of the file system of the data directory in bytes.
        size: Gauge = "causeway.disk.size.bytes",
    }

    /// The agent, its memory and its servers.
    struct AgentMetrics {
        /// Always 1; the labels describe the agent.
        info: Gauge by datacenter, node, role, version = "causeway.agent.info",
        /// 1 for the current state of the agent's servers: reachable with a leader (connected), without a leader (leaderless), or unreachable (disconnected).
        server_status: Gauge by status = "causeway.agent.server_status",
        /// Main memory that the agent uses in bytes (resident set size).
        resident: Gauge = "causeway.memory.resident.bytes",
    }
}

/// Metrics of any replicated table.
pub struct ReplicationMetrics {
    pub commands: Counter,
    pub recovered: Counter,
    pub failures: Counter,
    pub failing: Gauge,
    pub lag: Gauge,
}

impl From<ConfigReplicationMetrics> for ReplicationMetrics {
    fn from(metrics: ConfigReplicationMetrics) -> Self {
        let ConfigReplicationMetrics { commands, recovered, failures, failing, lag } = metrics;
        Self { commands, recovered, failures, failing, lag }
    }
}

impl From<AclReplicationMetrics> for ReplicationMetrics {
    fn from(metrics: AclReplicationMetrics) -> Self {
        let AclReplicationMetrics { commands, recovered, failures, failing, lag } = metrics;
        Self { commands, recovered, failures, failing, lag }
    }
}

impl RaftMetrics {
    fn update(&self, raft: &Raft, violates_site_rule: bool) {
        // Indexes stay far below 2^53, up to which floats are exact.
        let number = |number: u64| number as f64;
        let status = raft.status();
        self.leads.set(bool_value(raft.is_leader()));
        self.term.set(number(status.term));
        self.last_index.set(number(status.last_index));
        self.commit_index.set(number(status.commit_index));
        self.applied_index.set(number(status.applied_index));
        self.snapshot_index.set(number(status.snapshot_index));
        self.last_contact.set(status.last_contact.as_secs_f64());
        self.broken.set(bool_value(status.failure.is_some()));
        let votes = usize::from(status.role != RaftRole::Learner);
        self.voters.set((status.peers + votes) as f64);
        self.voters_silent.set(status.unresponsive as f64);
        self.site_rule_violated.set(bool_value(violates_site_rule));
    }

    /// Updates the metrics until it is dropped.
    pub async fn run(self, raft: Raft, site_violation: fn(&Raft) -> Option<String>) {
        let mut tick = sample_ticks();
        loop {
            tick.tick().await;
            self.update(&raft, site_violation(&raft).is_some());
        }
    }
}

impl DiskMetrics {
    fn update(&self, data_dir: &Path) {
        match rustix::fs::statvfs(data_dir) {
            Ok(stat) => {
                self.free.set(stat.f_bavail.saturating_mul(stat.f_frsize) as f64);
                self.size.set(stat.f_blocks.saturating_mul(stat.f_frsize) as f64);
            }
            Err(error) => {
                debug!(dir = %data_dir.display(), %error, "could not read the free space of the data directory")
            }
        }
    }
}

impl AgentMetrics {
    /// Has no effect on systems without `/proc`.
    fn update_memory(&self) {
        if let Some(kib) =
            Status::from_file("/proc/self/status").ok().and_then(|status| status.vmrss)
        {
            self.resident.set((kib * 1024) as f64);
        }
    }
}

/// Updates the metrics about the agent, its connection to servers, its memory and its disk until it
/// is dropped.
pub async fn run_node_metrics(
    me: MemberProfile,
    mut server_status: watch::Receiver<ServerStatus>,
    data_dir: Option<PathBuf>,
) {
    let metrics = AgentMetrics::resolve();
    let role = me.role.to_string();
    metrics.info.with([me.dc.as_str(), me.name.as_str(), &role, &me.version]).set(1.0);
    let disk = data_dir.map(|dir| (DiskMetrics::resolve(), dir));
    let mut tick = sample_ticks();
    loop {
        let now = server_status.borrow_and_update().reachability.as_str();
        for (status, name) in zip(["connected", "leaderless", "disconnected"], Reachability::NAMES)
        {
            metrics.server_status.with([status]).set(bool_value(name == now));
        }
        tokio::select! {
            Ok(()) = server_status.changed() => {}
            _ = tick.tick() => {
                metrics.update_memory();
                disk.iter().for_each(|(disk, dir)| disk.update(dir));
            }
        }
    }
}

fn sample_ticks() -> Interval {
    let mut tick = interval(SAMPLE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

fn bool_value(value: bool) -> f64 {
    f64::from(u8::from(value))
}
