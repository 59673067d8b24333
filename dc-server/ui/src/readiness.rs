//! Whether the federation would cope with the loss of each datacenter that is still there.

use answers::{
    readiness::{Finding, Readiness, ReadinessReport},
    status::FederationStatus,
};
use findings::overview::{has_readiness, retain_present};
use maud::{Markup, html};

use crate::{
    api::{Api, PageError},
    document::{Context, problem},
    health::badge,
    links::Url,
};

/// Findings for each datacenter. The worst come first.
const FINDINGS_MAX: usize = 50;

/// The reports of the datacenters that are neither lost nor have left.
pub(crate) type Reports = Result<Vec<ReadinessReport>, PageError>;

pub(crate) async fn read(api: &Api, status: &FederationStatus) -> Reports {
    if !has_readiness(status) {
        return Ok(Vec::new());
    }
    let url = Url::new("/v1/federation/readiness").with("findings", &FINDINGS_MAX.to_string());
    let mut all = api.get(url).await?;
    retain_present(status, &mut all);
    Ok(all)
}

pub(crate) fn section(cx: &Context<'_>, reports: &Reports) -> Markup {
    if reports.as_ref().is_ok_and(Vec::is_empty) {
        return html! {};
    }
    html! {
        section aria-labelledby="readiness" {
            h2 #readiness { "Readiness for the next failure" }
            @match reports {
                Ok(all) => @for dc in all { (show(cx, dc)) },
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
            @if dc.findings.get(FINDINGS_MAX - 1).is_some_and(|last| last.answer == dc.ready) {
                p.note { "There may be more: see " code { "causeway federation ready -format=json " (dc.datacenter) } "." }
            }
            p { a href=(cx.page("what-if").with("lose", dc.datacenter.as_str())) { "Where lookups would go without " (dc.datacenter) } }
        }
    }
}
