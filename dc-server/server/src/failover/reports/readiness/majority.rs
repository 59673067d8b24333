//! Whether a datacenter whose servers stand in several sites (locations) keeps the majority of its
//! Raft voters when one site is lost.
//!
//! A site that is named after a datacenter is *beside* that datacenter, and is lost together with
//! it. A site with another name may be a third place, an availability zone, or a typing error.

use std::collections::BTreeSet;

use answers::readiness::Readiness;
use topology::{
    Datacenter, Site,
    site::{SITES_MIN, TOO_FEW_SITES},
};

use super::{Finding, ReadinessRule};
use crate::context::stretched::StretchedDatacenter;

/// Returns what the loss of the datacenter `lost` means for the majority of the voters of `dc`.
/// Returns `None` if all sites of `dc` are taken for availability zones. If `dc` is `lost` itself,
/// there is only a finding if it has no services, no site with its own name, and a site that is
/// named after no datacenter.
///
/// Sites that are named after none of the `datacenters` are taken for availability zones if `dc`
/// has services. Otherwise any of them may be beside the lost datacenter.
pub(super) fn without_datacenter(
    dc: &StretchedDatacenter,
    has_services: bool,
    lost: &Datacenter,
    datacenters: &BTreeSet<&Datacenter>,
) -> Option<Finding> {
    if dc.sites.contains(lost) {
        return (dc.name != *lost).then(|| without_site(dc, lost));
    }

    let unplaced =
        Vec::from_iter(dc.sites.iter().filter(|site| !datacenters.contains(site)).cloned());
    let is_beside_others = unplaced.len() < dc.sites.len();
    if has_services || unplaced.is_empty() {
        let text = format!("has no server with the site {lost}, only with {}", names(&dc.sites));
        let finding = finding(dc, Readiness::Yes, &text);
        return (is_beside_others && dc.name != *lost).then_some(finding);
    }

    let remains = dc.layout.as_ref().is_some_and(|layout| layout.remaining_without(&unplaced).1);
    let unplaced = names(&unplaced);
    if remains {
        let text = format!("has no site {lost}, and keeps its majority without {unplaced}");
        return Some(keeps_majority(dc, &text));
    }

    let text = format!(
        "its majority may depend on {unplaced}, and no datacenter has such a name: name each site after the \
         datacenter beside it"
    );
    Some(finding(dc, Readiness::Unknown, &text))
}

pub(super) fn without_each_site(dc: &StretchedDatacenter) -> Vec<Finding> {
    let mut findings: Vec<Finding> = dc.sites.iter().map(|site| without_site(dc, site)).collect();
    findings.dedup();
    findings
}

fn without_site(dc: &StretchedDatacenter, site: &Site) -> Finding {
    let Some(layout) = &dc.layout else {
        let mut text = "none of its servers reports its voters".to_owned();
        if dc.sites.len() < SITES_MIN {
            text = format!("{text}; {TOO_FEW_SITES}");
        }
        return finding(dc, Readiness::Unknown, &text);
    };

    let (remaining, is_majority) = layout.remaining_without(std::slice::from_ref(site));
    let all = layout.voters();
    let text = format!("its majority without the site {site}: {remaining} of {all} voters remain");
    if is_majority {
        keeps_majority(dc, &format!("keeps {text}"))
    } else {
        finding(dc, Readiness::No, &format!("loses {text}"))
    }
}

/// Returns a finding that the majority remains. A server of `dc` itself cannot check whether the other sites
/// reach each other, so its finding states that as a condition.
fn keeps_majority(dc: &StretchedDatacenter, text: &str) -> Finding {
    const CONDITION: &str = "if the other sites reach each other (ask in another datacenter)";
    let text = if dc.is_local { format!("{CONDITION}, it {text}") } else { text.to_owned() };
    finding(dc, Readiness::Yes, &text)
}

fn finding(dc: &StretchedDatacenter, answer: Readiness, text: &str) -> Finding {
    Finding::new(answer, ReadinessRule::Majority, dc.name.as_str(), text)
}

fn names<'a>(sites: impl IntoIterator<Item = &'a Site>) -> String {
    Vec::from_iter(sites.into_iter().map(Site::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use topology::site::{Voter, VoterLayout};

    use super::*;

    fn name(name: &str) -> Site {
        Site::new(name).unwrap()
    }

    /// Takes the site of each voter. A voter with `!` has failed.
    fn global(voters: &str) -> StretchedDatacenter {
        let parse = |voter: &str| (name(voter.trim_end_matches('!')), !voter.ends_with('!'));
        let voters = Vec::from_iter(voters.split(' ').map(parse));
        let layout = VoterLayout::new(voters.iter().map(|(site, is_available)| Voter {
            site: Some(site),
            is_available: *is_available,
            is_leader: false,
        }));
        let sites = voters.into_iter().map(|(site, _)| site).collect();
        StretchedDatacenter { name: name("global"), sites, layout: Some(layout), is_local: false }
    }

    fn loss(dc: &StretchedDatacenter, has_services: bool, lost: &str) -> Option<Finding> {
        let datacenters = ["dc1", "dc2", "dc3", "global"].map(name);
        without_datacenter(dc, has_services, &name(lost), &datacenters.iter().collect())
    }

    fn answer(voters: &str, lost: &str) -> Option<Readiness> {
        loss(&global(voters), false, lost).map(|finding| finding.answer)
    }

    #[test]
    fn a_missing_site_and_too_few_sites_are_named() {
        let global = StretchedDatacenter { layout: None, ..global("dc1 dc2") };
        assert!(loss(&global, false, "dc3").unwrap().text.ends_with("only with dc1, dc2"));
        assert!(loss(&global, false, "dc2").unwrap().text.ends_with(TOO_FEW_SITES));
    }

    #[test]
    fn the_answer_is_unknown_if_it_depends_on_sites_without_a_datacenter() {
        for (voters, lost) in [
            ("east west north", "dc1"),
            ("east west north", "global"),
            ("dc-1 dc2! dc3", "dc1"),
            ("dc-1 dc2 office", "dc1"),
        ] {
            assert_eq!(answer(voters, lost), Some(Readiness::Unknown), "{voters}");
        }
    }

    #[test]
    fn a_witness_in_a_third_place_leaves_no_doubt() {
        for lost in ["dc1", "dc2", "dc3"] {
            assert_eq!(answer("dc1 dc2 office", lost), Some(Readiness::Yes), "{lost}");
        }
        assert_eq!(answer("dc1 dc2 office!", "dc1"), Some(Readiness::No));
    }

    #[test]
    fn the_zones_of_a_datacenter_with_services_are_no_finding() {
        assert_eq!(loss(&global("zone-a zone-b zone-c"), true, "dc1"), None);
    }

    #[test]
    fn its_own_server_states_what_it_cannot_check() {
        let local = StretchedDatacenter { is_local: true, ..global("dc1 dc2 dc3") };
        let findings = without_each_site(&local);
        assert!(
            findings.iter().all(|it| it.text.starts_with("if the other sites reach each other"))
        );
    }
}
