//! Definitions of checks.

use std::{collections::BTreeMap, time::Duration};

use primitives::duration;
use serde::{Deserialize, Serialize};

use super::{DefinitionError, service};
use crate::{
    acl::Secret,
    catalog::{
        CatalogService, CheckStatus, HealthCheck, NODE_MAINTENANCE, SERVICE_MAINTENANCE, Text, fold,
    },
    json_record::RecordFields,
};

/// Shortest interval, as in Consul.
pub const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Shortest time after which a critical service is deregistered, as in Consul.
pub const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);

/// Default length of the output that an agent keeps, as in Consul.
pub const OUTPUT_LEN_MAX: usize = 4096;

/// Fields of Consul that have no meaning here.
const IGNORED_FIELDS: &[&str] = &[
    "createindex",
    "definition",
    "enterprisemeta",
    "exposedport",
    "modifyindex",
    "namespace",
    "node",
    "output",
    "partition",
    "peername",
    "proxygrpc",
    "proxyhttp",
    "servicename",
    "servicetags",
    "type",
];

/// A check as its agent runs it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CheckDefinition {
    /// Unique on its node.
    pub id: Text,
    pub name: Text,
    #[serde(default)]
    pub notes: Text,
    /// Empty for checks of the node.
    #[serde(default)]
    pub service_id: Text,
    /// Initial status.
    #[serde(default)]
    pub status: CheckStatus,
    pub probe: Probe,
    /// At least [`INTERVAL_MIN`]; zero for checks that do not run.
    #[serde(default)]
    pub interval: Duration,
    /// Zero for the default of the probe.
    #[serde(default)]
    pub timeout: Duration,
    #[serde(default)]
    pub thresholds: Thresholds,
    /// How long a check is critical before its service is deregistered; zero for never.
    #[serde(default)]
    pub deregister_after: Duration,
    /// Length of the output to keep, in bytes; zero for the limit of the agent.
    #[serde(default)]
    pub output_len_max: usize,
    /// The token to register it with; empty for that of the agent.
    #[serde(default, skip_serializing_if = "Secret::is_empty")]
    pub token: Secret,
}

/// How many consecutive results change the status of a check; 0 and 1 both mean the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Thresholds {
    /// Successes before the check is passing.
    pub passing: u16,
    /// Failures before it is warning.
    pub warning: u16,
    /// Failures before it is critical.
    pub critical: u16,
}

/// How a check gets its result.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    /// Reported through the API, at least this often.
    Ttl(Duration),
    /// Exit code of a program.
    Script {
        /// The program and its arguments; at least one.
        args: Vec<Text>,
    },
    /// Status code of an HTTP response.
    Http(HttpProbe),
    /// A TCP server accepts a connection.
    Tcp(TargetProbe),
    /// A UDP port at `host:port` is open.
    Udp(Text),
    /// The gRPC health protocol.
    Grpc(TargetProbe),
    /// An HTTP/2 ping.
    H2Ping(TargetProbe),
    /// Exit code of a program in a container.
    Docker(DockerCommand),
    /// Status of another service or node.
    Alias {
        /// Empty for this node.
        node: Text,
        /// ID of the service; empty for the node itself.
        service: Text,
    },
    /// State of a service of the operating system.
    OsService(Text),
    /// Always critical: an operator has enabled maintenance mode.
    #[default]
    Maintenance,
}

/// An HTTP request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HttpProbe {
    /// `http://` or `https://`.
    pub url: Text,
    /// `GET` if empty.
    pub method: Text,
    /// The values of each header; `Host` overrides the name of the server.
    pub headers: BTreeMap<Text, Vec<Text>>,
    pub body: Text,
    /// Whether a redirect itself is the result, so that the check is critical.
    pub disable_redirects: bool,
    pub tls: CheckTlsOptions,
}

/// A connection, optionally with TLS.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TargetProbe {
    /// `host:port`. For gRPC also `host:port/service`.
    pub target: Text,
    pub use_tls: bool,
    pub tls: CheckTlsOptions,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DockerCommand {
    /// ID or name.
    pub container: Text,
    /// Shell that runs a single argument as a command line; empty for none. Several arguments are
    /// run directly, as Consul always does.
    pub shell: Text,
    /// The program and its arguments.
    pub args: Vec<Text>,
}

/// TLS settings of a check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CheckTlsOptions {
    /// Name that the certificate must have; empty for that of the target.
    pub server_name: Text,
    /// Accept any certificate.
    pub skip_verify: bool,
}

impl Probe {
    /// Returns Consul's name of the check type.
    pub fn kind(&self) -> &'static str {
        match self {
            Probe::Ttl(_) => "ttl",
            Probe::Script { .. } => "script",
            Probe::Http(_) => "http",
            Probe::Tcp(_) => "tcp",
            Probe::Udp(_) => "udp",
            Probe::Grpc(_) => "grpc",
            Probe::H2Ping(_) => "h2ping",
            Probe::Docker(_) => "docker",
            Probe::Alias { .. } => "alias",
            Probe::OsService(_) => "os_service",
            Probe::Maintenance => "maintenance",
        }
    }

    /// Returns whether it runs programs, which an operator has to allow.
    pub fn runs_programs(&self) -> bool {
        matches!(self, Probe::Script { .. } | Probe::Docker(_))
    }
}

impl CheckDefinition {
    /// Creates a check of the node with the default settings.
    pub fn new(id: Text, name: Text, probe: Probe) -> Self {
        Self { id, name, probe, ..Self::default() }
    }

    /// Returns the check for maintenance mode of a service, or of the node if `None`.
    pub fn maintenance(service: Option<&Text>, reason: &str) -> Self {
        let (name, subject) = match service {
            None => ("Node Maintenance Mode", "node"),
            Some(_) => ("Service Maintenance Mode", "service"),
        };
        let notes = match reason {
            "" => format!("Maintenance mode is enabled for this {subject}; no reason was given."),
            reason => reason.to_owned(),
        };
        Self {
            notes: notes.into(),
            service_id: service.cloned().unwrap_or_default(),
            ..Self::new(Self::maintenance_id(service), name.into(), Probe::Maintenance)
        }
    }

    /// Returns the ID of the maintenance check of a service, or of the node if `None`.
    pub fn maintenance_id(service: Option<&Text>) -> Text {
        match service {
            None => NODE_MAINTENANCE.into(),
            Some(id) => format!("{SERVICE_MAINTENANCE}{id}").into(),
        }
    }

    /// Returns the length of the output to keep, given the limit of the agent.
    pub fn output_limit(&self, agent_len_max: usize) -> usize {
        match self.output_len_max {
            0 => agent_len_max,
            own => own.min(agent_len_max),
        }
    }

    /// Returns the check for the catalog, before its first result.
    pub fn check(&self) -> HealthCheck {
        let shown = |time: Duration| {
            if time.is_zero() { Text::default() } else { duration::format(time).into() }
        };
        HealthCheck {
            id: self.id.clone(),
            name: self.name.clone(),
            status: self.status,
            notes: self.notes.clone(),
            service_id: self.service_id.clone(),
            kind: self.probe.kind().into(),
            interval: shown(self.interval),
            timeout: shown(self.timeout),
            ..HealthCheck::default()
        }
    }
}

/// Parses a check that is not part of a service definition.
pub(super) fn read_standalone(
    fields: RecordFields<'_>,
) -> Result<CheckDefinition, DefinitionError> {
    let Some(mut check) = read(fields)? else {
        return Err(DefinitionError::invalid("Invalid check: TTL must be > 0 for TTL checks"));
    };
    if check.name.is_empty() {
        return Err(DefinitionError::invalid("Missing check name"));
    }
    if check.id.is_empty() {
        check.id = check.name.clone();
    }
    Ok(check)
}

/// Parses the checks of a service; empty definitions are ignored.
pub(super) fn read_for_service(
    owner: &CatalogService,
    list: Vec<RecordFields<'_>>,
) -> Result<Vec<CheckDefinition>, DefinitionError> {
    let read: Result<Vec<_>, _> = list.into_iter().map(read).collect();
    let mut checks: Vec<CheckDefinition> = read?.into_iter().flatten().collect();
    // Their default IDs contain that of the service.
    let service =
        CatalogService { id: owner.id.clone(), name: owner.name.clone(), ..Default::default() };
    service.check_room_for(checks.len()).map_err(DefinitionError::invalid)?;
    let several = checks.len() > 1;
    for (position, check) in checks.iter_mut().enumerate() {
        check.service_id = owner.id.clone();
        if check.id.is_empty() {
            check.id = if several {
                format!("service:{}:{}", owner.id, position + 1).into()
            } else {
                format!("service:{}", owner.id).into()
            };
        }
        if check.name.is_empty() {
            check.name = format!("Service '{}' check", owner.name).into();
        }
    }
    let mut spellings = BTreeMap::new();
    for CheckDefinition { id, .. } in &checks {
        if let Some(other) = spellings.insert(fold(id), id).filter(|other| *other != id) {
            return Err(DefinitionError::invalid(format!(
                "the check IDs {other:?} and {id:?} must differ in more than their letter case"
            )));
        }
    }
    Ok(checks)
}

/// Parses a check; `None` if the definition is empty.
fn read(mut fields: RecordFields<'_>) -> Result<Option<CheckDefinition>, DefinitionError> {
    let id = fields.id("checkid")?;
    let id = if id.is_empty() { fields.id("id")? } else { id };
    let name = fields.id("name")?;
    let notes = fields.text("notes")?;
    let service_id = fields.text("serviceid")?;
    let status = status(&mut fields)?;
    let interval = fields.get("interval")?;
    let ttl = fields.get("ttl")?;
    let timeout = fields.get("timeout")?;
    let thresholds = thresholds(&mut fields)?;
    let deregister_after: Duration = fields.get("deregistercriticalserviceafter")?;
    let output_len_max: u16 = fields.get("outputmaxsize")?;
    let token = service::token(&mut fields)?;
    let probe = probe(&mut fields)?;
    fields.finish(IGNORED_FIELDS)?;
    let has_text = !(id.is_empty() && name.is_empty() && notes.is_empty());
    let Some(probe) = choose_probe(probe, interval, ttl)? else {
        return if has_text {
            Err(DefinitionError::invalid("Invalid check: TTL must be > 0 for TTL checks"))
        } else {
            Ok(None)
        };
    };
    let run = !matches!(probe, Probe::Ttl(_) | Probe::Alias { .. });
    Ok(Some(CheckDefinition {
        id,
        name,
        notes,
        service_id,
        status: status.unwrap_or_default(),
        probe,
        interval: if run { interval.max(INTERVAL_MIN) } else { Duration::ZERO },
        timeout,
        thresholds,
        deregister_after: if deregister_after.is_zero() {
            Duration::ZERO
        } else {
            deregister_after.max(DEREGISTER_AFTER_MIN)
        },
        output_len_max: output_len_max.into(),
        token,
    }))
}

/// Validates interval and TTL, and selects the TTL probe if there is no other.
fn choose_probe(
    probe: Option<Probe>,
    interval: Duration,
    ttl: Duration,
) -> Result<Option<Probe>, DefinitionError> {
    match probe {
        _ if !interval.is_zero() && !ttl.is_zero() => Err(DefinitionError::invalid(
            "Invalid check: Interval and TTL cannot both be specified",
        )),
        Some(alias @ Probe::Alias { .. }) => Ok(Some(alias)),
        Some(_) if interval.is_zero() => Err(DefinitionError::invalid(
            "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks",
        )),
        Some(probe) => Ok(Some(probe)),
        None if !ttl.is_zero() => Ok(Some(Probe::Ttl(ttl))),
        None => Ok(None),
    }
}

fn status(fields: &mut RecordFields<'_>) -> Result<Option<CheckStatus>, DefinitionError> {
    let text = fields.text("status")?;
    if text.is_empty() {
        return Ok(None);
    }
    let invalid_status =
        || DefinitionError::invalid("Status for checks must 'passing', 'warning', 'critical'");
    CheckStatus::from_name(&text).map(Some).ok_or_else(invalid_status)
}

fn thresholds(fields: &mut RecordFields<'_>) -> Result<Thresholds, DefinitionError> {
    let passing = fields.get("successbeforepassing")?;
    let critical = fields.get("failuresbeforecritical")?;
    // The warning threshold defaults to the critical one, as in Consul.
    let warning = fields.get::<Option<u16>>("failuresbeforewarning")?.unwrap_or(critical);
    if warning > critical {
        return Err(DefinitionError::invalid(
            "Invalid check: FailuresBeforeWarning can't be higher than FailuresBeforeCritical",
        ));
    }
    Ok(Thresholds { passing, warning, critical })
}

/// Parses the probe; `None` if there is none.
fn probe(fields: &mut RecordFields<'_>) -> Result<Option<Probe>, DefinitionError> {
    let tls = CheckTlsOptions {
        server_name: fields.text("tlsservername")?,
        skip_verify: fields.get("tlsskipverify")?,
    };
    let mut args: Vec<Text> = fields.get("args")?;
    if args.is_empty() {
        args = fields.get("scriptargs")?;
    }
    let docker = DockerCommand {
        container: fields.text("dockercontainerid")?,
        shell: fields.text("shell")?,
        args: args.clone(),
    };
    let http = HttpProbe {
        url: fields.text("http")?,
        method: fields.text("method")?,
        headers: fields.get("header")?,
        body: fields.text("body")?,
        disable_redirects: fields.get("disableredirects")?,
        tls: tls.clone(),
    };
    let mut target = |name: &str, tls_field: &str, use_tls: bool| {
        let target = fields.text(name)?;
        let given = fields.get::<Option<bool>>(tls_field)?;
        let use_tls = given.unwrap_or(use_tls);
        Ok::<_, DefinitionError>(TargetProbe { target, use_tls, tls: tls.clone() })
    };
    let grpc = target("grpc", "grpcusetls", false)?;
    let h2ping = target("h2ping", "h2pingusetls", true)?;
    let tcp = target("tcp", "tcpusetls", false)?;
    let udp = fields.text("udp")?;
    let os_service = fields.text("osservice")?;
    let node = fields.text("aliasnode")?;
    let service = fields.text("aliasservice")?;
    Ok(Some(if !docker.container.is_empty() {
        Probe::Docker(docker)
    } else if !args.is_empty() {
        Probe::Script { args }
    } else if !http.url.is_empty() {
        Probe::Http(http)
    } else if !grpc.target.is_empty() {
        Probe::Grpc(grpc)
    } else if !h2ping.target.is_empty() {
        Probe::H2Ping(h2ping)
    } else if !tcp.target.is_empty() {
        Probe::Tcp(tcp)
    } else if !udp.is_empty() {
        Probe::Udp(udp)
    } else if !os_service.is_empty() {
        Probe::OsService(os_service)
    } else if !node.is_empty() || !service.is_empty() {
        Probe::Alias { node, service }
    } else {
        return Ok(None);
    }))
}
