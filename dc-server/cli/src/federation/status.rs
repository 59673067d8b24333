//! `federation status`: health, servers, circuit breakers and reachability as tables.

use serde_json::Value;

use super::{drain, left_behind};
use crate::{
    CliCommand, FORMAT, Invocation,
    response::{ReadResponse, list, text},
    table::{self, Column, columns},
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

/// Placeholder for an unknown value.
const EMPTY_CELL: &str = "-";

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let status: Value =
        client.get("/v1/federation/status", &[]).read_json("Error retrieving the status")?;
    if call.wants_json()? {
        return call.print_json(&status);
    }
    let seen_by =
        format!("As seen by {} in {}", text(&status, "Server"), text(&status, "Datacenter"));
    call.print(format!("{seen_by}:\n\n{}", datacenters(&status)))?;
    if call.args.is_set("servers") {
        call.print(format!("\n{}", servers(&status)))?;
    }
    call.print(format!("\n{}", matrix(&status)))?;
    for dc in list(&status, "Datacenters").iter().filter(|dc| dc.get("Sites").is_some()) {
        call.print(format!("\n{}", sites(dc)))?;
    }
    if !status["Primary"].is_null() {
        call.print(format!("\n{}", primary(&status)))?;
    }
    if let Some(dc) = promoted_primary(&status) {
        let left = left_behind(&mut client, dc);
        if let Some(text) = left.unwrap_or_else(|error| Some(error.to_string())) {
            call.print(text)?;
        }
    }
    if !list(&status, "InDrain").is_empty() {
        call.print(format!("\n{}", drain::describe_active(&drain::drains(&mut client)?)))?;
    }
    let removed: Vec<&str> = list(&status, "Removed").iter().map(|it| text(it, "Name")).collect();
    if !removed.is_empty() {
        call.print(format!("\nRemoved from the federation: {}", removed.join(", ")))?;
    }
    let refused = list(&status, "Refused");
    if !refused.is_empty() {
        call.print(format!("\nRefused:\n\n{}", refused_servers(refused)))?;
    }
    Ok(())
}

fn datacenters(status: &Value) -> String {
    table::format(
        list(status, "Datacenters"),
        &[
            ("Datacenter", &field("Name")),
            ("Health", &field("Health")),
            ("For", &|dc| known(&dc["HeldSeconds"], duration)),
            ("RTT", &|dc| known(&dc["RTTMillis"], millis)),
            ("Leader", &|dc| dc["Leader"].as_str().unwrap_or(EMPTY_CELL).to_owned()),
            ("Up", &|dc| servers_up(list(dc, "Servers"))),
            ("Mirror", &|dc| known(&dc["MirrorAgeSeconds"], duration)),
            ("Breaker", &|dc| open_breakers(&dc["Requests"])),
            ("Requests", &|dc| requests_in_flight(&dc["Requests"])),
            ("Evidence", &field("Evidence")),
        ],
    )
}

/// Describes the voters of a datacenter by their sites.
fn sites(dc: &Value) -> String {
    let yes_no = |value: &Value| if *value == true { "yes" } else { "no" }.to_owned();
    let table = table::format(
        list(dc, "Sites"),
        &[
            ("Site", &|site| site["Name"].as_str().unwrap_or(EMPTY_CELL).to_owned()),
            ("Voters up", &|site| format!("{}/{}", site["Available"], site["Voters"])),
            ("Leader", &|site| yes_no(&site["Leader"])),
            ("Can be lost", &|site| yes_no(&site["CanBeLost"])),
        ],
    );
    let problem = dc["SiteProblem"].as_str().map(|problem| format!("\nWarning: {problem}"));
    format!("Sites of {}:\n\n{table}{}", text(dc, "Name"), problem.unwrap_or_default())
}

fn servers_up(servers: &[Value]) -> String {
    let present = servers.iter().filter(|it| !matches!(text(it, "Status"), "left" | "leaving"));
    let up = servers.iter().filter(|server| text(server, "Path") == "up");
    format!("{}/{}", up.count(), present.count())
}

/// Describes the primary datacenter, and what it got from the one that answered.
fn primary(status: &Value) -> String {
    let primary = &status["Primary"];
    let (dc, home) = (text(primary, "Datacenter"), text(status, "Datacenter"));
    let epoch = match primary["Epoch"].as_u64() {
        Some(epoch) if epoch > 0 => format!("promotion {epoch}"),
        _ => "never promoted".to_owned(),
    };
    let restored: Vec<&str> =
        list(primary, "Restored").iter().filter_map(|name| name.as_str()).collect();
    let restored = match restored.is_empty() {
        true => String::new(),
        false => format!("\nChanges that only {home} had, restored there: {}", restored.join(", ")),
    };
    format!("Primary datacenter: {dc} ({epoch}){restored}")
}

/// Returns the primary datacenter if it was promoted, and can be asked.
fn promoted_primary(status: &Value) -> Option<&str> {
    let dc = text(&status["Primary"], "Datacenter");
    let is_gone = list(status, "Datacenters")
        .iter()
        .any(|it| text(it, "Name") == dc && matches!(text(it, "Health"), "lost" | "left"));
    (status["Primary"]["Epoch"].as_u64() > Some(0) && !is_gone).then_some(dc)
}

/// Lists the kinds of routes to a datacenter whose circuit breakers are open.
fn open_breakers(requests: &Value) -> String {
    if requests.is_null() {
        return EMPTY_CELL.to_owned();
    }
    let open = ["Direct", "Detours", "Relays"].into_iter();
    let open: Vec<_> =
        open.filter(|route| requests[route]["Breaker"] == "open").map(str::to_lowercase).collect();
    if open.is_empty() { "closed".to_owned() } else { format!("open ({})", open.join(", ")) }
}

/// Counts the requests in flight over all routes.
fn requests_in_flight(requests: &Value) -> String {
    if requests.is_null() {
        return EMPTY_CELL.to_owned();
    }
    let count = |route: &str| requests[route]["UnderWay"].as_u64().unwrap_or(0);
    ["Direct", "Detours", "Relays"].into_iter().map(count).sum::<u64>().to_string()
}

fn servers(status: &Value) -> String {
    let datacenters = list(status, "Datacenters").iter();
    let servers = datacenters.flat_map(|dc| list(dc, "Servers").iter().map(move |it| (dc, it)));
    table::format(
        servers,
        &[
            ("Server", &|(dc, it)| format!("{}.{}", text(it, "Name"), text(dc, "Name"))),
            ("Address", &|(_, it)| text(it, "Address").to_owned()),
            ("Status", &|(_, it)| text(it, "Status").to_owned()),
            ("Path", &|(_, it)| text(it, "Path").to_owned()),
            ("RTT", &|(_, it)| known(&it["RTTMillis"], millis)),
            ("Loss", &|(_, it)| known(&it["LossPercent"], |loss| format!("{loss:.1}%"))),
            ("Leader", &|(_, it)| if it["Leader"] == true { "yes" } else { "no" }.to_owned()),
            ("Term", &|(_, it)| known(&it["Term"], |term| term.to_string())),
            ("Applied", &|(_, it)| known(&it["Applied"], |index| index.to_string())),
            ("Watched by", &|(_, it)| {
                let watchers = list(it, "WatchedBy").iter().map(|watcher| text(watcher, "Server"));
                watchers.collect::<Vec<_>>().join(", ")
            }),
        ],
    )
}

fn refused_servers(refused: &[Value]) -> String {
    let columns: &[Column<'_, _>] =
        &[("Server", &field("Name")), ("Address", &field("Address")), ("Reason", &field("Reason"))];
    table::format(refused, columns)
}

/// Formats the reachability matrix: one row per reporting datacenter, one column per known
/// datacenter.
fn matrix(status: &Value) -> String {
    let names: Vec<&str> = list(status, "Datacenters").iter().map(|dc| text(dc, "Name")).collect();
    let heading = std::iter::once("From \\ To").chain(names.iter().copied());
    let mut rows = vec![heading.map(str::to_owned).collect::<Vec<_>>()];
    for from in &names {
        let reported = list(status, "Matrix").iter().find(|row| text(row, "From") == *from);
        let cell = |to: &&str| match reported {
            _ if *to == *from => EMPTY_CELL.to_owned(),
            None => "?".to_owned(),
            Some(reported) => cell(reported, to),
        };
        rows.push(std::iter::once((*from).to_owned()).chain(names.iter().map(cell)).collect());
    }
    columns(&rows)
}

fn cell(row: &Value, to: &str) -> String {
    let entry = list(row, "To").iter().find(|cell| text(cell, "Datacenter") == to);
    let Some(entry) = entry else { return "?".to_owned() };
    let health = text(entry, "Health");
    let label = match entry["RTTMillis"].as_f64() {
        Some(rtt) if !matches!(health, "lost" | "left") => format!("{health} {rtt:.1}ms"),
        _ => health.to_owned(),
    };
    if row["Current"] == false { format!("({label})") } else { label }
}

/// Returns the content of a text column.
fn field<'a>(name: &'static str) -> impl Fn(&&'a Value) -> String {
    move |item| text(item, name).to_owned()
}

/// Formats a number that may be unknown.
fn known(number: &Value, format: fn(f64) -> String) -> String {
    number.as_f64().map_or(EMPTY_CELL.to_owned(), format)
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
        .assert_eq(&refused_servers(refused.as_array().unwrap()));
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
