//! Creates the Raft cluster of a new datacenter.
//!
//! Servers without a Raft log wait until `bootstrap_expect` of them have joined the LAN pool. The
//! ones with the lowest IDs become the initial voters. The one with the lowest ID proposes them to
//! the others and writes the first log entry when all have accepted. The others receive it through
//! Raft. A server accepts only one proposal at a time, and none once it has a log. Therefore two
//! proposals with a common server can't both succeed. Read replicas do not count. Servers without
//! `bootstrap_expect` take the places that others leave, but never propose.
//!
//! Servers with a site wait for three sites, and the first log entry only names voters that meet the rule of
//! [`topology::site`].

pub mod agreement;
pub mod cluster_search;
pub mod existing_cluster;

use std::collections::{BTreeMap, BTreeSet};

use topology::{
    MemberStatus,
    site::{self, SITES_MIN},
};

use super::autopilot::{
    LanServer,
    sites::{self, Candidacy, Candidate},
};

/// The next step of a server without a Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapStep {
    /// Too few servers are known.
    Wait { missing: usize },
    /// The servers stand in too few sites, or some have none.
    WaitForSites { reason: String },
    /// Wait for the proposal of another server.
    Follow {
        /// Raft ID.
        initiator: u64,
    },
    /// Propose these servers, including this one, for the new cluster.
    Initiate { servers: BTreeSet<u64>, voters: BTreeSet<u64> },
}

/// Returns the next step of the server `me`, which expects `expect` servers.
pub fn plan(me: u64, expect: usize, pool: &BTreeMap<u64, LanServer>) -> BootstrapStep {
    let takes_part =
        |server: &&LanServer| server.status == MemberStatus::Alive && !server.read_replica;
    let (proposers, passive): (Vec<_>, Vec<_>) =
        pool.values().filter(takes_part).partition(|server| server.has_expect);
    let places = expect.saturating_sub(proposers.len());
    let candidates = || proposers.iter().chain(passive.iter().take(places)).copied();
    let missing = expect.saturating_sub(candidates().count());
    if missing > 0 {
        return BootstrapStep::Wait { missing };
    }
    let has_sites = expect >= SITES_MIN && candidates().any(|server| server.node.site.is_some());
    let voters = if has_sites {
        voters_in_sites(&Vec::from_iter(candidates()), expect)
    } else {
        Ok(candidates().map(|server| server.id).take(expect).collect())
    };
    let voters: BTreeSet<u64> = match voters {
        Ok(voters) => voters,
        Err(reason) => return BootstrapStep::WaitForSites { reason },
    };
    let others = candidates().map(|server| server.id).filter(|id| !voters.contains(id));
    let servers = voters.iter().copied().chain(others).take(expect).collect();
    match proposers.iter().map(|server| &server.id).find(|id| voters.contains(id)) {
        Some(first) if *first == me => BootstrapStep::Initiate { servers, voters },
        Some(first) => BootstrapStep::Follow { initiator: *first },
        None => BootstrapStep::WaitForSites {
            reason: "none of the first voters has bootstrap_expect: set it on all servers"
                .to_owned(),
        },
    }
}

/// Returns at most `expect` voters that meet the rule, or why there are none.
fn voters_in_sites(servers: &[&LanServer], expect: usize) -> Result<BTreeSet<u64>, String> {
    if let Some(server) = servers.iter().find(|server| server.node.site.is_none()) {
        return Err(format!(
            "{} has no site, but others have: set site on all servers",
            server.node.name
        ));
    }
    let spare = |server: &&LanServer| Candidate {
        id: server.id,
        site: server.node.site.clone(),
        status: Candidacy::Spare,
        responds: true,
        is_stable: true,
    };
    sites::at_most(&Vec::from_iter(servers.iter().map(spare)), expect).ok_or_else(|| {
        let sites = servers.iter().filter_map(|server| server.node.site.clone());
        site::too_few(&sites.collect()).unwrap_or_default()
    })
}

/// Decides whether a server accepts a proposal of initial voters. An error contains the reason.
///
/// `agreed` is the proposal that it accepted before, if that is still valid.
pub fn check_proposal(
    has_log: bool,
    expect: Option<usize>,
    agreed: Option<&BTreeSet<u64>>,
    voters: &BTreeSet<u64>,
) -> Result<(), String> {
    if has_log {
        return Err("it already has a Raft log".to_owned());
    }
    if let Some(expect) = expect.filter(|expect| *expect != voters.len()) {
        return Err(format!(
            "it expects {expect} servers, not {}: give all servers the same bootstrap_expect",
            voters.len()
        ));
    }
    match agreed {
        Some(other) if other != voters => Err("it has accepted another proposal".to_owned()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, time::Duration};

    use super::*;
    use topology::NodeName;

    fn pool(ids: &[u64]) -> BTreeMap<u64, LanServer> {
        ids.iter()
            .map(|id| {
                let candidate = LanServer {
                    id: *id,
                    node: raft::protocol::RaftNode::new(
                        NodeName::new(format!("s{id}")).unwrap(),
                        SocketAddr::from(([127, 0, 0, 1], 8300)),
                    ),
                    status: MemberStatus::Alive,
                    since: Duration::ZERO,
                    read_replica: false,
                    has_expect: true,
                };
                (*id, candidate)
            })
            .collect()
    }

    fn initiate(servers: &[u64], voters: &[u64]) -> BootstrapStep {
        let set = |ids: &[u64]| ids.iter().copied().collect();
        BootstrapStep::Initiate { servers: set(servers), voters: set(voters) }
    }

    #[test]
    fn servers_with_sites_wait_for_three_and_begin_with_voters_that_meet_the_rule() {
        let step = |expect, sites: &str| {
            let mut all = pool(&Vec::from_iter(1..=sites.len() as u64));
            for (server, site) in all.values_mut().zip(sites.chars()) {
                server.node.site = topology::Site::new(site.to_string()).ok();
            }
            plan(1, expect, &all)
        };
        let waits = |step, text: &str| matches!(step, BootstrapStep::WaitForSites { reason } if reason.contains(text));
        assert!(waits(step(3, "aabb"), "no automatic failover is possible"));
        assert!(waits(step(3, "ab?"), "s3 has no site"));
        assert_eq!(step(3, "aabc"), initiate(&[1, 3, 4], &[1, 3, 4]));
        assert_eq!(step(5, "aabbc"), initiate(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]));
        assert_eq!(step(5, "aaabc"), initiate(&[1, 2, 3, 4, 5], &[1, 4, 5]));
        assert_eq!(step(1, "a"), initiate(&[1], &[1]));
    }

    #[test]
    fn waits_for_as_many_as_expected() {
        assert_eq!(plan(1, 3, &pool(&[1, 2])), BootstrapStep::Wait { missing: 1 });
    }

    #[test]
    fn read_replicas_do_not_count() {
        let mut all = pool(&[1, 2, 3]);
        all.get_mut(&1).unwrap().read_replica = true;
        assert_eq!(plan(2, 3, &all), BootstrapStep::Wait { missing: 1 });
        assert_eq!(plan(2, 2, &all), initiate(&[2, 3], &[2, 3]));
    }

    #[test]
    fn servers_without_bootstrap_expect_count_but_do_not_propose() {
        let mut all = pool(&[1, 2, 3]);
        all.get_mut(&1).unwrap().has_expect = false;
        all.get_mut(&2).unwrap().has_expect = false;
        assert_eq!(plan(3, 1, &all), initiate(&[3], &[3]));
        assert_eq!(plan(3, 3, &all), initiate(&[1, 2, 3], &[1, 2, 3]));
        assert_eq!(plan(3, 5, &all), BootstrapStep::Wait { missing: 2 });
        assert!(check_proposal(false, None, None, &BTreeSet::from([1, 2, 3])).is_ok());
    }

    #[test]
    fn the_server_with_the_lowest_id_proposes() {
        let all = pool(&[1, 2, 3]);
        assert_eq!(plan(1, 3, &all), initiate(&[1, 2, 3], &[1, 2, 3]));
        assert_eq!(plan(2, 3, &all), BootstrapStep::Follow { initiator: 1 });
    }

    #[test]
    fn additional_servers_do_not_change_the_voters() {
        let all = pool(&[1, 2, 3, 4]);
        assert_eq!(plan(1, 3, &all), initiate(&[1, 2, 3], &[1, 2, 3]));
        assert_eq!(plan(4, 3, &all), BootstrapStep::Follow { initiator: 1 });
    }

    #[test]
    fn a_server_with_a_log_rejects_all_proposals() {
        assert!(check_proposal(true, Some(1), None, &BTreeSet::from([1])).is_err());
    }

    #[test]
    fn overlapping_proposals_cannot_both_succeed() {
        let one = BTreeSet::from([1, 2, 3]);
        let other = BTreeSet::from([2, 3, 4]);
        assert!(check_proposal(false, Some(3), None, &one).is_ok());
        assert!(check_proposal(false, Some(3), Some(&one), &one).is_ok());
        assert!(check_proposal(false, Some(3), Some(&one), &other).is_err());
    }

    #[test]
    fn a_different_bootstrap_expect_is_rejected_with_advice() {
        let refusal = check_proposal(false, Some(5), None, &BTreeSet::from([1, 2, 3])).unwrap_err();
        assert!(refusal.contains("same bootstrap_expect"), "{refusal}");
    }
}
