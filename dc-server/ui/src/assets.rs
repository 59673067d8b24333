//! The style sheet, the script and the icon, which are part of the program.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum::{
    body::Body,
    http::{Response, StatusCode, header},
    response::IntoResponse,
};
use drills::report::page::THEME;

use crate::{Config, links::Url};

/// Browsers may store files forever, because their URLs change with their content.
const CACHE_POLICY: &str = "public, max-age=31536000, immutable";

/// A file below `assets/`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asset {
    name: &'static str,
    content_type: &'static str,
    parts: &'static [&'static str],
}

/// The colours and fonts are those of drill reports.
pub(crate) const STYLE: Asset = Asset {
    name: "style.css",
    content_type: "text/css; charset=utf-8",
    parts: &[
        THEME,
        include_str!("assets/style.css"),
        include_str!("assets/traffic.css"),
        include_str!("assets/forms.css"),
    ],
};

pub(crate) const SCRIPT: Asset = Asset {
    name: "script.js",
    content_type: "text/javascript; charset=utf-8",
    parts: &[
        include_str!("assets/script.js"),
        include_str!("assets/lists.js"),
        include_str!("assets/forms.js"),
    ],
};

pub(crate) const ICON: Asset = Asset {
    name: "icon.svg",
    content_type: "image/svg+xml",
    parts: &[include_str!("assets/icon.svg")],
};

pub(crate) fn url(config: &Config, asset: Asset) -> Url {
    let mut hasher = DefaultHasher::new();
    asset.parts.hash(&mut hasher);
    let version = format!("{:x}", hasher.finish());
    Url::new(&config.root).name("assets").name(asset.name).with("v", &version)
}

pub(crate) fn respond(name: &str) -> Response<Body> {
    let found = [STYLE, SCRIPT, ICON].into_iter().find(|asset| asset.name == name);
    let Some(asset) = found else {
        return (StatusCode::NOT_FOUND, "no such file").into_response();
    };
    let headers = [
        (header::CONTENT_TYPE, asset.content_type),
        (header::CACHE_CONTROL, CACHE_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, asset.parts.concat()).into_response()
}
