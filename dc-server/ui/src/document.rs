//! The frame of all pages: navigation, notices, and the headers that restrict what a page may do.

mod permissions;

use std::{collections::BTreeSet, time::Duration};

use answers::{
    failure::Failure,
    status::{FederationStatus, Health},
};
use axum::{
    body::Body,
    http::{HeaderValue, Method, Response, StatusCode, header},
    response::IntoResponse,
};
use findings::wording::format_age;
use maud::{DOCTYPE, Markup, html};
use tokio::sync::OnceCell;

use crate::{
    Config,
    api::{Api, OldData, PageError},
    assets,
    health::Freshness,
    links::Url,
    live,
    request::{Cookie, PageRequest},
    text_direction::escape_marks,
};

/// Only files and data of this agent. Text that a user has registered can never become a script, a
/// style or a link to another server that is loaded by itself.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// The resource that the pages about the federation require.
pub(crate) const OPERATOR: &str = "operator";

/// All that a page needs.
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) request: &'a PageRequest,
    pub(crate) api: &'a Api,
    datacenters: OnceCell<Vec<String>>,
    federation: OnceCell<Result<FederationStatus, PageError>>,
    open_sections: OnceCell<Vec<Section>>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(config: &'a Config, request: &'a PageRequest, api: &'a Api) -> Self {
        let datacenters = OnceCell::new();
        let federation = OnceCell::new();
        Self { config, request, api, datacenters, federation, open_sections: OnceCell::new() }
    }

    /// Returns the names of all datacenters; only that of this agent if they are unknown. Requests them
    /// when they are first needed.
    pub(crate) async fn datacenters(&self) -> &[String] {
        let request = async {
            let known: Result<Vec<String>, _> =
                self.api.get(Url::new("/v1/catalog/datacenters")).await;
            let mut names = known.unwrap_or_else(|_| vec![self.config.dc.to_string()]);
            names.sort();
            names
        };
        self.datacenters.get_or_init(|| request).await
    }

    /// Returns the state of all datacenters. Requests it when it is first needed.
    pub(crate) async fn federation(&self) -> Result<&FederationStatus, &PageError> {
        let request = || self.api.get(Url::new("/v1/federation/status"));
        self.federation.get_or_init(request).await.as_ref()
    }

    /// Returns the sections that the visitor can open.
    pub(crate) async fn open_sections(&self) -> &[Section] {
        self.open_sections.get_or_init(|| permissions::open_sections(self)).await
    }

    /// Returns the names of the datacenters that are lost now; none if they are unknown.
    pub(crate) async fn lost_datacenters(&self) -> Vec<&str> {
        let datacenters = self.federation().await.map_or(&[][..], |status| &*status.datacenters);
        let lost = datacenters.iter().filter(|dc| *dc.effective_health() == Health::Lost);
        lost.map(|dc| dc.name.as_str()).collect()
    }

    /// Tells for each datacenter whether the page shows its present state. Has to be called after the
    /// page has read its data.
    pub(crate) async fn freshness(&self) -> impl Fn(&str) -> Freshness + use<> {
        let lost = self.lost_datacenters().await.into_iter().map(str::to_owned);
        let outdated: BTreeSet<String> =
            lost.chain(self.api.old_data().into_iter().map(|old| old.dc)).collect();
        move |dc| if outdated.contains(dc) { Freshness::LastKnown } else { Freshness::Current }
    }

    /// Returns the URL of a page of a datacenter.
    pub(crate) fn page_of(&self, dc: &str, section: &str) -> Url {
        Url::new(&self.config.root).name(dc).name(section)
    }

    /// Returns the URL of a page that belongs to no datacenter.
    pub(crate) fn page(&self, name: &str) -> Url {
        Url::new(&self.config.root).name(name)
    }
}

/// The answer to a request for a page.
pub(crate) enum Outcome {
    Page(Page),
    Redirect(Url),
    /// A redirect after a change. The next page begins with what was done.
    Done(Url, String),
    Response(Response<Body>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Federation,
    Timeline,
    WhatIf,
    Services,
    Mesh,
    Nodes,
    Keys,
    Access,
    Drills,
    SignIn,
}

/// Whether the script replaces the content when it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Updates {
    Live,
    /// The page has a form, whose content would be lost.
    Never,
}

#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) section: Section,
    /// The datacenter that the page is about; `None` for that of the agent.
    pub(crate) dc: Option<String>,
    pub(crate) content: Markup,
    pub(crate) updates: Updates,
    pub(crate) status: StatusCode,
}

impl Page {
    pub(crate) fn new(section: Section, title: impl Into<String>, content: Markup) -> Self {
        let title = title.into();
        let updates = Updates::Live;
        let status = StatusCode::OK;
        Self { title, section, dc: None, content, updates, status }
    }

    pub(crate) fn of(self, dc: &str) -> Self {
        Self { dc: Some(dc.to_owned()), ..self }
    }

    pub(crate) fn without_updates(self) -> Self {
        Self { updates: Updates::Never, ..self }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Adds what any page may need: the age of old data, and that data is missing.
    pub(crate) fn with_notices(self, cx: &Context<'_>) -> Self {
        let content = html! {
            (old_data(&cx.api.old_data()))
            (self.content)
            @if cx.api.is_filtered() { (filter_note(cx)) }
        };
        // A new version of the page would not contain the answer to the form.
        let updates = if cx.request.method == Method::POST { Updates::Never } else { self.updates };
        Self { content, updates, ..self }
    }

    /// Creates a page that only says why it cannot be shown.
    pub(crate) fn error(cx: &Context<'_>, section: Section, error: &PageError) -> Self {
        let heading = match cx.request.method {
            Method::POST => "Nothing was changed",
            _ => "This page cannot be shown",
        };
        let content = html! { h1 #error { (heading) } (problem(cx, error)) };
        Self::new(section, "Error", content).with_status(error.status)
    }
}

/// The title of a column, and its content in a row.
pub(crate) type Column<'a, T> = (&'a str, &'a dyn Fn(&T) -> Markup);

/// A table with a row for each item. On small screens, every cell shows the title of its column.
pub(crate) fn table<T>(items: impl IntoIterator<Item = T>, columns: &[Column<'_, T>]) -> Markup {
    html! {
        table.rows {
            thead { tr { @for (title, _) in columns { th { (title) } } } }
            tbody {
                @for item in items {
                    tr { @for (title, content) in columns { td data-name=(title) { (content(&item)) } } }
                }
            }
        }
    }
}

/// Explains why a part of a page is missing.
pub(crate) fn problem(cx: &Context<'_>, error: &PageError) -> Markup {
    html! {
        div.notice.problem role="alert" {
            p { (error.text) }
            (advice(cx, error))
        }
    }
}

pub(crate) fn sign_in_url(cx: &Context<'_>) -> Url {
    cx.page("sign-in").with_some("next", &cx.request.path_and_query)
}

/// Says what the token of the session has to do with an error; nothing if another one cannot help.
pub(crate) fn advice(cx: &Context<'_>, error: &PageError) -> Markup {
    let (state, link) = if cx.request.token().is_empty() {
        ("You are not signed in.", "Sign in with a token")
    } else if error.failure() == Failure::UnknownToken {
        ("Your token has expired or was deleted.", "Sign in with a new token")
    } else {
        ("Your token does not permit this.", "Sign in with another token")
    };
    // In a new tab, so that the page keeps what was entered.
    let is_form = cx.request.method == Method::POST;
    html! {
        @if error.is_denied() && cx.config.acls {
            p {
                (state) " " a href=(sign_in_url(cx)) target=[is_form.then_some("_blank")] { (link) }
                @if is_form { " in a new tab, then send this form again." } @else { "." }
            }
        }
    }
}

/// Explains why lists may be incomplete.
fn filter_note(cx: &Context<'_>) -> Markup {
    html! {
        p.note {
            @if cx.request.token().is_empty() {
                "You are not signed in, so some data is not shown. " a href=(sign_in_url(cx)) { "Sign in with a token" } "."
            } @else { "Some data is not shown, because your token does not permit it." }
        }
    }
}

/// Renders the complete page.
pub(crate) async fn render(cx: &Context<'_>, page: &Page) -> String {
    let version = live::version(&page.content.0);
    let done = cx.request.cookie(Cookie::Done);
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (page.title) " – Causeway" }
                link rel="icon" href=(assets::url(cx.config, assets::ICON));
                link rel="stylesheet" href=(assets::url(cx.config, assets::STYLE));
                script defer src=(assets::url(cx.config, assets::SCRIPT)) {}
            }
            body {
                a.skip href="#content" { "Skip to the content" }
                (navigation(cx, page).await)
                p #connection.notice.problem role="alert" hidden {}
                p #news.spoken role="status" {}
                @if !done.is_empty() { p.notice.done role="status" { (done) } }
                main #content data-version=[(page.updates == Updates::Live).then_some(version)] {
                    (page.content)
                }
            }
        }
    };
    escape_marks(markup.into_string())
}

async fn navigation(cx: &Context<'_>, page: &Page) -> Markup {
    let dc = page.dc.as_deref().unwrap_or(cx.config.dc.as_str());
    // Keys and access control belong to a single datacenter.
    let single = if dc == "*" { cx.config.dc.as_str() } else { dc };
    let entries = [
        (Section::Federation, "Federation", Url::new(&cx.config.root)),
        (Section::Timeline, "Timeline", cx.page("timeline")),
        (Section::WhatIf, "What if", cx.page("what-if")),
        (Section::Services, "Services", cx.page_of(dc, "services")),
        (Section::Mesh, "Service mesh", cx.page_of(single, "intentions")),
        (Section::Nodes, "Nodes", cx.page_of(single, "nodes")),
        (Section::Keys, "Key/Value", cx.page_of(single, "kv")),
        (Section::Access, "Access control", cx.page_of(single, "acls").name("tokens")),
        (Section::Drills, "Drills", cx.page("drills")),
    ];
    let open = cx.open_sections().await;
    let entries = entries.into_iter().filter(|(section, ..)| {
        open.contains(section) && (*section != Section::Drills || cx.config.reports.is_some())
    });
    html! {
        nav.site aria-label="Pages" {
            a.brand href=(cx.config.root) { "Causeway" }
            ul {
                @for (section, name, url) in entries {
                    li { a href=(url) aria-current=[(section == page.section).then_some("page")] { (name) } }
                }
            }
            (datacenter_menu(cx, page, dc).await)
            @if cx.config.acls && (page.section != Section::SignIn || !cx.request.token().is_empty()) { (session(cx)) }
        }
    }
}

/// Links to the same service, or the same kind of page, in the other datacenters.
async fn datacenter_menu(cx: &Context<'_>, page: &Page, dc: &str) -> Markup {
    let section = match page.section {
        Section::Services => {
            cx.request.path.split_once('/').map_or("services", |(_, section)| section)
        }
        Section::Mesh => cx.request.path.split('/').nth(1).unwrap_or("intentions"),
        Section::Nodes => "nodes",
        Section::Keys => "kv",
        _ => return html! { span.datacenter { (cx.config.dc) } },
    };
    let url = |dc: &str| Url::new(&format!("{}/{section}", cx.page(dc).as_str()));
    let datacenters = cx.datacenters().await;
    html! {
        details.datacenter {
            summary aria-label={ "Datacenter: " (if dc == "*" { "all" } else { dc }) } { @if dc == "*" { "all datacenters" } @else { (dc) } }
            ul {
                @for name in datacenters {
                    li { a href=(url(name)) aria-current=[(name == dc).then_some("true")] { (name) } }
                }
                @if page.section == Section::Services && datacenters.len() > 1 {
                    li { a href=(url("*")) aria-current=[(dc == "*").then_some("true")] { "all datacenters" } }
                }
            }
        }
    }
}

fn session(cx: &Context<'_>) -> Markup {
    html! {
        @if cx.request.token().is_empty() {
            a.session href=(sign_in_url(cx)) { "Sign in" }
        } @else {
            form.session method="post" action=(cx.page("sign-out")) { button { "Sign out" } }
        }
    }
}

fn old_data(old: &[OldData]) -> Markup {
    html! {
        @for OldData { dc, age } in old {
            p.notice role="status" {
                "No current data from " b { @if dc == "*" { "some datacenters" } @else { (dc) } } ". This page shows the last known state, " (duration(*age)) " old."
            }
        }
    }
}

/// Writes a duration that grows while the page is shown.
pub(crate) fn duration(time: Duration) -> Markup {
    html! { time datetime={ "PT" (time.as_secs()) "S" } { (format_age(time)) } }
}

pub(crate) fn respond(status: StatusCode, html: String) -> Response<Body> {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        // Names of services and keys are nobody else's business.
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, html).into_response()
}

pub(crate) fn redirect(to: &Url) -> Response<Body> {
    let location = HeaderValue::from_str(to.as_str()).ok().map(|to| [(header::LOCATION, to)]);
    (StatusCode::SEE_OTHER, location, ()).into_response()
}
