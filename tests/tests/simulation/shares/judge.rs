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
//! | no dead end | Callers get a healthy instance if there is one and else the last known ones, a health URL says 200, and all lookups return after the repair |
//! | true | The status, the forecast, "drained" and the health URL say what callers get |
//! | signals | A service has a finding exactly if blocked paths, errors or hanging instances would fail its callers |
//! | no memory | Restarts of servers and short pauses change no share |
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

/// The day above only draws some kinds of incidents. This one has all of them, but too few services for statistics.
#[test]
fn callers_are_served_through_every_kind_of_incident() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let incidents = Vec::from_iter(all_incidents(&mut rng).into_iter().map(Some));
        let generate = |number| Story::generate(number, incidents.len(), &mut rng);
        let stories = Vec::from_iter((0..SERVICES / 5).map(generate));

        let verdict = day::run(seed, &stories, &incidents);
        let failures = verdict.examples().into_iter().filter(|it| it.property != Property::NoHarm);
        let failures = Vec::from_iter(
            failures.map(|it| format!("{:?}: {}", it.property, it.lines.join("\n  "))),
        );
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

/// The other days only have this incident once.
#[test]
fn callers_get_no_false_yes_from_hidden_faults() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let incidents = Vec::from_iter(
            (0..DATACENTERS).map(|dc| Some(Incident::HiddenFaults(dc, rng.random()))),
        );
        let failures = day::run(seed, &[], &incidents).violations;
        assert!(failures.is_empty(), "{failures:#?}");
    }
}

/// Returns what happens after each period. The first half of the day has no incidents, so that the services have a history.
fn incidents(rng: &mut SmallRng) -> Vec<Option<Incident>> {
    let calm = vec![None; PERIODS / 2];
    calm.into_iter().chain(all_incidents(rng).into_iter().map(Some)).take(PERIODS).collect()
}

/// Returns one incident of each kind, in random order.
fn all_incidents(rng: &mut SmallRng) -> Vec<Incident> {
    let rebuilt = rng.random_range(1..DATACENTERS);
    let mut incidents =
        vec![Incident::RollingRestart, Incident::LeaderWithoutWan, Incident::Rebuild(rebuilt)];
    let kinds = [
        Incident::Restart,
        Incident::Isolation,
        Incident::Loss,
        Incident::Drain,
        Incident::ColdStart,
        Incident::DeadSource,
        Incident::Restore,
        Incident::Pause,
    ];
    incidents.extend(kinds.map(|kind| kind(rng.random_range(0..DATACENTERS))));
    incidents.push(Incident::HiddenFaults(rng.random_range(0..DATACENTERS), rng.random()));
    incidents.shuffle(rng);
    incidents
}

/// Returns the same kind of violation with as few steps as possible. Services do not affect each other, so one day
/// tries all shorter stories at once.
fn shrink(
    seed: u64,
    story: &Story,
    incidents: &[Option<Incident>],
    found: &Violation,
) -> Violation {
    if found.property == Property::Signals {
        return found.clone();
    }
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
