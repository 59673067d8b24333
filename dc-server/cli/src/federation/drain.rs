//! `federation drain`, `federation return`: move the lookups of a datacenter to others, and back.

use anyhow::{Context, bail};
use serde_json::{Value, json};

use super::ready::{Precision, format_time};
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    client::ApiClient,
    response::{ReadResponse, list, text},
    table::{columns, row},
    usage_error,
};

/// Exit code if the datacenter cannot be drained.
const REFUSED: u8 = 2;

pub(crate) const DRAIN: CliCommand = CliCommand {
    name: "federation drain",
    about: "Move the lookups of a datacenter to others",
    usage: "[options] [DATACENTER]",
    arguments: ArgumentCount::One,
    help: "Moves the lookups of a datacenter to others in steps, for example before maintenance.\n\
           Everything in the datacenter continues to run. Without a name, shows all drains.\n\n    \
           $ % federation drain -over=10m -expires=3h -reason=\"new switches\" dc2\n    \
           $ % federation drain\n\n\
           Each step waits until the instances that receive the lookups still pass. Otherwise the\n\
           drain pauses. When it expires, the lookups return in the same way.\n\n\
           A drain is refused (exit code 2) if it could harm a service. Each rule can be overridden\n\
           by its name:\n\n    \
           $ % federation drain -expires=3h -override=primary dc2",
    flags: flags! {
        "over=duration" => "How long it takes until all lookups have moved. The default is 10m.",
        "now" => "Move all lookups at once.",
        "expires=duration" => "When the lookups return. Required, at most 72h.",
        "services=names" => "Only these services, separated by commas.",
        "reason=text" => "Why, for the timeline.",
        "override=rules" => "Names of rules that do not apply, separated by commas.",
        "dry-run" => "Only check whether the datacenter can be drained.",
        "pause" => "Take no further steps.",
        "resume" => "Continue after a pause.",
        "extend=duration" => "Postpone the end.",
        FORMAT,
    },
    ..CliCommand::for_agent(drain)
};

pub(crate) const RETURN: CliCommand = CliCommand {
    name: "federation return",
    about: "Let the lookups of a drained datacenter return",
    usage: "[options] DATACENTER",
    arguments: ArgumentCount::One,
    help: "Lets the lookups of a drained datacenter return in steps.\n\n    \
           $ % federation return -over=10m dc2",
    flags: flags! {
        "over=duration" => "How long it takes until all lookups have returned. By default, as long as the drain.",
        FORMAT,
    },
    ..CliCommand::for_agent(return_lookups)
};

fn drain(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let changes = ["pause", "resume"].iter().any(|flag| call.args.is_set(flag))
        || call.args.text("extend").is_some();
    let mut client = call.client()?;
    let dc = match call.args.positional.first() {
        Some(dc) => dc.clone(),
        None if changes => active_drain(&mut client)?,
        None => return show(call, &mut client),
    };
    let mut query = call.args.parameters(&["over", "expires", "services", "reason", "extend"]);
    query.extend(call.args.values("override").map(|rules| ("override", rules)));
    query.extend(call.args.switches(&["now", "dry-run", "pause", "resume"]));
    let path = format!("/v1/federation/drain/{dc}");
    let answer = client.put(&path, &query, "").read_json(format!("Error draining {dc}"))?;
    print_change(call, &answer)
}

fn return_lookups(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let missing = "A single datacenter must be specified.";
    let dc = call.args.positional.first().context(usage_error(missing))?;
    let query = call.args.parameters(&["over"]);
    let answer = call.client()?.put(&format!("/v1/federation/return/{dc}"), &query, "");
    print_change(call, &answer.read_json(format!("Error returning the lookups of {dc}"))?)
}

/// Prints the drain, or why it is refused.
fn print_change(call: &mut Invocation<'_>, answer: &Value) -> anyhow::Result<()> {
    let objections = list(answer, "Objections");
    if answer["Drain"].is_null() {
        call.exit_code = REFUSED;
    }
    if call.wants_json()? {
        return call.print_json(answer);
    }
    let rows = objections.iter().map(|objection| {
        row(["", text(objection, "Rule"), text(objection, "Subject"), text(objection, "Text")])
    });
    let rows = columns(&rows.collect::<Vec<_>>());
    if answer["Drain"].is_null() {
        return call.print(format!(
            "Refused. Remove the cause, or override a rule (-override=RULE):\n{rows}"
        ));
    }
    if !objections.is_empty() {
        call.print(format!("Overridden:\n{rows}"))?;
    }
    let prefix = if call.args.is_set("dry-run") { "Nothing was changed. Planned: " } else { "" };
    call.print(format!("{prefix}{}", describe(&answer["Drain"])))
}

/// Returns the name of the only datacenter that is drained.
fn active_drain(client: &mut ApiClient) -> anyhow::Result<String> {
    let drains = drains(client)?;
    let active: Vec<&Value> = drains.iter().filter(|it| text(it, "State") != "returned").collect();
    match active.as_slice() {
        [drain] => Ok(text(drain, "Datacenter").to_owned()),
        [] => bail!("No datacenter is drained"),
        _ => bail!("Several datacenters are drained: specify one"),
    }
}

fn drains(client: &mut ApiClient) -> anyhow::Result<Vec<Value>> {
    client.get("/v1/federation/drain", &[]).read_json("Error reading the drains")
}

fn show(call: &mut Invocation<'_>, client: &mut ApiClient) -> anyhow::Result<()> {
    let drains = drains(client)?;
    if call.wants_json()? {
        return call.print_json(&json!(drains));
    }
    let active = drains.iter().filter(|drain| text(drain, "State") != "returned").map(describe);
    let active: Vec<String> = active.collect();
    call.print(match active.is_empty() {
        true => "No datacenter is drained".to_owned(),
        false => active.join("\n\n"),
    })
}

fn describe(drain: &Value) -> String {
    let (dc, state, share) = (text(drain, "Datacenter"), text(drain, "State"), &drain["Share"]);
    let kind = if drain.get("Practice").is_some() { " (practice)" } else { "" };
    let mut lines = vec![format!(
        "{dc}: {state}{kind}, {share} % of its lookups are answered by other datacenters"
    )];
    let mut add = |label: &str, value: String| {
        if !value.is_empty() {
            lines.push(format!("  {label}: {value}"));
        }
    };
    add("paused", text(drain, "Paused").to_owned());
    if drain.get("ExpiresMs").is_some() {
        add("returns", format_time(&drain["ExpiresMs"], Precision::Seconds));
    }
    let services = list(drain, "Services").iter().filter_map(Value::as_str);
    add("services", services.collect::<Vec<_>>().join(", "));
    add("reason", text(drain, "Reason").to_owned());
    if state == "drained" {
        let last = drain["LastLookupMs"].as_u64();
        let lookups = last.map_or_else(
            || "none since the servers started".to_owned(),
            |age| format!("last answered with its instances {} s ago", age / 1000),
        );
        add("lookups", lookups);
    }
    match (drain["OpenConnections"].as_u64(), drain["Rate"].as_f64().unwrap_or_default()) {
        (Some(open), rate) => add(
            "open connections",
            format!("{open} through proxies, {rate:.1} new connections or requests per second"),
        ),
        (None, _) if state == "drained" => add("open connections", "unknown".to_owned()),
        (None, _) => {}
    }
    let unknown = list(drain, "Unknown").iter().filter_map(Value::as_str);
    add("no answer from", unknown.collect::<Vec<_>>().join(", "));
    lines.join("\n")
}
