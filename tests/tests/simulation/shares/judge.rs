//! Generated days for the judge ([`tests::judge`]). A failure prints its story, without the steps that do not matter.

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tests::judge::{
    DATACENTERS, day,
    incident::Incident,
    shrink,
    story::{Action, Caller, Policy, Step, Story},
    verdict::{Property, Statistics, Verdict},
};

/// Fifteen for each policy.
const SERVICES: usize = 120;

/// A day can lack a rare situation. The run then takes more days, up to this number.
const DAYS_MAX: usize = 6;

#[test]
fn callers_are_never_worse_off() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut statistics = Statistics::default();
        // Hidden faults have a day of their own.
        let mut never_checked = Verdict::default().never_checked();
        never_checked.retain(|property| *property != Property::Signals);

        for days in 1..=DAYS_MAX {
            // The day begins without incidents, so that the services have a history.
            let incidents = Incident::of_a_day(&mut rng).into_iter().map(Some);
            let incidents = Vec::from_iter([None; 4].into_iter().chain(incidents));
            let verdict = run_day(seed, SERVICES, &incidents, &mut rng);
            statistics.merge(&verdict.statistics);
            never_checked.retain(|property| verdict.never_checked().contains(property));
            if never_checked.is_empty() && days >= seeds::size(seed, 1, 3) {
                break;
            }
        }

        assert_eq!(never_checked, [], "these checks never applied");
        println!("seed {seed}:\n{statistics}");
        assert_eq!(statistics.missed_limits(), [""; 0]);
    }
}

/// The days above only draw some kinds of incidents. This one has all of them, but too few services for statistics.
#[test]
fn callers_are_served_through_every_kind_of_incident() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let incidents = Vec::from_iter(Incident::all(&mut rng).into_iter().map(Some));
        run_day(seed, SERVICES / 5, &incidents, &mut rng);
    }
}

#[test]
fn the_status_names_the_services_that_are_down_and_only_real_callers() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let story = |number| {
            let misspelled = rng.random_bool(0.7).then(|| rng.random_range(0..DATACENTERS));
            Story { misspelled, ..Story::generate(number, 12, &mut rng) }
        };
        let stories = Vec::from_iter((0..SERVICES / 2).map(story));
        let verdict = day::typos::run(seed, &stories, rng.random_range(0..DATACENTERS));
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.examples());
    }
}

/// The day with all incidents has no instances with agents if it loses the source of dc1.
#[test]
fn callers_get_no_instances_whose_failure_cannot_be_reported() {
    for seed in seeds::of(0..1) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let incidents = [None, Some(Incident::SilentAgent)];
        let story = |number| Story::generate(number, incidents.len(), &mut rng);
        let stories = (0..8).map(story).map(|story| Story { has_agent: true, ..story });
        let verdict = day::run(seed, &Vec::from_iter(stories), &incidents);
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.examples());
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
        let verdict = day::run(seed, &[], &incidents);
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
        assert!(!verdict.never_checked().contains(&Property::Signals));
    }
}

#[test]
fn a_rebuilt_datacenter_expects_the_instances_of_its_backup() {
    let story = |actions: [Action; 2]| {
        let [first, second] = actions.map(|action| Some(Step { action, dc: 1, part: 0.9 }));
        Story::plain([10, 10, 10], vec![first, second, None, None])
    };
    let stories = [
        story([Action::Warn, Action::FailAll]),
        story([Action::RollingDeployment, Action::FailAll]),
        story([Action::RollingDeployment, Action::StopCleanly]),
        story([Action::RollingDeployment, Action::ScaleIn]),
    ];
    let incidents = [None, Some(Incident::Rebuild(1)), None, Some(Incident::Restart(1))];
    for seed in seeds::of(0..1) {
        let verdict = day::run(seed, &stories, &incidents);
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    }
}

#[test]
fn answers_carry_the_shares_of_warning_instances_with_different_weights() {
    let steps = |part| {
        let all = [(Action::WarnAll, 1), (Action::Fail, 0), (Action::WarnAll, 0)];
        all.map(|(action, dc)| Some(Step { action, dc, part })).to_vec()
    };
    let story = |part| Story {
        policy: Policy::ByCapacity,
        caller: Caller::Dns,
        capacities: [1, 2, 3],
        ..Story::plain([10, 10, 0], steps(part))
    };
    for seed in seeds::of(0..1) {
        let verdict = day::run(seed, &[0.35, 0.45, 0.55, 0.65].map(story), &[None; 3]);
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
    }
}

#[test]
fn two_datacenters_that_only_warn_do_not_overload_the_third() {
    let steps = [1, 2].map(|dc| Some(Step { action: Action::WarnAll, dc, part: 1.0 }));
    let story = Story { caller: Caller::Dns, ..Story::plain([3, 3, 3], steps.to_vec()) };
    for seed in seeds::of(0..1) {
        let verdict = day::run(seed, std::slice::from_ref(&story), &[None; 2]);
        assert!(verdict.violations.is_empty(), "{:#?}", verdict.violations);
        let missed = verdict.statistics.missed_limits();
        assert!(missed.iter().all(|limit| limit.ends_with("was not judged")), "{missed:#?}");
    }
}

fn run_day(
    seed: u64,
    services: usize,
    incidents: &[Option<Incident>],
    rng: &mut SmallRng,
) -> Verdict {
    let stories =
        Vec::from_iter((0..services).map(|number| Story::generate(number, incidents.len(), rng)));
    let verdict = day::run(seed, &stories, incidents);

    let examples = verdict.examples();
    examples.iter().for_each(|violation| println!("{violation}\n"));
    if let Some(first) = examples.iter().find(|violation| violation.property != Property::Signals) {
        println!("in short, {}", shrink(seed, &stories[first.service], incidents, first));
    }
    assert!(examples.is_empty(), "the judge has found the stories above");
    verdict
}
