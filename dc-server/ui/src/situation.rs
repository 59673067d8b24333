//! The facts from which the start page derives its advice and its picture.
//!
//! Only the status of the federation is required. If another read fails, the page says what is missing and shows
//! the rest.

use crate::{
    api::PageError,
    document::Context,
    drains::Drain,
    error_rates::{self, ErrorRates},
    failover::{self, FailoverReport},
    links::Url,
    status::FederationStatus,
    timeline::{self, Timeline},
};

pub(crate) struct Situation<'a> {
    pub(crate) status: &'a FederationStatus,
    pub(crate) report: FailoverReport,
    /// Whether the report covers all services in all datacenters that are not lost.
    pub(crate) is_report_complete: bool,
    /// The drains that have not ended.
    pub(crate) drains: Vec<Drain>,
    /// The rates that are high, or that move lookups.
    pub(crate) errors: ErrorRates,
    pub(crate) timeline: Timeline,
    /// What could not be read, and why.
    pub(crate) missing: Vec<(String, String)>,
}

impl<'a> Situation<'a> {
    pub(crate) async fn read(cx: &Context<'_>, status: &'a FederationStatus) -> Self {
        let (report, drains, errors, timeline) = tokio::join!(
            failover::report(cx, &[], ""),
            cx.api.get::<Vec<Drain>>(Url::new("/v1/federation/drain").with("stale", "")),
            error_rates::read(cx, ""),
            timeline::read(cx),
        );
        let mut missing = Vec::new();
        let report = or_missing(report, "where lookups go", &mut missing);
        for silent in &report.unknown {
            let subject = format!("where lookups from {} go", silent.datacenter);
            missing.push((subject, silent.reason.clone()));
        }
        let is_report_complete = missing.is_empty() && !cx.api.is_filtered();
        let mut drains = or_missing(drains, "the drains", &mut missing);
        drains.retain(|drain| drain.state != "returned");
        let timeline = or_missing(timeline, "the timeline", &mut missing);
        Self { status, report, is_report_complete, drains, errors, timeline, missing }
    }

    pub(crate) fn drain(&self, dc: &str) -> Option<&Drain> {
        self.drains.iter().find(|drain| drain.datacenter == dc)
    }
}

fn or_missing<T: Default>(
    result: Result<T, PageError>,
    subject: &str,
    missing: &mut Vec<(String, String)>,
) -> T {
    result.map_err(|error| missing.push((subject.to_owned(), error.text))).unwrap_or_default()
}
