//! `causeway gateway`: forwards UDP packets from other datacenters to the servers of a datacenter.
//!
//! The gateway needs no keys or certificates and writes no files. Flags and the configuration file
//! are merged and validated before the port is bound.

use std::{net::SocketAddr, process::ExitCode};

use anyhow::{Context, bail};
use cli::{
    CliCommand,
    flags::{self, ArgumentCount, Flag, ParsedArgs},
    interrupt::Interrupt,
    logging::{self, LogOptions, Logging},
    release, settings_file,
};
use host::process_limits;
use serde::Deserialize;
use topology::{Datacenter, NodeName};
use tracing::info;
use wan_federation::{
    gateway::{Gateway, GatewayConfig, flows::FlowLimits, map::SERVERS_MAX},
    pool::seeds,
};

use crate::commands::agent::{self, systemd};

/// Open files other than the sockets of flows.
const RESERVED_FILES: u64 = 64;

const USAGE: &str = "\
Usage: causeway gateway [options]

  Runs a gateway: a single UDP port through which other datacenters reach the
  servers of a datacenter. It forwards QUIC packets according to the server name
  in their handshake. It has no keys, so it can neither read nor change their
  content. Run at least two gateways and configure all of them on the servers.

  A gateway for the three servers of dc2:

      $ causeway gateway -datacenter=dc2 -server=dc2-s1=10.0.0.1 \\
          -server=dc2-s2=10.0.0.2 -server=dc2-s3=10.0.0.3:8302

  Configuration of these servers for two gateways:

      federation { gateways = [\"gw1.example.com\", \"gw2.example.com:8302\"] }

  The same gateway with a configuration file. Flags take precedence:

      $ causeway gateway -config-file=gateway.hcl -bind=0.0.0.0:18302

      datacenter = \"dc2\"
      servers    = [\"dc2-s1=10.0.0.1\", \"dc2-s2=10.0.0.2\", \"dc2-s3=10.0.0.3\"]

Options:
";

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "bind=address:port" =>
        "UDP address to listen on for other datacenters. The default is 0.0.0.0:8302.",
    "config-file=path" =>
        "HCL or JSON file with bind, datacenter, servers, log_level and log_json.",
    "datacenter=name" => "Datacenter of the servers.",
    "log-json" => "Log in JSON format.",
    "log-level=level" => "Log level: trace, debug, info, warn or err. The default is info.",
    "server=name=host:port" =>
        "Node name and WAN address of a server. Host names are resolved again every 30 s. The default port is 8302. Can be repeated.",
};

pub(super) const COMMAND: CliCommand = CliCommand::long_running_single_thread(
    "gateway",
    "Run a gateway for the servers of a datacenter",
    help,
    |args, _start| Box::pin(async move { run(&args).await }),
);

fn help(_args: &[String]) -> String {
    format!("{USAGE}{}", flags::help(&FLAGS()))
}

/// Settings in the configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct GatewayFile {
    bind: Option<String>,
    datacenter: Option<String>,
    #[serde(default)]
    servers: Vec<String>,
    log_level: Option<String>,
    log_json: Option<bool>,
}

#[derive(Debug)]
struct GatewaySettings {
    bind: SocketAddr,
    dc: Datacenter,
    servers: Vec<(NodeName, String)>,
    log: LogOptions,
}

async fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let args = flags::parse(&FLAGS(), ArgumentCount::None, args)?;
    if args.help {
        print!("{}", help(&[]));
        return Ok(ExitCode::SUCCESS);
    }
    let settings = settings(&args)?;
    let interrupt = Interrupt::listen()?;
    process_limits::ignore_file_size_signal()?;
    let logging = logging::start(&settings.log)?;
    let outcome = serve(settings, interrupt, &logging).await;
    Ok(logging.finish(outcome))
}

async fn serve(
    settings: GatewaySettings,
    mut interrupt: Interrupt,
    logging: &Logging,
) -> anyhow::Result<()> {
    let GatewaySettings { bind, dc, servers, .. } = settings;
    let names: Vec<String> = servers.iter().map(|(name, host)| format!("{name}={host}")).collect();
    let config = GatewayConfig { bind, dc: dc.clone(), servers, limits: flow_limits() };
    let flows_max = config.limits.flows;
    let (gateway, forwarding) =
        Gateway::bind(config).with_context(|| format!("cannot listen on {bind} (UDP)"))?;
    logging.print(&format!(
        "==> Starting Causeway gateway...
           Version: '{}'
        Datacenter: '{dc}'
         Listening: {} (UDP)
           Servers: [{}]
             Flows: {flows_max} at most

==> Log data will now stream in as it occurs:

",
        release::VERSION,
        gateway.local_addr()?,
        names.join(" "),
    ));
    info!(%dc, addr = %gateway.local_addr()?, servers = names.len(), "gateway started");
    systemd::ready();
    tokio::select! {
        biased;
        () = interrupt.wait() => {}
        () = systemd::run_watchdog() => {}
        () = agent::parent_exited() => {}
        () = forwarding => {}
    }
    systemd::stopping();
    info!(flows = gateway.open_flows(), "gateway stopped");
    Ok(())
}

/// Limits the number of flows to the available file descriptors.
fn flow_limits() -> FlowLimits {
    let defaults = FlowLimits::default();
    let allowed = process_limits::raise_open_file_limit(defaults.flows as u64 + RESERVED_FILES);
    let flows = usize::try_from(allowed.saturating_sub(RESERVED_FILES)).unwrap_or(usize::MAX);
    let flows = flows.clamp(1, defaults.flows);
    FlowLimits { flows, unverified: defaults.unverified.min(flows.div_ceil(4)), ..defaults }
}

/// Merges flags and the configuration file.
fn settings(args: &ParsedArgs) -> anyhow::Result<GatewaySettings> {
    let file: GatewayFile =
        args.value("config-file").map(settings_file::read).transpose()?.unwrap_or_default();
    let bind = args.value("bind").or(file.bind.as_deref()).unwrap_or("0.0.0.0:8302");
    let bind =
        bind.parse().with_context(|| format!("bind: {bind:?} is not of the form address:port"))?;
    let dc = args.value("datacenter").or(file.datacenter.as_deref());
    let dc = dc.context("datacenter is missing: set it with -datacenter")?;
    let dc = Datacenter::new(dc).context("datacenter")?;
    let level = args.value("log-level").or(file.log_level.as_deref()).unwrap_or("info");
    let level = logging::parse_level(level).context("log-level")?;
    let flag = args.value("log-json").map(|_| args.is_set("log-json"));
    let json = flag.or(file.log_json).unwrap_or(false);
    let mut entries: Vec<&str> = args.values("server").collect();
    if entries.is_empty() {
        entries = file.servers.iter().map(String::as_str).collect();
    }
    let servers = parse_servers(&entries)?;
    Ok(GatewaySettings { bind, dc, servers, log: LogOptions::without_file(level, json) })
}

fn parse_servers(entries: &[&str]) -> anyhow::Result<Vec<(NodeName, String)>> {
    if entries.is_empty() {
        bail!("no servers: add at least one with -server=name=host:port");
    }
    if entries.len() > SERVERS_MAX {
        bail!("{} servers: a gateway supports at most {SERVERS_MAX}", entries.len());
    }
    let mut servers: Vec<(NodeName, String)> = Vec::new();
    for entry in entries {
        let (name, host) = entry
            .split_once('=')
            .with_context(|| format!("server {entry:?}: expected name=host:port"))?;
        let name = NodeName::new(name).with_context(|| format!("server {entry:?}"))?;
        if host.is_empty() || host.contains(char::is_whitespace) {
            bail!("server {entry:?}: invalid host {host:?}");
        }
        let same_name =
            |(other, _): &(NodeName, String)| other.as_str().eq_ignore_ascii_case(name.as_str());
        if servers.iter().any(same_name) {
            bail!("server {entry:?}: duplicate name");
        }
        servers.push((name, seeds::with_port(host)));
    }
    Ok(servers)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn parsed(args: &str) -> anyhow::Result<GatewaySettings> {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        settings(&flags::parse(&FLAGS(), ArgumentCount::None, &args)?)
    }

    fn error_text(args: &str) -> String {
        format!("{:#}", parsed(args).unwrap_err())
    }

    #[test]
    fn servers_are_parsed_with_default_port() {
        let settings =
            parsed("-datacenter dc2 -server=s1=10.0.0.1 -server s2=gw.example:9").unwrap();
        assert_eq!(settings.bind.to_string(), "0.0.0.0:8302");
        assert_eq!(settings.dc.as_str(), "dc2");
        let servers: Vec<String> =
            settings.servers.iter().map(|(name, host)| format!("{name} {host}")).collect();
        assert_eq!(servers, ["s1 10.0.0.1:8302", "s2 gw.example:9"]);
    }

    #[test]
    fn invalid_settings_are_rejected_with_a_reason() {
        for (args, expected) in [
            ("-server=s1=10.0.0.1", "datacenter is missing: set it with -datacenter"),
            ("-datacenter=dc2", "no servers: add at least one with -server=name=host:port"),
            ("-datacenter=d.c -server=a=b", "can't hold '.'"),
            ("-datacenter=dc2 -server=10.0.0.1", "expected name=host:port"),
            ("-datacenter=dc2 -server==10.0.0.1", "a node name can't be empty"),
            ("-datacenter=dc2 -server=a=", "invalid host"),
            ("-datacenter=dc2 -server=a=b -server=A=c", "duplicate name"),
            (
                "-datacenter=dc2 -server=a=b -bind=8302",
                "bind: \"8302\" is not of the form address:port",
            ),
            ("-datacenter=dc2 -server=a=b -log-level=loud", "unknown level"),
            ("-config-file=/nowhere/at-all.hcl", "cannot read /nowhere/at-all.hcl"),
        ] {
            let error = error_text(args);
            assert!(error.contains(expected), "{args}: {error}");
        }
    }

    #[test]
    fn flags_override_the_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gateway.hcl");
        fs::write(
            &path,
            "datacenter = \"dc2\"\nservers = [\"s1=10.0.0.1\"]\nbind = \"127.0.0.1:1\"",
        )
        .unwrap();
        let path = path.display();
        let settings = parsed(&format!("-config-file={path} -bind=127.0.0.1:2")).unwrap();
        assert_eq!(settings.bind.port(), 2);
        assert_eq!(settings.servers.len(), 1);
        fs::write(path.to_string(), "datacentre = \"dc2\"").unwrap();
        assert!(error_text(&format!("-config-file={path}")).contains("datacentre"));
    }
}
