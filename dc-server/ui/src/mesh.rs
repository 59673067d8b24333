//! The service mesh: intentions, who may talk to whom, connections and certificates.

pub(crate) mod certificates;
pub(crate) mod connections;
pub(crate) mod editor;
pub(crate) mod intentions;
pub(crate) mod peers;

use api::intention::{Intention, IntentionAction, WILDCARD};
use maud::{Markup, html};

use crate::{
    document::{Context, Page, Section},
    health::badge,
    links::Url,
};

/// The pages with tabs, by their names in URLs.
const TABS: [&str; 3] = ["intentions", "connections", "certificates"];

async fn tabbed_page(cx: &Context<'_>, dc: &str, tab: &str, content: &Markup) -> Page {
    // Connections and certificates require the same permission as the start page.
    let is_operator = cx.open_sections().await.contains(&Section::Federation);
    let content = html! {
        h1 { "Service mesh" }
        nav.tabs aria-label="Parts of the service mesh" {
            @for other in TABS.into_iter().filter(|other| is_operator || *other == "intentions") {
                a href=(cx.page_of(dc, other)) aria-current=[(other == tab).then_some("page")] { (other) }
            }
        }
        (content)
    };
    Page::new(Section::Mesh, format!("Service mesh: {tab}"), content).of(dc)
}

/// The API for intentions reads the part of a name before a slash as a namespace.
pub(crate) fn has_peers_page(service: &str) -> bool {
    !service.contains('/')
}

/// Returns the URL of the page that shows who may talk to a service.
pub(crate) fn peers_url(cx: &Context<'_>, dc: &str, service: &str) -> Url {
    cx.page_of(dc, "services").name(service).name("intentions")
}

/// Returns the URL of the form `create` or `edit`. Names are parameters, because browsers change some paths.
fn form_url(cx: &Context<'_>, dc: &str, form: &str, source: &str, destination: &str) -> Url {
    let url = cx.page_of(dc, "intentions").name(form);
    url.with_some("source", source).with_some("destination", destination)
}

fn edit_url(cx: &Context<'_>, dc: &str, intention: &Intention) -> Url {
    form_url(cx, dc, "edit", &intention.source_name, &intention.destination_name)
}

/// Links to a source or a destination.
fn service_link(cx: &Context<'_>, dc: &str, name: &str) -> Markup {
    html! {
        @if name == WILDCARD { "all services (*)" }
        @else if has_peers_page(name) { a href=(peers_url(cx, dc, name)) { (name) } }
        @else { (name) }
    }
}

fn verdict(is_allowed: bool) -> Markup {
    if is_allowed { badge("passing", "allowed") } else { badge("critical", "denied") }
}

/// Intentions with permissions for single requests have no action.
fn effect(intention: &Intention) -> Markup {
    match intention.action {
        Some(action) => verdict(action == IntentionAction::Allow),
        None => badge("warning", "depends on the request"),
    }
}

/// Returns a name such as `web → db`.
fn title(source: &str, destination: &str) -> String {
    format!("{source} → {destination}")
}
