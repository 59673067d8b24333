//! Which requests an instance of the demo service fails in a drill. A pure state machine.

use std::{collections::VecDeque, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;

/// Accepts a [`FaultChange`] as JSON.
pub const FAULTS_PATH: &str = "/faults";

/// The load is the number of requests in this time.
const LOAD_WINDOW: Duration = Duration::from_secs(3);

/// The percentage of the requests that an overloaded instance fails.
const OVERLOAD_ERROR_PERCENT: u8 = 50;

/// The multiples of the golden ratio are spread evenly, so that the errors are too, for any mix of callers.
const GOLDEN_RATIO: f64 = 0.618_033_988_749_895;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultChange {
    ErrorPercent(u8),
    /// The percentage of the present load from which the instance is overloaded.
    CapacityPercent(Option<u16>),
    /// All requests for these paths fail.
    BrokenPaths(Vec<String>),
}

#[derive(Debug, Default)]
pub struct ServiceFaults {
    error_percent: u8,
    /// The highest load without an overload.
    capacity: Option<usize>,
    broken_paths: Vec<String>,
    /// When the requests in the [`LOAD_WINDOW`] arrived.
    recent: VecDeque<Instant>,
    /// From 0 to 1. A request fails if this is below the error rate.
    draw: f64,
}

/// Returns the path that identifies a caller.
pub fn caller_path(dc: &Datacenter, number: usize) -> String {
    format!("/?caller={number}.{dc}")
}

impl ServiceFaults {
    pub(super) fn apply(&mut self, change: FaultChange, now: Instant) {
        match change {
            FaultChange::ErrorPercent(percent) => self.error_percent = percent,
            FaultChange::CapacityPercent(percent) => {
                self.capacity = percent.map(|percent| self.load(now) * usize::from(percent) / 100);
            }
            FaultChange::BrokenPaths(paths) => self.broken_paths = paths,
        }
    }

    /// Counts a request, and returns whether it fails.
    pub(super) fn fails(&mut self, path: &str, now: Instant) -> bool {
        self.recent.push_back(now);
        let load = self.load(now);
        let is_overloaded = self.capacity.is_some_and(|capacity| load > capacity);
        let percent = if is_overloaded { OVERLOAD_ERROR_PERCENT } else { self.error_percent };
        self.draw = (self.draw + GOLDEN_RATIO).fract();
        self.draw * 100.0 < f64::from(percent)
            || self.broken_paths.iter().any(|broken| broken == path)
    }

    fn load(&mut self, now: Instant) -> usize {
        while self.recent.pop_front_if(|arrived| *arrived + LOAD_WINDOW <= now).is_some() {}
        self.recent.len()
    }
}
