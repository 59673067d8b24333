//! A closed loop of reports, samples and moves: callers in dc1 send their requests by the shares, and dc1 and dc2
//! answer with errors.

use api::{
    failover_policy::FailoverMode,
    rpc::mesh::{RequestCounts, Traffic, TrafficReport},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;
use crate::failover::{
    decision::shares::{
        percent,
        tests::{sized, target},
    },
    fixture::dc,
    signals::{error_table::ErrorTable, evidence::Reporter, observer_series::SILENCE_MAX},
};

const PERIOD: Duration = Duration::from_secs(5);

/// The error rate of a request, by its caller, the datacenter that answers, and the share of that datacenter.
type ErrorRate<'a> = &'a dyn Fn(usize, usize, f64) -> f64;

const DC1_FAILS: ErrorRate<'static> = &|_, dc, _| if dc == 0 { 0.3 } else { 0.005 };

struct Loop {
    policy: FailoverPolicy,
    statuses: [TargetStatus; 2],
    /// The token of each caller.
    callers: Vec<Reporter>,
    /// Whether the instances in dc1 report, and whether they see the errors.
    own_report: Option<bool>,
    /// Of each caller in each period.
    requests: f64,
    table: ErrorTable,
    rng: SmallRng,
    now: Duration,
    leader_since: Duration,
    changed_at: Duration,
    known: Option<ErrorMove>,
    note: Option<MoveNote>,
    /// Each ceiling that the move has had.
    steps: Vec<u8>,
}

fn traffic(requests: u64, errors: u64) -> Traffic {
    Traffic {
        counts: RequestCounts { requests, errors, ..Default::default() },
        ..Default::default()
    }
}

impl Loop {
    fn new(seed: u64) -> Self {
        Self {
            policy: FailoverPolicy { on_errors: ErrorResponse::Move, ..FailoverPolicy::default() },
            statuses: [target(10); 2],
            callers: vec![Reporter::Token(1), Reporter::Token(2)],
            own_report: None,
            requests: 200.0,
            table: ErrorTable::default(),
            rng: SmallRng::seed_from_u64(seed),
            now: PERIOD,
            leader_since: Duration::ZERO,
            changed_at: Duration::ZERO,
            known: None,
            note: None,
            steps: Vec::new(),
        }
    }

    /// Draws how many requests fail, by the gaps between failures.
    fn draw(&mut self, requests: u64, rate: f64) -> u64 {
        let mut errors = 0;
        let mut position = 0.0;
        loop {
            position += (self.rng.random::<f64>().ln() / (1.0 - rate.max(1e-9)).ln()).floor() + 1.0;
            if position > requests as f64 {
                return errors;
            }
            errors += 1;
        }
    }

    fn report(
        &mut self,
        service: &str,
        reporter: Reporter,
        inbound: Traffic,
        upstreams: &[Traffic],
    ) {
        let upstreams = (1..).zip(upstreams).map(|(number, it)| (dc(number), "api".into(), *it));
        let node = "node".into();
        let proxy = "proxy".into();
        let service = service.into();
        let report =
            TrafficReport { node, proxy, service, inbound, upstreams: upstreams.collect() };
        self.table.record(&dc(1), &report, reporter, |_| true, self.now);
    }

    fn run(&mut self, periods: usize, rate: ErrorRate<'_>) {
        for _ in 0..periods {
            self.now += PERIOD;
            let shares = divide(&self.policy, &self.statuses);
            let mut inbound = Traffic::default();
            for (caller, reporter) in self.callers.clone().into_iter().enumerate() {
                let sent = [0, 1].map(|dc| {
                    let requests = (self.requests * shares[dc] + self.rng.random::<f64>()) as u64;
                    traffic(requests, self.draw(requests, rate(caller, dc, shares[dc])))
                });
                inbound = inbound.plus(sent[0]);
                self.report(&format!("caller{caller}"), reporter, Traffic::default(), &sent);
            }
            if let Some(sees_errors) = self.own_report {
                inbound.counts.errors *= u64::from(sees_errors);
                self.report("api", Reporter::Token(0), inbound, &[]);
            }
            if self.known.is_some() || self.table.failing().next().is_some() {
                self.decide();
            }
        }
    }

    fn change_leader(&mut self) {
        self.table = ErrorTable::default();
        self.leader_since = self.now;
    }

    fn decide(&mut self) {
        let observers =
            |number| self.table.observers(&("api".into(), dc(number)), self.now).observers;
        let facts = MoveFacts {
            policy: &self.policy,
            statuses: &self.statuses,
            evidence: &[1, 2].map(|number| Evidence::new(&observers(number), &[])),
            source: 0,
            has_room: true,
            is_unreported: self.now >= self.leader_since + SILENCE_MAX
                && !(1..=2).any(|it| self.table.is_reported(&("api".into(), dc(it)), self.now)),
            unchanged_for: self.now - self.changed_at,
        };
        let (next, note) = next(self.known, &facts);
        if next != self.known {
            self.changed_at = self.now;
            self.steps.push(next.map_or(100, |it| it.percent));
        }
        (self.known, self.note, self.statuses[0].errors) = (next, note, next.map(|it| it.percent));
    }
}

#[test]
fn lookups_leave_in_steps_and_the_limit_ends_with_the_errors() {
    for seed in seeds::of(0..20) {
        let mut run = Loop::new(seed);
        run.run(5, DC1_FAILS);
        assert_eq!(run.steps, STEPS, "within 25 s");
        run.run(120, DC1_FAILS);
        assert_eq!((&*run.steps, run.note), (&STEPS[..], Some(MoveNote::Moved)));
        run.run(12, &|_, _, _| 0.0);
        assert_eq!(run.known, None);
    }
}

#[test]
fn the_end_of_a_total_failure_shows_before_two_samples_of_a_quiet_service() {
    let mut run = Loop { requests: 100.0, ..Loop::new(0) };
    run.run(30, &|_, dc, _| if dc == 0 { 1.0 } else { 0.0 });
    assert_eq!(run.steps, STEPS);
    run.run(4, &|_, _, _| 0.0);
    assert_eq!(run.known, None);
}

#[test]
fn the_limit_ends_without_reports() {
    let mut run = Loop::new(0);
    run.run(5, DC1_FAILS);
    run.callers.clear();
    run.run(24, DC1_FAILS);
    assert_eq!((&*run.steps, run.note), (&[75, 40, 5, 100][..], Some(MoveNote::Unreported)));
}

#[test]
fn a_new_leader_ends_no_move_while_few_reports_keep_coming() {
    for seed in seeds::of(0..20) {
        let mut run = Loop::new(seed);
        run.run(5, DC1_FAILS);
        run.change_leader();
        run.requests = 0.5;
        run.run(2000, &|_, dc, _| if dc == 0 { 1.0 } else { 0.0 });
        assert_eq!(run.steps, STEPS);
        run.run(6000, &|_, _, _| 0.0);
        assert_eq!(run.known, None);
    }
}

#[test]
fn the_successes_of_another_team_do_not_end_a_move_under_a_new_leader() {
    let mut run = Loop::new(0);
    run.run(5, DC1_FAILS);
    run.change_leader();
    run.callers = vec![Reporter::Token(9)];
    run.run(100, &|_, _, _| 0.0);
    assert_eq!(run.steps, STEPS);
}

#[test]
fn errors_that_have_just_ended_are_no_reason_for_a_note() {
    let mut run = Loop::new(0);
    run.policy.on_errors = ErrorResponse::Report;
    run.run(5, &|_, _, _| 1.0);
    for (caller, reporter) in run.callers.clone().into_iter().enumerate() {
        run.report(&format!("caller{caller}"), reporter, Traffic::default(), &[traffic(20, 0)]);
    }
    run.decide();
    assert_eq!(run.note, None);
}

#[test]
fn errors_in_all_datacenters_move_nothing() {
    let mut run = Loop::new(0);
    run.policy.mode = FailoverMode::Weights([(dc(1), 1), (dc(2), 1)].into());
    run.statuses.iter_mut().for_each(|status| status.weight = 1);
    run.run(100, &|_, _, _| 0.3);
    assert_eq!((&*run.steps, run.note), (&[][..], Some(MoveNote::NoBetterTarget)));
}

#[test]
fn the_first_step_is_taken_back_if_an_idle_receiver_fails_too() {
    let mut run = Loop::new(0);
    run.run(500, &|_, _, _| 0.3);
    assert_eq!((&*run.steps, run.note), (&[75, 100][..], Some(MoveNote::Stopped)));
}

#[test]
fn an_overloaded_receiver_stops_the_move_once() {
    for seed in seeds::of(0..20) {
        let mut run = Loop::new(seed);
        run.run(500, &|_, dc, share| if dc == 0 || share > 0.3 { 0.3 } else { 0.0 });
        assert_eq!((&*run.steps, run.note), (&[75, 40, 75][..], Some(MoveNote::Stopped)));
    }
}

#[test]
fn a_receiver_does_not_pass_its_overload_on() {
    let mut run = Loop::new(0);
    run.run(3, DC1_FAILS);
    let observers = run.table.observers(&("api".into(), dc(1)), run.now).observers;
    // The failing target is the second of three here.
    let mut statuses = [target(10); 3];
    let evidence = [Evidence::default(), Evidence::new(&observers, &[]), Evidence::default()];
    let mut decide = |first: TargetStatus| {
        statuses[0] = first;
        let policy = &run.policy;
        let unchanged_for = Duration::ZERO;
        next(
            None,
            &MoveFacts {
                policy,
                statuses: &statuses,
                evidence: &evidence,
                source: 1,
                has_room: true,
                is_unreported: false,
                unchanged_for,
            },
        )
        .1
    };
    assert_eq!(decide(target(0)), Some(MoveNote::Moving));
    assert_eq!(decide(TargetStatus { errors: Some(5), ..target(10) }), Some(MoveNote::IsReceiver));
}

#[test]
fn a_broken_caller_moves_nothing() {
    for own_report in [None, Some(true)] {
        let mut run = Loop { own_report, callers: vec![Reporter::Trusted; 2], ..Loop::new(0) };
        run.run(100, &|caller, _, _| if caller == 0 { 0.9 } else { 0.0 });
        assert_eq!((&*run.steps, run.note), (&[][..], Some(MoveNote::NoMajority)));
    }
}

#[test]
fn a_single_token_needs_the_confirmation_of_the_service() {
    let moves = |callers: &[Reporter], own_report| {
        let mut run = Loop { callers: callers.to_vec(), own_report, ..Loop::new(0) };
        run.run(10, DC1_FAILS);
        run.known.is_some()
    };
    let many_names = [Reporter::Token(1); 20];
    let trusted = [Reporter::Trusted];
    assert_eq!(
        [None, Some(false), Some(true)].map(|it| moves(&many_names, it)),
        [false, false, true]
    );
    assert_eq!([None, Some(false), Some(true)].map(|it| moves(&trusted, it)), [true, false, true]);
}

#[test]
fn false_errors_at_the_receiver_do_not_stop_a_move() {
    let mut run = Loop { callers: Vec::new(), ..Loop::new(0) };
    for _ in 0..20 {
        run.report(
            "api",
            Reporter::Token(0),
            Traffic::default(),
            &[traffic(200, 60), traffic(200, 0)],
        );
        run.report(
            "other",
            Reporter::Token(9),
            Traffic::default(),
            &[traffic(0, 0), traffic(9000, 9000)],
        );
        run.run(1, DC1_FAILS);
    }
    assert_eq!(run.steps, STEPS);
}

#[test]
fn a_small_substitute_only_gets_what_it_can_carry() {
    let mut run = Loop { statuses: [target(10), sized(2, 2, 1)], ..Loop::new(0) };
    run.run(20, DC1_FAILS);
    assert_eq!(
        Vec::from_iter(divide(&run.policy, &run.statuses).into_iter().map(percent)),
        [75, 25]
    );
    assert_eq!(run.note, Some(MoveNote::AtCapacity));
    let mut alone = Loop { statuses: [target(10), target(0)], ..Loop::new(0) };
    alone.run(20, DC1_FAILS);
    assert_eq!((alone.known, alone.note), (None, Some(MoveNote::NoCapacity)));
}

#[test]
fn a_policy_that_only_reports_moves_nothing() {
    let mut run = Loop::new(0);
    run.policy.on_errors = ErrorResponse::Report;
    run.run(20, DC1_FAILS);
    assert_eq!((run.known, run.note), (None, Some(MoveNote::WouldMove)));
}

/// 0.5 % of errors, a request every five seconds at night, and six deployments a day. In a deployment, each of four
/// instances fails all its requests for up to five seconds, half a minute apart.
#[test]
fn a_week_of_ordinary_noise_moves_nothing() {
    const HOUR: usize = 720;
    let noise: ErrorRate<'_> = &|_, _, _| 0.005;
    for seed in seeds::of(0..2) {
        let mut run = Loop { own_report: Some(true), ..Loop::new(seed) };
        for hour in (0..7).flat_map(|_| 0..24) {
            run.requests =
                if (7..22).contains(&hour) { run.rng.random_range(30.0..500.0) } else { 1.0 };
            let restarts = if hour % 4 == 1 { 4 } else { 0 };
            for _ in 0..restarts {
                let burst = run.rng.random_range(0.05..0.25);
                let part = run.rng.random::<f64>();
                run.run(1, &|_, _, _| 0.005 + burst * part);
                run.run(1, &|_, _, _| 0.005 + burst * (1.0 - part));
                run.run(4, noise);
            }
            run.run(HOUR - 6 * restarts, noise);
        }
        assert_eq!(run.steps, [0; 0]);
    }
}
