//! Which datacenters can be lost now, and which ones are drained.

use maud::{Markup, html};
use serde::Deserialize;

use crate::{
    api::PageError,
    document::{Context, problem},
    health::badge,
    links::Url,
};

/// Answer of `/v1/federation/readiness`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Readiness {
    datacenter: String,
    ready: String,
    findings: Vec<Finding>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Finding {
    answer: String,
    subject: String,
    text: String,
}

/// Answer of `/v1/federation/drain`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Drain {
    datacenter: String,
    state: String,
    share: u8,
    /// `None` if no proxy reports connections to the datacenter.
    open_connections: Option<u64>,
    rate: Option<f64>,
    #[serde(default)]
    paused: String,
    #[serde(default)]
    reason: String,
    practice: Option<serde_json::Value>,
}

/// Shows in one line for each datacenter whether it can be lost, and the drains that are in progress.
pub(crate) async fn summary(cx: &Context<'_>) -> Markup {
    let (readiness, drains): (Result<Vec<Readiness>, PageError>, Result<Vec<Drain>, PageError>) = tokio::join!(
        cx.api.get(Url::new("/v1/federation/readiness")),
        cx.api.get(Url::new("/v1/federation/drain")),
    );
    html! {
        @match &readiness {
            Ok(all) if all.len() > 1 => (ready(all)),
            Ok(_) => {},
            Err(error) => (problem(cx, error)),
        }
        @for drain in drains.iter().flatten().filter(|drain| drain.state != "returned") {
            (in_progress(drain))
        }
    }
}

fn ready(all: &[Readiness]) -> Markup {
    html! {
        details.notice {
            summary {
                "Can be lost now: "
                @for dc in all {
                    (dc.datacenter) " " (badge(class(&dc.ready), &dc.ready)) " "
                }
            }
            @for dc in all {
                @for finding in dc.findings.iter().filter(|finding| finding.answer == dc.ready) {
                    p { b { (dc.datacenter) } " " (dc.ready) ": " (finding.subject) " " (finding.text) }
                }
            }
        }
    }
}

fn in_progress(drain: &Drain) -> Markup {
    html! {
        section.notice {
            h2 {
                (drain.datacenter) " is " (drain.state)
                @if drain.practice.is_some() { " (practice)" }
            }
            p { (drain.share) " % of its lookups are answered by other datacenters." }
            @if let Some(open) = drain.open_connections {
                p { "Proxies have " (open) " open connections to it, and " (format!("{:.1}", drain.rate.unwrap_or_default())) " new connections or requests per second." }
            }
            @if !drain.reason.is_empty() { p { "Reason: " (drain.reason) } }
            @if !drain.paused.is_empty() { p { "Paused: " (drain.paused) } }
        }
    }
}

fn class(ready: &str) -> &'static str {
    match ready {
        "yes" => "passing",
        "no" => "critical",
        _ => "warning",
    }
}
