//! Where lookups of services are answered, from `/v1/federation/failover`.

use std::cmp::Reverse;

use maud::{Markup, html};
use serde::Deserialize;

use crate::{
    api::PageError,
    document::Context,
    health::badge,
    links::Url,
    wording::{count, sentence},
};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct FailoverReport {
    pub(crate) services: Vec<ServiceReport>,
    /// Datacenters that did not answer.
    #[serde(default)]
    pub(crate) unknown: Vec<MissingDatacenter>,
    #[serde(default)]
    pub(crate) no_majority: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct MissingDatacenter {
    pub(crate) datacenter: String,
    pub(crate) reason: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceReport {
    pub(crate) service: String,
    pub(crate) outcome: Outcome,
    pub(crate) load: Option<f64>,
    pub(crate) callers: Vec<Caller>,
    /// Those with tags, subsets or queries that differ from the whole service.
    #[serde(default)]
    lookups: Vec<Caller>,
}

/// The clients of a service in one datacenter.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Caller {
    pub(crate) datacenter: String,
    pub(crate) outcome: Outcome,
    pub(crate) now: Vec<Answering>,
    pub(crate) then: Vec<Answering>,
    /// What the lookups select, such as a tag; `None` for the whole service.
    pub(crate) lookup: Option<String>,
    #[serde(default)]
    pub(crate) reason: Reason,
    /// The percentage of the lookups that other targets answer than usual.
    #[serde(default)]
    pub(crate) moved: u8,
    #[serde(default)]
    pub(crate) ceilings: Vec<Ceiling>,
    pub(crate) pending_return: Option<PendingReturn>,
    #[serde(default)]
    pub(crate) failed_paths: Vec<FailedPath>,
    pub(crate) history: Option<ShareHistory>,
}

/// The lookups of one service from one datacenter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lookups<'a> {
    pub(crate) service: &'a str,
    pub(crate) caller: &'a Caller,
}

/// Why lookups go where they go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    Requested,
    Weights,
    NotRegistered,
    TooFewHealthy,
    Unreachable,
    Degraded,
    Errors,
    Waiting,
    Drained,
    ChecksIgnored,
    NoPolicy,
    NoSubstitute,
    NoMirror,
    #[default]
    #[serde(other)]
    Other,
}

/// A datacenter that gets fewer lookups than usual.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Ceiling {
    pub(crate) datacenter: String,
    pub(crate) reason: Reason,
    text: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct FailedPath {
    pub(crate) datacenter: String,
    pub(crate) error: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PendingReturn {
    pub(crate) text: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ShareHistory {
    pub(crate) until_ms: i64,
    /// Oldest first.
    pub(crate) changes: Vec<ShareChange>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ShareChange {
    pub(crate) time_ms: i64,
    pub(crate) shares: Vec<TargetShare>,
    pub(crate) reason: Reason,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TargetShare {
    pub(crate) datacenter: String,
    pub(crate) service: String,
    pub(crate) share: u8,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Answering {
    pub(crate) datacenter: String,
    pub(crate) service: String,
    pub(crate) instances: usize,
    pub(crate) share: Option<u8>,
}

/// What happens to lookups, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// The clients are in a lost datacenter.
    Lost,
    Own,
    Elsewhere,
    Overloaded,
    Nowhere,
    /// Of a later version.
    #[serde(other)]
    Other,
}

impl Outcome {
    /// Returns the class and the name.
    fn style(self) -> (&'static str, &'static str) {
        match self {
            Outcome::Lost => ("left", "callers lost"),
            Outcome::Own => ("passing", "served locally"),
            Outcome::Elsewhere => ("warning", "served remotely"),
            Outcome::Overloaded => ("warning", "overloaded"),
            Outcome::Nowhere => ("critical", "unavailable"),
            Outcome::Other => ("left", "unknown"),
        }
    }

    pub(crate) fn badge(self) -> Markup {
        let (class, name) = self.style();
        badge(class, name)
    }

    /// Tells whether an operator should know about it.
    pub(crate) fn is_notable(self) -> bool {
        matches!(self, Outcome::Elsewhere | Outcome::Overloaded | Outcome::Nowhere)
    }
}

impl Caller {
    pub(crate) fn uses(&self, dc: &str) -> bool {
        self.now.iter().any(|group| group.datacenter == dc)
    }

    /// Shows the present state. A policy can send lookups to a remote datacenter without any failure.
    pub(crate) fn badge(&self) -> Markup {
        let part = if (1..100).contains(&self.moved) { "partly " } else { "" };
        match self.reason {
            _ if self.outcome != Outcome::Elsewhere => self.outcome.badge(),
            _ if self.is_as_configured() => badge("planned", "routed by policy"),
            Reason::Drained => badge("planned", &format!("{part}drained")),
            _ => badge("warning", &format!("{part}failed over")),
        }
    }

    /// Says why the lookups go where they go now.
    pub(crate) fn explanation(&self) -> String {
        let general = match self.reason {
            Reason::NoPolicy => "no failover policy leads to another datacenter",
            Reason::NoSubstitute => "no other datacenter of the policy can take over",
            Reason::NoMirror => "the instances of a remote datacenter are not known yet",
            Reason::ChecksIgnored => "more checks fail than failover.max_failing allows",
            _ if !self.ceilings.is_empty() => "",
            Reason::Weights => "the policy divides the lookups",
            Reason::NotRegistered => "the service is not registered in the callers' datacenter",
            Reason::TooFewHealthy => "the preferred datacenter has too few healthy instances",
            _ => "the servers give no reason",
        };
        let texts = self.ceilings.iter().map(|ceiling| match ceiling.reason {
            // The servers say "is drained" from the first step on, which sounds safe to switch off.
            Reason::Drained => format!("{} is in a drain", ceiling.datacenter),
            _ => ceiling.text.clone(),
        });
        let texts = texts.chain([general.to_owned()]);
        Vec::from_iter(texts.filter(|text| !text.is_empty())).join("; ")
    }

    fn is_as_configured(&self) -> bool {
        matches!(self.reason, Reason::Requested | Reason::Weights | Reason::NotRegistered)
    }

    fn is_notable(&self) -> bool {
        self.outcome.is_notable() || !self.failed_paths.is_empty()
    }
}

impl FailoverReport {
    /// Leaves out selections without instances: a tag that nobody has says nothing about the service.
    pub(crate) fn lookups(&self) -> impl Iterator<Item = Lookups<'_>> {
        self.services.iter().flat_map(|report| {
            let selections = report.lookups.iter().filter(|caller| !caller.now.is_empty());
            let callers = report.callers.iter().chain(selections);
            callers.map(|caller| Lookups { service: &report.service, caller })
        })
    }

    /// Returns the services of which an operator should know, with the clients that notice something;
    /// the worst first.
    pub(crate) fn notable(&self) -> Vec<ServiceReport> {
        let notable = self.services.iter().filter(|service| {
            service.outcome.is_notable() || service.callers.iter().any(Caller::is_notable)
        });
        let mut notable: Vec<ServiceReport> = notable.cloned().collect();
        for service in &mut notable {
            let is_overloaded = service.outcome == Outcome::Overloaded;
            service.callers.retain(|caller| is_overloaded || caller.is_notable());
            service.lookups.retain(|caller| caller.outcome.is_notable());
        }
        notable.sort_by_key(|it| {
            (Reverse(it.outcome), it.callers.iter().all(Caller::is_as_configured))
        });
        notable
    }

    pub(crate) fn count(&self, outcome: Outcome) -> usize {
        self.services.iter().filter(|service| service.outcome == outcome).count()
    }
}

/// Returns where services are looked up, without the datacenters that are assumed to be lost. `service`
/// is empty for all.
pub(crate) async fn report(
    cx: &Context<'_>,
    assumed_lost: &[&str],
    service: &str,
) -> Result<FailoverReport, PageError> {
    let url = Url::new("/v1/federation/failover").with_some("lose", &assumed_lost.join(","));
    cx.api.poll(url.with_some("service", service).with("stale", "")).await
}

/// Counts the services by what happens to their lookups.
pub(crate) fn figures(report: &FailoverReport) -> Markup {
    let notable = [Outcome::Nowhere, Outcome::Overloaded, Outcome::Elsewhere];
    let counted = notable.map(|outcome| (outcome.style(), report.count(outcome)));
    let others = report.services.len() - counted.iter().map(|(_, count)| count).sum::<usize>();
    html! {
        dl.figures {
            @for ((class, name), count) in counted.into_iter().chain([(("", "not affected"), others)]) {
                div class=[(count > 0).then_some(class)] {
                    dt { (if count == 1 { "service " } else { "services " }) (name) }
                    dd { (count) }
                }
            }
        }
    }
}

/// Lists who answers, such as "dc1 75 % (6 instances), dc2 25 % (1 instance)".
pub(crate) fn answering(groups: &[Answering], service: &str) -> Markup {
    html! {
        @if groups.is_empty() { "no healthy instance" }
        @for (nth, group) in groups.iter().enumerate() {
            @if nth > 0 { ", " }
            @if group.service != service { (group.service) " in " }
            (group.datacenter)
            @if let Some(share @ ..100) = group.share { "\u{a0}" (share) "\u{a0}%" }
            " " span.note { "(" (count(group.instances, "instance").replace(' ', "\u{a0}")) ")" }
        }
    }
}

/// Shows for each datacenter with clients who answers them. `changes` adds who would answer them after
/// the simulated loss.
pub(crate) fn table<'a>(
    cx: &Context<'_>,
    services: impl IntoIterator<Item = &'a ServiceReport>,
    changes: bool,
) -> Markup {
    html! {
        table.rows.lookups {
            thead {
                tr {
                    th { "Service" } th { "Callers in" } th { "Answered by" }
                    @if changes { th { "Then" } }
                    th { "Result" }
                }
            }
            tbody {
                @for service in services {
                    @for caller in service.callers.iter().chain(&service.lookups) {
                        tr {
                            td data-name="Service" { a href=(cx.page_of(&caller.datacenter, "services").name(&service.service)) { (service.service) } }
                            td data-name="Callers in" { (caller.datacenter) @if let Some(lookup) = &caller.lookup { " (" (lookup) ")" } }
                            td data-name="Answered by" { (answering(&caller.now, &service.service)) }
                            @if changes { td data-name="Then" { (answering(&caller.then, &service.service)) } }
                            td data-name="Result" { (result(service, caller, changes)) }
                        }
                    }
                    @if service.callers.is_empty() {
                        tr {
                            td data-name="Service" { a href=(cx.page_of("*", "services").with("q", &service.service)) { (service.service) } }
                            td data-name="Callers in" { "any datacenter" }
                            td data-name="Answered by" colspan=[changes.then_some(2)] { "nobody: all instances are in lost datacenters" }
                            td data-name="Result" { (service.outcome.badge()) }
                        }
                    }
                }
            }
        }
    }
}

fn result(service: &ServiceReport, caller: &Caller, is_forecast: bool) -> Markup {
    let overloaded = service.outcome == Outcome::Overloaded
        && matches!(caller.outcome, Outcome::Own | Outcome::Elsewhere);
    html! {
        @if is_forecast { (caller.outcome.badge()) } @else { (caller.badge()) }
        @if let Some(load) = service.load.filter(|_| overloaded) {
            " " (badge("warning", &format!("{load:.1} times the load")))
        }
        @if !is_forecast && caller.reason != Reason::Requested {
            p.note {
                (caller.explanation()) "."
                @if let Some(pending) = &caller.pending_return { " " (sentence(&pending.text)) }
            }
        }
        @for path in &caller.failed_paths {
            p { (badge("critical", &format!("cannot connect to {}", path.datacenter))) " " span.note { (path.error) } }
        }
    }
}
