//! Limits the number of simultaneous runs, far above normal use.
//!
//! A check that is due normally runs immediately, however many others hang. The limit only protects
//! the file descriptors, processes and memory of the machine. When it is reached, checks wait in
//! the order in which they became due. Checks whose last run was slow leave a quarter of the slots
//! to the others, so that hanging checks mainly delay each other.

use std::{collections::VecDeque, time::Duration};

use api::catalog::Text;
use tokio::time::Instant;

/// Most programs that run simultaneously. Each one is at least one process.
const PROGRAMS_MAX: usize = 1024;

/// Most requests that run simultaneously. Each one has a connection.
const REQUESTS_MAX: usize = 4096;

/// Open files that the process must be allowed to have for each running program, which uses two.
/// The others are for clients of the agent, links to other agents, and the disk.
const FILES_PER_PROGRAM: usize = 32;

/// The same for each request, which uses one.
const FILES_PER_REQUEST: usize = 8;

/// How often waiting checks are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunLimits {
    pub(super) programs: usize,
    pub(super) requests: usize,
}

/// Duration of the last run of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunPace {
    Prompt,
    Slow,
}

#[derive(Debug, Default)]
pub(super) struct RunSlots {
    pub(super) limit: usize,
    used: usize,
    prompt: VecDeque<Text>,
    slow: VecDeque<Text>,
    reported: Option<Instant>,
}

impl RunLimits {
    /// Returns the limits for a process with this open file limit.
    pub(super) fn for_open_files(files: usize) -> Self {
        Self {
            programs: (files / FILES_PER_PROGRAM).clamp(1, PROGRAMS_MAX),
            requests: (files / FILES_PER_REQUEST).clamp(1, REQUESTS_MAX),
        }
    }
}

impl RunSlots {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Adds a check that is due.
    pub(super) fn enqueue(&mut self, check: Text, pace: RunPace) {
        match pace {
            RunPace::Prompt => self.prompt.push_back(check),
            RunPace::Slow => self.slow.push_back(check),
        }
    }

    /// Removes a check from the queue.
    pub(super) fn remove(&mut self, check: &Text) {
        for waiting in [&mut self.prompt, &mut self.slow] {
            waiting.retain(|waiting| waiting != check);
        }
    }

    /// Assigns a free slot to the next check; `None` if there is no check or no slot for it.
    pub(super) fn start_next(&mut self) -> Option<Text> {
        let prompt = self.prompt.pop_front_if(|_| self.used < self.limit);
        let check = prompt
            .or_else(|| self.slow.pop_front_if(|_| self.used < self.limit - self.limit / 4))?;
        self.used += 1;
        Some(check)
    }

    /// Releases a slot.
    pub(super) fn release(&mut self) {
        assert!(self.used > 0, "a run without a slot has ended");
        self.used -= 1;
    }

    /// Returns how many checks wait for a slot, if that should be logged now.
    pub(super) fn waiting_to_report(&mut self, now: Instant) -> Option<usize> {
        let waiting = self.prompt.len() + self.slow.len();
        let is_new = self.reported.is_none_or(|at| now.duration_since(at) >= REPORT_INTERVAL);
        (waiting > 0 && is_new).then(|| {
            self.reported = Some(now);
            waiting
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_assigned_in_order_up_to_the_limit() {
        let mut slots = RunSlots::new(2);
        for check in ["a", "b", "c", "d"] {
            slots.enqueue(check.into(), RunPace::Prompt);
        }
        slots.remove(&"b".into());
        assert_eq!(slots.start_next().as_deref(), Some("a"));
        assert_eq!(slots.start_next().as_deref(), Some("c"));
        assert_eq!(slots.start_next(), None);
        slots.release();
        assert_eq!(slots.start_next().as_deref(), Some("d"));
        slots.release();
        assert_eq!(slots.start_next(), None);
    }

    #[test]
    fn slow_checks_leave_slots_for_other_checks() {
        let mut slots = RunSlots::new(8);
        (0..20).for_each(|n| slots.enqueue(n.to_string().into(), RunPace::Slow));
        assert_eq!(std::iter::from_fn(|| slots.start_next()).count(), 6);
        slots.enqueue("prompt".into(), RunPace::Prompt);
        assert_eq!(slots.start_next().as_deref(), Some("prompt"));
        assert_eq!(slots.start_next(), None);
    }

    #[test]
    fn waiting_checks_are_reported_once_a_minute() {
        let mut slots = RunSlots::new(1);
        let now = Instant::now();
        assert_eq!(slots.waiting_to_report(now), None);
        slots.enqueue("a".into(), RunPace::Prompt);
        assert_eq!(slots.waiting_to_report(now), Some(1));
        assert_eq!(slots.waiting_to_report(now + REPORT_INTERVAL / 2), None);
        assert_eq!(slots.waiting_to_report(now + REPORT_INTERVAL), Some(1));
    }

    #[test]
    fn fewer_open_files_allow_fewer_simultaneous_runs() {
        assert_eq!(RunLimits::for_open_files(1024), RunLimits { programs: 32, requests: 128 });
        let limit = RunLimits { programs: PROGRAMS_MAX, requests: REQUESTS_MAX };
        assert_eq!(RunLimits::for_open_files(usize::MAX), limit);
        assert_eq!(RunLimits::for_open_files(0), RunLimits { programs: 1, requests: 1 });
    }
}
