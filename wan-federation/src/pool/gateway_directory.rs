//! Knows which servers are behind gateways, and tells the link how to reach them.
//!
//! Pure: the pool passes in members, resolved host names and the local servers, and publishes the
//! resulting [`GatewayRoutes`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use topology::{Datacenter, MemberProfile, MemberStatus, NodeName, PoolMember, gateway};
use transport::GatewayRoutes;

use super::seeds;

/// The maximum number of host names that are resolved: a few for each of some hundred datacenters.
const HOSTS_MAX: usize = 512;

/// How often a host name is resolved, and how soon again after a failure.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct GatewayDirectory {
    me: (Datacenter, NodeName),
    own: Vec<String>,
    /// The local servers behind gateways with their real WAN addresses, by their address in the pool.
    local_servers: BTreeMap<SocketAddr, (MemberProfile, SocketAddr)>,
    hosts: BTreeMap<String, GatewayHost>,
}

#[derive(Default)]
struct GatewayHost {
    addrs: Vec<SocketAddr>,
    due: Duration,
}

/// Formats the gateways of a server for its profile, without the default port.
pub fn format_tag(gateways: &[String]) -> String {
    let default_port = format!(":{}", seeds::DEFAULT_PORT);
    let named = gateways.iter().map(|gateway| seeds::with_port(gateway));
    named
        .map(|host| host.strip_suffix(&default_port).unwrap_or(&host).to_owned())
        .collect::<Vec<_>>()
        .join(",")
}

/// Parses the gateways in a server's profile; adds the default port.
fn parse_tag(profile: &MemberProfile) -> Option<Vec<String>> {
    let named = profile.tags.get(gateway::GATEWAYS_TAG)?.split(',');
    let named = named.map(str::trim).filter(|host| !host.is_empty());
    Some(named.take(gateway::GATEWAYS_MAX).map(seeds::with_port).collect())
}

/// Returns the address of a local server in the WAN pool, and its real WAN address.
pub(crate) fn pool_addr(server: &MemberProfile) -> Option<(SocketAddr, SocketAddr)> {
    let wan = server.wan?;
    if server.tags.contains_key(gateway::GATEWAYS_TAG) {
        Some((gateway::virtual_addr(&server.dc, &server.name, wan.port()), wan))
    } else {
        Some((wan, wan))
    }
}

impl GatewayDirectory {
    pub(crate) fn new(me: &MemberProfile) -> Self {
        let own = parse_tag(me).unwrap_or_default();
        let me = (me.dc.clone(), me.name.clone());
        let mut it = Self { me, own, local_servers: BTreeMap::new(), hosts: BTreeMap::new() };
        it.track_hosts(&[]);
        it
    }

    /// Updates the servers of this datacenter.
    pub(crate) fn set_local_servers(&mut self, servers: &[MemberProfile]) {
        let behind_gateways = servers.iter().filter_map(|server| {
            let (in_pool, wan) = pool_addr(server)?;
            (in_pool != wan).then(|| (in_pool, (server.clone(), wan)))
        });
        self.local_servers = behind_gateways.collect();
    }

    /// Returns the local server with this virtual address, even if it is not in the WAN pool yet.
    pub(crate) fn local_server(&self, in_pool: SocketAddr) -> Option<&MemberProfile> {
        self.local_servers.get(&in_pool).map(|(server, _)| server)
    }

    /// Returns the routes to all members.
    pub(crate) fn routes(&mut self, members: &[PoolMember]) -> GatewayRoutes {
        self.track_hosts(members);
        let mut routes = GatewayRoutes::default();
        for member in members.iter().filter(|member| is_present(member)) {
            let profile = &member.profile;
            if (&profile.dc, &profile.name) == (&self.me.0, &self.me.1) {
                continue;
            }
            let gateways = parse_tag(profile);
            if gateways.is_some() || !self.own.is_empty() {
                routes.add_peer(&profile.dc, &profile.name, profile.addr);
            }
            match (self.local_servers.get(&profile.addr), gateways) {
                (Some((_, wan)), _) => routes.add_gateways(profile.addr, [*wan]),
                (None, Some(hosts)) => routes.add_gateways(profile.addr, self.addrs(&hosts)),
                (None, None) => {}
            }
        }

        // A local server that is not in the pool yet is joined by its address there.
        for (in_pool, (_, wan)) in &self.local_servers {
            routes.add_gateways(*in_pool, [*wan]);
        }
        routes
    }

    /// Returns the host names to resolve now.
    pub(crate) fn due(&mut self, now: Duration) -> Vec<String> {
        let due = self.hosts.iter_mut().filter(|(_, host)| now >= host.due);
        due.map(|(name, host)| {
            host.due = now + LOOKUP_RETRY_INTERVAL;
            name.clone()
        })
        .collect()
    }

    /// Updates the addresses of a host name; returns whether they changed.
    pub(crate) fn resolved(&mut self, now: Duration, name: &str, addrs: Vec<SocketAddr>) -> bool {
        let Some(host) = self.hosts.get_mut(name) else { return false };
        host.due = now + LOOKUP_INTERVAL;
        let changed = host.addrs != addrs;
        host.addrs = addrs;
        changed
    }

    /// Returns whether an address belongs to a gateway of this server or of an alive member.
    pub(crate) fn is_gateway_of_member(&self, addr: SocketAddr, members: &[PoolMember]) -> bool {
        let mut alive = members.iter().filter(|member| member.is_alive());
        self.addrs(&self.own).contains(&addr)
            || alive.any(|member| {
                parse_tag(&member.profile).is_some_and(|hosts| self.addrs(&hosts).contains(&addr))
            })
    }

    fn addrs(&self, hosts: &[String]) -> Vec<SocketAddr> {
        let mut addrs: Vec<SocketAddr> = Vec::new();
        for host in hosts {
            let found = match host.parse() {
                Ok(addr) => vec![addr],
                Err(_) => self.hosts.get(host).map(|known| known.addrs.clone()).unwrap_or_default(),
            };
            for addr in found {
                if !addrs.contains(&addr) {
                    addrs.push(addr);
                }
            }
        }
        addrs
    }

    /// Updates the host names to resolve: those of all present members.
    fn track_hosts(&mut self, members: &[PoolMember]) {
        let named = members
            .iter()
            .filter(|member| is_present(member))
            .filter_map(|member| parse_tag(&member.profile));
        let named = self.own.clone().into_iter().chain(named.flatten());
        let wanted: BTreeSet<String> =
            named.filter(|host| host.parse::<SocketAddr>().is_err()).take(HOSTS_MAX).collect();
        self.hosts.retain(|name, _| wanted.contains(name));
        for name in wanted {
            self.hosts.entry(name).or_default();
        }
    }
}

fn is_present(member: &PoolMember) -> bool {
    matches!(member.status, MemberStatus::Alive | MemberStatus::Failed)
}

#[cfg(test)]
mod tests {
    use topology::{NodeId, NodeRole};
    use uuid::Uuid;

    use super::*;

    fn profile(dc: &str, name: &str, gateways: &[&str]) -> MemberProfile {
        let dc: Datacenter = dc.parse().unwrap();
        let name: NodeName = name.parse().unwrap();
        let gateways: Vec<String> = gateways.iter().map(|it| (*it).to_owned()).collect();
        let addr = if gateways.is_empty() {
            "10.0.0.9:8302".parse().unwrap()
        } else {
            gateway::virtual_addr(&dc, &name, 8302)
        };
        let tags = (!gateways.is_empty())
            .then(|| (gateway::GATEWAYS_TAG.to_owned(), format_tag(&gateways)))
            .into_iter()
            .collect();
        let id = NodeId(Uuid::nil());
        let version = "0.1.0".to_owned();
        MemberProfile {
            name,
            id,
            dc,
            role: NodeRole::Server,
            addr,
            link: None,
            wan: None,
            version,
            tags,
        }
    }

    fn alive(profile: &MemberProfile) -> PoolMember {
        PoolMember { profile: profile.clone(), status: MemberStatus::Alive }
    }

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn gateway_tag_omits_default_port() {
        let written =
            format_tag(&["gw1".to_owned(), "10.0.0.1:8302".to_owned(), "gw2:9".to_owned()]);
        assert_eq!(written, "gw1,10.0.0.1,gw2:9");
        let read = parse_tag(&profile("dc2", "s1", &["gw1", "10.0.0.1", "gw2:9"]));
        assert_eq!(read.unwrap(), ["gw1:8302", "10.0.0.1:8302", "gw2:9"]);
    }

    #[test]
    fn server_behind_gateways_is_only_reached_through_them() {
        let mut known = GatewayDirectory::new(&profile("dc1", "s1", &[]));
        let behind = profile("dc2", "s1", &["10.0.0.1", "gw"]);
        let open = profile("dc3", "s1", &[]);
        let members = [alive(&behind), alive(&open)];
        let gateways = |routes: &GatewayRoutes| routes.gateways(behind.addr).unwrap().to_vec();
        let routes = known.routes(&members);
        assert_eq!(gateways(&routes), [addr("10.0.0.1:8302")]);
        assert_eq!(routes.gateways(open.addr), None);
        assert_eq!(known.due(Duration::ZERO), ["gw:8302"]);
        assert!(known.due(Duration::ZERO).is_empty());
        assert!(known.resolved(Duration::ZERO, "gw:8302", vec![addr("10.0.0.2:8302")]));
        assert_eq!(gateways(&known.routes(&members)).len(), 2);
        assert!(known.is_gateway_of_member(addr("10.0.0.2:8302"), &members));
        assert!(!known.is_gateway_of_member(addr("10.0.0.3:8302"), &members));
        let failed = [PoolMember { status: MemberStatus::Failed, ..alive(&behind) }];
        assert!(!known.is_gateway_of_member(addr("10.0.0.2:8302"), &failed));
        known.routes(&[]);
        assert!(known.due(Duration::from_secs(600)).is_empty(), "no member uses it any more");
    }

    #[test]
    fn local_servers_are_reached_directly() {
        let me = profile("dc2", "s1", &["10.0.0.1"]);
        let server = profile("dc2", "s2", &["10.0.0.1"]);
        let mut known = GatewayDirectory::new(&me);
        let on_lan = MemberProfile { wan: Some(addr("192.168.0.2:8302")), ..server.clone() };
        known.set_local_servers(&[on_lan]);
        // Even before the server is in the pool.
        for members in [vec![], vec![alive(&me), alive(&server)]] {
            let routes = known.routes(&members);
            assert_eq!(routes.gateways(server.addr).unwrap().to_vec(), [addr("192.168.0.2:8302")]);
            assert_eq!(routes.gateways(me.addr), None);
        }
        assert!(known.is_gateway_of_member(addr("10.0.0.1:8302"), &[]), "its own gateway");
    }
}
