//! Decides whether new servers may create a cluster although their datacenter has one already.
//!
//! Servers announce in both pools that they belong to a cluster. Agents and other datacenters
//! remember this when the servers have failed.
//!
//! | servers of the existing cluster | new servers |
//! | --- | --- |
//! | one responds | wait until its leader adds them |
//! | all failed | wait, unless `bootstrap_expect` is 1 |
//! | left, or a new server has their name or address | create a cluster |
//!
//! So the data of a cluster that was only unreachable for a while is never ignored.

use std::{collections::BTreeMap, fmt, net::SocketAddr};

use serde::{Deserialize, Serialize};
use time::format_description::well_known::Rfc3339;
use topology::{MemberStatus, NodeName, PoolMember};

use crate::cluster::id;

/// Maximum number of servers that a message names.
const NAMES_MAX: usize = 7;

/// A server that belongs to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterServer {
    #[serde(rename = "n")]
    pub name: NodeName,
    /// Address for requests.
    #[serde(rename = "a")]
    pub addr: SocketAddr,
    /// See [`id::label`].
    #[serde(rename = "c")]
    pub cluster: String,
    /// Whether it responds.
    #[serde(rename = "l")]
    pub is_alive: bool,
}

impl ClusterServer {
    /// Returns the server if it belongs to a cluster and has not left.
    pub fn from_member(member: &PoolMember) -> Option<Self> {
        let PoolMember { profile, status } = member;
        let is_alive = match status {
            MemberStatus::Alive | MemberStatus::Leaving => true,
            MemberStatus::Failed => false,
            MemberStatus::Left => return None,
        };
        let name = profile.name.clone();
        let addr = profile.link?;
        Some(Self { name, addr, cluster: profile.cluster()?.to_owned(), is_alive })
    }
}

/// A cluster that prevents another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExistingCluster {
    servers: Vec<ClusterServer>,
}

/// Returns the cluster that prevents `new` servers, which have no data, from creating one.
pub fn find(
    known: impl IntoIterator<Item = ClusterServer>,
    new: &[(NodeName, SocketAddr)],
    expect: usize,
) -> Option<ExistingCluster> {
    let mut servers: BTreeMap<NodeName, ClusterServer> = BTreeMap::new();
    for server in known {
        let is_replaced = |(name, addr): &(NodeName, SocketAddr)| {
            *addr == server.addr || (*name == server.name && !server.is_alive)
        };
        let is_known = servers.get(&server.name).is_some_and(|known| known.is_alive);
        if !is_known && !new.iter().any(is_replaced) {
            servers.insert(server.name.clone(), server);
        }
    }
    let servers: Vec<_> = servers.into_values().collect();
    let is_alive = servers.iter().any(|server| server.is_alive);
    let prevents = is_alive || (!servers.is_empty() && expect > 1);
    prevents.then_some(ExistingCluster { servers })
}

impl fmt::Display for ExistingCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (alive, failed): (Vec<_>, Vec<_>) =
            self.servers.iter().partition(|server| server.is_alive);
        let list = |servers: &[&ClusterServer]| {
            let named = servers.iter().take(NAMES_MAX);
            let named: Vec<_> = named.map(|it| format!("{} at {}", it.name, it.addr)).collect();
            let more = servers.len() - named.len();
            let more = if more > 0 { format!(" and {more} others") } else { String::new() };
            format!("{}{more}", named.join(", "))
        };
        let created = self.servers.iter().filter_map(|it| id::creation_time(&it.cluster)).min();
        let created = created.and_then(|time| time.format(&Rfc3339).ok());
        let created = created.map(|time| format!(", created {time}")).unwrap_or_default();
        write!(f, "the datacenter already has a cluster{created}")?;
        for (state, servers) in [("running", &alive), ("failed", &failed)] {
            if !servers.is_empty() {
                write!(f, "; {} {state}: {}", servers.len(), list(servers))?;
            }
        }
        f.write_str(if alive.is_empty() {
            ". Start the failed servers again to keep their data. If they are lost for good, create a \
             new cluster: give the new servers the names or addresses of the lost ones, or start one new \
             server with bootstrap_expect = 1 and the others without bootstrap_expect"
        } else {
            ". New servers join it as soon as it has a leader. If a majority of its servers is lost for \
             good, recover it with raft/peers.json. To replace it with an empty cluster, stop its \
             servers first"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(number: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, number], 8300))
    }

    fn server(number: u8, is_alive: bool) -> ClusterServer {
        ClusterServer {
            name: format!("s{number}").parse().unwrap(),
            addr: addr(number),
            cluster: id::generate(1, 1_800_000_000_000).to_string(),
            is_alive,
        }
    }

    fn new(name: &str, number: u8) -> (NodeName, SocketAddr) {
        (name.parse().unwrap(), addr(number))
    }

    #[test]
    fn running_cluster_prevents_another_one() {
        let new = [new("s1", 1), new("s2", 2), new("s3", 3)];
        let known = (1..=5).map(|number| server(number, number > 3));
        let found = find(known, &new, 3).unwrap();
        assert_eq!(found.servers, [server(4, true), server(5, true)]);
        assert!(find([server(4, true)], &new, 1).is_some());
        // Another node reports the previous state.
        let both = [server(4, true), server(4, false)];
        assert!(find(both, &new, 1).is_some());
    }

    #[test]
    fn lost_cluster_is_only_replaced_deliberately() {
        let known = || [server(1, false), server(2, false)];
        assert_eq!(find(known(), &[new("s1", 8), new("s9", 2)], 3), None, "same name or address");
        assert!(find(known(), &[new("s1", 8), new("s9", 9)], 3).is_some());
        assert_eq!(find(known(), &[new("s9", 9)], 1), None);
        assert_eq!(find([], &[new("s1", 1)], 3), None);
    }

    #[test]
    fn live_server_keeps_its_name() {
        assert!(find([server(1, true)], &[new("s1", 8)], 3).is_some(), "a duplicate name");
        assert_eq!(find([server(1, true)], &[new("s8", 1)], 3), None, "an outdated report");
    }

    #[test]
    fn message_names_the_cluster_and_what_to_do() {
        let text = find([server(1, false), server(4, true)], &[], 3).unwrap().to_string();
        let start = "the datacenter already has a cluster, created 2027-01-15T08:00:00Z; 1 running: s4 at \
                     10.0.0.4:8300; 1 failed: s1 at 10.0.0.1:8300. New servers join it";
        assert!(text.starts_with(start), "{text}");
        let text = find((1..=9).map(|number| server(number, false)), &[], 3).unwrap().to_string();
        assert!(text.contains("s7 at 10.0.0.7:8300 and 2 others. Start the failed"), "{text}");
        assert!(!text.contains("force-leave"), "new servers have no tokens yet: {text}");
    }
}
