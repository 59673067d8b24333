//! `keygen`: generates a key for the LAN pool, or a shared secret.

use base64::{Engine, engine::general_purpose::STANDARD};
use rand::{TryRng, rngs::SysRng};

use super::{CliCommand, Invocation};

/// AES-256.
const KEY_LEN: usize = 32;

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "keygen",
    about: "Generate a gossip encryption key",
    usage: "",
    help: "Generates a random 32-byte key in base64 for the setting encrypt or the flag -encrypt.\n\
           Another such key can be the shared secret of all agents (CAUSEWAY_SHARED_SECRET).",
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    call.print(generate()?)
}

/// Returns a new gossip key in base64.
pub fn generate() -> anyhow::Result<String> {
    let mut key = [0; KEY_LEN];
    SysRng.try_fill_bytes(&mut key)?;
    Ok(STANDARD.encode(key))
}
