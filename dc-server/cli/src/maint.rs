//! `maint`: enables, disables and lists maintenance mode.

use std::collections::BTreeMap;

use answers::catalog::Check;
use anyhow::ensure;
use host::log::escape::escape;

use super::{CliCommand, Invocation, response::ReadResponse, usage_error};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "maint",
    about: "Control maintenance mode of a node or service",
    help: "Enables or disables maintenance mode of the agent's node or of one of its services.\n\
           Lookups omit instances in maintenance mode. Without flags, lists what is in\n\
           maintenance mode.\n\n    \
           $ % maint -enable -reason='new kernel'\n    $ % maint -disable\n    \
           $ % maint -enable -service=web",
    flags: flags! {
        "enable" => "Enable maintenance mode.",
        "disable" => "Disable maintenance mode.",
        "reason=text" => "Reason to display.",
        "service=id" => "ID of the service. The default is the whole node.",
    },
    ..CliCommand::for_agent(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let enable = call.args.is_set("enable");
    let disable = call.args.is_set("disable");
    let service = call.args.value("service");
    let reason = call.args.value("reason");
    ensure!(!enable || !disable, usage_error("Only one of -enable or -disable may be given."));
    ensure!(enable || reason.is_none(), usage_error("-reason can only be used with -enable."));
    if !enable && !disable {
        ensure!(service.is_none(), usage_error("-service requires -enable or -disable."));
        return show(call);
    }
    let path = match service {
        Some(id) => format!("/v1/agent/service/maintenance/{id}"),
        None => "/v1/agent/maintenance".to_owned(),
    };
    let mut query = vec![("enable", if enable { "true" } else { "false" })];
    query.extend(reason.map(|reason| ("reason", reason)));
    let state = if enable { "enabled" } else { "disabled" };
    call.client()?
        .put(&path, &query, "")
        .read_body(format!("Error: maintenance could not be {state}"))?;
    match service {
        Some(id) => call.print(format!("Service maintenance is now {state} for {id:?}")),
        None => call.print(format!("Node maintenance is now {state}")),
    }
}

/// Lists what is in maintenance mode.
fn show(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let checks: BTreeMap<String, Check> =
        call.get_json("/v1/agent/checks", &[], "Error getting checks")?;
    for check in checks.values().filter(|check| check.kind == "maintenance") {
        let (kind, label, id) = match check.service_id.as_str() {
            "" => ("Node", "Name:", check.node.as_str()),
            id => ("Service", "ID:", id),
        };
        let id = escape(id);
        let reason = escape(&check.notes);
        call.print(format!("{kind}:\n  {label:<7} {id}\n  Reason: {reason}\n"))?;
    }
    Ok(())
}
