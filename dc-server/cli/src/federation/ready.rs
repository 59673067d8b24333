//! `federation ready`, `federation accept`: whether datacenters can be lost now, and what may fail.

use host::log::escape::escape;
use serde_json::{Value, json};
use time::macros::format_description;

use super::{DATE_AND_TIME, datacenter, format_time};
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    response::{ReadResponse, list, text},
    table::{columns, row},
};

/// Exit codes by the answer.
const EXIT_CODES: [(&str, u8); 3] = [("no", 2), ("unknown", 3), ("yes", 0)];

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
    help: "Accepts a finding of \"federation ready\" for good. It is still shown, but no longer makes\n\
           the answer no, and does not hold up drains.\n\n    \
           $ % federation accept -finding=nowhere:batch -reason=\"can wait a day\" dc2\n    \
           $ % federation accept -finding=nowhere:batch -undo dc2",
    flags: flags! {
        "finding=name" => "The rule and the subject: nowhere:SERVICE, capacity:SERVICE, path:SERVICE, \
                           errors:SERVICE, dependency:KIND or majority:DATACENTER.",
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
    let answer: Value = answer.read_json("Error changing the accepted findings")?;
    let accepted = list(&answer["Drain"], "Accepted").iter();
    let rows: Vec<_> =
        accepted.map(|it| row(["", text(it, "Finding"), text(it, "Reason")])).collect();
    call.print(match rows.is_empty() {
        true => format!("Nothing is accepted for {dc}"),
        false => format!("Accepted for {dc}:\n{}", columns(&rows)),
    })
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = call.args.positional.first();
    let query: Vec<(&str, &str)> = dc.iter().map(|dc| ("dc", dc.as_str())).collect();
    let reports: Vec<Value> = call
        .client()?
        .get("/v1/federation/readiness", &query)
        .read_json("Error reading the readiness")?;
    let worst = |code: &&(&str, u8)| reports.iter().any(|report| text(report, "Ready") == code.0);
    call.exit_code = EXIT_CODES.iter().find(worst).map_or(0, |(_, code)| *code);
    if call.wants_json()? {
        return call.print_json(&json!(reports));
    }
    let reports: Vec<String> = reports.iter().map(format_report).collect();
    call.print(reports.join("\n\n"))
}

fn format_report(report: &Value) -> String {
    let (dc, ready) = (text(report, "Datacenter"), text(report, "Ready"));
    let calculated = format_time(&report["CalculatedMs"], DATE_AND_TIME);
    let age = report["DataAgeMs"].as_u64().unwrap_or_default().div_ceil(1000);
    let question =
        if report["Stretched"] == true { "can lose any one site" } else { "can be lost" };
    let mut lines = vec![format!(
        "{dc} {question}: {ready} (calculated {calculated}, data at most {age} s old)"
    )];
    let findings = list(report, "Findings");
    let rows = findings.iter().take(FINDINGS_MAX).map(|finding| {
        let answer = match (finding["Accepted"].as_str(), text(finding, "Answer")) {
            (Some(reason), _) => format!("accepted ({reason}): "),
            (None, "yes") => "yes, ".to_owned(),
            (None, _) => String::new(),
        };
        let examples = list(finding, "Examples").iter().filter_map(Value::as_str);
        let examples: Vec<&str> = examples.collect();
        let examples = match examples.is_empty() {
            true => String::new(),
            false => format!(": {}", examples.join(", ")),
        };
        let text = escape(&format!("{answer}{}{examples}", text(finding, "Text"))).into_owned();
        row(["", self::text(finding, "Rule"), self::text(finding, "Subject"), &text])
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        lines.push(columns(&rows));
    }
    if findings.len() > FINDINGS_MAX {
        lines.push(format!("  and {} more (-format=json)", findings.len() - FINDINGS_MAX));
    }
    lines.extend(report["State"].as_str().map(|state| format!("Now: {dc} is {state}")));
    lines.push(format_practice(report));
    let not_checked = list(report, "NotChecked").iter().filter_map(Value::as_str);
    lines.push(format!("Not checked: {}", not_checked.collect::<Vec<_>>().join(", ")));
    lines.join("\n")
}

fn format_practice(report: &Value) -> String {
    let Some(practised) = report.get("Practised") else { return "Practised: never".to_owned() };
    let (outcome, reason) =
        (text(practised, "Outcome").replace('-', " "), text(practised, "Reason"));
    let reason = if reason.is_empty() { String::new() } else { format!(" ({})", escape(reason)) };
    let lasted = practised["LastedMs"].as_u64().unwrap_or_default() / 1000;
    let count =
        |field: &str, one: &str, many: &str| match report[field].as_u64().unwrap_or_default() {
            1 => format!("1 {one}"),
            count => format!("{count} {many}"),
        };
    format!(
        "Practised: {}, {outcome}{reason}, {lasted} s. Since then: {}, {}",
        format_time(&practised["StartedMs"], format_description!("[year]-[month]-[day]")),
        count("NewServices", "new service", "new services"),
        count("ChangedPolicies", "changed policy", "changed policies"),
    )
}
