//! Which sections a visitor can open, so that the navigation offers no others.
//!
//! This only selects links. The API checks every read and every change.

use axum::http::StatusCode;
use serde_json::Value;

use super::{Context, OPERATOR, Section};
use crate::links::Url;

/// The sections that each resource opens.
const SECTIONS: [(&str, &[Section]); 6] = [
    ("acl", &[Section::Access]),
    (OPERATOR, &[Section::Federation, Section::Timeline, Section::Drills]),
    ("service", &[Section::Services, Section::WhatIf]),
    ("intention", &[Section::Mesh]),
    ("node", &[Section::Nodes]),
    ("key", &[Section::Keys]),
];

/// Returns all sections if the permissions are unknown, for example without servers.
pub(super) async fn open_sections(cx: &Context<'_>) -> Vec<Section> {
    let resources = SECTIONS.map(|(resource, _)| resource);
    let mut readable = resources.to_vec();
    if cx.config.acls {
        match cx.api.readable(&resources).await {
            Ok(allowed) => readable = allowed,
            Err(error) if error.is_denied() => return Vec::new(),
            Err(_) => {}
        }
    }
    let mut open = Vec::new();
    for (resource, sections) in SECTIONS {
        if readable.contains(&resource) || may_read_some(cx, resource).await {
            open.extend(sections);
        }
    }
    open
}

/// Tells whether a list is worth offering although the token may not read all of it. Visitors who have signed
/// in may be about to create its first record, so only anonymous visitors need an entry.
async fn may_read_some(cx: &Context<'_>, resource: &str) -> bool {
    let url = match resource {
        "service" => Url::new("/v1/catalog/services"),
        "intention" => Url::new("/v1/connect/intentions"),
        "node" => Url::new("/v1/catalog/nodes"),
        "key" => Url::new("/v1/kv/").with("keys", "").with("separator", "/"),
        _ => return false,
    };
    if !cx.request.token().is_empty() {
        return true;
    }
    match cx.api.measure(cx.config.dc.as_str(), url).await {
        Ok(Value::Array(entries)) => !entries.is_empty(),
        Ok(Value::Object(entries)) => !entries.is_empty(),
        Ok(_) => false,
        Err(error) => !error.is_denied() && error.status != StatusCode::NOT_FOUND,
    }
}
