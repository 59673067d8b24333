//! The servers behind a gateway, found by server name or by the prefix of a connection ID.

use std::{collections::BTreeMap, net::SocketAddr};

use certs::verify::ExpectedPeer;
use topology::{Datacenter, NodeName, NodeRole, gateway};

/// The maximum number of servers in a datacenter. Raft is slow with more than a dozen.
pub const SERVERS_MAX: usize = 64;

/// A server of a [`ServerMap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackendIndex(usize);

#[derive(Debug, Clone)]
pub struct ServerMap {
    dc: Datacenter,
    servers: Vec<BackendServer>,
    by_prefix: BTreeMap<[u8; gateway::SERVER_PREFIX_LEN], Option<BackendIndex>>,
    /// The server that was selected last for a client that accepts any.
    last_used: usize,
}

#[derive(Debug, Clone)]
struct BackendServer {
    name: NodeName,
    addr: Option<SocketAddr>,
}

impl BackendIndex {
    pub(super) const FIRST: Self = Self(0);

    pub(super) const LAST: Self = Self(usize::MAX);
}

impl ServerMap {
    /// Uses up to [`SERVERS_MAX`] names. [`ServerMap::set_addr`] sets their addresses.
    pub fn new(dc: Datacenter, names: impl IntoIterator<Item = NodeName>) -> Self {
        let names = names.into_iter().take(SERVERS_MAX);
        let servers: Vec<BackendServer> =
            names.map(|name| BackendServer { name, addr: None }).collect();
        let mut by_prefix = BTreeMap::new();
        for (index, server) in servers.iter().enumerate() {
            let entry = by_prefix.entry(gateway::connection_id_prefix(&dc, &server.name));
            // If two servers have the same prefix, it identifies neither.
            entry.and_modify(|index| *index = None).or_insert(Some(BackendIndex(index)));
        }
        Self { dc, servers, by_prefix, last_used: 0 }
    }

    pub fn indexes(&self) -> impl Iterator<Item = BackendIndex> + use<> {
        (0..self.servers.len()).map(BackendIndex)
    }

    pub fn name(&self, index: BackendIndex) -> Option<&NodeName> {
        self.servers.get(index.0).map(|server| &server.name)
    }

    /// Returns the address of a server, if known.
    pub fn addr(&self, index: BackendIndex) -> Option<SocketAddr> {
        self.servers.get(index.0)?.addr
    }

    pub fn set_addr(&mut self, index: BackendIndex, addr: SocketAddr) {
        if let Some(server) = self.servers.get_mut(index.0) {
            server.addr = Some(addr);
        }
    }

    /// Returns the server for a TLS server name. If any server can answer, they are selected in
    /// turn.
    pub fn by_server_name(&mut self, name: &str) -> Option<BackendIndex> {
        let ExpectedPeer { dc, role: NodeRole::Server, node } =
            ExpectedPeer::from_server_name(name)?
        else {
            return None;
        };
        if dc.is_some_and(|dc| dc != self.dc) {
            return None;
        }
        let Some(node) = node else { return self.next_available() };
        let is_it =
            |server: &BackendServer| server.name.as_str().eq_ignore_ascii_case(node.as_str());
        self.servers.iter().position(is_it).map(BackendIndex)
    }

    /// Returns the server that chose this connection ID.
    pub fn by_connection_id(&self, id: &[u8]) -> Option<BackendIndex> {
        let prefix = id.first_chunk()?;
        *self.by_prefix.get(prefix)?
    }

    /// Returns the servers that share their prefix with another one.
    pub fn prefix_collisions(&self) -> impl Iterator<Item = &NodeName> {
        let is_ambiguous = |server: &&BackendServer| {
            self.by_prefix.get(&gateway::connection_id_prefix(&self.dc, &server.name))
                == Some(&None)
        };
        self.servers.iter().filter(is_ambiguous).map(|server| &server.name)
    }

    fn next_available(&mut self) -> Option<BackendIndex> {
        let count = self.servers.len();
        let next = (1..=count).map(|step| (self.last_used + step) % count);
        self.last_used = next.into_iter().find(|index| self.servers[*index].addr.is_some())?;
        Some(BackendIndex(self.last_used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(names: &[&str]) -> ServerMap {
        let dc = Datacenter::new("dc2").unwrap();
        let mut map = ServerMap::new(dc, names.iter().map(|name| NodeName::new(name).unwrap()));
        for index in map.indexes() {
            map.set_addr(index, SocketAddr::from(([10, 0, 0, 1 + index.0 as u8], 8302)));
        }
        map
    }

    #[test]
    fn server_name_is_case_insensitive() {
        let mut map = map(&["s1", "web.rack-2"]);
        assert_eq!(map.by_server_name("s1.server.dc2.causeway"), Some(BackendIndex(0)));
        assert_eq!(map.by_server_name("WEB.rack-2.server.dc2.causeway"), Some(BackendIndex(1)));
        for other in ["s3.server.dc2.causeway", "s1.server.dc3.causeway", "s1.client.dc2.causeway"]
        {
            assert_eq!(map.by_server_name(other), None, "{other}");
        }
        for nothing in ["", "causeway", ".causeway", "example.com", "s1.server.dc2.consul"] {
            assert_eq!(map.by_server_name(nothing), None, "{nothing}");
        }
    }

    #[test]
    fn any_server_is_selected_in_turn() {
        let mut map = map(&["s1", "s2", "s3"]);
        let selected: Vec<_> =
            (0..4).map(|_| map.by_server_name("server.dc2.causeway").unwrap().0).collect();
        assert_eq!(selected, [1, 2, 0, 1]);
        assert_eq!(map.by_server_name("server.causeway"), Some(BackendIndex(2)));
    }

    #[test]
    fn server_without_address_is_not_selected() {
        let dc = Datacenter::new("dc2").unwrap();
        let mut map = ServerMap::new(dc, ["s1", "s2"].map(|name| NodeName::new(name).unwrap()));
        assert_eq!(map.by_server_name("server.causeway"), None);
        map.set_addr(BackendIndex(1), "10.0.0.2:8302".parse().unwrap());
        assert_eq!(map.by_server_name("server.causeway"), Some(BackendIndex(1)));
        assert_eq!(map.by_server_name("server.causeway"), Some(BackendIndex(1)));
    }

    #[test]
    fn connection_id_identifies_server() {
        let map = map(&["s1", "s2"]);
        let prefix = gateway::connection_id_prefix(&map.dc, &map.servers[1].name);
        assert_eq!(map.by_connection_id(&[prefix[0], prefix[1], 9, 9]), Some(BackendIndex(1)));
        assert_eq!(map.by_connection_id(&[prefix[0]]), None);
        assert_eq!(map.prefix_collisions().count(), 0);
    }

    #[test]
    fn ambiguous_prefix_identifies_no_server() {
        let dc = Datacenter::new("dc2").unwrap();
        let mut seen = BTreeMap::new();
        let names = (0..100_000).find_map(|n| {
            let name = NodeName::new(format!("s{n}")).unwrap();
            let server = seen.insert(gateway::connection_id_prefix(&dc, &name), name.clone())?;
            Some([server, name])
        });
        let map = ServerMap::new(dc.clone(), names.clone().unwrap());
        assert_eq!(map.prefix_collisions().cloned().collect::<Vec<_>>(), names.clone().unwrap());
        assert_eq!(
            map.by_connection_id(&gateway::connection_id_prefix(&dc, &names.unwrap()[0])),
            None
        );
    }
}
