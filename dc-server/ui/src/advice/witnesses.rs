//! Since when a datacenter has a problem, and who reports it.

use answers::status::{DatacenterStatus, Health};
use maud::{Markup, html};

use crate::{
    document::duration, situation::Situation, timeline::format_time, wording::name_or_count,
};

/// Says what the servers observe, which datacenters agree, and which contradict.
pub(super) fn describe(situation: &Situation<'_>, dc: &DatacenterStatus) -> Markup {
    let status = situation.status;
    let (up, all) = dc.servers_up();
    let (agreeing, others): (Vec<_>, Vec<_>) = status
        .reports_of_others(&dc.name)
        .partition(|(_, cell)| cell.health == *dc.effective_health());
    let agreeing = agreeing.iter().map(|(from, _)| *from).chain([&*status.datacenter]);
    let is_one_way =
        dc.health == Health::OneWay || others.iter().any(|(_, cell)| cell.health == Health::OneWay);
    html! {
        p {
            (name_or_count(agreeing, "datacenter")) " marked " (dc.name) " as " (dc.effective_health().as_str())
            @if let Some((time, moment)) = situation.since(dc) {
                " " b { (duration(time)) } " ago" @if let Some(moment) = moment { " (" (format_time(moment)) " UTC)" }
            }
            ". Servers that respond: " (up) " of " (all) "."
            @for (from, cell) in others { " " (from) " sees " (dc.name) " as " (cell.health.as_str()) "." }
            @if is_one_way { " One-way means that packets from " (dc.name) " arrive, but connections to " (dc.name) " fail." }
        }
    }
}

/// Returns the reason that the servers give, with the servers that monitor the failed ones.
pub(super) fn evidence(situation: &Situation<'_>, dc: &DatacenterStatus) -> Markup {
    let observers = dc.failed_servers().flat_map(|server| &server.watched_by);
    let observers = observers.map(|it| &*it.server).chain([&*situation.status.server]);
    html! { p.note { b { (dc.name) } ", according to " (name_or_count(observers, "server")) ": " (dc.evidence) } }
}
