//! Reads and changes data through the HTTP API, with the token of the browser session.
//!
//! Reads prefer an old answer to none: catalog reads are `stale`, so that pages also work without a
//! leader and for lost datacenters, and tell the age of the data. All reads of a page are recorded, so
//! that [`Api::wait_for_change`] knows what the page depends on.

use std::time::Duration;

use answers::{access::PermissionCheck, failure::Failure};
use api::{acl::DefaultPolicy, intention::DEFAULT_POLICY_HEADER};
use axum::{
    body::Body,
    http::{HeaderMap, Method, Request, Response, StatusCode},
};
use bytes::Bytes;
use futures::future::select_all;
use host::web_pages::ApiHandle;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{links::Url, live::INTERVAL_MIN};

/// How often a page is rendered again if the API cannot tell when its data changes.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

const INDEX_HEADER: &str = "x-consul-index";

/// Data above this age is reported on the page.
const AGE_REPORTED: Duration = Duration::from_secs(10);

/// Why a page, or a part of it, cannot be shown. The text is for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageError {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
}

impl PageError {
    pub(crate) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self { status, text: text.into() }
    }

    pub(crate) fn failure(&self) -> Failure {
        Failure::of(self.status.as_u16(), &self.text)
    }

    pub(crate) fn not_found(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, text)
    }

    /// Tells whether another token may help.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self.status, StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED)
    }
}

/// A read, and the index of its answer.
#[derive(Debug, Clone)]
struct RecordedRead {
    url: Url,
    /// `None` if the API cannot tell when the answer changes.
    index: Option<String>,
}

/// Old data on the page.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OldData {
    pub(crate) dc: String,
    pub(crate) age: Duration,
}

#[derive(Default)]
struct PageReads {
    reads: Vec<RecordedRead>,
    /// Whether the page contains data that gets old without a change, for example if the datacenter
    /// is lost.
    can_age: bool,
    old: Vec<OldData>,
    is_filtered: bool,
}

pub(crate) struct Api {
    /// The agent that serves the page.
    handle: ApiHandle,
    /// The token of the browser session.
    token: String,
    seen: Mutex<PageReads>,
}

pub(crate) struct ApiAnswer {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    headers: HeaderMap,
}

impl Api {
    pub(crate) fn new(handle: ApiHandle, token: String) -> Self {
        Self { handle, token, seen: Mutex::default() }
    }

    /// Returns the JSON answer to a read.
    pub(crate) async fn get<T: DeserializeOwned>(&self, url: Url) -> Result<T, PageError> {
        let path = url.as_str().to_owned();
        let found = self.find(url).await?;
        found.ok_or_else(|| PageError::not_found(format!("Not found: {path}")))
    }

    /// Reads what changes without an index. The page is rendered again every few seconds.
    pub(crate) async fn poll<T: DeserializeOwned>(&self, url: Url) -> Result<T, PageError> {
        let answer = self.send(Method::GET, &url, Body::empty()).await;
        self.seen.lock().reads.push(RecordedRead { url, index: None });
        answer.ok()?.json()
    }

    /// Reads measurements, which always change: the page does not wait for them.
    pub(crate) async fn measure<T: DeserializeOwned>(
        &self,
        dc: &str,
        url: Url,
    ) -> Result<T, PageError> {
        let url = url.with("dc", dc).with("stale", "");
        self.send(Method::GET, &url, Body::empty()).await.ok()?.json()
    }

    /// Like [`Api::get`], but `None` if there is no such record.
    pub(crate) async fn find<T: DeserializeOwned>(&self, url: Url) -> Result<Option<T>, PageError> {
        let answer = self.send(Method::GET, &url, Body::empty()).await;
        self.record(url, &answer);
        match answer.status {
            StatusCode::NOT_FOUND => Ok(None),
            _ => answer.ok()?.json().map(Some),
        }
    }

    /// Reads the present state, or the last known one if there is no leader. `None` if there is no such
    /// record.
    pub(crate) async fn read_latest<T: DeserializeOwned>(
        &self,
        dc: &str,
        url: Url,
    ) -> Result<Option<T>, PageError> {
        match self.find(url.clone().with("dc", dc)).await {
            Err(error) if error.status.is_server_error() => match self.read_stale(dc, url).await {
                Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
                Err(_) => Err(error),
                Ok(found) => Ok(Some(found)),
            },
            found => found,
        }
    }

    /// Reads from a datacenter, which may be lost.
    pub(crate) async fn read_stale<T: DeserializeOwned>(
        &self,
        dc: &str,
        url: Url,
    ) -> Result<T, PageError> {
        self.read(dc, url.with("dc", dc)).await?.json()
    }

    /// Like [`Api::read_stale`] for intentions. Also returns what applies to connections that match none.
    pub(crate) async fn read_intentions<T: DeserializeOwned>(
        &self,
        dc: &str,
        url: Url,
    ) -> Result<(T, DefaultPolicy), PageError> {
        let answer = self.read(dc, url.with("dc", dc)).await?;
        let policy = match answer.header(DEFAULT_POLICY_HEADER) {
            Some("allow") => DefaultPolicy::Allow,
            _ => DefaultPolicy::Deny,
        };
        Ok((answer.json()?, policy))
    }

    /// Reads the instances of a service that are registered in a datacenter, or in all (`*`), even if
    /// other datacenters answer lookups now: failover does not apply to lists of datacenters.
    pub(crate) async fn read_registered<T: DeserializeOwned>(
        &self,
        dc: &str,
        url: Url,
    ) -> Result<T, PageError> {
        let list = if dc == "*" { dc.to_owned() } else { format!("{dc},") };
        self.read(dc, url.with("dc", &list)).await?.json()
    }

    async fn read(&self, dc: &str, url: Url) -> Result<ApiAnswer, PageError> {
        let url = url.with("stale", "");
        let answer = self.send(Method::GET, &url, Body::empty()).await;
        self.record(url, &answer);
        let millis = answer.header("x-consul-lastcontact").and_then(|millis| millis.parse().ok());
        let age = Duration::from_millis(millis.unwrap_or(0));

        let mut seen = self.seen.lock();
        seen.can_age = true;
        if age > AGE_REPORTED {
            seen.old.push(OldData { dc: dc.to_owned(), age });
        }
        drop(seen);
        answer.ok()
    }

    /// Sends a change.
    pub(crate) async fn change(
        &self,
        method: Method,
        url: Url,
        body: impl Into<Body>,
    ) -> Result<ApiAnswer, PageError> {
        self.send(method, &url, body.into()).await.ok()
    }

    /// Returns the resources that the token may read. For resources with names, the rule for the empty prefix counts.
    pub(crate) async fn readable(
        &self,
        resources: &[&'static str],
    ) -> Result<Vec<&'static str>, PageError> {
        let wanted = resources.iter().map(|it| json!({ "Resource": it, "Access": "read" }));
        let wanted = Value::from_iter(wanted).to_string();
        let answer =
            self.change(Method::POST, Url::new("/v1/internal/acl/authorize"), wanted).await?;
        let checks: Vec<PermissionCheck> = answer.json()?;
        let allowed = checks.iter().zip(resources).filter(|(check, _)| check.allow);
        Ok(allowed.map(|(_, resource)| *resource).collect())
    }

    async fn send(&self, method: Method, url: &Url, body: Body) -> ApiAnswer {
        let mut request = Request::builder().method(method).uri(url.as_str());
        if !self.token.is_empty() {
            request = request.header("x-consul-token", &self.token);
        }
        let answer = match request.body(body) {
            Ok(request) => ApiAnswer::receive(self.handle.call(request).await).await,
            Err(error) => ApiAnswer::failed(StatusCode::BAD_REQUEST, error.to_string()),
        };

        let is_filtered = answer.header("x-consul-results-filtered-by-acls").is_some();
        let is_denied_by_default = answer.header("x-consul-default-acl-policy") == Some("deny");
        // Requests without a token do not learn whether records are missing.
        self.seen.lock().is_filtered |=
            is_filtered || (self.token.is_empty() && is_denied_by_default);
        answer
    }

    /// Answers without an index hardly ever change.
    fn record(&self, url: Url, answer: &ApiAnswer) {
        if let Some(index) = answer.header(INDEX_HEADER).map(str::to_owned) {
            self.seen.lock().reads.push(RecordedRead { url, index: Some(index) });
        }
    }

    /// Tells whether records are missing, because the token may not read them.
    pub(crate) fn is_filtered(&self) -> bool {
        self.seen.lock().is_filtered
    }

    /// Returns the datacenters whose data is old, with the age of the oldest.
    pub(crate) fn old_data(&self) -> Vec<OldData> {
        let mut old = self.seen.lock().old.clone();
        old.sort_by(|a, b| (&a.dc, b.age).cmp(&(&b.dc, a.age)));
        old.dedup_by(|next, first| next.dc == first.dc);
        old
    }

    /// Waits until an answer that the page has used may have changed, or until the deadline.
    pub(crate) async fn wait_for_change(&self, deadline: Instant) {
        let (reads, can_age) = {
            let seen = self.seen.lock();
            (seen.reads.clone(), seen.can_age)
        };
        let interval = if reads.iter().any(|read| read.index.is_none()) {
            Some(POLL_INTERVAL)
        } else {
            can_age.then_some(AGE_REPORTED)
        };
        let deadline = interval.map_or(deadline, |pause| deadline.min(Instant::now() + pause));
        let waits = reads.into_iter().filter_map(|RecordedRead { url, index }| {
            let index = index?;
            Some(Box::pin(self.wait_for_index(url, index)))
        });
        let waits: Vec<_> = waits.collect();
        let changed = async {
            if waits.is_empty() {
                std::future::pending().await
            } else {
                drop(select_all(waits).await)
            }
        };
        // A timeout is not an error: the page is rendered again in any case.
        let _changed = timeout_at(deadline, changed).await;
    }

    /// Returns when a read has another index, or fails.
    async fn wait_for_index(&self, url: Url, index: String) {
        loop {
            let blocking = url.clone().with("index", &index).with("wait", "60s");
            let answer = self.send(Method::GET, &blocking, Body::empty()).await;
            if answer.header(INDEX_HEADER) != Some(&index) {
                return;
            }
            // Answers usually take a minute, but nothing guarantees that.
            sleep(INTERVAL_MIN).await;
        }
    }
}

impl ApiAnswer {
    async fn receive(response: Response<Body>) -> Self {
        let (parts, body) = response.into_parts();
        match body.collect().await {
            Ok(body) => {
                Self { status: parts.status, body: body.to_bytes(), headers: parts.headers }
            }
            Err(error) => Self::failed(StatusCode::BAD_GATEWAY, error.to_string()),
        }
    }

    fn failed(status: StatusCode, text: String) -> Self {
        Self { status, body: text.into(), headers: HeaderMap::new() }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns an error unless the status is 2xx.
    fn ok(self) -> Result<Self, PageError> {
        if self.status.is_success() {
            Ok(self)
        } else {
            let text = String::from_utf8_lossy(&self.body).trim().to_owned();
            Err(PageError::new(self.status, text))
        }
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, PageError> {
        serde_json::from_slice(&self.body).map_err(|error| {
            PageError::new(
                StatusCode::BAD_GATEWAY,
                format!("Unexpected answer of the API: {error}"),
            )
        })
    }

    /// Tells whether a conditional change was made.
    pub(crate) fn is_true(&self) -> bool {
        self.body.trim_ascii() == b"true"
    }
}
