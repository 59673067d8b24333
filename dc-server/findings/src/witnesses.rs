//! Who reports the problem of a datacenter.

use answers::status::{DatacenterStatus, FederationStatus, Health};

use crate::wording::name_or_count;

/// Says what the servers observe, which datacenters agree, and which contradict.
pub(crate) fn describe(status: &FederationStatus, dc: &DatacenterStatus) -> String {
    let name = &dc.name;
    let health = dc.effective_health();
    let (up, all) = dc.servers_up();
    let (agreeing, others): (Vec<_>, Vec<_>) =
        status.reports_of_others(name).partition(|(_, cell)| cell.health == *health);
    let agreeing = agreeing.iter().map(|(from, _)| *from).chain([&*status.datacenter]);

    let observers = name_or_count(agreeing, "datacenter");
    let mut text =
        format!("{observers} marked {name} as {health}. Servers that respond: {up} of {all}.");
    for (from, cell) in &others {
        text.push_str(&format!(" {from} sees {name} as {}.", cell.health));
    }
    if dc.health == Health::OneWay || others.iter().any(|(_, cell)| cell.health == Health::OneWay) {
        text.push_str(&format!(
            " One-way means that packets from {name} arrive, but connections to {name} fail."
        ));
    }
    text
}

/// Returns the reason that the servers give, with the servers that monitor the failed ones.
pub(crate) fn evidence(status: &FederationStatus, dc: &DatacenterStatus) -> String {
    let observers = dc.failed_servers().flat_map(|server| &server.watched_by);
    let observers = observers.map(|it| &*it.server).chain([&*status.server]);
    format!("{}, according to {}: {}", dc.name, name_or_count(observers, "server"), dc.evidence)
}
