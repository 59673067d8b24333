//! `federation ready`, `federation accept`: whether datacenters can be lost now, and what may fail.

use std::io::Write;

use answers::{
    drain::DrainAnswer,
    failure::Failure,
    readiness::{Finding, Readiness, ReadinessReport},
};
use host::log::escape::escape;
use time::macros::format_description;

use super::{DATE_AND_TIME, datacenter, format_time};
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    document::Document,
    response::ReadResponse,
    table::{columns, row},
    terminal::Style,
};

const UNKNOWN: u8 = 3;

/// Maximum number of printed findings for each datacenter. `-format=json` has all.
const FINDINGS_MAX: usize = 25;

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "federation ready",
    about: "Show whether a datacenter can be lost now",
    usage: "[options] [DATACENTER]",
    arguments: ArgumentCount::One,
    help: "Shows whether a datacenter can be lost now, and what would fail. Without a name, shows\n\
           all datacenters. Changes nothing.\n\n    \
           $ % federation ready dc2\n\n\
           The load of services is not guessed: the answer states up to which use the remaining\n\
           instances are enough, unless a health check named \"utilization\" reports the use.\n\n\
           Exits with 0 if the answer is yes, with 2 if it is no, and with 3 if it is unknown.",
    flags: flags! { FORMAT },
    ..CliCommand::for_agent(run)
};

pub(crate) const ACCEPT: CliCommand = CliCommand {
    name: "federation accept",
    about: "Accept that something fails with a datacenter",
    usage: "[options] DATACENTER",
    arguments: ArgumentCount::One,
    help: "Accepts a finding of \"federation ready\". It is still shown, but no longer makes\n\
           the answer no, and does not hold up drains.\n\n    \
           $ % federation accept -finding=nowhere:batch -reason=\"can wait a day\" dc2\n    \
           $ % federation accept -finding=nowhere:batch -undo dc2",
    flags: flags! {
        "finding=name" => "The rule and the subject: nowhere:SERVICE, capacity:SERVICE, path:SERVICE, \
                           errors:SERVICE, unconfirmed:SERVICE, egress:DATACENTER/NAMESPACE@FINGERPRINT, dependency:KIND or \
                           majority:DATACENTER. \
                           For callers: caller:SERVICE, caller:SERVICE@NODE or caller:*@NODE; NODE can be an IP address.",
        "reason=text" => "Why it is accepted. Required.",
        "undo" => "No longer accept the finding.",
    },
    ..CliCommand::for_agent(accept)
};

fn accept(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = datacenter(call)?;
    let mut query = call.args.parameters(&["finding", "reason"]);
    query.extend(call.args.switches(&["undo"]));
    let answer = call.client()?.put(&format!("/v1/federation/accept/{dc}"), &query, "");
    let answer: DrainAnswer = answer.read_json("Error changing the accepted findings")?;
    let accepted = answer.drain.iter().flat_map(|drain| &drain.accepted);
    let rows: Vec<_> = accepted.map(|it| row(["", &it.finding, &it.reason])).collect();
    if rows.is_empty() {
        return call.print(format!("Nothing is accepted for {dc}"));
    }
    call.show(Document::from(format!("Accepted for {dc}:\n")) + columns(&rows))
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = call.args.positional.first();
    let query: Vec<(&str, &str)> = dc.iter().map(|dc| ("dc", dc.as_str())).collect();
    let response = call.client()?.get("/v1/federation/readiness", &query);
    if let Ok(response) = &response
        && Failure::of(response.status.as_u16(), &String::from_utf8_lossy(&response.body))
            == Failure::NoLeader
    {
        call.exit_code = UNKNOWN;
        let text = "The readiness is unknown, because this datacenter has no leader. Run `causeway status`, or ask in another datacenter.";
        return Ok(writeln!(call.io.err, "{text}")?);
    }

    let (reports, json): (Vec<ReadinessReport>, _) =
        response.read_with_json("Error reading the readiness")?;
    call.exit_code = match reports.iter().map(|report| report.ready).min() {
        Some(Readiness::No) => 2,
        Some(Readiness::Unknown) => UNKNOWN,
        Some(Readiness::Yes) | None => 0,
    };
    if call.wants_json()? {
        return call.print_json(&json);
    }
    call.show(Document::paragraphs(reports.iter().map(format_report)))
}

fn format_report(report: &ReadinessReport) -> Document {
    let dc = &report.datacenter;
    let style = match report.ready {
        Readiness::Yes => Style::Good,
        Readiness::Unknown => Style::Warning,
        Readiness::No => Style::Bad,
    };
    let calculated = format_time(report.calculated_ms, DATE_AND_TIME);
    let age = report.data_age_ms.div_ceil(1000);
    let question = if report.stretched { "can lose any one site" } else { "can be lost" };
    // For a datacenter that is already lost, "can be lost: yes" alone would sound like a forecast.
    let state =
        report.state.as_ref().map(|state| format!("it is {state} now; ")).unwrap_or_default();
    let mut head = Document::from(format!("{dc} {question}: "))
        + Document::painted(style, report.ready.as_str())
        + format!(" ({state}calculated {calculated}, data at most {age} s old)\n");

    let findings = &report.findings;
    let rows: Vec<_> = findings.iter().take(FINDINGS_MAX).map(finding_row).collect();
    if !rows.is_empty() {
        head = head + columns(&rows) + "\n";
    }

    let mut lines = Vec::new();
    if findings.len() > FINDINGS_MAX {
        lines.push(format!("  and {} more (-format=json)", findings.len() - FINDINGS_MAX));
    }
    lines.push(format_practice(report));
    lines.push(format!("Not checked: {}", report.not_checked.join(", ")));
    head + lines.join("\n")
}

fn finding_row(finding: &Finding) -> Vec<String> {
    let answer = match &finding.accepted {
        Some(reason) => format!("accepted ({reason}): "),
        None if finding.answer == Readiness::Yes => "yes, ".to_owned(),
        None => String::new(),
    };
    let separator = if finding.examples.is_empty() { "" } else { ": " };
    let text = format!("{answer}{}{separator}{}", finding.text, finding.examples.join(", "));
    row(["", &finding.rule, &finding.subject, &escape(&text)])
}

fn format_practice(report: &ReadinessReport) -> String {
    let Some(practised) = &report.practised else { return "Practised: never".to_owned() };
    let reason = match &*practised.reason {
        "" => String::new(),
        reason => format!(" ({})", escape(reason)),
    };
    let count = |count: usize, one: &str, many: &str| {
        format!("{count} {}", if count == 1 { one } else { many })
    };
    format!(
        "Practised: {}, {}{reason}, {} s. Since then: {}, {}",
        format_time(practised.started_ms, format_description!("[year]-[month]-[day]")),
        practised.outcome,
        practised.lasted_ms / 1000,
        count(report.new_services, "new service", "new services"),
        count(report.changed_policies, "changed policy", "changed policies"),
    )
}
