//! `causeway connect proxy`: the built-in sidecar proxy.

use std::net::Ipv4Addr;

use anyhow::{Context, bail};
use cli::{
    CliCommand,
    flags::{Flag, ParsedArgs},
};
use proxy::{
    Role,
    sidecar::{
        SidecarConfig,
        plan::{PublicListener, SidecarPlan, UpstreamListener},
    },
};

use super::{GATEWAY_MODE, gateway_mode, host_port, named_ports, socket_addr};

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "connect proxy",
    about: "Run a sidecar proxy",
    help: "Runs a proxy that connects a service to the mesh with mutual TLS. It accepts the\n\
           connections that intentions allow, and opens a local port for each upstream.\n\n\
           For a service that is registered with connect.sidecar_service:\n\n    \
           $ % connect proxy -sidecar-for=web\n\n\
           Without a registration, to reach db at port 9191 as the service web:\n\n    \
           $ % connect proxy -service=web -upstream=db:9191\n\n\
           In front of db, which listens on port 5432:\n\n    \
           $ % connect proxy -service=db -service-addr=127.0.0.1:5432 \\\n        \
           -listen=:21000 -register",
    flags: || [FLAGS(), super::FLAGS()].concat(),
    ..CliCommand::for_agent(|call| {
        let from_environment =
            |name| call.env.get(name).map(String::as_str).filter(|it| !it.is_empty());
        let defaults = ["CONNECT_PROXY_ID", "CONNECT_SIDECAR_FOR"].map(from_environment);
        super::run(call, role(call.args, defaults)?)
    })
};

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "sidecar-for=id" =>
        "ID of a service at the agent: follow the registration of its proxy. Environment variable: CONNECT_SIDECAR_FOR.",
    "proxy-id=id" =>
        "ID of a proxy at the agent: follow its registration. Environment variable: CONNECT_PROXY_ID.",
    "service=name" => "Service that the proxy represents, if it has no registration.",
    "upstream=name:port" =>
        "Make a service available at a port of 127.0.0.1, or at name:IP:port. NAME.query is a prepared query. Can be repeated.",
    "listen=address:port" => "Address for connections from the mesh. Requires -service-addr.",
    "service-addr=host:port" => "Address of the local service.",
    "register" => "Register the proxy at the agent while it runs. Requires -listen.",
    "register-id=suffix" => "Suffix of the registered ID, for several proxies of a service.",
    GATEWAY_MODE,
};

/// `environment` has the defaults of `-proxy-id` and `-sidecar-for`.
pub(super) fn role(args: &ParsedArgs, environment: [Option<&str>; 2]) -> anyhow::Result<Role> {
    let given = match ["service", "proxy-id", "sidecar-for"].map(|flag| args.text(flag)) {
        [None, None, None] => [None, environment[0], environment[1]],
        given => given,
    };
    let config = match given {
        [Some(service), None, None] => return fixed(args, service).map(Role::Sidecar),
        [None, Some(id), None] => SidecarConfig::ProxyId(id.to_owned()),
        [None, None, Some(id)] => SidecarConfig::SidecarFor(id.to_owned()),
        _ => bail!("specify exactly one of -sidecar-for, -proxy-id and -service"),
    };
    if let Some(flag) = FLAGS()[3..].iter().find(|flag| args.value(flag.name).is_some()) {
        bail!("-{} requires -service: a registered proxy follows its registration", flag.name);
    }
    Ok(Role::Sidecar(config))
}

fn fixed(args: &ParsedArgs, service: &str) -> anyhow::Result<SidecarConfig> {
    let public = match (socket_addr(args, "listen")?, host_port(args, "service-addr")?) {
        (Some(addr), Some(service_addr)) => Some(PublicListener::new(addr, service_addr)),
        (None, None) => None,
        _ => bail!("-listen and -service-addr must be used together"),
    };
    let upstreams = named_ports(args, "upstream", Some(Ipv4Addr::LOCALHOST))?.into_iter();
    let upstreams: Vec<_> =
        upstreams.map(|(name, addr)| UpstreamListener::new(name, addr)).collect();
    if public.is_none() && upstreams.is_empty() {
        bail!("nothing to forward: add -upstream, or -listen and -service-addr");
    }
    let suffix = args.text("register-id").map_or(String::new(), |suffix| format!("-{suffix}"));
    let register_as = args.is_set("register").then(|| format!("{service}-proxy{suffix}"));
    if register_as.is_some() {
        public.as_ref().context("-register requires -listen and -service-addr")?;
    }
    let gateway_mode = gateway_mode(args)?;
    let plan = SidecarPlan { service: service.to_owned(), public, upstreams, gateway_mode };
    Ok(SidecarConfig::Fixed { plan, register_as })
}
