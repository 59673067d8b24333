//! `keyring`: lists and changes the gossip keys of all datacenters. The output is Consul's.

use anyhow::bail;
use api::rpc::keyring::PoolKeys;
use hyper::Method;

use super::{CliCommand, Invocation, response::ReadResponse, usage_error};

const PATH: &str = "/v1/operator/keyring";

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "keyring",
    about: "Manage gossip encryption keys",
    help: "Lists and changes the keys that encrypt the gossip between agents. Changes apply\n\
           to all datacenters, or with -local-only to that of the agent. To replace the key of\n\
           one datacenter without losing members:\n\n    \
           $ % keygen\n    \
           $ % keyring -local-only -install=NEW_KEY\n    \
           $ % keyring -local-only -use=NEW_KEY\n    \
           $ % keyring -local-only -remove=OLD_KEY\n\n\
           Agents that are offline in the meantime get the new key when they return.",
    flags: flags! {
        "install=key" => "Install a key. Agents accept it, but do not use it yet.",
        "use=key" => "Encrypt with an installed key. Waits until all live agents have it.",
        "remove=key" => "Remove a key. Waits until all live agents encrypt with another one.",
        "force" => "With -use and -remove: go ahead without the agents that are not ready in time.",
        "list" => "List the keys, and how many agents have each of them.",
        "list-primary" => "List the keys that agents encrypt with.",
        "local-only" => "List or change only the keys of the datacenter of the agent.",
        "relay-factor=number" => "From 0 to 5. Accepted for Consul's scripts.",
    },
    ..CliCommand::for_agent(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let lists = call.args.switches(&["list", "list-primary"]);
    let changes = call.args.parameters(&["install", "use", "remove"]);
    let mut query = call.args.parameters(&["relay-factor"]);
    for (name, _) in call.args.switches(&["local-only", "force"]) {
        query.push((name, "true"));
    }
    match (&lists[..], &changes[..]) {
        ([(list, _)], []) => print_keys(call, list, &query),
        ([], [(change, key)]) => send_change(call, change, key, &query),
        ([], []) => {
            let text = "One of -list, -list-primary, -install, -use and -remove is required";
            bail!(usage_error(text))
        }
        _ => bail!(usage_error("Only a single action is allowed")),
    }
}

fn print_keys(call: &mut Invocation<'_>, list: &str, query: &[(&str, &str)]) -> anyhow::Result<()> {
    let is_primary = list == "list-primary";
    let kind = if is_primary { "primary " } else { "" };
    call.print(format!("==> Gathering installed {kind}encryption keys..."))?;
    let pools: Vec<PoolKeys> = call.get_json(PATH, query, "error")?;
    for pool in pools {
        let segment = match pool.segment.as_str() {
            "" => String::new(),
            segment => format!(" [{segment}]"),
        };
        call.print(format!("\n{} (LAN){segment}:", pool.datacenter))?;
        for (key, nodes) in if is_primary { pool.primary_keys } else { pool.keys } {
            call.print(format!("  {key} [{nodes}/{}]", pool.num_nodes))?;
        }
    }
    Ok(())
}

fn send_change(
    call: &mut Invocation<'_>,
    change: &str,
    key: &str,
    query: &[(&str, &str)],
) -> anyhow::Result<()> {
    let (method, text) = match change {
        "install" => (Method::POST, "Installing new gossip encryption key..."),
        "use" => (Method::PUT, "Changing primary gossip encryption key..."),
        _ => (Method::DELETE, "Removing gossip encryption key..."),
    };
    call.print(format!("==> {text}"))?;
    let body = serde_json::json!({ "Key": key }).to_string();
    call.client()?.send(method, PATH, query, body.into()).read_body("error").map(drop)
}
