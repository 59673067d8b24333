//! Pages to create, change and delete an intention.

use axum::http::{Method, StatusCode};
use maud::{Markup, html};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{form_url, service_link, title};
use crate::{
    api::PageError,
    document::{Context, Outcome, Page, Section},
    forms::{Confirmation, FormError, TextField, field_error, notice},
    links::Url,
    request::Fields,
};

const INTENTIONS: &str = "/v1/connect/intentions";

/// The values of the field `effect`, with their labels.
const ACTIONS: [(&str, &str); 2] = [("allow", "Allow"), ("deny", "Deny")];

/// The content of the form.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionForm {
    /// Empty for intentions that were written as configuration entries.
    #[serde(rename = "ID")]
    id: String,
    source_name: String,
    destination_name: String,
    /// Empty if the intention has permissions for single requests.
    action: String,
    description: String,
    meta: Option<Map<String, Value>>,
}

impl IntentionForm {
    fn named(fields: &Fields) -> Self {
        let name = |field| fields.get(field).trim().to_owned();
        Self {
            source_name: name("source"),
            destination_name: name("destination"),
            ..Self::default()
        }
    }

    fn with_entered(self, form: &Fields) -> Self {
        let action = form.get("effect").into();
        let description = form.get("description").into();
        Self { action, description, ..self }
    }

    fn title(&self) -> String {
        title(&self.source_name, &self.destination_name)
    }

    /// Identifies what the form can change. The index would also change with other sources of the destination.
    fn version(&self) -> String {
        format!("{} {:?}", self.action, self.description)
    }

    fn exact_url(&self) -> Url {
        let url = Url::new(INTENTIONS).name("exact");
        url.with("source", &self.source_name).with("destination", &self.destination_name)
    }

    /// Returns the body of a request.
    fn validate(&self) -> Result<String, FormError> {
        for (field, name) in
            [("source", &self.source_name), ("destination", &self.destination_name)]
        {
            if name.is_empty() || (name.contains('*') && name != "*") {
                return Err(FormError::at(field, "Enter the name of a service, or only *."));
            }
        }
        if ACTIONS.iter().all(|(action, _)| *action != self.action) {
            return Err(FormError::at("effect", "Choose whether connections are allowed."));
        }
        let body = json!({
            "SourceName": self.source_name,
            "DestinationName": self.destination_name,
            "Action": self.action,
            "Description": self.description,
            "Meta": self.meta.as_ref().filter(|_| !self.id.is_empty()),
        });
        Ok(body.to_string())
    }
}

/// Shows the form for a new intention, with the names in the URL.
pub(crate) fn new_intention(cx: &Context<'_>, dc: &str) -> Page {
    creation_form(cx, dc, &IntentionForm::named(&cx.request.query), None)
}

pub(crate) async fn create(cx: &Context<'_>, dc: &str) -> Outcome {
    let entered = IntentionForm::named(&cx.request.form).with_entered(&cx.request.form);
    match send(cx, Method::POST, Url::new(INTENTIONS).with("dc", dc), &entered).await {
        Ok(()) => done(cx, dc, "Created", &entered),
        Err(error) => Outcome::Page(creation_form(cx, dc, &entered, Some(&error))),
    }
}

pub(crate) async fn page(cx: &Context<'_>, dc: &str) -> Result<Page, PageError> {
    let present = read(cx, dc).await?;
    Ok(change_form(cx, dc, &present, &present.version(), None))
}

/// Changes or deletes the intention that the URL names.
pub(crate) async fn change(cx: &Context<'_>, dc: &str) -> Outcome {
    let form = &cx.request.form;
    let present = match read(cx, dc).await {
        Ok(present) => present,
        Err(error) => {
            let entered = IntentionForm::named(&cx.request.query).with_entered(form);
            let error = error.into();
            return Outcome::Page(change_form(cx, dc, &entered, form.get("version"), Some(&error)));
        }
    };
    let (shown, verb, result) = if form.get("action") == "delete" {
        let deleted = cx.api.change(Method::DELETE, present.exact_url().with("dc", dc), "").await;
        (present.clone(), "Deleted", deleted.map(drop).map_err(FormError::from))
    } else {
        let entered = present.clone().with_entered(form);
        let saved = save(cx, dc, &present, &entered).await;
        (entered, "Saved", saved)
    };
    match result {
        Ok(()) => done(cx, dc, verb, &shown),
        Err(error) => Outcome::Page(change_form(cx, dc, &shown, &present.version(), Some(&error))),
    }
}

async fn read(cx: &Context<'_>, dc: &str) -> Result<IntentionForm, PageError> {
    let named = IntentionForm::named(&cx.request.query);
    let found = cx.api.read_latest(dc, named.exact_url()).await?;
    found.ok_or_else(|| PageError::not_found(format!("There is no intention {}", named.title())))
}

async fn save(
    cx: &Context<'_>,
    dc: &str,
    present: &IntentionForm,
    entered: &IntentionForm,
) -> Result<(), FormError> {
    if present.version() != cx.request.form.get("version") {
        let text = format!(
            "Somebody else has changed this intention in the meantime. Its action is now {:?}, and its \
             description {:?}. To replace it nevertheless, send the form again.",
            present.action, present.description
        );
        return Err(PageError::new(StatusCode::CONFLICT, text).into());
    }
    let url = match &*present.id {
        "" => present.exact_url(),
        id => Url::new(INTENTIONS).name(id),
    };
    send(cx, Method::PUT, url.with("dc", dc), entered).await
}

async fn send(
    cx: &Context<'_>,
    method: Method,
    url: Url,
    intention: &IntentionForm,
) -> Result<(), FormError> {
    cx.api.change(method, url, intention.validate()?).await?;
    Ok(())
}

fn done(cx: &Context<'_>, dc: &str, verb: &str, intention: &IntentionForm) -> Outcome {
    let text = format!("{verb} the intention {}.", intention.title());
    Outcome::Done(cx.page_of(dc, "intentions"), text)
}

fn creation_form(
    cx: &Context<'_>,
    dc: &str,
    intention: &IntentionForm,
    error: Option<&FormError>,
) -> Page {
    let name = TextField { is_required: true, error, ..TextField::default() };
    let content = html! {
        form.editor method="post" action=(form_url(cx, dc, "create", "", "")) {
            (TextField { name: "source", label: "Source", hint: "The service that connects, or * for all.", value: &intention.source_name, ..name })
            (TextField { name: "destination", label: "Destination", hint: "The service that accepts the connections, or * for all.", value: &intention.destination_name, ..name })
            (fields(intention, "Create", error))
        }
    };
    form_page(cx, dc, "Create an intention", &content, error)
}

fn change_form(
    cx: &Context<'_>,
    dc: &str,
    intention: &IntentionForm,
    version: &str,
    error: Option<&FormError>,
) -> Page {
    let content = html! {
        dl.meta {
            div { dt { "Source" } dd { (service_link(cx, dc, &intention.source_name)) } }
            div { dt { "Destination" } dd { (service_link(cx, dc, &intention.destination_name)) } }
            @if !intention.id.is_empty() { div { dt { "ID" } dd { code { (intention.id) } } } }
            @for (name, value) in intention.meta.iter().flatten() {
                div { dt { (name) } dd { (value.as_str().unwrap_or_default()) } }
            }
        }
        @if intention.action.is_empty() && error.is_none() {
            p.notice { "This intention has permissions for single HTTP requests. Envoy checks them; a built-in sidecar denies all its connections. Saving removes the permissions." }
        }
        form.editor method="post" {
            input type="hidden" name="version" value=(version);
            (fields(intention, "Save", error))
        }
        (Confirmation {
            id: "delete",
            change: "Delete this intention",
            effect: html! { "Another intention or the default policy then decides about these connections." },
            fields: &[],
        })
    };
    form_page(cx, dc, &format!("Intention {}", intention.title()), &content, error)
}

/// The part that both forms have.
fn fields(intention: &IntentionForm, button: &str, error: Option<&FormError>) -> Markup {
    html! {
        fieldset.field {
            legend { "Connections" }
            @for (action, label) in ACTIONS {
                label { input type="radio" name="effect" value=(action) checked[intention.action == action] required; " " (label) }
            }
        }
        p.note { "Proxies also close open connections that are no longer allowed." }
        (field_error("effect", error))
        (TextField { name: "description", label: "Description", value: &intention.description, error, ..TextField::default() })
        p.actions { button name="action" value="save" { (button) } }
    }
}

fn form_page(
    cx: &Context<'_>,
    dc: &str,
    heading: &str,
    form: &Markup,
    error: Option<&FormError>,
) -> Page {
    let content = html! {
        p.path { a href=(cx.page_of(dc, "intentions")) { "All intentions" } }
        h1 { (heading) }
        (notice(cx, error))
        (form)
    };
    let status = error.map_or(StatusCode::OK, |error| error.reason.status);
    Page::new(Section::Mesh, heading, content).of(dc).without_updates().with_status(status)
}
