//! Starts the LAN pool, on servers with all segments.

use std::{collections::BTreeSet, future::Future, net::SocketAddr, sync::Arc};

use lan_agent::pool::{self, LanPool, encryption::KeyRing, segments::SegmentConfig};
use topology::{MemberProfile, gossip};

use super::{Environment, gossip_keys};
use crate::{
    config::{self, agent::segments::SegmentOptions},
    data_dir::DataDir,
};

pub(super) fn bind_pool(
    config: &config::AgentConfig,
    environment: &Environment,
    me: &MemberProfile,
    data_dir: Option<&DataDir>,
    puller: Arc<dyn pool::StatePuller>,
) -> anyhow::Result<(LanPool, impl Future<Output = ()> + Send + 'static + use<>)> {
    let settings = pool::Config {
        me: me.clone(),
        bind: config.addresses.lan.bind,
        ring: KeyRing::parse(&gossip_keys::initial(config).keys)?,
        expects_key: gossip_keys::expects_key(config),
        join: config.join.retry.clone(),
        retry_interval: config.join.interval,
        roster: data_dir.map(|dir| dir.path().join("lan-roster.json")),
        rejoin: config.rejoin_after_leave,
        seed: environment.seed,
        boot: environment.boot_ms,
        gossip: gossip::GossipConfig {
            reap_after: config.reconnect_timeout,
            ..gossip::GossipConfig::lan()
        },
        rtt_measurement: pool::RttMeasurement::unless_disabled(config.disable_coordinates),
    };
    let segments = config.segments.iter().map(|segment| segment_config(config, segment)).collect();
    let (pool, _addr, run) = LanPool::bind(settings, segments, &*environment.packets, puller)?;
    Ok((pool, run))
}

fn segment_config(config: &config::AgentConfig, segment: &SegmentOptions) -> SegmentConfig {
    let endpoint = segment.endpoint(&config.addresses);
    let server_port = config.addresses.link.advertise.port();
    SegmentConfig {
        name: segment.name.clone(),
        bind: endpoint.bind,
        advertise: endpoint.advertise,
        link: segment.rpc_listener.then(|| SocketAddr::new(endpoint.advertise.ip(), server_port)),
    }
}

/// Returns the further addresses at which a server accepts requests: those of segments with
/// `rpc_listener`, unless the main address includes them.
pub(super) fn segment_link_addresses(config: &config::AgentConfig) -> BTreeSet<SocketAddr> {
    let own = config.addresses.link.bind;
    let segments = config.segments.iter().filter(|segment| segment.rpc_listener);
    let addrs = segments.map(|segment| segment.endpoint(&config.addresses).bind.ip());
    let further = addrs.filter(|ip| !own.ip().is_unspecified() && *ip != own.ip());
    further.map(|ip| SocketAddr::new(ip, own.port())).collect()
}
