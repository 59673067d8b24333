//! Runs the command of a container that is not a command of Causeway, such as `sh -c …`, as the entrypoint of Consul's image
//! does. The commands of Causeway take precedence over programs of the same name, such as `watch`.

use std::{
    env,
    io::ErrorKind,
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode},
};

use cli::{StartContext, account::IMAGE, help};

use crate::config::environment::is_consul;

/// Exit codes, as in shells.
const CANNOT_EXECUTE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// Programs that Compose files for Consul's image often run.
const EXPECTED_PROGRAMS: [&str; 4] = ["sh", "bash", "curl", "wget"];

/// Replaces this process by the program that the command names. Returns an exit code if that fails, and `None` if Causeway
/// has to handle the command.
pub fn run_other_program(start: &StartContext) -> Option<ExitCode> {
    let mut words = env::args_os().skip(1);
    let program = words.next()?;
    let name = program.to_string_lossy();
    let is_entrypoint = start.env.contains_key(IMAGE) && !is_consul(&start.program);
    let is_own = name.starts_with('-') || is_consul(&program) || help::is_first_word(start, &name);
    if !is_entrypoint || is_own || start.env.contains_key("COMP_LINE") {
        return None;
    }

    // The program keeps the secrets in the environment, because a script may start the agent.
    let error = Command::new(&program).args(words).exec();
    if error.kind() != ErrorKind::NotFound {
        eprintln!("cannot run {name}: {error}");
        return Some(CANNOT_EXECUTE.into());
    }
    // Other names are more likely misspelled commands of Causeway.
    EXPECTED_PROGRAMS.iter().any(|expected| Path::new(&program).ends_with(expected)).then(|| {
        let version = env!("CARGO_PKG_VERSION");
        eprintln!(
            "cannot run {name}: this image has no such program. Only causeway:{version}-shell has sh, curl and wget, and it has no bash"
        );
        NOT_FOUND.into()
    })
}
