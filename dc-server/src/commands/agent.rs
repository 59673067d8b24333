//! `causeway agent`: runs a server or a client agent until it is stopped.

mod account;
mod auto_reload;
mod pid_file;
pub(super) mod systemd;

use std::{
    env, fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use cli::{
    CliCommand,
    account::is_trial,
    flags::{self, ArgumentCount},
    logging::{self, Logging},
    release::{self, Revision},
};
use client::forward_proxy::ForwardProxies;
use drills::processes::process::{PARENT_PIPE, allow_parent_to_trace, request_parent_death_signal};
use host::{metrics::MetricsRegistry, process_limits};
use lan_agent::agent::process::{self, ProcessHandles, ReloadRequests, ReloadResult};
use time::OffsetDateTime;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use uuid::Uuid;

use self::pid_file::PidFile;
use crate::{
    commands::{gossip_key, health_check::HealthResponder},
    config::{
        self, AgentConfig, HostInfo, LoadedConfig, agent::addresses::AdvertisedEndpoint,
        environment::EnvironmentSources, flags::ConfigSources,
    },
    data_dir::{self, consul_client, permissions},
    node::{
        self, Environment, LocalNode, auto_config, gossip_keys,
        join::JoinAddresses,
        reload::Reloader,
        telemetry::{self, environment::OtelEnvironment},
    },
};

const USAGE: &str = "\
Usage: causeway agent [options]

  Runs a server (with -server) or a client agent, which forwards requests to the
  servers of its datacenter.

  A single server for development, with all state in memory:

      $ causeway agent -dev

  One of three servers of a datacenter:

      $ causeway agent -server -bootstrap-expect=3 -data-dir=/var/lib/causeway \\
          -retry-join=10.0.0.1 -retry-join=10.0.0.2 -config-file=tls.hcl

Options:
";

/// Timeout of a graceful shutdown. Leaving both pools and stopping all components takes less time,
/// unless the disk does not respond.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) const COMMAND: CliCommand =
    CliCommand::long_running("agent", "Run a server or a client agent", help, |args, start| {
        Box::pin(async move { run(&args, start.revision).await })
    });

fn help(_args: &[String]) -> String {
    format!("{USAGE}{}", flags::help(&config::flags::all()))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    Interrupt,
    Terminate,
    /// SIGUSR2, which the unit of the package sends if the agent starts again at once.
    Restart,
    /// The parent process has exited.
    ParentExited,
    /// The agent stopped by itself, because it was told to leave.
    Stopped,
}

pub(super) async fn run(args: &[String], revision: Revision) -> anyhow::Result<ExitCode> {
    let all = config::flags::all();
    let args = flags::parse(&all, ArgumentCount::None, args)?;
    if args.help {
        print!("{}", help(&[]));
        return Ok(ExitCode::SUCCESS);
    }
    let mut sources = ConfigSources::from_args(&args)?;
    let variables = config::environment::variables();
    sources.environment = EnvironmentSources::new(&variables);
    if env::args_os().take(2).any(config::environment::is_consul) {
        // As in Consul's image, `consul agent` only reads the files that it names.
        sources.environment.config_dir.take_if(|dir| !sources.paths.contains(dir));
    }
    let otel = OtelEnvironment::read(variable);
    sources.fragments.extend(otel.settings);
    let mut loaded = config::load(&sources, &HostInfo::detect())?;
    loaded.warnings.extend(otel.warnings);
    if is_trial(&variables) {
        return account::check_access(&loaded).map(|()| ExitCode::SUCCESS);
    }
    if let Err(reason) = account::leave_root(&variables, &sources, &loaded.agent) {
        loaded.warnings.push(format!("the agent runs as root: {reason:#}"));
    }
    process_limits::ignore_file_size_signal()?;
    // Use the maximum that the system allows. Raft must be able to create log files even if
    // clients open many connections.
    let _allowed = process_limits::raise_open_file_limit(u64::MAX);
    api::poll::align();
    let registry = MetricsRegistry::default();
    // Must precede logging, which counts dropped lines.
    let metrics = registry.install();
    let logging = logging::start_with_syslog(&loaded.agent.log, loaded.agent.syslog.as_ref())?;
    if let Err(reason) = metrics {
        warn!(%reason, "could not start metrics");
    }
    let outcome = serve(sources, loaded, registry, &logging, revision).await;
    Ok(logging.finish(outcome))
}

/// Runs the agent until a signal or a request stops it.
async fn serve(
    mut sources: ConfigSources,
    loaded: LoadedConfig,
    registry: MetricsRegistry,
    logging: &Logging,
    revision: Revision,
) -> anyhow::Result<()> {
    // By default, this signal would end the agent while it starts.
    let hangup = signal(SignalKind::hangup())?;
    let mut signals = StopSignals::new()?;
    let health_check = HealthResponder::start();
    for warning in &loaded.warnings {
        warn!("{warning}");
    }
    if let Some(dir) = &loaded.agent.data_dir {
        // Before anything uses the directory.
        data_dir::check(dir, loaded.agent.role)?;
        consul_client::take_over(dir, OffsetDateTime::now_utc().unix_timestamp())?;
    }
    let loading = auto_config::load(&mut sources, loaded);
    let Some(mut loaded) = signals.unless_stopped(loading).await? else { return Ok(()) };
    if !loaded.agent.disable_keyring_file {
        gossip_key::restore(&mut loaded.agent)?;
    }
    let config = loaded.agent.clone();
    if let Some(dir) = &config.data_dir {
        permissions::restrict(dir, config.data_dir_access());
    }
    let (reloads, requests) = process::reload_channel();
    let process = ProcessHandles { registry, reloads, log: Arc::new(logging.streams.clone()) };
    let environment = environment(&config, process, revision);
    let _exporters = telemetry::start(&config, &environment, &logging.spans)?;
    let starting = node::start(&config, environment);
    let Some(node) = signals.unless_stopped(starting).await? else { return Ok(()) };
    health_check.report_started();
    logging.print(&banner(&config, &node));
    let _pid_file = config.pid_file.as_deref().map(PidFile::write).transpose()?;
    let changes = auto_reload::watch(&sources, &loaded);
    let reloader = Reloader::new(&node, sources, loaded, logging.level.clone());
    let reason =
        run_until_stopped(&config, node, reloader, (hangup, requests, changes), signals, logging)
            .await?;
    info!(?reason, "stopped");
    Ok(())
}

/// Runs the node. Signals reload the configuration or stop the agent.
async fn run_until_stopped(
    config: &AgentConfig,
    node: LocalNode,
    mut reloader: Reloader,
    (mut hangup, mut requests, mut changes): (Signal, ReloadRequests, mpsc::Receiver<()>),
    mut signals: StopSignals,
    logging: &Logging,
) -> anyhow::Result<StopReason> {
    let agent = node.agent().clone();
    let mut running = tokio::spawn(node.run());
    systemd::ready();
    let _watchdog = AbortOnDropHandle::new(tokio::spawn(systemd::run_watchdog()));
    let mut parent_exited = std::pin::pin!(parent_exited());
    let reason = loop {
        tokio::select! {
            biased;
            result = &mut running => {
                result.context("the agent failed")??;
                return Ok(StopReason::Stopped);
            }
            reason = signals.next() => break reason,
            () = &mut parent_exited => break StopReason::ParentExited,
            // The result is logged.
            _ = hangup.recv() => drop(reload(&mut reloader, logging).await),
            Some(()) = changes.recv() => drop(reload(&mut reloader, logging).await),
            request = requests.next() => {
                let result = reload(&mut reloader, logging).await;
                // The client may have disconnected in the meantime.
                let _disconnected = request.send(result);
            }
        }
    };
    let leave = match reason {
        StopReason::Interrupt => config.leave.on_interrupt,
        StopReason::Terminate => config.leave.on_terminate,
        StopReason::Restart | StopReason::ParentExited | StopReason::Stopped => false,
    };
    info!(?reason, leave, "stopping");
    systemd::stopping();
    let shutdown = async {
        if leave && let Err(error) = agent.leave(false).await {
            warn!(%error, "graceful leave failed; peers will see this node as failed");
        }
        agent.stopping().cancel();
        (&mut running).await
    };
    tokio::select! {
        biased;
        result = shutdown => result.context("the agent failed")??,
        _ = signals.next() => {
            warn!("second signal received, stopping immediately");
        }
        () = sleep(STOP_TIMEOUT) => {
            warn!(timeout = ?STOP_TIMEOUT, "graceful shutdown timed out, exiting");
        }
    }
    Ok(reason)
}

/// Reloads the configuration and reopens the log file.
async fn reload(reloader: &mut Reloader, logging: &Logging) -> ReloadResult {
    systemd::reloading();
    logging.reopen();
    let result = reloader.reload().await;
    systemd::ready();
    result
}

/// The first process of a container ignores these signals unless it handles them.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    restart: Signal,
}

impl StopSignals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            restart: signal(SignalKind::user_defined2())?,
        })
    }

    async fn next(&mut self) -> StopReason {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => StopReason::Interrupt,
            _ = self.terminate.recv() => StopReason::Terminate,
            _ = self.restart.recv() => StopReason::Restart,
        }
    }

    /// Runs a step of the start, which can wait for servers. `None` after a signal.
    async fn unless_stopped<T>(
        &mut self,
        step: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<Option<T>> {
        tokio::select! {
            biased;
            result = step => result.map(Some),
            reason = self.next() => {
                info!(?reason, "stopped while starting");
                Ok(None)
            }
        }
    }
}

/// Waits until the parent process exits, if the parent requested this. Otherwise never returns.
pub(super) async fn parent_exited() {
    if env::var_os(PARENT_PIPE).is_none_or(|value| value != "1") {
        return std::future::pending().await;
    }
    if let Err(error) = request_parent_death_signal() {
        warn!(
            %error,
            "could not request a parent-death signal; \
             this process may outlive its parent while suspended"
        );
    }
    allow_parent_to_trace();
    let (sender, parent_closed) = oneshot::channel::<()>();
    // A separate thread, because a blocking read of standard input cannot be cancelled.
    std::thread::spawn(move || {
        let _sender = sender;
        let mut bytes = [0; 64];
        while !matches!(io::stdin().read(&mut bytes), Ok(0) | Err(_)) {}
    });
    // The sender is only dropped, never used.
    let _closed = parent_closed.await;
}

fn environment(config: &AgentConfig, process: ProcessHandles, revision: Revision) -> Environment {
    let now = OffsetDateTime::now_utc();
    Environment {
        seed: Uuid::new_v4().as_u64_pair().1,
        boot: Instant::now(),
        boot_ms: u64::try_from(now.unix_timestamp_nanos() / 1_000_000).unwrap_or_default(),
        process,
        revision,
        join: JoinAddresses::new(config),
        development_ca_dir: development_ca_dir(),
        proxies: ForwardProxies::from_variables(variable),
        docker_host: variable("DOCKER_HOST").unwrap_or_default(),
    }
}

/// Returns `None` if the environment variable is missing or not UTF-8.
fn variable(name: &str) -> Option<String> {
    env::var_os(name)?.into_string().ok()
}

/// Returns the directory of the user's development CA.
fn development_ca_dir() -> PathBuf {
    let state = env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let home = || env::var_os("HOME").map(|home| Path::new(&home).join(".local/state"));
    match state.or_else(home) {
        Some(directory) => directory.join("causeway/development-ca"),
        None => {
            let user = fs::metadata("/proc/self").map(|process| process.uid()).unwrap_or_default();
            env::temp_dir().join(format!("causeway-{user}-development-ca"))
        }
    }
}

/// Returns the startup message, in the format of Consul.
fn banner(config: &AgentConfig, node: &LocalNode) -> String {
    let profile = &node.agent().config.me;
    let port = |endpoint: Option<AdvertisedEndpoint>| {
        endpoint.map_or(-1, |endpoint| i32::from(endpoint.advertise.port()))
    };
    let addresses = &config.addresses;
    let revision = match node.agent().config.revision {
        "" => String::new(),
        revision => format!("          Revision: '{revision}'\n"),
    };
    let ports = format!(
        "LAN: {}, Server: {}, WAN: {}",
        addresses.lan.advertise.port(),
        port(config.is_server().then_some(addresses.link)),
        port(addresses.wan)
    );
    format!(
        "==> Starting Causeway agent...
           Version: '{}'
{revision}           Node ID: '{}'
         Node name: '{}'
        Datacenter: '{}'
            Server: {} (Expect: {})
       Client Addr: [{}]
      Cluster Addr: {} ({ports})
           Encrypt: Gossip: {}, TLS: true

==> Log data will now stream in as it occurs:

",
        release::VERSION,
        profile.id,
        profile.name,
        profile.dc,
        config.is_server(),
        config.bootstrap_expect,
        node.client_addresses().join(" "),
        addresses.lan.advertise.ip(),
        gossip_keys::primary(config).is_some(),
    )
}
