//! `causeway connect terminating`: a terminating gateway.

use anyhow::{Context, bail};
use api::intention::WILDCARD;
use cli::{
    CliCommand,
    flags::{Flag, ParsedArgs},
};
use proxy::{Role, terminating::TerminatingConfig};

use super::{BIND_ADDRESS, socket_addr};

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "connect terminating",
    about: "Run a gateway for services without a proxy",
    help: "Runs a terminating gateway: it accepts connections from the mesh for services that\n\
           have no proxy, enforces their intentions, and forwards to their healthy instances.\n\
           While it runs, it is registered at the agent.\n\n    \
           $ % connect terminating -address=:8444 -link=billing -link=legacy-db\n\n\
           Without -link, it follows the terminating-gateway entry with its name.",
    flags: || [FLAGS(), super::FLAGS()].concat(),
    ..CliCommand::for_agent(|call| super::run(call, role(call.args)?))
};

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "address=address:port" => "Address for proxies. Without an IP address, that of the node.",
    BIND_ADDRESS,
    "link=service" => "Service to represent. Can be repeated.",
    "service=name" => "Name of the gateway. The default is terminating-gateway.",
    "proxy-id=id" => "ID to register. The default is the name.",
};

pub(super) fn role(args: &ParsedArgs) -> anyhow::Result<Role> {
    let service = args.text("service").unwrap_or("terminating-gateway");
    let addr = socket_addr(args, "address")?;
    if args.values("link").any(|link| link.is_empty() || link == WILDCARD) {
        bail!("-link: expected the name of a service");
    }
    Ok(Role::Terminating(TerminatingConfig {
        service: service.to_owned(),
        id: args.text("proxy-id").unwrap_or(service).to_owned(),
        addr: addr.context("-address is missing, for example -address=:8444")?,
        bind: socket_addr(args, "bind-address")?,
        links: args.values("link").map(str::to_owned).collect(),
    }))
}
