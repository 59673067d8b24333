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
    /// Whether the answer is about any one of its sites.
    #[serde(default)]
    stretched: bool,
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
    #[serde(default)]
    remaining: Vec<RemainingLookup>,
    #[serde(default)]
    leader_of: Vec<String>,
    return_waits_for: Option<String>,
    expires_ms: Option<i64>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemainingLookup {
    service: String,
    lookup: Option<String>,
    callers: String,
    reason: String,
}

/// Lookups that are listed for a drain.
const REMAINING_SHOWN: usize = 10;

/// Shows in one line for each datacenter whether it can be lost, and the drains that are in progress.
/// Also returns the datacenters that are drained for a maintenance.
pub(crate) async fn summary(cx: &Context<'_>) -> (Markup, Vec<String>) {
    let (readiness, drains): (Result<Vec<Readiness>, PageError>, Result<Vec<Drain>, PageError>) = tokio::join!(
        cx.api.get(Url::new("/v1/federation/readiness")),
        cx.api.get(Url::new("/v1/federation/drain")),
    );
    let drained =
        drains.iter().flatten().filter(|it| it.state == "drained" && it.practice.is_none());
    let summary = html! {
        @match &readiness {
            Ok(all) if all.len() > 1 => (ready(all)),
            Ok(_) => {},
            Err(error) => (problem(cx, error)),
        }
        @for drain in drains.iter().flatten().filter(|drain| drain.state != "returned") {
            (in_progress(drain))
        }
    };
    (summary, drained.map(|drain| drain.datacenter.clone()).collect())
}

fn ready(all: &[Readiness]) -> Markup {
    html! {
        details.notice {
            summary {
                "Can be lost now: "
                @for dc in all {
                    @let part = if dc.stretched { "a site of " } else { "" };
                    (badge(class(&dc.ready), &format!("{part}{}: {}", dc.datacenter, dc.ready))) " "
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
            @match (&*drain.remaining, &*drain.state, drain.share) {
                ([], "draining", 100) => p { "All steps are taken, but not all datacenters have confirmed it." },
                ([], _, share) => p { (share) " % of its lookups are answered by other datacenters." },
                (remaining, ..) => @for it in remaining.iter().take(REMAINING_SHOWN) {
                    p {
                        "It still answers " (it.service) @if let Some(lookup) = &it.lookup { " (" (lookup) ")" }
                        " for " (it.callers) ": " (it.reason) "."
                    }
                },
            }
            @for dc in &drain.leader_of { p { "The leader of " (dc) " is still in its site." } }
            @if let Some(obstacle) = &drain.return_waits_for {
                p { "The return waits: " (obstacle) "." }
            } @else if let Some(end) = drain.expires_ms.filter(|_| drain.state != "returning") {
                p { "It expires at " (crate::timeline::format_time(end)) " UTC. Then lookups return." }
            }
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
