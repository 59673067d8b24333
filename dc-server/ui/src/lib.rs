//! The web UI: pages for operators, made for the moment in which a datacenter fails.
//!
//! ```text
//! request ─▶ routes ─▶ page ──▶ api (GET /v1/...)    with the token of the browser session
//!                       │
//!                       └─────▶ document ─▶ HTML ◀── live: the same page again, after a change
//! ```
//!
//! The server renders all pages from answers of its own HTTP API, so pages never show more than the
//! API permits, and work without JavaScript. A small script ([`assets`]) replaces the content when it
//! changes ([`live`]). Forms send changes, which are accepted only from pages of the same origin
//! ([`request`]).

mod access;
mod api;
mod assets;
mod datacenters;
mod document;
mod error_rates;
mod failover;
mod federation;
mod finding;
mod forms;
mod health;
mod instance;
mod key_editor;
mod key_form;
mod keys;
mod links;
mod live;
mod map;
mod mesh;
mod nodes;
mod pager;
mod readiness;
mod reports;
mod request;
mod routes;
mod services;
mod sessions;
mod share_plot;
mod sign_in;
mod text_direction;
mod timeline;
mod traffic_map;
mod what_if;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use host::web_pages::{ApiHandle, FormRequest, PageFuture, WebPages};
use topology::Datacenter;

#[derive(Debug, Clone)]
pub struct Config {
    /// The path of the start page, such as `/ui/`.
    pub root: String,
    /// The datacenter of this agent.
    pub dc: Datacenter,
    /// Whether ACLs are enabled.
    pub acls: bool,
    /// URLs of dashboards, by kind of record. Only `service` is used.
    pub dashboards: BTreeMap<String, String>,
    /// Directory with reports of drills.
    pub reports: Option<PathBuf>,
}

/// The pages of one agent.
#[derive(Debug, Clone)]
pub struct WebUi(Arc<Config>);

impl WebUi {
    pub fn new(config: Config) -> Self {
        Self(Arc::new(config))
    }
}

impl WebPages for WebUi {
    fn root(&self) -> &str {
        &self.0.root
    }

    fn respond(&self, request: FormRequest, api: ApiHandle) -> PageFuture {
        Box::pin(routes::respond(self.0.clone(), request, api))
    }
}

#[cfg(test)]
mod tests;
