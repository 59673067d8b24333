//! The judge asks whether callers are better off with Causeway. It knows the truth, and none of the rules.
//!
//! The services of a simulated federation live through stories of ordinary work and failures, under all policies, while whole
//! datacenters are drained, lost and restarted. The judge follows the real answers over HTTP and DNS all day, checks each
//! [`Property`](verdict::Property), and counts the requests that are served.
//!
//! ```text
//! story ──▶ truth ──▶ federation ──▶ real answers ─┐
//!             └─────▶ reference: the simplest rule ┴─▶ day: checks ──▶ verdict
//! ```
//!
//! Checks, hold-down times and the steps of a return take a fifth of their default times.

pub mod day;
mod federation;
pub mod incident;
mod reference;
pub mod story;
mod truth;
pub mod verdict;

use std::time::Duration;

use serde_json::Value;
use topology::Datacenter;

use self::{incident::Incident, story::Story, verdict::Violation};

pub const DATACENTERS: usize = 3;

/// Five percentage points.
pub const TOLERANCE: f64 = 0.05;

/// Time for a change to reach all datacenters, including the detection of a loss.
pub const SETTLING_TIME: Duration = Duration::from_secs(8);

/// Causeway takes a service for new during this time, and accepts another size after it. That includes the errors of clocks.
const SIZE_TIME: Duration = Duration::from_secs(10 * 60 + 20);

pub type Shares = [f64; DATACENTERS];

pub fn datacenter_name(number: usize) -> Datacenter {
    Datacenter::new(format!("dc{}", number + 1)).unwrap()
}

/// Returns the shares of a list of answering instances.
pub fn reported(groups: &Value) -> Shares {
    std::array::from_fn(|dc| {
        let mut groups = groups.as_array().unwrap().iter();
        let group = groups.find(|it| it["Datacenter"] == datacenter_name(dc).as_str());
        group.map_or(0.0, |group| group["Share"].as_f64().unwrap() / 100.0)
    })
}

/// Returns the same kind of violation with as few steps as possible. Services do not affect each other, so one day
/// tries all shorter stories at once.
pub fn shrink(
    seed: u64,
    story: &Story,
    incidents: &[Option<Incident>],
    found: &Violation,
) -> Violation {
    let shortest = |stories: &[Story], incidents: &[Option<Incident>]| {
        let violations = day::run(seed, stories, incidents).violations.into_iter();
        let same = violations.filter(|it| it.property == found.property);
        same.min_by_key(|it| (stories[it.service].len(), it.lines.len()))
    };

    let calm = vec![None; incidents.len()];
    let without_incidents = shortest(std::slice::from_ref(story), &calm);
    let incidents = if without_incidents.is_some() { &calm } else { incidents };
    let mut violation = without_incidents.unwrap_or_else(|| found.clone());
    let mut stories = story.shorter();
    while !stories.is_empty() {
        let Some(shorter) = shortest(&stories, incidents) else { break };
        stories = stories[shorter.service].shorter();
        violation = shorter;
    }
    violation
}
