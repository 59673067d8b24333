//! `exec`: runs a command on many nodes. The agents do it in `lan_agent::remote_exec`.
//!
//! ```text
//! create a session ──▶ write the job ──▶ fire the event ──▶ print results ──▶ destroy the session
//! ```
//!
//! The end of the session deletes all keys of the job and stops the commands that are still running.
//! If this program dies, the session ends with its TTL.

mod job;
mod results;

use std::{io::Write, time::Duration};

use anyhow::{Context, ensure};
use api::{
    remote_exec::{JobSpec, PREFIX, REMOTE_EXEC},
    rpc::event::UserEvent,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use primitives::duration;
use tokio::time::Instant;
use uuid::Uuid;

use self::{job::Job, results::JobResults};
use super::{ArgumentCount, CliCommand, Invocation, usage_error};
use crate::api_client::Completion;

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "exec",
    about: "Run a command on many nodes",
    usage: "[options] [-|command...]",
    arguments: ArgumentCount::Any,
    help: "Runs a command on all nodes of a datacenter, or on those that match the filters, and\n\
           prints their output. With -, runs a script from standard input. Only agents with\n\
           disable_remote_exec = false take part.\n\n\
           Ends when no node has answered for a while (-wait) or with Ctrl-C. Nodes that still\n\
           run the command stop it then. The exit code is 2 if it has failed on a node.\n\n    \
           $ % exec uptime\n    \
           $ % exec -service=web -tag=v2 'systemctl reload nginx'\n    \
           $ % exec -node='^db-' - < check.sh",
    flags: flags! {
        "node=regex" => "Only nodes whose name matches.",
        "service=regex" => "Only nodes with a service whose name matches.",
        "tag=regex" => "Only nodes with a service that has a matching tag. Requires -service.",
        "prefix=prefix" =>
            "Prefix of the keys for the command and its results. The default is _rexec.",
        "shell" => "Run the command with a shell. The default is true.",
        "wait=duration" =>
            "End after this time without any answer, or twice this time while a node is still running the command. The default is 2s.",
        "wait-repl=duration" =>
            "Time for the replication of the command to all servers, before the nodes read it. The default is 200ms.",
        "verbose" => "Report each step.",
    },
    ..CliCommand::for_datacenter(run)
};

const WAIT: Duration = Duration::from_secs(2);
const REPLICATION_WAIT: Duration = Duration::from_millis(200);

/// Exit code if the command has failed on a node, as in Consul.
const FAILED_ON_NODE: u8 = 2;

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let wait = duration_flag(call, "wait", WAIT)?;
    let replication_wait = duration_flag(call, "wait-repl", REPLICATION_WAIT)?;
    let spec = spec(call, wait)?;
    let filter = |name: &str| call.args.value(name).unwrap_or_default().into();
    let event = UserEvent {
        id: Uuid::nil(),
        name: REMOTE_EXEC.into(),
        payload: Bytes::new(),
        node_filter: filter("node"),
        service_filter: filter("service"),
        tag_filter: filter("tag"),
    };
    event.validate()?;
    let mut client = call.client()?;
    client.catch_interrupts()?;
    let mut job = Job::create(client, call.client()?, call.args.value("prefix").unwrap_or(PREFIX))?;
    let outcome = run_job(call, &mut job, &spec, replication_wait, wait);
    if let Err(error) = job.end() {
        writeln!(call.io.err, "{error:#}")?;
    }
    outcome
}

fn duration_flag(call: &Invocation<'_>, name: &str, default: Duration) -> anyhow::Result<Duration> {
    let value = call.args.value(name).map(duration::parse).transpose();
    Ok(value.with_context(|| format!("invalid value for -{name}"))?.unwrap_or(default))
}

/// Reads what to run from the arguments or from standard input.
fn spec(call: &mut Invocation<'_>, wait: Duration) -> anyhow::Result<JobSpec> {
    let has_shell = call.shell().is_some();
    let args = call.args.positional.clone();
    let wait = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
    let spec = JobSpec { wait, ..JobSpec::default() };
    if args == ["-"] {
        ensure!(has_shell, "Cannot configure -shell=false when reading from stdin");
        let script = BASE64_STANDARD.encode(call.read_data("-")?);
        ensure!(!script.is_empty(), "the script on standard input is empty");
        return Ok(JobSpec { script: Some(script), ..spec });
    }
    let is_empty = args.iter().all(String::is_empty);
    ensure!(!is_empty, usage_error("Must specify a command to execute"));
    Ok(if has_shell {
        JobSpec { command: Some(args.join(" ")), ..spec }
    } else {
        JobSpec { args: Some(args), ..spec }
    })
}

/// Runs a job and prints its results.
fn run_job(
    call: &mut Invocation<'_>,
    job: &mut Job,
    spec: &JobSpec,
    replication_wait: Duration,
    wait: Duration,
) -> anyhow::Result<()> {
    let is_verbose = call.args.is_set("verbose");
    let start = Instant::now();
    // Unless all nodes have answered.
    call.exit_code = 1;
    job.write(spec)?;
    if is_verbose {
        call.print(format!("Created remote execution session: {}", job.keys.session))?;
        call.print("Uploaded remote execution spec")?;
    }
    if job.client.pause(replication_wait) == Completion::Interrupted {
        return Ok(());
    }
    let event_id = job.fire(&call.args.parameters(&["node", "service", "tag"]))?;
    if is_verbose {
        call.print(format!("Fired remote execution event: {event_id}"))?;
    }
    let mut results = JobResults::new(is_verbose);
    match job.follow(&mut results, wait, &mut call.io)? {
        Completion::Interrupted => return Ok(()),
        Completion::Finished => results.finish(&mut call.io.out)?,
    }
    if is_verbose {
        call.print(format!("Completed in {:.2} seconds", start.elapsed().as_secs_f64()))?;
    }
    if results.is_empty() {
        let hint = "no node has run the command: only agents with disable_remote_exec = false do, and their \
                    agent token needs key_prefix \"_rexec/\" { policy = \"write\" }";
        writeln!(call.io.err, "{hint}")?;
    }
    call.exit_code = if results.is_success() { 0 } else { FAILED_ON_NODE };
    Ok(())
}
