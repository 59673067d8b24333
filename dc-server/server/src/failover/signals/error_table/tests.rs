//! Junk of twice each limit, followed by one real report.

use api::rpc::mesh::Traffic;

use super::*;
use crate::failover::fixture::dc;

const NOW: Duration = Duration::from_secs(10);

const FAILED: RequestCounts = RequestCounts {
    requests: 30,
    errors: 30,
    cancelled: 0,
    coverage: api::rpc::mesh::ReportCoverage::Responses,
    timed: 0,
    wait_us: 0,
};

/// Only services whose names begin with `unknown` have no instances.
fn has_instances((service, _): &LimitKey) -> bool {
    !service.starts_with("unknown")
}

fn report(
    table: &mut ErrorTable,
    (caller, token): (&str, u32),
    service: &str,
    counts: RequestCounts,
) {
    let report = TrafficReport {
        node: "node".into(),
        proxy: "proxy".into(),
        service: caller.into(),
        inbound: Traffic::default(),
        upstreams: vec![(dc(1), service.into(), Traffic { counts, ..Traffic::default() })],
    };
    table.record(&dc(1), &report, Reporter::Token(token), has_instances, NOW);
}

fn is_failing(table: &mut ErrorTable, service: &str) -> bool {
    table.failing().any(|(name, _)| **name == *service)
}

#[test]
fn reports_about_unknown_and_former_services_take_no_room() {
    let mut table = ErrorTable::default();
    report(&mut table, ("job", 1), "unknown", FAILED);
    assert_eq!(table.observers, 0);
    report(&mut table, ("job", 1), "web", FAILED);
    table.expire(|_| false, NOW);
    assert_eq!((table.observers, table.suspects().count()), (0, 0));
}

#[test]
fn a_token_beyond_its_quota_only_casts_doubt_on_its_own_service() {
    let mut table = ErrorTable::default();
    for number in 0..2 * TOKEN_OBSERVERS_MAX {
        report(&mut table, ("job", 1), &format!("a{number}"), FAILED);
    }
    report(&mut table, ("shop", 2), "web", FAILED);
    assert!(is_failing(&mut table, "web"));
    assert_eq!(table.overflows(), ["job".into()].into());

    table.expire(has_instances, NOW + SILENCE_MAX);
    assert_eq!((table.observers, table.overflows().len(), table.failing().count()), (1, 0, 0));
}

#[test]
fn a_full_table_keeps_the_reports_of_a_service_and_names_those_that_it_drops() {
    let mut table = ErrorTable { observers: OBSERVERS_MAX, ..ErrorTable::default() };
    report(&mut table, ("web", 1), "web", FAILED);
    report(&mut table, ("web", 1), "db", FAILED);
    assert!(is_failing(&mut table, "web"));
    assert_eq!(table.overflows(), ["db".into()].into());
}

#[test]
fn the_failing_services_of_one_token_do_not_hide_that_of_another() {
    let mut table = ErrorTable::default();
    for service in (0..2 * TARGETS_MAX).map(|number| format!("a{number}")) {
        report(&mut table, (&service, 1), &service, FAILED);
    }
    report(&mut table, ("web", 2), "web", FAILED);
    assert!(is_failing(&mut table, "web"));
    let overflows = table.overflows();
    assert!(overflows.len() > TARGETS_MAX && overflows.iter().all(|it| it.starts_with('a')));
}

#[test]
fn a_caller_with_errors_takes_the_place_of_one_without() {
    let mut table = ErrorTable::default();
    for token in 0..2 * TARGET_OBSERVERS_MAX as u32 {
        report(
            &mut table,
            (&format!("a{token}"), token),
            "web",
            RequestCounts { errors: 0, ..FAILED },
        );
    }
    report(&mut table, ("shop", 1000), "web", FAILED);
    assert!(is_failing(&mut table, "web"));
    assert_eq!(table.observers, TARGET_OBSERVERS_MAX);
}

#[test]
fn only_an_unusual_rate_of_cancelled_requests_is_an_error() {
    for (cancelled, percent) in [(10, 0.0), (25, 0.0), (40, 25.0), (100, 100.0)] {
        let mut table = ErrorTable::default();
        let counts = RequestCounts { requests: 100, errors: 0, cancelled, ..FAILED };
        report(&mut table, ("shop", 1), "web", counts);
        assert_eq!(100.0 * table.recent(NOW).next().unwrap().1.callers.error_rate(), percent);
        assert_eq!(is_failing(&mut table, "web"), percent > 0.0);
    }
}
