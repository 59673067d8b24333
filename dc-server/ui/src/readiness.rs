//! Whether the federation would cope with the loss of each datacenter that is still there.

use maud::{Markup, html};
use serde::Deserialize;

use crate::{
    document::{Context, problem},
    health::badge,
    links::Url,
    status::FederationStatus,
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

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Finding {
    answer: String,
    subject: String,
    text: String,
}

/// Shows nothing without a leader, because the request would wait for one.
pub(crate) async fn section(cx: &Context<'_>, status: &FederationStatus) -> Markup {
    if status.datacenters.len() < 2 || !status.has_local_leader() {
        return html! {};
    }
    let all = cx.api.get::<Vec<Readiness>>(Url::new("/v1/federation/readiness")).await;
    let is_present = |dc: &&Readiness| !matches!(status.health(&dc.datacenter), "lost" | "left");
    html! {
        section aria-labelledby="readiness" {
            h2 #readiness { "Readiness for the next failure" }
            @match &all {
                Ok(all) => @for dc in all.iter().filter(is_present) { (show(cx, dc)) },
                Err(error) => (problem(cx, error)),
            }
        }
    }
}

fn show(cx: &Context<'_>, dc: &Readiness) -> Markup {
    let answer = match &*dc.ready {
        "yes" => badge("passing", "ready"),
        "no" => badge("critical", "not ready"),
        other => badge("warning", other),
    };
    // Findings about hidden services all have the same subject, and often the same text.
    let mut findings = Vec::<(&Finding, usize)>::new();
    for finding in dc.findings.iter().filter(|finding| finding.answer == dc.ready) {
        match findings.iter_mut().find(|(known, _)| *known == finding) {
            Some((_, times)) => *times += 1,
            None => findings.push((finding, 1)),
        }
    }
    html! {
        details.record {
            summary { "Loss of " @if dc.stretched { "a site of " } (dc.datacenter) ": " (answer) }
            @for (finding, times) in findings {
                p { b { (finding.subject) } " " (finding.text) @if times > 1 { " (" (times) " such findings)" } }
            }
            p { a href=(cx.page("what-if").with("lose", &dc.datacenter)) { "Where lookups would go without " (dc.datacenter) } }
        }
    }
}
