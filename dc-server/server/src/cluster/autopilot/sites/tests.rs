//! Servers are written as the letters of their sites: the voters, a space, and the spares. Upper case has
//! failed, and `-` has no site. The first one leads. IDs are the positions, from 0.

use proptest::prelude::*;
use raft::protocol::RaftNode;

use super::*;

fn servers(text: &str) -> Vec<Candidate> {
    let (voters, spares) = text.split_once(' ').unwrap_or((text, ""));
    let all = voters.chars().map(|it| (it, true)).chain(spares.chars().map(|it| (it, false)));
    let candidate = |(id, (letter, votes)): (u64, (char, bool))| Candidate {
        id,
        site: Site::new(letter.to_string()).ok().filter(|_| letter != '-'),
        status: match (id, votes, letter.is_uppercase()) {
            (0, ..) => Candidacy::Leader,
            (_, true, false) => Candidacy::Voter,
            (_, true, true) => Candidacy::Unwanted,
            (_, false, _) => Candidacy::Spare,
        },
        responds: !letter.is_uppercase(),
        is_stable: !letter.is_uppercase(),
    };
    (0..).zip(all).map(candidate).collect()
}

fn planned(text: &str) -> Option<Vec<u64>> {
    plan(&servers(text), 0).map(Vec::from_iter)
}

#[test]
fn the_loss_of_a_site_never_shrinks_the_voters() {
    for text in ["aabbC", "aaBBc", "abC"] {
        assert_eq!(planned(text), None, "{text}");
    }
    // Gossip has not noticed the failure of the second server yet, or it has only just returned.
    let mut half_noticed = servers("aabBc");
    half_noticed[2].is_stable = false;
    assert_eq!(plan(&half_noticed, 0), None);
}

#[test]
fn fewer_running_voters_replace_failed_ones_down_to_min_quorum() {
    assert_eq!(planned("aabBc"), Some(vec![0, 2, 4]));
    assert_eq!(planned("abBCc"), Some(vec![0, 1, 4]));
    assert_eq!(plan(&servers("aabBc"), 5), None);
    assert!(plan(&servers("aaabc"), 5).is_some(), "the rule is more important");
}

#[test]
fn a_failed_voter_is_exchanged_for_a_spare_if_its_site_has_room() {
    assert_eq!(planned("aabbC c"), Some(vec![0, 1, 2, 3, 5]));
    assert_eq!(planned("aabbC d"), Some(vec![0, 1, 2, 3, 5]));
    assert_eq!(planned("aabBc c"), Some(vec![0, 1, 2, 4, 5]));
    assert_eq!(planned("aabbC a"), None);
    assert_eq!(planned("abC a"), None);
}

#[test]
fn three_voters_become_five_in_one_change() {
    assert_eq!(planned("abc a"), None);
    assert_eq!(planned("abc aa"), None);
    assert_eq!(planned("abc ab"), Some(vec![0, 1, 2, 3, 4]));
    assert_eq!(planned("abC ab"), None);
    assert_eq!(planned("aabbc abc"), None);
}

#[test]
fn a_violated_rule_is_repaired() {
    assert_eq!(planned("aab c"), Some(vec![0, 2, 3]));
    assert_eq!(planned("aaabc"), Some(vec![0, 3, 4]));
    assert_eq!(planned("aaabc b"), Some(vec![0, 1, 3, 4, 5]));
    assert_eq!(planned("abbc"), Some(vec![0, 1, 3]));
    assert_eq!(planned("aaaBC"), None, "the new voters would have no quorum");
}

#[test]
fn the_voters_stay_while_the_servers_get_their_sites() {
    for text in ["ab---", "abc--", "abca-"] {
        assert_eq!(planned(text), None, "{text}");
    }
}

#[test]
fn a_voter_is_removed_if_the_other_servers_can_meet_the_rule() {
    let removed = |text, id| without(&servers(text), id).map(Vec::from_iter);
    assert_eq!(removed("abc c", 2), Ok(vec![0, 1, 3]));
    assert_eq!(removed("aabcd", 1), Ok(vec![0, 2, 3, 4]));
    assert!(removed("abc", 2).unwrap_err().contains("no automatic failover"));
    assert_eq!(removed("aabbc b", 1), Ok(vec![0, 2, 4]));
    assert_eq!(removed("abc--", 4), Ok(vec![0, 1, 2, 3]));
    assert!(removed("aabbC", 1).unwrap_err().starts_with("site b has 2 of 4 voters"));
    assert!(removed("abcDE", 1).unwrap_err().starts_with("too few of the other voters respond"));
}

#[test]
fn the_last_voter_of_a_site_is_guarded_with_two_sites_too() {
    let guarded = |text, id| is_guarded(&servers(text), id);
    assert!(guarded("aabbc", 0) && guarded("ab", 1) && guarded("aab", 2));
    assert!(!guarded("aab", 0) && !guarded("a--", 0) && !guarded("---", 0) && !guarded("aa", 0));
}

#[test]
fn witnesses_and_drained_sites_hand_the_leadership_over() {
    let node = |(id, site): (u64, &str)| {
        let node = RaftNode::new(site.parse().unwrap(), "10.0.0.1:8300".parse().unwrap());
        (id, RaftNode { site: site.parse().ok(), is_witness: site == "w", ..node })
    };
    let better = |me, healthy: &[u64], drained: &[&str]| {
        let peers = RaftMembership {
            voters: [0, 1, 2].into(),
            nodes: (0..).zip(["a", "b", "w"]).map(node).collect(),
            healthy: healthy.iter().copied().collect(),
            ..RaftMembership::default()
        };
        better_leader(me, &peers, &drained.iter().map(|it| it.parse().unwrap()).collect())
    };
    assert_eq!(better(1, &[0, 1, 2], &[]), None);
    assert_eq!(better(2, &[1, 2], &[]), Some(1));
    assert_eq!(better(2, &[2], &[]), None);
    assert_eq!(better(0, &[0, 1, 2], &["a"]), Some(1));
    assert_eq!(better(0, &[0, 2], &["a"]), Some(2));
    assert_eq!(better(2, &[0, 2], &["a"]), None);
}

fn meets_rule(voters: &[&Candidate]) -> bool {
    let in_site = |one: &Candidate| voters.iter().filter(|other| other.site == one.site).count();
    !voters.is_empty() && voters.iter().all(|voter| in_site(voter) * 2 < voters.len())
}

/// Tries every subset of the running servers. Returns the sizes of those that meet the rule.
fn possible_counts(servers: &[Candidate]) -> BTreeSet<usize> {
    let running = Vec::from_iter(servers.iter().filter(|it| it.responds));
    let subset = |bits: u32| -> Vec<&Candidate> {
        (0..running.len()).filter(|at| (bits >> at) & 1 == 1).map(|at| running[at]).collect()
    };
    (0..1 << running.len()).map(subset).filter(|it| meets_rule(it)).map(|it| it.len()).collect()
}

fn voters_of(servers: &[Candidate]) -> Vec<&Candidate> {
    servers.iter().filter(|it| it.votes()).collect()
}

/// Returns the servers after a change to these voters.
fn changed(before: &[Candidate], voters: &BTreeSet<u64>) -> Vec<Candidate> {
    let after = before.iter().filter_map(|it| {
        let status = match (voters.contains(&it.id), it.status) {
            (true, Candidacy::Spare) => Candidacy::Voter,
            (false, Candidacy::Unwanted) => return None,
            (false, _) => Candidacy::Spare,
            (true, status) => status,
        };
        Some(Candidate { status, ..it.clone() })
    });
    after.collect()
}

const ANY_SERVERS: &str = "[a-d][a-dA-D]{0,6} [a-d]{0,4}";

proptest! {
    #[test]
    fn every_change_meets_the_rule_keeps_the_leader_and_is_final(text in ANY_SERVERS) {
        let before = servers(&text);
        let Some(voters) = plan(&before, 0) else { return Ok(()) };
        let after = changed(&before, &voters);
        let old = voters_of(&before);
        let new = voters_of(&after);
        prop_assert!(meets_rule(&new) && voters.contains(&0));
        prop_assert!(new.len() >= old.len() || !meets_rule(&old) || new.iter().all(|it| it.responds));
        prop_assert_eq!(plan(&after, 0), None);
    }

    #[test]
    fn running_servers_become_the_voters_whenever_they_can_meet_the_rule(text in ANY_SERVERS) {
        let before = servers(&text);
        let possible = possible_counts(&before);
        if possible.is_empty() {
            return Ok(());
        }
        let after = plan(&before, 0).map_or_else(|| before.clone(), |it| changed(&before, &it));
        let voters = voters_of(&after);
        prop_assert!(meets_rule(&voters) && voters.iter().all(|it| it.responds));
        prop_assert!(voters.len() >= 5 || !possible.contains(&5));
    }

    #[test]
    fn a_voter_can_leave_whenever_the_other_running_servers_can_meet_the_rule(text in ANY_SERVERS) {
        let before = servers(&text);
        for leaving in voters_of(&before) {
            let others = Vec::from_iter(before.iter().filter(|it| it.id != leaving.id).cloned());
            let is_possible = !possible_counts(&others).is_empty();
            let Ok(voters) = without(&before, leaving.id) else {
                prop_assert!(!is_possible, "{} was refused", leaving.id);
                continue;
            };
            let after = changed(&others, &voters);
            let running = voters_of(&after).iter().filter(|it| it.responds).count();
            prop_assert!(meets_rule(&voters_of(&after)) && running * 2 > voters.len());
            prop_assert!(running == voters.len() || !is_possible);
        }
    }
}
