//! `causeway connect proxy`, `gateway`, `ingress` and `terminating`: their common flags, and the life
//! of their process.
//!
//! The first signal drains the connections; the second one ends the process at once.

pub(super) mod envoy;
pub(super) mod gateway;
pub(super) mod ingress;
pub(super) mod sidecar;
pub(super) mod terminating;

use std::{
    net::{Ipv4Addr, SocketAddr},
    num::NonZero,
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use api::gateway_mode::GatewayMode;
use cli::{
    Invocation,
    flags::{Flag, ParsedArgs},
    interrupt::Interrupt,
    logging::{self, LogOptions},
    release,
};
use discovery::instance::HostPort;
use host::{metrics::MetricsRegistry, process_limits};
use lan_agent::sockets::address;
use primitives::duration;
use proxy::{Limits, ProxyConfig, Role};
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;
use tracing::info;
use uuid::Uuid;

use crate::commands::agent::{self, systemd};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const CONNECTIONS_MAX: usize = 10_000;
const THREADS_MAX: usize = 1024;

/// As many as Linux usually permits at most.
const OPEN_FILES_WANTED: u64 = 1 << 20;

/// Open files other than the sockets of forwarded connections.
const RESERVED_FILES: u64 = 128;

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "drain-timeout=duration" =>
        "How long open connections may continue after their instance has left, or after a signal. The default is 30s.",
    "idle-timeout=duration" =>
        "Close connections without traffic after this time; 0 for never. The default is 1h.",
    "log-json" => "Log in JSON format.",
    "log-level=level" => "Log level: trace, debug, info, warn or err. The default is info.",
    "max-connections=number" =>
        "Open connections of each listener. The default is 10000, or what the limit for open files permits.",
    "metrics-addr=address:port" => "Serve metrics for Prometheus at /metrics of this address.",
    "threads=number" => "Threads that forward connections. The default is 1.",
};

const GATEWAY_MODE: Flag = Flag::new(
    "mesh-gateway=mode",
    "How other datacenters are reached: none (directly), local or remote. The default is that of the configuration entries.",
);

const BIND_ADDRESS: Flag = Flag::new(
    "bind-address=address:port",
    "Address to listen on, if it is not the registered one.",
);

fn run(call: &mut Invocation<'_>, role: Role) -> anyhow::Result<()> {
    let args = call.args;
    let log = log_options(args)?;
    let limits = connection_limits(args)?;
    let threads = args.number::<NonZero<usize>>("threads")?.map_or(1, NonZero::get);
    if threads > THREADS_MAX {
        bail!("-threads: at most {THREADS_MAX} are supported");
    }
    let metrics = socket_addr(args, "metrics-addr")?.map(|addr| (addr, MetricsRegistry::default()));
    if let Some((_, registry)) = &metrics {
        registry.install().map_err(|error| anyhow!(error))?;
    }
    // One thread has the lowest latency, and is enough for most services.
    let (mut runtime, agent) = call.client()?.into_parts();
    if threads > 1 {
        runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    }
    let ready = CancellationToken::new();
    let stopping = CancellationToken::new();
    let seed = Uuid::new_v4().as_u64_pair().1;
    let config = ProxyConfig { role, agent, limits, metrics, seed, ready, stopping };
    let _logging = logging::start(&log)?;
    let outcome = runtime.block_on(serve(config));
    runtime.shutdown_background();
    outcome
}

async fn serve(config: ProxyConfig) -> anyhow::Result<()> {
    let mut interrupt = Interrupt::listen()?;
    process_limits::ignore_file_size_signal()?;
    info!(version = release::VERSION, "proxy starting");
    let ready = config.ready.clone();
    let stopping = config.stopping.clone();
    let signals = async {
        interrupt.wait().await;
        systemd::stopping();
        stopping.cancel();
        interrupt.wait().await;
    };
    let supervision = async {
        ready.cancelled().await;
        systemd::ready();
        systemd::run_watchdog().await;
    };
    tokio::select! {
        outcome = proxy::run(config) => outcome?,
        () = signals => {}
        () = supervision => {}
        () = agent::parent_exited() => {}
    }
    info!("proxy stopped");
    Ok(())
}

fn log_options(args: &ParsedArgs) -> anyhow::Result<LogOptions> {
    let level =
        logging::parse_level(args.value("log-level").unwrap_or("info")).context("-log-level")?;
    Ok(LogOptions::without_file(level, args.is_set("log-json")))
}

fn connection_limits(args: &ParsedArgs) -> anyhow::Result<Limits> {
    let time = |flag: &str, default| {
        args.value(flag).map_or(Ok(default), duration::parse).with_context(|| format!("-{flag}"))
    };
    // Each connection has two sockets.
    let files =
        process_limits::raise_open_file_limit(OPEN_FILES_WANTED).saturating_sub(RESERVED_FILES);
    let possible = usize::try_from(files / 2).unwrap_or(usize::MAX).clamp(1, CONNECTIONS_MAX);
    Ok(Limits {
        connections_max: args.number("max-connections")?.map_or(possible, NonZero::get),
        idle_timeout: Some(time("idle-timeout", IDLE_TIMEOUT)?).filter(|it| !it.is_zero()),
        drain_timeout: time("drain-timeout", DRAIN_TIMEOUT)?,
    })
}

fn gateway_mode(args: &ParsedArgs) -> anyhow::Result<Option<GatewayMode>> {
    let mode = args.text("mesh-gateway").map(GatewayMode::parse).transpose();
    mode.map_err(|error| anyhow!("-mesh-gateway: {error}"))
}

/// Reads a flag that is an address to listen on.
fn socket_addr(args: &ParsedArgs, flag: &str) -> anyhow::Result<Option<SocketAddr>> {
    socket_addr_or(args, flag, Some(Ipv4Addr::UNSPECIFIED))
}

/// Same, but `:PORT` is a port of `default_ip`, or invalid without one.
fn socket_addr_or(
    args: &ParsedArgs,
    flag: &str,
    default_ip: Option<Ipv4Addr>,
) -> anyhow::Result<Option<SocketAddr>> {
    let parse = |text| {
        parse_socket_addr(text, default_ip).with_context(|| {
            let short = default_ip.map(|ip| format!(", or :port for {ip}")).unwrap_or_default();
            format!("-{flag}: {text:?} is not of the form IP:port{short}")
        })
    };
    args.text(flag).map(parse).transpose()
}

fn parse_socket_addr(text: &str, default_ip: Option<Ipv4Addr>) -> Option<SocketAddr> {
    let addr = match text.rsplit_once(':')? {
        ("", port) => SocketAddr::from((default_ip?, port.parse().ok()?)),
        ("localhost", port) => SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse().ok()?)),
        _ => text.parse().ok()?,
    };
    (addr.port() != 0).then_some(addr)
}

/// Reads a flag that is an address to connect to. It may have a host name.
fn host_port(args: &ParsedArgs, flag: &str) -> anyhow::Result<Option<HostPort>> {
    let parse = |text| {
        let parts = address::split(text, 0).filter(|(_, port)| *port != 0);
        let (host, port) =
            parts.with_context(|| format!("-{flag}: {text:?} is not of the form host:port"))?;
        Ok(HostPort { host: host.to_owned(), port })
    };
    args.text(flag).map(parse).transpose()
}

/// Reads all values of a flag of the form `NAME:[IP:]PORT`.
fn named_ports<'a>(
    args: &'a ParsedArgs,
    flag: &'a str,
    default_ip: Option<Ipv4Addr>,
) -> anyhow::Result<Vec<(&'a str, SocketAddr)>> {
    let parse = |text: &'a str| {
        let (name, addr) = text.split_once(':').filter(|(name, _)| !name.is_empty())?;
        let addr = if addr.contains(':') { addr.to_owned() } else { format!(":{addr}") };
        Some((name, parse_socket_addr(&addr, default_ip)?))
    };
    let mut ports = Vec::new();
    for text in args.values(flag) {
        let (name, addr) = parse(text).with_context(|| {
            let short = if default_ip.is_some() { "service:port or " } else { "" };
            format!("-{flag}: {text:?} is not of the form {short}service:IP:port")
        })?;
        if ports.iter().any(|(_, other)| *other == addr) {
            bail!("-{flag}: {addr} is used twice");
        }
        ports.push((name, addr));
    }
    Ok(ports)
}

#[cfg(test)]
mod tests;
