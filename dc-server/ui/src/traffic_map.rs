//! The picture on the start page: datacenters with their problems and drains, and arrows from the callers to the
//! datacenters that answer them.
//!
//! Servers know the share of each service, but not its number of requests. So an arrow for several services
//! shows the range of their shares, not a sum.

use std::collections::{BTreeMap, BTreeSet};

use answers::{
    forecast::LookupOutcome,
    status::{DatacenterStatus, FederationStatus, Health},
};
use maud::{Markup, html};

use crate::{
    error_rates::is_high,
    failover::Lookups,
    map::{self, Card, Line},
    situation::Situation,
    status::is_reachable,
    wording::{count, name_or_count},
};

/// Lines of text in a card. More would leave no room for the arrows.
const CARD_LINES_MAX: usize = 4;

/// Characters of a service's name in a label, so that the share fits too.
const NAME_LEN_MAX: usize = 10;

/// What goes from the callers in one datacenter to the instances in another, or in the same.
#[derive(Default)]
struct Flow<'a> {
    services: BTreeSet<&'a str>,
    shares: BTreeSet<Option<u8>>,
    blocked: BTreeSet<&'a str>,
}

type Flows<'a> = BTreeMap<(&'a str, &'a str), Flow<'a>>;

pub(crate) fn draw(situation: &Situation<'_>) -> Markup {
    let status = situation.status;
    let flows = flows(situation);
    let cards = Vec::from_iter(status.datacenters.iter().map(|dc| card(situation, dc, &flows)));
    let arrows =
        flows.iter().filter(|((from, to), _)| from != to).filter_map(|((from, to), flow)| {
            Some(flow.arrow(status.position(from)?, status.position(to)?))
        });
    let arrows: Vec<Line> = arrows.collect();
    let mut lines = links(status);
    lines.retain_mut(|link| {
        let has_arrow = arrows.iter().any(|arrow| arrow.ends() == link.ends());
        if has_arrow {
            link.labels.clear();
        }
        !has_arrow || !link.class.is_empty()
    });
    let has_arrows = !arrows.is_empty() && map::has_lines(cards.len());
    lines.extend(arrows);
    html! {
        figure {
            (map::draw("Traffic between the datacenters; the tables below have the same data", &cards, &lines))
            @if has_arrows {
                figcaption.note { "An arrow leads from the callers to the service. Percentages are shares of these callers' lookups." }
            }
        }
    }
}

fn flows<'a>(situation: &'a Situation<'_>) -> Flows<'a> {
    let mut flows = Flows::new();
    for Lookups { service, caller } in situation.lookups() {
        for target in
            caller.answers.now.iter().filter(|_| caller.outcome == LookupOutcome::Elsewhere)
        {
            let flow =
                flows.entry((caller.datacenter.as_str(), target.datacenter.as_str())).or_default();
            flow.services.insert(service);
            flow.shares.insert(target.share);
        }
        for path in caller
            .answers
            .failed_paths
            .iter()
            .filter(|it| *situation.status.health(it.datacenter.as_str()) != Health::Lost)
        {
            flows
                .entry((caller.datacenter.as_str(), path.datacenter.as_str()))
                .or_default()
                .blocked
                .insert(service);
        }
    }
    flows
}

impl Flow<'_> {
    /// Empty if a share is unknown.
    fn share_range(&self) -> String {
        match (self.shares.first(), self.shares.last()) {
            (Some(Some(low)), Some(Some(high))) if low == high => format!("{low} %"),
            (Some(Some(low)), Some(Some(high))) => format!("{low}–{high} %"),
            _ => String::new(),
        }
    }

    fn arrow(&self, from: usize, to: usize) -> Line {
        let mut labels = Vec::new();
        if !self.services.is_empty() {
            labels.push(format!("{} {}", subject(&self.services), self.share_range()));
        }
        if !self.blocked.is_empty() {
            labels.push(format!("{} blocked", subject(&self.blocked)));
        }
        let class = if self.blocked.is_empty() { "flow" } else { "cut" };
        Line { from, to, class, labels, is_arrow: true }
    }
}

fn subject(services: &BTreeSet<&str>) -> String {
    match services.first() {
        Some(only) if services.len() == 1 => map::shorten(only, NAME_LEN_MAX),
        _ => count(services.len(), "service"),
    }
}

fn card<'a>(situation: &Situation<'_>, dc: &'a DatacenterStatus, flows: &Flows<'_>) -> Card<'a> {
    let name = dc.name.as_str();
    let (up, all) = dc.servers_up();
    let mut lines = failures(situation, name);
    let mut ceilings = situation.lookups().flat_map(|it| &it.caller.answers.ceilings);
    let health = dc.effective_health();
    let class = match health.known() {
        _ if is_reachable(health) && !lines.is_empty() => "critical",
        Some(Health::Healthy) if ceilings.any(|ceiling| ceiling.datacenter.as_str() == name) => {
            "partial"
        }
        _ => health.as_str(),
    };
    if *health != Health::Healthy {
        lines.insert(0, health.to_string());
    }
    let drain = situation.drain(name);
    lines.extend(drain.map(|drain| {
        format!("drain {} {} %", if drain.is_paused() { "paused," } else { "at" }, drain.share)
    }));
    if let Some(kept) = flows.get(&(name, name)).filter(|it| !it.share_range().is_empty()) {
        lines.push(format!("{} {} here", subject(&kept.services), kept.share_range()));
    }
    if !map::has_lines(situation.status.datacenters.len()) {
        let outgoing = || flows.iter().filter(|((from, to), _)| *from == name && *to != name);
        let blocked = outgoing().filter(|(_, flow)| !flow.blocked.is_empty());
        lines.extend(blocked.map(|((_, to), _)| format!("blocked to {to}")));
        let used = outgoing().filter(|(_, flow)| !flow.services.is_empty());
        let used = name_or_count(used.map(|((_, to), _)| *to), "datacenter");
        lines.extend((!used.is_empty()).then(|| format!("uses {used}")));
    }
    lines.push(format!("servers up: {up} of {all}"));
    lines.truncate(CARD_LINES_MAX);
    Card { name, class, lines, progress: drain.map(|drain| drain.share) }
}

/// Describes what fails inside a datacenter, in a few words each.
fn failures(situation: &Situation<'_>, dc: &str) -> Vec<String> {
    let mut lines = Vec::new();
    match situation.raft_failures(dc).filter(|it| it.is_disk_full).count() {
        0 => lines.extend(situation.raft_failures(dc).next().map(|_| "storage fails".to_owned())),
        full => lines.push(count(full, "full disk")),
    }
    let local = situation.lookups().filter(|it| it.caller.datacenter.as_str() == dc);
    let unavailable = local.filter(|it| it.caller.outcome == LookupOutcome::Nowhere);
    let unavailable: BTreeSet<&str> = unavailable.map(|it| it.service).collect();
    if !unavailable.is_empty() {
        lines.push(format!("{} down", subject(&unavailable)));
    }
    if let Some(rate) =
        situation.errors.rates.iter().find(|it| it.datacenter.as_str() == dc && is_high(it))
    {
        lines.push(format!("{:.0} % errors: {}", rate.percent(), rate.service));
    }
    lines
}

/// Returns one line for each pair of datacenters, in the state of the worse direction.
fn links(status: &FederationStatus) -> Vec<Line> {
    let mut lines = BTreeMap::<(usize, usize), Line>::new();
    for row in status.matrix.iter().filter(|row| row.current) {
        for cell in row.to.iter().filter(|cell| cell.health != Health::Left) {
            let ends = status.position(&row.from).zip(status.position(&cell.datacenter));
            let Some((from, to)) = ends else { continue };
            let (class, labels) = match cell.health.known() {
                Some(Health::Lossy | Health::Slow) => ("degraded", vec![cell.health.to_string()]),
                _ if !is_reachable(&cell.health) => ("cut", vec!["no contact".to_owned()]),
                _ => ("", Vec::new()),
            };
            let line = Line { from, to, class, labels, is_arrow: false };
            if class == "cut" || lines.get(&line.ends()).is_none_or(|known| known.class.is_empty())
            {
                lines.insert(line.ends(), line);
            }
        }
    }
    lines.into_values().collect()
}
