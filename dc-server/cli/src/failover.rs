//! `failover`: shows the effect of a datacenter loss on service lookups, and lets lookups return.

mod error_rates;

use std::io::Write;

use host::log::escape::escape;
use serde_json::{Value, json};
use topology::letter_case::is_same_name;

use super::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    response::{ReadResponse, list, text},
    table::{columns, row},
    usage_error,
};
use crate::api_client::ApiClient;

pub(super) const EXPLAIN: CliCommand = CliCommand {
    name: "failover explain",
    about: "Show where lookups would go without a datacenter",
    help: "Shows for each service which instances callers in each datacenter get now, and which\n\
           they would get if a datacenter were lost. Uses the same rules as real lookups:\n\
           service resolvers, the failover policy of the servers, and current health. Changes\n\
           nothing.\n\n    \
           $ % failover explain -lose=dc2\n    \
           $ % failover explain -lose=dc2 -service=web\n\n\
           Check each datacenter in turn, for example in a pipeline:\n\n    \
           $ % failover explain -lose='*' -format=json\n\n\
           Exits with 2 if a service would be unavailable, and with 3 if the forecast lacks a\n\
           datacenter or a service. An instance is overloaded if it would receive more than twice\n\
           (-overload) the current load of the busiest instance of its service, assuming equal\n\
           traffic from all datacenters.",
    flags: flags! {
        "lose=names" =>
            "Datacenters to simulate as lost, separated by commas; * checks each one in turn. By default, shows current lookups.",
        "service=name" => "Show only this service.",
        "overload=times" =>
            "Multiple of the current load above which an instance is overloaded. The default is 2.",
        FORMAT,
    },
    ..CliCommand::for_agent(explain)
};

pub(super) const RETURN: CliCommand = CliCommand {
    name: "failover return",
    about: "Let the lookups of a service move back",
    usage: "[options] [SERVICE]",
    arguments: ArgumentCount::One,
    help: "Lets the lookups of a service move back to the local datacenter if its failover policy\n\
           waits for an operator (Return = \"manual\"). They move back in steps once enough\n\
           instances are healthy. If the service was made smaller, its present size counts.\n\
           Lookups that have moved because of errors move back at once, and stay for an hour.\n\
           To end a drain, use \"federation return\" instead.\n\n    \
           $ % failover return web\n    \
           $ % failover return -all",
    flags: flags! { "all" => "Apply to all datacenters. Without a service, let all services return." },
    ..CliCommand::for_agent(permit_return)
};

fn permit_return(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let service = match (call.args.positional.first(), call.args.is_set("all")) {
        (Some(service), false) => service,
        (service, true) => return permit_everywhere(call, service.cloned()),
        (None, false) => {
            return Err(anyhow::anyhow!(usage_error(
                "Either a service or -all must be specified."
            )));
        }
    };
    let path = format!("/v1/federation/failover/return/{service}");
    let is_away = call.client()?.put(&path, &[], "").read_success("Error returning the lookups")?;
    call.print(if is_away {
        format!("Lookups of {service} may move back; \"failover status\" shows their progress")
    } else {
        format!("No lookups of {service} have failed over in this datacenter: check the name, or use -all")
    })
}

fn permit_everywhere(call: &mut Invocation<'_>, service: Option<String>) -> anyhow::Result<()> {
    let end = service.map(|service| format!("/{service}")).unwrap_or_default();
    let mut client = call.client()?;
    let all = client.get("/v1/catalog/datacenters", &[]);
    let all: Vec<String> = all.read_json("Error retrieving the datacenters")?;
    for dc in all {
        let answer =
            client.put(&format!("/v1/federation/failover/return{end}"), &[("dc", &dc)], "");
        match answer.read_success(format!("Error returning the lookups of {dc}")) {
            Ok(true) => call.print(format!("{dc}: lookups may move back"))?,
            Ok(false) => call.print(format!("{dc}: no lookups have failed over"))?,
            Err(error) => {
                writeln!(call.io.err, "{error:#}")?;
                call.exit_code = 1;
            }
        }
    }
    Ok(())
}

pub(super) const STATUS: CliCommand = CliCommand {
    name: "failover status",
    about: "List the services that have moved",
    help: "Lists for all datacenters the services whose lookups have moved, wait for their\n\
           return or find no instance, with the shares and the reason. Also lists the paths\n\
           that fail, and the highest error rates that proxies report.\n\n    \
           $ % failover status\n    \
           $ % failover status -errors -service=web",
    flags: flags! {
        "service=name" => "Show only this service.",
        "errors" => "Show all reported requests, errors and latencies, and nothing else.",
        FORMAT,
    },
    ..CliCommand::for_agent(status)
};

/// The reasons of lookups that have moved, for servers that name no ceilings.
const MOVED: [(&str, &str); 5] = [
    ("unreachable", "a datacenter or its mesh gateways cannot be reached"),
    ("too-few-healthy", "too few healthy instances"),
    ("waiting", "not moved back yet"),
    ("drained", "a datacenter is drained"),
    ("checks-ignored", "health checks are ignored (failover.max_failing)"),
];

fn status(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    if call.args.is_set("errors") {
        return error_rates::print_all(call, &mut client);
    }
    // Servers without a leader answer lookups, too.
    let report = fetch_report(call, &mut client, &[("stale", "")])?;
    let mut rows = vec![row(["Service", "Callers", "Answered by", "Moved", "Reason"])];
    let mut moved = Vec::new();
    for service in list(&report, "Services") {
        let name = text(service, "Service");
        if list(service, "Callers").is_empty() && list(service, "Lookups").is_empty() {
            let reason = "unavailable: only runs in lost datacenters";
            rows.push(row([name, EMPTY_CELL, EMPTY_CELL, EMPTY_CELL, reason]));
        }
        for caller in list(service, "Callers").iter().chain(list(service, "Lookups")) {
            let reasons = reasons(caller).join("; ");
            if !reasons.is_empty() {
                let (dc, now) = (text(caller, "Datacenter"), format_shares(name, caller, "Now"));
                let size = caller["Moved"]
                    .as_u64()
                    .filter(|it| *it > 0)
                    .map_or(EMPTY_CELL.to_owned(), |it| format!("{it} %"));
                rows.push(row([&lookup_name(name, caller), dc, &now, &size, &reasons]));
                let mut entry = caller.clone();
                entry["Service"] = name.into();
                moved.push(entry);
            }
        }
    }
    match (call.wants_json()?, rows.len() == 1) {
        (true, _) => call.print_json(&json!(moved))?,
        (false, true) => call.print("No service has moved")?,
        (false, false) => call.print(columns(&rows))?,
    }
    for dc in list(&report, "Lost").iter().filter_map(Value::as_str) {
        writeln!(call.io.err, "{dc} is lost, so its callers are not listed")?;
    }
    print_gaps(call, &client, &report)?;
    if call.wants_json()? {
        return Ok(());
    }
    print_failed_paths(call, &report)?;
    error_rates::print_highest(call, &mut client)
}

fn print_failed_paths(call: &mut Invocation<'_>, report: &Value) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    for caller in list(report, "Services").iter().flat_map(|service| list(service, "Callers")) {
        for path in list(caller, "FailedPaths") {
            let error = escape(text(path, "Error"));
            rows.push(row([
                text(path, "Service"),
                text(caller, "Datacenter"),
                text(path, "Datacenter"),
                &error,
            ]));
        }
    }
    rows.sort();
    rows.dedup();
    if rows.is_empty() {
        return Ok(());
    }
    rows.insert(0, row(["Service", "Callers", "Cannot reach", "Error"]));
    call.print(format!("\nFailed paths:\n{}", columns(&rows)))
}

/// Returns why a lookup has moved or has no instances; nothing if it is answered as usual.
fn reasons(caller: &Value) -> Vec<&str> {
    let mut reasons = Vec::from_iter(list(caller, "Ceilings").iter().map(|it| text(it, "Text")));
    if reasons.is_empty() {
        reasons.extend(MOVED.iter().find(|(key, _)| *key == text(caller, "Reason")).map(|it| it.1));
    }
    if list(caller, "Now").is_empty() {
        reasons.insert(
            0,
            if reasons.is_empty() { "unavailable: no healthy instance" } else { "unavailable" },
        );
    }
    reasons.extend(caller["PendingReturn"]["Text"].as_str());
    reasons
}

/// Says which lookups a report does not cover.
fn print_gaps(call: &mut Invocation<'_>, client: &ApiClient, report: &Value) -> anyhow::Result<()> {
    for unknown in list(report, "Unknown") {
        let (dc, reason) = (text(unknown, "Datacenter"), text(unknown, "Reason"));
        writeln!(call.io.err, "{dc} did not respond, so its callers are not listed: {reason}")?;
    }
    for dc in list(report, "NoMajority").iter().filter_map(Value::as_str) {
        writeln!(
            call.io.err,
            "The servers of {dc} have no majority then: its writes and locks stop"
        )?;
    }
    if client.is_filtered() {
        writeln!(call.io.err, "Some services are not shown, because the token does not permit it")?;
    }
    Ok(())
}

/// Returns a name such as `db (tag primary)`.
pub(crate) fn lookup_name(service: &str, lookup: &Value) -> String {
    match text(lookup, "Lookup") {
        "" => service.to_owned(),
        selection => format!("{service} ({selection})"),
    }
}

/// Placeholder for an empty cell.
const EMPTY_CELL: &str = "-";

/// Exit code if a service would be unavailable.
const NO_TARGET: u8 = 2;

/// Exit code of a forecast that lacks services or datacenters, as for `federation ready`.
const INCOMPLETE: u8 = 3;

fn explain(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let losses: Vec<String> = match call.args.value("lose") {
        Some("*") => client
            .get("/v1/catalog/datacenters", &[])
            .read_json("Error retrieving the datacenters")?,
        lost => vec![lost.unwrap_or_default().to_owned()],
    };
    let reports: Vec<Value> = losses
        .iter()
        .map(|lost| {
            let lose = (!lost.is_empty()).then_some(("lose", &**lost));
            fetch_report(call, &mut client, lose.as_slice())
        })
        .collect::<Result<_, _>>()?;
    if call.wants_json()? {
        let each = call.args.value("lose") == Some("*");
        let single = reports.first().filter(|_| !each).cloned();
        call.print_json(&single.unwrap_or_else(|| json!(reports)))?;
    } else {
        for (number, report) in reports.iter().enumerate() {
            let separator = if number == 0 { "" } else { "\n" };
            let is_forecast = !losses[number].is_empty();
            call.print(format!("{separator}{}", format_report(report, is_forecast)))?;
        }
    }
    print_gaps(call, &client, reports.first().unwrap_or(&Value::Null))?;
    if reports.iter().any(|report| !list(report, "Nowhere").is_empty()) {
        call.exit_code = NO_TARGET;
    } else if call.args.value("lose").is_some()
        && (client.is_filtered() || reports.iter().any(|it| !list(it, "Unknown").is_empty()))
    {
        call.exit_code = INCOMPLETE;
    }
    Ok(())
}

fn fetch_report(
    call: &Invocation<'_>,
    client: &mut ApiClient,
    parameters: &[(&str, &str)],
) -> anyhow::Result<Value> {
    let mut query = parameters.to_vec();
    query.extend(call.args.parameters(&["service", "overload"]));
    client.get("/v1/federation/failover", &query).read_json("Error explaining the failover")
}

/// `is_forecast`: the report is about the loss of further datacenters than those that are lost now.
fn format_report(report: &Value, is_forecast: bool) -> String {
    let lost: Vec<&str> = list(report, "Lost").iter().filter_map(Value::as_str).collect();
    let title = match &*lost {
        [] => "Current state:".to_owned(),
        lost if is_forecast => format!("Without {}:", lost.join(", ")),
        lost => format!("Current state, without the lost datacenters ({}):", lost.join(", ")),
    };
    let mut rows = vec![row(["Service", "Callers", "Now", "Then", "Outcome"])];
    for service in list(report, "Services") {
        rows.extend(service_rows(service));
    }
    let mut text = match rows.len() {
        1 => format!("{title}\n\nNo services to report."),
        _ => format!("{title}\n\n{}", columns(&rows)),
    };
    for (field, label) in [("Nowhere", "Unavailable"), ("Overloaded", "Overloaded")] {
        let names: Vec<&str> = list(report, field).iter().filter_map(Value::as_str).collect();
        if !names.is_empty() {
            text.push_str(&format!("\n\n{label}: {}", escape(&names.join(", "))));
        }
    }
    text
}

fn service_rows(service: &Value) -> Vec<Vec<String>> {
    let name = text(service, "Service");
    let callers = list(service, "Callers");
    if callers.is_empty() {
        return vec![row([
            name,
            EMPTY_CELL,
            EMPTY_CELL,
            EMPTY_CELL,
            "unavailable: no instances in other datacenters",
        ])];
    }
    let overloaded = text(service, "Outcome") == "overloaded";
    let load = service["Load"].as_f64().filter(|_| overloaded);
    let load = load.map_or(String::new(), |load| format!(", overloaded ({load:.1} times)"));
    let rows = callers.iter().chain(list(service, "Lookups")).map(|caller| {
        let outcome = text(caller, "Outcome");
        let load = if matches!(outcome, "own" | "elsewhere") { &*load } else { "" };
        let failed = list(caller, "FailedPaths").iter();
        let failed =
            Vec::from_iter(failed.map(|it| format!(", cannot reach {}", text(it, "Datacenter"))))
                .concat();
        row([
            &lookup_name(name, caller),
            text(caller, "Datacenter"),
            &format_shares(name, caller, "Now"),
            &format_shares(name, caller, "Then"),
            &format!("{outcome}{load}{failed}"),
        ])
    });
    rows.collect()
}

/// Formats the answering datacenters, for example `dc1 (3 instances, 90 %), dc2 (1 instance, 10 %)`.
fn format_shares(service: &str, caller: &Value, field: &str) -> String {
    let shares = list(caller, field).iter().map(|share| {
        let count = &share["Instances"];
        let instances = if *count == 1 { "instance" } else { "instances" };
        let proxies = if *count == 1 { "proxy" } else { "proxies" };
        let unit = match text(share, "Service") {
            _ if caller["Proxies"] != true => instances.to_owned(),
            own if is_same_name(own, service) => proxies.to_owned(),
            other => format!("{proxies} of {other}"),
        };
        let percent = share["Share"].as_u64().filter(|percent| *percent < 100);
        let percent = percent.map(|percent| format!(", {percent} %")).unwrap_or_default();
        format!("{} ({count} {unit}{percent})", text(share, "Datacenter"))
    });
    let shares: Vec<String> = shares.collect();
    if shares.is_empty() { EMPTY_CELL.to_owned() } else { shares.join(", ") }
}
