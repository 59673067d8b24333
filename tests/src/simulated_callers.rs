//! Many applications that choose instances from real answers, and the load that they put on each instance.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use findings::Summary;
use hickory_proto::{
    op::{Edns, Message, Query},
    rr::{Name, RData, RecordType},
};
use hyper::Method;
use lan_agent::{
    agent::{Agent, ClientFailover},
    dns,
    http::in_process,
};
use serde_json::Value;

use crate::simulated_cluster::SimulatedCluster;

/// The number of agents of each kind, and of DNS questions.
pub const CALLERS: usize = 150;

const TIMEOUT: Duration = Duration::from_secs(10);

/// How an application finds instances, and divides its requests among them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    HttpByWeights,
    HttpEvenly,
    /// As Traefik, at an agent with `catalog_failover`.
    CatalogEvenly,
    AddressesEvenly,
    /// As HAProxy, which divides the weights by 256.
    CoarseSrv,
    /// Without EDNS, so that it only gets three records.
    ShortSrv,
}

/// The part of all requests that each instance gets.
pub type Load = BTreeMap<Ipv4Addr, f64>;

/// The instances in an answer, with the weights that the client uses.
type Choice = Vec<(Ipv4Addr, f64)>;

#[derive(Clone)]
pub struct Callers {
    ordinary: Arc<[AgentConnection]>,
    balancers: Arc<[AgentConnection]>,
    dns: dns::DnsHandle,
}

impl Client {
    pub const ALL: [Self; 6] = [
        Self::HttpByWeights,
        Self::HttpEvenly,
        Self::CatalogEvenly,
        Self::AddressesEvenly,
        Self::CoarseSrv,
        Self::ShortSrv,
    ];
}

impl Callers {
    /// Starts the callers in the datacenter of a node, with `count` agents of each kind.
    pub fn start(cluster: &mut SimulatedCluster, node: usize, count: usize) -> Self {
        let mut agents = |failover| {
            let start = |number| cluster.lookup_agent(node, &format!("caller-{number}"), failover);
            Vec::from_iter((0..count).map(start))
        };
        let ordinary = agents(ClientFailover::Lookups);
        let balancers = agents(ClientFailover::LookupsAndCatalog);
        let config = dns::Config { listen: Vec::new(), settings: Default::default() };
        let (dns, _) = cluster.enter(node, || dns::bind(config, ordinary[0].clone()).unwrap());
        let connect =
            |agents: Vec<Arc<Agent>>| agents.into_iter().map(in_process::connect).collect();
        cluster.enter(node, || Self {
            ordinary: connect(ordinary),
            balancers: connect(balancers),
            dns,
        })
    }

    /// Lets all callers of a kind send the same number of requests to `web`.
    pub async fn load(self, client: Client) -> Load {
        // Three random records say less than a whole answer.
        let questions = if client == Client::ShortSrv { 4 * CALLERS } else { CALLERS };
        let mut load = Load::new();
        for caller in 0..questions {
            let choice = self.look_up(caller, client).await;
            let sum: f64 = choice.iter().map(|(_, weight)| weight).sum();
            assert!(sum > 0.0, "{client:?} has no instance");
            for (address, weight) in choice {
                *load.entry(address).or_default() += weight / sum / questions as f64;
            }
        }
        load
    }

    /// Returns whether repeated lookups over HTTP get the same instances with the same weights.
    pub async fn are_stable(self) -> bool {
        let mut is_stable = true;
        for caller in 0..5 {
            for client in [Client::HttpByWeights, Client::CatalogEvenly] {
                is_stable &=
                    self.look_up(caller, client).await == self.look_up(caller, client).await;
            }
        }
        is_stable
    }

    /// Asks the first agent for passing instances, and returns the status and the body of its answer.
    pub async fn send(self, path: String, parameter: (&str, &str)) -> (u16, String) {
        let query = &[("passing", ""), parameter];
        let request = ApiRequest { method: Method::GET, path: &path, query, body: Bytes::new() };
        let answer = self.ordinary[0].another().send(request, TIMEOUT).await.unwrap();
        (answer.status.as_u16(), String::from_utf8_lossy(&answer.body).into_owned())
    }

    /// Returns what `causeway status` says at the first agent.
    pub async fn status(self) -> Summary {
        cli::status::read(&mut self.ordinary[0].another()).await.unwrap()
    }

    async fn look_up(&self, caller: usize, client: Client) -> Choice {
        let address = |value: &Value| value.as_str().unwrap().parse().unwrap();
        match client {
            Client::HttpByWeights | Client::HttpEvenly => {
                let rows = get(&self.ordinary[caller], "/v1/health/service/web").await;
                let weight = |row: &Value| match client {
                    Client::HttpEvenly => 1.0,
                    _ => row["Service"]["Weights"]["Passing"].as_f64().unwrap(),
                };
                rows.iter().map(|row| (address(&row["Node"]["Address"]), weight(row))).collect()
            }
            Client::CatalogEvenly => {
                let agent = &self.balancers[caller];
                let passing = get(agent, "/v1/health/service/web").await;
                let passes =
                    |row: &&Value| passing.iter().any(|it| it["Node"]["Node"] == row["Node"]);
                let rows = get(agent, "/v1/catalog/service/web").await;
                // Of instances with the same node name, it only keeps one.
                let by_node = rows.iter().filter(passes).map(|row| (row["Node"].to_string(), row));
                BTreeMap::from_iter(by_node)
                    .values()
                    .map(|row| (address(&row["Address"]), 1.0))
                    .collect()
            }
            Client::AddressesEvenly | Client::CoarseSrv | Client::ShortSrv => {
                self.resolve(client).await
            }
        }
    }

    /// Returns the ports and the weights in the SRV records of a name.
    pub async fn ports(&self, name: &str) -> Vec<(u16, u16)> {
        let answer = self.ask_dns(name, RecordType::SRV, Some(u16::MAX)).await;
        let ports = answer.answers.iter().map(|record| match &record.data {
            RData::SRV(srv) => (srv.port, srv.weight),
            other => panic!("{other:?} is no SRV record"),
        });
        ports.collect()
    }

    async fn ask_dns(&self, name: &str, kind: RecordType, edns_len: Option<u16>) -> Message {
        let mut question = Message::query();
        question.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        if let Some(len) = edns_len {
            let mut edns = Edns::new();
            edns.set_max_payload(len);
            question.set_edns(edns);
        }
        let question = question.to_vec().unwrap();
        let answer = self.dns.answer(&question, Ipv4Addr::LOCALHOST.into()).await.unwrap();
        Message::from_vec(&answer).unwrap()
    }

    async fn resolve(&self, client: Client) -> Choice {
        let kind = if client == Client::AddressesEvenly { RecordType::A } else { RecordType::SRV };
        let edns_len = (client != Client::ShortSrv).then_some(8192);
        let answer = self.ask_dns("web.service.consul.", kind, edns_len).await;
        let address = |data: &RData| match data {
            RData::A(address) => address.0,
            other => panic!("{other:?} is no address"),
        };
        let choose = |data: &RData| match data {
            RData::SRV(srv) => {
                let target = answer.additionals.iter().find(|it| it.name == srv.target).unwrap();
                let unit = if client == Client::CoarseSrv { 256 } else { 1 };
                (address(&target.data), f64::from(srv.weight.div_ceil(unit)))
            }
            data => (address(data), 1.0),
        };
        answer.answers.iter().map(|record| choose(&record.data)).collect()
    }
}

async fn get(agent: &AgentConnection, path: &str) -> Vec<Value> {
    let query = &[("passing", "")];
    let request = ApiRequest { method: Method::GET, path, query, body: Bytes::new() };
    agent.another().send(request, TIMEOUT).await.unwrap().json().unwrap()
}
