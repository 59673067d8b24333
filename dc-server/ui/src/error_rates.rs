//! The requests and errors that proxies report, from `/v1/federation/failover/errors`.

use answers::{
    error_rates::{ErrorRate, ErrorRates},
    status::FederationStatus,
};
use axum::http::StatusCode;
use maud::{Markup, html};

use crate::{
    api::{Api, PageError},
    document::Context,
    health::badge,
    links::Url,
};

/// The first page only lists rates from this percentage on.
const NOTABLE_PERCENT: f64 = 5.0;

/// Fewer errors are not an incident, however few requests a service has.
const NOTABLE_ERRORS: u64 = 5;

/// Returns all rates of a service; none if they cannot be read.
pub(crate) async fn of_service(cx: &Context<'_>, service: &str) -> ErrorRates {
    read(cx.api, cx.federation().await.ok(), service).await.unwrap_or_default()
}

/// Returns all rates of a service, or the notable rates of all services if the name is empty. Only a leader has
/// reports, so there are none without one.
pub(crate) async fn read(
    api: &Api,
    status: Option<&FederationStatus>,
    service: &str,
) -> Result<ErrorRates, PageError> {
    if status.is_some_and(|status| !status.has_local_leader()) {
        return Ok(ErrorRates::default());
    }

    let url = Url::new("/v1/federation/failover/errors").with_some("service", service);
    let mut errors = match api.poll::<ErrorRates>(url).await {
        // Agents of early versions collect no rates.
        Err(error) if error.status == StatusCode::NOT_FOUND => ErrorRates::default(),
        errors => errors?,
    };
    if service.is_empty() {
        errors.rates.retain(|rate| is_high(rate) || rate.action.is_some());
        errors.rates.sort_by(|a, b| b.percent().total_cmp(&a.percent()));
    }
    Ok(errors)
}

pub(crate) fn show(cx: &Context<'_>, errors: &ErrorRates, rows_max: usize) -> Markup {
    let ErrorRates { window_seconds, rates, .. } = errors;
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

fn row(cx: &Context<'_>, rate: &ErrorRate) -> Markup {
    let class = if rate.percent() >= NOTABLE_PERCENT { "critical" } else { "passing" };
    html! {
        tr {
            td data-name="Service" { a href=(cx.page_of(rate.datacenter.as_str(), "services").name(&rate.service)) { (rate.service) } }
            td data-name="Answered by" { (rate.datacenter) }
            td data-name="Reported by" { @if let Some(dc) = &rate.callers { "callers in " (dc) } @else { "instances" } }
            td data-name="Requests" { (rate.requests) }
            td data-name="Errors" {
                @if rate.requests > 0 { (badge(class, &format!("{:.1} %", rate.percent()))) }
                @if let Some(action) = &rate.action { " " (action) }
                @if let Some(gap) = &rate.not_checked { " Not checked: " (gap) }
            }
            td data-name="Latency" { @if let Some(latency) = rate.latency_ms { (latency) " ms" } }
        }
    }
}

pub(crate) fn is_high(rate: &ErrorRate) -> bool {
    rate.percent() >= NOTABLE_PERCENT && rate.errors >= NOTABLE_ERRORS
}
