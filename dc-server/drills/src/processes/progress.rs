//! Progress messages on standard error, so that standard output has only the result. A suspended
//! terminal does not block the program.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use host::log::output::{NonBlockingOutput, OutputTarget};
use parking_lot::Mutex;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub trait ProgressReporter: Send + Sync {
    /// Prints a permanent line.
    fn step(&self, line: &str);
    /// Updates the status line. Ignored if the output cannot replace lines.
    fn live(&self, line: &str);
}

/// Prints to standard error, with a status line if it is a terminal.
#[derive(Debug)]
pub struct StderrProgress {
    output: NonBlockingOutput,
    terminal: bool,
    live: Mutex<bool>,
}

impl StderrProgress {
    pub fn new() -> io::Result<Self> {
        let output = NonBlockingOutput::start(OutputTarget::Stderr)?;
        let terminal = io::stderr().is_terminal();
        Ok(Self { output, terminal, live: Mutex::new(false) })
    }

    /// Waits until everything is printed, up to [`FLUSH_TIMEOUT`].
    pub fn flush(&self) {
        self.output.flush_within(FLUSH_TIMEOUT);
    }

    fn write(&self, text: &str, live: bool) {
        let mut has_status_line = self.live.lock();
        let clear = if *has_status_line { "\r\x1b[K" } else { "" };
        let end = if live { "" } else { "\n" };
        self.output.enqueue(format!("{clear}{text}{end}").as_bytes());
        *has_status_line = live;
    }
}

impl Drop for StderrProgress {
    fn drop(&mut self) {
        self.flush();
    }
}

impl ProgressReporter for StderrProgress {
    fn step(&self, line: &str) {
        self.write(line, false);
    }

    fn live(&self, line: &str) {
        if self.terminal {
            self.write(line, true);
        }
    }
}
