//! Draws a topology plan: its datacenters and the links between them, as [`text`] for terminals or
//! as [`svg`] for web pages.

pub mod layout;
pub mod svg;
pub mod text;

use std::collections::BTreeSet;

use topology::{
    link::LinkQuality,
    name::Datacenter,
    plan::{PlannedDatacenter, TopologyPlan},
};

use crate::wording::{counted, join};

/// Number of services that are listed per datacenter; the others are only counted.
const SERVICES_SHOWN: usize = 6;

/// Both directions between two datacenters.
struct MapLink<'p> {
    one: &'p Datacenter,
    other: &'p Datacenter,
    forward: LinkQuality,
    backward: LinkQuality,
}

impl MapLink<'_> {
    fn is_unimpaired(&self) -> bool {
        self.forward.is_unimpaired() && self.backward.is_unimpaired()
    }
}

/// Returns the links between all datacenters in the order of the plan.
fn links(plan: &TopologyPlan) -> Vec<MapLink<'_>> {
    let mut links = Vec::new();
    for (nth, PlannedDatacenter { name: one, .. }) in plan.datacenters.iter().enumerate() {
        for PlannedDatacenter { name: other, .. } in &plan.datacenters[nth + 1..] {
            let forward = plan.links.quality(one, other);
            let backward = plan.links.quality(other, one);
            links.push(MapLink { one, other, forward, backward });
        }
    }
    links
}

/// Returns the most common link quality, so that only the others have to be listed. Unimpaired wins
/// a tie.
fn most_common(links: &[MapLink<'_>]) -> LinkQuality {
    let mut counts: Vec<(LinkQuality, usize)> = Vec::new();
    for quality in links.iter().flat_map(|link| [link.forward, link.backward]) {
        match counts.iter_mut().find(|(known, _)| *known == quality) {
            Some((_, count)) => *count += 1,
            None => counts.push((quality, 1)),
        }
    }
    let most =
        counts.iter().max_by_key(|(quality, count)| (*count, *quality == LinkQuality::default()));
    most.map_or_else(LinkQuality::default, |(quality, _)| *quality)
}

/// Summarises a plan in one line.
pub fn summary(plan: &TopologyPlan) -> String {
    let sum = |of: fn(&PlannedDatacenter) -> u16| {
        plan.datacenters.iter().map(|datacenter| usize::from(of(datacenter))).sum()
    };
    let instances = plan.services.iter().map(|it| it.datacenters.len() * usize::from(it.instances));
    let links = links(plan).iter().filter(|link| !link.is_unimpaired()).count();
    let parts: [(usize, &str); 7] = [
        (plan.datacenters.len(), "datacenter"),
        (sum(|datacenter| datacenter.servers), "server"),
        (sum(|datacenter| datacenter.clients), "client agent"),
        (sum(|datacenter| datacenter.gateways), "gateway"),
        (plan.services.len(), "service"),
        (instances.sum(), "instance"),
        (links, "impaired link"),
    ];
    let nonzero = parts.iter().filter(|(count, _)| *count > 0);
    join(nonzero.map(|(count, what)| counted(*count, what)), ", ")
}

/// Returns the content of a datacenter's box, one item per line.
fn contents(plan: &TopologyPlan, datacenter: &PlannedDatacenter) -> Vec<String> {
    let PlannedDatacenter { name, servers, clients, gateways, sites, .. } = datacenter;
    let mut lines = Vec::new();
    if plan.primary.as_ref() == Some(name) {
        lines.push("primary datacenter".to_owned());
    }
    lines.push(counted(usize::from(*servers), "server"));
    lines.extend(sites.iter().collect::<BTreeSet<_>>().iter().map(|site| format!("site {site}")));
    for (count, what) in [(*clients, "client agent"), (*gateways, "gateway")] {
        lines.extend((count > 0).then(|| counted(count.into(), what)));
    }
    let local = plan.services.iter().filter(|service| service.datacenters.contains(name));
    let services: Vec<String> = local
        .map(|service| match service.instances {
            1 => service.name.clone(),
            count => format!("{} ×{count}", service.name),
        })
        .collect();
    let shown = if services.len() > SERVICES_SHOWN { SERVICES_SHOWN - 1 } else { services.len() };
    lines.extend_from_slice(&services[..shown]);
    if shown < services.len() {
        lines.push(format!("{} more services", services.len() - shown));
    }
    lines
}

#[cfg(test)]
mod tests;
