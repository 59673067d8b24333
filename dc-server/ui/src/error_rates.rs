//! The requests and errors that proxies report, from `/v1/federation/failover/errors`.

use answers::error_rates::{ErrorRate, ErrorRates};
use maud::{Markup, html};

use crate::{
    document::{Context, table},
    health::badge,
    links::Url,
};

/// Returns all rates of a service; none if they cannot be read. Only a leader has reports, so there are none without one.
pub(crate) async fn of_service(cx: &Context<'_>, service: &str) -> ErrorRates {
    if cx.federation().await.is_ok_and(|status| !status.has_local_leader()) {
        return ErrorRates::default();
    }
    let url = Url::new("/v1/federation/failover/errors").with("service", service);
    cx.api.poll(url).await.unwrap_or_default()
}

pub(crate) fn show(cx: &Context<'_>, errors: &ErrorRates, rows_max: usize) -> Markup {
    let ErrorRates { window_seconds, rates, .. } = errors;
    html! {
        @if !rates.is_empty() {
            section aria-labelledby="errors" {
                h2 #errors { "Requests and errors in the last " (window_seconds) " s" }
                (table(rates.iter().take(rows_max), &[
                    ("Service", &|rate| html! { a href=(cx.page_of(rate.datacenter.as_str(), "services").name(&rate.service)) { (rate.service) } }),
                    ("Answered by", &|rate| html! { (rate.datacenter) }),
                    ("Reported by", &|rate| html! { @if let Some(dc) = &rate.callers { "callers in " (dc) } @else { "instances" } }),
                    ("Requests", &|rate| html! { (rate.requests) }),
                    ("Errors", &|rate| error_share(rate)),
                    ("Latency", &|rate| html! { @if let Some(latency) = rate.latency_ms { (latency) " ms" } }),
                ]))
            }
        }
    }
}

fn error_share(rate: &ErrorRate) -> Markup {
    let class = if rate.percent() >= ErrorRate::HIGH_PERCENT { "critical" } else { "passing" };
    html! {
        @if rate.requests > 0 { (badge(class, &format!("{:.1} %", rate.percent()))) }
        @if let Some(action) = &rate.action { " " (action) }
        @if let Some(gap) = &rate.not_checked { " Not checked: " (gap) }
    }
}
