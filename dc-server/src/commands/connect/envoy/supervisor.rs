//! Restarts Envoy when its token is rejected and `-token-file` has another one.
//!
//! Envoy only reads its token from the bootstrap file. So with a token file, the command runs itself as a child, which
//! becomes Envoy, and ends with it. A token that still works causes no restart.

use std::{
    collections::BTreeMap,
    env,
    io::Write,
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Child, Command, ExitStatus},
    time::Duration,
};

use answers::access::TokenSecret;
use anyhow::Context;
use cli::{
    Invocation,
    api_client::{ApiClient, Completion},
};
use client::token::read_file;
use rustix::process::{Pid, Signal, kill_process};

/// Environment variable that marks the child.
const CHILD: &str = "CAUSEWAY_ENVOY_CHILD";

/// How soon the end of Envoy is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The file is read less often: while it has another token, each check is a request to a server.
const POLLS_PER_CHECK: u64 = 8;

pub(super) fn is_child(env: &BTreeMap<String, String>) -> bool {
    env.contains_key(CHILD)
}

/// Runs until Envoy ends, and sets the exit code to its one.
pub(super) fn run(call: &mut Invocation<'_>, token_file: &str) -> anyhow::Result<()> {
    let mut token = read_file(token_file)?;
    let mut client = call.client()?;
    client.catch_interrupts()?;
    let mut envoy = start()?;
    let mut polls = 0_u64;
    let status = loop {
        if let Some(status) = envoy.try_wait()? {
            break status;
        }
        polls += 1;
        let may_change = polls.is_multiple_of(POLLS_PER_CHECK)
            && read_file(token_file).is_ok_and(|found| found != token);
        let replacement = match (client.pause(POLL_INTERVAL), may_change) {
            (Completion::Interrupted, _) => break stop(&mut envoy)?,
            (Completion::Finished, false) => continue,
            (Completion::Finished, true) => match valid_token(&mut client) {
                TokenCheck::Interrupted => break stop(&mut envoy)?,
                TokenCheck::Valid(valid) if valid != token => valid,
                TokenCheck::Valid(_) | TokenCheck::Unknown => continue,
            },
        };
        writeln!(
            call.io.err,
            "The token is rejected: restarting Envoy with the one in {token_file}"
        )?;
        stop(&mut envoy)?;
        (token, envoy) = (replacement, start()?);
    };
    // Like a shell.
    call.exit_code = status.code().or(status.signal().map(|it| 128 + it)).unwrap_or(1) as u8;
    Ok(())
}

enum TokenCheck {
    Valid(String),
    /// The agent does not answer, or rejects both tokens.
    Unknown,
    Interrupted,
}

/// Asks the agent for the token of the client, which only takes the one in the file after a rejection.
fn valid_token(client: &mut ApiClient) -> TokenCheck {
    match client.get_unless_interrupted("/v1/acl/token/self", &[("stale", "")]) {
        Ok(None) => TokenCheck::Interrupted,
        Ok(Some(response)) => response
            .json()
            .map_or(TokenCheck::Unknown, |token: TokenSecret| TokenCheck::Valid(token.secret_id)),
        Err(_) => TokenCheck::Unknown,
    }
}

fn start() -> anyhow::Result<Child> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("causeway").args(env::args_os().skip(1)).env(CHILD, "1");
    command.spawn().context("cannot start Envoy")
}

fn stop(envoy: &mut Child) -> anyhow::Result<ExitStatus> {
    kill_process(Pid::from_child(envoy), Signal::TERM)?;
    Ok(envoy.wait()?)
}
