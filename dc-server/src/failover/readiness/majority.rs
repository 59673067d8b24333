//! Whether a datacenter whose servers stand in several sites keeps its majority without one of them.

use topology::Site;

use super::{Finding, Readiness, ReadinessRule};
use crate::context::stretched::StretchedDatacenter;

pub(super) fn without_site(dc: &StretchedDatacenter, site: &Site) -> Finding {
    let (answer, text) = match &dc.layout {
        None => (Readiness::Unknown, "none of its servers reports its voters".to_owned()),
        Some(layout) => {
            let (remaining, is_majority) = layout.remaining_without(site);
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
