//! The services of one or all datacenters, problems first.

use answers::{catalog::ServiceSummary, forecast::FailoverReport};
use api::catalog::{CheckStatus, Text};
use futures::future::join_all;
use maud::{Markup, html};

use crate::{
    api::{Api, PageError},
    document::{self, Context, Page, Section, problem},
    failover,
    health::{self, Freshness},
    links::Url,
    pager::{Pager, matches, search},
    request::Fields,
};

/// Tags shown for a service.
const TAGS_SHOWN: usize = 5;

/// `dc` is `*` for all datacenters.
pub(crate) async fn page(cx: &Context<'_>, dc: &str) -> Result<Page, PageError> {
    let query = &cx.request.query;
    let only = [dc.to_owned()];
    let wanted = if dc == "*" { cx.datacenters().await } else { &only };
    let lists = join_all(wanted.iter().map(|dc| list(cx.api, dc, query.get("filter"))));
    let (lists, failover) = tokio::join!(lists, failover::report(cx.api, &[], ""));
    let mut services = Vec::new();
    let mut errors = Vec::new();
    for (dc, list) in wanted.iter().zip(lists) {
        match list {
            Ok(found) => services.extend(found),
            Err(error) => errors.push((dc, error)),
        }
    }
    let shown = select(services, query);
    let pager = Pager::new(query, shown.len());
    let content = html! {
        h1 { "Services" }
        (search("Name or tag", query.get("q"), &filters(query)))
        @for (dc, error) in &errors {
            p { b { (dc) } ":" }
            (problem(cx, error))
        }
        @if shown.is_empty() && errors.is_empty() { p { (nothing_found(cx)) } }
        @if !shown.is_empty() { (table(cx, pager.visible(&shown), &failover.unwrap_or_default(), cx.freshness().await)) }
        (pager.links(&url(cx, dc)))
    };
    Ok(Page::new(Section::Services, "Services", content).of(dc))
}

async fn list(api: &Api, dc: &str, filter: &str) -> Result<Vec<ServiceSummary>, PageError> {
    let url = Url::new("/v1/internal/ui/services").with_some("filter", filter);
    api.read_stale(dc, url).await
}

/// Applies the search, and sorts problems first.
fn select(mut services: Vec<ServiceSummary>, query: &Fields) -> Vec<ServiceSummary> {
    let text = query.get("q");
    let status = CheckStatus::from_name(query.get("status"));
    services.retain(|service| {
        (matches(&service.name, text) || service.tags.iter().any(|tag| matches(tag, text)))
            && status.is_none_or(|status| service.status() == status)
    });
    services.sort_by(|a, b| {
        (b.status(), &a.name, &a.datacenter).cmp(&(a.status(), &b.name, &b.datacenter))
    });
    services
}

fn filters(query: &Fields) -> Markup {
    let status = query.get("status");
    html! {
        label {
            span { "Status" }
            select name="status" {
                option value="" { "all" }
                @for name in ["critical", "warning", "passing"] {
                    option value=(name) selected[status == name] { (name) }
                }
            }
        }
        label {
            span { "Filter expression" }
            input name="filter" value=(query.get("filter")) placeholder="Service.Meta.version == \"2\"" autocomplete="off";
        }
    }
}

fn nothing_found(cx: &Context<'_>) -> &'static str {
    let is_search =
        ["q", "status", "filter"].iter().any(|name| !cx.request.query.get(name).is_empty());
    match (is_search, cx.api.is_filtered()) {
        (true, true) => "No service that your token can see matches the search.",
        (true, false) => "No service matches the search.",
        (false, true) => {
            "Your token can see no services here. It needs service:read for a service, and node:read for its nodes."
        }
        (false, false) => "No services are registered.",
    }
}

/// Returns the URL of this page with the same search.
fn url(cx: &Context<'_>, dc: &str) -> Url {
    let names = ["q", "status", "filter"];
    names.into_iter().fold(cx.page_of(dc, "services"), |url, name| {
        url.with_some(name, cx.request.query.get(name))
    })
}

fn table(
    cx: &Context<'_>,
    services: &[ServiceSummary],
    failover: &FailoverReport,
    freshness: impl Fn(&str) -> Freshness,
) -> Markup {
    let freshness = |service: &ServiceSummary| freshness(&service.datacenter);
    html! {
        (document::table(services, &[
            ("Status", &|service| html! { (health::status(service.status(), freshness(service))) }),
            ("Service", &|service| html! {
                a href=(cx.page_of(&service.datacenter, "services").name(&service.name)) { (service.name) }
                @if !service.kind.is_empty() { " " span.note { (service.kind) } }
            }),
            ("Datacenter", &|service| html! { (service.datacenter) }),
            ("Healthy instances", &|service| html! {
                @if freshness(service) == Freshness::LastKnown { "was " }
                (service.healthy_instances()) " of " (service.instance_count)
            }),
            ("Failover", &|service| html! { (failed_over(service, failover)) }),
            ("Tags", &|service| html! { (tags(service.tags.iter(), TAGS_SHOWN)) }),
        ]))
    }
}

/// Tells who answers the clients in the datacenter of the service, unless it is this datacenter.
fn failed_over(service: &ServiceSummary, failover: &FailoverReport) -> Markup {
    let report = failover.services.iter().find(|report| *report.service == *service.name);
    let caller = report.and_then(|report| report.callers_in(&service.datacenter));
    html! {
        @if let Some(caller) = caller.filter(|caller| caller.outcome.is_notable()) {
            (failover::state_badge(caller))
            @if !caller.answers.now.is_empty() { p { "Answered by " (failover::answering(&caller.answers.now, &service.name)) } }
        }
    }
}

pub(crate) fn tags<'a>(tags: impl ExactSizeIterator<Item = &'a Text>, shown: usize) -> Markup {
    let hidden = tags.len().saturating_sub(shown);
    html! {
        @for tag in tags.take(shown) { span.tag { (tag) } " " }
        @if hidden > 0 { span.note { "+" (hidden) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, critical: usize, warning: usize) -> ServiceSummary {
        ServiceSummary {
            name: name.into(),
            tags: [format!("{name}-tag").into()].into(),
            instance_count: 3,
            instances_critical: critical,
            instances_warning: warning,
            ..ServiceSummary::default()
        }
    }

    #[test]
    fn problems_come_first() {
        let services = vec![service("a", 0, 0), service("b", 0, 1), service("c", 1, 0)];
        let names = |query: &str| {
            let shown = select(services.clone(), &Fields::parse(query));
            shown.into_iter().map(|service| service.name.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(names(""), ["c", "b", "a"]);
        assert_eq!(names("q=B-TAG"), ["b"]);
        assert_eq!(names("status=passing"), ["a"]);
        assert_eq!(names("q=x"), [""; 0]);
    }
}
