//! `watch`: prints a value, or runs a handler whenever it changes.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use anyhow::{Context, anyhow, ensure};
use api::watch::{WatchProgress, WatchTarget, definition::read_view};
use hyper::StatusCode;
use primitives::boolean;
use serde_json::{Map, Value};

use super::{
    ArgumentCount, CliCommand, FILTER, Invocation, JSON_INDENT, flags::ParsedArgs,
    response::ReadResponse, usage_error,
};
use crate::{
    api_client::{ApiClient, Completion},
    program,
};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "watch",
    about: "Watch keys, services, nodes, checks, events or certificates",
    usage: "[options] [program...]",
    arguments: ArgumentCount::Any,
    data_from: Some(0),
    help: "Watches keys, services, nodes, checks or events. Without a program, prints the current\n\
           value as JSON and exits. With a program, runs it now and after each change, with the\n\
           JSON on standard input and the index in CONSUL_INDEX, until the program fails or is\n\
           interrupted. The program is passed to a shell ($SHELL, or /bin/sh) unless\n\
           -shell=false is given.\n\n\
           For events, the program gets the last ones that the agent has received, and then only\n\
           new ones. It does not run without events.\n\n    \
           $ % watch -type=service -service=web -passingonly=true\n    \
           $ % watch -type=keyprefix -prefix=app/ './render.sh > /etc/app.conf'\n    \
           $ % watch -type=checks -state=critical -shell=false ./page\n    \
           $ % watch -type=event -name=deploy ./deploy.sh\n\n\
           The type federation reports new events of the timeline, such as a lost datacenter.\n\n\
           The types connect_roots and connect_leaf watch certificates of the service mesh. A leaf\n\
           certificate comes with its private key.\n\n    \
           $ % watch -type=connect_leaf -service=web ./install-certificate.sh",
    flags: flags! {
        "type=type" =>
            "Type of the watch: key, keyprefix, services, nodes, service, checks, event, federation, connect_roots or connect_leaf.",
        "key=key" => "Key to watch. For type key.",
        "prefix=prefix" => "Prefix of the keys to watch. For type keyprefix.",
        "service=name" => "Service to watch. For types service and connect_leaf; optional for type checks.",
        "tag=tag" => "Required tag of the instances. For type service. Can be repeated.",
        "passingonly=true|false" =>
            "Omit instances with checks that do not pass. For type service.",
        "state=state" => "State of the checks to watch, or any. For type checks.",
        "name=name" => "Name of the events to watch. The default is all events. For type event.",
        FILTER,
        "shell" => "Run the program with a shell. The default is true.",
    },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let filter = call.filter()?;
    let (view, filter) = view(call.args, filter)?;
    let mut client = call.client()?;
    // Report an unreachable agent immediately instead of retrying forever.
    client.get("/v1/agent/self", &[]).read_body("Error querying Consul agent")?;
    let mut progress = WatchProgress::default();
    loop {
        match poll(&mut client, &view, &filter, progress.index()) {
            Ok(None) => return Ok(()),
            Ok(Some((_, value))) if call.args.positional.is_empty() => {
                return call.print_indented(&value, JSON_INDENT);
            }
            Ok(Some((index, value))) => {
                if let Some(value) = progress.update(&view, index, value) {
                    run_handler(call, index, &value)?;
                }
            }
            Err(error) => {
                let pause = progress.record_failure();
                let kind = view.kind();
                writeln!(call.io.err, "watch of {kind} failed, retrying in {pause:?}: {error:#}")?;
                if client.pause(pause) == Completion::Interrupted {
                    return Ok(());
                }
            }
        }
    }
}

/// Reads the watch definition from the flags: its target and filter.
fn view(args: &ParsedArgs, filter: Option<String>) -> anyhow::Result<(WatchTarget, String)> {
    let mut parameters = Map::new();
    parameters.extend(filter.map(|filter| ("filter".to_owned(), filter.into())));
    for (name, value) in args.parameters(&["type", "key", "prefix", "service", "state", "name"]) {
        parameters.insert(name.to_owned(), value.into());
    }
    ensure!(parameters.contains_key("type"), usage_error("Watch type must be specified"));
    let tags: Vec<Value> =
        args.values("tag").filter(|tag| !tag.is_empty()).map(Value::from).collect();
    if !tags.is_empty() {
        parameters.insert("tag".to_owned(), tags.into());
    }
    if let Some(text) = args.text("passingonly") {
        let invalid = || format!("Failed to parse passingonly flag: invalid boolean {text:?}");
        let only_passing = boolean::parse(text).with_context(invalid)?;
        parameters.insert("passingonly".to_owned(), only_passing.into());
    }
    Ok(read_view(&parameters)?)
}

/// Waits for a change after the given index. Returns `None` if interrupted.
fn poll(
    client: &mut ApiClient,
    view: &WatchTarget,
    filter: &str,
    index: Option<u64>,
) -> anyhow::Result<Option<(u64, Value)>> {
    let (path, mut query) = view.path();
    query.extend(index.map(|index| ("index", index.to_string())));
    if !filter.is_empty() {
        query.push(("filter", filter.to_owned()));
    }
    let query: Vec<(&str, &str)> = query.iter().map(|(name, value)| (*name, &**value)).collect();
    let Some(response) = client.get_unless_interrupted(&path, &query)? else { return Ok(None) };
    let index = response.number("x-consul-index").unwrap_or(1);
    let value = match response.status {
        StatusCode::NOT_FOUND => view.value(None)?,
        _ => view.value(Some(&response.ok()?))?,
    };
    Ok(Some((index, value)))
}

/// Runs the handler. Returns an error if it fails.
fn run_handler(call: &mut Invocation<'_>, index: u64, value: &Value) -> anyhow::Result<()> {
    call.io.out.flush()?;
    let args = call.data;
    let mut child = program::command::<Command>(call.shell(), args)
        .env("CONSUL_INDEX", index.to_string())
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|error| anyhow!("Error starting handler: {}: {error}", args[0].display()))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The handler may ignore its standard input.
        let _ = writeln!(stdin, "{value}");
    }
    let status = child.wait()?;
    ensure!(status.success(), "Error executing handler: {status}");
    Ok(())
}
