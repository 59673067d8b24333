//! `failover status`: the lookups that have moved or find no instance, the paths that fail, and error rates.
//!
//! The text and both forms of JSON show one [`Status`]. Plain `-format=json` prints only its lookups, as a list, because
//! scripts count the items of that list.

use std::io::Write;

use answers::{
    error_rates::ErrorRates,
    forecast::{
        Answers, CallerReport, FailoverReport, LookupOutcome, Reason, UnreachableDatacenter,
        lookup_name,
    },
};
use findings::{
    Topic,
    lookups::{explanation, is_unusual, last_resort},
};
use host::log::escape::escape;
use serde::Serialize;
use serde_json::{Value, json};
use topology::{Datacenter, letter_case::is_same_name};

use super::{check_name, error_rates, fetch_report, format_shares, print_gaps, require_service};
use crate::{
    CliCommand, FORMAT, Invocation,
    document::Document,
    response::list,
    status::print_findings,
    table::{EMPTY_CELL, columns, known, row},
};

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "failover status",
    about: "List the services that have moved",
    help: "Lists for all datacenters the services whose lookups have moved, wait for their\n\
           return or find no instance, with the shares and the reason. Also lists the paths\n\
           that fail, and the highest error rates that proxies report.\n\n    \
           $ % failover status\n    \
           $ % failover status -errors -service=web\n    \
           $ % failover status -format=json -detailed",
    flags: flags! {
        "service=name" => "Show only this service.",
        "errors" => "Show all reported requests, errors and latencies, and nothing else.",
        "detailed" =>
            "With -format=json, print an object with everything that the text shows, instead of the list of lookups.",
        FORMAT,
    },
    ..CliCommand::for_agent(run)
};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status<'a> {
    lookups: Vec<AffectedLookup<'a>>,
    failed_paths: Vec<FailingPath<'a>>,
    error_rates: ErrorRates,
    /// The callers in these datacenters are not listed.
    lost: &'a [Datacenter],
    unknown: &'a [UnreachableDatacenter],
    /// The services that only ran in these lost datacenters are not listed.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    no_mirror: &'a [Datacenter],
}

/// A lookup that is not answered as usual.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AffectedLookup<'a> {
    /// The report as the server sent it, so that the fields of later versions show.
    #[serde(flatten)]
    as_sent: Value,
    service: &'a str,
    /// The reasons in words.
    text: String,
    /// `None` for a service that only runs in lost datacenters.
    #[serde(skip)]
    caller: Option<&'a CallerReport>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "PascalCase")]
struct FailingPath<'a> {
    service: &'a str,
    callers: &'a Datacenter,
    /// The datacenter that the callers cannot reach.
    datacenter: &'a Datacenter,
    error: &'a str,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    if call.args.is_set("errors") {
        if let Some(service) = call.args.text("service") {
            check_name(&mut client, service)?;
        }
        return error_rates::print_all(call, &mut client);
    }
    let is_json = call.wants_json()?;
    let is_list = is_json && !call.args.is_set("detailed");

    // Servers without a leader answer lookups, too.
    let (report, as_sent) = fetch_report(call, &mut client, &[("stale", "")])?;
    if let Some(service) = call.args.text("service") {
        require_service(&mut client, service, &report)?;
    }
    let error_rates =
        if is_list { ErrorRates::default() } else { error_rates::available(call, &mut client) };
    let status = Status {
        lookups: affected_lookups(&report, &as_sent),
        failed_paths: failing_paths(&report),
        error_rates,
        lost: &report.lost,
        unknown: &report.unknown,
        no_mirror: &report.no_mirror,
    };

    if is_list {
        call.print_json(&json!(status.lookups))?;
        if !status.failed_paths.is_empty() {
            writeln!(call.io.err, "Some paths fail: add -detailed to list them")?;
        }
    } else if is_json {
        call.print_json(&json!(status))?;
    } else {
        call.show(status.format())?;
        let service = call.args.text("service");
        print_findings(call, &mut client, |finding| {
            finding.topic == Topic::Failover
                && service
                    .is_none_or(|wanted| finding.services.iter().any(|it| is_same_name(wanted, it)))
        })?;
    }
    for dc in status.lost {
        writeln!(call.io.err, "{dc} is lost, so its callers are not listed")?;
    }
    print_gaps(call, &client, &report)
}

fn affected_lookups<'a>(report: &'a FailoverReport, as_sent: &Value) -> Vec<AffectedLookup<'a>> {
    let mut lookups = Vec::new();
    for (service, as_sent) in report.services.iter().zip(list(as_sent, "Services")) {
        if service.all_lookups().next().is_none() {
            lookups.push(AffectedLookup::of_lost_service(&service.service));
        }
        let callers_as_sent = list(as_sent, "Callers").iter().chain(list(as_sent, "Lookups"));
        for (caller, as_sent) in service.all_lookups().zip(callers_as_sent) {
            if is_unusual(&caller.answers) {
                let text = describe(&caller.answers);
                let as_sent = as_sent.clone();
                let service = &service.service;
                lookups.push(AffectedLookup { as_sent, service, text, caller: Some(caller) });
            }
        }
    }
    lookups
}

fn failing_paths(report: &FailoverReport) -> Vec<FailingPath<'_>> {
    let mut paths = Vec::new();
    for caller in report.services.iter().flat_map(|service| &service.callers) {
        paths.extend(caller.answers.failed_paths.iter().map(|path| FailingPath {
            service: &path.service,
            callers: &caller.datacenter,
            datacenter: &path.datacenter,
            error: &path.error,
        }));
    }
    paths.sort();
    paths.dedup();
    paths
}

/// Says why a lookup has moved or has no instances, and what its return waits for.
fn describe(answers: &Answers) -> String {
    let unavailable = answers.now.is_empty().then(|| "unavailable: no healthy instance".to_owned());
    let pending = answers.pending_return.as_ref().map(|pending| pending.text.clone());
    let incomplete = answers.sizes.iter().filter(|size| size.healthy < size.normal);
    let parts = unavailable.into_iter().chain([explanation(answers)]).chain(pending);
    Vec::from_iter(parts.chain(incomplete.map(ToString::to_string))).join("; ")
}

impl Status<'_> {
    fn format(&self) -> Document {
        let mut parts = Vec::new();
        if self.lookups.is_empty() {
            parts.push(Document::from("No service has moved"));
        } else {
            let mut rows = vec![row(["Service", "Callers", "Answered by", "Moved", "Reason"])];
            rows.extend(self.lookups.iter().map(AffectedLookup::row));
            parts.push(columns(&rows));
        }

        if !self.failed_paths.is_empty() {
            let mut rows = vec![row(["Service", "Callers", "Cannot reach", "Error"])];
            rows.extend(self.failed_paths.iter().map(|path| {
                let error = escape(path.error);
                row([path.service, path.callers.as_str(), path.datacenter.as_str(), &error])
            }));
            parts.push(Document::from("Failed paths:\n") + columns(&rows));
        }

        parts.extend(error_rates::format_highest(&self.error_rates));
        Document::paragraphs(parts)
    }
}

impl<'a> AffectedLookup<'a> {
    /// The servers report no callers for such a service. It gets the fields of the other items, which scripts read.
    fn of_lost_service(service: &'a str) -> Self {
        let mut as_sent = json!(Answers { reason: Reason::Unreachable, ..Answers::default() });
        as_sent["Datacenter"] = "".into();
        as_sent["Outcome"] = json!(LookupOutcome::Nowhere);
        let text = "unavailable: only runs in lost datacenters".to_owned();
        Self { as_sent, service, text, caller: None }
    }

    fn row(&self) -> Vec<String> {
        let Some(CallerReport { datacenter, answers, .. }) = self.caller else {
            return row([self.service, EMPTY_CELL, EMPTY_CELL, EMPTY_CELL, &self.text]);
        };
        let answered_by = match last_resort(answers) {
            Some(dc) => format!("{dc} (unconfirmed)"),
            None => format_shares(self.service, answers, &answers.now),
        };
        row([
            &lookup_name(self.service, &answers.lookup),
            datacenter.as_str(),
            &answered_by,
            &known((answers.moved > 0).then_some(answers.moved), |percent| format!("{percent} %")),
            &self.text,
        ])
    }
}
