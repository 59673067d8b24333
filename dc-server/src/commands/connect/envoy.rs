//! `causeway connect envoy`: writes Envoy's bootstrap file, and replaces itself by Envoy. With a token file, a
//! [`supervisor`] does that in a child process.
//!
//! The flags are those of Consul, so that Nomad and existing scripts can call it.

mod gateway;
mod grpc_address;
mod launch;
mod supervisor;

use std::{
    io::Write,
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs},
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use api::{
    catalog::CONNECT_PROXY,
    config_entry::{GLOBAL, INGRESS_GATEWAY, PROXY_DEFAULTS, SERVICE_DEFAULTS},
};
use cli::{
    CliCommand, Invocation,
    api_client::{ApiClient, token},
    flags::{ArgumentCount, Flag, ParsedArgs},
};
use client::response::ApiResponse;
use discovery::{defaults::Defaults, records::sidecars_of, registration::Registration};
use hyper::StatusCode;
use serde_json::Value;
use xds::{bootstrap::Bootstrap, unsupported};

use self::gateway::GatewayFlags;

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "connect envoy",
    about: "Run Envoy as a sidecar proxy or a gateway",
    usage: "[options] [-- ENVOY OPTIONS]",
    arguments: ArgumentCount::Any,
    help: "Runs Envoy, which then gets its configuration from the agent. The agent needs\n\
           ports.grpc or ports.grpc_tls.\n\n\
           For a service that is registered with connect.sidecar_service:\n\n    \
           $ % connect envoy -sidecar-for=web -- --log-level debug\n\n\
           As a mesh gateway:\n\n    \
           $ % connect envoy -gateway=mesh -register -address=10.0.0.5:8443\n\n\
           Only print the bootstrap file, for Envoy in a container. It contains the token:\n\n    \
           $ % connect envoy -sidecar-for=web -bootstrap > envoy.json",
    flags: || {
        [FLAGS(), gateway::FLAGS(), grpc_address::FLAGS(), launch::FLAGS(), OTHER_FLAGS()].concat()
    },
    ..CliCommand::for_agent(run)
};

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "sidecar-for=id" =>
        "ID of a service at the agent: run its proxy. Environment variable: CONNECT_SIDECAR_FOR.",
    "proxy-id=id" =>
        "ID of a proxy or gateway at the agent. Environment variable: CONNECT_PROXY_ID.",
    "bootstrap" => "Print the bootstrap file instead of running Envoy.",
    "admin-bind=address:port" =>
        "Address of Envoy's admin interface, which has no access control. The default is localhost:19000.",
    "admin-access-log-path=path" => "File for the access log of the admin interface.",
    "envoy-ready-bind-address=address" => "Serve /ready at this address.",
    "envoy-ready-bind-port=port" => "Port for /ready.",
    "no-central-config" => "Do not apply proxy-defaults to the bootstrap file.",
    "prometheus-backend-port=port" =>
        "Local port that answers at envoy_prometheus_bind_addr instead of Envoy.",
    "prometheus-scrape-path=path" =>
        "Path of the metrics at envoy_prometheus_bind_addr. The default is /metrics.",
};

/// Flags of Consul without an effect, and then those that are refused.
const OTHER_FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "enable-config-gen-logging" => "Accepted and ignored.",
    "envoy-version=version" => "Accepted and ignored.",
    "omit-deprecated-tags" => "Accepted and ignored.",
    "expose-servers" => "Not supported: servers use the command gateway.",
    "node-name=name" => "Not supported: register the proxy at the agent.",
    "prometheus-ca-file=path" => NO_METRICS_TLS,
    "prometheus-ca-path=path" => NO_METRICS_TLS,
    "prometheus-cert-file=path" => NO_METRICS_TLS,
    "prometheus-key-file=path" => NO_METRICS_TLS,
};

const NO_METRICS_TLS: &str = "Not supported: metrics are served without TLS.";

/// For an agent or servers that start at the same time as Envoy. Callers of `-bootstrap` try again
/// themselves.
const START_ATTEMPTS: u32 = 240;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Reads from the agent.
struct AgentReader<'a, 'b> {
    call: &'a mut Invocation<'b>,
    client: ApiClient,
    attempts_left: u32,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let args = call.args;
    let env = call.env;
    if let Some(flag) =
        OTHER_FLAGS()[3..].iter().find(|it| args.text(it.name).is_some_and(|it| it != "false"))
    {
        bail!("-{}: {}", flag.name, flag.about);
    }
    let gateway = GatewayFlags::parse(args)?;
    let admin = admin_address(args.text("admin-bind").unwrap_or("localhost:19000"))?;
    let token_file = token::file(args, |name| env.get(name).cloned());
    if let Some(path) =
        token_file.filter(|_| !args.is_set("bootstrap") && !supervisor::is_child(env))
    {
        return supervisor::run(call, &path);
    }
    let envoy = (!args.is_set("bootstrap")).then(|| launch::prepare(args, env)).transpose()?;
    let attempts_left = if envoy.is_some() { START_ATTEMPTS } else { 1 };
    let mut agent = AgentReader { client: call.client()?, call, attempts_left };
    let registration = agent.registration(gateway.as_ref())?;
    let service_defaults = agent.entry(SERVICE_DEFAULTS, registration.represented_service())?;
    let mut defaults = Defaults::parse(&service_defaults, &agent.entry(PROXY_DEFAULTS, GLOBAL)?);
    let unsupported = unsupported::settings(&registration, &defaults);
    if !unsupported.is_empty() {
        bail!("cannot configure Envoy:\n  {}", unsupported.join("\n  "));
    }
    if args.is_set("no-central-config") {
        defaults = Defaults::default();
    }
    let (address, tls) = grpc_address::find(args, env, &mut agent.client)?;
    let token = token::read(args, |name| env.get(name).cloned())?;
    let bootstrap = Bootstrap {
        settings: &defaults.apply(&registration),
        environment: env,
        agent: address,
        tls,
        token: token.map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned()),
        admin,
        admin_access_log: args.text("admin-access-log-path").filter(|path| *path != "/dev/null"),
        ready: ready_address(args, &registration, gateway.as_ref())?,
        scrape_path: args.text("prometheus-scrape-path").unwrap_or("/metrics"),
        scrape_backend: args.number("prometheus-backend-port")?,
    };
    let file = serde_json::to_string_pretty(&bootstrap.to_json()?)?;
    match envoy {
        Some(envoy) => launch::exec(envoy, &file),
        None => call.print(file),
    }
}

impl AgentReader<'_, '_> {
    /// Registers a gateway if the flags say so, and returns the registration that they name.
    fn registration(&mut self, gateway: Option<&GatewayFlags>) -> anyhow::Result<Registration> {
        let args = self.call.args;
        let env = self.call.env;
        let variables = ["CONNECT_PROXY_ID", "CONNECT_SIDECAR_FOR"]
            .map(|it| env.get(it).filter(|it| !it.is_empty()));
        let names = match [args.text("proxy-id"), args.text("sidecar-for")] {
            [None, None] => variables.map(|value| value.map(String::as_str)),
            given => given,
        };
        let id = match (gateway, names) {
            (Some(_), _) if args.text("sidecar-for").is_some() => {
                bail!("-sidecar-for is not possible with -gateway")
            }
            (Some(gateway), [id, _]) if args.is_set("register") => {
                let definition = gateway.definition(id)?;
                let body = definition.to_string();
                let response = self
                    .send(|client| client.put("/v1/agent/service/register", &[], body.clone()))?;
                response.ok().context("cannot register the gateway")?;
                definition["ID"].as_str().unwrap_or_default().to_owned()
            }
            (_, [Some(id), _]) => id.to_owned(),
            (Some(gateway), _) => {
                only(gateway.registered(self.get("/v1/agent/services")?.json()?)?)?
            }
            (None, [_, Some(service)]) => {
                only(sidecars_of(self.get("/v1/agent/services")?.json()?, service)?)?
            }
            (None, [None, None]) => bail!("specify one of -sidecar-for, -proxy-id and -gateway"),
        };
        let service: Value = self
            .get(&format!("/v1/agent/service/{id}"))?
            .json()
            .with_context(|| format!("cannot read the registration of {id}"))?;
        let registration = Registration::parse(&service);
        let kind = registration.kind.as_str();
        match gateway {
            Some(gateway) if gateway.kind != kind => {
                bail!("the service {id} is not of the kind {}", gateway.kind)
            }
            None if kind != CONNECT_PROXY && !gateway::KINDS.contains(&kind) => {
                bail!(
                    "the service {id} is no proxy or gateway: use -sidecar-for={id}, or the ID of the proxy itself"
                )
            }
            _ => Ok(registration),
        }
    }

    /// Returns `null` for a missing entry.
    fn entry(&mut self, kind: &str, name: &str) -> anyhow::Result<Value> {
        let path = format!("/v1/config/{kind}/{name}");
        match self.send(|client| client.get(&path, &[("cached", "")]))? {
            response if response.status == StatusCode::NOT_FOUND => Ok(Value::Null),
            response => response.json().with_context(|| format!("cannot read {kind}/{name}")),
        }
    }

    fn get(&mut self, path: &str) -> anyhow::Result<ApiResponse> {
        self.send(|client| client.get(path, &[]))
    }

    fn send(
        &mut self,
        request: impl Fn(&mut ApiClient) -> anyhow::Result<ApiResponse>,
    ) -> anyhow::Result<ApiResponse> {
        loop {
            let error = match request(&mut self.client) {
                Ok(response) if response.status.is_server_error() => response.error(),
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if self.attempts_left == START_ATTEMPTS {
                writeln!(self.call.io.err, "Waiting up to a minute for the agent: {error:#}")?;
            }
            self.attempts_left = self.attempts_left.saturating_sub(1);
            if self.attempts_left == 0 {
                return Err(error);
            }
            thread::sleep(RETRY_DELAY);
        }
    }
}

fn only(ids: Vec<String>) -> anyhow::Result<String> {
    match &ids[..] {
        [id] => Ok(id.clone()),
        _ => bail!("several are registered: {}; select one with -proxy-id", ids.join(", ")),
    }
}

fn admin_address(text: &str) -> anyhow::Result<SocketAddr> {
    // Port 0 selects a free one.
    let resolved = || text.to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6);
    super::parse_socket_addr(text, Some(Ipv4Addr::UNSPECIFIED))
        .or_else(resolved)
        .with_context(|| format!("-admin-bind: {text:?} is not of the form address:port"))
}

/// An ingress gateway may have no other listener, so its health check is at its `-address`.
fn ready_address(
    args: &ParsedArgs,
    registration: &Registration,
    gateway: Option<&GatewayFlags>,
) -> anyhow::Result<Option<SocketAddr>> {
    match (args.text("envoy-ready-bind-address"), args.number::<u16>("envoy-ready-bind-port")?) {
        (Some(ip), Some(port)) => {
            Ok(Some(SocketAddr::new(ip.parse().context("-envoy-ready-bind-address")?, port)))
        }
        (None, None) => {
            let addr =
                gateway.and_then(|it| it.address).filter(|_| registration.kind == INGRESS_GATEWAY);
            Ok(addr.map(|it| {
                if it.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, it.port()).into() } else { it }
            }))
        }
        _ => bail!("-envoy-ready-bind-address and -envoy-ready-bind-port must be used together"),
    }
}
