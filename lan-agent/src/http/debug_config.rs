//! Consul's names for settings in the debug configuration of `agent/self`.
//!
//! Consul does not guarantee them, but programs read them: `consul debug` requires `EnableDebug`,
//! Nomad reads `ConnectEnabled`, `GRPCPort` and `GRPCTLSPort`. Only settings that Causeway has are included.

use std::net::SocketAddr;

use api::versions::CONSUL_VERSION;
use serde_json::{Value, json};
use topology::NodeRole;

use super::profile;
use crate::agent::Agent;

/// Port of an interface that is disabled.
const DISABLED: i32 = -1;

/// Returns the agent's settings under their own names and under Consul's.
pub(super) fn debug_config(agent: &Agent) -> Value {
    let mut shown = Value::clone(&agent.settings());
    let consul = consul_settings(agent, &shown);
    if let Value::Object(shown) = &mut shown {
        shown.extend(consul.map(|(name, value)| (name.to_owned(), value)));
    }
    shown
}

fn consul_settings(
    agent: &Agent,
    own: &Value,
) -> impl Iterator<Item = (&'static str, Value)> + use<> {
    let me = &agent.config.me;
    let [lan, link, wan] = ["lan", "link", "wan"].map(|name| &own["addresses"][name]);
    let [http, https, dns] = ["http", "https", "dns"].map(|name| listeners(own, name));
    let [grpc, grpc_tls] = agent.config.grpc_ports.numbers();
    // Like Consul, a server that bootstraps alone expects no others.
    let expected = own["bootstrap_expect"].as_u64().unwrap_or_default();
    let (tagged_addresses, meta) = agent.local.read(|state| {
        let node = state.node();
        (json!(node.tagged_addresses), json!(node.meta))
    });
    let network = [
        ("AdvertiseAddrLAN", ip(&lan["advertise"])),
        ("AdvertiseAddrWAN", tagged_addresses["wan"].as_str().unwrap_or_default().into()),
        ("BindAddr", ip(&lan["bind"])),
        ("ClientAddrs", client_addresses(&http)),
        ("DNSAddrs", urls(&["tcp", "udp"], &dns)),
        ("DNSPort", port(dns.first().copied())),
        ("GRPCPort", grpc.into()),
        ("GRPCTLSPort", grpc_tls.into()),
        ("HTTPAddrs", urls(&["tcp"], &http)),
        ("HTTPPort", port(http.first().copied())),
        ("HTTPSAddrs", urls(&["tcp"], &https)),
        ("HTTPSPort", port(https.first().copied())),
        ("RPCAdvertiseAddr", url(&link["advertise"])),
        ("RPCBindAddr", url(&link["bind"])),
        ("SerfAdvertiseAddrLAN", url(&lan["advertise"])),
        ("SerfAdvertiseAddrWAN", url(&wan["advertise"])),
        ("SerfBindAddrLAN", url(&lan["bind"])),
        ("SerfBindAddrWAN", url(&wan["bind"])),
        ("SerfPortLAN", port(lan["bind"].as_str())),
        ("SerfPortWAN", port(wan["bind"].as_str())),
        ("ServerPort", port(link["bind"].as_str())),
        ("TaggedAddresses", tagged_addresses),
    ];
    let general = [
        ("ACLsEnabled", agent.config.acl.enabled.into()),
        ("Bootstrap", (expected == 1).into()),
        ("BootstrapExpect", if expected == 1 { 0.into() } else { expected.into() }),
        (
            "ConnectEnabled",
            own["mesh"]["activation"].as_str().is_some_and(|it| it != "never").into(),
        ),
        ("DNSDomain", format!("{}.", own["domain"].as_str().unwrap_or_default()).into()),
        ("DataDir", own["data_dir"].as_str().unwrap_or_default().into()),
        ("Datacenter", json!(me.dc)),
        ("DevMode", own["dev"].clone()),
        ("EnableDebug", profile::is_enabled(own).into()),
        ("EnableUI", own["ui"].is_object().into()),
        ("LeaveOnTerm", own["leave"]["on_terminate"].clone()),
        ("NodeID", json!(me.id)),
        ("NodeMeta", meta),
        ("NodeName", json!(me.name)),
        ("PrimaryDatacenter", json!(agent.config.primary_dc)),
        ("Revision", agent.config.revision.into()),
        ("ServerMode", (me.role == NodeRole::Server).into()),
        ("TranslateWANAddrs", agent.config.translate_wan.into()),
        ("Version", CONSUL_VERSION.into()),
    ];
    network.into_iter().chain(general)
}

/// Returns the addresses of an interface, which include `unix://` paths.
fn listeners<'a>(own: &'a Value, interface: &str) -> Vec<&'a str> {
    let all = own["addresses"][interface].as_array();
    all.into_iter().flatten().filter_map(Value::as_str).collect()
}

fn parse(address: &str) -> Option<SocketAddr> {
    address.parse().ok()
}

fn ip(address: &Value) -> Value {
    let ip = address.as_str().and_then(parse).map(|addr| addr.ip().to_string());
    ip.unwrap_or_default().into()
}

fn port(address: Option<&str>) -> Value {
    let port = address.and_then(parse).map(|addr| addr.port()).filter(|port| *port != 0);
    port.map_or(DISABLED, i32::from).into()
}

fn url(address: &Value) -> Value {
    address.as_str().map(|addr| format!("tcp://{addr}")).unwrap_or_default().into()
}

/// Returns the URLs of all addresses with each scheme. Paths already have one.
fn urls(schemes: &[&str], addresses: &[&str]) -> Value {
    let url = |scheme: &&str, addr: &&str| {
        if addr.contains("://") { (*addr).to_owned() } else { format!("{scheme}://{addr}") }
    };
    schemes.iter().flat_map(|scheme| addresses.iter().map(move |addr| url(scheme, addr))).collect()
}

fn client_addresses(http: &[&str]) -> Value {
    http.iter().filter_map(|addr| parse(addr)).map(|addr| addr.ip().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::rpc::RpcError;

    use super::*;
    use crate::{
        agent::fixture::{self, AgentFixture},
        http::tests::fake::FakeRpcClient,
    };

    #[test]
    fn debug_configuration_has_consul_names() {
        let rpc_client = Arc::new(FakeRpcClient::answering(Err(RpcError::NoLeader)));
        let AgentFixture { agent, .. } = fixture::agent(rpc_client, |_| {});
        agent.replace_settings(json!({
            "addresses": {
                "lan": { "bind": "127.0.0.1:8301", "advertise": "10.0.0.1:8301" },
                "link": { "bind": "127.0.0.1:8300", "advertise": "10.0.0.1:8300" },
                "wan": null,
                "http": ["127.0.0.1:8500", "unix:///a.sock"],
                "https": [],
                "dns": ["127.0.0.1:8600"],
            },
            "bootstrap_expect": 1,
            "domain": "consul",
        }));
        let shown = debug_config(&agent);
        assert_eq!(shown["domain"], "consul", "own names remain");
        for (name, value) in [
            ("EnableDebug", json!(false)),
            ("ConnectEnabled", json!(false)),
            ("GRPCPort", json!(-1)),
            ("HTTPPort", json!(8500)),
            ("HTTPSPort", json!(-1)),
            ("HTTPAddrs", json!(["tcp://127.0.0.1:8500", "unix:///a.sock"])),
            ("ClientAddrs", json!(["127.0.0.1"])),
            ("DNSAddrs", json!(["tcp://127.0.0.1:8600", "udp://127.0.0.1:8600"])),
            ("DNSDomain", json!("consul.")),
            ("BindAddr", json!("127.0.0.1")),
            ("AdvertiseAddrLAN", json!("10.0.0.1")),
            ("SerfAdvertiseAddrLAN", json!("tcp://10.0.0.1:8301")),
            ("SerfPortWAN", json!(-1)),
            ("Bootstrap", json!(true)),
            ("BootstrapExpect", json!(0)),
            ("ServerMode", json!(true)),
            ("Version", json!(CONSUL_VERSION)),
        ] {
            assert_eq!(shown[name], value, "{name}");
        }
    }
}
