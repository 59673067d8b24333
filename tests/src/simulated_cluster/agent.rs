//! The agent of a simulated node: its services, their synchronisation, and its cache.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{CatalogNode, StrMap, Text},
    definition::{CheckDefinition, OUTPUT_LEN_MAX, SIDECAR_PORTS},
};
use lan_agent::{
    agent::{self, Agent, ClientFailover, anti_entropy, lookup},
    local::{self, CheckControl, LocalServices},
};
use rand::RngExt;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use topology::MemberProfile;

use super::SimulatedCluster;

/// Runs no checks. Tests report the results.
struct NoChecks;

impl CheckControl for NoChecks {
    fn start(&self, _: &CheckDefinition) {}

    fn stop(&self, _: &Text) {}
}

impl SimulatedCluster {
    /// Starts the agent of a node, with metadata. It ends when the node crashes.
    ///
    /// # Panics
    ///
    /// If the node does not run.
    pub fn start_agent(&mut self, number: usize, meta: StrMap) -> Arc<Agent> {
        let me = self.profile(number);
        let seed = self.rng.random();
        let agent = self.new_agent(number, me, meta, ClientFailover::LookupsAndCatalog, seed);
        self.enter(number, || {
            tokio::spawn(anti_entropy::run(agent.clone(), seed));
            tokio::spawn(lookup::maintain_cache(agent.clone()));
        });
        agent
    }

    /// Returns an agent that only answers lookups. It has its own name, but uses the links of a running node.
    ///
    /// # Panics
    ///
    /// If the node does not run, or the name is invalid.
    pub fn lookup_agent(
        &mut self,
        number: usize,
        name: &str,
        failover: ClientFailover,
    ) -> Arc<Agent> {
        let me =
            MemberProfile { name: name.parse().expect("a valid name"), ..self.profile(number) };
        let seed = self.rng.random();
        self.new_agent(number, me, StrMap::new(), failover, seed)
    }

    fn new_agent(
        &self,
        number: usize,
        me: MemberProfile,
        meta: StrMap,
        failover: ClientFailover,
        seed: u64,
    ) -> Arc<Agent> {
        let node = CatalogNode {
            name: me.name.as_str().into(),
            id: me.id.to_string().into(),
            address: me.addr.ip().to_string().into(),
            tagged_addresses: [("lan".into(), me.addr.ip().to_string().into())].into(),
            meta,
            ..CatalogNode::default()
        };
        let local = local::Config {
            node,
            output_delay: Duration::ZERO,
            discard_output: false,
            output_len_max: OUTPUT_LEN_MAX,
            remote_scripts: false,
            sidecar_ports: SIDECAR_PORTS,
            expose_ports: local::EXPOSE_PORTS,
        };
        let config = agent::Config {
            primary_dc: me.dc.clone(),
            me,
            revision: "",
            build_date: None,
            request_timeout: agent::REQUEST_TIMEOUT,
            hold_timeout: agent::HOLD_TIMEOUT,
            transfer_timeout: transport::progress::EXTENSION_MAX,
            drain_time: Duration::ZERO,
            remote_scripts: false,
            translate_wan: false,
            failover,
            acl: self.acl.clone(),
            default_intention: Default::default(),
            grpc_ports: Default::default(),
            tokens: Default::default(),
            cache_file: None,
            seed,
            started_ms: 1_800_000_000_000,
        };
        let (pool, client) = self.pool(number).zip(self.client(number)).expect("the node runs");
        self.enter(number, || {
            let local = LocalServices::new(local, None, Arc::new(NoChecks));
            let process = Default::default();
            let stop = CancellationToken::new();
            Agent::new(config, Value::Null, pool, client, local, process, stop)
        })
    }
}
