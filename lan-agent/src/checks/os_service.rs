//! Checks a systemd unit: passing while it is active, warning while it starts or stops, otherwise
//! critical. Without systemd the check is critical and says so.

use std::{process::ExitStatus, time::Duration};

use api::{catalog::Text, definition::OUTPUT_LEN_MAX};
use primitives::duration;

use super::{
    CheckResult,
    process::{CheckProgram, ProgramEnd, ProgramRun, RunError},
};

/// Returns the program that asks systemd for a unit such as `nginx` or `nginx.service`.
pub(super) fn program(name: &str, timeout: Duration) -> CheckProgram {
    systemctl_program(&["systemctl"], name, timeout)
}

fn systemctl_program(systemctl: &[&str], name: &str, timeout: Duration) -> CheckProgram {
    let args = systemctl.iter().copied().chain(["is-active", "--", name]);
    CheckProgram::new(args.map(Text::from).collect(), timeout, OUTPUT_LEN_MAX)
}

pub(super) async fn check(name: &str, program: &mut CheckProgram) -> CheckResult {
    match program.run().await {
        Ok(ProgramRun { end: ProgramEnd::Exited(status), output }) => {
            result_from_state(name, status, output.text().trim())
        }
        Ok(ProgramRun { end: ProgramEnd::TimedOut | ProgramEnd::OutputTooLong, .. }) => {
            let timeout = duration::format(program.timeout);
            CheckResult::critical(format!(
                "no response from systemd about {name:?} within {timeout}"
            ))
        }
        Err(RunError::Start { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            CheckResult::critical(format!(
                "cannot check {name:?}: this machine has no systemd (systemctl not found)"
            ))
        }
        Err(error) => CheckResult::critical(error.to_string()),
    }
}

/// Maps the state of the unit, as printed by `systemctl is-active`, to a result.
fn result_from_state(name: &str, status: ExitStatus, state: &str) -> CheckResult {
    match state {
        "active" | "reloading" | "refreshing" => {
            CheckResult::passing(format!("Service {name:?} is healthy"))
        }
        "activating" | "deactivating" | "maintenance" => {
            CheckResult::warning(format!("Service {name:?} is {state}"))
        }
        "inactive" | "failed" => CheckResult::critical(format!("Service {name:?} is {state}")),
        "" | "unknown" => {
            CheckResult::critical(format!("Service {name:?} is not known to systemd"))
        }
        // Not a state, but an error of systemctl.
        _ => CheckResult::critical(format!("cannot check {name:?} ({status}): {state}")),
    }
}

#[cfg(test)]
mod tests {
    use api::catalog::CheckStatus;

    use super::*;
    use crate::checks::tests::TEST_TIMEOUT;

    /// Runs a check with this script as `systemctl`.
    async fn run_script(script: &str) -> CheckResult {
        let mut program =
            systemctl_program(&["/bin/sh", "-c", script, "systemctl"], "-unit", TEST_TIMEOUT);
        check("-unit", &mut program).await
    }

    #[tokio::test]
    async fn unit_state_sets_check_status() {
        for (state, code, health) in [
            ("active", 0, CheckStatus::Passing),
            ("reloading", 0, CheckStatus::Passing),
            ("activating", 3, CheckStatus::Warning),
            ("inactive", 3, CheckStatus::Critical),
            ("failed", 3, CheckStatus::Critical),
            ("unknown", 4, CheckStatus::Critical),
        ] {
            let script = format!("[ \"$*\" = 'is-active -- -unit' ] && echo {state}; exit {code}");
            let result = run_script(&script).await;
            assert_eq!(result.health, health, "{state}");
            let output = match health {
                CheckStatus::Passing => "Service \"-unit\" is healthy".to_owned(),
                _ if state == "unknown" => "Service \"-unit\" is not known to systemd".to_owned(),
                _ => format!("Service \"-unit\" is {state}"),
            };
            assert_eq!(result.output, output);
        }
    }

    #[tokio::test]
    async fn missing_systemd_is_reported() {
        let result = run_script("echo 'System has not been booted with systemd' >&2; exit 1").await;
        assert_eq!(result.health, CheckStatus::Critical);
        assert!(result.output.contains("has not been booted"), "{}", result.output);
        let mut missing = systemctl_program(&["/nowhere/systemctl"], "unit", TEST_TIMEOUT);
        let result = check("unit", &mut missing).await;
        assert_eq!(result.health, CheckStatus::Critical);
        assert!(result.output.contains("no systemd"), "{}", result.output);
    }

    #[tokio::test]
    async fn unknown_unit_is_critical() {
        let mut program = program("causeway-no-such-unit", TEST_TIMEOUT);
        assert_eq!(
            check("causeway-no-such-unit", &mut program).await.health,
            CheckStatus::Critical
        );
    }
}
