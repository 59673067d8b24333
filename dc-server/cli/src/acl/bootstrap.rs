//! `acl bootstrap`

use anyhow::ensure;
use serde_json::{Value, json};

use super::{kinds, output};
use crate::{CliCommand, FORMAT, Invocation, flags::ArgumentCount, response::ReadResponse};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "acl bootstrap",
    about: "Create the first management token",
    usage: "[options] [FILE]",
    arguments: ArgumentCount::One,
    help: "Creates a token with all permissions. This works once; afterwards, use that token to\n\
           create others.\n\n    $ % acl bootstrap\n\n\
           Choose its secret ID, a UUID, with a file, or with \"-\" for standard input:\n\n    \
           $ uuidgen | % acl bootstrap -",
    flags: flags![FORMAT],
    ..CliCommand::for_datacenter(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    call.wants_json()?;
    let secret = match call.args.positional.first() {
        None => None,
        Some(path) if path == "-" => {
            let secret = call.read_text(path)?.trim().to_owned();
            ensure!(!secret.is_empty(), "standard input does not contain a secret");
            Some(secret)
        }
        Some(path) => Some(client::token::read_file(path)?),
    };
    let body = secret.map_or(String::new(), |it| json!({ "BootstrapSecret": it }).to_string());
    let created: Value =
        call.client()?.put("/v1/acl/bootstrap", &[], body).read_json("Failed ACL bootstrapping")?;
    output::print(call, &kinds::TOKEN, &created)
}
