//! Starts other programs: checks, handlers, commands of users, and Envoy.
//!
//! They inherit the environment, because scripts rely on variables such as `CONSUL_HTTP_TOKEN`. The variables with
//! which an agent proves its identity are removed: scripts print their environment, and pass it on.

use std::{ffi::OsStr, process::Command};

/// `CONSUL_LOCAL_CONFIG` can contain every secret of the configuration.
const SECRET_VARIABLES: [&str; 3] =
    ["CAUSEWAY_SHARED_SECRET", "CONSUL_INTRO_TOKEN", "CONSUL_LOCAL_CONFIG"];

/// Returns a command of the standard library or of tokio that runs `program` without the secrets of the agent.
pub fn command<C: From<Command>>(program: impl AsRef<OsStr>) -> C {
    let mut command = Command::new(program);
    for name in SECRET_VARIABLES {
        command.env_remove(name);
    }
    command.into()
}
