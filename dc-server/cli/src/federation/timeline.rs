//! `federation timeline`: lists the events between datacenters.

use std::{collections::BTreeMap, io::Write, time::Duration};

use answers::timeline::{MissingSource, Timeline, TimelineEvent};
use serde_json::Value;
use time::macros::format_description;

use super::format_time;
use crate::{
    CliCommand, FORMAT, Invocation,
    api_client::{ApiClient, Completion},
    response::{ReadResponse, list},
    table::{columns, row},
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

/// An answer of the agent.
struct FetchedTimeline {
    index: u64,
    timeline: Timeline,
    /// The answer as it was sent, for `-format=json`.
    json: Value,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let Some(first) = fetch_timeline(call, &mut client, None)? else { return Ok(()) };
    if call.wants_json()? && !call.args.is_set("follow") {
        return call.print_json(&first.json);
    }
    let mut shown = BTreeMap::new();
    print_new_events(call, &first, &mut shown)?;
    for MissingSource { datacenter, server, reason } in &first.timeline.unreachable {
        let name = server
            .as_ref()
            .map_or_else(|| datacenter.clone(), |server| format!("{server}.{datacenter}"));
        writeln!(call.io.err, "No response from {name}: {reason}")?;
    }
    let mut index = first.index;
    while call.args.is_set("follow") {
        call.io.out.flush()?;
        match fetch_timeline(call, &mut client, Some(index)) {
            Ok(None) => return Ok(()),
            Ok(Some(next)) => {
                index = next.index;
                print_new_events(call, &next, &mut shown)?;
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
) -> anyhow::Result<Option<FetchedTimeline>> {
    let index = index.map(|index| index.to_string());
    let mut query = call.args.parameters(&["dc"]);
    query.extend(index.as_deref().map(|index| ("index", index)));
    let response = client.get_unless_interrupted("/v1/federation/timeline", &query);
    let Some(response) = response.transpose() else { return Ok(None) };
    let index = response.as_ref().ok().and_then(|response| response.number("x-consul-index"));
    let (timeline, json) = response.read_with_json("Error retrieving the timeline")?;
    Ok(Some(FetchedTimeline { index: index.unwrap_or(1), timeline, json }))
}

/// Prints events that were not printed before. `shown` contains the last sequence number of each
/// server.
fn print_new_events(
    call: &mut Invocation<'_>,
    fetched: &FetchedTimeline,
    shown: &mut BTreeMap<(String, String), u64>,
) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    let is_json = call.wants_json()?;
    for (event, json) in fetched.timeline.events.iter().zip(list(&fetched.json, "Events")) {
        let server = (event.datacenter.clone(), event.server.clone());
        if shown.get(&server).is_some_and(|last| *last >= event.sequence) {
            continue;
        }
        rows.push(if is_json { vec![json.to_string()] } else { event_row(event) });
        shown.insert(server, event.sequence);
    }
    if rows.is_empty() {
        return Ok(());
    }

    // A line of JSON must not be wrapped.
    if is_json { call.print(columns(&rows).to_string()) } else { call.show(columns(&rows)) }
}

fn event_row(event: &TimelineEvent) -> Vec<String> {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let server = format!("{}.{}", event.server, event.datacenter);
    row([&format_time(event.time_ms, format), &server, &event.about, &event.kind, &event.text])
}
