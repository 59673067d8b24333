//! What happened during a drill, as observed from outside. The only input of the evaluation. Times
//! are relative to the start of the drill.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use answers::{OpenEnum, agent::AgentConfig, kv::KvEntry, status::Health};
use base64::{Engine, engine::general_purpose::STANDARD};
use topology::{Datacenter, NodeRole};

use crate::{
    demo_service::ServiceIdentity,
    drill::{
        linearizable::RegisterCall,
        machine_load::MachineLoad,
        script::{CallerLimits, StateDescription},
        workload::TargetInstance,
    },
    processes::proxies::UpstreamRoute,
    report::{DrillEvent, EventKind},
};

#[derive(Debug, Clone, Default)]
pub struct DrillHistory {
    /// In the order of the plan.
    pub datacenters: Vec<Datacenter>,
    /// Injected faults, in order; empty for an external federation.
    pub faults: Vec<InjectedFault>,
    pub expectations: Vec<ExpectationResult>,
    /// Steps that could not be run. A drill with such a step does not pass.
    pub skipped_steps: Vec<SkippedStep>,
    /// What the federation has predicted before a datacenter was lost or drained.
    pub forecasts: Vec<RecordedForecast>,
    /// The instances of the services; empty for an external federation.
    pub instances: Vec<TargetInstance>,
    /// KV requests and registrations, unordered.
    pub operations: Vec<RecordedOperation>,
    /// Calls on keys that several clients write, by `DATACENTER: KEY`.
    pub shared_keys: BTreeMap<String, Vec<RegisterCall>>,
    /// Unordered.
    pub lookups: Vec<ServiceLookup>,
    /// Requests through sidecar proxies, by client; empty without a service mesh.
    pub proxy_clients: Vec<ProxyClientHistory>,
    /// The requests of the callers that send a steady load, unordered.
    pub caller_requests: Vec<CallerRequest>,
    /// The limits for these requests, each with the time from which it applies.
    pub caller_limits: Vec<(Duration, CallerLimits)>,
    /// Unordered.
    pub locks: Vec<LockHolding>,
    /// The requests of clients while they held a lock of a datacenter with sites, unordered.
    pub holder_requests: Vec<RecordedOperation>,
    /// Health that servers reported of datacenters, unordered.
    pub observations: Vec<HealthObservation>,
    /// Blocking queries that missed the last change of a key.
    pub missed_updates: Vec<String>,
    pub final_state: FinalState,
    pub load: MachineLoad,
    /// How many operations on keys the built-in clients started per second.
    pub rate: Option<u32>,
    /// Since when the requests of the clients succeeded before the first fault.
    pub measured_from: Duration,
    /// When the clients were asked to stop.
    pub ended: Duration,
}

impl DrillHistory {
    /// Returns when the first fault was injected; zero for an external federation.
    pub fn first_fault_at(&self) -> Duration {
        self.faults.first().map_or(Duration::ZERO, |fault| fault.started_at)
    }

    /// Returns the latest time at which an injection was complete, or at which the clearing of a fault began.
    pub fn last_change(&self) -> Duration {
        let changes = self.faults.iter().map(|fault| fault.cleared_at.unwrap_or(fault.injected_at));
        changes.max().unwrap_or_default()
    }

    /// Tells whether requests to a node may fail because of a fault that has not been cleared.
    pub fn is_affected(&self, label: &str) -> bool {
        let mut active = self.faults.iter().filter(|fault| fault.cleared_at.is_none());
        active.any(|fault| {
            fault.affected.nodes.contains(label) || fault.affected.isolated.contains(label)
        })
    }

    /// Whether a node did not respond because of a fault. Its failures say nothing about others.
    pub fn was_unresponsive(&self, label: &str, start: Duration, end: Duration) -> bool {
        self.faults.iter().any(|fault| fault.explains_silence(label, start, end))
    }

    /// Returns the requests whose agent could respond.
    pub(crate) fn answerable_operations(&self) -> impl Iterator<Item = &RecordedOperation> {
        self.operations.iter().filter(|op| !self.was_unresponsive(&op.via.label, op.start, op.end))
    }

    /// Returns the lookups whose agent could respond.
    pub(crate) fn answerable_lookups(&self) -> impl Iterator<Item = &ServiceLookup> {
        self.lookups.iter().filter(|it| !self.was_unresponsive(&it.via.label, it.start, it.end))
    }

    pub(crate) fn proxy_calls(&self) -> impl Iterator<Item = (&UpstreamRoute, &ProxyCall)> {
        let clients = self.proxy_clients.iter();
        clients.flat_map(|client| client.calls.iter().map(|call| (&client.route, call)))
    }

    /// Whether faults have left the callers in a datacenter no instance of a service that they can reach.
    pub fn was_unreachable(&self, service: &str, from: &Datacenter, time: Range<Duration>) -> bool {
        let all = self.instances.iter().filter(|it| *it.service == *service);
        let mut all = all.filter(|it| it.callers.contains(from)).peekable();
        let is_hit = |it| self.faults.iter().any(|fault| fault.hides(it, from, &time));
        all.peek().is_some() && all.all(is_hit)
    }

    /// Returns the cause if other work on the machine explains why the requests at the end of the drill have timed out.
    pub fn explain_end(&self) -> Option<String> {
        self.load.explain(self.ended..Duration::MAX, Duration::ZERO)
    }

    /// Converts a time to seconds since the first fault.
    pub fn seconds_since_fault(&self, at: Duration) -> f64 {
        at.as_secs_f64() - self.first_fault_at().as_secs_f64()
    }

    /// Returns an entry for the timeline of the report.
    pub(crate) fn event(&self, at: Duration, kind: EventKind, who: &str, what: &str) -> DrillEvent {
        let at_seconds = self.seconds_since_fault(at);
        DrillEvent { at_seconds, kind, who: who.to_owned(), what: what.to_owned() }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InjectedFault {
    /// Such as `kill dc2`.
    pub what: String,
    /// Whether the fault moves lookups away gradually, so that the size of each step has a limit.
    pub drains_in_steps: bool,
    pub started_at: Duration,
    /// When the injection was complete.
    pub injected_at: Duration,
    /// When a flapping link was up between two rounds.
    pub pauses: Vec<Range<Duration>>,
    pub cleared_at: Option<Duration>,
    /// When the federation had fully recovered.
    pub recovered_at: Option<Duration>,
    pub affected: AffectedTargets,
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{step}: {reason}")]
pub struct SkippedStep {
    pub step: String,
    pub reason: String,
}

/// The blast radius of a fault.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AffectedTargets {
    /// Requests to these nodes may fail: labels such as `server-1.dc2`.
    pub nodes: BTreeSet<String>,
    /// Processes that do not respond at all.
    pub unresponsive: BTreeSet<String>,
    /// Nodes that are cut off with their site. They only reach a minority of a datacenter with sites.
    pub isolated: BTreeSet<String>,
    /// Datacenters that may have no leader, each with the time when it had one again.
    pub leaderless: BTreeMap<Datacenter, Option<Duration>>,
    /// Links between datacenters that drop all packets in at least one direction.
    pub cut_links: BTreeSet<(Datacenter, Datacenter)>,
    /// Whether `cut_links` drop only some packets. Requests may fail, but no datacenter has to be marked as lost.
    pub is_lossy: bool,
    /// Datacenters that may be marked as lost, or mark others as lost.
    pub lost: BTreeSet<Datacenter>,
    /// Datacenters that lost their stored keys.
    pub erased: BTreeSet<Datacenter>,
}

/// The answer of `failover explain` before a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedForecast {
    /// The datacenter that is lost or drained.
    pub target: Datacenter,
    /// Index of the fault.
    pub fault: usize,
    /// When lookups have to match the forecast: from the moment the fault should have taken effect until the faults change.
    pub due: Range<Duration>,
    /// The error says why there is no forecast.
    pub predictions: Result<Predictions, String>,
}

/// By the datacenter of the callers and the service.
pub type Predictions = BTreeMap<(Datacenter, Arc<str>), Prediction>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Prediction {
    /// The datacenters whose instances will answer.
    pub datacenters: BTreeSet<String>,
    /// Whether other datacenters may answer instead. That can happen if lookups are still moving back after an earlier
    /// fault, or if they go to the nearest datacenter, which depends on measured round-trip times.
    pub may_change: bool,
}

/// Multiple of a limit for which the drill keeps waiting, to measure by how much it is exceeded.
pub(crate) const OBSERVATION_FACTOR: u32 = 2;

/// A state that the drill waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectationResult {
    pub state: StateDescription,
    pub since: Duration,
    pub limit: Duration,
    /// `None`: not reached while the drill waited.
    pub met_at: Option<Duration>,
    /// What was missing when the wait ended.
    pub missing: String,
}

impl fmt::Display for ExpectationResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { state: StateDescription { what, failure, .. }, since, met_at, missing, .. } =
            self;
        match met_at {
            Some(at) => write!(f, "{what}: after {:.1} s", at.saturating_sub(*since).as_secs_f64()),
            None => write!(f, "{failure}: {missing}"),
        }
    }
}

/// An agent that clients send requests to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentEndpoint {
    pub dc: Datacenter,
    /// `node.dc`.
    pub label: String,
    pub role: NodeRole,
    /// Address of the HTTP API.
    pub http: SocketAddr,
    /// Address of the DNS server, if known.
    pub dns: Option<SocketAddr>,
}

impl AgentEndpoint {
    /// Describes the agent that has returned this configuration.
    pub(crate) fn of(config: &AgentConfig, http: SocketAddr) -> Self {
        let role = if config.server { NodeRole::Server } else { NodeRole::Client };
        let label = format!("{}.{}", config.node_name, config.datacenter);
        Self { dc: config.datacenter.clone(), label, role, http, dns: None }
    }
}

/// A request of a client.
#[derive(Debug, Clone)]
pub struct RecordedOperation {
    /// The agent that received it.
    pub via: Arc<AgentEndpoint>,
    /// The target datacenter.
    pub to: Datacenter,
    pub kind: OperationKind,
    /// The key or service instance.
    pub key: Arc<str>,
    pub start: Duration,
    pub end: Duration,
    /// Age of the data according to the response.
    pub age: Duration,
    pub outcome: OperationOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// Writes a new key with `cas=0`.
    Create,
    /// Writes a new key unconditionally.
    Put,
    /// Writes a key that other clients write, too.
    WriteShared,
    /// Reads in the default consistency mode.
    Read,
    /// Reads with `?consistent`.
    ReadConsistent,
    /// Reads with `?stale`.
    ReadStale,
    /// Registers a service instance with an agent.
    Register,
    /// Deregisters it.
    Deregister,
}

impl OperationKind {
    pub fn is_write(self) -> bool {
        !matches!(self, Self::Read | Self::ReadConsistent | Self::ReadStale)
    }

    /// Tells whether an agent handles the request without its servers.
    pub(crate) fn is_registration(self) -> bool {
        matches!(self, Self::Register | Self::Deregister)
    }

    /// Returns the kind of request as named in the report.
    pub fn series(self) -> &'static str {
        match self {
            Self::Read | Self::ReadConsistent => "read",
            Self::ReadStale => "stale",
            _ => "write",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationOutcome {
    /// Success; a write was acknowledged.
    Done,
    /// The check-and-set condition was not met.
    Conflict,
    /// The response contradicts an earlier one.
    WrongAnswer(String),
    Error {
        status: u16,
        text: String,
    },
    /// No connection, so the request had no effect.
    NoConnection(String),
    /// No response, so the effect is unknown.
    NoAnswer(String),
}

impl RecordedOperation {
    pub fn duration(&self) -> Duration {
        self.end.saturating_sub(self.start)
    }

    /// Whether the request was processed, including a failed check-and-set.
    pub fn succeeded(&self) -> bool {
        matches!(self.outcome, OperationOutcome::Done | OperationOutcome::Conflict)
    }
}

/// A service lookup, followed by a request to one of the returned instances.
#[derive(Debug, Clone)]
pub struct ServiceLookup {
    pub via: Arc<AgentEndpoint>,
    pub service: Arc<str>,
    pub method: LookupMethod,
    pub start: Duration,
    pub end: Duration,
    pub result: LookupResult,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum LookupMethod {
    /// HTTP API with `?stale`.
    #[display("HTTP")]
    Http,
    #[display("DNS")]
    Dns,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupResult {
    /// Instances, with labels where these are known.
    Instances {
        labels: Vec<Arc<str>>,
        /// Age of the data according to the response.
        age: Duration,
        /// Whether the instance that was called responded; `None`: none was called.
        answered: Option<bool>,
    },
    NoInstances,
    /// An error, or no response.
    Failed(String),
}

impl ServiceLookup {
    /// Whether the client reached an instance.
    pub fn reached_instance(&self) -> bool {
        matches!(&self.result, LookupResult::Instances { labels, answered, .. }
            if !labels.is_empty() && *answered != Some(false))
    }
}

/// The requests of one client to an upstream of a sidecar.
#[derive(Debug, Clone)]
pub struct ProxyClientHistory {
    pub route: UpstreamRoute,
    /// In the order of their end.
    pub calls: Vec<ProxyCall>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyCall {
    pub start: Duration,
    pub end: Duration,
    /// The instance that responded, or why none did.
    pub result: Result<ServiceIdentity, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerRequest {
    /// The datacenter of the caller.
    pub dc: Datacenter,
    pub kind: CallerKind,
    pub start: Duration,
    /// `None` if no instance has responded.
    pub answered_by: Option<Datacenter>,
    pub has_failed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum CallerKind {
    #[display("proxies")]
    Proxy,
    #[display("DNS clients")]
    Dns,
}

/// A period in which a client held a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockHolding {
    /// The datacenter that has the lock.
    pub dc: Datacenter,
    pub key: &'static str,
    /// The agent of the client.
    pub via: Arc<AgentEndpoint>,
    pub session: Arc<str>,
    /// The fencing number; 0 if the response had none.
    pub fence: u64,
    /// When the client received the lock.
    pub start: Duration,
    /// When the last successful renewal of the session was sent.
    pub renewed: Duration,
    /// When the client stopped using the lock.
    pub end: Duration,
    pub end_reason: LockEndReason,
}

impl LockHolding {
    /// Returns the name of the lock in reports.
    pub fn lock_name(&self) -> String {
        format!("{} of {}", self.key, self.dc)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockEndReason {
    /// The clients were asked to stop.
    Stopped,
    /// The session was not renewed for its TTL.
    NotRenewed,
    /// The datacenter ended the session before that.
    SessionEnded,
}

/// The health of a datacenter as reported by a server, valid until its next observation.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{of} is {health} according to {server}")]
pub struct HealthObservation {
    pub at: Duration,
    /// The server, as `node.dc`.
    pub server: Arc<str>,
    /// The server's datacenter.
    pub by: Datacenter,
    /// The datacenter whose health is reported.
    pub of: Datacenter,
    /// [`Health::Unknown`] if the server did not respond.
    pub health: OpenEnum<Health>,
}

impl HealthObservation {
    pub(crate) fn is_one_of(&self, states: &[Health]) -> bool {
        states.iter().any(|state| self.health == *state)
    }
}

/// State of the federation after the drill.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FinalState {
    /// Keys by datacenter; datacenters that could not be read are missing.
    pub stored: BTreeMap<Datacenter, Vec<KvEntry>>,
    /// IDs of the registered test instances by datacenter; datacenters that could not be read are
    /// missing.
    pub registered: BTreeMap<Datacenter, BTreeSet<String>>,
    /// Missing configuration entries; `None` if the drill wrote none.
    pub missing_config_entries: Option<Vec<String>>,
    /// Datacenters that do not follow the promoted primary; `None` if the drill promoted none.
    pub unfollowed_primary: Option<Vec<String>>,
    /// `None` for an external federation.
    pub processes: Option<ProcessFindings>,
}

/// Problems of the processes that the drill started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessFindings {
    /// Servers whose data differs from the others of their datacenter.
    pub diverged: Vec<String>,
    /// Processes that exited unexpectedly.
    pub crashed: Vec<String>,
    /// Processes whose memory or open files grew too much.
    pub grown: Vec<String>,
    /// Warnings of proxies about certificates.
    pub certificate_errors: Vec<String>,
}

/// Returns the value of a key; empty if it has none, or if the value is not UTF-8.
pub(crate) fn stored_text(entry: &KvEntry) -> String {
    String::from_utf8(STANDARD.decode(entry.base64()).unwrap_or_default()).unwrap_or_default()
}
