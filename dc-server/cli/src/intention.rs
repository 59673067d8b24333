//! `intention`: manage which services of the mesh may connect to each other.

pub(super) mod create;

use std::{collections::BTreeMap, io::Write};

use answers::access::IntentionCheck;
use anyhow::{Context, bail, ensure};
use api::intention::{Intention, IntentionAction};
use host::log::escape::escape;
use hyper::StatusCode;
use time::{OffsetDateTime, format_description::well_known::Rfc3339, macros::format_description};

use super::{
    ArgumentCount, CliCommand, FILTER, Invocation,
    response::ReadResponse,
    table::{self, row},
    usage_error,
};
use crate::api_client::ApiClient;

const INTENTIONS: &str = "/v1/connect/intentions";

/// The intention with a source and a destination.
const EXACT: &str = "/v1/connect/intentions/exact";

const DENIED: u8 = 1;
const CHECK_FAILED: u8 = 2;
const EMPTY_LIST: u8 = 2;

pub(super) const CHECK: CliCommand = CliCommand {
    name: "intention check",
    about: "Check whether a service may connect to another",
    usage: "[options] SRC DST",
    // A wrong number has its own exit code.
    arguments: ArgumentCount::Any,
    help: "Checks whether the intentions, or the default without one, allow connections from SRC\n\
           to DST. The exit code is 0 if they are allowed, 1 if they are denied, and 2 if the\n\
           check failed.\n\n    $ % intention check web db\n\n\
           With any of the options below, checks an HTTP request against the permissions of an\n\
           intention. Without them, an intention with permissions denies the connection.\n\n    \
           $ % intention check -method=POST -path=/orders -header=x-role:admin web api",
    flags: flags! {
        "path=path" => "Path of an HTTP request. The default is /.",
        "method=name" => "Method of an HTTP request. The default is GET.",
        "header=name:value" => "Header of an HTTP request. Can be repeated.",
    },
    ..CliCommand::for_datacenter(check)
};

fn check(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    match is_allowed(call) {
        Ok(true) => call.print("Allowed"),
        Ok(false) => {
            call.exit_code = DENIED;
            call.print("Denied")
        }
        Err(error) => {
            call.exit_code = CHECK_FAILED;
            Ok(writeln!(call.io.err, "{error:#}")?)
        }
    }
}

fn is_allowed(call: &Invocation<'_>) -> anyhow::Result<bool> {
    let [source, destination] = call.args.positional.as_slice() else {
        bail!("Error: command requires exactly two arguments: src and dst");
    };
    let mut query = pair(source, destination).to_vec();
    for name in ["path", "method", "header"] {
        query.extend(call.args.values(name).map(|value| (name, value)));
    }
    let check: IntentionCheck =
        call.get_json(&format!("{INTENTIONS}/check"), &query, "Error checking the connection")?;
    Ok(check.allowed)
}

pub(super) const DELETE: CliCommand = CliCommand {
    name: "intention delete",
    about: "Delete an intention",
    usage: "[options] SRC DST | ID",
    arguments: ArgumentCount::OneOrTwo,
    help: "Deletes the intention with exactly this source and destination, or with this ID, in all\n\
           datacenters.\n\n    $ % intention delete web db",
    ..CliCommand::for_datacenter(delete)
};

fn delete(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let intention = find(&mut client, &call.args.positional)?;
    client
        .delete(EXACT, &pair(&source(&intention), &destination(&intention)))
        .read_body("Error deleting the intention")?;
    call.print("Intention deleted.")
}

pub(super) const GET: CliCommand = CliCommand {
    name: "intention get",
    about: "Show an intention",
    usage: "[options] SRC DST | ID",
    arguments: ArgumentCount::OneOrTwo,
    help: "Shows the intention with exactly this source and destination, or with this ID.\n\n    \
           $ % intention get web db",
    ..CliCommand::for_datacenter(get)
};

fn get(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let intention = find(&mut call.client()?, &call.args.positional)?;
    let mut rows = vec![
        row(["Source:", &source(&intention)]),
        row(["Destination:", &destination(&intention)]),
        row(["Action:", &effect(&intention)]),
    ];
    for (label, value) in [("ID:", &intention.id), ("Description:", &intention.description)] {
        if !value.is_empty() {
            rows.push(row([label, value]));
        }
    }
    let meta = intention.meta.iter().flatten();
    rows.extend(meta.map(|(key, value)| row([&format!("Meta[{key}]:"), value])));
    rows.extend(rfc_850(&intention.created_at).map(|time| row(["Created At:", &time])));
    call.show(table::columns(&rows))
}

/// Formats a time as Consul does; `None` if it is unknown.
fn rfc_850(time: &str) -> Option<String> {
    let time = OffsetDateTime::parse(time, &Rfc3339).ok().filter(|it| it.unix_timestamp() > 0)?;
    let format = format_description!(
        "[weekday], [day]-[month repr:short]-[year repr:last_two] [hour]:[minute]:[second] UTC"
    );
    time.checked_to_utc()?.format(format).ok()
}

pub(super) const LIST: CliCommand = CliCommand {
    name: "intention list",
    about: "List intentions",
    help: "Lists all intentions, highest precedence first. The exit code is 2 if there are none.\n\n    \
           $ % intention list\n    \
           $ % intention list -filter='Action == \"deny\"'",
    flags: flags![FILTER],
    ..CliCommand::for_datacenter(list_all)
};

fn list_all(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let filter = call.filter()?;
    let query = filter.as_deref().map(|filter| ("filter", filter));
    let intentions: Vec<Intention> =
        call.get_json(INTENTIONS, query.as_slice(), "Failed to retrieve the intentions list")?;
    if intentions.is_empty() {
        call.exit_code = EMPTY_LIST;
        return Ok(writeln!(call.io.err, "There are no intentions.")?);
    }
    call.show(table::format(
        intentions,
        &[
            ("ID", &|it| it.id.to_string()),
            ("Source", &source),
            ("Action", &effect),
            ("Destination", &destination),
            ("Precedence", &|it| it.precedence.to_string()),
        ],
    ))
}

pub(super) const MATCH: CliCommand = CliCommand {
    name: "intention match",
    about: "List the intentions that apply to a service",
    usage: "[options] SRC|DST",
    arguments: ArgumentCount::One,
    help: "Lists the intentions that apply to a destination or to a source, also by a wildcard, in\n\
           the order in which they are evaluated.\n\n    \
           $ % intention match db\n    $ % intention match -source web",
    flags: flags! {
        "destination" => "Match intentions with this destination. This is the default.",
        "source" => "Match intentions with this source.",
    },
    ..CliCommand::for_datacenter(list_matching)
};

fn list_matching(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let missing = usage_error("Error: command requires exactly one argument: src or dst");
    let name = call.args.positional.first().context(missing)?;
    let is_source = call.args.is_set("source");
    ensure!(
        !(is_source && call.args.is_set("destination")),
        "Error: only one of -source or -destination may be specified"
    );
    let side = if is_source { "source" } else { "destination" };
    let query = [("by", side), ("name", name)];
    let matches: BTreeMap<String, Option<Vec<Intention>>> =
        call.get_json(&format!("{INTENTIONS}/match"), &query, "Error matching the connection")?;
    matches.values().flatten().flatten().try_for_each(|intention| {
        call.print(summary(&source(intention), &destination(intention), &effect(intention)))
    })
}

/// Reads the intention that the arguments name: by its ID, or by source and destination.
fn find(client: &mut ApiClient, arguments: &[String]) -> anyhow::Result<Intention> {
    match arguments {
        [id] => read(client, &format!("{INTENTIONS}/{id}"), &[])?
            .with_context(|| format!("Error: Intention with ID {id:?} not found.")),
        [source, destination] => {
            read(client, EXACT, &pair(source, destination))?.with_context(|| {
                format!(
                    "Error: Intention with source {source:?} and destination {destination:?} not found."
                )
            })
        }
        _ => bail!(usage_error("Error: command requires exactly 1 or 2 arguments")),
    }
}

fn read(
    client: &mut ApiClient,
    path: &str,
    query: &[(&str, &str)],
) -> anyhow::Result<Option<Intention>> {
    match client.get(path, query) {
        Ok(response) if response.status == StatusCode::NOT_FOUND => Ok(None),
        response => response.read_json("Error reading the intention").map(Some),
    }
}

fn pair<'a>(source: &'a str, destination: &'a str) -> [(&'static str, &'a str); 2] {
    [("source", source), ("destination", destination)]
}

fn source(intention: &Intention) -> String {
    qualified(&intention.source_namespace, &intention.source_name)
}

fn destination(intention: &Intention) -> String {
    qualified(&intention.destination_namespace, &intention.destination_name)
}

/// Returns the name of a service, with its namespace unless that is the default namespace.
fn qualified(namespace: &str, name: &str) -> String {
    match namespace {
        "" | "default" => name.to_owned(),
        _ => format!("{namespace}/{name}"),
    }
}

fn effect(intention: &Intention) -> String {
    let action = match intention.action {
        Some(IntentionAction::Allow) => "allow",
        Some(IntentionAction::Deny) => "deny",
        None => "",
    };
    action_or_permissions(action, intention.permissions.len())
}

/// Returns the action, or the number of permissions for single requests if there are any.
fn action_or_permissions(action: &str, permissions: usize) -> String {
    match permissions {
        0 => action.to_owned(),
        1 => "1 permission".to_owned(),
        count => format!("{count} permissions"),
    }
}

/// Returns a line such as `web => db (allow)`.
fn summary(source: &str, destination: &str, effect: &str) -> String {
    escape(&format!("{source} => {destination} ({effect})")).into_owned()
}
