//! `federation drain`, `federation return`: move the lookups of a datacenter to others, and back.

use std::time::Duration;

use anyhow::{Context, bail};
use host::log::escape::escape;
use serde_json::{Value, json};

use super::{DATE_AND_TIME, datacenter, format_time};
use crate::{
    ArgumentCount, CliCommand, FORMAT, Invocation,
    api_client::ApiClient,
    failover::lookup_name,
    response::{ReadResponse, list, text},
    table::{columns, row},
    usage_error,
};

/// Exit code if the datacenter cannot be drained, or is not.
const REFUSED: u8 = 2;

/// How often `-wait` reads the status.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// How often `-wait` looks for a drain that was started in another datacenter, and has not arrived yet.
const START_POLLS_MAX: u32 = 5;

/// Maximum number of printed lookups that a datacenter still answers.
const REMAINING_MAX: usize = 25;

/// The flags that start or change a drain.
const VALUES: [&str; 5] = ["over", "expires", "services", "reason", "extend"];
const SWITCHES: [&str; 4] = ["now", "dry-run", "pause", "resume"];

pub(crate) const DRAIN: CliCommand = CliCommand {
    name: "federation drain",
    about: "Move the lookups of a datacenter to others",
    usage: "[options] [DATACENTER]",
    arguments: ArgumentCount::One,
    help: "Moves the lookups of a datacenter to others in steps, for example before maintenance.\n\
           Everything in the datacenter continues to run. Without a name, shows all drains.\n\n    \
           $ % federation drain -over=10m -expires=3h -reason=\"new switches\" dc2\n    \
           $ % federation drain -wait dc2\n\n\
           Each step waits until the instances that receive the lookups still pass. Otherwise the\n\
           drain pauses. When it expires, the lookups return in the same way.\n\n\
           A drain is refused (exit code 2) if it could harm a service. Each rule can be overridden\n\
           by its name, also for one service:\n\n    \
           $ % federation drain -expires=3h -override=primary,nowhere:batch dc2",
    flags: flags! {
        "over=duration" => "How long it takes until all lookups have moved. The default is 10m.",
        "now" => "Move all lookups at once.",
        "expires=duration" => "When the lookups return. Required, at most 72h.",
        "services=names" => "Only these services, separated by commas.",
        "reason=text" => "Why, for the timeline.",
        "override=rules" => "Rules that do not apply, as RULE or RULE:SERVICE, separated by commas.",
        "dry-run" => "Only check whether the datacenter can be drained.",
        "pause" => "Take no further steps.",
        "resume" => "Continue after a pause.",
        "wait" => "Wait until the datacenter answers no lookups. Exits with 2 if the drain pauses or ends.",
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
    help: "Lets the lookups of a drained datacenter return in steps. The steps wait until its\n\
           services have enough healthy instances. The status of the drain shows what is missing.\n\n    \
           $ % federation return -over=10m dc2",
    flags: flags! {
        "over=duration" => "How long it takes until all lookups have returned. By default, as long as the drain.",
        "now" => "End the drain at once, whatever the state of the datacenter.",
        FORMAT,
    },
    ..CliCommand::for_agent(return_lookups)
};

fn drain(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let changes = ["pause", "resume", "wait"].iter().any(|flag| call.args.is_set(flag))
        || call.args.text("extend").is_some();
    let mut query = call.args.parameters(&VALUES);
    query.extend(call.args.values("override").map(|rules| ("override", rules)));
    query.extend(call.args.switches(&SWITCHES));
    let mut client = call.client()?;
    let dc = match call.args.positional.first() {
        Some(dc) => dc.clone(),
        None if changes => active_drain(&mut client)?,
        None if query.is_empty() => return show(call, &mut client),
        None => bail!(usage_error("A single datacenter must be specified.")),
    };
    let waits = call.args.is_set("wait") && !call.args.is_set("dry-run");
    if !(waits && query.is_empty()) {
        let path = format!("/v1/federation/drain/{dc}");
        let answer: Value =
            client.put(&path, &query, "").read_json(format!("Error draining {dc}"))?;
        if !waits || answer["Drain"].is_null() {
            return print_change(call, &answer);
        }
    }
    wait(call, &mut client, &dc)
}

/// Waits until a datacenter is drained, and prints its status whenever it changes.
fn wait(call: &mut Invocation<'_>, client: &mut ApiClient, dc: &str) -> anyhow::Result<()> {
    let (mut printed, mut polls) = (Value::Null, 0);
    loop {
        let all = drains(client)?;
        let drain = all.iter().find(|drain| text(drain, "Datacenter").eq_ignore_ascii_case(dc));
        polls += 1;
        let is_active = drain.is_some_and(|drain| text(drain, "State") != "returned");
        if !is_active && printed.is_null() && polls <= START_POLLS_MAX {
            client.pause(WAIT_INTERVAL);
            continue;
        }
        let drain = drain.with_context(|| format!("{dc} has no drain"))?;
        let (state, is_paused) = (text(drain, "State"), !text(drain, "Paused").is_empty());
        let is_over =
            is_paused || drain["CutOff"] == true || !matches!(state, "planned" | "draining");
        let progress = json!([state, drain["Share"], drain["Remaining"], drain["Unknown"]]);
        match call.wants_json()? {
            true if is_over => call.print_json(drain)?,
            false if is_over || progress != printed => call.print(describe(drain))?,
            _ => {}
        }
        if is_over {
            call.exit_code = if state == "drained" && !is_paused { 0 } else { REFUSED };
            return Ok(());
        }
        printed = progress;
        client.pause(WAIT_INTERVAL);
    }
}

fn return_lookups(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let dc = datacenter(call)?;
    let mut query = call.args.parameters(&["over"]);
    query.extend(call.args.switches(&["now"]));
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
            "Refused. Remove the cause, or override a rule (-override=RULE or RULE:SERVICE):\n{rows}"
        ));
    }
    if !objections.is_empty() {
        call.print(format!("Overridden:\n{rows}"))?;
    }
    let prefix = if call.args.is_set("dry-run") {
        "The drain would be accepted. Nothing was changed.\n"
    } else {
        ""
    };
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

pub(super) fn drains(client: &mut ApiClient) -> anyhow::Result<Vec<Value>> {
    client.get("/v1/federation/drain", &[]).read_json("Error reading the drains")
}

fn show(call: &mut Invocation<'_>, client: &mut ApiClient) -> anyhow::Result<()> {
    let drains = drains(client)?;
    if call.wants_json()? {
        return call.print_json(&json!(drains));
    }
    call.print(describe_active(&drains))
}

pub(super) fn describe_active(drains: &[Value]) -> String {
    let active = drains.iter().filter(|drain| text(drain, "State") != "returned").map(describe);
    let active: Vec<String> = active.collect();
    if active.is_empty() { "No datacenter is drained".to_owned() } else { active.join("\n\n") }
}

/// Returns the first line of a status, such as `dc2: draining, the drain is at 40 %`.
fn headline(drain: &Value) -> String {
    let (dc, share) = (text(drain, "Datacenter"), &drain["Share"]);
    let kind = if drain.get("Practice").is_some() { " (practice)" } else { "" };
    let remaining = drain["RemainingCount"].as_u64().unwrap_or_default();
    let (state, progress) = match (text(drain, "State"), remaining) {
        _ if drain["CutOff"] == true => {
            ("unconfirmed", "it cannot be reached, and may still answer its own callers")
        }
        (_, 0) if drain["Unconfirmed"] == true => {
            ("unconfirmed", "all steps are taken, but not all datacenters have answered")
        }
        ("drained", 1..) => ("drained", "except for accepted lookups"),
        ("draining", 1..) => ("draining", "all steps are taken, but it still answers lookups"),
        ("draining", 0) if *share == 100 => ("draining", "all steps are taken, but not confirmed"),
        // Remote callers move before local ones, so the progress is not a share of all lookups.
        (state @ ("draining" | "returning"), _) => {
            return format!("{dc}: {state}{kind}, the drain is at {share} %");
        }
        (state, _) => {
            return format!(
                "{dc}: {state}{kind}, {share} % of its lookups are answered by other datacenters"
            );
        }
    };
    format!("{dc}: {state}{kind}, {progress}")
}

fn describe(drain: &Value) -> String {
    let (state, remaining) =
        (text(drain, "State"), drain["RemainingCount"].as_u64().unwrap_or_default());
    let mut lines = vec![headline(drain)];
    let mut add = |label: &str, value: String| {
        if !value.is_empty() {
            lines.push(format!("  {label}: {}", escape(&value)));
        }
    };
    add("paused", text(drain, "Paused").to_owned());
    if drain["PausedByRule"] == true {
        add(
            "continues",
            "when the cause is gone, or if you repeat the drain and name this rule with -override"
                .to_owned(),
        );
    }
    let led = list(drain, "LeaderOf").iter().filter_map(Value::as_str);
    add("still has the leader of", led.collect::<Vec<_>>().join(", "));
    let listed = list(drain, "Remaining").iter().take(REMAINING_MAX);
    for lookup in listed.clone() {
        let name = lookup_name(text(lookup, "Service"), lookup);
        let label = if lookup["Accepted"] == true { "accepted" } else { "still answers" };
        add(
            label,
            format!(
                "{name} for callers in {}: {}",
                text(lookup, "Callers"),
                text(lookup, "Reason")
            ),
        );
    }
    if let Some(more @ 1..) = remaining.checked_sub(listed.len() as u64) {
        add("not shown", format!("{more} more"));
    }
    match drain["ReturnWaitsFor"].as_str() {
        Some(obstacle) => add("return waits", obstacle.to_owned()),
        None if drain.get("ExpiresMs").is_some() => {
            add("expires", format_time(&drain["ExpiresMs"], DATE_AND_TIME));
        }
        None => {}
    }
    let services = list(drain, "Services").iter().filter_map(Value::as_str);
    add("services", services.collect::<Vec<_>>().join(", "));
    add("reason", text(drain, "Reason").to_owned());
    if state == "drained" {
        let last = drain["LastLookupMs"].as_u64();
        let lookups = last.map_or_else(
            || "none recorded during the drain".to_owned(),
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
