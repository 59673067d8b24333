//! `failover`: shows the effect of a datacenter loss on service lookups, and lets lookups return.

mod error_rates;
pub(super) mod status;

use std::{collections::BTreeSet, io::Write};

use answers::forecast::{
    AnsweringInstances, Answers, CallerReport, FailoverReport, LookupOutcome, ServiceReport,
    UnreachableDatacenter, lookup_name,
};
use api::config_entry::{SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER};
use hyper::StatusCode;
use serde_json::Value;
use topology::{Datacenter, letter_case::is_same_name};

use super::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    document::Document,
    response::ReadResponse,
    table::{EMPTY_CELL, columns, row},
    terminal::Style,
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
           instances are healthy. If the service was made smaller, its healthy instances count.\n\
           Lookups that have moved because of errors move back at once, and stay for an hour.\n\
           To end a drain, use \"federation return\" instead.\n\n    \
           $ % failover return web\n    \
           $ % failover return -all",
    flags: flags! { "all" => "Apply to all datacenters. Without a service, let all services return." },
    ..CliCommand::for_agent(permit_return)
};

fn permit_return(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let service = call.args.positional.first();
    if call.args.is_set("all") {
        return permit_everywhere(call, service.cloned());
    }
    let Some(service) = service else {
        anyhow::bail!(usage_error("Either a service or -all must be specified."));
    };
    let path = format!("/v1/federation/failover/return/{service}");
    let mut client = call.client()?;
    let is_away = client.put(&path, &[], "").read_success("Error returning the lookups")?;
    if !is_away {
        check_name(&mut client, service)?;
    }
    call.print(if is_away {
        format!("Lookups of {service} may move back; \"failover status\" shows their progress")
    } else {
        format!("No lookups of {service} have failed over in this datacenter: check the name, or use -all")
    })
}

fn permit_everywhere(call: &mut Invocation<'_>, service: Option<String>) -> anyhow::Result<()> {
    let end = service.as_ref().map(|service| format!("/{service}")).unwrap_or_default();
    let mut client = call.client()?;
    let mut is_away = false;
    for dc in datacenters(&mut client)? {
        let answer =
            client.put(&format!("/v1/federation/failover/return{end}"), &[("dc", &dc)], "");
        match answer.read_success(format!("Error returning the lookups of {dc}")) {
            Ok(true) => {
                is_away = true;
                call.print(format!("{dc}: lookups may move back"))?;
            }
            Ok(false) => call.print(format!("{dc}: no lookups have failed over"))?,
            Err(error) => {
                writeln!(call.io.err, "{error:#}")?;
                call.exit_code = 1;
            }
        }
    }

    match service {
        Some(service) if !is_away => check_name(&mut client, &service),
        _ => Ok(()),
    }
}

fn datacenters(client: &mut ApiClient) -> anyhow::Result<Vec<String>> {
    client.get("/v1/catalog/datacenters", &[]).read_json("Error retrieving the datacenters")
}

/// Like [`require_service`]. A token may permit a return without permitting the report, so a failed read is no error.
fn check_name(client: &mut ApiClient, service: &str) -> anyhow::Result<()> {
    let response = client.get("/v1/federation/failover", &[("stale", ""), ("service", service)]);
    match response.read_json::<FailoverReport>("Error reading the services") {
        Ok(report) => require_service(client, service, &report),
        Err(_) => Ok(()),
    }
}

/// Fails if a name is certainly no service, so that a misspelled name does not look like a service without problems.
/// `report` is about this service only. It includes the last known instances of lost datacenters.
fn require_service(
    client: &mut ApiClient,
    service: &str,
    report: &FailoverReport,
) -> anyhow::Result<()> {
    let has_gaps =
        !report.unknown.is_empty() || !report.no_mirror.is_empty() || client.is_filtered();
    if !report.services.is_empty() || has_gaps {
        return Ok(());
    }

    let lacks_entry = |kind: &str| {
        let response = client.get(&format!("/v1/config/{kind}/{service}"), &[("stale", "")]);
        response.is_ok_and(|response| response.status == StatusCode::NOT_FOUND)
    };
    if [SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER].into_iter().all(lacks_entry) {
        anyhow::bail!(
            "There is no service {service:?}: it has no instance in any datacenter, and no failover policy. Check the name."
        );
    }
    Ok(())
}

/// Says which lookups a report does not cover.
fn print_gaps(
    call: &mut Invocation<'_>,
    client: &ApiClient,
    report: &FailoverReport,
) -> anyhow::Result<()> {
    for UnreachableDatacenter { datacenter: dc, reason } in &report.unknown {
        writeln!(call.io.err, "{dc} did not respond, so its callers are not listed: {reason}")?;
    }
    for dc in &report.no_mirror {
        writeln!(
            call.io.err,
            "This report is incomplete: the servers have no mirror of {dc}, so services that only ran there are not listed"
        )?;
    }
    for dc in &report.no_majority {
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

/// Exit code if a service would be unavailable.
const NO_TARGET: u8 = 2;

/// Exit code of a forecast that lacks services or datacenters, as for `federation ready`.
const INCOMPLETE: u8 = 3;

fn explain(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let losses: Vec<String> = match call.args.value("lose") {
        Some("*") => datacenters(&mut client)?,
        lost => vec![lost.unwrap_or_default().to_owned()],
    };
    let mut reports = Vec::new();
    let mut as_sent = Vec::new();
    for lost in &losses {
        let lose = (!lost.is_empty()).then_some(("lose", &**lost));
        let (report, json) = fetch_report(call, &mut client, lose.as_slice())?;
        reports.push(report);
        as_sent.push(json);
    }
    let fullest = reports.iter().max_by_key(|report| report.services.len());
    if let (Some(service), Some(report)) = (call.args.text("service"), fullest) {
        require_service(&mut client, service, report)?;
    }

    if call.wants_json()? {
        let is_list = call.args.value("lose") == Some("*");
        call.print_json(&if is_list { as_sent.into() } else { as_sent.remove(0) })?;
    } else {
        for (number, report) in reports.iter().enumerate() {
            let separator = if number == 0 { "" } else { "\n" };
            let is_forecast = !losses[number].is_empty();
            call.show(Document::from(separator) + format_report(report, is_forecast))?;
        }
    }
    print_gaps(call, &client, reports.first().unwrap_or(&FailoverReport::default()))?;
    if reports.iter().any(|report| !report.nowhere.is_empty()) {
        call.exit_code = NO_TARGET;
    } else if call.args.value("lose").is_some()
        && (client.is_filtered() || reports.iter().any(|it| !it.unknown.is_empty()))
    {
        call.exit_code = INCOMPLETE;
    }
    Ok(())
}

fn fetch_report(
    call: &Invocation<'_>,
    client: &mut ApiClient,
    parameters: &[(&str, &str)],
) -> anyhow::Result<(FailoverReport, Value)> {
    let query = [parameters, &call.args.parameters(&["service", "overload"])].concat();
    client.get("/v1/federation/failover", &query).read_with_json("Error explaining the failover")
}

/// `is_forecast`: the report is about the loss of further datacenters than those that are lost now.
fn format_report(report: &FailoverReport, is_forecast: bool) -> Document {
    let lost: Vec<&str> = report.lost.iter().map(Datacenter::as_str).collect();
    let title = match &*lost {
        [] => "Current state:".to_owned(),
        lost if is_forecast => format!("Without {}:", lost.join(", ")),
        lost => format!("Current state, without the lost datacenters ({}):", lost.join(", ")),
    };
    let mut rows = vec![row(["Service", "Callers", "Now", "Then", "Outcome"])];
    rows.extend(report.services.iter().flat_map(service_rows));
    let mut text = match rows.len() {
        1 => Document::from(title) + "\n\nNo services to report.",
        _ => Document::from(title) + "\n\n" + columns(&rows),
    };
    let sizes = size_rows(report);
    if sizes.len() > 1 && !is_forecast {
        text = text + "\n\n" + columns(&sizes);
    }
    for (names, label, style) in [
        (&report.nowhere, "Unavailable", Style::Bad),
        (&report.overloaded, "Overloaded", Style::Warning),
    ] {
        if !names.is_empty() {
            text =
                text + "\n\n" + Document::painted(style, format!("{label}: {}", names.join(", ")));
        }
    }
    text
}

/// Returns a table of the sizes that the decisions are based on. Each datacenter has its own observation, so a target
/// has several rows if they differ.
fn size_rows(report: &FailoverReport) -> Vec<Vec<String>> {
    let mut rows = BTreeSet::new();
    for (_, CallerReport { answers, .. }) in report.callers() {
        rows.extend(answers.sizes.iter().map(|size| {
            let name = lookup_name(&size.service, &answers.lookup);
            row([
                &name,
                size.datacenter.as_str(),
                &size.healthy.to_string(),
                &size.normal.to_string(),
            ])
        }));
    }
    [row(["Instances of", "In", "Healthy size", "Normal size"])].into_iter().chain(rows).collect()
}

fn service_rows(service: &ServiceReport) -> Vec<Vec<String>> {
    let name = &*service.service;
    if service.callers.is_empty() {
        let outcome = "unavailable: no instances in other datacenters";
        return vec![row([name, EMPTY_CELL, EMPTY_CELL, EMPTY_CELL, outcome])];
    }
    let load = service.load.filter(|_| service.outcome == LookupOutcome::Overloaded);
    let load = load.map_or(String::new(), |load| format!(", overloaded ({load:.1} times)"));
    let rows = service.all_lookups().map(|CallerReport { datacenter, outcome, answers }| {
        let is_served = matches!(outcome, LookupOutcome::Own | LookupOutcome::Elsewhere);
        let load = if is_served { &*load } else { "" };
        let failed = answers.failed_paths.iter();
        let failed: String =
            failed.map(|path| format!(", cannot reach {}", path.datacenter)).collect();
        row([
            &lookup_name(name, &answers.lookup),
            datacenter.as_str(),
            &format_shares(name, answers, &answers.now),
            &format_shares(name, answers, &answers.then),
            &format!("{}{load}{failed}", outcome.as_str()),
        ])
    });
    rows.collect()
}

/// Formats the answering datacenters, for example `dc1 (3 instances, 90 %), dc2 (1 instance, 10 %)`.
fn format_shares(service: &str, answers: &Answers, groups: &[AnsweringInstances]) -> String {
    let shares = groups.iter().map(|group| {
        let count = group.instances;
        let instances = if count == 1 { "instance" } else { "instances" };
        let proxies = if count == 1 { "proxy" } else { "proxies" };
        let unit = match &*group.service {
            _ if !answers.proxies => instances.to_owned(),
            own if is_same_name(own, service) => proxies.to_owned(),
            other => format!("{proxies} of {other}"),
        };
        let percent = group.share.filter(|percent| *percent < 100);
        let percent = percent.map(|percent| format!(", {percent} %")).unwrap_or_default();
        format!("{} ({count} {unit}{percent})", group.datacenter)
    });
    let shares: Vec<String> = shares.collect();
    if shares.is_empty() { EMPTY_CELL.to_owned() } else { shares.join(", ") }
}
