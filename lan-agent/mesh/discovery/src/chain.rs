//! Follows the discovery chain of an upstream, and tells how to look up the instances of its targets.

use std::time::Duration;

use api::{
    discovery_chain::{ChainRequest, DiscoveryChain, Route, Split, compile::compile},
    protocol::Protocol,
};
use serde::Deserialize;
use topology::Datacenter;
use tracing::warn;

use crate::{
    instance::{InstanceQuery, Scope, Subject, Subset},
    query::AgentApi,
    routing::{Routing, SubsetNames},
    source::Read,
    watch::Watched,
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainQuery {
    pub service: String,
    /// The only datacenter to use; `None` for the own one, with failover.
    pub dc: Option<Datacenter>,
    /// `None` for that of the service.
    pub protocol: Option<Protocol>,
}

/// A [`DiscoveryChain`] in the form that proxies need.
#[derive(Debug, PartialEq)]
pub struct Chain {
    pub protocol: Protocol,
    /// Whether a router or a splitter applies. Otherwise there is one route with one split.
    pub is_routed: bool,
    pub routes: Vec<Route>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ChainAnswer {
    chain: DiscoveryChain,
}

impl ChainQuery {
    pub fn watch(&self, agent: &AgentApi) -> Watched<Chain> {
        let mut logged = Vec::new();
        Read::Chain(self.request()).watch(agent, move |response| {
            let chain = response.json::<ChainAnswer>()?.chain;
            for problem in chain.problems.iter().filter(|it| !logged.contains(*it)) {
                warn!(service = %chain.service_name, problem, "a routing rule is ignored");
            }
            logged.clone_from(&chain.problems);
            Ok(Chain::from(&chain))
        })
    }

    /// Like [`Self::watch`], but uses the chain without any entries until the agent answers, if that
    /// takes longer than `timeout`. The servers still apply the resolver to its lookups.
    pub fn watch_or_plain(
        &self,
        agent: &AgentApi,
        own_dc: &Datacenter,
        timeout: Duration,
    ) -> Watched<Chain> {
        let plain = compile(&Vec::new(), &self.request(), own_dc, "");
        self.watch(agent).or_after(timeout, Chain::from(&plain))
    }

    /// Follows the datacenter that the chain is compiled for. Without [`Self::dc`], that is the datacenter of
    /// the agent, for which `/v1/agent/self` would need another permission.
    pub fn watch_datacenter(&self, agent: &AgentApi) -> Watched<Datacenter> {
        Read::Chain(self.request())
            .watch(agent, |response| Ok(response.json::<ChainAnswer>()?.chain.datacenter))
    }

    fn request(&self) -> ChainRequest {
        let service = self.service.as_str().into();
        let dc = self.dc.clone();
        ChainRequest { service, dc, protocol: self.protocol, ..Default::default() }
    }

    /// Returns the lookup of the instances of a split.
    pub fn instances(&self, split: &Split, routing: &Routing) -> InstanceQuery {
        let target = &split.target;
        let dc = target.datacenter.to_string();
        let scope = match self.dc {
            _ if dc == routing.own_dc => Scope::Nearest,
            None => Scope::Preferring(dc),
            Some(_) => Scope::Datacenter(dc),
        };
        let name = target.service_subset.to_string();
        let subset = (!name.is_empty()).then(|| Subset { name, selection: target.subset.clone() });
        let query = InstanceQuery::new(Subject::Mesh, &target.service, scope);
        InstanceQuery { subset, gateway_mode: routing.mode, ..query }
    }
}

/// Returns the subsets that mesh gateways have to select for a split.
pub fn subset_names(split: &Split) -> SubsetNames {
    let mut names = SubsetNames::new(&split.target.service, split.target.gateway_subset());
    let targets = || [&split.target].into_iter().chain(&split.failover);
    for target in targets() {
        let service = &target.service;
        let dc = &target.datacenter;
        names.add(service, dc.as_str(), target.gateway_subset());
        if targets().filter(|it| it.service == *service && it.datacenter == *dc).count() > 1 {
            let name = target.gateway_subset().to_owned();
            let subset = Subset { name, selection: target.subset.clone() };
            let all = InstanceQuery::new(Subject::Mesh, service, Scope::Datacenter(dc.to_string()));
            names.alternatives.push(InstanceQuery { subset: Some(subset), ..all });
        }
    }
    names
}

impl From<&DiscoveryChain> for Chain {
    fn from(chain: &DiscoveryChain) -> Self {
        Self { protocol: chain.protocol, is_routed: chain.is_routed(), routes: chain.routes() }
    }
}
