//! `federation diagnose`: tests the network paths between the servers.

use anyhow::bail;
use host::log::escape::escape;
use serde_json::Value;
use time::macros::format_description;

use super::format_time;
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    response::{ReadResponse, list, text},
    table::{columns, row},
    usage_error,
};

/// Exit code if a path has a problem.
const EXIT_PROBLEM: u8 = 2;

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "federation diagnose",
    about: "Test the network paths to the other servers",
    usage: "[options] [ADDRESS ...]",
    arguments: ArgumentCount::Any,
    help: "Tests the paths from one server to all other servers of the federation: UDP and TCP, the\n\
           largest packet, packet loss, the round trip, the certificate and the clock. For each\n\
           problem it says what to do. If the agent is a client, one of its servers runs the tests.\n\n    \
           $ % federation diagnose\n\n\
           Test addresses as you would give them to retry_join_wan, without joining them:\n\n    \
           $ % federation diagnose 10.2.0.11 dc3.example.com:8302\n\n\
           Exits with 2 if a path has a problem.",
    flags: flags! { FORMAT },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    if let Some(other) = call.args.positional.iter().find(|it| it.is_empty() || it.starts_with('-'))
    {
        bail!(usage_error(format!(
            "{other:?} is not an address. Options must come before the addresses."
        )));
    }
    let query: Vec<_> = call.args.positional.iter().map(|it| ("address", it.as_str())).collect();
    let is_json = call.wants_json()?;
    let diagnosis: Value = call
        .client()?
        .get("/v1/federation/diagnose", &query)
        .read_json("Error testing the paths")?;
    if list(&diagnosis, "Paths").iter().any(|path| !list(path, "Problems").is_empty()) {
        call.exit_code = EXIT_PROBLEM;
    }
    if is_json { call.print_json(&diagnosis) } else { call.print(format_diagnosis(&diagnosis)) }
}

fn format_diagnosis(diagnosis: &Value) -> String {
    let (from, paths) = (text(diagnosis, "From"), list(diagnosis, "Paths"));
    if paths.is_empty() {
        return format!(
            "{from} knows no other server. To test one that has not joined, name its address."
        );
    }
    let titles = row([
        "Server",
        "Address",
        "UDP",
        "TCP",
        "Largest packet",
        "Loss",
        "Round trip",
        "Certificate",
        "Clock",
    ]);
    let rows: Vec<_> = std::iter::once(titles).chain(paths.iter().map(path_row)).collect();
    let problems = paths.iter().flat_map(|path| {
        let name = path["Server"].as_str().unwrap_or_else(|| text(path, "Address"));
        let problems = list(path, "Problems").iter().filter_map(Value::as_str);
        problems.map(move |problem| format!("\n  - {name}: {}", escape(problem)))
    });
    let summary = match problems.collect::<String>() {
        problems if problems.is_empty() => "No problems found.".to_owned(),
        problems => format!("Problems:{problems}"),
    };
    format!("Paths from {from}:\n\n{}\n\n{summary}", columns(&rows))
}

fn path_row(path: &Value) -> Vec<String> {
    let number = |field: &str, format: fn(f64) -> String| {
        path[field].as_f64().map_or_else(|| "-".to_owned(), format)
    };
    let certificate = match &path["CertificateExpiresMs"] {
        Value::Null => text(path, "Certificate").to_owned(),
        expiry => format!(
            "valid until {}",
            format_time(expiry, format_description!("[year]-[month]-[day]"))
        ),
    };
    row([
        path["Server"].as_str().unwrap_or("-"),
        text(path, "Address"),
        text(path, "UDP"),
        text(path, "TCP"),
        &number("LargestPacket", |len| len.to_string()),
        &number("LossPercent", |percent| format!("{percent} %")),
        &number("RTTMs", |ms| format!("{ms:.1} ms")),
        &certificate,
        &number("ClockAheadMs", |ms| format!("{:+.3} s", ms / 1000.0)),
    ])
}
