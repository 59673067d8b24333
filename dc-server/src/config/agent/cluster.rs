//! How an agent joins and leaves its cluster, and how the servers manage it.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::{go_json, wrapped_base64};
use serde::{Serialize, Serializer};
use topology::NodeRole;

use super::addresses::{LAN_PORT, WAN_PORT};
use crate::{
    auto_join::JoinSource,
    config::{
        build::ConfigBuilder,
        keys::{
            CONSUL_INTERNAL, ConfigKey, ENTERPRISE, IGNORED_FLAG, NO_ENVOY, NOT_IMPLEMENTED,
            ValueKind::{Block, Bool, Integer, Secret, Text, TextList, Time},
            alias, ignored, used,
        },
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    alias("start_join", TextList, "retry_join").flag("join=address", "Same as -retry-join."),
    alias("start_join_wan", TextList, "retry_join_wan")
        .flag("join-wan=address", "Same as -retry-join-wan."),
    alias("retry_join_lan", TextList, "retry_join"),
    used("retry_join", TextList).templates().flag(
        "retry-join=address",
        "Address of an agent to join, \"provider=aws ...\" or \"exec=PROGRAM\". Retries until it \
         succeeds. Can be repeated.",
    ),
    used("retry_join_wan", TextList).templates().flag(
        "retry-join-wan=address",
        "Address of a server in another datacenter to join. Retries until it succeeds. Can \
         be repeated.",
    ),
    alias("retry_interval_lan", Time, "retry_interval"),
    used("retry_interval", Time)
        .default_time(RETRY_INTERVAL)
        .flag("retry-interval=duration", "Time between join attempts. The default is 30s."),
    used("retry_interval_wan", Time)
        .default_time(RETRY_INTERVAL)
        .flag("retry-interval-wan=duration", "Time between WAN join attempts. The default is 30s."),
    used("retry_max", Integer).flag(
        "retry-max=count",
        "Number of -retry-join attempts before the agent exits. The default is 0 \
         (unlimited).",
    ),
    used("retry_max_wan", Integer).flag(
        "retry-max-wan=count",
        "Number of -retry-join-wan attempts before the agent exits. The default is 0 \
         (unlimited).",
    ),
    used("encrypt", Secret)
        .flag("encrypt=key", "Encryption key of the LAN pool. Create one with keygen."),
    ignored(
        "encrypt_verify_incoming",
        Bool,
        "members with a gossip key always reject unencrypted gossip",
    ),
    ignored("encrypt_verify_outgoing", Bool, "members with a gossip key always encrypt gossip"),
    used("leave_on_terminate", Bool),
    used("skip_leave_on_interrupt", Bool),
    used("performance.leave_drain_time", Time).default_time(Duration::from_secs(5)),
    used("performance.raft_multiplier", Integer).default_integer(1),
    ignored("performance.grpc_keepalive_interval", Time, NO_ENVOY),
    ignored("performance.grpc_keepalive_timeout", Time, NO_ENVOY),
    ignored("performance.enable_xds_load_balancing", Bool, NO_ENVOY),
    used("raft_snapshot_threshold", Integer),
    ignored("raft_trailing_logs", Integer, FIXED_LOG_RETENTION),
    ignored("raft_snapshot_interval", Time, "Causeway checks the threshold after every log entry"),
    ignored("raft_protocol", Integer, CONSUL_INTERNAL).flag("raft-protocol=version", IGNORED_FLAG),
    ignored("protocol", Integer, CONSUL_INTERNAL).flag("protocol=version", IGNORED_FLAG),
    ignored("server_rejoin_age_max", Time, NOT_IMPLEMENTED),
    used("autopilot", Block),
    used("autopilot.cleanup_dead_servers", Bool).default_true(),
    used("autopilot.last_contact_threshold", Time).default_time(Duration::from_millis(200)),
    used("autopilot.max_trailing_logs", Integer).default_integer(250),
    used("autopilot.min_quorum", Integer),
    used("autopilot.server_stabilization_time", Time).default_time(Duration::from_secs(10)),
    ignored("autopilot.redundancy_zone_tag", Text, ENTERPRISE),
    ignored("autopilot.disable_upgrade_migration", Bool, ENTERPRISE),
    ignored("autopilot.upgrade_version_tag", Text, ENTERPRISE),
];

const FIXED_LOG_RETENTION: &str =
    "Causeway keeps the log since the second-to-last snapshot, in case the last one is damaged";

/// Time between join attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How to join a gossip pool. Addresses are `host` or `host:port`; host names are resolved at each
/// attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct JoinOptions {
    /// Retried until one of them is joined.
    pub retry: Vec<String>,
    /// Provide further addresses.
    pub sources: Vec<JoinSource>,
    /// Time between attempts.
    #[serde(serialize_with = "go_json::duration")]
    pub interval: Duration,
    /// Number of retries before the agent exits; 0: unlimited.
    pub retries_max: u32,
}

impl JoinOptions {
    pub fn is_empty(&self) -> bool {
        self.retry.is_empty() && self.sources.is_empty()
    }
}

/// Key of the LAN pool: 16, 24 or 32 bytes. Never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("hidden")]
pub struct GossipKey(pub(crate) Vec<u8>);

impl GossipKey {
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Serialize for GossipKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("hidden")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RaftOptions {
    /// Multiplier for heartbeat intervals and election timeouts: 1 (default, fastest) to 10.
    pub multiplier: u8,
    /// Log entries between snapshots; `None`: default.
    pub snapshot_threshold: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AutopilotOptions {
    /// Whether failed servers are removed.
    pub cleanup_dead_servers: bool,
    /// Time without a response after which a server is unhealthy.
    #[serde(serialize_with = "go_json::duration")]
    pub last_contact_threshold: Duration,
    /// Number of missing log entries above which a server is unhealthy.
    pub max_trailing_logs: u64,
    /// Minimum number of servers to keep when failed ones are removed.
    pub min_quorum: u32,
    /// Time that a new server must be healthy before it becomes a voter.
    #[serde(serialize_with = "go_json::duration")]
    pub server_stabilization_time: Duration,
}

/// Signals on which the agent leaves gracefully.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LeaveOptions {
    /// Default: `true` on clients, `false` on servers.
    pub on_terminate: bool,
    /// Default: `true` on clients, `false` on servers.
    pub on_interrupt: bool,
    /// Time that a leaving server continues to answer requests.
    #[serde(serialize_with = "go_json::duration")]
    pub drain_time: Duration,
}

impl ConfigBuilder<'_> {
    pub(super) fn join_lan(&mut self) -> JoinOptions {
        // As in Consul, the port of the local pool is the default.
        let port = self.port("ports.serf_lan").filter(|port| *port != LAN_PORT);
        self.join(["retry_join", "retry_interval", "retry_max"], port)
    }

    pub(super) fn join_wan(&mut self) -> JoinOptions {
        let port = self.port("ports.serf_wan").filter(|port| *port != WAN_PORT);
        let mut join = self.join(["retry_join_wan", "retry_interval_wan", "retry_max_wan"], port);
        if self.role == NodeRole::Client && !join.is_empty() {
            self.warn("not joining the WAN pool: 'server' is not true");
            join.retry.clear();
            join.sources.clear();
        }
        join
    }

    /// Reads the settings with these names. Adds `port` to addresses that have none.
    fn join(
        &mut self,
        [retry, interval, retries_max]: [&str; 3],
        port: Option<u16>,
    ) -> JoinOptions {
        let (retry, sources) = self.join_entries(retry);
        let mut join = JoinOptions {
            retry,
            sources,
            interval: self.duration(interval),
            retries_max: self.count(retries_max),
        };
        if let Some(port) = port {
            join.retry = join.retry.iter().map(|address| with_port(address, port)).collect();
        }
        if join.interval.is_zero() {
            self.add_bad_value(interval, "a positive duration", "0s");
        }
        join
    }

    /// Splits a list into addresses and sources of addresses.
    pub(super) fn join_entries(&mut self, path: &str) -> (Vec<String>, Vec<JoinSource>) {
        let (entries, others): (Vec<_>, Vec<_>) =
            self.texts(path).into_iter().partition(|it| JoinSource::is_source(it));
        // As addresses, they would be logged with their credentials.
        let (pairs, addresses): (Vec<_>, _) = others.into_iter().partition(|it| it.contains('='));
        let mut sources = Vec::new();
        for entry in entries {
            match JoinSource::parse(&entry) {
                Ok(source) => sources.push(source),
                Err(error) => self.add_rule_violation(format!("{path}: {error}")),
            }
        }
        let misplaced = (!pairs.is_empty()).then(|| {
            "an entry with key=value is ignored: write all keys into one text that begins with provider=aws".to_owned()
        });
        for warning in sources.iter().filter_map(JoinSource::warning).chain(misplaced) {
            let warning = format!("{path}: {warning}");
            if !self.warnings.contains(&warning) {
                self.warn(warning);
            }
        }
        (addresses, sources)
    }

    pub(super) fn encrypt(&mut self) -> Option<GossipKey> {
        let (expected, found) = match wrapped_base64::decode(self.text("encrypt")?) {
            Ok(key) if matches!(key.len(), 16 | 24 | 32) => return Some(GossipKey(key)),
            Ok(key) => ("a key of 16, 24 or 32 bytes", format!("{} bytes", key.len())),
            Err(_) => ("a base64 key", "invalid base64".to_owned()),
        };
        self.add_bad_value("encrypt", format!("{expected} (create one with keygen)"), found);
        None
    }

    pub(super) fn raft(&mut self) -> RaftOptions {
        const MULTIPLIER: &str = "performance.raft_multiplier";
        let multiplier = match self.integer(MULTIPLIER) {
            // Zero selects the default, as in current versions of Consul.
            0 => 1,
            multiplier @ 1..=10 => multiplier as u8,
            other => {
                self.add_bad_value(MULTIPLIER, "an integer from 1 to 10", other.to_string());
                1
            }
        };
        RaftOptions {
            multiplier,
            snapshot_threshold: self.positive_count("raft_snapshot_threshold"),
        }
    }

    pub(super) fn autopilot(&mut self) -> AutopilotOptions {
        AutopilotOptions {
            cleanup_dead_servers: self.bool("autopilot.cleanup_dead_servers"),
            last_contact_threshold: self.duration("autopilot.last_contact_threshold"),
            max_trailing_logs: self.count("autopilot.max_trailing_logs"),
            min_quorum: self.count("autopilot.min_quorum"),
            server_stabilization_time: self.duration("autopilot.server_stabilization_time"),
        }
    }

    pub(super) fn leave(&mut self) -> LeaveOptions {
        let server = self.role == NodeRole::Server;
        LeaveOptions {
            on_terminate: self.optional_bool("leave_on_terminate").unwrap_or(!server),
            on_interrupt: !self.optional_bool("skip_leave_on_interrupt").unwrap_or(server),
            drain_time: self.duration("performance.leave_drain_time"),
        }
    }
}

/// Adds a port to an address that has none.
pub(crate) fn with_port(address: &str, port: u16) -> String {
    match address.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) if address.ends_with(']') || !address.contains(':') => format!("{address}:{port}"),
        Err(_) => address.to_owned(),
    }
}
