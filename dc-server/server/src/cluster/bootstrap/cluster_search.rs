//! Searches for an existing cluster before new servers create one.
//!
//! ```text
//! LAN pool, WAN pool        servers of a cluster that this node knows
//! links to live servers     members whose cluster the LAN pool does not show: they have just joined it
//! links to retry_join       servers that are not members, for example because of another gossip key
//! ```
//!
//! Every server that takes part in a bootstrap searches, so one that knows the cluster is enough.
//! Servers that do not respond and names that cannot be resolved delay the bootstrap for [`SEARCH_TIME`].

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use certs::verify::ExpectedPeer;
use futures::future::join_all;
use lan_agent::{
    pool::LanPool,
    sockets::address::{AddressList, resolve},
};
use parking_lot::Mutex;
use primitives::msgpack;
use raft::Raft;
use tokio::time::{Instant, sleep_until, timeout};
use topology::{MemberProfile, NodeName, PoolMember};
use transport::{LinkEndpoint, LinkRequest, LinkTarget};
use wan_federation::Federation;

use super::{
    agreement::{BOOTSTRAP, VoterProposal},
    existing_cluster::{self, ClusterServer},
};
use crate::cluster::id;

/// How long a new server waits for answers of addresses that it is configured to join.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// Timeout for resolving a name, and for a server's answer. Both together are shorter than the timeout for a
/// proposal of voters.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for receiving the other members after the first one of the WAN pool.
const WAN_SYNC_TIME: Duration = Duration::from_millis(500);

/// Maximum number of servers that are asked.
const ASKED_MAX: usize = 32;

/// Whether the WAN pool has other members yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WanContact {
    /// There is nobody to wait for.
    NotExpected,
    Missing,
    Since(Instant),
}

/// What the search needs.
pub struct SearchConfig {
    pub me: MemberProfile,
    pub link: LinkEndpoint,
    pub pool: LanPool,
    /// `None` without a WAN.
    pub federation: Option<Federation>,
    /// `retry_join`, with the ports of the LAN pool.
    pub join: AddressList,
    /// Whether `retry_join_wan` is set.
    pub joins_wan: bool,
}

/// Searches for an existing cluster. Copies share their progress.
#[derive(Clone)]
pub struct ClusterSearch {
    config: Arc<SearchConfig>,
    start: Instant,
    wan_since: Arc<Mutex<Option<Instant>>>,
}

impl ClusterSearch {
    pub fn new(config: SearchConfig) -> Self {
        Self { config: Arc::new(config), start: Instant::now(), wan_since: Arc::default() }
    }

    /// Fails with the reason why this server must not take part in a bootstrap now.
    pub async fn run(&self, expect: usize) -> Result<(), String> {
        self.check_known(expect)?;
        if !self.config.join.is_complete() {
            return Err("waiting for the addresses of auto-join".to_owned());
        }
        let unanswered = self.ask(expect).await?;
        let is_searching = self.start.elapsed() < SEARCH_TIME;
        if is_searching && !unanswered.is_empty() {
            return Err(format!("waiting for an answer of {}", unanswered.join(", ")));
        }
        match self.wan_contact() {
            WanContact::NotExpected => {}
            WanContact::Missing if is_searching => {
                return Err("waiting for an answer of other datacenters".to_owned());
            }
            WanContact::Missing => {}
            WanContact::Since(since) => sleep_until(since + WAN_SYNC_TIME).await,
        }
        self.check_known(expect)
    }

    /// Fails if a pool knows an existing cluster.
    pub fn check_known(&self, expect: usize) -> Result<(), String> {
        let lan = self.config.pool.members();
        let wan = self.config.federation.as_ref().map(Federation::members).unwrap_or_default();
        let wan = wan.iter().filter(|member| member.profile.dc == self.config.me.dc);
        self.check(lan.iter().chain(wan).filter_map(ClusterServer::from_member), expect)
    }

    fn check(
        &self,
        known: impl IntoIterator<Item = ClusterServer>,
        expect: usize,
    ) -> Result<(), String> {
        let members = self.config.pool.members();
        let is_new = |member: &&PoolMember| member.is_alive() && member.profile.cluster().is_none();
        let new: Vec<(NodeName, SocketAddr)> = members
            .iter()
            .filter(is_new)
            .filter_map(|member| Some((member.profile.name.clone(), member.profile.link?)))
            .collect();
        match existing_cluster::find(known, &new, expect) {
            Some(existing) => Err(existing.to_string()),
            None => Ok(()),
        }
    }

    /// Asks the servers whose cluster the pools do not show. Returns the addresses without an answer.
    async fn ask(&self, expect: usize) -> Result<Vec<String>, String> {
        let (servers, mut unanswered) = self.servers_to_ask().await;
        let link = &self.config.link;
        let questions = servers.iter().take(ASKED_MAX).map(|server| ask_server(link, server));
        let mut known = Vec::new();
        for (asked, answer) in servers.iter().zip(join_all(questions).await) {
            let Some(reported) = answer else {
                unanswered.push(asked.addr.to_string());
                continue;
            };
            // A member that reports itself is not new, although the LAN pool does not show its cluster.
            let is_asked =
                |server: &&ClusterServer| asked.expect.node.as_ref() == Some(&server.name);
            let itself = reported.iter().filter(is_asked).cloned();
            if let Some(existing) = existing_cluster::find(itself, &[], expect) {
                return Err(existing.to_string());
            }
            known.extend(reported);
        }
        self.check(known, expect).map(|()| unanswered)
    }

    /// Returns the live members without a known cluster, the servers that should be members but are not,
    /// and the names that could not be resolved.
    async fn servers_to_ask(&self) -> (Vec<LinkTarget>, Vec<String>) {
        let SearchConfig { me, pool, join, .. } = &*self.config;
        let (configured, unresolved) = resolve_names(&join.current(), me.addr.port()).await;
        let members = pool.members();
        let live = || members.iter().filter(|it| it.is_alive() && it.profile.name != me.name);
        let without_cluster = live().filter(|member| member.profile.cluster().is_none());
        let mut servers: Vec<LinkTarget> = without_cluster
            .filter_map(|it| Some(LinkTarget::server(&me.dc, &it.profile.name, it.profile.link?)))
            .collect();
        let is_member = |addr: &SocketAddr| live().any(|member| member.profile.addr == *addr);
        let missing = configured.into_iter().filter(|addr| *addr != me.addr && !is_member(addr));
        let port = me.link.map_or(lan_agent::pool::gossip_keys::SERVER_PORT, |link| link.port());
        servers.extend(missing.map(|addr| LinkTarget {
            addr: SocketAddr::new(addr.ip(), port),
            expect: ExpectedPeer::server_of(me.dc.clone()),
        }));
        (servers, unresolved)
    }

    /// Returns the servers of a cluster that this server knows, including itself.
    pub(crate) fn answer(&self, raft: &Raft) -> Vec<ClusterServer> {
        let SearchConfig { me, pool, .. } = &*self.config;
        // The pool may not know yet that this server belongs to a cluster.
        let own = id::label(raft).zip(me.link).map(|(cluster, addr)| ClusterServer {
            name: me.name.clone(),
            addr,
            cluster,
            is_alive: true,
        });
        let members = pool.members();
        let others = members.iter().filter(|member| member.profile.name != me.name);
        let others = others.filter_map(ClusterServer::from_member).take(ASKED_MAX);
        own.into_iter().chain(others).collect()
    }

    fn wan_contact(&self) -> WanContact {
        let Some(federation) = self.config.federation.as_ref().filter(|_| self.config.joins_wan)
        else {
            return WanContact::NotExpected;
        };
        let me = &self.config.me;
        let is_remote = |member: &PoolMember| member.is_alive() && member.profile.dc != me.dc;
        let mut since = self.wan_since.lock();
        if since.is_none() && federation.members().iter().any(is_remote) {
            *since = Some(Instant::now());
        }
        since.map_or(WanContact::Missing, WanContact::Since)
    }
}

/// Returns the addresses of all names, and the names that could not be resolved in time.
async fn resolve_names(names: &[String], port: u16) -> (BTreeSet<SocketAddr>, Vec<String>) {
    let lookups = names.iter().map(|name| timeout(ASK_TIMEOUT, resolve(name, port)));
    let mut found = BTreeSet::new();
    let mut unresolved = Vec::new();
    for (name, addrs) in names.iter().zip(join_all(lookups).await) {
        match addrs {
            Ok(Ok(addrs)) => found.extend(addrs),
            Ok(Err(_)) | Err(_) => unresolved.push(name.clone()),
        }
    }
    (found, unresolved)
}

/// Returns the servers of a cluster that a server knows; `None` if it does not answer.
async fn ask_server(link: &LinkEndpoint, server: &LinkTarget) -> Option<Vec<ClusterServer>> {
    let deadline = Instant::now() + ASK_TIMEOUT;
    let body = VoterProposal::default().encode().ok()?;
    let request = LinkRequest { kind: BOOTSTRAP, deadline, body };
    msgpack::decode(&link.call(server, request).await.ok()?.body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn names_without_an_address_are_unanswered() {
        let names = ["10.0.0.1".to_owned(), "10.0.0.2:x".to_owned()];
        let (found, unresolved) = resolve_names(&names, 8301).await;
        assert_eq!(Vec::from_iter(found), ["10.0.0.1:8301".parse().unwrap()]);
        assert_eq!(unresolved, ["10.0.0.2:x"]);
    }
}
