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
    };
    (0..).zip(all).map(candidate).collect()
}

fn planned(text: &str) -> Option<Vec<u64>> {
    plan(&servers(text)).map(Vec::from_iter)
}

#[test]
fn failures_never_shrink_the_voters() {
    for text in ["aabbC", "aaBBc", "abC", "aabBc"] {
        assert_eq!(planned(text), None, "{text}");
    }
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
fn a_removal_needs_a_spare_unless_the_others_meet_the_rule() {
    let removed = |text, id| without(&servers(text), id).map(Vec::from_iter);
    assert_eq!(removed("abc c", 2), Ok(vec![0, 1, 3]));
    assert_eq!(removed("aabcd", 1), Ok(vec![0, 2, 3, 4]));
    assert!(removed("abc", 2).unwrap_err().contains("no automatic failover"));
    assert!(removed("aabbc b", 1).unwrap_err().starts_with("site b has 2 of 4 voters"));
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

proptest! {
    #[test]
    fn every_change_meets_the_rule_keeps_the_leader_and_is_final(text in "[a-d][a-dA-D]{0,6} [a-d]{0,4}") {
        let before = servers(&text);
        let Some(voters) = plan(&before) else { return Ok(()) };
        let sites = |all: &[&Candidate]| {
            all.iter().all(|it| all.iter().filter(|other| other.site == it.site).count() * 2 < all.len())
        };
        let old: Vec<_> = before.iter().filter(|it| it.votes()).collect();
        let new: Vec<_> = before.iter().filter(|it| voters.contains(&it.id)).collect();
        prop_assert!(sites(&new) && voters.contains(&0));
        prop_assert!(new.len() >= old.len() || !sites(&old));

        let after = before.iter().filter_map(|it| {
            let status = match (voters.contains(&it.id), it.status) {
                (true, Candidacy::Spare) => Candidacy::Voter,
                (false, Candidacy::Unwanted) => return None,
                (false, _) => Candidacy::Spare,
                (true, status) => status,
            };
            Some(Candidate { status, ..it.clone() })
        });
        prop_assert_eq!(plan(&Vec::from_iter(after)), None);
    }
}
