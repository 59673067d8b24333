//! A service with its instances, their checks, and its failover policy.

use std::collections::BTreeMap;

use answers::catalog::HealthEntry;
use api::catalog::CheckStatus;
use maud::{Markup, html};
use serde_json::Value;

use crate::{
    api::PageError,
    document::{Context, Page, Section, problem},
    error_rates, failover,
    health::{self, Freshness},
    links::Url,
    mesh,
    pager::{Pager, matches, search},
    services::tags,
    share_plot,
};

/// Returns the datacenter of an instance; `default` if the answer does not name it.
fn datacenter<'a>(instance: &'a HealthEntry, default: &'a str) -> &'a str {
    if instance.node.datacenter.is_empty() { default } else { &instance.node.datacenter }
}

fn address(instance: &HealthEntry) -> String {
    match instance.service.port {
        0 => instance.host().to_owned(),
        port => format!("{}:{port}", instance.host()),
    }
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str, name: &str) -> Result<Page, PageError> {
    let url = Url::new("/v1/health/service").name(name);
    let (instances, answered, error_rates, policy) = tokio::join!(
        cx.api.read_registered::<Vec<HealthEntry>>(dc, url),
        failover::report(cx.api, &[], name),
        error_rates::of_service(cx, name),
        policy(cx, name),
    );
    let mut instances = instances?;
    let freshness_of = cx.freshness().await;
    let freshness = |instance: &HealthEntry| freshness_of(datacenter(instance, dc));
    let is_healthy = |it: &&HealthEntry| {
        it.status() != CheckStatus::Critical && freshness(it) == Freshness::Current
    };
    let healthy = instances.iter().filter(is_healthy).count();
    let all = instances.len();
    let place = if dc == "*" { "all datacenters" } else { dc };
    let text = cx.request.query.get("q");
    instances.retain(|it| matches(&it.service.id, text) || matches(&it.node.name, text));
    instances.sort_by(|a, b| {
        (b.status(), &a.node.name, &a.service.id).cmp(&(a.status(), &b.node.name, &b.service.id))
    });
    let pager = Pager::new(&cx.request.query, instances.len());
    let content = html! {
        p.path { a href=(cx.page_of(dc, "services")) { "Services in " (place) } }
        h1 { (name) }
        p {
            a href="#instances" { "Instances and checks" }
            @if mesh::has_peers_page(name) { " · " a href=(mesh::peers_url(cx, dc, name)) { "Who may talk to this service" } }
        }
        (dashboard(cx, dc, name))
        section aria-labelledby="answered" {
            h2 #answered { "Who answers" }
            (match &answered {
                Ok(report) if report.services.is_empty() => html! { p.note { "Nobody looks up this service by its name." } },
                Ok(report) => failover::table(cx, &report.services, false),
                Err(error) => problem(cx, error),
            })
            (policy)
        }
        @if let Ok(report) = &answered { (share_plot::section(cx, dc, name, report)) }
        (error_rates::show(cx, &error_rates, usize::MAX))
        section aria-labelledby="instances" {
            h2 #instances { "Instances in " (place) }
            @if all == 0 && cx.api.is_filtered() { p { "Your token can see no instance in " (place) "." } }
            @else if all == 0 { p { "No instance is registered in " (place) "." } } @else {
                p { "Healthy instances: " (healthy) " of " (all) "." }
                (search("Node or ID", text, &html! {}))
                @if instances.is_empty() { p { "No instance matches the search." } }
            }
            @for instance in pager.visible(&instances) { (show(cx, dc, instance, freshness(instance))) }
            (pager.links(&cx.page_of(dc, "services").name(name).with_some("q", text)))
        }
    };
    Ok(Page::new(Section::Services, name, content).of(dc))
}

/// Links to the dashboard of the service, if the configuration has a template for its URL.
fn dashboard(cx: &Context<'_>, dc: &str, name: &str) -> Markup {
    let template = cx.config.dashboards.get("service");
    let url = template.and_then(|template| dashboard_url(template, dc, name));
    html! {
        @if let Some(url) = url {
            p { a href=(url) rel="noreferrer" { "Open the dashboard of this service" } }
        }
    }
}

/// Fills in Consul's placeholders. Returns `None` for URLs that are not of websites.
fn dashboard_url(template: &str, dc: &str, name: &str) -> Option<String> {
    let encoded = |text: &str| Url::new("/").name(text).as_str()[1..].to_owned();
    let mut url = template.to_owned();
    for (placeholder, value) in [
        ("{{Service.Name}}", name),
        ("{{Datacenter}}", dc),
        ("{{Service.Namespace}}", "default"),
        ("{{Service.Partition}}", "default"),
    ] {
        url = url.replace(placeholder, &encoded(value));
    }
    (url.starts_with("https://") || url.starts_with("http://")).then_some(url)
}

/// Shows the resolver of the service, which may contain a failover policy.
async fn policy(cx: &Context<'_>, name: &str) -> Markup {
    let url = Url::new("/v1/config/service-resolver").name(name).with("stale", "");
    match cx.api.find::<Value>(url).await {
        Err(error) => problem(cx, &error),
        Ok(None) => html! {
            p.note { "The service has no failover policy of its own. The default policy of the servers applies, if they have one." }
        },
        Ok(Some(entry)) => html! {
            details #policy {
                summary { "Failover policy (service-resolver)" }
                pre { (format!("{entry:#}")) }
            }
        },
    }
}

fn show(cx: &Context<'_>, dc: &str, instance: &HealthEntry, freshness: Freshness) -> Markup {
    let status = instance.status();
    let open = status != CheckStatus::Passing;
    let service = &instance.service;
    let dc = datacenter(instance, dc);
    html! {
        details.record id=(format!("{}/{}", instance.node.name, service.id)) open[open] {
            summary {
                (health::status(status, freshness))
                " " b { (service.id) } " on " (instance.node.name) " in " (dc) " " span.note { (address(instance)) }
            }
            p { a href=(cx.page_of(dc, "nodes").name(&instance.node.name)) { "Node " (instance.node.name) } }
            p { (tags(service.tags.iter(), usize::MAX)) }
            (metadata(&service.meta))
            (health::checks(&instance.checks, freshness))
        }
    }
}

pub(crate) fn metadata(meta: &BTreeMap<String, String>) -> Markup {
    html! {
        @if !meta.is_empty() {
            dl.meta { @for (name, value) in meta { div { dt { (name) } dd { (value) } } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::dashboard_url;

    #[test]
    fn dashboard_urls_contain_encoded_names() {
        let template = "https://grafana.example/d/1?dc={{Datacenter}}&service={{Service.Name}}";
        assert_eq!(
            dashboard_url(template, "dc1", "a&b \"c\"").unwrap(),
            "https://grafana.example/d/1?dc=dc1&service=a%26b%20%22c%22"
        );
        assert_eq!(dashboard_url("javascript:{{Service.Name}}", "dc1", "alert(1)"), None);
    }
}
