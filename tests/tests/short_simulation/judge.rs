//! A short day for the judge ([`tests::judge`]), with chosen stories under the policy that only lists datacenters.

use tests::judge::{
    day,
    incident::Incident,
    story::{Action, Caller, Step, Story},
    verdict::Property,
};

#[test]
fn callers_are_served_through_warnings_restarts_and_a_drain() {
    let all = |action, dc| Some(Step { action, dc, part: 1.0 });
    let story = |sizes, steps: [Option<Step>; 2]| Story::plain(sizes, steps.to_vec());
    let stories = [
        Story { caller: Caller::Dns, ..story([10, 0, 0], [all(Action::Warn, 0), None]) },
        Story { caller: Caller::Dns, ..story([10, 1, 0], [all(Action::Warn, 0), None]) },
        Story { has_agent: true, ..story([10, 10, 0], [all(Action::StopCleanly, 0), None]) },
        story([10, 10, 0], [None, all(Action::StopCleanly, 1)]),
        story([10, 1, 0], [all(Action::RestartAll, 0), None]),
        story([1, 1, 0], [None, all(Action::RestartAll, 0)]),
        story([10, 10, 0], [all(Action::Flap, 0), None]),
        story([10, 2, 0], [all(Action::RollingDeployment, 0), all(Action::BlueGreenDeployment, 0)]),
    ];

    for seed in seeds::of(0..1) {
        let verdict = day::run(seed, &stories, &[None, Some(Incident::Drain(1))]);
        verdict.examples().iter().for_each(|violation| println!("{violation}\n"));
        assert!(verdict.violations.is_empty(), "the judge has found the stories above");
        let left_to_long_days = [Property::DownShown, Property::NoMemory, Property::Signals];
        assert_eq!(verdict.never_checked(), left_to_long_days);

        let flapping = verdict.statistics.flapping;
        assert!(
            flapping.served > flapping.served_by_simplest,
            "the hold-down is worth nothing: {flapping:?}"
        );
    }
}
