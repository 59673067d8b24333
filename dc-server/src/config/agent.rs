//! Effective configuration of an agent: valid, complete and typed.
//!
//! Each module has the settings of a topic: their table, the options, and the function that reads the options from the
//! settings. This one has those of the agent as a whole.
//!
//! The serialised form of [`AgentConfig`] is the debug configuration in `/v1/agent/self`, with durations in Go's
//! syntax and secrets replaced by `hidden`.

pub mod acl;
pub mod addresses;
pub mod cluster;
pub mod dns;
pub mod enrolment;
pub mod federation;
pub mod http;
pub mod limits;
pub mod log;
pub mod mesh;
pub mod segments;
pub mod services;
pub mod telemetry;
pub mod tls;
pub mod ui;

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, time::Duration};

use api::{
    config_entry::ConfigEntryDefinition, failover_policy::FailoverPolicy, go_json,
    json_record::namespace,
};
use certs::identity::Identity;
use cli::logging::LogOptions;
use host::log::syslog::SyslogConfig;
use lan_agent::{agent::HOLD_TIMEOUT, dns::settings::DnsSettings, path_checks::PathCheckSettings};
use serde::Serialize;
use serde_json::Value;
use server::{dispatch::request_rates::RequestRates, failover::drain::schedule::PracticeSchedule};
use topology::{
    Datacenter, NodeId, NodeName, NodeRole, Site, name::DNS_LABEL_LEN_MAX, site::TOO_FEW_SITES,
};
use uuid::Uuid;

use self::{
    acl::AclOptions,
    addresses::{AdvertisedEndpoint, AgentAddresses, ListenAddress},
    cluster::{AutopilotOptions, GossipKey, JoinOptions, LeaveOptions, RaftOptions},
    enrolment::{CERTIFICATE_FILE, CertificateIssuance, ClientEnrolment},
    federation::FederationOptions,
    http::HttpOptions,
    limits::RequestLimits,
    mesh::MeshOptions,
    segments::SegmentOptions,
    services::{CheckOptions, Definitions},
    telemetry::TelemetryOptions,
    tls::{CertificateFiles, TlsOptions},
    ui::UiOptions,
};
use super::{
    build::ConfigBuilder,
    keys::{
        ConfigKey,
        ValueKind::{Block, Bool, Integer, Text, TextMap, Time},
        alias, ignored, used,
    },
};
use crate::data_dir::permissions::DataDirAccess;

/// Time after which failed members are removed.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(72 * 3600);

pub(super) const KEYS: &[ConfigKey] = &[
    used("datacenter", Text)
        .default_text("dc1")
        .flag("datacenter=name", "Datacenter of the agent. The default is dc1."),
    used("primary_datacenter", Text),
    used("node_name", Text).flag(
        "node=name",
        "Name of this node, unique in its datacenter. The default is the host name.",
    ),
    used("node_id", Text).flag(
        "node-id=uuid",
        "ID of this node. By default, a random ID is generated and saved in the data \
         directory.",
    ),
    used("node_meta", TextMap)
        .reloadable()
        .flag("node-meta=key:value", "Metadata of this node. Can be repeated."),
    ignored("disable_host_node_id", Bool, "node IDs are never derived from the host").flag(
        "disable-host-node-id",
        "Accepted and ignored: node IDs are never derived from the host.",
    ),
    used("server", Bool).flag("server", "Run as a server instead of a client."),
    used("read_replica", Bool).flag("read-replica", "Run as a server that never votes."),
    alias("non_voting_server", Bool, "read_replica")
        .flag("non-voting-server", "Same as -read-replica."),
    used("site", Text).flag(
        "site=name",
        "Place of this server, if the servers of its datacenter stand in several. Every site gets \
         fewer than half of the voters.",
    ),
    used("witness", Bool)
        .flag("witness", "Run as a server that votes, but hands the leadership over."),
    used("bootstrap", Bool).flag("bootstrap", "Bootstrap a cluster with a single server."),
    used("bootstrap_expect", Integer)
        .flag("bootstrap-expect=count", "Number of servers that bootstrap the datacenter."),
    used("data_dir", Text).flag("data-dir=path", "Directory for the agent's state."),
    used("tagged_addresses", TextMap).templates(),
    used("translate_wan_addrs", Bool),
    used("disable_coordinates", Bool),
    used("rejoin_after_leave", Bool).flag("rejoin", "Rejoin the cluster after a previous leave."),
    used("disable_keyring_file", Bool)
        .flag("disable-keyring-file", "Do not save the gossip key in the data directory."),
    used("reconnect_timeout", Time).default_time(RECONNECT_TIMEOUT),
    used("reconnect_timeout_wan", Time).default_time(RECONNECT_TIMEOUT),
    used("performance", Block),
    // Long enough for several elections.
    used("performance.rpc_hold_timeout", Time).default_time(HOLD_TIMEOUT),
    used("domain", Text)
        .default_text("consul")
        .flag("domain=name", "DNS domain. The default is consul."),
    used("pid_file", Text).flag("pid-file=path", "File to write the process ID to."),
    used("auto_reload_config", Bool)
        .flag("auto-reload-config", "Reload the configuration when its files change."),
    used("disable_remote_exec", Bool).default_true(),
];

/// Limit of Consul.
const META_PAIRS_MAX: usize = 64;
/// Limit of Consul, in characters.
const META_KEY_LEN_MAX: usize = 128;
/// Limit of Consul, in characters.
const META_VALUE_LEN_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct AgentConfig {
    pub datacenter: Datacenter,
    /// `None`: this datacenter is the primary.
    pub primary_datacenter: Option<Datacenter>,
    /// Default: host name.
    pub node_name: NodeName,
    /// `None`: generated, and saved in the data directory.
    pub node_id: Option<NodeId>,
    /// Metadata of the node in the catalog.
    pub node_meta: BTreeMap<String, String>,
    pub role: NodeRole,
    /// Whether this server never votes (`read_replica`).
    pub read_replica: bool,
    /// Where this server stands; `None` on client agents.
    pub site: Option<Site>,
    /// Whether this server only leads until a better one can.
    pub witness: bool,
    /// Number of servers that bootstrap the cluster; 0: join an existing one.
    pub bootstrap_expect: u32,
    /// Development mode: a single server on loopback addresses, with all state in memory.
    pub dev: bool,
    /// `None` only in development mode.
    pub data_dir: Option<PathBuf>,
    pub addresses: AgentAddresses,
    /// LAN segment of a client agent; empty for the default one.
    pub segment: String,
    /// Further LAN segments of a server.
    pub segments: Vec<SegmentOptions>,
    /// Further addresses of the node in the catalog, by their tags.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Whether the catalog shows nodes of other datacenters with their WAN addresses.
    pub translate_wan: bool,
    /// Whether network coordinates are disabled.
    pub disable_coordinates: bool,
    pub join: JoinOptions,
    /// Empty on clients.
    pub join_wan: JoinOptions,
    /// Whether to rejoin the previous members when the agent starts after a leave.
    pub rejoin_after_leave: bool,
    pub acl: AclOptions,
    /// Encrypts the gossip of the LAN pool.
    pub encrypt: Option<GossipKey>,
    /// Whether the gossip key is not saved in the data directory.
    pub disable_keyring_file: bool,
    pub tls: TlsOptions,
    /// Client agents: how the agent obtains its certificate. `None`: from `tls.link`.
    pub enrolment: Option<ClientEnrolment>,
    /// Servers: how the server issues certificates. `None`: it does not.
    pub issuance: Option<CertificateIssuance>,
    pub raft: RaftOptions,
    pub autopilot: AutopilotOptions,
    pub leave: LeaveOptions,
    /// Time after which agents that have failed or left are forgotten, with their nodes and services.
    #[serde(serialize_with = "go_json::duration")]
    pub reconnect_timeout: Duration,
    /// Same for the WAN pool.
    #[serde(serialize_with = "go_json::duration")]
    pub reconnect_timeout_wan: Duration,
    /// Maximum time that a request waits for a leader.
    #[serde(serialize_with = "go_json::duration")]
    pub rpc_hold_timeout: Duration,
    pub federation: FederationOptions,
    /// Default failover policy; `None`: only services with their own policy fail over.
    pub failover: Option<FailoverPolicy>,
    /// When the loss of datacenters is practised; `None`: only on request.
    pub practice: Option<PracticeSchedule>,
    /// `None`: this agent checks no paths.
    pub path_checks: Option<PathCheckSettings>,
    pub limits: RequestLimits,
    pub request_rates: RequestRates,
    pub telemetry: TelemetryOptions,
    pub http: HttpOptions,
    pub mesh: MeshOptions,
    /// Web UI; `None`: disabled.
    pub ui: Option<UiOptions>,
    pub log: LogOptions,
    pub syslog: Option<SyslogConfig>,
    /// Whether changed files cause a reload.
    pub auto_reload: bool,
    /// DNS domain without trailing dot.
    pub domain: String,
    pub dns: DnsSettings,
    pub pid_file: Option<PathBuf>,
    pub checks: CheckOptions,
    /// Whether the agent runs the commands of `causeway exec`.
    pub remote_exec: bool,
    /// Created in the primary datacenter if they do not exist.
    #[serde(skip)]
    pub config_entries: Vec<ConfigEntryDefinition>,
    /// Services, checks and watches from the configuration files.
    #[serde(skip)]
    pub definitions: Definitions,
}

impl AgentConfig {
    pub fn is_server(&self) -> bool {
        self.role == NodeRole::Server
    }

    /// Returns the primary datacenter; the local one if none is configured.
    pub fn primary(&self) -> &Datacenter {
        self.primary_datacenter.as_ref().unwrap_or(&self.datacenter)
    }

    /// Returns what the certificate of this agent has to prove.
    pub fn identity(&self) -> Identity {
        Identity::new(self.datacenter.clone(), self.role, Some(self.node_name.clone()))
    }

    /// Returns the path of a file in the data directory; `None` if all state is in memory.
    pub fn data_file(&self, name: &str) -> Option<PathBuf> {
        self.data_dir.as_ref().map(|dir| dir.join(name))
    }

    /// Returns whether accounts other than that of the agent need access to the data directory.
    pub fn data_dir_access(&self) -> DataDirAccess {
        let grpc = self.addresses.grpc.iter().chain(&self.addresses.grpc_tls);
        let sockets = self.addresses.all_http().chain(grpc).filter_map(ListenAddress::socket_file);
        let log_file = self.log.file.as_ref().map(|file| &file.path);
        let mut paths = sockets.chain(log_file).chain(&self.pid_file);
        match &self.data_dir {
            Some(dir) if paths.any(|path| path.starts_with(dir)) => DataDirAccess::AgentAndOthers,
            _ => DataDirAccess::AgentOnly,
        }
    }

    /// Returns the files with the agent's certificate for connections between agents, whether it is
    /// configured or issued by a server. `None`: development CA of the user.
    pub fn agent_certificate(&self) -> Option<CertificateFiles> {
        let issued = self.enrolment.as_ref().zip(self.data_file(CERTIFICATE_FILE));
        let issued = issued.map(|(enrolment, file)| CertificateFiles {
            cert_file: file.clone(),
            key_file: file,
            ca: enrolment.ca.clone(),
        });
        self.tls.link.clone().or(issued)
    }

    /// Returns why the agent does not start if it needs a certificate and has none. A development server that
    /// joins no other agents needs none.
    pub fn missing_certificate(&self) -> Option<String> {
        let is_alone =
            self.dev && self.is_server() && self.join.is_empty() && self.join_wan.is_empty();
        let address = self.reachable_address().filter(|_| !self.has_certificate() && !is_alone)?;
        Some(format!(
            "no certificates configured, but {address} is reachable from other machines: create them with 'causeway tls ca \
             create' and 'causeway tls cert create -{} -dc {}', and set them in tls {{ defaults {{ ca_file, cert_file, \
             key_file }} }}. Client agents can also get them from the servers, with auto_encrypt. To start without a CA, give \
             all agents the same secret from 'causeway keygen': CAUSEWAY_SHARED_SECRET=SECRET in the environment, or \
             tls {{ shared_secret = \"SECRET\" }}",
            self.role, self.datacenter,
        ))
    }

    /// Returns whether the links have another certificate than one of the development CA.
    pub fn has_certificate(&self) -> bool {
        self.agent_certificate().is_some() || self.tls.shared_secret.is_some()
    }

    /// Returns an address of RPC or gossip that other machines may reach.
    pub fn reachable_address(&self) -> Option<IpAddr> {
        self.endpoints().find_map(|endpoint| endpoint.reachable_address())
    }

    /// Returns the endpoints of RPC and gossip in all segments.
    pub fn endpoints(&self) -> impl Iterator<Item = AdvertisedEndpoint> {
        let segments = self.segments.iter().map(|segment| segment.endpoint(&self.addresses));
        self.addresses.endpoints().chain(segments)
    }

    /// Returns the configuration as JSON, without secrets.
    pub fn to_redacted_json(&self) -> Value {
        serde_json::to_value(self).unwrap_or(Value::Null)
    }
}

impl ConfigBuilder<'_> {
    pub(super) fn agent(&mut self) -> Option<AgentConfig> {
        if let Err(error) = namespace::check("partition", self.text("partition").unwrap_or("")) {
            self.add_rule_violation(error.to_string());
        }
        let datacenter = self.datacenter("datacenter");
        let addresses = self.addresses();
        let node_name = self.node_name();
        let acl = self.acl();
        let checks = self.checks();
        Some(AgentConfig {
            primary_datacenter: self.datacenter("primary_datacenter"),
            node_id: self.node_id(),
            node_meta: self.node_meta(),
            role: self.role,
            read_replica: self.bool("read_replica"),
            site: self.site(),
            witness: self.bool("witness"),
            segment: self.segment(),
            segments: self.segments(),
            request_rates: self.request_rates(),
            telemetry: self.telemetry(),
            bootstrap_expect: self.bootstrap_expect(),
            dev: self.dev,
            data_dir: self.data_dir(),
            tagged_addresses: self.text_map("tagged_addresses"),
            translate_wan: self.bool("translate_wan_addrs"),
            disable_coordinates: self.bool("disable_coordinates"),
            join: self.join_lan(),
            join_wan: self.join_wan(),
            rejoin_after_leave: self.bool("rejoin_after_leave"),
            mesh: self.mesh(&acl.settings),
            acl,
            encrypt: self.encrypt(),
            disable_keyring_file: self.bool("disable_keyring_file"),
            tls: self.tls(addresses.as_ref()),
            enrolment: self.enrolment(),
            issuance: self.issuance(),
            raft: self.raft(),
            autopilot: self.autopilot(),
            leave: self.leave(),
            reconnect_timeout: self.duration("reconnect_timeout"),
            reconnect_timeout_wan: self.duration("reconnect_timeout_wan"),
            rpc_hold_timeout: self.duration("performance.rpc_hold_timeout"),
            federation: self.federation(),
            failover: self.failover(),
            practice: self.practice(),
            path_checks: self.path_checks(),
            limits: self.limits(),
            http: self.http(),
            ui: self.ui(),
            log: self.log(),
            syslog: self.syslog(),
            auto_reload: self.bool("auto_reload_config"),
            domain: self.zone("domain").unwrap_or_default(),
            dns: self.dns(),
            pid_file: self.path("pid_file"),
            definitions: self.service_definitions(&checks),
            config_entries: self.config_entries(),
            checks,
            remote_exec: !self.bool("disable_remote_exec"),
            datacenter: datacenter?,
            node_name: node_name?,
            addresses: addresses?,
        })
    }

    fn datacenter(&mut self, path: &str) -> Option<Datacenter> {
        self.parse(path, |name| Datacenter::new(name).map_err(|error| format!("a name ({error})")))
    }

    fn site(&mut self) -> Option<Site> {
        let expected = "a name of up to 63 letters, digits, dashes and underscores";
        let site = self.parse("site", |name| Site::new(name).map_err(|_| expected));
        let is_server = self.role == NodeRole::Server;
        if self.bool("witness") {
            self.reject_if(
                !is_server || self.text("site").is_none() || self.bool("read_replica"),
                "'witness = true' requires 'server = true' and a site, and no read_replica",
            );
            self.reject_if(
                self.bool("bootstrap") || self.integer("bootstrap_expect") == 1,
                "a witness cannot be the only server: set bootstrap_expect to 3 or 5",
            );
        }
        if site.is_some() && !is_server {
            self.warn("site is ignored: only servers have one");
        }
        if site.is_some() && is_server && self.integer("bootstrap_expect") == 2 {
            self.warn(format!("bootstrap_expect = 2: {TOO_FEW_SITES}"));
        }
        site.filter(|_| is_server)
    }

    fn node_name(&mut self) -> Option<NodeName> {
        let configured = self.text("node_name").map(str::trim).filter(|name| !name.is_empty());
        let Some(name) = configured.or(self.host.name.as_deref()) else {
            self.add_rule_violation(
                "node_name is missing, and this machine has no host name: set node_name",
            );
            return None;
        };
        let node = NodeName::new(name).map_err(|error| {
            self.add_bad_value("node_name", format!("a name ({error})"), format!("{name:?}"));
        });
        let node = node.ok()?;
        if !node.is_dns_name() {
            let reason = if name.split('.').any(|part| part.len() > DNS_LABEL_LEN_MAX) {
                "its length. It may have at most 63 characters between dots."
            } else {
                "invalid characters. Valid characters include all alpha-numerics, dashes and dots."
            };
            self.warn(format!(
                "Node name {name:?} will not be discoverable via DNS due to {reason}"
            ));
        }
        Some(node)
    }

    fn node_id(&mut self) -> Option<NodeId> {
        let text = self.text("node_id")?;
        let id = Uuid::parse_str(text).map_err(|_| {
            let expected = "a UUID such as 40e4a748-2192-161a-0510-9bf59fe950b5";
            self.add_bad_value("node_id", expected, text);
        });
        id.map(NodeId).ok()
    }

    fn node_meta(&mut self) -> BTreeMap<String, String> {
        let meta = self.text_map("node_meta");
        if meta.len() > META_PAIRS_MAX {
            let expected = format!("at most {META_PAIRS_MAX} pairs");
            self.add_bad_value("node_meta", expected, meta.len().to_string());
        }
        for (key, value) in &meta {
            let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            let reason = if key.is_empty() {
                "a key cannot be blank".to_owned()
            } else if !key.chars().all(allowed) {
                "a key may contain only letters, digits, dashes and underscores".to_owned()
            } else if key.len() > META_KEY_LEN_MAX {
                format!("a key has at most {META_KEY_LEN_MAX} characters")
            } else if key.starts_with("consul-") && key != "consul-network-segment" {
                "the prefix consul- is reserved".to_owned()
            } else if value.len() > META_VALUE_LEN_MAX {
                format!("a value has at most {META_VALUE_LEN_MAX} characters")
            } else {
                continue;
            };
            let found = format!("{key:?} = {value:?}");
            self.add_bad_value("node_meta", format!("pairs ({reason})"), found);
        }
        meta
    }

    fn bootstrap_expect(&mut self) -> u32 {
        let bootstrap = self.bool("bootstrap");
        let expect = self.integer("bootstrap_expect");
        let is_client = self.role == NodeRole::Client;
        for (is_violated, rule) in [
            (expect < 0, "'bootstrap_expect' cannot be negative"),
            (expect > 0 && is_client, "'bootstrap_expect > 0' requires 'server = true'"),
            (bootstrap && is_client, "'bootstrap = true' requires 'server = true'"),
            (
                expect > 0 && bootstrap,
                "'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive",
            ),
            (expect > 1 && self.dev, "'bootstrap_expect > 1' not allowed in dev mode"),
        ] {
            self.reject_if(is_violated, rule);
        }
        if expect > 0 && expect % 2 == 0 {
            self.warn(match expect {
                2 => "bootstrap_expect = 2: A cluster with 2 servers will provide no failure tolerance",
                _ => "bootstrap_expect is even number: A cluster with an even number of servers does \
                      not achieve optimum fault tolerance",
            });
        }
        let alone = bootstrap || (self.dev && self.role == NodeRole::Server);
        u32::try_from(expect.max(i64::from(alone))).unwrap_or(0)
    }

    fn data_dir(&mut self) -> Option<PathBuf> {
        let path = self.path("data_dir");
        if self.dev {
            if path.is_some() {
                self.warn("data_dir is ignored: -dev keeps all state in memory");
            }
            return None;
        }
        let missing = "data_dir cannot be empty: set it with -data-dir or in a file, or use -dev";
        self.reject_if(path.is_none(), missing);
        path
    }
}
