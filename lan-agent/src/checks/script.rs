//! Runs a script of the operator: exit code 0 is passing, 1 warning, any other critical.
//!
//! The rules are those of Nagios plugins, except that every code above 1 is critical. The end of
//! the output becomes the output of the check.

use std::time::Duration;

use api::catalog::CheckStatus;
use primitives::duration;

use super::{
    CheckResult,
    process::{CheckProgram, ProgramEnd, ProgramRun},
};

pub(super) async fn check(program: &mut CheckProgram) -> CheckResult {
    let (end, output) = match program.run().await {
        Ok(ProgramRun { end, output }) => (end, output.captured()),
        Err(error) => return CheckResult::critical(error.to_string()),
    };
    match end {
        ProgramEnd::Exited(status) => {
            CheckResult { health: health_from_exit_code(status.code()), output }
        }
        ProgramEnd::TimedOut => CheckResult::critical(timeout_message(program.timeout, output)),
        ProgramEnd::OutputTooLong => {
            CheckResult::critical(format!("The check was killed: too much output\n\n{output}"))
        }
    }
}

/// Maps an exit code to a status; `None` if a signal ended the program.
pub(super) fn health_from_exit_code(code: Option<i32>) -> CheckStatus {
    match code {
        Some(0) => CheckStatus::Passing,
        Some(1) => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    }
}

/// Returns the message for a timeout, with the output so far.
pub(super) fn timeout_message(timeout: Duration, output: String) -> String {
    let reason = format!("Timed out ({}) running check", duration::format(timeout));
    if output.is_empty() { reason } else { format!("{reason}\n\n{output}") }
}
