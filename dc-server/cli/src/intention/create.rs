//! `intention create`: creates or replaces intentions, from the arguments or from files.

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use super::{EXACT, INTENTIONS, action_or_permissions, pair, qualified, read, summary};
use crate::{
    ArgumentCount, CliCommand, Invocation,
    api_client::ApiClient,
    response::{ReadResponse, list, text_field},
    usage_error,
};

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "intention create",
    about: "Allow or deny connections between services",
    usage: "[options] SRC DST | -file FILE...",
    arguments: ArgumentCount::Any,
    help: "Creates an intention that allows or denies connections from SRC to DST in all\n\
           datacenters. \"*\" stands for all services; intentions with exact names take precedence.\n\n    \
           $ % intention create -deny '*' '*'\n    \
           $ % intention create web db\n\n\
           Change an intention. Proxies close the connections that are no longer allowed:\n\n    \
           $ % intention create -replace -deny web db\n\n\
           Create intentions from JSON files, or from standard input for \"-\":\n\n    \
           $ % intention create -file one.json two.json",
    flags: flags! {
        "allow" => "Allow the connections. This is the default.",
        "deny" => "Deny the connections.",
        "file" => "The arguments are files, each with an intention in JSON.",
        "meta=key=value" => "Metadata of the intention. Can be repeated.",
        "replace" => "Replace an intention with the same source and destination.",
    },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    ensure!(
        !(call.args.is_set("allow") && call.args.is_set("deny")),
        "Only one of -allow or -deny may be specified."
    );
    let intentions =
        if call.args.is_set("file") { from_files(call)? } else { vec![from_arguments(call)?] };
    let mut client = call.client()?;
    for intention in intentions {
        if call.args.is_set("replace") && replace(&mut client, &intention)? {
            continue;
        }
        let summary = describe(&intention);
        client
            .post(INTENTIONS, intention.to_string())
            .read_body(format!("Error creating intention \"{summary}\""))?;
        call.print(format!("Created: {summary}"))?;
    }
    Ok(())
}

fn from_arguments(call: &Invocation<'_>) -> anyhow::Result<Value> {
    let [source, destination] = call.args.positional.as_slice() else {
        bail!(usage_error("Error: Must specify two arguments: source and destination"));
    };
    let mut intention = json!({});
    for (side, target) in [("Source", source), ("Destination", destination)] {
        let (namespace, name) = target.split_once('/').unwrap_or(("default", target));
        ensure!(
            !name.contains('/'),
            "Error: Invalid intention {}: target can contain at most one '/'",
            side.to_lowercase()
        );
        intention[format!("{side}NS")] = namespace.into();
        intention[format!("{side}Name")] = name.into();
    }
    intention["Action"] = if call.args.is_set("deny") { "deny" } else { "allow" }.into();
    intention["Meta"] = call.metadata()?.into();
    Ok(intention)
}

fn from_files(call: &mut Invocation<'_>) -> anyhow::Result<Vec<Value>> {
    let paths = &call.args.positional;
    ensure!(!paths.is_empty(), usage_error("Error: Must specify at least one file"));
    // The action in a file would silently be the opposite of the flag.
    ensure!(
        ["allow", "deny"].iter().all(|flag| !call.args.is_set(flag)),
        "-allow and -deny cannot be combined with -file: set Action in the file"
    );
    let read_file = |path: &String| {
        let json = call.read_text(&if path == "-" { path.clone() } else { format!("@{path}") })?;
        let fields = serde_json::from_str(&json);
        fields.map(Value::Object).with_context(|| format!("Error: {path} is not an intention"))
    };
    paths.iter().map(read_file).collect()
}

/// Returns the name of the `Source` or the `Destination` of a request.
fn service(intention: &Value, side: &str) -> String {
    qualified(
        text_field(intention, &format!("{side}NS")),
        text_field(intention, &format!("{side}Name")),
    )
}

/// Names a request in messages. It shows the fields as the user wrote them, because the server may refuse them.
fn describe(intention: &Value) -> String {
    let effect = action_or_permissions(
        text_field(intention, "Action"),
        list(intention, "Permissions").len(),
    );
    summary(&service(intention, "Source"), &service(intention, "Destination"), &effect)
}

/// Returns false if there is no intention with the same source and destination.
fn replace(client: &mut ApiClient, intention: &Value) -> anyhow::Result<bool> {
    let source = service(intention, "Source");
    let destination = service(intention, "Destination");
    let names = pair(&source, &destination);
    let Some(existing) = read(client, EXACT, &names)? else { return Ok(false) };
    let body = intention.to_string();
    // Intentions that were written as configuration entries have no ID.
    let response = match &*existing.id {
        "" => client.put(EXACT, &names, body),
        id => client.put(&format!("{INTENTIONS}/{id}"), &[], body),
    };
    response.read_body(format!("Error replacing intention \"{}\"", describe(intention)))?;
    Ok(true)
}
