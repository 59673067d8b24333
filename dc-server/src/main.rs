//! Entry point of the `causeway` binary.

use std::{env, io, process::ExitCode};

use cli::{Io, StartContext, account::IMAGE, release::Revision, terminal::Terminal};
use dc_server::{commands::COMMANDS, config::environment, entrypoint};

/// Responses are built from many small allocations, which are cheaper with this allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut args = env::args_os().peekable();
    let program = args.next().unwrap_or_default().to_string_lossy().into_owned();
    let variables = environment::variables();
    args.next_if(|first| variables.contains_key(IMAGE) && environment::is_consul(first));
    let name = program.rsplit('/').next().unwrap_or_default();
    let start = StartContext {
        program: name.to_owned(),
        args: args.collect(),
        env: variables,
        executable: env::current_exe().unwrap_or_default(),
        working_dir: env::current_dir().unwrap_or_default(),
        commands: COMMANDS,
        // `make release` sets these variables.
        revision: Revision {
            commit: option_env!("CAUSEWAY_REVISION").unwrap_or_default(),
            date: option_env!("CAUSEWAY_BUILD_DATE").filter(|date| !date.is_empty()),
        },
    };
    if let Some(code) = entrypoint::run_other_program(&start) {
        return code;
    }

    let mut input = io::stdin();
    let mut out = io::stdout();
    let mut err = io::stderr();
    let io = Io::new(&mut input, &mut out, &mut err).on_terminal(Terminal::of(io::stdout()));
    cli::execute(&start, io)
}
