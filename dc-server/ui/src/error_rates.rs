//! The requests and errors that proxies report, from `/v1/federation/failover/errors`.

use maud::{Markup, html};
use serde::Deserialize;

use crate::{document::Context, health::badge, links::Url};

/// The first page only lists rates from this percentage on.
const NOTABLE_PERCENT: f64 = 5.0;

/// Fewer errors are not an incident, however few requests a service has.
const NOTABLE_ERRORS: u64 = 5;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ErrorRates {
    pub(crate) window_seconds: u64,
    pub(crate) rates: Vec<ErrorRate>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ErrorRate {
    pub(crate) service: String,
    pub(crate) datacenter: String,
    /// `None` if the instances have reported the requests.
    pub(crate) callers: Option<String>,
    requests: u64,
    errors: u64,
    latency_ms: Option<f64>,
    action: Option<String>,
}

/// Returns all rates of a service, or the notable rates of all services if the name is empty. Only a leader has
/// reports, so there are none without one.
pub(crate) async fn read(cx: &Context<'_>, service: &str) -> ErrorRates {
    if cx.federation().await.is_ok_and(|status| !status.has_local_leader()) {
        return ErrorRates::default();
    }
    let url = Url::new("/v1/federation/failover/errors").with_some("service", service);
    let mut errors: ErrorRates = cx.api.poll(url).await.unwrap_or_default();
    if service.is_empty() {
        errors.rates.retain(|rate| rate.is_high() || rate.action.is_some());
        errors.rates.sort_by(|a, b| b.percent().total_cmp(&a.percent()));
    }
    errors
}

impl ErrorRates {
    pub(crate) fn show(&self, cx: &Context<'_>, rows_max: usize) -> Markup {
        let Self { window_seconds, rates } = self;
        html! {
            @if !rates.is_empty() {
                section aria-labelledby="errors" {
                    h2 #errors { "Requests and errors in the last " (window_seconds) " s" }
                    table.rows {
                        thead {
                            tr {
                                th { "Service" } th { "Answered by" } th { "Reported by" }
                                th { "Requests" } th { "Errors" } th { "Latency" }
                            }
                        }
                        tbody { @for rate in rates.iter().take(rows_max) { (row(cx, rate)) } }
                    }
                }
            }
        }
    }
}

fn row(cx: &Context<'_>, rate: &ErrorRate) -> Markup {
    let class = if rate.percent() >= NOTABLE_PERCENT { "critical" } else { "passing" };
    html! {
        tr {
            td data-name="Service" { a href=(cx.page_of(&rate.datacenter, "services").name(&rate.service)) { (rate.service) } }
            td data-name="Answered by" { (rate.datacenter) }
            td data-name="Reported by" { @if let Some(dc) = &rate.callers { "callers in " (dc) } @else { "instances" } }
            td data-name="Requests" { (rate.requests) }
            td data-name="Errors" {
                @if rate.requests > 0 { (badge(class, &format!("{:.1} %", rate.percent()))) }
                @if let Some(action) = &rate.action { " " (action) }
            }
            td data-name="Latency" { @if let Some(latency) = rate.latency_ms { (latency) " ms" } }
        }
    }
}

impl ErrorRate {
    pub(crate) fn is_high(&self) -> bool {
        self.percent() >= NOTABLE_PERCENT && self.errors >= NOTABLE_ERRORS
    }

    pub(crate) fn percent(&self) -> f64 {
        100.0 * self.errors as f64 / self.requests.max(1) as f64
    }
}
