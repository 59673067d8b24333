//! Simulates days of operation without false alarms, and measures how long real failures take to be
//! detected.
//!
//! `make soak` simulates a week for each test of false alarms, which takes about six minutes.

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::Link;

use super::{
    super::*,
    model::{MonitorSimulation, PathCondition, TICK, addr, dc},
};

const HOUR: Duration = Duration::from_secs(3600);

/// The number of other datacenters.
const OTHERS: u8 = 2;

/// A bad intercontinental connection.
const BAD_NETWORK: Link = Link {
    latency: Duration::from_millis(150),
    jitter: Duration::from_millis(50),
    loss: 0.02,
    ..Link::WAN
};

/// The detection time of a lost datacenter, in 99 % of the cases.
const DETECTION_P99_MAX: Duration = Duration::from_secs(5);

/// The maximum detection time.
const DETECTION_MAX: Duration = Duration::from_secs(15);

/// Simulates an hour after a failure, or a week for fresh seeds. Returns the number of connections that
/// were considered dead.
fn simulate_long(seed: u64, inject: impl FnOnce(&mut MonitorSimulation)) -> u32 {
    let mut simulation = MonitorSimulation::new(seed, OTHERS + 1, 3, BAD_NETWORK);
    simulation.run(Duration::from_secs(60));
    inject(&mut simulation);
    simulation.run(seeds::size(seed, HOUR, 7 * 24 * HOUR));
    for (number, observer) in simulation.observers.iter().enumerate() {
        assert!(observer.lost.is_empty(), "a{}: {:?}", number + 1, observer.lost);
        for number in 2..=OTHERS + 1 {
            assert!(observer.health.contains_key(&dc(number)), "no health for dc{number}");
        }
    }
    simulation.path_failures()
}

#[test]
fn bad_network_causes_no_false_alarm() {
    for seed in seeds::of(1..2) {
        let failures = simulate_long(seed, |_| {});
        println!("{failures} connections were lost");
    }
}

#[test]
fn failed_server_causes_no_false_alarm() {
    for seed in seeds::of(2..3) {
        let failures =
            simulate_long(seed, |it| it.set_condition(addr(2, 1), PathCondition::Silent));
        assert!(failures > 0, "failure not detected");
    }
}

#[test]
fn isolated_observer_causes_no_false_alarm() {
    for seed in seeds::of(3..4) {
        let failures = simulate_long(seed, |simulation| simulation.isolate(0));
        assert!(failures > 0, "failure not detected");
    }
}

/// How a datacenter fails.
#[derive(Debug, Clone, Copy)]
enum FailureMode {
    /// All servers are killed at the same time.
    Killed,
    /// They are suspended one after the other within a third of a second.
    Frozen,
    /// It is isolated, and packets in transit are lost.
    CutOff,
}

/// Simulates the loss of a datacenter; returns the detection time of each server in another one.
fn detection(seed: u64, mode: FailureMode) -> Vec<Duration> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let dcs = rng.random_range(2..=20);
    let servers = rng.random_range(3..=5);
    let network = Link {
        latency: Duration::from_millis(rng.random_range(10..=300)) / 2,
        jitter: Duration::from_millis(rng.random_range(0..=100)) / 2,
        loss: rng.random_range(0.0..=0.02),
        ..Link::WAN
    };
    let mut simulation = MonitorSimulation::new(seed, dcs, servers, network);
    simulation.run(Duration::from_secs(2) + Duration::from_secs(1).mul_f64(rng.random()));
    for server in 1..=servers {
        let condition =
            if let FailureMode::CutOff = mode { PathCondition::Cut } else { PathCondition::Silent };
        simulation.set_condition(addr(2, server), condition);
        if let FailureMode::Frozen = mode {
            simulation.run(Duration::from_millis(rng.random_range(0..=100)));
        }
    }
    let failed_at = simulation.now;
    let lost = |observer: &super::model::SimulatedObserver| match observer.health.get(&dc(2)) {
        Some((DatacenterHealth::Lost, at)) => Some(at.saturating_sub(failed_at)),
        _ => None,
    };
    while simulation.observers.iter().any(|observer| lost(observer).is_none()) {
        assert!(
            simulation.now - failed_at < DETECTION_MAX,
            "seed {seed}: {mode:?} and not detected"
        );
        simulation.tick();
    }
    for other in 3..=dcs {
        let false_alarm =
            simulation.observers.iter().any(|observer| observer.lost.contains(&dc(other)));
        assert!(!false_alarm, "seed {seed}: dc{other} is not lost");
    }
    simulation.observers.iter().filter_map(lost).collect()
}

#[test]
fn lost_datacenter_is_detected_within_five_seconds() {
    for seed in seeds::of(0..1) {
        let runs = seeds::size(seed, 5, 25);
        for mode in [FailureMode::Killed, FailureMode::Frozen, FailureMode::CutOff] {
            let mut all: Vec<_> =
                (0..runs).flat_map(|run| detection(seed * runs + run, mode)).collect();
            all.sort();
            let at = |part: usize| all[(all.len() - 1) * part / 100];
            let p50 = at(50);
            let p99 = at(99);
            let max = all[all.len() - 1];
            println!("{mode:?}: {} verdicts, p50 {p50:?}, p99 {p99:?}, all {max:?}", all.len());
            assert!(p99 <= DETECTION_P99_MAX, "{mode:?}: {p99:?}");
            assert!(all[0] > TICK, "{mode:?}: faster than possible");
        }
    }
}
