//! Whether the federation would cope with the loss of each datacenter that is still there.

use answers::{
    readiness::{Finding, Readiness, ReadinessReport},
    status::{FederationStatus, Health},
};
use maud::{Markup, html};

use crate::{
    document::{Context, problem},
    health::badge,
    links::Url,
};

/// Shows nothing without a leader, because the request would wait for one.
pub(crate) async fn section(cx: &Context<'_>, status: &FederationStatus) -> Markup {
    if status.datacenters.len() < 2 || !status.has_local_leader() {
        return html! {};
    }
    let all = cx.api.get::<Vec<ReadinessReport>>(Url::new("/v1/federation/readiness")).await;
    let is_present = |dc: &&ReadinessReport| {
        !matches!(status.health(dc.datacenter.as_str()).known(), Some(Health::Lost | Health::Left))
    };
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

fn show(cx: &Context<'_>, dc: &ReadinessReport) -> Markup {
    let answer = match dc.ready {
        Readiness::Yes => badge("passing", "ready"),
        Readiness::No => badge("critical", "not ready"),
        Readiness::Unknown => badge("warning", "unknown"),
    };
    // Findings about hidden services all have the same subject, and often the same text.
    let mut findings = Vec::<(&Finding, usize)>::new();
    for finding in dc.findings.iter().filter(|finding| finding.answer == dc.ready) {
        match findings
            .iter_mut()
            .find(|(known, _)| known.subject == finding.subject && known.text == finding.text)
        {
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
            p { a href=(cx.page("what-if").with("lose", dc.datacenter.as_str())) { "Where lookups would go without " (dc.datacenter) } }
        }
    }
}
