//! Chooses the voters and the leader of a datacenter whose servers stand in several sites. Pure functions
//! of the rule in [`topology::site`].
//!
//! ```text
//! a a b b c   spare in c, and the voter of c fails   ──▶ exchanged
//! a a b b c   no spare, and one voter of a fails     ──▶ a b c, so that b can still be lost
//! a a b b c   spare in a, and the voter of c fails   ──▶ no change: the others stand in two sites
//! ```
//!
//! If the running servers allow voters that meet the rule, they become the voters. Otherwise failed servers
//! keep their votes. Every change replaces the whole set in one joint change, because adding a voter first
//! or removing one first would violate the rule in between. Servers that are not needed stay learners, as
//! spares.

use std::collections::{BTreeMap, BTreeSet};

use raft::RaftServer;
use state::autopilot::AutopilotSettings;
use topology::{
    PoolMember, Site,
    site::{SITES_MIN, Voter, VoterLayout, voters_per_site_max},
};

use super::{
    CurrentLeader, LanServer, READ_REPLICA_TAG, RaftMembership, can_vote, is_dead, is_gone,
};

/// Numbers of voters, the best first. Five tolerate two failed servers; more only slow writes down.
const VOTER_COUNTS: [usize; 2] = [5, 3];

/// A server that votes or may vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub id: u64,
    pub site: Option<Site>,
    pub status: Candidacy,
    /// Whether it responds to the leader.
    pub responds: bool,
    /// Whether it leads, or is healthy and has been alive for the stabilization time.
    pub is_stable: bool,
}

/// In the order of preference, so that the leader and the present voters stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Candidacy {
    Leader,
    Voter,
    Spare,
    SpareWitness,
    /// A voter that has failed or left, or has become a read replica. It stays while the rule needs it.
    Unwanted,
}

impl Candidate {
    fn votes(&self) -> bool {
        !matches!(self.status, Candidacy::Spare | Candidacy::SpareWitness)
    }

    fn is_wanted(&self) -> bool {
        self.status != Candidacy::Unwanted
    }
}

/// Returns the voters, and the learners that may replace them.
pub fn candidates(
    settings: &AutopilotSettings,
    leader: CurrentLeader,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Vec<Candidate> {
    let candidate = |(&id, node): (&u64, &raft::protocol::RaftNode)| {
        let responds = id == leader.id || peers.responsive.contains(&id);
        let is_stable = id == leader.id || can_vote(id, settings, peers, pool);
        let is_unwanted = || {
            is_gone(id, peers, pool)
                || (is_dead(id, settings, leader, pool) && !responds)
                || pool.get(&id).is_some_and(|server| server.read_replica)
        };
        let status = if peers.voters.contains(&id) {
            if id == leader.id {
                Candidacy::Leader
            } else if is_unwanted() {
                Candidacy::Unwanted
            } else {
                Candidacy::Voter
            }
        } else if node.site.is_none() || !is_stable {
            return None;
        } else if node.is_witness {
            Candidacy::SpareWitness
        } else {
            Candidacy::Spare
        };
        Some(Candidate { id, site: node.site.clone(), status, responds, is_stable })
    };
    peers.nodes.iter().filter_map(candidate).collect()
}

/// Returns whether there are enough sites for the rule. Voters without the setting count as one site.
pub fn is_stretched(candidates: &[Candidate]) -> bool {
    candidates.iter().map(|it| &it.site).collect::<BTreeSet<_>>().len() >= SITES_MIN
}

/// Returns whether the removal of a voter has to be checked: if the rule can be met, and otherwise if
/// writes would be stored in fewer sites.
pub fn is_guarded(candidates: &[Candidate], removed: u64) -> bool {
    let sites = |except: Option<u64>| -> BTreeSet<_> {
        let voters = candidates.iter().filter(|it| it.votes() && Some(it.id) != except);
        voters.map(|it| &it.site).collect()
    };
    let before = sites(None);
    let after = sites(Some(removed));
    is_stretched(candidates) || (!before.contains(&None) && !after.is_empty() && after != before)
}

/// Returns the learners that never get a vote, because the servers stand in enough sites for the rule and
/// these have none.
pub fn lacking_site<'a>(servers: &'a [RaftServer], members: &[PoolMember]) -> Vec<&'a RaftServer> {
    let (lacking, others): (Vec<_>, Vec<_>) =
        servers.iter().partition(|server| !server.voter && server.logged.site.is_none());
    if others.iter().map(|server| &server.logged.site).collect::<BTreeSet<_>>().len() < SITES_MIN {
        return Vec::new();
    }
    let is_read_replica = |server: &RaftServer| {
        let mut profiles = members.iter().map(|member| &member.profile);
        profiles.any(|it| it.id.raft_id() == server.id && it.tags.contains_key(READ_REPLICA_TAG))
    };
    lacking.into_iter().filter(|server| !is_read_replica(server)).collect()
}

/// Returns other voters if they are better than the present ones. Only a violated rule leads to fewer voters
/// than `min_quorum`.
pub fn plan(candidates: &[Candidate], min_quorum: usize) -> Option<BTreeSet<u64>> {
    let present: BTreeSet<u64> =
        candidates.iter().filter(|it| it.votes()).map(|it| it.id).collect();
    let count = present.len();
    // While the servers are restarted with the setting one by one, their sites are not known yet.
    let voters = if candidates.iter().any(|it| it.is_wanted() && it.site.is_none()) {
        search(candidates, count, count)
    } else {
        let with_site = Vec::from_iter(candidates.iter().filter(|it| it.site.is_some()).cloned());
        let repaired = || at_most(&with_site, count).filter(|it| has_quorum(candidates, it));
        search(candidates, count, min_quorum).or_else(repaired)
    };
    voters.filter(|voters| *voters != present)
}

/// Returns the best voters that meet the rule and have a quorum, in place of `count` present ones.
///
/// In the order of preference: more voters, as many, fewer down to `count_min`, and at last as many with
/// unwanted ones among them. Fewer voters must all be stable: the servers of a site that is lost or returns do
/// not change their status at the same moment, and that is no reason for a change.
fn search(candidates: &[Candidate], count: usize, count_min: usize) -> Option<BTreeSet<u64>> {
    let wanted = Vec::from_iter(candidates.iter().filter(|it| it.is_wanted()));
    let stable = Vec::from_iter(wanted.iter().copied().filter(|it| it.is_stable));
    let all = Vec::from_iter(candidates);
    let more = VOTER_COUNTS.into_iter().filter(|more| *more > count).map(|more| (&wanted, more));
    let fewer = (count_min..count).rev().map(|fewer| (&stable, fewer));
    let options = more.chain([(&wanted, count)]).chain(fewer).chain([(&all, count)]);
    options
        .filter_map(|(servers, count)| choose(servers.iter().copied(), count))
        .find(|voters| has_quorum(candidates, voters))
}

/// Returns voters that meet the rule. They are fewer than `count` only if the sites do not allow as many.
pub fn at_most(candidates: &[Candidate], count: usize) -> Option<BTreeSet<u64>> {
    (SITES_MIN..=count).rev().find_map(|count| choose(candidates, count))
}

/// Takes the preferred candidates, as long as their site has room.
fn choose<'a>(
    candidates: impl IntoIterator<Item = &'a Candidate>,
    count: usize,
) -> Option<BTreeSet<u64>> {
    let mut ranked = Vec::from_iter(candidates);
    ranked.sort_by_key(|it| (it.status, !it.responds, it.id));
    let mut taken: BTreeMap<&Option<Site>, usize> = BTreeMap::new();
    let chosen = ranked.into_iter().filter(|it| {
        let of_site = taken.entry(&it.site).or_default();
        *of_site += 1;
        *of_site <= voters_per_site_max(count)
    });
    let chosen: BTreeSet<u64> = chosen.take(count).map(|it| it.id).collect();
    (chosen.len() == count && count > 0).then_some(chosen)
}

/// A change to voters without a quorum could neither be completed nor undone.
fn has_quorum(candidates: &[Candidate], voters: &BTreeSet<u64>) -> bool {
    candidates.iter().filter(|it| it.responds && voters.contains(&it.id)).count() * 2 > voters.len()
}

/// Returns the voters after an operator has removed one: the best ones among the other servers, or else the
/// remaining voters. The error says why the remaining voters are not enough.
pub fn without(candidates: &[Candidate], removed: u64) -> Result<BTreeSet<u64>, String> {
    let count = candidates.iter().filter(|it| it.votes()).count();
    let others: Vec<Candidate> = candidates.iter().filter(|it| it.id != removed).cloned().collect();
    if let Some(voters) = search(&others, count, SITES_MIN) {
        return Ok(voters);
    }
    let voters = || others.iter().filter(|it| it.votes());
    let layout = VoterLayout::new(voters().map(|it| Voter {
        site: it.site.as_ref(),
        is_available: it.responds,
        is_leader: false,
    }));
    if let Some(violation) = layout.violation() {
        return Err(violation);
    }
    let remaining: BTreeSet<_> = voters().map(|it| it.id).collect();
    if !has_quorum(&others, &remaining) {
        return Err("too few of the other voters respond; start the failed servers".to_owned());
    }
    Ok(remaining)
}

/// Returns a healthy voter that is a better leader than `me`: one outside of the `drained` sites, and then
/// one that is no witness.
pub fn better_leader(me: u64, peers: &RaftMembership, drained: &BTreeSet<Site>) -> Option<u64> {
    let drawbacks = |id: &u64| {
        let node = peers.nodes.get(id)?;
        Some((node.site.as_ref().is_some_and(|site| drained.contains(site)), node.is_witness))
    };
    let voters = peers.voters.intersection(&peers.healthy);
    let (least, best) = voters.filter_map(|id| Some((drawbacks(id)?, *id))).min()?;
    (least < drawbacks(&me)?).then_some(best)
}

#[cfg(test)]
mod tests;
