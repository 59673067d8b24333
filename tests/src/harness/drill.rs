//! Runs `causeway drill`, and reads its report.
//!
//! Tests only check limits that are independent of the machine's speed. Time limits can be exceeded
//! while other tests run.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, ChildStderr, Command, Stdio},
};

use serde_json::Value;

use super::binary;

/// Limits that are met on any machine.
pub const SAFETY_LIMITS: [&str; 8] = [
    "no acknowledged write is lost",
    "no write is applied twice",
    "no key violates linearizability",
    "no lock has two holders at the same time",
    "the fencing numbers of every lock increase",
    "the catalog matches the agents' registrations",
    "all servers of a datacenter have the same data at the end",
    "no process exits unexpectedly",
];

/// Starts a drill that writes its reports below `dir`.
pub fn start_drill(dir: &Path, args: &[&str]) -> Child {
    drill_command(dir, args).spawn().unwrap()
}

pub fn drill_command(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.arg("drill").args(args).arg("-format=json");
    command.arg(format!("-report={}", dir.join("reports").display()));
    command.env("TMPDIR", dir).env("HOME", dir).stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Waits for a progress line that contains this text.
pub fn wait_for_step(child: &mut Child, text: &str) -> BufReader<ChildStderr> {
    let mut progress = BufReader::new(child.stderr.take().unwrap());
    let mut all = String::new();
    let mut line = String::new();
    while !line.contains(text) {
        line.clear();
        assert!(progress.read_line(&mut line).unwrap() > 0, "missing {text:?} in\n{all}");
        all += &line;
    }
    progress
}

/// Waits for the report and checks these limits.
pub fn check_report(child: Child, limits: &[&str]) -> Value {
    let output = child.wait_with_output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
    let code = match report["verdict"].as_str().unwrap() {
        "met" => 0,
        "inconclusive" => 3,
        _ => 1,
    };
    assert_eq!(output.status.code(), Some(code));
    for what in limits {
        let limit = report["bounds"].as_array().unwrap().iter().find(|it| it["what"] == **what);
        let limit = limit.unwrap_or_else(|| panic!("missing limit {what:?}"));
        assert_eq!(limit["kept"], true, "{limit}: {}", report["findings"]);
    }
    report
}

/// Tells whether a datacenter had this health at any time, as reported by the other one.
pub fn was_reported(report: &Value, dc: &str, health: &str) -> bool {
    let mut verdicts = report["verdicts"].as_array().unwrap().iter();
    verdicts.any(|verdict| verdict["of"] == dc && verdict["health"] == health)
}
