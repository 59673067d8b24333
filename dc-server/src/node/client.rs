//! Starts a client agent, which sends its requests to servers.

use std::sync::Arc;

use lan_agent::servers::{
    cluster_memory::ClusterMemory,
    link_client::{ClientLinkService, LinkRpcClient, LinkStatePuller},
};
use server::dispatch::request_rates::{LimitedRpcClient, RequestLimiter};
use topology::NodeRole;

use super::{
    BackgroundTask, Environment, LocalNode, NodeBase, NodeCore, core::bind_link,
    enrolment::CertificateRenewal, finish, gossip_keys, join::PoolJoiner, lan_pool::bind_pool, wan,
};
use crate::{config::AgentConfig, data_dir::DataDir};

/// `renewal` is absent if the certificate is configured.
pub(super) fn start(
    config: &AgentConfig,
    environment: Environment,
    base: NodeBase,
    renewal: Option<CertificateRenewal>,
) -> anyhow::Result<LocalNode> {
    let NodeBase { me, keys, data_dir, .. } = &base;
    let data_dir = data_dir.as_ref();
    let mut tasks: Vec<BackgroundTask> = Vec::new();
    let (link, listener) = bind_link(config.addresses.link.bind, &environment, me, keys)?;
    tasks.push(Box::pin(listener.serve(Arc::new(ClientLinkService))));
    let puller = Arc::new(LinkStatePuller::new(link.clone()));
    let memory = ClusterMemory::open(me.dc.clone(), data_dir.map(DataDir::path));
    let mut member = me.clone();
    member.tags.extend(memory.tag());
    let (pool, run) = bind_pool(config, &environment, &member, data_dir, puller)?;
    tasks.push(Box::pin(run));
    tasks.push(Box::pin(keys.clone().watch()));
    tasks.extend(renewal.map(|renewal| -> BackgroundTask { Box::pin(renewal.run(pool.clone())) }));
    let fallback_servers = wan::fallback_servers(config, &environment, &base, &mut tasks)?;
    let (rpc_client, run) = LinkRpcClient::new(
        me.dc.clone(),
        link.clone(),
        pool.clone(),
        memory.with_fallback_servers(fallback_servers.clone()),
        environment.seed,
    );
    tasks.push(Box::pin(run));
    tasks.push(Box::pin(fallback_servers.run(rpc_client.clone(), pool.clone())));
    let gossip_keys = gossip_keys::task(config, me, (&link, &pool), None, &environment)?;
    tasks.push(Box::pin(gossip_keys));
    let joiner = PoolJoiner::new((config.join.clone(), pool.clone()), None, &environment.join);
    let limiter = RequestLimiter::new(NodeRole::Client);
    let rpc_client = LimitedRpcClient { client: rpc_client, limiter: limiter.clone() };
    let core = NodeCore { link, limiter, server: None, joiner, tasks };
    finish(config, &environment, base, pool, Arc::new(rpc_client), core)
}
