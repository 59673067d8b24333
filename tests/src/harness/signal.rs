//! Sends signals to the processes of a test.

use std::{
    fs,
    process::{Child, Command},
    thread,
    time::Duration,
};

use tokio::time::Instant;

use super::timeouts;

/// Sends a signal such as `STOP`, `CONT`, `INT` or `TERM`.
///
/// After `STOP`, it waits until the process has stopped. The kernel delivers the signal to one thread, and the others
/// keep running until that thread gets a processor. On a busy machine, they could still answer the test's next request.
///
/// # Panics
///
/// If the signal cannot be sent, or the process does not stop.
pub fn send_signal(process: &Child, name: &str) {
    let pid = process.id();
    let status = Command::new("kill").args([format!("-{name}"), pid.to_string()]).status();
    assert!(status.expect("could not run kill").success(), "kill -{name} {pid}");
    let start = Instant::now();
    while name == "STOP" && has_running_thread(pid) {
        assert!(start.elapsed() < timeouts::ANSWER, "process {pid} does not stop");
        thread::sleep(Duration::from_millis(1));
    }
}

fn has_running_thread(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|it| fs::read_to_string(it.path().join("stat")).ok());
    // The state follows the name in parentheses: stopped, stopped by a tracer, or ended (proc_pid_stat(5)).
    stats.any(|stat| {
        stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['T', 't', 'Z', 'X']))
    })
}
