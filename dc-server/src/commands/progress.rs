//! Progress messages of runs and drills on standard error, so that standard output has only the result. A suspended
//! terminal does not block the program.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use cli::terminal::{Terminal, time_left};
use drills::processes::progress::ProgressReporter;
use host::log::output::{NonBlockingOutput, OutputTarget};
use tokio::time::Instant;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints to standard error, with a line of progress if it is a terminal.
#[derive(Debug)]
pub(super) struct StderrProgress {
    output: NonBlockingOutput,
    /// `None` if the output cannot replace lines.
    terminal: Option<Terminal>,
    has_progress: AtomicBool,
}

/// Begins each line of progress with the time until the end.
pub(super) struct Countdown<'a> {
    pub(super) progress: &'a dyn ProgressReporter,
    pub(super) end: Instant,
}

impl StderrProgress {
    pub(super) fn new() -> io::Result<Self> {
        let output = NonBlockingOutput::start(OutputTarget::Stderr)?;
        let terminal = Terminal::of(io::stderr()).filter(|terminal| terminal.shows_progress);
        Ok(Self { output, terminal, has_progress: AtomicBool::new(false) })
    }

    /// Waits until everything is printed, up to [`FLUSH_TIMEOUT`].
    pub(super) fn flush(&self) {
        self.output.flush_within(FLUSH_TIMEOUT);
    }
}

impl Drop for StderrProgress {
    fn drop(&mut self) {
        self.flush();
    }
}

impl ProgressReporter for StderrProgress {
    fn step(&self, line: &str) {
        let had_progress = self.has_progress.swap(false, Ordering::Relaxed);
        let erase = self.terminal.filter(|_| had_progress).map(|terminal| terminal.progress(""));
        self.output.enqueue(format!("{}{line}\n", erase.unwrap_or_default()).as_bytes());
    }

    fn live(&self, line: &str) {
        if let Some(terminal) = self.terminal {
            self.output.enqueue(terminal.progress(line).as_bytes());
            self.has_progress.store(true, Ordering::Relaxed);
        }
    }
}

impl ProgressReporter for Countdown<'_> {
    fn step(&self, line: &str) {
        self.progress.step(line);
    }

    fn live(&self, line: &str) {
        let left = self.end.saturating_duration_since(Instant::now());
        self.progress.live(&format!("{}  {line}", time_left(left)));
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[derive(Default)]
    struct LastLine(Mutex<String>);

    impl ProgressReporter for LastLine {
        fn step(&self, _line: &str) {}

        fn live(&self, line: &str) {
            *self.0.lock() = line.to_owned();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_countdown_adds_the_remaining_time() {
        let last = LastLine::default();
        Countdown { progress: &last, end: Instant::now() + Duration::from_secs(90) }
            .live("no errors");
        assert_eq!(*last.0.lock(), "1m30s left  no errors");
    }
}
