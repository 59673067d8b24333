//! `lock`: runs a program while holding a lock or a place in a semaphore.
//!
//! ```text
//! LockEngine (decisions) ◀──▶ driver ──▶ exchange, requests ──▶ agent
//!   keys, lease                   └────▶ child, watchdog
//! ```

mod child;
mod driver;
mod engine;
mod exchange;
mod keys;
mod lease;
mod requests;
pub(super) mod task;
mod watchdog;

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use primitives::duration::{self, DurationError};
use tokio::runtime;

use self::{child::ProgramSpec, keys::LockKeys};
use super::{ArgumentCount, CliCommand, Invocation};
use crate::api_client::ApiClient;

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "lock",
    about: "Run a program while holding a lock",
    usage: "[options] PREFIX PROGRAM...",
    arguments: ArgumentCount::Any,
    data_from: Some(1),
    help: "Waits for the lock at a prefix of the key-value store, runs the program, and\n\
           releases the lock when the program has ended. With -n, up to that many programs\n\
           run at a time.\n\n\
           If the lock is lost, or cannot be confirmed, the program receives SIGTERM, and\n\
           SIGKILL five seconds later. It is gone before anybody else can get the lock. It\n\
           finds the fencing number of the lock in CAUSEWAY_LOCK_FENCE.\n\n    \
           $ % lock jobs/backup ./backup.sh\n    \
           $ % lock -n=3 -timeout=10s jobs/import './import.sh | tee log'\n    \
           $ % lock -datacenter=dc2 -shell=false jobs/report ./report --daily",
    flags: flags! {
        "child-exit-code" => "Exit with 2 if the program fails. The default is 0.",
        "monitor-retry=number" =>
            "Stop the program if checking the lock fails more often than this in sequence, with a pause of one second. By default, only failed renewals of the session stop it, after 9 seconds.",
        "n=number" => "Number of holders at a time. The default is 1.",
        "name=name" => "Name of the session. The default contains the program.",
        "pass-stdin" => "Pass standard input to the program.",
        "shell" => "Run the program with a shell. The default is true.",
        "timeout=duration" =>
            "How long to wait for the lock, for example 10s. The default is forever.",
        "try=duration" => "Deprecated name of -timeout.",
        "verbose" => "Report each step.",
    },
    ..CliCommand::for_datacenter(run)
};

/// Exit code of `-child-exit-code` if the program fails, as in Consul.
const PROGRAM_FAILED: u8 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
struct LockJob {
    keys: LockKeys,
    program: ProgramSpec,
    session_name: String,
    /// `None` to wait forever.
    timeout: Option<Duration>,
    monitor_retries: u32,
    is_verbose: bool,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    if let Some(processes) = call.env.get(watchdog::VARIABLE) {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(watchdog::run(processes.parse()?));
    }
    let job = job(call)?;
    // Accepted as in Consul. Outdated answers would be useless here.
    let client = ApiClient::new(&call.args.without(&["stale"]), call.env)?;
    let (runtime, agent) = client.into_parts();
    let is_successful = runtime.block_on(driver::run(agent, &job, &mut call.io.err))?;
    if !is_successful && call.args.is_set("child-exit-code") {
        call.exit_code = PROGRAM_FAILED;
    }
    Ok(())
}

fn job(call: &Invocation<'_>) -> anyhow::Result<LockJob> {
    let args = call.args;
    let limit = args.number::<i64>("n")?.unwrap_or(1);
    let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    let limit = limit.context("Lock holder limit must be positive")?;
    let (prefix, program) = match args.positional.split_first() {
        Some((prefix, program)) if !program.is_empty() => (prefix, program),
        _ => bail!("Key prefix and child command must be specified"),
    };
    let prefix = prefix.strip_prefix('/').unwrap_or(prefix);
    ensure!(limit == 1 || !prefix.is_empty(), "Lock setup failed: missing prefix");
    let timeout = match args.value("timeout").or(args.value("try")).map(duration::parse) {
        Some(Err(DurationError::Negative(_))) => Err(anyhow!("Timeout must be positive")),
        Some(Err(error)) => Err(anyhow!("invalid value for flag -timeout: {error}")),
        Some(Ok(timeout)) => Ok(Some(timeout).filter(|timeout| !timeout.is_zero())),
        None => Ok(None),
    }?;
    let monitor_retries = args.number("monitor-retry")?.unwrap_or(i64::from(u32::MAX));
    let monitor_retries = u32::try_from(monitor_retries).ok();
    let session_name = match args.text("name") {
        Some(name) => name.to_owned(),
        None => format!("Consul lock for '{}' at '{prefix}'", program.join(" ")),
    };
    Ok(LockJob {
        keys: LockKeys::new(prefix, limit),
        program: ProgramSpec {
            args: call.data.to_vec(),
            shell: call.shell().map(str::to_owned),
            pass_stdin: args.is_set("pass-stdin"),
        },
        session_name,
        timeout,
        monitor_retries: monitor_retries.context("Number for 'monitor-retry' must be >= 0")?,
        is_verbose: args.is_set("verbose"),
    })
}
