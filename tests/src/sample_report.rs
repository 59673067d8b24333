//! Generated drill reports for testing the report pages.
//!
//! Clients send five kinds of requests to every datacenter. dc2 is lost: writes and reads for it
//! time out for two seconds and then fail immediately. Stale reads, lookups and DNS continue from
//! mirrors of increasing age.

use drills::report::{
    DrillEvent, DrillReport, EventKind, FaultSpan, HealthSpan, LimitResult, Measurement,
    RequestSeries, Verdict,
};

/// Seconds before the first fault.
const LEAD_IN_SECONDS: i64 = 5;

/// Seconds until all servers have detected the loss.
const DETECTION_SECONDS: f64 = 3.1;

/// Seconds until dc2 has recovered.
const RECOVERY_SECONDS: f64 = 1.2;

/// Parameters of a generated report.
#[derive(Debug, Clone, Copy)]
pub struct SampleReport {
    /// Number of datacenters, with three servers each.
    pub datacenters: usize,
    /// How often dc2 is lost.
    pub outages: u32,
    /// Duration of each outage, and of the time between two.
    pub outage_seconds: u32,
    /// Whether all limits are met.
    pub passed: bool,
}

impl SampleReport {
    /// Generates the report. The same parameters give the same report.
    pub fn build(&self) -> DrillReport {
        let names: Vec<String> = (1..=self.datacenters).map(|i| format!("dc{i}")).collect();
        let limits = self.limits();
        let figures = [
            ("detection_seconds", 3.098),
            ("first_failover_answer_seconds", 0.412),
            ("recovery_seconds", RECOVERY_SECONDS),
            ("slowest_clear_error_ms", 1450.3),
            ("failed_writes", f64::from(self.outages * self.outage_seconds * 12)),
            ("lost_writes", if self.passed { 0.0 } else { 2.0 }),
            ("answers_per_second", self.datacenters as f64 * 212.0),
        ];
        DrillReport {
            drill: "lose-datacenter".to_owned(),
            about: format!(
                "Kill all servers of dc2 and restart them after {} s",
                self.outage_seconds
            ),
            plan: format!("{}-dc", self.datacenters),
            environment: format!(
                "{} datacenters with three servers and one client agent each, under {} clients.",
                self.datacenters,
                self.datacenters * 6
            ),
            began: "2026-12-19T00:51:15Z".to_owned(),
            version: "0.1.0".to_owned(),
            seed: 1_592_653_589,
            verdict: Verdict::of_all(&limits),
            limits,
            figures: figures.map(|(name, value)| (name.to_owned(), value)).into(),
            timeline: self.faults().iter().flat_map(|span| events(span, &names)).collect(),
            faults: self.faults(),
            verdicts: self.health_spans(&names),
            series: names.iter().flat_map(|dc| self.series(dc)).collect(),
            findings: if self.passed {
                Vec::new()
            } else {
                vec!["dc2: key drill/dc3/77 was acknowledged, but is missing".to_owned()]
            },
            ..DrillReport::default()
        }
    }

    fn faults(&self) -> Vec<FaultSpan> {
        let starts = (0..self.outages).map(|i| f64::from(i * 2 * self.outage_seconds));
        let span = |from: f64| FaultSpan {
            from_seconds: from,
            to_seconds: from + f64::from(self.outage_seconds),
            what: "kill dc2".to_owned(),
            ..FaultSpan::default()
        };
        starts.map(span).collect()
    }

    fn end(&self) -> i64 {
        i64::from(self.outages * 2 * self.outage_seconds)
    }

    fn limits(&self) -> Vec<LimitResult> {
        let limit = |what: &str, limit: &str, measured: &str| {
            LimitResult::new(what, limit, Measurement::Within(measured.to_owned()))
        };
        let mut limits = vec![
            limit("all remote servers mark dc2 as lost", "within 5 s", "after 3.1 s"),
            limit(
                "requests to a lost datacenter fail, before the loss is detected",
                "99 % within 2000 ms",
                "1450.3 ms, of 100",
            ),
            limit(
                "requests to a lost datacenter fail, after the loss is detected",
                "99 % within 50 ms",
                "1.2 ms, of 448",
            ),
            limit("lookups fail over to another datacenter", "within 1 s", "after 0.4 s"),
            limit("no requests to unaffected targets fail", "0", "0 of 9214"),
            limit("dc2 responds to all datacenters", "within 15 s", "after 1.2 s").as_headline(),
            limit("no acknowledged write is lost", "0", "0 of 1384").as_headline(),
            limit("no write is applied twice", "0", "0 of 1384"),
        ];
        if !self.passed {
            limits[0].measured = "after 6.3 s".to_owned();
            limits[6].measured = "2 of 1384".to_owned();
            limits[0].verdict = Verdict::Exceeded;
            limits[6].verdict = Verdict::Exceeded;
        }
        limits
    }

    fn health_spans(&self, names: &[String]) -> Vec<HealthSpan> {
        let pairs = names.iter().flat_map(|by| names.iter().map(move |of| (by, of)));
        let mut spans = Vec::new();
        for (by, of) in pairs.filter(|(by, of)| by != of) {
            let mut from_seconds = -(LEAD_IN_SECONDS as f64);
            let mut add = |to_seconds: f64, health: &str| {
                spans.push(HealthSpan {
                    by: by.clone(),
                    of: of.clone(),
                    from_seconds,
                    to_seconds,
                    health: health.into(),
                });
                from_seconds = to_seconds;
            };
            for span in self.faults().iter().filter(|_| of == "dc2") {
                add(span.from_seconds + 1.3, "healthy");
                add(span.from_seconds + DETECTION_SECONDS, "unseen");
                add(span.to_seconds + RECOVERY_SECONDS, "lost");
            }
            add(self.end() as f64, "healthy");
        }
        spans
    }

    fn series(&self, dc: &str) -> Vec<RequestSeries> {
        let kinds = [("write", 36), ("read", 74), ("stale", 40), ("lookup", 42), ("dns", 20)];
        kinds.into_iter().map(|(kind, rate)| self.one_series(dc, kind, rate)).collect()
    }

    fn one_series(&self, dc: &str, kind: &str, rate: u32) -> RequestSeries {
        let mut series = RequestSeries {
            dc: dc.to_owned(),
            kind: kind.to_owned(),
            first_second: -LEAD_IN_SECONDS,
            answers: Vec::new(),
            errors: Vec::new(),
            median_ms: Vec::new(),
            p99_ms: Vec::new(),
            age_ms: Vec::new(),
        };
        let spans = self.faults();
        for second in -LEAD_IN_SECONDS..self.end() {
            let at = second as f64;
            let lost = spans
                .iter()
                .find(|span| dc == "dc2" && at >= span.from_seconds && at < span.to_seconds + 1.0);
            let outage = lost.map(|span| at - span.from_seconds);
            let variation = f64::from(u32::try_from((second + 99) * 7919 % 17).unwrap_or(0)) / 17.0;
            let requests = rate - (variation * f64::from(rate) / 9.0) as u32;
            let needs_it = matches!(kind, "write" | "read");
            let (answers, errors, median) = match outage {
                Some(outage) if needs_it && outage < 2.0 => {
                    (0, requests / 4, 900.0 + variation * 300.0)
                }
                Some(_) if needs_it => (0, requests, 0.4 + variation * 0.2),
                _ => (requests, 0, 2.1 + variation),
            };
            series.answers.push(answers);
            series.errors.push(errors);
            series.median_ms.push(Some(median));
            series.p99_ms.push(Some(median * (1.6 + variation * 2.5)));
            let age = 40.0 + variation * 60.0 + outage.unwrap_or(0.0) * 1000.0;
            series.age_ms.push((kind == "stale").then_some(age));
        }
        series
    }
}

/// Events of one outage.
fn events(span: &FaultSpan, names: &[String]) -> Vec<DrillEvent> {
    let from = span.from_seconds;
    let to = span.to_seconds;
    let event = |at_seconds: f64, kind: EventKind, who: &str, what: &str| DrillEvent {
        at_seconds,
        kind,
        who: who.to_owned(),
        what: what.to_owned(),
    };
    let done = EventKind::Done;
    let observed = EventKind::Seen;
    let decided = EventKind::Decided;
    let mut events = vec![
        event(from - 0.021, observed, "server-3.dc1", "received the last response"),
        event(from, done, "dc2", "kill dc2"),
        event(from + 0.412, observed, "client-1.dc1", "lookups of web failed over to dc3"),
        event(
            from + 1.417,
            observed,
            "client-1.dc1",
            "received the first clear error: 500 Remote DC has no server currently reachable: no server of \
             datacenter dc2 could handle the request: server-1, server-2 and server-3 have not responded for 1.3 s",
        ),
    ];
    for (i, dc) in names.iter().filter(|name| *name != "dc2").enumerate() {
        for server in 1..=3 {
            let who = format!("server-{server}.{dc}");
            let at = from + DETECTION_SECONDS - 0.3 + 0.05 * (i * 3 + server) as f64;
            events.push(event(at, decided, &who, "marked dc2 as lost"));
        }
    }
    events.extend([
        event(to, done, "dc2", "cleared: kill dc2"),
        event(to + 0.923, decided, "dc2", "elected a leader"),
        event(to + 0.945, observed, "all nodes", "see all members alive"),
    ]);
    let back = names.iter().filter(|name| *name != "dc2");
    events.extend(back.map(|dc| {
        event(to + RECOVERY_SECONDS, observed, dc, "received the first response from dc2 again")
    }));
    events
}
