//! The progress of a drill in the terminal, on the clock of the report: seconds since the first fault.

use std::{cell::Cell, convert::Infallible, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use crate::{
    application::prober::Prober, drill::history::timed_line, processes::progress::ProgressReporter,
};

pub(super) struct Terminal<'a> {
    progress: &'a dyn ProgressReporter,
    start: Instant,
    first_fault: Cell<Option<Duration>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeState {
    Works,
    Fails,
    /// Some attempts of an outage pass. A line for each of them would flood the terminal.
    Intermittent,
    /// The drill has stopped its container.
    Suspended,
}

impl<'a> Terminal<'a> {
    pub(super) fn new(progress: &'a dyn ProgressReporter, start: Instant) -> Self {
        Self { progress, start, first_fault: Cell::new(None) }
    }

    /// Prints the start of a fault. The first one starts the clock.
    pub(super) fn report_fault(&self, at: Duration, what: &str) {
        self.first_fault.set(self.first_fault.get().or(Some(at)));
        self.report_at(at, what);
    }

    pub(super) fn report(&self, line: &str) {
        self.report_at(self.start.elapsed(), line);
    }

    /// Replaces the status line.
    pub(super) fn show(&self, line: &str) {
        self.progress.live(&timed_line(self.first_fault.get(), self.start.elapsed(), line));
    }

    fn report_at(&self, at: Duration, line: &str) {
        self.progress.step(&timed_line(self.first_fault.get(), at, line));
    }

    /// Prints each change of a probe, also while the runner waits for Docker. An attempt may fail long after its start, so
    /// a line can have an earlier time than the one before it.
    pub(super) async fn follow(&self, probers: &[Arc<Prober>]) -> Infallible {
        let mut shown = vec![ProbeState::Works; probers.len()];
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(first_fault) = self.first_fault.get() else { continue };
            for (prober, shown) in probers.iter().zip(&mut shown) {
                self.report_change(prober, shown, first_fault);
            }
        }
    }

    fn report_change(&self, prober: &Prober, shown: &mut ProbeState, first_fault: Duration) {
        let outage = prober.last_outage().filter(|outage| outage.to >= first_fault);
        let is_calm = prober.calm_since(Duration::ZERO).is_some();
        let now = self.start.elapsed();
        let (state, at, text) = match outage {
            _ if prober.origin.is_down() => {
                (ProbeState::Suspended, now, "does not run while its container is down".to_owned())
            }
            _ if *shown == ProbeState::Suspended => {
                (ProbeState::Works, now, "runs again".to_owned())
            }
            None => return,
            Some(outage) if !is_calm && outage.failed < outage.attempts => {
                (ProbeState::Intermittent, now, "fails in some attempts".to_owned())
            }
            Some(outage) if outage.has_ended => {
                (ProbeState::Works, outage.to, "no longer fails".to_owned())
            }
            Some(outage) => {
                (ProbeState::Fails, outage.from, format!("fails: {}", outage.first_error))
            }
        };
        if std::mem::replace(shown, state) != state {
            self.report_at(at, &format!("{} {text}", prober.probe.name));
        }
    }
}
