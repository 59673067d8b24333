//! An application that uses every way to look a service up, through the real interfaces of its agent.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc, time::Duration};

use api::gateway_mode::GatewayMode;
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use discovery::{
    instance::{InstanceQuery, Scope, Subject},
    query::AgentApi,
    routing::{Endpoints, Routing, SubsetNames},
    watch::Watched,
};
use hickory_proto::{
    op::{Edns, Message, Query, ResponseCode},
    rr::{Name, RData, RecordType},
};
use hyper::Method;
use lan_agent::{agent::ClientFailover, dns, http::in_process};
use serde_json::Value;
use tests::simulated_cluster::SimulatedCluster;
use xds::agent_source::AgentSource;

use super::{list, texts};
use crate::failover::datacenter_name;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) enum Interface {
    /// A path and a parameter.
    Http(&'static str, (&'static str, &'static str)),
    Dns(&'static str),
    /// As Fabio: the passing checks, then the instances in the catalog.
    Catalog,
    /// What the built-in proxy and Envoy connect to.
    Upstream(Subject),
}

#[derive(Clone)]
pub(super) struct Caller {
    api: Arc<AgentConnection>,
    /// An agent with `catalog_failover`.
    catalog: Arc<AgentConnection>,
    dns: dns::DnsHandle,
    /// Those of the service `db` and of the query `near-db`, for the built-in proxy and for Envoy.
    upstreams: [[Watched<Endpoints>; 2]; 2],
}

/// Returns the address of an instance. It names the datacenter.
pub(super) fn address(dc: usize, number: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, dc as u8, number as u8)
}

impl Caller {
    pub(super) fn start(cluster: &mut SimulatedCluster, dc: usize, mode: GatewayMode) -> Self {
        let agent = cluster.lookup_agent(dc, &format!("caller{dc}"), ClientFailover::Lookups);
        let balancer = cluster.start_agent(dc, Default::default());
        cluster.enter(dc, || {
            let config = dns::Config { listen: Vec::new(), settings: Default::default() };
            let api = Arc::new(in_process::connect(agent.clone()));
            let catalog = Arc::new(in_process::connect(balancer));
            let envoy = AgentSource { agent: agent.clone(), token: Default::default() };
            let (dns, _) = dns::bind(config, agent).unwrap();
            let proxies = [AgentApi::new(AgentConnection::another(&api)), AgentApi::new(envoy)];
            let service = InstanceQuery::new(Subject::Mesh, "db", Scope::Nearest);
            let service = InstanceQuery { gateway_mode: mode, ..service };
            let upstreams =
                [service, InstanceQuery::prepared("near-db", None, mode)].map(|query| {
                    proxies.each_ref().map(|proxy| {
                        let own_dc = datacenter_name(dc).to_string();
                        Routing { mode, own_dc, subsets: SubsetNames::default() }
                            .watch(proxy, query.watch(proxy))
                    })
                });
            Self { api, catalog, dns, upstreams }
        })
    }

    /// Returns the datacenters of the instances that the application would call.
    pub(super) async fn look_up(self, service: &str, interface: Interface) -> BTreeSet<String> {
        match interface {
            Interface::Http(path, parameter) => {
                let answer = self.get(path, &[parameter, ("passing", "")]).await;
                texts(list(answer.get("Nodes").unwrap_or(&answer)), "/Node/Datacenter")
            }
            // Addresses are drawn by the shares, but SRV records name all instances.
            Interface::Dns(name) => self.resolve(name).await,
            Interface::Catalog => {
                Self { api: self.catalog.clone(), ..self }.read_catalog(service).await
            }
            Interface::Upstream(subject) => {
                let [built_in, envoy] = &self.upstreams[usize::from(subject != Subject::Mesh)];
                let endpoints = built_in.get().await;
                assert_eq!(endpoints, envoy.get().await);
                endpoints.keys().map(|endpoint| endpoint.dc.clone()).collect()
            }
        }
    }

    async fn read_catalog(&self, service: &str) -> BTreeSet<String> {
        let checks = self.get("/v1/health/state/any", &[]).await;
        let is_passing = |it: &&Value| it["ServiceName"] == service && it["Status"] == "passing";
        let nodes = texts(list(&checks).iter().filter(is_passing), "/Node");
        let names = self.get("/v1/catalog/services", &[]).await;
        let instances = self.get(&format!("/v1/catalog/service/{service}"), &[]).await;
        assert_eq!(names.get(service).is_some(), !list(&instances).is_empty(), "{names}");
        assert!(nodes.is_subset(&texts(list(&instances), "/Node")), "{nodes:?}: {instances}");
        let is_used = |it: &&Value| nodes.contains(it["Node"].as_str().unwrap());
        texts(list(&instances).iter().filter(is_used), "/Datacenter")
    }

    async fn get(&self, path: &str, query: &[(&str, &str)]) -> Value {
        let request = ApiRequest { method: Method::GET, path, query, body: Bytes::new() };
        let mut agent = AgentConnection::another(&self.api);
        agent.send(request, TIMEOUT).await.unwrap().json().unwrap()
    }

    async fn resolve(&self, name: &str) -> BTreeSet<String> {
        let mut question = Message::query();
        question.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::SRV));
        let mut edns = Edns::new();
        edns.set_max_payload(8192);
        question.set_edns(edns);
        let question = question.to_vec().unwrap();
        let answer = self.dns.answer(&question, Ipv4Addr::LOCALHOST.into()).await.unwrap();
        let answer = Message::from_vec(&answer).unwrap();
        assert_ne!(answer.response_code, ResponseCode::ServFail, "{name}");
        let datacenter = |data: &RData| match data {
            RData::A(address) => datacenter_name(address.0.octets()[2].into()).to_string(),
            other => panic!("{name}: {other:?}"),
        };
        answer.additionals.iter().map(|record| datacenter(&record.data)).collect()
    }
}
