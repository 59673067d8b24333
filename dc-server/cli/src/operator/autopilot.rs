//! `operator autopilot`: shows and changes how the servers are managed, and shows their health.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write},
};

use answers::operator::{AutopilotState, StateServer};
use anyhow::{Context, ensure};
use serde_json::Value;

use crate::{
    CliCommand, FORMAT, Invocation,
    api_client::ApiClient,
    flags::Flag,
    response::{ReadResponse, capitalized},
    usage_error,
};

const CONFIGURATION: &str = "/v1/operator/autopilot/configuration";

pub(crate) const GET_CONFIG: CliCommand = CliCommand {
    name: "operator autopilot get-config",
    about: "Show the settings of autopilot",
    help: "Shows the settings of autopilot, which adds and removes the servers of a datacenter.",
    ..CliCommand::for_datacenter(get_config)
};

pub(crate) const SET_CONFIG: CliCommand = CliCommand {
    name: "operator autopilot set-config",
    about: "Change the settings of autopilot",
    help: "Changes the settings of autopilot for all servers of a datacenter. Settings without\n\
           a flag stay the same. From then on, the settings in the configuration files do not\n\
           apply.\n\n    \
           $ % operator autopilot set-config -cleanup-dead-servers=false",
    flags: SETTINGS,
    ..CliCommand::for_datacenter(set_config)
};

pub(crate) const STATE: CliCommand = CliCommand {
    name: "operator autopilot state",
    about: "Show the health of the servers",
    help: "Shows the health of the servers, and how many of them can fail.",
    flags: flags![FORMAT],
    ..CliCommand::for_datacenter(state)
};

/// The settings in the order of `get-config`. In the API, their names are in Pascal case.
const SETTINGS: fn() -> Vec<Flag> = flags! {
    "cleanup-dead-servers=true|false" =>
        "Whether failed servers are removed from the Raft configuration.",
    "last-contact-threshold=DURATION" =>
        "Time without a response to the leader after which a server is unhealthy.",
    "max-trailing-logs=COUNT" =>
        "Number of missing log entries above which a server is unhealthy.",
    "min-quorum=COUNT" => "Number of voters that must remain when failed servers are removed.",
    "server-stabilization-time=DURATION" => "How long a new server must be alive before it votes.",
    "redundancy-zone-tag=NAME" => "Not supported: must be empty.",
    "disable-upgrade-migration=true|false" => "Not supported: must be false.",
    "upgrade-version-tag=NAME" => "Not supported: must be empty.",
};

/// Returns the name of a setting in the API.
fn field(flag: &Flag) -> String {
    flag.name.split('-').map(capitalized).collect()
}

fn fetch_config(client: &mut ApiClient) -> anyhow::Result<BTreeMap<String, Value>> {
    client.get(CONFIGURATION, &[]).read_json("Error querying Autopilot configuration")
}

fn get_config(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let settings = fetch_config(&mut call.client()?)?;
    for field in SETTINGS().iter().map(field) {
        let shown = match settings.get(&field).unwrap_or(&Value::Null) {
            // Consul quotes the names of tags only.
            Value::String(text) if !field.ends_with("Tag") => text.clone(),
            value => value.to_string(),
        };
        call.print(format!("{field} = {shown}"))?;
    }
    Ok(())
}

fn set_config(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut changes = Vec::new();
    for flag in SETTINGS() {
        if let Some(text) = call.args.value(flag.name) {
            changes.push((field(&flag), parse_setting(&flag, text)?));
        }
    }
    // Otherwise the settings in the configuration files would lose their effect by accident.
    let missing = "Nothing to change: at least one setting is required";
    ensure!(!changes.is_empty(), usage_error(missing));
    let mut client = call.client()?;
    let mut settings = fetch_config(&mut client)?;
    settings.extend(changes);
    let index = settings.get("ModifyIndex").and_then(Value::as_u64).unwrap_or_default();
    let is_updated = client
        .put(CONFIGURATION, &[("cas", &index.to_string())], serde_json::to_vec(&settings)?)
        .read_success("Error setting Autopilot configuration")?;
    if !is_updated {
        call.exit_code = 1;
        return call.print("Configuration could not be atomically updated, please try again");
    }
    call.print("Configuration updated!")
}

fn parse_setting(flag: &Flag, text: &str) -> anyhow::Result<Value> {
    let (value, expected) = match flag.value_name {
        Some("COUNT") => (text.parse::<u64>().ok().map(Value::from), "must be a number"),
        Some("true|false") => (text.parse::<bool>().ok().map(Value::from), "must be true or false"),
        _ => return Ok(text.into()),
    };
    value.with_context(|| format!("invalid value {text:?} for flag -{}: {expected}", flag.name))
}

fn state(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let (state, json) = call
        .client()?
        .get("/v1/operator/autopilot/state", &[])
        .read_with_json("Error querying Autopilot state")?;
    if call.wants_json()? { call.print_json(&json) } else { call.print(format_state(&state)?) }
}

/// Formats the state as Consul does.
fn format_state(state: &AutopilotState) -> Result<String, std::fmt::Error> {
    let mut out = String::new();
    let summary: [(&str, &dyn Display); 4] = [
        ("Healthy:", &state.healthy),
        ("Failure Tolerance:", &state.failure_tolerance),
        ("Optimistic Failure Tolerance:", &state.optimistic_failure_tolerance),
        ("Leader:", &state.leader),
    ];
    for (title, value) in summary {
        writeln!(out, "{title:<29} {value}")?;
    }
    writeln!(out, "Voters:")?;
    for id in &state.voters {
        writeln!(out, "   {id}")?;
    }
    if !state.read_replicas.is_empty() {
        writeln!(out, "Read Replicas:")?;
    }
    for id in &state.read_replicas {
        writeln!(out, "   {id}")?;
    }
    writeln!(out, "Servers:")?;
    for (id, server) in &state.servers {
        writeln!(out, "   {id}")?;
        write_server(&mut out, server)?;
    }
    out.truncate(out.trim_end().len());
    Ok(out)
}

fn write_server(out: &mut String, server: &StateServer) -> std::fmt::Result {
    let common = &server.common;
    let fields: [(&str, &dyn Display); 10] = [
        ("Name:", &common.name),
        ("Address:", &common.address),
        ("Version:", &common.version),
        ("Status:", &server.status),
        ("Node Type:", &server.node_type),
        ("Node Status:", &server.node_status),
        ("Healthy:", &common.healthy),
        ("Last Contact:", &common.last_contact),
        ("Last Term:", &common.last_term),
        ("Last Index:", &common.last_index),
    ];
    for (title, value) in fields {
        writeln!(out, "      {title:<16} {value}")?;
    }
    if server.read_replica {
        writeln!(out, "      {:<16} true", "Read Replica:")?;
    }
    for (number, (key, value)) in server.meta.iter().flatten().enumerate() {
        if number == 0 {
            writeln!(out, "      Meta")?;
        }
        writeln!(out, "         {key:?}: {}", Value::from(&**value))?;
    }
    Ok(())
}
