//! A report for tests: one of two datacenters is lost for three seconds.

use crate::report::{
    DrillEvent, DrillReport, EventKind, FaultSpan, HealthSpan, LimitResult, Measurement,
    RequestSeries, Verdict,
};

fn event(at_seconds: f64, kind: EventKind, who: &str, what: &str) -> DrillEvent {
    DrillEvent { at_seconds, kind, who: who.to_owned(), what: what.to_owned() }
}

fn limit(met: bool, what: &str, limit: &str, measured: &str) -> LimitResult {
    LimitResult::new(what, limit, Measurement::of(met, measured.to_owned()))
}

fn verdict(from_seconds: f64, to_seconds: f64, health: &str) -> HealthSpan {
    HealthSpan {
        by: "dc1".to_owned(),
        of: "dc2".to_owned(),
        from_seconds,
        to_seconds,
        health: health.into(),
    }
}

fn series(dc: &str, kind: &str, answers: [u32; 8], errors: [u32; 8]) -> RequestSeries {
    let has_requests = |i: usize| answers[i] + errors[i] > 0;
    let measured = |ms: f64| (0..8).map(|i| has_requests(i).then_some(ms)).collect();
    RequestSeries {
        dc: dc.to_owned(),
        kind: kind.to_owned(),
        first_second: -3,
        answers: answers.to_vec(),
        errors: errors.to_vec(),
        median_ms: measured(2.0),
        p99_ms: measured(9.5),
        age_ms: measured(if kind == "stale" { 120.0 } else { 0.0 }),
    }
}

pub(super) fn report() -> DrillReport {
    let done = EventKind::Done;
    let seen = EventKind::Seen;
    let decided = EventKind::Decided;
    DrillReport {
        drill: "lose-datacenter".to_owned(),
        about: "Kill all servers of dc2 and restart them after 3 s".to_owned(),
        plan: "two-dc".to_owned(),
        environment: "two-dc: 6 servers and 2 client agents, under 12 clients.".to_owned(),
        began: "2026-12-19T00:51:15Z".to_owned(),
        version: "0.1.0".to_owned(),
        seed: 7,
        verdict: Verdict::Exceeded,
        limits: vec![
            limit(true, "all remote servers mark dc2 as lost", "within 5 s", "2.197 s"),
            limit(false, "no acknowledged write is lost", "0", "1 of 96").as_headline(),
        ],
        figures: [("detection_seconds", 2.197), ("failed_writes", 1384.0)]
            .map(|(name, value)| (name.to_owned(), value))
            .into(),
        timeline: vec![
            event(0.0, done, "dc2", "kill dc2"),
            event(0.4, seen, "client-1.dc1", "got <no> response & \"waits\""),
            event(1.997, decided, "server-1.dc1", "marked dc2 as lost"),
            event(2.1, decided, "server-2.dc1", "marked dc2 as lost"),
            event(2.197, decided, "server-3.dc1", "marked dc2 as lost"),
            event(3.0, done, "dc2", "cleared: kill dc2"),
        ],
        faults: vec![FaultSpan {
            from_seconds: 0.0,
            to_seconds: 3.0,
            what: "kill dc2".to_owned(),
            ..FaultSpan::default()
        }],
        verdicts: vec![
            verdict(-3.0, 2.0, "healthy"),
            verdict(2.0, 3.9, "lost"),
            verdict(3.9, 5.0, "healthy"),
        ],
        series: vec![
            series("dc1", "write", [8; 8], [0; 8]),
            series("dc2", "write", [8, 8, 8, 0, 0, 0, 3, 8], [0, 0, 0, 7, 8, 8, 4, 0]),
            series("dc2", "stale", [9; 8], [0; 8]),
        ],
        findings: vec!["dc2: key a/1 was acknowledged, but is missing".to_owned()],
        ..DrillReport::default()
    }
}
