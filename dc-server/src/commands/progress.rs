//! Progress messages of runs and drills on standard error, so that standard output has only the result. A suspended
//! terminal does not block the program.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use cli::terminal::{Terminal, time_left, wrap};
use drills::processes::progress::ProgressReporter;
use host::log::output::{NonBlockingOutput, OutputTarget};
use tokio::time::Instant;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The time at the start of a line, with the gap after it.
const MARGIN_MAX: usize = 10;

/// Prints to standard error, with a line of progress if it is a terminal.
#[derive(Debug)]
pub(super) struct StderrProgress {
    output: NonBlockingOutput,
    /// `None` for a pipe or a file.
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
        let terminal = Terminal::of(io::stderr());
        Ok(Self { output, terminal, has_progress: AtomicBool::new(false) })
    }

    /// Erases the line of progress, and waits until everything is printed, up to [`FLUSH_TIMEOUT`].
    pub(super) fn flush(&self) {
        self.erase_progress();
        self.output.flush_within(FLUSH_TIMEOUT);
    }

    fn erase_progress(&self) {
        let had_progress = self.has_progress.swap(false, Ordering::Relaxed);
        if let Some(terminal) = self.terminal.filter(|_| had_progress) {
            self.output.enqueue(terminal.progress("").as_bytes());
        }
    }
}

impl Drop for StderrProgress {
    fn drop(&mut self) {
        self.flush();
    }
}

impl ProgressReporter for StderrProgress {
    fn step(&self, line: &str) {
        self.erase_progress();
        let line = fit(line, self.terminal.map_or(usize::MAX, |terminal| terminal.width));
        self.output.enqueue(format!("{line}\n").as_bytes());
    }

    fn live(&self, line: &str) {
        if let Some(terminal) = self.terminal.filter(|terminal| terminal.shows_progress) {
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

/// Wraps the lines that are too long. The rest of such a line is indented beyond its margin: its time, or its own indent.
fn fit(text: &str, width: usize) -> String {
    let lines = text.split('\n').map(|line| {
        if line.chars().count() <= width {
            return line.to_owned();
        }
        let gap = line.get(..MARGIN_MAX).and_then(|start| start.rfind("  "));
        let (margin, rest) = line.split_at(gap.map_or(0, |gap| gap + 2));
        let indent = " ".repeat(margin.len() + 2);
        let wrapped = wrap(rest, width.saturating_sub(indent.len()));
        format!("{margin}{}", wrapped.join(&format!("\n{indent}")))
    });
    Vec::from_iter(lines).join("\n")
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

    #[test]
    fn long_lines_wrap_beside_their_time() {
        assert_eq!(
            fit("   1.5 s  dc1 marked dc2 as lost", 26),
            "   1.5 s  dc1 marked dc2\n            as lost"
        );
        assert_eq!(fit("\none  two", 8), "\none  two");
    }

    #[tokio::test(start_paused = true)]
    async fn a_countdown_adds_the_remaining_time() {
        let last = LastLine::default();
        Countdown { progress: &last, end: Instant::now() + Duration::from_secs(90) }
            .live("no errors");
        assert_eq!(*last.0.lock(), "1m30s left  no errors");
    }
}
