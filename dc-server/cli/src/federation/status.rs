//! `federation status`: health, servers, circuit breakers and reachability as tables.

use std::io::Write;

use answers::status::{
    DatacenterStatus, FederationStatus, Health, MatrixRow, PrimaryDatacenter, RefusedServer, Route,
    Routes,
};
use findings::{Topic, overview::disputed_primary};
use serde_json::json;

use super::{drain, left_behind};
use crate::{
    CliCommand, FORMAT, Invocation,
    document::Document,
    response::ReadResponse,
    status::print_findings,
    table::{self, EMPTY_CELL, columns, known},
};

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "federation status",
    about: "Show the health of each datacenter",
    help: "Shows each remote datacenter's health and the reason, drains, open circuit breakers,\n\
           and the reachability matrix. Values in brackets are the last ones reported by\n\
           datacenters that are currently unreachable. Also lists servers that were rejected\n\
           because another cluster uses the name of their datacenter.\n\n    \
           $ % federation status\n    \
           $ % federation status -servers\n\n\
           Show the view of another datacenter:\n\n    \
           $ % federation status -datacenter=dc2",
    flags: flags! {
        "servers" => "Also show each server and the servers that monitor it.",
        FORMAT,
    },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let (status, mut json): (FederationStatus, _) =
        client.get("/v1/federation/status", &[]).read_with_json("Error retrieving the status")?;
    // The status is printed even if the drains cannot be read, as during the loss of a datacenter.
    let drains = (!status.in_drain.is_empty()).then(|| drain::drains(&mut client));

    if call.wants_json()? {
        match promoted_primary(&status).map(|dc| left_behind(&mut client, dc)) {
            Some(Ok(findings)) => json["LeftBehind"] = json!(findings),
            Some(Err(error)) => writeln!(call.io.err, "{error}")?,
            None => {}
        }
        match drains {
            Some(Ok((_, drains))) => json["Drains"] = drains,
            Some(Err(error)) => writeln!(call.io.err, "{error}")?,
            None => {}
        }
        return call.print_json(&json);
    }

    let seen_by = format!("As seen by {} in {}", status.server, status.datacenter);
    call.show(Document::from(seen_by) + ":\n\n" + datacenters(&status))?;
    if call.args.is_set("servers") {
        call.show(Document::from("\n") + servers(&status))?;
    }
    call.show(Document::from("\n") + matrix(&status))?;
    for sites in status.datacenters.iter().filter_map(sites) {
        call.show(Document::from("\n") + sites)?;
    }
    if let Some(primary) = &status.primary {
        call.print(format!("\n{}", describe_primary(primary, &status.datacenter)))?;
    }
    if let Some(text) = disputed_primary(&status) {
        call.print(text)?;
    }
    if let Some((drains, _)) = drains.transpose()? {
        call.print(format!("\n{}", drain::describe_active(&drains)))?;
    }
    let removed: Vec<&str> = status.removed.iter().map(|dc| &*dc.name).collect();
    if !removed.is_empty() {
        call.print(format!("\nRemoved from the federation: {}", removed.join(", ")))?;
    }
    if !status.refused.is_empty() {
        call.show(Document::from("\nRefused:\n\n") + refused_servers(&status.refused))?;
    }
    print_findings(call, &mut client, |finding| finding.topic == Topic::Federation)
}

fn datacenters(status: &FederationStatus) -> Document {
    table::format(
        &status.datacenters,
        &[
            ("Datacenter", &|dc| dc.name.clone()),
            ("Health", &|dc| dc.effective_health().to_string()),
            ("For", &|dc| known(dc.held_seconds, duration)),
            ("RTT", &|dc| known(dc.rtt, millis)),
            ("Leader", &|dc| known(dc.leader.as_ref(), String::clone)),
            ("Up", &|dc| servers_up(dc)),
            ("Mirror", &|dc| known(dc.mirror_age_seconds, duration)),
            ("Breaker", &|dc| known(dc.requests.as_ref(), open_breakers)),
            ("Requests", &|dc| known(dc.requests.as_ref(), requests_in_flight)),
            ("Evidence", &|dc| dc.evidence.clone()),
        ],
    )
}

/// Describes the voters of a datacenter by their sites; `None` if they have no sites.
fn sites(dc: &DatacenterStatus) -> Option<Document> {
    let table = table::format(
        dc.sites.as_ref()?,
        &[
            ("Site", &|site| known(site.name.as_ref(), String::clone)),
            ("Voters up", &|site| format!("{}/{}", site.available, site.voters)),
            ("Leader", &|site| yes_no(site.leader)),
            ("Can be lost", &|site| yes_no(site.can_be_lost)),
        ],
    );
    Some(Document::from(format!("Sites of {}:\n\n", dc.name)) + table)
}

fn servers_up(dc: &DatacenterStatus) -> String {
    let (up, all) = dc.servers_up();
    format!("{up}/{all}")
}

/// Describes the primary datacenter, and what it got from `home`, the datacenter that answered.
fn describe_primary(primary: &PrimaryDatacenter, home: &str) -> String {
    let epoch = match primary.epoch {
        0 => "never promoted".to_owned(),
        epoch => format!("promotion {epoch}"),
    };
    let mut text = format!("Primary datacenter: {} ({epoch})", primary.datacenter);
    if !primary.restored.is_empty() {
        let restored = primary.restored.join(", ");
        text.push_str(&format!("\nChanges that only {home} had, restored there: {restored}"));
    }
    text
}

/// Returns the primary datacenter if it was promoted, and can be asked.
fn promoted_primary(status: &FederationStatus) -> Option<&str> {
    let primary = status.primary.as_ref()?;
    let is_gone =
        matches!(status.health(&primary.datacenter).known(), Some(Health::Lost | Health::Left));
    (primary.epoch > 0 && !is_gone).then_some(&primary.datacenter)
}

fn named_routes(routes: &Routes) -> [(&'static str, &Route); 3] {
    [("direct", &routes.direct), ("detours", &routes.detours), ("relays", &routes.relays)]
}

/// Lists the kinds of routes to a datacenter whose circuit breakers are open.
fn open_breakers(routes: &Routes) -> String {
    let open = named_routes(routes).into_iter().filter(|(_, route)| route.breaker == "open");
    let open: Vec<&str> = open.map(|(name, _)| name).collect();
    if open.is_empty() { "closed".to_owned() } else { format!("open ({})", open.join(", ")) }
}

/// Counts the requests in flight over all routes.
fn requests_in_flight(routes: &Routes) -> String {
    named_routes(routes).iter().map(|(_, route)| route.under_way).sum::<usize>().to_string()
}

fn servers(status: &FederationStatus) -> Document {
    let datacenters = status.datacenters.iter();
    table::format(
        datacenters.flat_map(|dc| dc.servers.iter().map(move |server| (dc, server))),
        &[
            ("Server", &|(dc, it)| format!("{}.{}", it.name, dc.name)),
            ("Address", &|(_, it)| it.address.clone()),
            ("Status", &|(_, it)| it.status.clone()),
            ("Path", &|(_, it)| it.path.clone()),
            ("RTT", &|(_, it)| known(it.rtt, millis)),
            ("Loss", &|(_, it)| known(it.loss_percent, |loss| format!("{loss:.1}%"))),
            ("Leader", &|(_, it)| yes_no(it.leader)),
            ("Term", &|(_, it)| known(it.term, |term| term.to_string())),
            ("Applied", &|(_, it)| known(it.applied, |index| index.to_string())),
            ("Watched by", &|(_, it)| {
                Vec::from_iter(it.watched_by.iter().map(|observer| &*observer.server)).join(", ")
            }),
        ],
    )
}

fn refused_servers(refused: &[RefusedServer]) -> Document {
    table::format(
        refused,
        &[
            ("Server", &|server| server.name.clone()),
            ("Address", &|server| server.address.clone()),
            ("Reason", &|server| server.reason.clone()),
        ],
    )
}

/// Formats the reachability matrix: one row per reporting datacenter, one column per known
/// datacenter.
fn matrix(status: &FederationStatus) -> Document {
    let names: Vec<&str> = status.datacenters.iter().map(|dc| &*dc.name).collect();
    let heading = std::iter::once("From \\ To").chain(names.iter().copied());
    let mut rows = vec![heading.map(str::to_owned).collect::<Vec<_>>()];
    for from in &names {
        let reported = status.matrix.iter().find(|row| row.from == *from);
        let cell = |to: &&str| match reported {
            _ if *to == *from => EMPTY_CELL.to_owned(),
            None => "?".to_owned(),
            Some(reported) => cell(reported, to),
        };
        rows.push(std::iter::once((*from).to_owned()).chain(names.iter().map(cell)).collect());
    }
    columns(&rows)
}

fn cell(row: &MatrixRow, to: &str) -> String {
    let Some(entry) = row.cell(to) else { return "?".to_owned() };
    let health = &entry.health;
    let label = match entry.rtt {
        Some(rtt) if !matches!(health.known(), Some(Health::Lost | Health::Left)) => {
            format!("{health} {rtt:.1}ms")
        }
        _ => health.to_string(),
    };
    if row.current { label } else { format!("({label})") }
}

fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

fn millis(millis: f64) -> String {
    format!("{millis:.1}ms")
}

/// Formats seconds with at most two units.
fn duration(seconds: f64) -> String {
    // Durations are far below the range of `u64`.
    let whole = seconds as u64;
    match whole {
        0..=59 => format!("{seconds:.1}s"),
        60..=3599 => format!("{}m{}s", whole / 60, whole % 60),
        3600..=86_399 => format!("{}h{}m", whole / 3600, whole % 3600 / 60),
        _ => format!("{}d{}h", whole / 86_400, whole % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn refused_servers_are_listed_with_the_reason() {
        let reason = "dc2 belongs to cluster A, but b9 is in cluster B";
        let refused = json!([
            { "Name": "b9.dc2", "Address": "10.0.1.9:8302", "Cluster": "B", "Reason": reason, "TimeMs": 8 },
            { "Name": "b10.dc2", "Address": "10.0.1.10:8302", "Cluster": "B", "Reason": "so", "TimeMs": 9 },
        ]);
        expect![[r#"
            Server   Address         Reason
            b9.dc2   10.0.1.9:8302   dc2 belongs to cluster A, but b9 is in cluster B
            b10.dc2  10.0.1.10:8302  so"#]]
        .assert_eq(
            &refused_servers(&serde_json::from_value::<Vec<_>>(refused).unwrap()).to_string(),
        );
    }

    #[test]
    fn durations_have_at_most_two_units() {
        for (seconds, label) in
            [(0.0, "0.0s"), (59.94, "59.9s"), (61.0, "1m1s"), (7260.0, "2h1m"), (90_000.0, "1d1h")]
        {
            assert_eq!(duration(seconds), label);
        }
    }
}
