//! Runs a plan as local processes or in containers, for `causeway topology up` and drills.
//!
//! ```text
//!   plan -> layout (names, addresses, directories) -> files (certificates, configuration)
//!        -> processes (`causeway agent -config-file ...`) -> ready
//! ```
//!
//! Each node has its own loopback address and uses the standard ports. All files of a run are in
//! one directory ([`run_dir`]). Processes exit when their parent does, for whatever reason
//! ([`process`]). Containers of a killed run are removed by the next run in containers. Only
//! processes started here are ever signalled.

pub mod border;
pub mod certificates;
pub mod config;
pub(crate) mod containers;
pub mod control;
pub mod disk_stall;
pub mod error;
pub mod faults;
pub mod layout;
pub mod loopback;
pub mod mesh_authority;
pub mod process;
pub mod progress;
pub mod proxies;
pub mod ready;
pub mod relay;
pub mod runs;
pub mod saved_state;
pub mod services;
pub mod state;

pub(crate) mod credentials;
pub(crate) mod links;
pub(crate) mod run_dir;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use time::OffsetDateTime;
use tokio::time::Instant;
use topology::plan::TopologyPlan;

use crate::{
    http_client::HttpClient,
    processes::{
        border::Borders,
        containers::ComposeProject,
        credentials::CertificateIssuer,
        error::{ExitedNode, ProcessesError},
        layout::{FederationLayout, HTTP_PORT},
        loopback::LoopbackBlock,
        process::{ChildProcess, ProgramSpec, log_tail},
        progress::ProgressReporter,
        relay::PacketRelay,
        run_dir::RunDir,
        state::RunState,
    },
};

/// Timeout of SIGTERM before a process is killed.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(5);

const READY_POLL_INTERVAL: Duration = Duration::from_millis(150);

/// The subcommand that runs a service instance.
const DEMO_SERVICE_COMMAND: &str = "demo-service";

/// Number of log lines shown when a node exits unexpectedly.
const LOG_TAIL_LINES: usize = 12;

#[derive(Debug, Clone)]
pub struct LaunchConfig {
    pub plan: TopologyPlan,
    /// The binary for the nodes: this one, or another one with the same configuration format.
    pub binary: PathBuf,
    /// The binary that nodes run until they are upgraded.
    pub earlier: Option<PathBuf>,
    /// The running binary, always used for the services.
    pub own_binary: PathBuf,
    pub security: Security,
    /// Directory for configuration, data and logs; `None`: a temporary directory.
    pub dir: Option<PathBuf>,
    /// Which packets between nodes are relayed, so that links can be degraded.
    pub relayed: RelayScope,
    /// Where the search for free addresses starts.
    pub seed: u32,
    /// Start of the certificates' validity.
    pub now: OffsetDateTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Security {
    /// Mutual TLS with an authority created for this run.
    Certificates,
    /// No TLS, to compare with other programs.
    Plain,
}

/// Which packets between nodes pass through this process, which can delay and drop them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayScope {
    /// Direct connections.
    Off,
    /// Packets between datacenters, and those of the WAN pool within a datacenter.
    Wan,
    /// All packets. Required to split a datacenter.
    All,
}

impl RelayScope {
    /// Returns what the links of a plan need. The servers of a datacenter with sites use them, too.
    pub fn of_plan(plan: &TopologyPlan) -> Self {
        match (plan.links.is_unimpaired(), plan.stretched()) {
            (true, _) => Self::Off,
            (false, None) => Self::Wan,
            (false, Some(_)) => Self::All,
        }
    }
}

/// A node, gateway, proxy or service instance.
#[derive(Debug)]
struct ManagedProcess {
    program: ProgramSpec,
    /// `None` while it is stopped.
    process: Option<ChildProcess>,
    /// Whether it runs the earlier version, until it is upgraded.
    outdated: bool,
}

/// A running plan.
#[derive(Debug)]
pub struct LocalFederation {
    pub layout: FederationLayout,
    /// For the requests to the nodes.
    pub(crate) http: HttpClient,
    /// Gateways first.
    processes: Vec<ManagedProcess>,
    /// `None` if packets are not relayed, as between containers.
    relay: Option<PacketRelay>,
    borders: Borders,
    issuer: Option<CertificateIssuer>,
    platform: Platform,
    dir: RunDir,
}

/// Where the nodes of a plan run.
#[derive(Debug)]
enum Platform {
    /// Local processes.
    Processes {
        binary: PathBuf,
        earlier: Option<PathBuf>,
        own_binary: PathBuf,
        _block: LoopbackBlock,
    },
    Containers(ComposeProject),
}

impl LocalFederation {
    /// Writes the files of a plan and starts all processes. They are not ready yet. Must be called
    /// within a tokio runtime.
    pub fn start(config: LaunchConfig) -> Result<Self, ProcessesError> {
        let LaunchConfig { plan, binary, earlier, own_binary, security, dir, relayed, seed, now } =
            config;
        let dir = RunDir::create(dir.as_deref(), &std::env::temp_dir(), now)?;
        let (block, layout, state) = allocate_addresses(&plan, relayed, seed, dir.path())?;
        let mut issuer = match security {
            Security::Plain => None,
            Security::Certificates if dir.is_persistent() => {
                Some(CertificateIssuer::load_or_create(dir.path(), now)?)
            }
            Security::Certificates => Some(CertificateIssuer::create(dir.path(), now)?),
        };
        credentials::write(&layout, &state.gossip_key, issuer.as_mut())?;
        let relay = links::start_relay(&layout, relayed)?;
        let mut processes = managed_processes(&layout);
        for managed in &mut processes {
            managed.outdated = earlier.is_some() && !managed.program.runs(DEMO_SERVICE_COMMAND);
        }
        let platform = Platform::Processes { binary, earlier, own_binary, _block: block };
        let borders = Borders::open(&layout)?;
        let http = HttpClient::new();
        let mut federation =
            Self { layout, http, processes, relay, borders, issuer, platform, dir };
        federation.set_relayed_links(&[])?;
        federation.start_where(|_| true)?;
        Ok(federation)
    }

    /// Starts a plan in existing containers. Takes ownership of the directory.
    pub(crate) fn start_in_containers(
        layout: FederationLayout,
        issuer: CertificateIssuer,
        project: ComposeProject,
        dir: RunDir,
    ) -> Result<Self, ProcessesError> {
        let processes = managed_processes(&layout);
        let platform = Platform::Containers(project);
        let issuer = Some(issuer);
        let borders = Borders::default();
        let http = HttpClient::new();
        let mut federation =
            Self { layout, processes, http, relay: None, borders, issuer, platform, dir };
        federation.start_where(|_| true)?;
        Ok(federation)
    }

    /// Returns the directory with configuration, data and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Describes what was started.
    pub fn summary(&self) -> String {
        let servers = self.layout.servers().count();
        let nodes = self.layout.nodes.len();
        let clients = nodes - servers;
        let dir = self.dir().display();
        let gateways = match self.layout.gateways.len() {
            0 => String::new(),
            count => format!(" behind {count} gateways"),
        };
        let instances = self.layout.instances.len();
        let proxies = match self.layout.proxies.len() {
            0 => String::new(),
            count => format!(" with {count} proxies"),
        };
        format!(
            "started {servers} servers{gateways}, {clients} client agents and \
             {instances} service instances{proxies} in {dir}"
        )
    }

    /// Waits until all nodes are ready, and reports the progress.
    pub async fn wait_until_ready(
        &mut self,
        progress: &dyn ProgressReporter,
        within: Duration,
    ) -> Result<(), ProcessesError> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(exited) = self.take_exited()?.into_iter().next() {
                return Err(ProcessesError::NodeExited(exited));
            }
            let result = ready::check(&self.http, &self.layout).await;
            let (Ok(summary) | Err(summary)) = &result;
            progress.live(summary);
            let Err(summary) = result else { return Ok(()) };
            if Instant::now() >= deadline {
                let dir = self.dir().to_owned();
                return Err(ProcessesError::NotReady { within, summary, dir });
            }
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Returns the nodes that exited unexpectedly since the last call.
    pub fn take_exited(&mut self) -> Result<Vec<ExitedNode>, ProcessesError> {
        let mut all = Vec::new();
        for ManagedProcess { program, process, .. } in &mut self.processes {
            let Some(running) = process else { continue };
            let exited = running.exit_status().map_err(|source| program.signal_error(source))?;
            if let Some(status) = exited {
                *process = None;
                let log = log_tail(&program.log(), LOG_TAIL_LINES);
                let node = program.label.clone();
                all.push(ExitedNode { node, status: status.to_string(), log });
            }
        }
        Ok(all)
    }

    fn start_where(
        &mut self,
        wanted: impl Fn(&ManagedProcess) -> bool,
    ) -> Result<(), ProcessesError> {
        for managed in &mut self.processes {
            if managed.process.is_none() && wanted(managed) {
                managed.process = Some(self.platform.start(managed)?);
            }
        }
        Ok(())
    }

    /// Stops all processes. Returns the run directory if it still exists.
    pub async fn stop(mut self, keep: Keep) -> Result<Option<PathBuf>, ProcessesError> {
        let exited = self.terminate(&self.labels()).await;
        let removed = match &self.platform {
            Platform::Processes { .. } => Ok(()),
            Platform::Containers(project) => project.remove().await,
        };
        let left = match keep {
            Keep::Files => self.dir.keep().map(Some),
            Keep::Nothing => self.dir.discard(),
        };
        exited.and(removed).and(left)
    }
}

impl Platform {
    fn start(&self, managed: &ManagedProcess) -> Result<ChildProcess, ProcessesError> {
        let program = &managed.program;
        let (started, binary) = match self {
            Self::Processes { binary, earlier, own_binary, .. } => {
                let binary = match earlier {
                    _ if program.runs(DEMO_SERVICE_COMMAND) => own_binary,
                    Some(earlier) if managed.outdated => earlier,
                    _ => binary,
                };
                (ChildProcess::spawn(binary, program), binary.clone())
            }
            Self::Containers(project) => {
                let container = project.container(&program.label)?;
                let started =
                    ChildProcess::start(container.start(), Some(container.clone()), program);
                (started, containers::ENGINE.into())
            }
        };
        started.map_err(|source| ProcessesError::Spawn { binary, source })
    }
}

/// What remains of a run in a temporary directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Configuration, data and logs.
    Files,
    Nothing,
}

/// Allocates the addresses of all nodes. A directory with an earlier run determines its addresses.
fn allocate_addresses(
    plan: &TopologyPlan,
    relayed: RelayScope,
    seed: u32,
    dir: &Path,
) -> Result<(LoopbackBlock, FederationLayout, RunState), ProcessesError> {
    let previous = RunState::read(dir)?;
    let block = match previous.as_ref().map(|previous| previous.block) {
        None => LoopbackBlock::claim(seed, HTTP_PORT)
            .map_err(|source| ProcessesError::NoFreeAddresses { source })?,
        Some(block) => LoopbackBlock::claim_exact(block, HTTP_PORT).map_err(|source| {
            ProcessesError::AddressesInUse { path: dir.to_owned(), block, source }
        })?,
    };
    let layout = FederationLayout::new(plan, block.addresses(relayed), dir);
    let state = RunState::new(&layout, block.second_octet, previous.as_ref());
    if let Some(previous) = previous.filter(|previous| previous.nodes != state.nodes) {
        return Err(ProcessesError::OtherPlan { path: dir.to_owned(), nodes: previous.summary() });
    }
    state.write(dir)?;
    Ok((block, layout, state))
}

/// Returns all programs to run. Services start before the agents that check them.
fn managed_processes(layout: &FederationLayout) -> Vec<ManagedProcess> {
    let configured = ProgramSpec::configured;
    let gateways = layout.gateways.iter().map(|it| configured("gateway", it.label(), &it.dir));
    let instances = layout.instances.iter();
    let instances = instances.map(|it| configured(DEMO_SERVICE_COMMAND, it.label(), &it.dir));
    let nodes = layout.nodes.iter().map(|it| configured("agent", it.label(), &it.dir));
    let proxies = layout.proxies.iter().map(|it| ProgramSpec {
        arguments: it.arguments().into_iter().map(Into::into).collect(),
        label: it.label(),
        dir: it.dir.clone(),
    });
    let programs = gateways.chain(instances).chain(nodes).chain(proxies);
    programs.map(|program| ManagedProcess { program, process: None, outdated: false }).collect()
}
