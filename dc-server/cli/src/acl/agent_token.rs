//! `acl set-agent-token`

use anyhow::{Context, bail, ensure};
use api::token_name::TokenName;
use serde_json::json;

use crate::{CliCommand, Invocation, flags::ArgumentCount, response::ReadResponse, usage_error};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "acl set-agent-token",
    about: "Set a token that an agent uses",
    usage: "[options] TYPE TOKEN",
    arguments: ArgumentCount::Two,
    help: "Sets a token that the agent uses for its own requests. After a restart, it uses the\n\
           configured one again unless acl.enable_token_persistence is true. TYPE is:\n\n    \
           agent                             registers the node\n    \
           config_file_service_registration  registers services in configuration files\n    \
           default                           for requests without a token\n    \
           dns                               for DNS\n    \
           recovery                          permits access to the agent without a server\n    \
           replication                       for replication from the primary datacenter\n\n\
           TOKEN is the secret ID. \"@file\" reads it from a file, \"-\" from standard input.\n\n    \
           $ % acl set-agent-token agent @agent.token",
    ..CliCommand::for_agent(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let [name, argument] = call.args.positional.as_slice() else {
        bail!(usage_error("Must specify the type and the token."));
    };
    let token = match name.as_str() {
        // Before Consul 1.11, it was called `master`.
        "recovery" | "master" => Some(TokenName::AgentRecovery),
        name => TokenName::parse(name),
    };
    let token = token.with_context(|| usage_error(format!("Unknown token type {name:?}")))?;
    let secret = call.read_text(argument)?;
    // An empty argument removes the token, an empty file is a mistake.
    ensure!(argument.is_empty() || !secret.trim().is_empty(), "{argument} contains no token");
    let path = format!("/v1/agent/token/{}", token.as_str());
    let body = json!({ "Token": secret.trim() }).to_string();
    call.client()?.put(&path, &[], body).read_body(format!("Failed to set the {name} token"))?;
    call.print(format!("ACL token {name:?} set successfully"))
}
