//! Selects the page for a request, and sends it, again if it has changed.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{Method, Response, StatusCode},
};
use host::web_pages::{ApiHandle, FormRequest};
use tokio::time::{Instant, sleep};

use crate::{
    Config,
    access::{self, RecordKind},
    api::{Api, PageError},
    assets,
    document::{self, Context, Outcome, Page, Section, Updates, redirect, sign_in_url},
    federation, instance, key_editor,
    keys::{self, KeyPath},
    links::Url,
    live::{VERSION_HEADER, WAIT, pause_after, version},
    mesh, nodes, reports,
    request::{Cookie, PageRequest},
    services, sessions, sign_in, timeline, what_if,
};

pub(crate) async fn respond(
    config: Arc<Config>,
    request: FormRequest,
    handle: ApiHandle,
) -> Response<Body> {
    let asset = request.uri().path().strip_prefix(&config.root).unwrap_or_default();
    if let Some(name) = asset.strip_prefix("assets/") {
        return assets::respond(name);
    }
    let request = PageRequest::new(request, &config.root);
    let deadline = Instant::now() + WAIT;
    loop {
        let started = Instant::now();
        let api = Api::new(handle.clone(), request.token());
        let cx = Context::new(&config, &request, &api);
        let page = match answer(&cx, &handle).await {
            Outcome::Page(page) => page.with_notices(&cx),
            Outcome::Redirect(to) => return redirect(&to),
            Outcome::Done(to, text) => {
                return request.with_cookie(redirect(&to), &config.root, Cookie::Done, &text);
            }
            Outcome::Response(response) => return response,
        };
        let is_known = request.header(VERSION_HEADER) == Some(&version(&page.content.0));
        if !is_known || page.updates == Updates::Never {
            let response = document::respond(page.status, document::render(&cx, &page).await);
            // What the last change has done is shown once.
            return if request.cookie(Cookie::Done).is_empty() {
                response
            } else {
                request.with_cookie(response, &config.root, Cookie::Done, "")
            };
        }
        if Instant::now() >= deadline {
            return document::respond(StatusCode::NO_CONTENT, String::new());
        }
        sleep(pause_after(started.elapsed())).await;
        api.wait_for_change(deadline).await;
    }
}

async fn answer(cx: &Context<'_>, handle: &ApiHandle) -> Outcome {
    let segments = cx.request.segments();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let section = section(&segments);
    let outcome = match cx.request.method {
        Method::GET | Method::HEAD => show(cx, &segments).await,
        Method::POST => submit(cx, &segments, handle).await,
        _ => Err(PageError::new(StatusCode::METHOD_NOT_ALLOWED, "Pages support GET and POST")),
    };
    // A rejected form is shown again instead, with what was entered.
    if cx.config.acls && cx.request.token().is_empty() && cx.request.method != Method::POST {
        let needs_token = match outcome {
            Ok(Outcome::Page(ref page)) => shows_nothing(cx, page).await,
            Ok(_) => false,
            Err(ref error) => error.is_denied(),
        };
        if needs_token {
            return Outcome::Redirect(sign_in_url(cx));
        }
    }
    outcome.unwrap_or_else(|error| {
        let page = Page::error(cx, section, &error);
        Outcome::Page(match segments.as_slice() {
            [dc, _, ..] => page.of(dc),
            _ => page,
        })
    })
}

/// Tells whether the visitor may read nothing that the page could show.
async fn shows_nothing(cx: &Context<'_>, page: &Page) -> bool {
    // Permissions can differ in other datacenters.
    let is_local = page.dc.as_deref().is_none_or(|dc| dc == cx.config.dc.as_str());
    page.section != Section::SignIn && is_local && cx.open_sections().await.is_empty()
}

fn section(segments: &[&str]) -> Section {
    match segments {
        [_, "services", ..] => Section::Services,
        [_, "intentions" | "connections" | "certificates", ..] => Section::Mesh,
        [_, "nodes" | "sessions", ..] => Section::Nodes,
        [_, "kv", ..] => Section::Keys,
        [_, "acls", ..] => Section::Access,
        ["timeline"] => Section::Timeline,
        ["what-if"] => Section::WhatIf,
        ["drills"] => Section::Drills,
        ["sign-in"] => Section::SignIn,
        _ => Section::Federation,
    }
}

async fn show(cx: &Context<'_>, segments: &[&str]) -> Result<Outcome, PageError> {
    if let Some(page) = consul_page(cx, segments) {
        return Ok(Outcome::Redirect(page));
    }
    let page = match segments {
        [] => match federation::page(cx).await {
            // The start page is only for operators.
            Err(error) if error.is_denied() && !cx.request.token().is_empty() => {
                return Ok(Outcome::Redirect(cx.page_of(cx.config.dc.as_str(), "services")));
            }
            page => page?,
        },
        ["timeline"] => timeline::page(cx).await?,
        ["what-if"] => what_if::page(cx).await?,
        ["drills"] => return reports::page(cx).await,
        ["sign-in"] => sign_in::page(cx).await,
        [dc, "services"] => services::page(cx, dc).await?,
        [dc, "services", name, "intentions" | "topology" | "upstreams", ..] => {
            mesh::peers::page(cx, dc, name).await?
        }
        // Consul's pages have further segments for their tabs.
        [dc, "services", name, ..] => instance::page(cx, dc, name).await?,
        [dc, "intentions"] => mesh::intentions::page(cx, dc).await?,
        [dc, "intentions", "create"] => mesh::editor::new_intention(cx, dc),
        [dc, "intentions", "edit"] => mesh::editor::page(cx, dc).await?,
        [dc, "connections"] => mesh::connections::page(cx, dc).await?,
        [dc, "certificates"] => mesh::certificates::page(cx, dc).await?,
        [dc, "nodes"] => nodes::list(cx, dc).await?,
        [dc, "nodes", name, ..] => nodes::page(cx, dc, name).await?,
        [dc, "sessions", id] => sessions::page(cx, dc, id, None).await?,
        [dc, "kv", ..] => match KeyPath::parse(cx.request) {
            KeyPath::Branch(prefix) => keys::page(cx, dc, &prefix).await?,
            KeyPath::Edit(key) => key_editor::page(cx, dc, &key).await?,
            KeyPath::Create(prefix) => key_editor::new_key(cx, dc, &prefix),
        },
        [dc, "acls", kind] => access::list(cx, dc, record_kind(kind)?).await?,
        [dc, "acls", kind, id] => access::page(cx, dc, record_kind(kind)?, id).await?,
        _ => return Err(PageError::not_found("There is no such page")),
    };
    Ok(Outcome::Page(page))
}

async fn submit(
    cx: &Context<'_>,
    segments: &[&str],
    handle: &ApiHandle,
) -> Result<Outcome, PageError> {
    cx.request.check_form()?;
    match segments {
        ["sign-in"] => Ok(sign_in::submit(cx, handle.clone()).await),
        ["sign-out"] => Ok(sign_in::sign_out(cx)),
        [dc, "kv", ..] => match KeyPath::parse(cx.request) {
            KeyPath::Branch(prefix) => keys::delete(cx, dc, &prefix).await,
            KeyPath::Edit(key) => key_editor::change(cx, dc, &key).await,
            KeyPath::Create(_) => Ok(key_editor::create(cx, dc).await),
        },
        [dc, "intentions", "create"] => Ok(mesh::editor::create(cx, dc).await),
        [dc, "intentions", "edit"] => Ok(mesh::editor::change(cx, dc).await),
        [dc, "sessions", id] => sessions::end(cx, dc, id).await,
        [dc, "acls", kind, id] => access::change(cx, dc, record_kind(kind)?, id).await,
        _ => Err(PageError::not_found("There is no such form")),
    }
}

fn record_kind(name: &str) -> Result<RecordKind, PageError> {
    RecordKind::from_name(name).ok_or_else(|| PageError::not_found("There is no such page"))
}

/// Returns the page for a URL of Consul's UI; `None` if the URL is none of them,
/// or has a page with the same path. Pages of features that Causeway does not have lead to the closest
/// page.
fn consul_page(cx: &Context<'_>, segments: &[&str]) -> Option<Url> {
    let instance =
        |dc: &str, name: &str, id: &str| cx.page_of(dc, "services").name(name).with("q", id);
    Some(match segments {
        ["settings" | "setting"] => cx.page("sign-in"),
        [_, "overview" | "peers", ..] => Url::new(&cx.config.root),
        [dc, "services", name, "instances", _, id, ..] => instance(dc, name, id),
        // Tabs of a service, which are parts of its page.
        [_, "services", _, "instances" | "intentions", ..] => return None,
        // Instances before Consul 1.9.
        [dc, "services", name, _, id] => instance(dc, name, id),
        [dc, "intentions", id] if !matches!(*id, "create" | "edit") => cx.page_of(dc, "intentions"),
        [dc, "routing-config", name] => cx.page_of(dc, "services").name(name),
        [dc, "acls"] => cx.page_of(dc, "acls").name("tokens"),
        // Legacy tokens and auth methods.
        [dc, "acls", kind, ..] if !matches!(*kind, "tokens" | "policies" | "roles") => {
            cx.page_of(dc, "acls").name("tokens")
        }
        [_, "unauthorized" | "aclsdisabled"] => cx.page("sign-in"),
        [dc] if !matches!(*dc, "timeline" | "what-if" | "drills" | "sign-in" | "sign-out") => {
            cx.page_of(dc, "services")
        }
        _ => return None,
    })
}
