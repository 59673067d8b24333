//! Starts the LAN pool, on servers with all segments.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use lan_agent::{
    pool::{self, LanPool, encryption::KeyRing, packets::UdpNetwork, segments::SegmentConfig},
    servers::link_client::LinkStatePuller,
};
use topology::{MemberProfile, gossip::GossipConfig};
use transport::LinkEndpoint;

use super::{NodeBuilder, gossip_keys};
use crate::config::{AgentConfig, agent::segments::SegmentOptions};

impl NodeBuilder<'_> {
    pub(super) fn start_pool(
        &mut self,
        me: MemberProfile,
        link: &LinkEndpoint,
    ) -> anyhow::Result<LanPool> {
        let Self { config, environment, .. } = self;
        let settings = pool::Config {
            me,
            bind: config.addresses.lan.bind,
            ring: KeyRing::parse(&gossip_keys::initial(config).keys)?,
            expects_key: gossip_keys::expects_key(config),
            join: config.join.retry.clone(),
            retry_interval: config.join.interval,
            roster: config.data_file("lan-roster.json"),
            rejoin: config.rejoin_after_leave,
            seed: environment.seed,
            boot: environment.boot_ms,
            gossip: GossipConfig { reap_after: config.reconnect_timeout, ..GossipConfig::lan() },
            rtt_measurement: pool::RttMeasurement::unless_disabled(config.disable_coordinates),
        };
        let segments =
            config.segments.iter().map(|segment| segment_config(config, segment)).collect();
        let puller = Arc::new(LinkStatePuller::new(link.clone()));
        let (pool, _addr, run) = LanPool::bind(settings, segments, &UdpNetwork, puller)?;
        self.tasks.add(run);
        Ok(pool)
    }
}

fn segment_config(config: &AgentConfig, segment: &SegmentOptions) -> SegmentConfig {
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
pub(super) fn segment_link_addresses(config: &AgentConfig) -> BTreeSet<SocketAddr> {
    let own = config.addresses.link.bind;
    let segments = config.segments.iter().filter(|segment| segment.rpc_listener);
    let addrs = segments.map(|segment| segment.endpoint(&config.addresses).bind.ip());
    let further = addrs.filter(|ip| !own.ip().is_unspecified() && *ip != own.ip());
    further.map(|ip| SocketAddr::new(ip, own.port())).collect()
}
