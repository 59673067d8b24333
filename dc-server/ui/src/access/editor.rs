//! Pages to view, create, change and delete a token, a policy or a role.

use answers::failure::Failure;
use axum::http::{Method, StatusCode};
use maud::{Markup, html};
use serde_json::{Value, json};

use super::{
    RecordKind, disabled,
    fields::{FieldContent, fields, locate},
    list::{expiry, locality},
    permissions, text, time, title,
};
use crate::{
    api::PageError,
    document::{Context, Outcome, Page, Section},
    forms::{Confirmation, FormError, notice},
};

/// IDs of records that cannot be deleted begin with this.
const BUILTIN_PREFIX: &str = "00000000-0000-0000-0000-0000000000";

/// Maximum number of tokens and roles that the page of a policy or a role lists as its users.
const USERS_MAX: usize = 50;

pub(crate) async fn page(
    cx: &Context<'_>,
    dc: &str,
    kind: RecordKind,
    id: &str,
) -> Result<Page, PageError> {
    if let Some(page) = disabled(cx) {
        return Ok(page);
    }
    let record = match id {
        "create" => json!({}),
        id => read(cx, dc, kind, id).await?,
    };
    Ok(editor(cx, dc, kind, &record, None).await)
}

async fn read(cx: &Context<'_>, dc: &str, kind: RecordKind, id: &str) -> Result<Value, PageError> {
    let found: Option<Value> = match cx.api.read_latest(dc, kind.record(id)).await {
        // As in Consul, unknown tokens and policies have status 403.
        Err(error) if error.failure() == Failure::UnknownAclRecord => None,
        found => found?,
    };
    found.ok_or_else(|| PageError::not_found(format!("There is no {} {id}", kind.singular())))
}

/// Why a record was not saved.
enum Refusal {
    Error(FormError),
    /// Somebody else has changed the record since the form was loaded. This is its present state.
    Conflict(Value),
}

/// `record` has no ID if it is new.
async fn editor(
    cx: &Context<'_>,
    dc: &str,
    kind: RecordKind,
    record: &Value,
    refusal: Option<&Refusal>,
) -> Page {
    let id = text(record, kind.id_field());
    let heading = match id {
        "" => format!("Create a {}", kind.singular()),
        _ => title(record).to_owned(),
    };
    let error = match refusal {
        Some(Refusal::Error(error)) => Some(error),
        _ => None,
    };
    let content = html! {
        p.path { a href=(kind.page(cx, dc, "")) { "All " (kind.plural()) } }
        h1 { (heading) }
        @if !id.is_empty() { (facts(kind, record)) }
        (notice(cx, error))
        @if let Some(Refusal::Conflict(present)) = refusal { (conflict(kind, record, present)) }
        form.editor method="post" {
            input type="hidden" name="index" value=(index(record));
            @for field in fields(kind, id.is_empty()) {
                @let known = match field.content {
                    FieldContent::Links(linked) => names(cx, dc, linked).await,
                    _ => Vec::new(),
                };
                (field.show(record, &known, error))
            }
            p.actions { button name="action" value="save" { @if id.is_empty() { "Create" } @else { "Save" } } }
        }
        @if !id.is_empty() {
            (deletion(cx, dc, kind, id).await)
            @if kind == RecordKind::Token { (permissions::of_token(cx, dc, id).await) }
        }
    };
    Page::new(Section::Access, heading, content).of(dc)
}

/// Returns the names of all records of a kind.
async fn names(cx: &Context<'_>, dc: &str, kind: RecordKind) -> Vec<String> {
    let found: Result<Option<Vec<Value>>, _> = cx.api.read_latest(dc, kind.records()).await;
    let records = found.unwrap_or_default().unwrap_or_default();
    let mut names: Vec<String> = records.iter().map(|it| text(it, "Name").to_owned()).collect();
    names.sort();
    names
}

/// Shows what cannot be changed.
fn facts(kind: RecordKind, record: &Value) -> Markup {
    html! {
        dl.meta {
            div { dt { @if kind == RecordKind::Token { "Accessor ID" } @else { "ID" } } dd { code { (text(record, kind.id_field())) } } }
            @if kind == RecordKind::Token {
                div { dt { "Valid in" } dd { (locality(record)) } }
                div { dt { "Created" } dd { (time(record, "CreateTime").unwrap_or_default()) } }
                div { dt { "Expires" } dd { (expiry(record)) } }
                @if !text(record, "AuthMethod").is_empty() {
                    div { dt { "Created by login with" } dd { (text(record, "AuthMethod")) } }
                }
            }
        }
        @if kind == RecordKind::Token {
            details #secret { summary { "Show the secret ID" } p { code { (text(record, "SecretID")) } } }
        }
    }
}

/// Shows the present state of the fields for which the operator has entered something else.
fn conflict(kind: RecordKind, entered: &Value, present: &Value) -> Markup {
    html! {
        div.notice.problem role="alert" {
            p { b { "Nothing was changed: somebody else has changed this " (kind.singular()) " in the meantime." } }
            @for field in fields(kind, false) {
                @let value = field.value(present);
                @if value != field.value(entered) {
                    p { (field.label) " is now:" }
                    pre { @if value.is_empty() { "(empty)" } @else { (value) } }
                }
            }
            p { "To replace it nevertheless, send the form below again." }
        }
    }
}

/// Lists the records that use a policy or a role, and offers to delete it.
async fn deletion(cx: &Context<'_>, dc: &str, kind: RecordKind, id: &str) -> Markup {
    let mut users = Vec::new();
    for user in kind.users() {
        let url = user.records().with(kind.singular(), id);
        let found: Result<Option<Vec<Value>>, _> = cx.api.read_latest(dc, url).await;
        let records = found.unwrap_or_default().unwrap_or_default();
        users.extend(records.into_iter().map(|record| (*user, record)));
    }
    let count = users.len();
    html! {
        @if !kind.users().is_empty() {
            h2 { "Used by" }
            @if users.is_empty() { p.note { "No token or role." } }
            ul.plain {
                @for (user, record) in users.iter().take(USERS_MAX) {
                    li { (user.singular()) " " a href=(user.page(cx, dc, text(record, user.id_field()))) { (title(record)) } }
                }
                @if count > USERS_MAX { li { "and " (count - USERS_MAX) " more" } }
            }
        }
        @if id.starts_with(BUILTIN_PREFIX) {
            p.note { "This " (kind.singular()) " is built in and cannot be deleted." }
        } @else {
            (Confirmation {
                id: "delete",
                change: &format!("Delete this {}", kind.singular()),
                effect: html! {
                    @if kind == RecordKind::Token { "Requests with this token are rejected from then on." }
                    @else if count == 0 { "Nothing uses this " (kind.singular()) "." }
                    @else { "Its permissions are removed from " (count) " tokens and roles." }
                    " It cannot be undone."
                },
                fields: &[],
            })
        }
    }
}

/// Creates, changes or deletes a record.
pub(crate) async fn change(
    cx: &Context<'_>,
    dc: &str,
    kind: RecordKind,
    id: &str,
) -> Result<Outcome, PageError> {
    let form = &cx.request.form;
    if form.get("action") == "delete" {
        return delete(cx, dc, kind, id).await;
    }
    let is_new = id == "create";
    let present = if is_new { Ok(json!({})) } else { read(cx, dc, kind, id).await };
    let fields = fields(kind, is_new);
    // What was entered is shown again, even if the record cannot be read.
    let unknown = || Value::from_iter([(kind.id_field(), id), ("ModifyIndex", form.get("index"))]);
    let mut record = present.as_ref().map_or_else(|_| unknown(), Value::clone);
    fields.iter().for_each(|field| field.apply(&mut record, form));
    let refusal = match present {
        Err(error) => Refusal::Error(error.into()),
        Ok(present) if index(&present) != form.get("index") => Refusal::Conflict(present),
        Ok(_) => {
            let url = kind.record(if is_new { "" } else { id }).with("dc", dc);
            let answer = cx.api.change(Method::PUT, url, record.to_string()).await;
            match answer.and_then(|answer| answer.json::<Value>()) {
                Ok(saved) => {
                    let page = kind.page(cx, dc, text(&saved, kind.id_field()));
                    return Ok(Outcome::Done(page, format!("Saved {}.", title(&saved))));
                }
                Err(reason) => Refusal::Error(locate(&fields, reason)),
            }
        }
    };
    let status = match &refusal {
        Refusal::Error(error) => error.reason.status,
        Refusal::Conflict(_) => StatusCode::CONFLICT,
    };
    let page = editor(cx, dc, kind, &record, Some(&refusal)).await;
    Ok(Outcome::Page(page.with_status(status)))
}

/// Returns the version of a record, as in forms.
fn index(record: &Value) -> String {
    match &record["ModifyIndex"] {
        Value::Null => "0".to_owned(),
        Value::String(entered) => entered.clone(),
        index => index.to_string(),
    }
}

async fn delete(
    cx: &Context<'_>,
    dc: &str,
    kind: RecordKind,
    id: &str,
) -> Result<Outcome, PageError> {
    let record = read(cx, dc, kind, id).await?;
    match cx.api.change(Method::DELETE, kind.record(id).with("dc", dc), "").await {
        Ok(_) => {
            let text = format!("Deleted the {} {}.", kind.singular(), title(&record));
            Ok(Outcome::Done(kind.page(cx, dc, ""), text))
        }
        Err(error) => {
            let refusal = Refusal::Error(error.into());
            Ok(Outcome::Page(editor(cx, dc, kind, &record, Some(&refusal)).await))
        }
    }
}
