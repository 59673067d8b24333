//! Starts the server link and Raft.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use certs::{identity::Identity, store::KeyStore, verify::AcceptPolicy};
use lan_agent::pool::LanPool;
use raft::{Raft, disk};
use server::{
    cluster::raft_transport::RaftLinkTransport, context::RequestTimeouts,
    query::blocking::WaitLimits,
};
use topology::MemberProfile;
use transport::{LinkEndpoint, LinkLimits, Listener, NetworkProfile};

use super::Environment;
use crate::{config, data_dir::DataDir};

pub(super) fn bind_link(
    addr: SocketAddr,
    environment: &Environment,
    me: &MemberProfile,
    keys: &KeyStore,
) -> anyhow::Result<(LinkEndpoint, Listener)> {
    let settings = transport::LinkConfig {
        addr,
        me: Identity::new(me.dc.clone(), me.role, Some(me.name.clone())),
        keys: keys.clone(),
        accept: AcceptPolicy::Datacenter(me.dc.clone()),
        profile: NetworkProfile::Lan,
        seed: None,
        limits: LinkLimits::default(),
    };
    LinkEndpoint::bind(settings, &*environment.sockets)
        .with_context(|| format!("cannot bind {addr} (UDP) for the server link"))
}

pub(super) async fn start_raft(
    config: &config::AgentConfig,
    environment: &Environment,
    data_dir: Option<&DataDir>,
    me: &MemberProfile,
    (link, pool): (&LinkEndpoint, &LanPool),
) -> anyhow::Result<Raft> {
    let disk: Arc<dyn disk::Disk> = match data_dir {
        Some(dir) => Arc::new(disk::FileDisk::open(&dir.raft())?),
        None => Arc::new(disk::MemoryDisk::new(None)),
    };
    if let Some(dir) = data_dir {
        raft::recovery::recover(&dir.raft(), me, &disk).await?;
    }
    let settings = raft::Config {
        id: me.id.raft_id(),
        name: me.name.clone(),
        addr: config.addresses.link.advertise,
        multiplier: config.raft.multiplier,
        snapshot_entries: config.raft.snapshot_threshold.unwrap_or(raft::SNAPSHOT_ENTRIES),
        seed: environment.seed,
        boot_ms: environment.boot_ms,
    };
    let wire = Arc::new(RaftLinkTransport::new(link.clone(), me.dc.clone(), pool.clone()));
    Ok(Raft::start(settings, disk, wire).await?)
}

pub(super) fn timeouts(config: &config::AgentConfig) -> RequestTimeouts {
    let default = config.limits.default_query_time;
    let waits = WaitLimits { default, max: config.limits.max_query_time };
    RequestTimeouts { leader: config.rpc_hold_timeout, waits }
}
