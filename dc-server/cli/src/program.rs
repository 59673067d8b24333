//! The programs of users that `lock` and `watch` run.

use std::{
    ffi::{OsStr, OsString},
    process::Command,
};

use host::programs;

/// With a shell, the arguments are one command line. There must be at least one.
pub(crate) fn command<C: From<Command>>(shell: Option<&str>, args: &[OsString]) -> C {
    let mut command: Command = programs::command(shell.map_or(&*args[0], OsStr::new));
    match shell {
        Some(_) => command.arg("-c").arg(args.join(OsStr::new(" "))),
        None => command.args(&args[1..]),
    };
    command.into()
}
