//! The picture on the start page: datacenters with their problems and drains, and arrows from the callers to the
//! datacenters that answer them.
//!
//! Servers know the share of each service, but not its number of requests. So an arrow for several services
//! shows the range of their shares, not a sum.

use std::collections::{BTreeMap, BTreeSet};

use answers::{
    forecast::LookupOutcome,
    report::{LookupReport, StatusReport},
    status::{DatacenterStatus, FederationStatus, Health},
};
use drills::wording::truncated;
use findings::{
    Finding, Summary,
    facts::{Facts, is_reachable},
    wording::{count, name_or_count},
};
use maud::{Markup, html};

use crate::map::{self, Card, Line};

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

pub(crate) fn draw(report: &StatusReport, summary: &Summary) -> Markup {
    let status = &report.status;
    let flows = flows(report);
    let cards =
        Vec::from_iter(status.datacenters.iter().map(|dc| card(report, summary, dc, &flows)));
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

fn flows<'a>(report: &'a StatusReport) -> Flows<'a> {
    let mut flows = Flows::new();
    for LookupReport { service, asked, caller, .. } in &report.lookups {
        let from = caller.datacenter.as_str();
        let is_remote = *asked && caller.outcome == LookupOutcome::Elsewhere;
        for target in caller.answers.now.iter().filter(|_| is_remote) {
            let flow = flows.entry((from, target.datacenter.as_str())).or_default();
            flow.services.insert(service);
            flow.shares.insert(target.share);
        }
        for path in
            caller.answers.failed_paths.iter().filter(|it| !report.is_lost(it.datacenter.as_str()))
        {
            flows.entry((from, path.datacenter.as_str())).or_default().blocked.insert(service);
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
        Some(only) if services.len() == 1 => truncated(only, NAME_LEN_MAX),
        _ => count(services.len(), "service"),
    }
}

fn card<'a>(
    report: &StatusReport,
    summary: &Summary,
    dc: &'a DatacenterStatus,
    flows: &Flows<'_>,
) -> Card<'a> {
    let name = dc.name.as_str();
    let (up, all) = dc.servers_up();
    let mut lines = failures(report, name);
    let mut ceilings = report.lookups.iter().flat_map(|it| &it.caller.answers.ceilings);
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
    lines.extend(missed_services(summary, name));
    let drain = report.drain(name);
    lines.extend(drain.map(|drain| {
        format!("drain {} {} %", if drain.is_paused() { "paused," } else { "at" }, drain.share)
    }));
    if let Some(kept) = flows.get(&(name, name)).filter(|it| !it.share_range().is_empty()) {
        lines.push(format!("{} {} here", subject(&kept.services), kept.share_range()));
    }
    if !map::has_lines(report.status.datacenters.len()) {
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

/// Says that the callers in a datacenter lack a service. That is no fault of their datacenter.
fn missed_services(summary: &Summary, dc: &str) -> Option<String> {
    let mut down = summary.problems.iter().filter(|finding| finding.code == Finding::SERVICE_DOWN);
    let has_callers = down.any(|finding| finding.callers.iter().any(|name| name == dc));
    has_callers.then(|| "callers affected".to_owned())
}

/// Describes what fails inside a datacenter, in a few words each.
fn failures(report: &StatusReport, dc: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let raft_failures = report.raft_failures(dc);
    match raft_failures.iter().filter(|server| server.disk_full).count() {
        0 => lines.extend(raft_failures.first().map(|_| "storage fails".to_owned())),
        full => lines.push(count(full, "full disk")),
    }
    let unavailable = report.lookups.iter().filter(|lookup| {
        lookup.places.iter().any(|place| place.datacenter == dc && place.usable == 0)
    });
    let unavailable: BTreeSet<&str> = unavailable.map(|lookup| &*lookup.service).collect();
    if !unavailable.is_empty() {
        lines.push(format!("{} down", subject(&unavailable)));
    }
    if let Some(rate) =
        report.errors.rates.iter().find(|it| it.datacenter.as_str() == dc && it.is_high())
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
