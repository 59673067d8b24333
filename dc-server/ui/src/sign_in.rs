//! Signing in with a token, which stays in the session of the browser.

use axum::http::StatusCode;
use host::web_pages::ApiHandle;
use maud::html;
use serde_json::Value;

use crate::{
    access,
    api::{Api, PageError},
    document::{Context, Outcome, Page, Section, redirect},
    forms::{FormError, field_error, notice},
    links::Url,
    request::Cookie,
};

/// The error for a token that does not exist.
const UNKNOWN_SECRET: &str =
    "Not signed in: there is no token with this secret ID. It may have expired.";

pub(crate) async fn page(cx: &Context<'_>) -> Page {
    form(cx, cx.request.query.get("next"), None).await
}

async fn form(cx: &Context<'_>, next: &str, error: Option<FormError>) -> Page {
    if !cx.config.acls {
        let content = html! { h1 { "Sign in" } p { "ACLs are disabled, so no token is needed." } };
        return Page::new(Section::SignIn, "Sign in", content);
    }
    let own: Option<Value> = if cx.request.token().is_empty() {
        None
    } else {
        cx.api.find(Url::new("/v1/acl/token/self")).await.unwrap_or_default()
    };
    let error = error.as_ref();
    let content = html! {
        h1 { "Sign in" }
        @if let Some(own) = own {
            p { "You are signed in with the token " b { (access::title(&own)) } ". Another token replaces it." }
        }
        (notice(cx, error))
        form.editor method="post" {
            input type="hidden" name="next" value=(next);
            div.field {
                label for="token" { "Token (secret ID)" }
                input #token type="password" name="token" required autofocus autocomplete="current-password" aria-describedby="token-error";
                (field_error("token", error))
            }
            p.note { "The token stays in this browser until you sign out or close it." }
            p.actions { button { "Sign in" } }
        }
    };
    Page::new(Section::SignIn, "Sign in", content)
}

/// Stores a token that exists, and continues with the page that needed it.
pub(crate) async fn submit(cx: &Context<'_>, handle: ApiHandle) -> Outcome {
    let token = cx.request.form.get("token").trim();
    let next = cx.request.form.get("next");
    if let Err(error) = check(&handle, token).await {
        let status = error.reason.status;
        return Outcome::Page(form(cx, next, Some(error)).await.with_status(status));
    }
    // `next` is appended to the root, so that it cannot lead to another site.
    store(cx, token, &Url::new(&format!("{}{next}", cx.config.root)))
}

/// Checks that a token exists.
async fn check(handle: &ApiHandle, token: &str) -> Result<(), FormError> {
    let error =
        |status, text: &str| FormError { field: "token", reason: PageError::new(status, text) };
    if let Some(delay) = handle.sign_in_delay() {
        let text = format!("Too many wrong tokens: try again in {} s.", delay.as_secs().max(1));
        return Err(error(StatusCode::TOO_MANY_REQUESTS, &text));
    }
    let api = Api::new(handle.clone(), token.to_owned());
    let own: Result<Value, PageError> = api.get(Url::new("/v1/acl/token/self")).await;
    match own {
        Ok(_) => Ok(()),
        Err(reason) if reason.is_denied() => {
            handle.reject_sign_in();
            Err(error(reason.status, UNKNOWN_SECRET))
        }
        Err(reason) => Err(reason.into()),
    }
}

pub(crate) fn sign_out(cx: &Context<'_>) -> Outcome {
    store(cx, "", &Url::new(&cx.config.root))
}

fn store(cx: &Context<'_>, token: &str, next: &Url) -> Outcome {
    let root = &cx.config.root;
    Outcome::Response(cx.request.with_cookie(redirect(next), root, Cookie::Token, token))
}
