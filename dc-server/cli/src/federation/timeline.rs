//! `federation timeline`: lists the events between datacenters.

use std::{collections::BTreeMap, io::Write, time::Duration};

use serde_json::Value;
use time::macros::format_description;

use super::format_time;
use crate::{
    CliCommand, FORMAT, Invocation,
    api_client::{ApiClient, Completion},
    response::{ReadResponse, list, text},
    table::columns,
};

/// Delay before retrying with `-follow`.
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "federation timeline",
    about: "Show events between datacenters",
    help: "Shows events of all reachable datacenters in chronological order: path failures,\n\
           health changes with the reason, and when requests were routed differently. Times are\n\
           those of the servers' clocks, in UTC.\n\n    \
           $ % federation timeline\n    \
           $ % federation timeline -dc=dc2\n\nContinue with new events:\n\n    \
           $ % federation timeline -follow",
    flags: flags! {
        "dc=name" => "Show only events about this datacenter.",
        "follow" => "Continue to print new events until interrupted.",
        FORMAT,
    },
    ..CliCommand::for_agent(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let response = fetch_timeline(call, &mut client, None)?;
    let Some((mut index, timeline)) = response else { return Ok(()) };
    let json = call.wants_json()?;
    if json && !call.args.is_set("follow") {
        return call.print_json(&timeline);
    }
    let mut shown = BTreeMap::new();
    print_new_events(call, &timeline, &mut shown, json)?;
    for unreachable in list(&timeline, "Unreachable") {
        let server_name = match unreachable["Server"].as_str() {
            Some(server) => format!("{server}.{}", text(unreachable, "Datacenter")),
            None => text(unreachable, "Datacenter").to_owned(),
        };
        writeln!(call.io.err, "No response from {server_name}: {}", text(unreachable, "Reason"))?;
    }
    while call.args.is_set("follow") {
        call.io.out.flush()?;
        match fetch_timeline(call, &mut client, Some(index)) {
            Ok(None) => return Ok(()),
            Ok(Some((next, timeline))) => {
                index = next;
                print_new_events(call, &timeline, &mut shown, json)?;
            }
            Err(error) => {
                writeln!(call.io.err, "{error:#}; retrying in {RETRY_DELAY:?}")?;
                if client.pause(RETRY_DELAY) == Completion::Interrupted {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

/// Waits until the timeline differs from that of the given index. Returns `None` if interrupted.
fn fetch_timeline(
    call: &Invocation<'_>,
    client: &mut ApiClient,
    index: Option<u64>,
) -> anyhow::Result<Option<(u64, Value)>> {
    let index = index.map(|index| index.to_string());
    let mut query = call.args.parameters(&["dc"]);
    query.extend(index.as_deref().map(|index| ("index", index)));
    let response = client.get_unless_interrupted("/v1/federation/timeline", &query);
    let Some(response) = response.transpose() else { return Ok(None) };
    let index = response.as_ref().ok().and_then(|response| response.number("x-consul-index"));
    let timeline = response.read_json("Error retrieving the timeline")?;
    Ok(Some((index.unwrap_or(1), timeline)))
}

/// Prints events that were not printed before. `shown` contains the last sequence number of each
/// server.
fn print_new_events(
    call: &mut Invocation<'_>,
    timeline: &Value,
    shown: &mut BTreeMap<(String, String), u64>,
    json: bool,
) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    for event in list(timeline, "Events") {
        let server = (text(event, "Datacenter").to_owned(), text(event, "Server").to_owned());
        let sequence = event["Sequence"].as_u64().unwrap_or_default();
        if shown.get(&server).is_some_and(|last| *last >= sequence) {
            continue;
        }
        rows.push(match json {
            true => vec![event.to_string()],
            false => event_row(event, &server),
        });
        shown.insert(server, sequence);
    }
    if !rows.is_empty() {
        call.print(columns(&rows))?;
    }
    Ok(())
}

fn event_row(event: &Value, (dc, server): &(String, String)) -> Vec<String> {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let server_name = format!("{server}.{dc}");
    let (about, kind) = (text(event, "About").to_owned(), text(event, "Kind").to_owned());
    vec![
        format_time(&event["TimeMs"], format),
        server_name,
        about,
        kind,
        text(event, "Text").to_owned(),
    ]
}
