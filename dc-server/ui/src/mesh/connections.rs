//! The connections that the proxies of a datacenter report, by destination.

use answers::mesh::ServiceUsage;
use maud::{Markup, html};

use super::{service_link, tabbed_page};
use crate::{
    api::PageError,
    document::{Context, Page, table},
    links::Url,
    pager::{Pager, matches, search},
};

async fn read(cx: &Context<'_>, dc: &str) -> Result<Vec<ServiceUsage>, PageError> {
    cx.api.poll(Url::new("/v1/federation/mesh/usage").with("dc", dc)).await
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str) -> Result<Page, PageError> {
    let mut services = read(cx, dc).await?;
    let wanted = cx.request.query.get("q");
    services.retain(|usage| matches(&usage.service, wanted));
    services.sort_by(|a, b| a.service.cmp(&b.service));
    let pager = Pager::new(&cx.request.query, services.len());
    let content = html! {
        p { "What the proxies in " (dc) " accept for their services. The rate counts new connections, or HTTP requests." }
        (search("Service", wanted, &html! {}))
        @if services.is_empty() { p { "No proxy reports connections." } } @else {
            (table(pager.visible(&services), &[
                ("Service", &|it| service_link(cx, dc, &it.service)),
                ("Proxies", &|it| html! { (it.proxies) }),
                ("Open connections", &|it| html! { (it.open_connections) }),
                ("Rate", &|it| html! { (rate(it)) }),
            ]))
        }
        (pager.links(&cx.page_of(dc, "connections").with_some("q", wanted)))
    };
    Ok(tabbed_page(cx, dc, "connections", &content).await)
}

/// Shows the numbers of one service; nothing if they are unknown, for example without `operator:read`.
pub(super) async fn of_service(cx: &Context<'_>, dc: &str, service: &str) -> Markup {
    let services = read(cx, dc).await.unwrap_or_default();
    html! {
        @if let Some(usage) = services.iter().find(|usage| *usage.service == *service) {
            dl.meta {
                div { dt { "Proxies in " (dc) } dd { (usage.proxies) } }
                div { dt { "Open inbound connections" } dd { (usage.open_connections) } }
                div { dt { "New connections or requests" } dd { (rate(usage)) } }
            }
        }
    }
}

fn rate(usage: &ServiceUsage) -> String {
    format!("{:.1}/s", usage.rate)
}
