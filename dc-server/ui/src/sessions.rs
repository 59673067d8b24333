//! Sessions: the keys that they have locked, and what happens when they end.

use answers::kv::Session;
use api::rpc::session::SessionBehavior;
use axum::http::Method;
use maud::{Markup, html};

use crate::{
    api::PageError,
    document::{self, Context, Outcome, Page, Section},
    forms::{Confirmation, FormError, notice},
    keys::key_url,
    links::Url,
};

fn effect_of_end(session: &Session) -> &'static str {
    match session.behavior {
        SessionBehavior::Delete => "its locked keys are deleted",
        SessionBehavior::Release => "its locks are released",
    }
}

fn ttl(session: &Session) -> &str {
    if session.ttl.is_empty() { "none" } else { &session.ttl }
}

pub(crate) fn url(cx: &Context<'_>, dc: &str, id: &str) -> Url {
    cx.page_of(dc, "sessions").name(id)
}

/// Returns a session; `None` if it has ended.
pub(crate) async fn read(
    cx: &Context<'_>,
    dc: &str,
    id: &str,
) -> Result<Option<Session>, PageError> {
    let url = Url::new("/v1/session/info").name(id);
    let found: Vec<Session> = cx.api.read_stale(dc, url).await?;
    Ok(found.into_iter().next())
}

pub(crate) fn table(cx: &Context<'_>, dc: &str, sessions: &[Session]) -> Markup {
    html! {
        @if sessions.is_empty() { p.note { "No sessions." } } @else {
            (document::table(sessions, &[
                ("Session", &|session| html! { a href=(url(cx, dc, &session.id)) { (session.title()) } }),
                ("TTL", &|session| html! { (ttl(session)) }),
                ("When it ends", &|session| html! { (effect_of_end(session)) }),
                ("Locked keys", &|session| html! { (locked_keys(cx, dc, session)) }),
            ]))
        }
    }
}

fn locked_keys(cx: &Context<'_>, dc: &str, session: &Session) -> Markup {
    html! {
        @if session.locked_keys.is_empty() { "none" } @else {
            ul.plain { @for key in &session.locked_keys { li { a href=(key_url(cx, dc, key)) { (key) } } } }
        }
    }
}

pub(crate) async fn page(
    cx: &Context<'_>,
    dc: &str,
    id: &str,
    error: Option<&FormError>,
) -> Result<Page, PageError> {
    let Some(session) = read(cx, dc, id).await? else {
        return Err(PageError::not_found(format!(
            "There is no session {id} in {dc}: it has ended"
        )));
    };
    let content = html! {
        p.path { a href=(cx.page_of(dc, "nodes").name(&session.node)) { "Node " (session.node) } }
        h1 { "Session " (session.title()) }
        (notice(cx, error))
        dl.meta {
            div { dt { "ID" } dd { code { (session.id) } } }
            div { dt { "TTL" } dd { (ttl(&session)) } }
            div { dt { "When it ends" } dd { (effect_of_end(&session)) } }
        }
        h2 { "Locked keys" }
        (locked_keys(cx, dc, &session))
        (Confirmation {
            id: "end",
            change: "End this session",
            effect: html! {
                "This session has locked " (session.locked_keys.len()) " keys. When it ends, " (effect_of_end(&session))
                ". Its holder may continue to work until it notices."
            },
            fields: &[],
        })
    };
    Ok(Page::new(Section::Nodes, format!("Session {}", session.title()), content).of(dc))
}

pub(crate) async fn end(cx: &Context<'_>, dc: &str, id: &str) -> Result<Outcome, PageError> {
    let session = read(cx, dc, id).await?;
    let url = Url::new("/v1/session/destroy").name(id).with("dc", dc);
    if let Err(error) = cx.api.change(Method::PUT, url, "").await {
        return Ok(Outcome::Page(page(cx, dc, id, Some(&error.into())).await?));
    }
    let next = match &session {
        Some(session) => cx.page_of(dc, "nodes").name(&session.node),
        None => cx.page_of(dc, "nodes"),
    };
    Ok(Outcome::Done(next, "The session was ended.".to_owned()))
}
