//! Runs real `causeway` processes on their own loopback addresses, with their own directories and
//! certificates. Everything is removed when the test ends.
//!
//! ```text
//! Cluster (directory, CA, block of 127.x.y.0/24)
//!   `- AgentProcess (address, configuration, log)     <- Client (HTTP), DnsClient
//!        |- GatewayProcess (optional: in front of a datacenter's servers)
//!        |- Relay (optional: forwards all packets between agents, to cut and delay them)
//!        `- Namespaces (optional: a separate host for every agent, on two switches)
//! ```
//!
//! Tests do not sleep to wait for a result: [`until`] polls until a condition holds and fails with
//! the last reason why it did not, after one of the [`timeouts`]. A failing test prints the end of every agent's log.

pub mod agent;
pub mod block;
pub mod client;
pub mod cluster;
pub mod dns;
pub mod drill;
pub mod gateway;
pub mod namespaces;
pub mod object_storage;
pub mod relay;
pub mod signal;
pub mod timeouts;

use std::{
    env,
    fs::File,
    io::{self, Write},
    path::PathBuf,
    thread,
    time::Duration,
};

use tokio::time::Instant;

/// Minimum interval of [`until`].
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// [`until`] polls less often the longer it takes: results are late by one part in this number at most.
/// Tests that wait for minutes would otherwise take processor time from others.
const DELAY_PARTS: u32 = 20;

/// Returns the binary under test: `CAUSEWAY_BINARY`, or the one that cargo built next to the tests.
///
/// # Panics
///
/// If the binary does not exist. Cargo builds it before the tests of `dc-server`, but not for the programs of this crate.
pub fn binary() -> PathBuf {
    if let Some(path) = env::var_os("CAUSEWAY_BINARY") {
        return path.into();
    }
    let program = env::current_exe().expect("the path of this program");
    // Tests are in `deps`, other programs next to it.
    let mut found = program.ancestors().skip(1).take(2).map(|dir| dir.join("causeway"));
    let found = found.find(|path| path.is_file());
    found.unwrap_or_else(|| {
        let program = program.display();
        panic!("no causeway near {program}: run `cargo build`")
    })
}

/// Reports that a test cannot run as intended, because this machine lacks something. Test runners hide the output of
/// a test that passes, so the report goes to the file `SKIPPED_TESTS`, which `make` prints in its summary.
///
/// # Panics
///
/// If `CI` is set: there, every test must run.
pub fn skip(reason: &str) {
    assert!(env::var_os("CI").is_none(), "CI skips no test: {reason}");
    let test = thread::current();
    let line = format!("{}: {reason}\n", test.name().unwrap_or("a test"));
    match env::var_os("SKIPPED_TESTS") {
        Some(path) => {
            let mut file = File::options().create(true).append(true).open(path).unwrap();
            file.write_all(line.as_bytes()).unwrap();
        }
        // Unlike `eprint!`, this is not captured by `cargo test`.
        None => io::stderr().write_all(format!("skipped {line}").as_bytes()).unwrap(),
    }
}

/// Polls until `ask` succeeds; panics after `timeout` with the last error.
pub async fn until<T>(
    timeout: Duration,
    what: &str,
    mut ask: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let begin = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(error) => {
                assert!(begin.elapsed() < timeout, "timed out after {timeout:?}: {what}: {error}")
            }
        }
        tokio::time::sleep(POLL_INTERVAL.max(begin.elapsed() / DELAY_PARTS)).await;
    }
}
