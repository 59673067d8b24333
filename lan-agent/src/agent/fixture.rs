//! An agent for tests that uses the given RPC client.

use std::collections::BTreeMap;

use api::{
    catalog::{CatalogNode, Text},
    definition::{CheckDefinition, OUTPUT_LEN_MAX},
};
use tokio::sync::mpsc;
use topology::{NodeId, NodeRole};

use super::*;
use crate::{
    local::{self, CheckControl},
    pool,
};

/// Runs no checks. Tests report the results.
struct NoChecks;

impl CheckControl for NoChecks {
    fn start(&self, _check: &CheckDefinition) {}

    fn stop(&self, _id: &Text) {}
}

/// An agent and the other ends of its channels.
pub(crate) struct AgentFixture {
    pub(crate) agent: Arc<Agent>,
    pub(crate) stop: CancellationToken,
    pub(crate) pool: pool::PoolPublisher,
    pub(crate) commands: mpsc::Receiver<pool::PoolCommand>,
}

pub(crate) fn profile(name: &str, role: NodeRole) -> MemberProfile {
    MemberProfile {
        name: name.parse().unwrap(),
        id: NodeId(Uuid::from_u128(7)),
        dc: "dc1".parse().unwrap(),
        role,
        addr: "127.0.0.1:8301".parse().unwrap(),
        link: Some("127.0.0.1:8300".parse().unwrap()).filter(|_| role == NodeRole::Server),
        wan: Some("127.0.0.1:8302".parse().unwrap()).filter(|_| role == NodeRole::Server),
        version: "0.1.0".to_owned(),
        tags: BTreeMap::from([("expect".to_owned(), "3".to_owned())]),
    }
}

/// Creates the agent of node `n1`.
pub(crate) fn agent(
    rpc_client: Arc<dyn RpcClient>,
    change: impl FnOnce(&mut Config),
) -> AgentFixture {
    let (handle, pool, commands) = pool::channel();
    let stop = CancellationToken::new();
    let mut config = Config {
        me: profile("n1", NodeRole::Server),
        primary_dc: "dc1".parse().unwrap(),
        revision: "abc",
        build_date: Some("2026-11-21T04:00:00Z"),
        request_timeout: REQUEST_TIMEOUT,
        hold_timeout: Duration::ZERO,
        transfer_timeout: transport::progress::EXTENSION_MAX,
        drain_time: Duration::ZERO,
        remote_scripts: false,
        default_intention: Default::default(),
        grpc_ports: Default::default(),
        translate_wan: false,
        failover: super::ClientFailover::Lookups,
        acl: AclSettings::default(),
        tokens: AgentTokens::default(),
        cache_file: None,
        seed: 1,
        started_ms: 1_795_221_870_000,
    };
    change(&mut config);
    let local_config = local::Config {
        node: CatalogNode { name: "n1".into(), ..CatalogNode::default() },
        output_delay: Duration::ZERO,
        discard_output: false,
        output_len_max: OUTPUT_LEN_MAX,
        sidecar_ports: api::definition::SIDECAR_PORTS,
        expose_ports: crate::local::EXPOSE_PORTS,
        remote_scripts: false,
    };
    let local = LocalServices::new(local_config, None, Arc::new(NoChecks));
    let settings = serde_json::json!({ "NodeName": "n1" });
    let process = ProcessHandles::default();
    let agent = Agent::new(config, settings, handle, rpc_client, local, process, stop.clone());
    AgentFixture { agent, stop, pool, commands }
}
