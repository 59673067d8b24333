//! Commands about an agent itself: `info`, `join`, `leave`, `force-leave`, `monitor` and `reload`.

use std::{collections::BTreeMap, io::Write};

use anyhow::{Context, bail, ensure};
use client::ApiRequest;
use serde_json::Value;

use super::{ArgumentCount, CliCommand, FORMAT, Invocation, response::ReadResponse, usage_error};
use crate::api_client::Completion;

pub(super) const INFO: CliCommand = CliCommand {
    name: "info",
    about: "Show agent runtime statistics",
    help: "Shows runtime statistics of an agent by section: services and checks of the node and\n\
           their last synchronisation, build, Raft and gossip pools.\n\n    \
           $ % info\n    $ % info -format=json | jq -r .raft.state",
    flags: flags![FORMAT],
    ..CliCommand::for_agent(info)
};

fn info(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let agent: Value = call.get_json("/v1/agent/self", &[], "Error querying agent")?;
    let Some(Value::Object(stats)) = agent.get("Stats") else {
        bail!("Agent provided invalid stats");
    };
    if call.wants_json()? {
        return call.print_json(&agent["Stats"]);
    }
    let sections: BTreeMap<&String, &Value> = stats.iter().collect();
    for (section, values) in sections {
        call.print(format!("{section}:"))?;
        let values: BTreeMap<&String, &Value> = values.as_object().into_iter().flatten().collect();
        for (name, value) in values {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            call.print(format!("\t{name} = {value}"))?;
        }
    }
    Ok(())
}

pub(super) const JOIN: CliCommand = CliCommand {
    name: "join",
    about: "Make an agent join a gossip pool",
    usage: "[options] address ...",
    arguments: ArgumentCount::Any,
    help: "Makes the agent join the pool of the members at the given addresses. Succeeds if at\n\
           least one of them is reachable.\n\n    $ % join 10.0.0.2\n    $ % join -wan 10.1.0.2:8302",
    flags: flags! {
        "wan" => "Join the WAN pool: the addresses are servers of other datacenters.",
    },
    ..CliCommand::for_agent(join)
};

fn join(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let addresses = &call.args.positional;
    let missing = "At least one address to join must be specified.";
    ensure!(!addresses.is_empty(), usage_error(missing));
    let query = call.args.switches(&["wan"]);
    let mut client = call.client()?;
    let mut joined = 0;
    for address in addresses {
        let response = client.put(&format!("/v1/agent/join/{address}"), &query, "");
        match response.and_then(|response| response.ok()) {
            Ok(_) => joined += 1,
            Err(error) => writeln!(call.io.err, "Error joining address '{address}': {error:#}")?,
        }
    }
    ensure!(joined > 0, "Failed to join any nodes.");
    call.print(format!("Successfully joined cluster by contacting {joined} nodes."))
}

pub(super) const LEAVE: CliCommand = CliCommand {
    name: "leave",
    about: "Make an agent leave gracefully and stop",
    help: "Makes the agent leave the cluster gracefully and stop. A server with a site refuses if\n\
           the datacenter would then not survive the loss of every site.",
    flags: flags! {
        "force" => "Leave even if a site then has no voter, or half of them or more.",
    },
    ..CliCommand::for_agent(leave)
};

pub(super) const FORCE_LEAVE: CliCommand = CliCommand {
    name: "force-leave",
    about: "Mark a failed member as left",
    usage: "[options] name",
    arguments: ArgumentCount::One,
    help: "Marks a failed member as left, so that other members no longer expect it to return. A\n\
           member that is still alive rejoins.",
    flags: flags! {
        "prune" => "Also remove it from the list of members.",
        "wan" => "Name a member of the WAN pool as node.datacenter.",
    },
    ..CliCommand::for_agent(force_leave)
};

fn leave(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    call.client()?
        .put("/v1/agent/leave", &call.args.switches(&["force"]), "")
        .read_body("Error leaving")?;
    call.print("Graceful leave complete")
}

fn force_leave(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let missing = "A single node name must be specified to force leave.";
    let name = call.args.positional.first().context(usage_error(missing))?;
    let query = call.args.switches(&["prune", "wan"]);
    call.client()?
        .put(&format!("/v1/agent/force-leave/{name}"), &query, "")
        .read_body("Error force leaving")
        .map(drop)
}

pub(super) const MONITOR: CliCommand = CliCommand {
    name: "monitor",
    about: "Stream the log of an agent",
    help: "Streams the log of an agent until Ctrl-C or until the agent stops. The log level does\n\
           not depend on that of the agent: it can be debug even if the agent logs at level\n\
           info. Lines that arrive faster than they are read are dropped and counted.\n\n    \
           $ % monitor -log-level=debug\n    $ % monitor -log-json | jq .fields.message",
    flags: flags! {
        "log-level=level" => "Log level: trace, debug, info, warn or err. The default is info.",
        "log-json" => "Print JSON lines instead of text.",
    },
    ..CliCommand::for_agent(monitor)
};

fn monitor(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut query = vec![("loglevel", call.args.value("log-level").unwrap_or("INFO"))];
    if call.args.is_set("log-json") {
        query.push(("logjson", ""));
    }
    let request = ApiRequest::get("/v1/agent/monitor", &query);
    match call.client()?.follow(request, &mut call.io.out, "Error starting monitor")? {
        Completion::Interrupted => Ok(()),
        Completion::Finished => {
            bail!("the stream was closed: the agent has stopped or is unreachable")
        }
    }
}

pub(super) const RELOAD: CliCommand = CliCommand {
    name: "reload",
    about: "Reload the configuration of an agent",
    help: "Reloads the configuration files of the agent, like SIGHUP. Changes to services,\n\
           checks, watches, the log level, certificates and node metadata take effect\n\
           immediately, without lost requests. Lists keys that require a restart. If the\n\
           configuration is invalid, nothing changes, and the exit code is 1.\n\n    \
           $ % validate /etc/consul.d && % reload",
    ..CliCommand::for_agent(reload)
};

fn reload(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let warning = call.client()?.put("/v1/agent/reload", &[], "").read_body("Error reloading")?;
    call.print("Configuration reload triggered")?;
    if !warning.is_empty() {
        writeln!(call.io.err, "{}", String::from_utf8_lossy(&warning))?;
    }
    Ok(())
}
