//! Prints the progress of a drill in the terminal. As in the report, times are seconds since the first fault.

use std::{cell::Cell, time::Duration};

use tokio::time::Instant;

use crate::processes::progress::ProgressReporter;

pub(crate) struct Terminal<'a> {
    progress: &'a dyn ProgressReporter,
    /// The start of the drill, from which the times of its history count.
    pub(crate) start: Instant,
    first_fault: Cell<Option<Duration>>,
}

impl<'a> Terminal<'a> {
    pub(crate) fn new(progress: &'a dyn ProgressReporter, start: Instant) -> Self {
        Self { progress, start, first_fault: Cell::new(None) }
    }

    /// Prints the start of a fault. The times of all later lines count from the first fault.
    pub(crate) fn report_fault(&self, at: Duration, what: &str) {
        self.first_fault.set(self.first_fault.get().or(Some(at)));
        self.report_at(at, what);
    }

    pub(crate) fn report(&self, line: &str) {
        self.report_at(self.start.elapsed(), line);
    }

    /// Replaces the status line.
    pub(crate) fn show(&self, line: &str) {
        self.progress.live(&self.timed(self.start.elapsed(), line));
    }

    pub(crate) fn first_fault(&self) -> Option<Duration> {
        self.first_fault.get()
    }

    pub(crate) fn report_at(&self, at: Duration, line: &str) {
        self.progress.step(&self.timed(at, line));
    }

    fn timed(&self, at: Duration, line: &str) -> String {
        match self.first_fault() {
            Some(first) => format!("{:>6.1} s  {line}", at.as_secs_f64() - first.as_secs_f64()),
            None => format!("{:8}  {line}", ""),
        }
    }
}
