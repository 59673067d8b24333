//! Nodes on synthetic maps learn their coordinates; invalid input never corrupts a coordinate.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;

const MILLI: Duration = Duration::from_millis(1);

/// X and Y on a plane and the latency of the node's own link, in milliseconds.
type PlanePoint = (f64, f64, f64);

fn rtt(a: PlanePoint, b: PlanePoint) -> Duration {
    Duration::from_secs_f64(((a.0 - b.0).hypot(a.1 - b.1) + a.2 + b.2) / 1000.0)
}

fn point() -> impl Strategy<Value = PlanePoint> {
    (0.0..50.0, 0.0..50.0, 0.1..2.0)
}

fn at(x: f64, height: f64) -> Coordinate {
    let vec = std::array::from_fn(|i| if i == 0 { x } else { 0.0 });
    Coordinate { vec, error: 0.1, adjustment: 0.0, height }
}

/// Lets nodes measure each other at random. Returns the median relative error of the estimates for
/// all pairs.
fn estimation_error(points: &[PlanePoint], samples: usize, seed: u64) -> f64 {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut nodes = vec![Vivaldi::default(); points.len()];
    for _ in 0..samples * points.len() {
        let a = rng.random_range(0..points.len());
        let b = rng.random_range(0..points.len());
        if a != b {
            let sample = RttSample { peer: *nodes[b].coordinate(), rtt: rtt(points[a], points[b]) };
            nodes[a].update(&sample, &mut rng).unwrap();
        }
    }
    let mut errors = Vec::new();
    for a in 0..points.len() {
        for b in 0..a {
            let truth = rtt(points[a], points[b]).as_secs_f64();
            let estimate = nodes[a].coordinate().distance(nodes[b].coordinate()).as_secs_f64();
            errors.push((estimate - truth).abs() / truth);
        }
    }
    errors.sort_by(f64::total_cmp);
    errors[errors.len() / 2]
}

/// Any bit pattern, with a preference for values near the limits.
fn number() -> impl Strategy<Value = f64> {
    prop_oneof![
        any::<u64>().prop_map(f64::from_bits),
        -11.0..11.0,
        prop::sample::select(vec![
            0.0,
            f64::NAN,
            f64::INFINITY,
            f64::NEG_INFINITY,
            f64::MAX,
            1e-300
        ]),
    ]
}

fn any_coordinate() -> impl Strategy<Value = Coordinate> {
    (prop::array::uniform8(number()), number(), number(), number())
        .prop_map(|(vec, error, adjustment, height)| Coordinate { vec, error, adjustment, height })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    // At least twelve nodes: a map with fewer nodes can fold. In one of a hundred maps with five
    // nodes, the estimates stay off by 10 % regardless of the number of samples.
    #[test]
    fn coordinates_converge(points in prop::collection::vec(point(), 12..30), seed: u64) {
        let errors = estimation_error(&points, 400, seed);
        prop_assert!(errors < 0.1, "relative error {errors} (seed {seed})");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invalid_samples_never_corrupt_the_coordinate(
        samples in prop::collection::vec((any_coordinate(), 0_u64..20_000_000), 0..60),
        seed: u64,
    ) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut node = Vivaldi::default();
        for (peer, micros) in samples {
            let before = *node.coordinate();
            let learned = node.update(&RttSample { peer, rtt: Duration::from_micros(micros) }, &mut rng);
            if peer.validate().is_err() || micros > 10_000_000 {
                prop_assert!(learned.is_err());
                prop_assert_eq!(*node.coordinate(), before);
            }
            prop_assert_eq!(node.coordinate().validate(), Ok(()));
        }
    }

    #[test]
    fn distances_are_symmetric_and_not_negative(a in any_coordinate(), b in any_coordinate()) {
        if a.validate().is_ok() && b.validate().is_ok() {
            prop_assert_eq!(a.distance(&b), b.distance(&a));
            prop_assert!(a.distance(&b) <= Duration::from_secs(100));
        }
    }
}

#[test]
fn the_distance_includes_heights_and_adjustments() {
    let a = at(0.010, 0.001);
    let b = at(0.030, 0.002);
    assert_eq!(a.distance(&b), 23 * MILLI);
    let adjusted = Coordinate { adjustment: -0.002, ..a };
    assert_eq!(adjusted.distance(&b), 21 * MILLI);
    let absurd = Coordinate { adjustment: -5.0, ..a };
    assert_eq!(absurd.distance(&b), 23 * MILLI, "negative results ignore the adjustment");
}

#[test]
fn out_of_range_coordinates_are_rejected() {
    let good = at(0.01, 0.001);
    assert_eq!(good.validate(), Ok(()));
    assert_eq!(Coordinate::ORIGIN.validate(), Ok(()));
    for (bad, why) in [
        (Coordinate { error: f64::NAN, ..good }, CoordinateError::NotFinite),
        (Coordinate { vec: [f64::INFINITY; 8], ..good }, CoordinateError::NotFinite),
        (at(-10.5, 0.0), CoordinateError::OutOfRange),
        (Coordinate { height: -0.001, ..good }, CoordinateError::OutOfRange),
        (Coordinate { error: -0.001, ..good }, CoordinateError::OutOfRange),
        (Coordinate { adjustment: 11.0, ..good }, CoordinateError::OutOfRange),
    ] {
        assert_eq!(bad.validate(), Err(why), "{bad:?}");
    }
}

#[test]
fn round_trip_times_above_ten_seconds_are_rejected() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut node = Vivaldi::default();
    let rtt = Duration::from_millis(10_001);
    let result = node.update(&RttSample { peer: at(0.0, 0.0), rtt }, &mut rng);
    assert_eq!(result, Err(CoordinateError::ImplausibleRtt(rtt)));
    assert_eq!(*node.coordinate(), Coordinate::ORIGIN);
}

#[test]
fn samples_from_uncertain_peers_weigh_less() {
    let moved = |error: f64| {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut node = Vivaldi::default();
        let peer = Coordinate { error, ..at(0.0, 0.0) };
        node.update(&RttSample { peer, rtt: 20 * MILLI }, &mut rng).unwrap();
        node.coordinate().distance(&peer)
    };
    assert!(moved(0.0) > moved(1.5), "a peer with a high error has more weight");
}

#[test]
fn known_round_trip_times_can_be_embedded() {
    let ms = |n| MILLI * n;
    let pairs = BTreeMap::from([
        (("eu", "us"), ms(80)),
        (("eu", "asia"), ms(160)),
        (("us", "asia"), ms(120)),
        (("eu", "eu2"), ms(5)),
        (("us", "eu2"), ms(82)),
    ]);
    let map = embed(&pairs);
    assert_eq!(map, embed(&pairs));
    for ((a, b), rtt) in &pairs {
        let estimate = map[a].distance(&map[b]).as_secs_f64();
        let errors = (estimate - rtt.as_secs_f64()).abs() / rtt.as_secs_f64();
        assert!(errors < 0.15, "{a} {b}: {estimate} instead of {rtt:?}");
    }
    assert!(embed(&BTreeMap::<(u8, u8), Duration>::new()).is_empty());
}
