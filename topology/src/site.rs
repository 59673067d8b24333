//! Sites: the places in which the servers of one datacenter stand.
//!
//! There is one rule: *every site has fewer than half of the voters.* Then every majority spans two
//! sites, and a majority remains after the loss of any one. Autopilot chooses the voters by it; status,
//! readiness and metrics report it from the same [`VoterLayout`].

use std::{
    collections::{BTreeMap, BTreeSet},
    slice::from_ref,
};

use serde::{Deserialize, Serialize};

use crate::{Datacenter, MemberProfile};

/// A site has a name like a datacenter: by convention that of the datacenter beside it.
pub type Site = Datacenter;

/// Member tag with the site of a server. Absent without the setting `site`.
pub const SITE_TAG: &str = "site";

/// Member tag of a server that only leads until a better one can.
pub const WITNESS_TAG: &str = "witness";

/// With fewer sites, one of them has at least half of the voters.
pub const SITES_MIN: usize = 3;

/// What operators need to know about fewer than [`SITES_MIN`] sites.
pub const TOO_FEW_SITES: &str = "with fewer than three sites no automatic failover is possible: the third one only needs a witness";

/// Returns why servers in these sites cannot meet the rule. `None` without sites, and with enough of them.
pub fn too_few(sites: &BTreeSet<Site>) -> Option<String> {
    let names = Vec::from_iter(sites.iter().map(Site::as_str)).join(" and ");
    (1..SITES_MIN)
        .contains(&sites.len())
        .then(|| format!("the servers only stand in {names}; {TOO_FEW_SITES}"))
}

/// Returns how many of the voters one site may have.
pub fn voters_per_site_max(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

/// The voters of a datacenter by their sites, as one of its servers sees them. Empty if no voter has a site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VoterLayout(Vec<SiteVoters>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedSite", into = "EncodedSite")]
pub struct SiteVoters {
    /// `None` for the voters without the setting.
    pub site: Option<Site>,
    pub voters: usize,
    /// How many of them are running and reachable.
    pub available: usize,
    pub has_leader: bool,
    /// The most voters that any server of another site reaches without this site, if their reports are known.
    connected_without: Option<usize>,
}

/// Without the names of the fields, because it is part of each heartbeat.
type EncodedSite = (Option<Site>, usize, usize, bool);

#[derive(Debug, Clone, Copy)]
pub struct Voter<'a> {
    pub site: Option<&'a Site>,
    pub is_available: bool,
    pub is_leader: bool,
}

impl VoterLayout {
    pub fn new<'a>(voters: impl IntoIterator<Item = Voter<'a>>) -> Self {
        let mut sites: BTreeMap<Option<&Site>, SiteVoters> = BTreeMap::new();
        for Voter { site, is_available, is_leader } in voters {
            let empty = || SiteVoters { site: site.cloned(), ..SiteVoters::default() };
            let counts = sites.entry(site).or_insert_with(empty);
            counts.voters += 1;
            counts.available += usize::from(is_available);
            counts.has_leader |= is_leader;
        }
        let has_sites = sites.keys().any(Option::is_some);
        Self(if has_sites { sites.into_values().collect() } else { Vec::new() })
    }

    /// Sorted by name.
    pub fn sites(&self) -> &[SiteVoters] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn voters(&self) -> usize {
        self.0.iter().map(|site| site.voters).sum()
    }

    pub fn leader_site(&self) -> Option<&Site> {
        self.0.iter().find(|site| site.has_leader)?.site.as_ref()
    }

    /// Returns how the rule is violated, and what to do.
    pub fn violation(&self) -> Option<String> {
        let all = self.voters();
        let largest = self.0.iter().max_by_key(|site| site.voters)?;
        if let Some(unknown) = self.0.iter().find(|site| site.site.is_none()) {
            let count = unknown.voters;
            return Some(format!("{count} of {all} voters have no site: set site on all servers"));
        }
        let name = largest.site.as_ref()?;
        let count = largest.voters;
        let advice = match self.0.len() {
            1 | 2 => TOO_FEW_SITES,
            _ => "add a server in another site",
        };
        (count > voters_per_site_max(all))
            .then(|| format!("site {name} has {count} of {all} voters; {advice}"))
    }

    /// Adds what the servers of each site report. Two sites that both reach a third one may not reach each other.
    pub fn with_reports(mut self, reports: &[(&Site, &VoterLayout)]) -> Self {
        for voters in &mut self.0 {
            let Some(lost) = &voters.site else { continue };
            let others = reports.iter().filter(|(site, _)| *site != lost);
            voters.connected_without =
                others.map(|(_, it)| it.remaining_without(from_ref(lost)).0).max();
        }
        self
    }

    /// Returns how many voters are available without some sites, and whether they are a majority. Voters
    /// without the setting do not count, because they may stand in any site.
    pub fn remaining_without(&self, lost: &[Site]) -> (usize, bool) {
        let is_lost = |it: &&SiteVoters| it.site.as_ref().is_none_or(|site| lost.contains(site));
        let available = self.0.iter().filter(|it| !is_lost(it)).map(|it| it.available).sum();
        let connected = self.0.iter().filter(is_lost).filter_map(|it| it.connected_without);
        let remaining = connected.fold(available, usize::min);
        (remaining, remaining * 2 > self.voters())
    }
}

impl From<EncodedSite> for SiteVoters {
    fn from((site, voters, available, has_leader): EncodedSite) -> Self {
        // Sums of numbers from other servers must not overflow.
        let voters = voters.min(usize::from(u16::MAX));
        Self { site, voters, available: available.min(voters), has_leader, connected_without: None }
    }
}

impl From<SiteVoters> for EncodedSite {
    fn from(SiteVoters { site, voters, available, has_leader, .. }: SiteVoters) -> Self {
        (site, voters, available, has_leader)
    }
}

impl MemberProfile {
    pub fn site(&self) -> Option<Site> {
        Site::new(self.tags.get(SITE_TAG)?).ok()
    }

    pub fn is_witness(&self) -> bool {
        self.tags.contains_key(WITNESS_TAG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for the site of each voter; upper case if it has failed, and `-` for no site.
    fn layout(voters: &str) -> VoterLayout {
        let site = |it: char| Site::new(it.to_string()).ok().filter(|_| it != '-');
        let sites: Vec<_> = voters.chars().map(|it| (site(it), !it.is_uppercase())).collect();
        VoterLayout::new(sites.iter().map(|(site, is_available)| Voter {
            site: site.as_ref(),
            is_available: *is_available,
            is_leader: false,
        }))
    }

    #[test]
    fn the_rule_is_met_if_every_site_has_fewer_than_half_of_the_voters() {
        for voters in ["abc", "aabbc", "abcd", "aabbcc", "AAbbc", "---", ""] {
            assert_eq!(layout(voters).violation(), None, "{voters}");
        }
        for (voters, reason) in [
            ("aabc", "site a has 2 of 4 voters; add a server in another site"),
            ("aab", "site a has 2 of 3 voters; with fewer than three sites no automatic failover"),
            ("aaa", "site a has 3 of 3 voters; with fewer than three sites"),
            ("ab-", "1 of 3 voters have no site"),
        ] {
            assert!(layout(voters).violation().unwrap().starts_with(reason), "{voters}");
        }
    }

    #[test]
    fn only_available_voters_of_other_sites_remain() {
        let without_a = |voters| layout(voters).remaining_without(&[Site::new("a").unwrap()]);
        assert_eq!(without_a("aabbc"), (3, true));
        assert_eq!(without_a("AAbbc"), (3, true));
        assert_eq!(without_a("aabBc"), (2, false));
        assert_eq!(without_a("ab-"), (1, false));
    }
}
