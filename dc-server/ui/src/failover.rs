//! Where lookups of services are answered, from `/v1/federation/failover`.

use maud::{Markup, html};
use serde::Deserialize;

use crate::{api::PageError, document::Context, health::badge, links::Url};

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
    lookup: Option<String>,
    reason: Option<String>,
    pending_return: Option<PendingReturn>,
    #[serde(default)]
    failed_paths: Vec<FailedPath>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct FailedPath {
    datacenter: String,
    error: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PendingReturn {
    text: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Answering {
    pub(crate) datacenter: String,
    pub(crate) service: String,
    pub(crate) instances: usize,
    share: Option<u8>,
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
            Outcome::Lost => ("left", "clients lost"),
            Outcome::Own => ("passing", "served locally"),
            Outcome::Elsewhere => ("warning", "failed over"),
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

impl FailoverReport {
    /// Returns the services of which an operator should know, with the clients that notice something;
    /// the worst first.
    pub(crate) fn notable(&self) -> Vec<ServiceReport> {
        let notable = self.services.iter().filter(|service| service.outcome.is_notable());
        let mut notable: Vec<ServiceReport> = notable.cloned().collect();
        for service in &mut notable {
            let is_overloaded = service.outcome == Outcome::Overloaded;
            service.callers.retain(|caller| is_overloaded || caller.outcome.is_notable());
            service.lookups.retain(|caller| caller.outcome.is_notable());
        }
        notable.sort_by(|a, b| (b.outcome, &a.service).cmp(&(a.outcome, &b.service)));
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
    cx.api.poll(url.with_some("service", service)).await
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

/// Lists who answers, such as "3 instances in dc2".
pub(crate) fn answering(groups: &[Answering], service: &str) -> Markup {
    html! {
        @if groups.is_empty() { "nobody" }
        @for (nth, group) in groups.iter().enumerate() {
            @if nth > 0 { ", " }
            (group.instances) " in " (group.datacenter)
            @if let Some(share @ ..100) = group.share { " (" (share) " %)" }
            @if group.service != service { " (" (group.service) ")" }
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
        table.rows {
            thead {
                tr {
                    th { "Service" } th { "Clients in" } th { "Answered by" }
                    @if changes { th { "Then" } }
                    th { "Result" }
                }
            }
            tbody {
                @for service in services {
                    @for caller in service.callers.iter().chain(&service.lookups) {
                        tr {
                            td data-name="Service" { a href=(cx.page_of(&caller.datacenter, "services").name(&service.service)) { (service.service) } }
                            td data-name="Clients in" { (caller.datacenter) @if let Some(lookup) = &caller.lookup { " (" (lookup) ")" } }
                            td data-name="Answered by" { (answering(&caller.now, &service.service)) }
                            @if changes { td data-name="Then" { (answering(&caller.then, &service.service)) } }
                            td data-name="Result" { (result(service, caller)) }
                        }
                    }
                    @if service.callers.is_empty() {
                        tr {
                            td data-name="Service" { a href=(cx.page_of("*", "services").with("q", &service.service)) { (service.service) } }
                            td data-name="Instances" colspan=(if changes { 3 } else { 2 }) { "only in lost datacenters" }
                            td data-name="Result" { (service.outcome.badge()) }
                        }
                    }
                }
            }
        }
    }
}

fn result(service: &ServiceReport, caller: &Caller) -> Markup {
    let overloaded = service.outcome == Outcome::Overloaded
        && matches!(caller.outcome, Outcome::Own | Outcome::Elsewhere);
    html! {
        @if caller.outcome == Outcome::Elsewhere && caller.reason.as_deref() == Some("drained") {
            (badge("warning", "drained"))
        } @else {
            (caller.outcome.badge())
        }
        @if let Some(pending) = &caller.pending_return { " " (pending.text) }
        @for path in &caller.failed_paths {
            " " (badge("critical", &format!("cannot reach {}", path.datacenter))) " " (path.error)
        }
        @if let Some(load) = service.load.filter(|_| overloaded) {
            " " (badge("warning", &format!("{load:.1} times the load")))
        }
    }
}
