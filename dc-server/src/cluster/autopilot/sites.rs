//! Chooses the voters and the leader of a datacenter whose servers stand in several sites. Pure functions
//! of the rule in [`topology::site`].
//!
//! ```text
//! a a b b c   spare in c, and the voter of c fails   ──▶ exchanged
//! a a b b c   spare in a, and the voter of c fails   ──▶ no change: a would have 3 of 5
//! a a b b c   both voters of a fail                  ──▶ no change: b would have 2 of 3
//! ```
//!
//! Failures never shrink the voters. Every change replaces the whole set in one joint change, because
//! adding a voter first or removing one first would violate the rule in between. Servers that are not
//! needed stay learners, as spares.

use std::collections::{BTreeMap, BTreeSet};

use state::autopilot::AutopilotSettings;
use topology::{
    Site,
    site::{SITES_MIN, Voter, VoterLayout, voters_per_site_max},
};

use super::{CurrentLeader, LanServer, RaftMembership, can_vote, is_dead, is_gone};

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
}

/// In the order of preference, so that the leader and the present voters stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Candidacy {
    Leader,
    Voter,
    Spare,
    SpareWitness,
    /// A voter that has failed or left, or has become a read replica. It stays until a spare can replace it.
    Unwanted,
}

impl Candidate {
    fn votes(&self) -> bool {
        !matches!(self.status, Candidacy::Spare | Candidacy::SpareWitness)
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
        let is_unwanted = || {
            is_gone(id, peers, pool)
                || (is_dead(id, settings, leader, pool) && !responds)
                || pool.get(&id).is_some_and(|server| server.read_replica)
        };
        let status = match peers.voters.contains(&id) {
            true if id == leader.id => Candidacy::Leader,
            true if is_unwanted() => Candidacy::Unwanted,
            true => Candidacy::Voter,
            false if node.site.is_none() || !can_vote(id, settings, peers, pool) => return None,
            false if node.is_witness => Candidacy::SpareWitness,
            false => Candidacy::Spare,
        };
        Some(Candidate { id, site: node.site.clone(), status, responds })
    };
    peers.nodes.iter().filter_map(candidate).collect()
}

/// Returns whether there are enough sites for the rule. Voters without the setting count as one site.
pub fn is_stretched(candidates: &[Candidate]) -> bool {
    BTreeSet::from_iter(candidates.iter().map(|it| &it.site)).len() >= SITES_MIN
}

/// Returns whether the removal of a voter has to be checked: if the rule can be met, and otherwise if
/// writes would be stored in fewer sites.
pub fn is_guarded(candidates: &[Candidate], removed: u64) -> bool {
    let sites = |except: Option<u64>| {
        let voters = candidates.iter().filter(|it| it.votes() && Some(it.id) != except);
        BTreeSet::from_iter(voters.map(|it| &it.site))
    };
    let (before, after) = (sites(None), sites(Some(removed)));
    is_stretched(candidates) || (!before.contains(&None) && !after.is_empty() && after != before)
}

/// Returns other voters if they are better than the present ones.
pub fn plan(candidates: &[Candidate]) -> Option<BTreeSet<u64>> {
    let present: BTreeSet<u64> =
        candidates.iter().filter(|it| it.votes()).map(|it| it.id).collect();
    let wanted = candidates.iter().filter(|it| it.status != Candidacy::Unwanted);
    let mut larger = VOTER_COUNTS.into_iter().filter(|count| *count > present.len());
    // While the servers are restarted with the setting one by one, their sites are not known yet.
    let are_sites_known = candidates.iter().all(|it| it.site.is_some());
    let voters = match larger.find_map(|count| choose(wanted.clone(), count)) {
        Some(more) => more,
        None if are_sites_known => at_most(candidates, present.len())?,
        None => choose(candidates, present.len())?,
    };
    (voters != present && has_quorum(candidates, &voters)).then_some(voters)
}

/// Returns voters that meet the rule. They are fewer than `count` only if the sites do not allow as many.
pub fn at_most(candidates: &[Candidate], count: usize) -> Option<BTreeSet<u64>> {
    let fewer = (SITES_MIN..count).rev().filter(|fewer| fewer % 2 == 1);
    std::iter::once(count).chain(fewer).find_map(|count| choose(candidates, count))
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

/// Returns the voters after an operator has removed one: with a spare in its place, or else the others.
/// The error says how the others violate the rule.
pub fn without(candidates: &[Candidate], removed: u64) -> Result<BTreeSet<u64>, String> {
    let count = candidates.iter().filter(|it| it.votes()).count();
    let others: Vec<Candidate> = candidates.iter().filter(|it| it.id != removed).cloned().collect();
    if let Some(voters) = choose(&others, count).filter(|voters| has_quorum(&others, voters)) {
        return Ok(voters);
    }
    let voters = || others.iter().filter(|it| it.votes());
    let layout = VoterLayout::new(voters().map(|it| Voter {
        site: it.site.as_ref(),
        is_available: it.responds,
        is_leader: false,
    }));
    layout.violation().map_or_else(|| Ok(voters().map(|it| it.id).collect()), Err)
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
