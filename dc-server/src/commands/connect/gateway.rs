//! `causeway connect gateway`: a mesh gateway.

use anyhow::{Context, bail};
use cli::{
    CliCommand,
    flags::{Flag, ParsedArgs},
};
use proxy::{
    Role,
    mesh_gateway::{GatewayRegistration, MeshGatewayConfig},
};

use super::{BIND_ADDRESS, host_port, socket_addr};

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "connect gateway",
    about: "Run a mesh gateway",
    help: "Runs a mesh gateway: a single TCP port through which proxies reach the services of\n\
           other datacenters. It forwards connections according to the server name in their\n\
           handshake. It has no keys, so it can neither read nor change their content. Run\n\
           at least two in each datacenter.\n\n    \
           $ % connect gateway -register -address=10.0.0.5:8443 \\\n        \
           -wan-address=gw1.example.com:443\n\n\
           Proxies use gateways if their mesh gateway mode is local or remote.",
    flags: || [FLAGS(), super::FLAGS()].concat(),
    ..CliCommand::for_agent(|call| super::run(call, role(call.args)?))
};

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "register" => "Register the gateway at the agent while it runs. Requires -address.",
    "address=address:port" =>
        "Address for proxies of this datacenter. Without an IP address, that of the node.",
    "wan-address=host:port" => "Address for other datacenters, if it is another one.",
    BIND_ADDRESS,
    "service=name" => "Name to register. The default is mesh-gateway.",
    "proxy-id=id" => "ID of the gateway at the agent. The default is its name.",
};

pub(super) fn role(args: &ParsedArgs) -> anyhow::Result<Role> {
    let service = args.text("service").unwrap_or("mesh-gateway");
    let addr = socket_addr(args, "address")?;
    let wan_addr = host_port(args, "wan-address")?;
    let register = if args.is_set("register") {
        let addr = addr.context("-register requires -address, for example -address=:8443")?;
        Some(GatewayRegistration { service: service.to_owned(), addr, wan_addr })
    } else if addr.is_some() || wan_addr.is_some() {
        bail!("-address and -wan-address require -register");
    } else {
        None
    };
    let id = args.text("proxy-id").unwrap_or(service).to_owned();
    Ok(Role::MeshGateway(MeshGatewayConfig {
        id,
        register,
        bind: socket_addr(args, "bind-address")?,
    }))
}
