//! Whether the federation would cope with the loss of each datacenter that is still there.

use answers::{
    readiness::{Finding, Readiness, ReadinessReport},
    status::{FederationStatus, Health},
};
use maud::{Markup, html};

use crate::{
    api::{Api, PageError},
    document::{Context, problem},
    health::badge,
    links::Url,
    wording::{name_or_count, sentence},
};

/// The reports of the datacenters that are neither lost nor have left.
pub(crate) type Reports = Result<Vec<ReadinessReport>, PageError>;

/// Returns no reports without a leader, because the request would wait for one.
pub(crate) async fn read(api: &Api, status: &FederationStatus) -> Reports {
    if status.datacenters.len() < 2 || !status.has_local_leader() {
        return Ok(Vec::new());
    }

    let mut all: Vec<ReadinessReport> = api.get(Url::new("/v1/federation/readiness")).await?;
    all.retain(|dc| {
        !matches!(status.health(dc.datacenter.as_str()).known(), Some(Health::Lost | Health::Left))
    });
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

/// Says in a sentence which losses the federation is not ready for; `None` if it is ready for all.
pub(crate) fn warning(reports: &Reports) -> Option<String> {
    let reports = match reports {
        Ok(reports) => reports,
        Err(error) => return Some(sentence(&format!("the readiness is unknown: {}", error.text))),
    };

    let worst = reports.iter().map(|dc| dc.ready).min()?;
    let affected = Vec::from_iter(reports.iter().filter(|dc| dc.ready == worst));
    let listed = name_or_count(affected.iter().map(|dc| dc.datacenter.as_str()), "datacenter");
    let names = if affected.len() > 1 { format!("any one of {listed}") } else { listed };
    match worst {
        Readiness::No => Some(format!("The federation is not ready to lose {names}.")),
        Readiness::Unknown => {
            Some(format!("It is unknown whether the federation is ready to lose {names}."))
        }
        Readiness::Yes => None,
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
