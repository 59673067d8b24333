//! `causeway connect ingress`: an ingress gateway.

use std::net::Ipv4Addr;

use anyhow::{Context, bail};
use api::intention::WILDCARD;
use cli::{
    CliCommand,
    flags::{Flag, ParsedArgs},
};
use discovery::ingress_ports::{HostRoutes, IngressPort};
use proxy::{
    Role,
    ingress::{IngressConfig, IngressPorts},
};

use super::{GATEWAY_MODE, gateway_mode, named_ports, socket_addr_or};

pub(in crate::commands) const COMMAND: CliCommand = CliCommand {
    name: "connect ingress",
    about: "Run a gateway for clients outside the mesh",
    help: "Runs an ingress gateway: it forwards HTTP requests or TCP connections to healthy\n\
           instances, with the same failover as lookups. It uses mutual TLS for services in\n\
           the mesh, whose intentions must allow it.\n\n\
           All services that intentions allow, by host names such as web.service.consul:\n\n    \
           $ % connect ingress -listen=:8080\n\n\
           Only one service, for other machines, too:\n\n    \
           $ % connect ingress -listen=0.0.0.0:8080 -route=shop.example.com=web\n\n\
           A database for the programs of this machine:\n\n    \
           $ % connect ingress -tcp=db:5432\n\n\
           Without -listen and -tcp, it follows the ingress-gateway entry with its name.",
    flags: || [FLAGS(), super::FLAGS()].concat(),
    ..CliCommand::for_agent(|call| super::run(call, role(call.args)?))
};

const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "listen=address:port" => "Address for HTTP/1.1 and HTTP/2. :port listens on 127.0.0.1.",
    "route=host=service" =>
        "Service for a host name, which may be * or start with *. Other services are then not exposed. Can be repeated.",
    "tcp=service:port" =>
        "Forward TCP connections at a port of 127.0.0.1, or at service:IP:port. Can be repeated.",
    "address=ip" => "IP address for the ports of the entry. The default is 0.0.0.0.",
    "domain=domain" => "Domain of the host names of services. The default is consul.",
    "service=name" => "Identity of the gateway. The default is ingress-gateway.",
    "register" => "Register the gateway at the agent with its first port while it runs. Each port then needs an address.",
    "proxy-id=id" => "ID to register. The default is the name.",
    GATEWAY_MODE,
};

pub(in crate::commands) fn role(args: &ParsedArgs) -> anyhow::Result<Role> {
    let service = args.text("service").unwrap_or("ingress-gateway");
    // The gateway authenticates nobody. A registration must not send other machines to loopback unasked.
    let default_ip = (!args.is_set("register")).then_some(Ipv4Addr::LOCALHOST);
    let tcp = named_ports(args, "tcp", default_ip)?.into_iter();
    let mut ports: IngressPorts =
        tcp.map(|(service, addr)| (addr, IngressPort::Tcp(service.to_owned()))).collect();
    if let Some(addr) = socket_addr_or(args, "listen", default_ip)? {
        if ports.insert(addr, IngressPort::Http(host_routes(args)?)).is_some() {
            bail!("-listen: {addr} is also used by -tcp");
        }
    } else if args.value("route").is_some() {
        bail!("-route requires -listen");
    }
    if !ports.is_empty() && args.value("address").is_some() {
        bail!("-address is for the ports of the entry: put the address into -listen and -tcp");
    }
    let ip = args.text("address").unwrap_or("0.0.0.0");
    let id = args.text("proxy-id").unwrap_or(service);
    Ok(Role::Ingress(IngressConfig {
        service: service.to_owned(),
        ports,
        entry_ip: ip.parse().ok().with_context(|| format!("-address: {ip:?} is no IP address"))?,
        domain: args.text("domain").unwrap_or("consul").trim_matches('.').to_ascii_lowercase(),
        register_as: args.is_set("register").then(|| id.to_owned()),
        gateway_mode: gateway_mode(args)?,
    }))
}

fn host_routes(args: &ParsedArgs) -> anyhow::Result<HostRoutes> {
    let mut routes = HostRoutes::default();
    for route in args.values("route") {
        let is_valid = |(host, service): &(&str, &str)| {
            !host.is_empty() && !host.contains([':', '/']) && !service.is_empty()
        };
        let (host, service) = route.split_once('=').filter(is_valid).with_context(|| {
            format!("-route: {route:?} is not of the form host=service, without a port or a path")
        })?;
        if routes.hosts.insert(host.to_ascii_lowercase(), service.to_lowercase()).is_some() {
            bail!("-route: {host} is used twice");
        }
    }
    if routes.hosts.is_empty() {
        routes.by_dns_name.push(WILDCARD.to_owned());
    }
    Ok(routes)
}
