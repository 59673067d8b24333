//! The requests and errors that proxies report, from `/v1/federation/failover/errors`.

use maud::{Markup, html};
use serde::Deserialize;

use crate::{document::Context, health::badge, links::Url};

/// The first page only lists rates from this percentage on, and only so many.
const NOTABLE_PERCENT: f64 = 5.0;
const NOTABLE_SHOWN: usize = 10;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorRates {
    window_seconds: u64,
    rates: Vec<ErrorRate>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorRate {
    service: String,
    datacenter: String,
    /// `None` if the instances have reported the requests.
    callers: Option<String>,
    requests: u64,
    errors: u64,
    latency_ms: Option<f64>,
    action: Option<String>,
}

/// Shows all rates of a service, or the high ones of all services if the name is empty. Shows nothing without
/// reports, which only a leader has.
pub(crate) async fn section(cx: &Context<'_>, service: &str) -> Markup {
    let url = Url::new("/v1/federation/failover/errors").with_some("service", service);
    let ErrorRates { window_seconds, mut rates } = cx.api.poll(url).await.unwrap_or_default();
    if service.is_empty() {
        rates.retain(|rate| rate.percent() >= NOTABLE_PERCENT || rate.action.is_some());
        rates.truncate(NOTABLE_SHOWN);
    }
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
                    tbody { @for rate in &rates { (row(cx, rate)) } }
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
    fn percent(&self) -> f64 {
        100.0 * self.errors as f64 / self.requests.max(1) as f64
    }
}
