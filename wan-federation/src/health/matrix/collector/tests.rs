//! Tests when rows are requested, and from which servers.

use super::*;
use crate::health::{DatacenterHealth, matrix::MatrixCell};

const SECOND: Duration = Duration::from_secs(1);

fn dc(name: &str) -> Datacenter {
    Datacenter::new(name).unwrap()
}

fn row(others: &[&str], health: DatacenterHealth) -> MatrixRow {
    let cell = MatrixCell { health: Some(health), rtt: None };
    MatrixRow(others.iter().map(|name| (dc(name), cell)).collect())
}

fn own() -> MatrixRow {
    row(&["dc2"], DatacenterHealth::Healthy)
}

/// Returns a server of dc2 with this row.
fn source(number: u8, row: &MatrixRow) -> RowSource {
    RowSource {
        dc: dc("dc2"),
        node: format!("b{number}").parse().unwrap(),
        addr: addr(number),
        rtt: Some(SECOND / 100 * u32::from(number)),
        fingerprint: row.encode(&[]).fingerprint,
    }
}

fn addr(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 2, 0, number], 8302))
}

fn collector() -> MatrixCollector {
    MatrixCollector::new(dc("dc1"), "a1".parse().unwrap())
}

fn answer(collector: &mut MatrixCollector, now: Duration, number: u8, row: &MatrixRow) {
    let by = format!("b{number}").parse().unwrap();
    collector.receive(now, dc("dc2"), by, &row.encode(&[]).bytes);
}

#[test]
fn nearest_server_is_asked_again_when_its_row_changes() {
    let mut collector = collector();
    let first = row(&["dc1"], DatacenterHealth::Healthy);
    let second = row(&["dc1"], DatacenterHealth::Lost);
    let all = [source(2, &first), source(1, &first)];
    assert_eq!(collector.step(SECOND, own(), &all), [(dc("dc2"), addr(1))]);
    answer(&mut collector, SECOND, 1, &first);
    assert_eq!(collector.step(SECOND * 9, own(), &all), []);
    let all = [source(2, &first), source(1, &second)];
    assert_eq!(collector.step(SECOND * 9, own(), &all), [(dc("dc2"), addr(1))]);
}

#[test]
fn missing_row_is_requested_again_after_interval() {
    let mut collector = collector();
    let all = [source(1, &row(&["dc1"], DatacenterHealth::Healthy))];
    assert_eq!(collector.step(SECOND, own(), &all).len(), 1);
    assert_eq!(collector.step(SECOND + REQUEST_INTERVAL / 2, own(), &all), []);
    assert_eq!(collector.step(SECOND + REQUEST_INTERVAL, own(), &all).len(), 1);
}

#[test]
fn another_server_is_asked_only_if_its_row_differs() {
    let mut collector = collector();
    let first = row(&["dc1"], DatacenterHealth::Healthy);
    let second = row(&["dc1"], DatacenterHealth::Lost);
    collector.step(SECOND, own(), &[source(1, &first)]);
    answer(&mut collector, SECOND, 1, &first);
    assert_eq!(collector.step(SECOND * 9, own(), &[source(2, &first)]), []);
    assert_eq!(collector.step(SECOND * 9, own(), &[source(2, &second)]).len(), 1);
}

#[test]
fn row_counts_while_its_datacenter_is_reachable() {
    let mut collector = collector();
    let remote_row = row(&["dc1", "dc3"], DatacenterHealth::Healthy);
    let all = [source(1, &remote_row)];
    collector.step(SECOND, own(), &all);
    answer(&mut collector, SECOND, 1, &remote_row);
    let reachable_rtt =
        |collector: &MatrixCollector| collector.matrix.reachable_rtt(&dc("dc2"), &dc("dc3"));
    assert!(reachable_rtt(&collector).is_some());
    collector.step(SECOND * 2, row(&["dc2"], DatacenterHealth::Lost), &all);
    assert_eq!(reachable_rtt(&collector), None);
    assert!(collector.matrix.rows.contains_key("dc2"), "still displayed");
    collector.step(SECOND * 3, own(), &all);
    assert!(reachable_rtt(&collector).is_some());
}

#[test]
fn datacenter_without_members_is_removed() {
    let mut collector = collector();
    let remote_row = row(&["dc1"], DatacenterHealth::Healthy);
    collector.step(SECOND, own(), &[source(1, &remote_row)]);
    answer(&mut collector, SECOND, 1, &remote_row);
    collector.step(SECOND * 2, MatrixRow::default(), &[]);
    assert!(collector.matrix.rows.keys().eq([&dc("dc1")]));
}

#[test]
fn own_row_and_invalid_rows_are_ignored() {
    let mut collector = collector();
    collector.step(SECOND, own(), &[]);
    let by: NodeName = "b1".parse().unwrap();
    collector.receive(SECOND, dc("dc1"), by.clone(), &MatrixRow::default().encode(&[]).bytes);
    collector.receive(SECOND, dc("dc2"), by, b"garbage");
    assert_eq!(collector.matrix.rows[&dc("dc1")].row, own());
    assert_eq!(collector.matrix.rows.len(), 1);
}
