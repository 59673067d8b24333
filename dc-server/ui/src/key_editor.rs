//! A single key: view, edit, create and delete, without overwriting the changes of others.

use answers::kv::KvEntry;
use axum::http::{Method, StatusCode};
use base64::{Engine, prelude::BASE64_STANDARD};
use maud::{Markup, html};

use crate::{
    api::{ApiAnswer, PageError},
    document::{Context, Outcome, Page, Section},
    forms::{Confirmation, FormError, TextField, notice},
    key_form::{ValueForm, ValueFormat},
    keys::{self, breadcrumbs, key_url},
    links::Url,
    request::Fields,
    sessions,
};

fn decoded(entry: &KvEntry) -> Vec<u8> {
    BASE64_STANDARD.decode(entry.base64()).unwrap_or_default()
}

/// The form of an existing key.
struct KeyForm {
    value: ValueForm,
    /// The version that the operator has seen. Others are not changed.
    index: String,
    /// They belong to the client that has created the key.
    flags: String,
}

impl KeyForm {
    fn of(entry: &KvEntry) -> Self {
        let value = ValueForm::of(&decoded(entry));
        Self { value, index: entry.modify_index.to_string(), flags: entry.flags.to_string() }
    }

    fn from_fields(fields: &Fields) -> Self {
        let text = |name| fields.get(name).to_owned();
        Self { value: ValueForm::from_fields(fields), index: text("index"), flags: text("flags") }
    }
}

async fn read(cx: &Context<'_>, dc: &str, key: &str) -> Result<Option<KvEntry>, PageError> {
    let found: Option<Vec<KvEntry>> = cx.api.read_latest(dc, Url::new("/v1/kv/").key(key)).await?;
    Ok(found.and_then(|entries| entries.into_iter().next()))
}

/// Why a change was not made.
enum Refusal {
    Error(FormError),
    /// Somebody else has changed the key since the form was loaded.
    Conflict,
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str, key: &str) -> Result<Page, PageError> {
    match read(cx, dc, key).await? {
        Some(entry) => Ok(editor(cx, dc, key, Some(&entry), &KeyForm::of(&entry), None).await),
        None => Ok(missing(cx, dc, key)),
    }
}

fn missing(cx: &Context<'_>, dc: &str, key: &str) -> Page {
    let content = html! {
        (breadcrumbs(cx, dc, key))
        h1 { (key) }
        p { "There is no such key in " (dc) "." }
        p.actions {
            a.button href=(keys::create_url(cx, dc, "").with("name", key)) { "Create it" }
            a.button.secondary href=(keys::branch_url(cx, dc, keys::parent(key))) { "Show other keys" }
        }
    };
    Page::new(Section::Keys, key, content).of(dc).with_status(StatusCode::NOT_FOUND)
}

/// `entry` is the present state; `None` if the key does not exist or cannot be read.
async fn editor(
    cx: &Context<'_>,
    dc: &str,
    key: &str,
    entry: Option<&KvEntry>,
    form: &KeyForm,
    refusal: Option<&Refusal>,
) -> Page {
    let error = match refusal {
        Some(Refusal::Error(error)) => Some(error),
        _ => None,
    };
    let content = html! {
        (breadcrumbs(cx, dc, key))
        h1 { (key) }
        @if let Some(entry) = entry { (properties(cx, dc, entry).await) }
        (notice(cx, error))
        @if let Some(Refusal::Conflict) = refusal { (conflict(entry)) }
        form.editor method="post" {
            input type="hidden" name="index" value=(form.index);
            input type="hidden" name="flags" value=(form.flags);
            (value_fields(&form.value, error))
            p.actions { button name="action" value="save" { "Save" } }
        }
        @if let Some(entry) = entry {
            (Confirmation {
                id: "delete",
                change: "Delete this key",
                effect: html! {
                    "This deletes " b { (key) } " with its value (" (decoded(entry).len()) " bytes). It cannot be undone."
                    @if entry.session.is_some() { " The session that has locked it loses its lock." }
                },
                fields: &[("index", form.index.as_str())],
            })
        }
    };
    Page::new(Section::Keys, key, content).of(dc)
}

/// Shows the present value next to what the operator has entered.
fn conflict(entry: Option<&KvEntry>) -> Markup {
    html! {
        div.notice.problem role="alert" {
            p { b { "Nothing was changed: somebody else has changed this key in the meantime." } }
            @if let Some(entry) = entry {
                p { "Its value is now:" }
                pre { (ValueForm::of(&decoded(entry)).text) }
            } @else { p { "It was deleted." } }
            p { "To replace it nevertheless, send the form below again." }
        }
    }
}

async fn properties(cx: &Context<'_>, dc: &str, entry: &KvEntry) -> Markup {
    let session = match &entry.session {
        Some(id) => sessions::read(cx, dc, id).await.ok().flatten(),
        None => None,
    };
    html! {
        dl.meta {
            div {
                dt { "Locked by" }
                dd {
                    @match (&entry.session, &session) {
                        (None, _) => "nobody",
                        (Some(id), None) => { "session " (id) },
                        (Some(id), Some(session)) => a href=(sessions::url(cx, dc, id)) { "session " (session.title()) },
                    }
                }
            }
            @if entry.lock_index > 0 { div { dt { "Times locked" } dd { (entry.lock_index) } } }
            div { dt { "Flags" } dd { (entry.flags) } }
            div { dt { "Last change" } dd { "index " (entry.modify_index) } }
        }
    }
}

fn value_fields(form: &ValueForm, error: Option<&FormError>) -> Markup {
    let lines = form.text.lines().take(24).count().max(4) as u8;
    html! {
        @if form.crlf { input type="hidden" name="crlf" value="1"; }
        (TextField { name: "value", label: "Value", value: &form.text, lines, error, ..TextField::default() })
        fieldset {
            legend { "This value is" }
            @for (format, name, label) in ValueFormat::ALL {
                label {
                    input type="radio" name="format" value=(name) checked[format == form.format];
                    " " (label)
                }
            }
        }
    }
}

/// Saves or deletes a key. Changes nothing if the key has changed since the form was loaded.
pub(crate) async fn change(cx: &Context<'_>, dc: &str, key: &str) -> Result<Outcome, PageError> {
    let mut form = KeyForm::from_fields(&cx.request.form);
    let is_deletion = cx.request.form.get("action") == "delete";
    let changed =
        if is_deletion { delete(cx, dc, key, &form).await } else { save(cx, dc, key, &form).await };
    let refusal = match changed {
        Ok(()) if is_deletion => {
            let parent = keys::branch_url(cx, dc, keys::parent(key));
            return Ok(Outcome::Done(parent, format!("Deleted {key}.")));
        }
        Ok(()) => return Ok(Outcome::Done(key_url(cx, dc, key), format!("Saved {key}."))),
        Err(refusal) => refusal,
    };
    let entry = read(cx, dc, key).await.unwrap_or_default();
    let present = entry.as_ref().map(KeyForm::of);
    let status = match &refusal {
        Refusal::Error(error) => error.reason.status,
        Refusal::Conflict => {
            let (index, flags) = present.as_ref().map_or(("0", "0"), |it| (&*it.index, &*it.flags));
            (form.index, form.flags) = (index.to_owned(), flags.to_owned());
            StatusCode::CONFLICT
        }
    };
    // The form for deleting has no value.
    let form = if is_deletion { present.unwrap_or(form) } else { form };
    let page = editor(cx, dc, key, entry.as_ref(), &form, Some(&refusal)).await;
    Ok(Outcome::Page(page.with_status(status)))
}

async fn delete(cx: &Context<'_>, dc: &str, key: &str, form: &KeyForm) -> Result<(), Refusal> {
    let url = Url::new("/v1/kv/").key(key).with("dc", dc).with("cas", &form.index);
    is_changed(cx.api.change(Method::DELETE, url, "").await)
}

async fn save(cx: &Context<'_>, dc: &str, key: &str, form: &KeyForm) -> Result<(), Refusal> {
    let value =
        form.value.value().map_err(|reason| Refusal::Error(FormError::at("value", reason)))?;
    let url = Url::new("/v1/kv/").key(key).with("dc", dc);
    let url = url.with("cas", &form.index).with("flags", &form.flags);
    is_changed(cx.api.change(Method::PUT, url, value).await)
}

fn is_changed(answer: Result<ApiAnswer, PageError>) -> Result<(), Refusal> {
    match answer {
        Ok(answer) if answer.is_true() => Ok(()),
        Ok(_) => Err(Refusal::Conflict),
        Err(reason) if reason.status == StatusCode::PAYLOAD_TOO_LARGE => {
            Err(Refusal::Error(FormError { field: "value", reason }))
        }
        Err(reason) => Err(Refusal::Error(reason.into())),
    }
}

pub(crate) fn new_key(cx: &Context<'_>, dc: &str, prefix: &str) -> Page {
    let name = Some(cx.request.query.get("name")).filter(|name| !name.is_empty());
    create_page(cx, dc, name.unwrap_or(prefix), &ValueForm::of(b""), None)
}

fn create_page(
    cx: &Context<'_>,
    dc: &str,
    name: &str,
    form: &ValueForm,
    error: Option<&FormError>,
) -> Page {
    let content = html! {
        (breadcrumbs(cx, dc, name))
        h1 { "Create a key" }
        (notice(cx, error))
        form.editor method="post" {
            (TextField {
                name: "name", label: "Name", value: name, is_required: true, error,
                hint: "Slashes create levels of the tree, such as config/web/port.",
                ..TextField::default()
            })
            (value_fields(form, error))
            p.actions { button { "Create" } }
        }
    };
    Page::new(Section::Keys, "Create a key", content).of(dc)
}

/// Creates a key. An existing one is not changed.
pub(crate) async fn create(cx: &Context<'_>, dc: &str) -> Outcome {
    let name = cx.request.form.get("name");
    let form = KeyForm {
        value: ValueForm::from_fields(&cx.request.form),
        index: "0".to_owned(),
        flags: "0".to_owned(),
    };
    let created = match name {
        "" => Err(Refusal::Error(FormError::at("name", "A key needs a name."))),
        name => save(cx, dc, name, &form).await,
    };
    let error = match created {
        Ok(()) => return Outcome::Done(key_url(cx, dc, name), format!("Created {name}.")),
        Err(Refusal::Error(error)) => error,
        Err(Refusal::Conflict) => FormError::at("name", "A key with this name exists."),
    };
    let page = create_page(cx, dc, name, &form.value, Some(&error));
    Outcome::Page(page.with_status(error.reason.status))
}
