//! `operator accept`: ends a warning of the status that needs no repair.

use anyhow::Context;
use api::rpc::rebuild::AcceptableWarning;

use crate::{ArgumentCount, CliCommand, Invocation, response::ReadResponse};

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "operator accept",
    about: "End a warning about a rebuilt or a joined datacenter",
    usage: "[options] WARNING",
    arguments: ArgumentCount::One,
    help: "Ends a warning of \"% status\" for one datacenter. WARNING is one of:\n\n  \
           empty-state     The datacenter was rebuilt, and no snapshot will be restored.\n                  \
           What it has lost then counts as absent. Needs operator:write.\n  \
           merged-tokens   The tokens from a rebuilt primary were checked. Needs acl:write.\n  \
           joined-records  The datacenter has joined with its own tokens, policies, roles and\n                  \
           configuration entries. Makes them valid in all datacenters.\n                  \
           Needs acl:write in the primary datacenter.\n\n    \
           $ % operator accept -datacenter=dc2 empty-state",
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let name = call.required_argument("WARNING")?;
    let warning = AcceptableWarning::from_name(name).with_context(|| {
        let known = AcceptableWarning::ALL.map(AcceptableWarning::as_str).join(", ");
        format!("unknown warning {name:?}: choose one of {known}")
    })?;

    let name = warning.as_str();
    let response = call.client()?.put(&format!("/v1/operator/accept/{name}"), &[], "");
    if response.read_json("Error accepting the warning")? {
        call.print(format!("Accepted {name}"))
    } else {
        call.print(format!(
            "This datacenter has no warning {name}. Select another one with -datacenter."
        ))
    }
}
