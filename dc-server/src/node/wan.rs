//! Connects a node to the federation and to servers of other datacenters.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use certs::verify::AcceptPolicy;
use lan_agent::{
    pool::LanPool,
    servers::{
        cluster_memory::FALLBACK_SERVERS_FILE, fallback::FallbackServers,
        link_client::ClientLinkService,
    },
};
use primitives::duration;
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
        mirror::{MIRRORS_TAG, task::MirrorPuller},
        primary::task::PromotionTask,
        removal::RemovalStore,
        roster::WanRoster,
    },
    rebuild::RebuildTask,
    replication::{RecordReplicator, status::ReplicationStatus},
};
use tokio::sync::mpsc;
use topology::{MemberProfile, gossip::GossipConfig, member::CLUSTER_TAG};
use transport::{LinkEndpoint, NetworkProfile, sockets::KernelSockets};
use wan_federation::{Detours, Federation, Runner};

use super::{NodeBuilder, upgrade::CONFIRMATION_TAG};

impl NodeBuilder<'_> {
    /// Binds the WAN address, unless the WAN is disabled, restores the saved state of the federation
    /// and keeps it up to date on disk.
    pub(super) fn start_federation(
        &mut self,
        lan: &LinkEndpoint,
        raft: &Raft,
    ) -> anyhow::Result<(RemovalStore, Option<(Federation, Runner)>)> {
        let Self { config, environment, me, keys, tasks, .. } = self;
        let data_dir = config.data_dir.as_deref();
        let (removals, removed) = RemovalStore::open(data_dir);
        let (cluster_id, cluster) = ClusterId::open(data_dir);
        let Some(wan) = config.addresses.wan else { return Ok((removals, None)) };

        let mut tags = me.tags.clone();
        // Only the LAN pool needs this tag, and with all others a server could exceed `TAGS_MAX`.
        tags.remove(CONFIRMATION_TAG);
        if config.federation.mirrors {
            tags.insert(MIRRORS_TAG.to_owned(), String::new());
        }
        tags.insert(PRIMARY_TAG.to_owned(), config.primary().to_string());
        tags.extend(cluster.map(|id| (CLUSTER_TAG.to_owned(), id.to_string())));

        let since_boot_ms = duration::millis(environment.boot.elapsed());
        let settings = wan_federation::FederationConfig {
            me: MemberProfile { addr: wan.advertise, tags, ..me.clone() },
            bind: wan.bind,
            lan: lan.clone(),
            keys: keys.clone(),
            join: config.join_wan.retry.clone(),
            retry_interval: config.join_wan.interval,
            gossip: GossipConfig {
                reap_after: config.reconnect_timeout_wan,
                ..GossipConfig::wan()
            },
            seed: environment.seed,
            boot: environment.boot_ms,
            wall_ms: environment.boot_ms.saturating_add(since_boot_ms),
            removals: removed,
            randomness: wan_federation::Randomness::System,
            detours: if config.federation.detours { Detours::On } else { Detours::Off },
            detection_time: config.federation.detection_time,
        };
        let (federation, runner) = Federation::bind(settings, &KernelSockets)
            .with_context(|| format!("cannot bind {} (UDP) for the WAN", wan.bind))?;

        tasks.add(removals.clone().run(federation.clone()));
        let roster = WanRoster::open(data_dir, config.rejoin_after_leave);
        tasks.add(roster.run(federation.clone()));
        if let Some(dir) = data_dir {
            tasks.add(lost_members::run(dir.to_owned(), federation.clone()));
        }
        tasks.add(cluster_id.run(raft.clone(), federation.clone()));
        Ok((removals, Some((federation, runner))))
    }

    /// Binds the socket for fallback servers: servers of other datacenters that a client agent uses
    /// when its own are unreachable.
    pub(super) fn bind_fallback_servers(&mut self) -> anyhow::Result<FallbackServers> {
        let addr = SocketAddr::new(self.config.addresses.link.bind.ip(), 0);
        let settings = self.link_config(addr, AcceptPolicy::Servers, NetworkProfile::Wan);
        let (endpoint, listener) =
            LinkEndpoint::bind(settings, &KernelSockets).with_context(|| {
                format!("cannot bind {addr} (UDP) for connections to other datacenters")
            })?;
        self.tasks.add(listener.serve(Arc::new(ClientLinkService)));

        let file = self.config.data_file(FALLBACK_SERVERS_FILE);
        Ok(FallbackServers::open(self.me.dc.clone(), endpoint, file))
    }

    /// Adds the tasks that work with other datacenters: drains, mirrors, and the records of the primary one.
    pub(super) fn add_wan_tasks(
        &mut self,
        server: &ServerAgent,
        requests: mpsc::Receiver<PromotionRequest>,
        status: ReplicationStatus,
    ) {
        let Self { config, environment, tasks, .. } = self;
        let dispatch = &server.dispatch;
        let context = &dispatch.context;
        let client = Arc::new(server.clone());

        let signals =
            SignalRecorder::new(dispatch.failover.signals.clone(), config.mesh.default_intention);
        tasks.add(signals.run());
        tasks.add(dispatch.failover.usage.clone().prune_usage());
        tasks.add(Surveyor::new(dispatch.failover.usage.clone()).run());

        if let Some(federation) = server.federation.clone() {
            let coordinator = DrainCoordinator {
                requests: dispatch.failover.drains.clone(),
                federation: federation.clone(),
                schedule: config.practice.clone(),
            };
            tasks.add(watch_readiness(dispatch.failover.readiness.clone(), federation.clone()));
            tasks.add(coordinator.run());
            tasks.add(context.clone().exchange_actions());
            let data_dir = config.data_dir.clone();
            tasks.add(known_clusters::run(context.clone(), federation.clone(), data_dir));

            if config.federation.mirrors {
                let puller = MirrorPuller {
                    mirrors: dispatch.mirrors().clone(),
                    context: context.clone(),
                    client: client.clone(),
                    federation: federation.clone(),
                    seed: environment.seed,
                };
                tasks.add(puller.run());
            }

            let promotion = PromotionTask {
                context: context.clone(),
                client: client.clone(),
                federation,
                requests,
            };
            tasks.add(promotion.run());
        }

        let joins_wan = !config.join_wan.is_empty();
        let rebuild = RebuildTask { context: context.clone(), joins_wan };
        tasks.add(rebuild.run());

        let bootstrap = config.config_entries.clone();
        let replicator = RecordReplicator { context: context.clone(), client, bootstrap, status };
        tasks.add(replicator.run());
    }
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
