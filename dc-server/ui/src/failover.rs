//! Where lookups of services are answered, from `/v1/federation/failover`.

use std::cmp::Reverse;

use answers::{
    forecast::{
        AnsweringInstances, CallerReport, FailoverReport, LookupOutcome, Reason, ServiceReport,
    },
    report::LookupReport,
};
use findings::{
    lookups::{self, explanation},
    wording::{selection, sentence},
};
use maud::{Markup, html};

use crate::{
    api::{Api, PageError},
    document::Context,
    health::badge,
    links::Url,
};

/// Returns the services of which an operator should know, with the callers that notice something;
/// the worst first.
pub(crate) fn notable(report: &FailoverReport) -> Vec<ServiceReport> {
    let is_notable = |caller: &CallerReport| {
        caller.outcome.is_notable() || !caller.answers.failed_paths.is_empty()
    };
    let notable = report
        .services
        .iter()
        .filter(|service| service.outcome.is_notable() || service.callers.iter().any(is_notable));
    let mut notable: Vec<ServiceReport> = notable.cloned().collect();
    for service in &mut notable {
        let is_overloaded = service.outcome == LookupOutcome::Overloaded;
        service.callers.retain(|caller| is_overloaded || is_notable(caller));
        service.lookups.retain(|caller| caller.outcome.is_notable());
    }
    notable.sort_by_key(|it| (Reverse(it.outcome), it.callers.iter().all(is_as_configured)));
    notable
}

pub(crate) fn is_as_configured(caller: &CallerReport) -> bool {
    matches!(caller.answers.reason, Reason::Requested | Reason::Weights | Reason::NotRegistered)
}

/// Returns the class and the name of an outcome.
fn style(outcome: LookupOutcome) -> (&'static str, &'static str) {
    match outcome {
        LookupOutcome::Lost => ("left", "callers lost"),
        LookupOutcome::Own => ("passing", "served locally"),
        LookupOutcome::Elsewhere => ("warning", "served remotely"),
        LookupOutcome::Overloaded => ("warning", "overloaded"),
        LookupOutcome::Nowhere => ("critical", "unavailable"),
        LookupOutcome::Unknown => ("left", "unknown"),
    }
}

fn outcome_badge(outcome: LookupOutcome) -> Markup {
    let (class, name) = style(outcome);
    badge(class, name)
}

/// Shows the present state. A policy can send lookups to a remote datacenter without any failure.
pub(crate) fn state_badge(caller: &CallerReport) -> Markup {
    let part = if (1..100).contains(&caller.answers.moved) { "partly " } else { "" };
    match caller.answers.reason {
        _ if caller.outcome != LookupOutcome::Elsewhere => outcome_badge(caller.outcome),
        _ if is_as_configured(caller) => badge("planned", "routed by policy"),
        Reason::Drained => badge("planned", &format!("{part}drained")),
        _ => badge("warning", &format!("{part}failed over")),
    }
}

/// Returns where services are looked up, without the datacenters that are assumed to be lost. `service`
/// is empty for all.
pub(crate) async fn report(
    api: &Api,
    assumed_lost: &[&str],
    service: &str,
) -> Result<FailoverReport, PageError> {
    let url = Url::new("/v1/federation/failover").with_some("lose", &assumed_lost.join(","));
    api.poll(url.with_some("service", service).with("stale", "")).await
}

/// Counts the services by what happens to their lookups.
pub(crate) fn figures(report: &FailoverReport) -> Markup {
    let notable = [LookupOutcome::Nowhere, LookupOutcome::Overloaded, LookupOutcome::Elsewhere];
    let counted = notable.map(|outcome| (style(outcome), report.count(outcome)));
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
pub(crate) fn answering(groups: &[AnsweringInstances], service: &str) -> Markup {
    html! {
        @if groups.is_empty() { "no healthy instance" }
        @for (nth, group) in lookups::answering(groups, service).iter().enumerate() {
            @if nth > 0 { ", " }
            (group.replace(' ', "\u{a0}"))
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
                    @let overload = service.load.filter(|_| service.outcome == LookupOutcome::Overloaded);
                    @for caller in service.all_lookups() { (row(cx, &service.service, caller, overload, changes)) }
                    @if service.callers.is_empty() {
                        tr {
                            td data-name="Service" { a href=(cx.page_of("*", "services").with("q", &service.service)) { (service.service) } }
                            td data-name="Callers in" { "any datacenter" }
                            td data-name="Answered by" colspan=[changes.then_some(2)] { "nobody: all instances are in lost datacenters" }
                            td data-name="Result" { (outcome_badge(service.outcome)) }
                        }
                    }
                }
            }
        }
    }
}

/// Shows who answers some lookups now.
pub(crate) fn current_table(cx: &Context<'_>, lookups: &[&LookupReport]) -> Markup {
    html! {
        table.rows.lookups {
            thead { tr { th { "Service" } th { "Callers in" } th { "Answered by" } th { "Result" } } }
            tbody { @for lookup in lookups { (row(cx, &lookup.service, &lookup.caller, None, false)) } }
        }
    }
}

/// `overload` is the load of a service that would be overloaded.
fn row(
    cx: &Context<'_>,
    service: &str,
    caller: &CallerReport,
    overload: Option<f64>,
    is_forecast: bool,
) -> Markup {
    html! {
        tr {
            td data-name="Service" { a href=(cx.page_of(caller.datacenter.as_str(), "services").name(service)) { (service) } }
            td data-name="Callers in" { (caller.datacenter) (selection(&caller.answers.lookup)) }
            td data-name="Answered by" { (answering(&caller.answers.now, service)) }
            @if is_forecast { td data-name="Then" { (answering(&caller.answers.then, service)) } }
            td data-name="Result" { (result(caller, overload, is_forecast)) }
        }
    }
}

fn result(caller: &CallerReport, overload: Option<f64>, is_forecast: bool) -> Markup {
    let is_answered = matches!(caller.outcome, LookupOutcome::Own | LookupOutcome::Elsewhere);
    html! {
        @if is_forecast { (outcome_badge(caller.outcome)) } @else { (state_badge(caller)) }
        @if let Some(load) = overload.filter(|_| is_answered) {
            " " (badge("warning", &format!("{load:.1} times the load")))
        }
        @if !is_forecast && caller.answers.reason != Reason::Requested {
            p.note {
                (explanation(&caller.answers)) "."
                @if let Some(pending) = &caller.answers.pending_return { " " (sentence(&pending.text)) }
            }
        }
        @for path in &caller.answers.failed_paths {
            p { (badge("critical", &format!("cannot connect to {}", path.datacenter))) " " span.note { (path.error) } }
        }
    }
}
