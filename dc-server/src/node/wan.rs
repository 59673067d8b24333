//! Connects a node to the federation and to servers of other datacenters.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use certs::{identity::Identity, verify::AcceptPolicy};
use lan_agent::{
    pool::LanPool,
    servers::{
        cluster_memory::FALLBACK_SERVERS_FILE, fallback::FallbackServers,
        link_client::ClientLinkService,
    },
};
use raft::Raft;
use server::{
    cluster::id::ClusterId,
    context::primary::{PRIMARY_TAG, PromotionRequest},
    dispatch::server_agent::ServerAgent,
    failover::{
        drain::task::DrainCoordinator, reports::readiness::task::watch_readiness,
        returns::survey::Surveyor, signals::task::SignalRecorder,
    },
    federation::{
        known_clusters, lost_members,
        mirror::{self, MIRRORS_TAG, Mirrors, policy::StalenessLimits, task::MirrorPuller},
        primary::task::PromotionTask,
        removal::RemovalStore,
        roster::WanRoster,
    },
    rebuild::RebuildTask,
    replication::{RecordReplicator, status::ReplicationStatus},
};
use tokio::sync::mpsc;
use topology::{MemberProfile, gossip, member::CLUSTER_TAG};
use transport::{LinkEndpoint, LinkLimits};
use wan_federation::{Detours, Federation, Runner};

use super::{BackgroundTask, Environment, NodeBase, upgrade::CONFIRMATION_TAG};
use crate::{config, data_dir::DataDir};

/// Binds the WAN address, unless the WAN is disabled, restores the saved state of the federation
/// and keeps it up to date on disk.
pub(super) fn start_federation(
    config: &config::AgentConfig,
    environment: &Environment,
    base: &NodeBase,
    lan: &LinkEndpoint,
    raft: &Raft,
    tasks: &mut Vec<BackgroundTask>,
) -> anyhow::Result<(RemovalStore, Option<(Federation, Runner)>)> {
    let NodeBase { me, keys, data_dir, .. } = base;
    let data_dir = data_dir.as_ref();
    let (removals, removed) = RemovalStore::open(data_dir.map(DataDir::path));
    let (cluster_id, cluster) = ClusterId::open(data_dir.map(DataDir::path));
    let Some(wan) = config.addresses.wan else { return Ok((removals, None)) };

    let mut tags = me.tags.clone();
    // Only the LAN pool needs this tag, and with all others a server could exceed `TAGS_MAX`.
    tags.remove(CONFIRMATION_TAG);
    if config.federation.mirrors {
        tags.insert(MIRRORS_TAG.to_owned(), String::new());
    }
    tags.insert(PRIMARY_TAG.to_owned(), config.primary().to_string());
    tags.extend(cluster.map(|id| (CLUSTER_TAG.to_owned(), id.to_string())));

    let settings = wan_federation::FederationConfig {
        me: MemberProfile { addr: wan.advertise, tags, ..me.clone() },
        bind: wan.bind,
        lan: lan.clone(),
        keys: keys.clone(),
        join: config.join_wan.retry.clone(),
        retry_interval: config.join_wan.interval,
        gossip: gossip::GossipConfig {
            reap_after: config.reconnect_timeout_wan,
            ..gossip::GossipConfig::wan()
        },
        seed: environment.seed,
        boot: environment.boot_ms,
        wall_ms: environment.now_ms(),
        removals: removed,
        randomness: wan_federation::Randomness::System,
        detours: if config.federation.detours { Detours::On } else { Detours::Off },
        detection_time: config.federation.detection_time,
    };
    let (federation, runner) = Federation::bind(settings, &*environment.sockets)
        .with_context(|| format!("cannot bind {} (UDP) for the WAN", wan.bind))?;

    tasks.push(Box::pin(removals.clone().run(federation.clone())));
    let roster = WanRoster::open(data_dir.map(DataDir::path), config.rejoin_after_leave);
    tasks.push(Box::pin(roster.run(federation.clone())));
    if let Some(dir) = data_dir {
        tasks.push(Box::pin(lost_members::run(dir.path().to_owned(), federation.clone())));
    }
    tasks.push(Box::pin(cluster_id.run(raft.clone(), federation.clone())));
    Ok((removals, Some((federation, runner))))
}

/// Binds the socket for fallback servers: servers of other datacenters that a client agent uses
/// when its own are unreachable.
pub(super) fn fallback_servers(
    config: &config::AgentConfig,
    environment: &Environment,
    base: &NodeBase,
    tasks: &mut Vec<BackgroundTask>,
) -> anyhow::Result<FallbackServers> {
    let NodeBase { me, keys, data_dir, .. } = base;
    let addr = SocketAddr::new(config.addresses.link.bind.ip(), 0);
    let settings = transport::LinkConfig {
        addr,
        me: Identity::new(me.dc.clone(), me.role, Some(me.name.clone())),
        keys: keys.clone(),
        accept: AcceptPolicy::Servers,
        profile: transport::NetworkProfile::Wan,
        seed: None,
        limits: LinkLimits::default(),
    };
    let (endpoint, listener) =
        LinkEndpoint::bind(settings, &*environment.sockets).with_context(|| {
            format!("cannot bind {addr} (UDP) for connections to other datacenters")
        })?;
    tasks.push(Box::pin(listener.serve(Arc::new(ClientLinkService))));
    let file = data_dir.as_ref().map(|dir| dir.path().join(FALLBACK_SERVERS_FILE));
    Ok(FallbackServers::open(me.dc.clone(), endpoint, file))
}

/// Notifies the federation when servers join or leave the LAN pool.
pub(super) async fn flood(federation: Federation, pool: LanPool) {
    let mut members = pool.changes();
    loop {
        federation.flood();
        if members.changed().await.is_err() {
            return;
        }
    }
}

pub(super) fn mirrors(config: &config::AgentConfig) -> Mirrors {
    let config::agent::federation::FederationOptions {
        mirror_kv, mirror_max_age, max_stale, ..
    } = &config.federation;
    let limits = StalenessLimits { fresh: *mirror_max_age, stale: *max_stale };
    Mirrors::new(mirror::MirrorSettings { prefixes: mirror_kv.clone(), limits })
}

/// Returns the tasks that work with other datacenters: drains, mirrors, and the records of the primary one.
pub(super) fn tasks(
    config: &config::AgentConfig,
    seed: u64,
    server: &ServerAgent,
    requests: mpsc::Receiver<PromotionRequest>,
    status: ReplicationStatus,
) -> Vec<BackgroundTask> {
    let dispatch = &server.dispatch;
    let mut tasks = Vec::<BackgroundTask>::new();
    let context = &dispatch.context;
    let client = Arc::new(server.clone());

    let signals =
        SignalRecorder::new(dispatch.failover.signals.clone(), config.mesh.default_intention);
    tasks.push(Box::pin(signals.run()));
    tasks.push(Box::pin(dispatch.failover.usage.clone().prune_usage()));
    tasks.push(Box::pin(Surveyor::new(dispatch.failover.usage.clone()).run()));

    if let Some(federation) = server.federation.clone() {
        let coordinator = DrainCoordinator {
            requests: dispatch.failover.drains.clone(),
            federation: federation.clone(),
            schedule: config.practice.clone(),
        };
        tasks.push(Box::pin(watch_readiness(
            dispatch.failover.readiness.clone(),
            federation.clone(),
        )));
        tasks.push(Box::pin(coordinator.run()));
        tasks.push(Box::pin(context.clone().exchange_actions()));
        let data_dir = config.data_dir.clone();
        tasks.push(Box::pin(known_clusters::run(context.clone(), federation.clone(), data_dir)));

        if config.federation.mirrors {
            let puller = MirrorPuller {
                mirrors: dispatch.mirrors().clone(),
                context: context.clone(),
                client: client.clone(),
                federation: federation.clone(),
                seed,
            };
            tasks.push(Box::pin(puller.run()));
        }

        let promotion = PromotionTask {
            context: context.clone(),
            client: client.clone(),
            federation,
            requests,
        };
        tasks.push(Box::pin(promotion.run()));
    }

    let joins_wan = !config.join_wan.is_empty();
    let rebuild = RebuildTask { context: context.clone(), joins_wan };
    tasks.push(Box::pin(rebuild.run()));

    let bootstrap = config.config_entries.clone();
    let replicator = RecordReplicator { context: context.clone(), client, bootstrap, status };
    tasks.push(Box::pin(replicator.run()));
    tasks
}
