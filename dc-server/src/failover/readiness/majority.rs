//! Whether a datacenter whose servers stand in several sites keeps its majority without one of them.

use topology::{
    Site,
    site::{SITES_MIN, TOO_FEW_SITES},
};

use super::{Finding, Readiness, ReadinessRule};
use crate::context::stretched::StretchedDatacenter;

pub(super) fn without_site(dc: &StretchedDatacenter, site: &Site) -> Finding {
    let (answer, text) = match &dc.layout {
        // A mistyped site would hide a dependency.
        _ if !dc.sites.contains(site) => {
            let sites = Vec::from_iter(dc.sites.iter().map(Site::as_str)).join(", ");
            (Readiness::Yes, format!("has no server with the site {site}, only with {sites}"))
        }
        None if dc.sites.len() < SITES_MIN => {
            (Readiness::Unknown, format!("none of its servers reports its voters; {TOO_FEW_SITES}"))
        }
        None => (Readiness::Unknown, "none of its servers reports its voters".to_owned()),
        Some(layout) => {
            let (remaining, is_majority) = layout.remaining_without(std::slice::from_ref(site));
            let (answer, verb) =
                if is_majority { (Readiness::Yes, "keeps") } else { (Readiness::No, "loses") };
            let all = layout.voters();
            (
                answer,
                format!(
                    "{verb} its majority without the site {site}: {remaining} of {all} voters remain"
                ),
            )
        }
    };
    Finding::new(answer, ReadinessRule::Majority, dc.name.as_str(), &text)
}

pub(super) fn without_each_site(dc: &StretchedDatacenter) -> Vec<Finding> {
    let mut findings: Vec<Finding> = dc.sites.iter().map(|site| without_site(dc, site)).collect();
    findings.dedup();
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_site_and_too_few_sites_are_named() {
        let name = |name: &str| Site::new(name).unwrap();
        let sites = ["dc-1", "dc2"].map(name).into();
        let global = StretchedDatacenter { name: name("global"), sites, layout: None };
        assert!(without_site(&global, &name("dc1")).text.ends_with("only with dc-1, dc2"));
        assert!(without_site(&global, &name("dc2")).text.ends_with(TOO_FEW_SITES));
    }
}
