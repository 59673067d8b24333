//! The datacenters of the federation whose servers have sites ([`topology::site`]).
//!
//! The WAN pool tells the sites of their servers. Which of them vote is part of their heartbeats.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use raft::{Raft, RaftServer};
use topology::{
    Datacenter, MemberStatus, Site,
    site::{SITE_TAG, Voter, VoterLayout},
};
use wan_federation::Federation;

use super::Context;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StretchedDatacenter {
    pub name: Datacenter,
    /// The sites of its servers, whether they vote or not.
    pub sites: BTreeSet<Site>,
    /// `None` while none of its servers is reachable.
    pub layout: Option<VoterLayout>,
    /// Whether it is the datacenter of this server. Then the layout only tells which voters this server
    /// reaches, not whether they reach each other.
    pub is_local: bool,
}

/// Returns the voters by their sites; during a joint change, the new ones. The leader knows which of them
/// respond to it. Other servers ask `is_reachable`.
fn voter_layout(raft: &Raft, is_reachable: impl Fn(&RaftServer) -> bool) -> VoterLayout {
    let servers = raft.servers();
    if servers.iter().all(|server| server.logged.site.is_none()) {
        return VoterLayout::default();
    }

    let voters = raft.voter_sets().pop().unwrap_or_default();
    let leads = raft.is_leader();
    VoterLayout::new(servers.iter().filter(|it| voters.contains(&it.id)).map(|it| Voter {
        site: it.logged.site.as_ref(),
        is_available: if leads { it.leader || it.responsive } else { is_reachable(it) },
        is_leader: it.leader,
    }))
}

/// Returns how the voters violate the rule for sites.
pub fn site_violation(raft: &Raft) -> Option<String> {
    voter_layout(raft, |_| true).violation()
}

pub(super) fn has_sites(federation: &Federation, dc: &Datacenter) -> bool {
    let members = federation.members();
    members.iter().any(|it| it.profile.dc == *dc && it.profile.tags.contains_key(SITE_TAG))
}

impl Context {
    pub(crate) fn voter_layout(&self) -> VoterLayout {
        // Most datacenters have no sites, and never need these.
        let members = LazyCell::new(|| self.pool.members());
        let paths = LazyCell::new(|| self.link.paths());
        voter_layout(&self.raft, |server| {
            // Gossip also reaches a server through others, but Raft does not.
            let is_disconnected = paths.iter().any(|it| it.addr == server.addr && !it.is_up());
            let is_alive =
                members.iter().any(|it| it.is_alive() && it.profile.id.raft_id() == server.id);
            server.id == self.raft.id() || is_alive && !is_disconnected
        })
    }

    /// Returns the sites in which the servers of each datacenter stand, if they have any.
    pub(crate) fn sites(&self) -> BTreeMap<Datacenter, BTreeSet<Site>> {
        let members = self.federation.as_ref().map(Federation::members).unwrap_or_default();
        let mut sites: BTreeMap<Datacenter, BTreeSet<Site>> = BTreeMap::new();
        for member in members.iter().filter(|it| it.status != MemberStatus::Left) {
            if let Some(site) = member.profile.site() {
                sites.entry(member.profile.dc.clone()).or_default().insert(site);
            }
        }
        sites
    }

    /// Includes the local datacenter.
    pub(crate) async fn stretched_datacenters(&self) -> Vec<StretchedDatacenter> {
        let Some(federation) = &self.federation else { return Vec::new() };
        let sites = self.sites();
        if sites.is_empty() {
            return Vec::new();
        }
        let report = federation.report().await.ok();
        let stretched = |(name, sites): (Datacenter, _)| {
            let is_local = name == self.home;
            let layout = if is_local {
                Some(self.voter_layout())
            } else {
                (report.as_ref()).and_then(|it| it.datacenters.get(&name)?.voter_layout())
            };
            StretchedDatacenter {
                name,
                sites,
                layout: layout.filter(|it| !it.is_empty()),
                is_local,
            }
        };
        sites.into_iter().map(stretched).collect()
    }
}
