//! The flags of `connect envoy` for gateways, and the registration that they describe.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
};

use answers::catalog::Service;
use anyhow::{Context, anyhow, bail, ensure};
use api::{
    catalog::MESH_GATEWAY,
    config_entry::{INGRESS_GATEWAY, TERMINATING_GATEWAY},
};
use cli::flags::{Flag, ParsedArgs};
use discovery::{records::own_or_any, registrar::OwnService};
use lan_agent::sockets::address;
use serde_json::{Map, Value, json};

use crate::{commands::connect::parse_socket_addr, config};

pub(super) const KINDS: [&str; 3] = [MESH_GATEWAY, INGRESS_GATEWAY, TERMINATING_GATEWAY];

pub(super) const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "gateway=kind" => "Run a gateway: mesh, ingress or terminating.",
    "mesh-gateway" => "The same as -gateway=mesh.",
    "register" => "Register the gateway at the agent, with a TCP check.",
    "service=name" => "Name of the gateway. The default is its kind, such as mesh-gateway.",
    "address=address:port" =>
        "Address to register; an ingress gateway serves /ready there. The default is :443.",
    "wan-address=host:port" => "Address to register for other datacenters.",
    "bind-address=name=address:port" =>
        "Address to listen on instead of the registered ones. Can be repeated.",
    "deregister-after-critical=duration" =>
        "Remove the registration when its check has failed for this time.",
};

/// As in Consul.
const DEFAULT_PORT: u16 = 443;

pub(super) struct GatewayFlags {
    pub(super) kind: &'static str,
    pub(super) address: Option<SocketAddr>,
    args: ParsedArgs,
}

impl GatewayFlags {
    /// Returns `None` for a sidecar.
    pub(super) fn parse(args: &ParsedArgs) -> anyhow::Result<Option<Self>> {
        let Some(name) = args.text("gateway").or(args.is_set("mesh-gateway").then_some("mesh"))
        else {
            ensure!(!args.is_set("register"), "-register requires -gateway");
            return Ok(None);
        };
        let Some(kind) = KINDS.into_iter().find(|kind| kind.strip_suffix("-gateway") == Some(name))
        else {
            bail!("-gateway: {name:?} is not supported: use mesh, ingress or terminating");
        };
        let address = args.text("address").map(|text| socket_addr("address", text)).transpose()?;
        let address = address
            .or(args.is_set("register").then(|| (Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into()));
        Ok(Some(Self { kind, address, args: args.clone() }))
    }

    /// Returns the IDs of the gateways that the flags may mean. `services` are those of the agent.
    pub(super) fn registered(
        &self,
        services: BTreeMap<String, Service>,
    ) -> anyhow::Result<Vec<String>> {
        let name = self.args.text("service");
        let matches = |service: &Service| {
            service.kind == self.kind && name.is_none_or(|name| service.name == name)
        };
        let ids: Vec<_> =
            services.into_iter().filter(|(_, it)| matches(it)).map(|it| it.0).collect();
        ensure!(
            !ids.is_empty(),
            "no {} is registered, or the token may not read it: add -register",
            self.kind
        );
        Ok(ids)
    }

    /// Returns the definition for `-register`.
    pub(super) fn definition(&self, id: Option<&str>) -> anyhow::Result<Value> {
        let args = &self.args;
        let lan = self.address.context("-register requires -address")?;
        let name = args.text("service").unwrap_or(self.kind);
        let OwnService { id, mut definition, .. } =
            OwnService::new(self.kind, name, id.unwrap_or(name), lan);
        definition["ID"] = id.into();
        let mut listening = Map::new();
        for text in args.values("bind-address") {
            let (name, addr) = text.split_once('=').with_context(|| {
                format!("-bind-address: {text:?} is not of the form name=IP:port")
            })?;
            listening.insert(name.to_owned(), address_json(socket_addr("bind-address", addr)?));
        }
        let is_explicit = !listening.is_empty();
        if let Some(text) = args.text("wan-address") {
            let text = expand("wan-address", text)?;
            let (host, port) = address::split(&text, DEFAULT_PORT)
                .with_context(|| format!("-wan-address: {text:?} is not of the form host:port"))?;
            definition["TaggedAddresses"]["wan"] = json!({ "Address": host, "Port": port });
            // The address may be that of a load balancer.
            let own = host
                .parse()
                .ok()
                .map(|ip| SocketAddr::new(ip, port))
                .filter(|it| own_or_any(*it) == *it);
            listening.extend(
                own.filter(|_| !is_explicit).map(|it| ("wan".to_owned(), address_json(it))),
            );
        }
        // A key of the registration replaces that of `proxy-defaults`.
        if is_explicit {
            definition["Proxy"]["Config"]["envoy_gateway_no_default_bind"] = true.into();
        }
        if !listening.is_empty() {
            definition["Proxy"]["Config"]["envoy_gateway_bind_addresses"] = listening.into();
        }
        let checked =
            if lan.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, lan.port()).into() } else { lan };
        definition["Check"] = json!({
            "Name": format!("{} listening", self.kind),
            "TCP": checked,
            "Interval": "10s",
            "DeregisterCriticalServiceAfter": args.text("deregister-after-critical"),
        });
        Ok(definition)
    }
}

fn address_json(addr: SocketAddr) -> Value {
    json!({ "Address": addr.ip(), "Port": addr.port() })
}

fn socket_addr(flag: &str, text: &str) -> anyhow::Result<SocketAddr> {
    parse_socket_addr(&expand(flag, text)?, Some(Ipv4Addr::UNSPECIFIED))
        .with_context(|| format!("-{flag}: {text:?} is not of the form IP:port, or :port"))
}

/// Evaluates templates such as `{{ GetInterfaceIP "eth0" }}`.
fn expand(flag: &str, text: &str) -> anyhow::Result<String> {
    config::expand_address(text).map_err(|reason| anyhow!("-{flag}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_without_addresses_leaves_them_to_the_defaults() {
        let address = Some((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into());
        let flags =
            GatewayFlags { kind: TERMINATING_GATEWAY, address, args: ParsedArgs::default() };
        assert!(flags.definition(None).unwrap()["Proxy"]["Config"].is_null());
    }
}
