//! The interface between a process that serves the HTTP API and the web pages beside it.
//!
//! Pages get all their data from the API, as the client that requests them. So the permissions and
//! limits of the API also apply to pages.

use std::{pin::Pin, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{Extensions, Response, StatusCode},
};
use bytes::Bytes;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

pub type PageFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// The version of the page that a browser shows, in a request for the next one.
pub const VERSION_HEADER: &str = "x-causeway-page-version";

/// Why the form of a request was not received. The text is for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormRefusal {
    pub status: StatusCode,
    pub text: String,
}

/// A request for a page with its form, which is empty unless the request changes something.
pub type FormRequest = Request<Result<Bytes, FormRefusal>>;

pub trait WebPages: Send + Sync + 'static {
    /// The path of the start page, such as `/ui/`. All pages are below it.
    fn root(&self) -> &str;

    fn respond(&self, request: FormRequest, api: ApiHandle) -> PageFuture;
}

/// The client that has requested a page.
pub trait Visitor: Send + Sync {
    /// Adds to a request to the API where the visitor connects from.
    fn identify(&self, request: &mut Extensions);

    /// Returns how long the visitor has to wait before it may sign in, after too many wrong tokens.
    fn sign_in_delay(&self) -> Option<Duration>;

    /// Records that the visitor has tried to sign in with a token that does not exist.
    fn reject_sign_in(&self);
}

/// Sends requests to the API on behalf of a visitor.
#[derive(Clone)]
pub struct ApiHandle {
    router: Router,
    /// `None` only in tests.
    visitor: Option<Arc<dyn Visitor>>,
}

impl ApiHandle {
    pub fn new(router: Router, visitor: Option<Arc<dyn Visitor>>) -> Self {
        Self { router, visitor }
    }

    /// See [`Visitor::sign_in_delay`].
    pub fn sign_in_delay(&self) -> Option<Duration> {
        self.visitor.as_ref()?.sign_in_delay()
    }

    /// See [`Visitor::reject_sign_in`].
    pub fn reject_sign_in(&self) {
        if let Some(visitor) = &self.visitor {
            visitor.reject_sign_in();
        }
    }

    pub async fn call(&self, mut request: Request<Body>) -> Response<Body> {
        if let Some(visitor) = &self.visitor {
            visitor.identify(request.extensions_mut());
        }
        let answered = TowerToHyperService::new(self.router.clone()).call(request).await;
        answered.unwrap_or_else(|never| match never {})
    }
}
