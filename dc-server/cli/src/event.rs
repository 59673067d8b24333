//! `event`: fires an event.

use answers::CreatedRecord;
use anyhow::{Context, bail, ensure};

use super::{ArgumentCount, CliCommand, Invocation, response::ReadResponse, usage_error};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "event",
    about: "Fire an event in a datacenter",
    usage: "[options] [payload]",
    arguments: ArgumentCount::Any,
    data_from: Some(0),
    help: "Sends an event to all agents of a datacenter. They pass it to the handlers of their\n\
           watches. An event has a name and a payload of up to about 1,000 bytes. Filters select\n\
           the nodes that receive it.\n\n    \
           $ % event -name=deploy 1.4.2\n    \
           $ % event -name=reload -service=web -tag=canary\n    \
           $ % event -name=backup -node='^db-' -datacenter=dc2",
    flags: flags! {
        "name=name" => "Name of the event. Required.",
        "node=regex" => "Regular expression. Only nodes with a matching name receive the event.",
        "service=regex" =>
            "Regular expression. Only nodes with a matching service receive the event.",
        "tag=regex" =>
            "Regular expression. The service must have a matching tag. Requires -service.",
    },
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let args = call.args;
    let name = args.text("name").context(usage_error("Event name must be specified"))?;
    ensure!(args.positional.len() <= 1, usage_error("Too many command line arguments."));
    if args.text("service").is_none() && args.text("tag").is_some() {
        bail!("Cannot provide tag filter without service filter.");
    }
    let filters = args.parameters(&["node", "service", "tag"]);
    let payload = call.data.first().cloned().unwrap_or_default().into_encoded_bytes();
    let event: CreatedRecord = call
        .client()?
        .put(&format!("/v1/event/fire/{name}"), &filters, payload)
        .read_json("Error firing event")?;
    call.print(format!("Event ID: {}", event.id))
}
