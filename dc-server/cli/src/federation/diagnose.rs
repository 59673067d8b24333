//! `federation diagnose`: tests the network paths between the servers.

use answers::diagnosis::{Diagnosis, TestedPath};
use anyhow::bail;
use host::log::escape::escape;
use time::macros::format_description;

use super::format_time;
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    document::Document,
    response::ReadResponse,
    table::{self, known},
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
    let (diagnosis, json): (Diagnosis, _) = call
        .client()?
        .get("/v1/federation/diagnose", &query)
        .read_with_json("Error testing the paths")?;
    if diagnosis.paths.iter().any(|path| !path.problems.is_empty()) {
        call.exit_code = EXIT_PROBLEM;
    }
    if is_json { call.print_json(&json) } else { call.show(format_diagnosis(&diagnosis)) }
}

fn format_diagnosis(Diagnosis { from, paths }: &Diagnosis) -> Document {
    if paths.is_empty() {
        return format!(
            "{from} knows no other server. To test one that has not joined, name its address."
        )
        .into();
    }
    let problems = paths.iter().flat_map(|path| {
        let name = path.server.as_ref().unwrap_or(&path.address);
        path.problems.iter().map(move |problem| format!("\n  - {name}: {}", escape(problem)))
    });
    let summary = match problems.collect::<String>() {
        problems if problems.is_empty() => "No problems found.".to_owned(),
        problems => format!("Problems:{problems}"),
    };
    Document::from(format!("Paths from {from}:\n\n")) + path_table(paths) + "\n\n" + summary
}

fn path_table(paths: &[TestedPath]) -> Document {
    let date = format_description!("[year]-[month]-[day]");
    let certificate = |path: &&TestedPath| match path.certificate_expires_ms {
        Some(expiry) => format!("valid until {}", format_time(expiry, date)),
        None => path.certificate.to_string(),
    };
    table::format(
        paths,
        &[
            ("Server", &|path| known(path.server.as_ref(), String::clone)),
            ("Address", &|path| path.address.clone()),
            ("UDP", &|path| path.udp.to_string()),
            ("TCP", &|path| path.tcp.to_string()),
            ("Largest packet", &|path| known(path.largest_packet, |len| len.to_string())),
            ("Loss", &|path| known(path.loss_percent, |percent| format!("{percent} %"))),
            ("Round trip", &|path| known(path.rtt_ms, |ms| format!("{ms:.1} ms"))),
            ("Certificate", &certificate),
            ("Clock", &|path| {
                known(path.clock_ahead_ms, |ms| format!("{:+.3} s", ms as f64 / 1000.0))
            }),
        ],
    )
}
