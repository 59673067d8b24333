//! Tests of encoded rows, and of the paths that they describe.

use proptest::prelude::*;

use super::*;
use crate::health::Degradation;

fn dc(name: &str) -> Datacenter {
    Datacenter::new(name).unwrap()
}

const fn millis(number: u64) -> Duration {
    Duration::from_millis(number)
}

fn row(cells: &[(&str, DatacenterHealth, u64)]) -> MatrixRow {
    let cell = |health, rtt| MatrixCell { health: Some(health), rtt: Some(millis(rtt)) };
    MatrixRow(cells.iter().map(|(name, health, rtt)| (dc(name), cell(*health, *rtt))).collect())
}

fn matrix(current: bool) -> Matrix {
    let row = row(&[("dc3", DatacenterHealth::Healthy, 40), ("dc4", DatacenterHealth::Lost, 40)]);
    let reported = ReportedRow {
        row,
        reported_by: "b1".parse().unwrap(),
        received_at: Duration::ZERO,
        current,
    };
    Matrix { rows: [(dc("dc2"), reported)].into() }
}

#[test]
fn wire_format_of_row_is_unchanged() {
    let written = row(&[("dc2", DatacenterHealth::Degraded(Degradation::Partial), 1)]).encode(&[]);
    let expect = b"\x81\xa5cells\x91\x83\xa2dc\xa3dc2\xa6health\xa7partial\xa6rtt_us\xcd\x03\xe8";
    assert_eq!(written.bytes, expect.as_slice());
}

#[test]
fn unknown_health_is_unreachable() {
    let newer = b"\x81\xa5cells\x91\x82\xa2dc\xa3dc2\xa6health\xa4grey";
    let (row, _) = MatrixRow::decode(newer).unwrap();
    assert_eq!(row.0[&dc("dc2")], MatrixCell { health: None, rtt: None });
}

#[test]
fn only_current_rows_report_paths() {
    let two = dc("dc2");
    let three = dc("dc3");
    let four = dc("dc4");
    assert_eq!(matrix(true).reachable_rtt(&two, &three), Some(millis(40)));
    assert_eq!(matrix(true).reachable_rtt(&two, &four), None);
    assert_eq!(matrix(true).reachable_rtt(&three, &two), None);
    assert_eq!(matrix(false).reachable_rtt(&two, &three), None);
}

#[test]
fn unmeasured_path_sorts_last() {
    let mut matrix = matrix(true);
    matrix.rows.get_mut("dc2").unwrap().row.0.get_mut("dc3").unwrap().rtt = None;
    assert_eq!(matrix.reachable_rtt(&dc("dc2"), &dc("dc3")), Some(Duration::MAX));
}

#[test]
fn round_trip_times_are_updated_when_they_change_by_a_fifth() {
    for (old, new, reported) in [(100, 119, 100), (100, 121, 121), (100, 79, 79), (1, 3, 1)] {
        let mut now = row(&[("dc2", DatacenterHealth::Healthy, new)]);
        now.keep_stable_rtts(&row(&[("dc2", DatacenterHealth::Healthy, old)]));
        assert_eq!(now.0[&dc("dc2")].rtt, Some(millis(reported)), "{old} {new}");
    }
}

proptest! {
    #[test]
    fn row_round_trips(
        cells in proptest::collection::btree_map(
            "[a-z]{1,8}", (0..6usize, any::<Option<u32>>()), 0..9,
        ),
    ) {
        let cell = |(health, rtt): (usize, Option<u32>)| MatrixCell {
            health: Some(DatacenterHealth::ALL[health]),
            rtt: rtt.map(|rtt| Duration::from_micros(rtt.into())),
        };
        let row = MatrixRow(cells.into_iter().map(|(name, it)| (dc(&name), cell(it))).collect());
        let written = row.encode(&[]);
        prop_assert_eq!(MatrixRow::decode(&written.bytes), Some((row, Vec::new())));
        prop_assert_ne!(written.fingerprint, 0);
    }

    #[test]
    fn invalid_row_is_rejected_without_panic(bytes: Vec<u8>) {
        let _ = MatrixRow::decode(&bytes);
    }
}
