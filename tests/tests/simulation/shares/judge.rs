//! The judge asks whether callers are better off with Causeway. It knows the truth, and none of the rules.
//!
//! The services of a federation live through generated stories of ordinary work and failures, under all policies. The
//! judge follows the real answers, and checks:
//!
//! | property | meaning |
//! | --- | --- |
//! | quiet | Ordinary work raises no alert, and moves no lookups unless the policy asks for that |
//! | no harm | Few states overload an instance clearly more than the simplest rule would, unless the status reports an order |
//! | useful | `by_capacity` serves nearly as much as the best possible distribution |
//! | no dead end | Callers get a healthy instance if there is one, a health URL says 200, and all lookups return after the repair |
//! | true | The status, the forecast and "drained" say what callers get |
//! | no memory | Restarts of servers change no share |
//!
//! A failure prints its story, without the steps that do not matter.

mod day;
mod federation;
mod story;
mod truth;
mod verdict;

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};

use self::{
    day::Incident,
    story::Story,
    verdict::{Property, Statistics, Violation},
};
use super::DATACENTERS;

const SERVICES: usize = 150;
const PERIODS: usize = 8;

/// A day has about a hundred states for each policy. If that sample misses a limit, the sum of more days decides.
const DAYS_MAX: usize = 5;

#[test]
fn callers_are_never_worse_off() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut statistics = Statistics::default();
        for days in 1..=DAYS_MAX {
            let generate = |number| Story::generate(number, PERIODS, &mut rng);
            let stories = Vec::from_iter((0..SERVICES).map(generate));
            let incidents = incidents(&mut rng);

            let verdict = day::run(seed, &stories, &incidents);
            statistics.merge(&verdict.statistics);
            println!("seed {seed}, up to day {days}:\n{statistics}");

            let is_harmful = days == DAYS_MAX && !statistics.is_harmless();
            let mut failures = verdict.examples();
            failures.retain(|it| it.property != Property::NoHarm || is_harmful);
            for violation in &failures {
                let shortest = shrink(seed, &stories[violation.service], &incidents, violation);
                println!("{:?}: {}\n", shortest.property, shortest.lines.join("\n  "));
            }
            assert!(failures.is_empty(), "the judge has found the stories above");

            if statistics.is_harmless() && statistics.is_useful() {
                break;
            }
        }
        assert!(statistics.is_harmless(), "too many states are harmed");
        assert!(statistics.is_useful(), "by_capacity serves too few requests");
    }
}

/// Returns what happens after each period. The first half of the day has no incidents, so that the services have a history.
fn incidents(rng: &mut SmallRng) -> Vec<Option<Incident>> {
    let mut dc = || rng.random_range(0..DATACENTERS);
    let mut incidents = vec![Incident::RollingRestart, Incident::Restart(dc())];
    let outages = [Incident::Isolation(dc()), Incident::Loss(dc()), Incident::Drain(dc())];
    let left_out = rng.random_range(0..outages.len());
    incidents.extend((0..outages.len()).filter(|at| *at != left_out).map(|at| outages[at]));
    incidents.shuffle(rng);
    let calm = vec![None; PERIODS - incidents.len()];
    calm.into_iter().chain(incidents.into_iter().map(Some)).collect()
}

/// Returns the same kind of violation with as few steps as possible. Services do not affect each other, so one day
/// tries all shorter stories at once.
fn shrink(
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
