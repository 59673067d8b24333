//! Datacenters that only reach each other at their WAN addresses, as behind NAT. Every answer is checked
//! by connecting to it.
//!
//! Each agent has a host of its own. The trunk between the LANs is cut, and the management network serves
//! as the WAN. Only the client agent of dc1 has `translate_wan_addrs`; services run at that of dc2.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use hickory_proto::rr::{RData, RecordType};
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, summarize},
    namespaces::Namespaces,
    timeouts, until,
};
use tokio::runtime::Handle;

use crate::mesh::{
    envoy::fixture::Envoy,
    proxies::fixture::{EchoClient, EchoService, ProxyProcess, at, register},
};

const DNS_PORT: u16 = 8600;
const WEB_PORT: u16 = 7000;
const WAN_IPV6: &str = "2001:db8::4";

#[test]
fn every_way_to_a_remote_service_leads_to_its_wan_address() {
    let hosts = match Namespaces::create(4, &BTreeSet::from([1, 2])) {
        Ok(hosts) => hosts,
        Err(error) => return tests::harness::skip(&format!("no network namespaces: {error}")),
    };
    hosts.cut();
    Namespaces::run_in_management(|| {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(2).enable_all().build().unwrap().block_on(run(hosts));
    });
}

async fn run(hosts: Namespaces) {
    let cluster = start(hosts).await;
    let caller = &cluster.agents[1];
    let remote = &cluster.agents[3];
    // "web" has the address of its node; "forwarded" has its own, and another port in the WAN.
    let _services =
        (start_service(remote, WEB_PORT, "web"), start_service(remote, 7001, "forwarded"));
    register(remote, json!({ "Name": "web", "Port": WEB_PORT })).await;
    let tagged = json!({ "wan": { "Address": remote.http_host, "Port": 7001 } });
    let forwarded = json!({ "Name": "forwarded", "Address": remote.host, "Port": 1, "TaggedAddresses": tagged });
    register(remote, forwarded).await;
    assert!(EchoClient::connect(at(remote, WEB_PORT)).await.is_err(), "the LAN is routed");
    for service in ["web", "forwarded"] {
        create_query(caller, service, "dc2").await;
        connect_by_http(caller, service).await;
        connect_by_srv(caller, service).await;
    }
    connect_by_node_address(caller).await;
    check_lan_addresses(caller, remote).await;
    connect_by_proxies(caller, remote).await;
}

async fn start(hosts: Namespaces) -> Cluster {
    let specs = ["dc1", "dc2"].map(|dc| DatacenterSpec { dc, servers: 1, clients: 1 });
    let mut cluster = Cluster::plan_on_hosts(hosts, &specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "primary_datacenter": "dc1",
            "advertise_addr_wan": agent.http_host,
            "ports": { "dns": DNS_PORT, "grpc": 8502 },
        }));
        if agent.config["server"] == true {
            agent.configure(json!({ "serf_wan": agent.http_host, "failover": { "nearest": 1 } }));
        }
    }
    cluster.agents[1].configure(
        json!({ "translate_wan_addrs": true, "http_config": { "catalog_failover": true } }),
    );
    cluster.agents[3].configure(
        json!({ "advertise_addr_ipv6": "fd00::4", "advertise_addr_wan_ipv6": WAN_IPV6 }),
    );
    cluster.launch().await;
    cluster
}

/// Listens at all addresses of the host of an agent.
fn start_service(agent: &AgentProcess, port: u16, name: &'static str) -> EchoService {
    let runtime = Handle::current();
    let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    agent
        .namespace
        .as_ref()
        .unwrap()
        .run_inside(|| runtime.block_on(EchoService::start(addr, name)))
}

/// Creates a prepared query with the name of its service.
async fn create_query(agent: &AgentProcess, service: &str, failover: &str) {
    let query = json!({ "Name": service, "Service": { "Service": service, "Failover": { "Datacenters": [failover] } } });
    agent.client().post("/v1/query", query.to_string()).await.unwrap().ok().unwrap();
}

/// Returns the address of the first instance in an answer, as a client of the API determines it.
async fn look_up(agent: &AgentProcess, path: &str) -> SocketAddr {
    until(timeouts::CHANGE, path, async || {
        let answer = agent.client().json(path).await.map_err(|error| format!("{error:#}"))?;
        let row = &answer.get("Nodes").unwrap_or(&answer)[0];
        let hosts = [
            &row["Service"]["Address"],
            &row["ServiceAddress"],
            &row["Node"]["Address"],
            &row["Address"],
        ];
        let host = hosts.into_iter().filter_map(Value::as_str).find(|host| !host.is_empty());
        let port = row["Service"]["Port"].as_u64().or(row["ServicePort"].as_u64());
        let (host, port) = host.zip(port).ok_or_else(|| answer.to_string())?;
        Ok(format!("{host}:{port}").parse().unwrap())
    })
    .await
}

async fn assert_reaches(addr: SocketAddr, service: &str, source: &str) {
    let name = EchoClient::connect(addr).await.map(|client| client.name);
    assert_eq!(name.as_deref(), Ok(service), "{source} leads to {addr}");
}

async fn connect_by_http(agent: &AgentProcess, service: &str) {
    for path in [
        "health/service/NAME?dc=dc2",
        "health/service/NAME?dc=dc2&stale",
        "health/service/NAME?dc=dc2&cached",
        "health/service/NAME?dc=*",
        "health/service/NAME",
        "health/service/NAME?cached",
        "catalog/service/NAME?dc=dc2",
        "catalog/service/NAME?dc=*",
        "catalog/service/NAME",
        "query/NAME/execute",
    ] {
        let path = format!("/v1/{}", path.replace("NAME", service));
        assert_reaches(look_up(agent, &path).await, service, &path).await;
    }
}

/// Returns the first answer, and the first additional record if there is one.
async fn resolve(agent: &AgentProcess, name: &str, kind: RecordType) -> (RData, Option<RData>) {
    until(timeouts::CHANGE, name, async || {
        let message =
            DnsClient(SocketAddr::new(agent.http_host, DNS_PORT)).query(name, kind).await?;
        let answer = message.answers.first().ok_or_else(|| format!("{:?}", summarize(&message)))?;
        Ok((answer.data.clone(), message.additionals.first().map(|record| record.data.clone())))
    })
    .await
}

async fn resolve_ip(agent: &AgentProcess, name: &str, kind: RecordType) -> IpAddr {
    resolve(agent, name, kind).await.0.ip_addr().unwrap()
}

async fn connect_by_srv(agent: &AgentProcess, service: &str) {
    for zone in ["service.dc2", "service", "query"] {
        let name = format!("{service}.{zone}.consul.");
        let (RData::SRV(srv), Some(additional)) = resolve(agent, &name, RecordType::SRV).await
        else {
            panic!("{name} has no SRV record with an address");
        };
        let of_target = resolve_ip(agent, &srv.target.to_ascii(), RecordType::A).await;
        let of_name = resolve_ip(agent, &name, RecordType::A).await;
        for ip in [additional.ip_addr().unwrap(), of_target, of_name] {
            assert_reaches(SocketAddr::new(ip, srv.port), service, &name).await;
        }
    }
}

async fn connect_by_node_address(agent: &AgentProcess) {
    for (path, pointer) in [
        ("/v1/catalog/node/dc2-c1?dc=dc2", "/Node/Address"),
        ("/v1/catalog/node-services/dc2-c1?dc=dc2", "/Node/Address"),
        ("/v1/catalog/nodes?dc=dc2", "/0/Address"),
    ] {
        let answer = agent.client().json(path).await.unwrap();
        let ip = answer.pointer(pointer).and_then(Value::as_str).unwrap().parse().unwrap();
        assert_reaches(SocketAddr::new(ip, WEB_PORT), "web", path).await;
    }
    for name in ["dc2-c1.node.dc2.consul.", "web.service.consul."] {
        let ip = resolve_ip(agent, name, RecordType::A).await;
        assert_reaches(SocketAddr::new(ip, WEB_PORT), "web", name).await;
        // The hosts have no IPv6.
        assert_eq!(resolve_ip(agent, name, RecordType::AAAA).await.to_string(), WAN_IPV6);
    }
}

/// Within a datacenter, the WAN address may not work. That includes a failover back to the caller.
async fn check_lan_addresses(caller: &AgentProcess, remote: &AgentProcess) {
    assert_eq!(look_up(remote, "/v1/health/service/web").await, at(remote, WEB_PORT));
    register(caller, json!({ "Name": "near", "Port": 1 })).await;
    create_query(remote, "near", "dc1").await;
    for path in [
        "health/service/near",
        "health/service/near?dc=dc1",
        "health/service/near?dc=*",
        "query/near/execute?dc=dc2",
    ] {
        assert_eq!(look_up(caller, &format!("/v1/{path}")).await, at(caller, 1), "{path}");
    }
}

/// Both kinds of proxy connect by failover, by datacenter, by prepared query, and through a mesh gateway.
async fn connect_by_proxies(caller: &AgentProcess, remote: &AgentProcess) {
    let Some(envoy) = Envoy::find("newest") else { return };
    let passing = json!({ "TTL": "1h", "Status": "passing" });
    let sidecar = json!({ "Port": 7100, "Check": passing });
    register(
        remote,
        json!({ "Name": "web", "Port": WEB_PORT, "Connect": { "SidecarService": sidecar } }),
    )
    .await;
    // The same application, with a sidecar that only the LAN reaches.
    let sidecar = json!({ "Address": remote.host, "Port": 7101, "Check": passing });
    register(
        remote,
        json!({ "Name": "hidden", "Port": WEB_PORT, "Connect": { "SidecarService": sidecar } }),
    )
    .await;
    register(remote, json!({ "Name": "gateway", "Kind": "mesh-gateway", "Port": 8443 })).await;
    let _destination = (
        ProxyProcess::start(remote, "proxy -sidecar-for=web").await,
        ProxyProcess::start(remote, "proxy -sidecar-for=hidden").await,
        envoy.start(remote, 19000, "-gateway=mesh -proxy-id=gateway").await,
    );
    let mut upstreams = Vec::new();
    for (name, port) in [("built-in", 9100), ("envoy", 9200)] {
        upstreams.extend(register_source(caller, name, port).await);
    }
    let _sources = (
        ProxyProcess::start(caller, "proxy -sidecar-for=built-in").await,
        envoy.start(caller, 19000, "-sidecar-for=envoy").await,
    );
    for upstream in upstreams {
        EchoClient::reach(upstream, "web").await;
    }
}

/// Registers a service whose sidecar has each kind of upstream, and returns their addresses.
async fn register_source(agent: &AgentProcess, name: &str, port: u16) -> Vec<SocketAddr> {
    let mut upstreams = [
        json!({ "DestinationName": "web" }),
        json!({ "DestinationName": "web", "Datacenter": "dc2" }),
        json!({ "DestinationName": "web", "DestinationType": "prepared_query" }),
        json!({ "DestinationName": "hidden", "MeshGateway": { "Mode": "remote" } }),
    ];
    let mut addrs = Vec::new();
    for (port, upstream) in (port + 1..).zip(&mut upstreams) {
        upstream["LocalBindAddress"] = json!(agent.http_host);
        upstream["LocalBindPort"] = port.into();
        addrs.push(SocketAddr::new(agent.http_host, port));
    }
    let sidecar = json!({ "Port": port, "Proxy": { "Upstreams": upstreams } });
    register(agent, json!({ "Name": name, "Port": 1, "Connect": { "SidecarService": sidecar } }))
        .await;
    addrs
}
