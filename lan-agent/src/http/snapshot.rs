//! `/v1/snapshot`: saves and restores the state of a datacenter.
//!
//! Both directions stream: the agent keeps one part in memory. If saving fails in the middle, the
//! connection is closed without the end of the body, so that no client takes it for complete.
//!
//! The leader converts snapshots of Consul, and decompresses other gzip files. The agent transfers them there and back before it
//! restores the result.

use std::{sync::Arc, time::Duration};

use api::rpc::{
    Answer, Operation, RpcError, RpcRequest,
    snapshot::{
        ConversionReport, GZIP, GlobalChanges, PART_LEN_AIM, RestoreReport, RestoreRequest,
        SnapshotPart, SnapshotRequest,
    },
};
use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, header},
};
use bytes::{Bytes, BytesMut};
use certs::store::WallClock;
use futures::stream;
use http_body_util::BodyExt;
use primitives::series;
use serde_json::json;
use tokio::time::{Instant, timeout};
use topology::Datacenter;
use tracing::warn;
use uuid::Uuid;

use super::{
    context::RequestContext,
    error::RequestError,
    reply::{ApiReply, ApiResult, IndexHeader},
};
use crate::agent::Agent;

/// Time for one part: a server may have to wait for its disk, or replace a large state. Servers
/// remember the results of repeated requests for longer.
const PART_TIMEOUT: Duration = Duration::from_secs(40);

/// Time to convert a whole snapshot.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(300);

/// Lists how many records a snapshot for Consul lacks, because Consul does not know them.
const SKIPPED_RECORDS: HeaderName = HeaderName::from_static("x-causeway-skipped-records");

/// Names these records, separated by tabs.
const SKIPPED_NAMES: HeaderName = HeaderName::from_static("x-causeway-skipped-names");

/// Reverse proxies often accept only 4 KiB of headers.
const SKIPPED_NAMES_LEN_MAX: usize = 3000;

/// Longest pause of a client that sends a snapshot.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the rest of a rejected snapshot is received: many clients only read the response after
/// they have sent everything.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends several operations with the parameters of one request.
#[derive(Clone)]
struct SnapshotTransfer {
    agent: Arc<Agent>,
    request: RpcRequest,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RestoreMode {
    Restore,
    /// Only reports what a restore would do.
    Preview,
}

/// What the next step of saving does.
enum SaveStep {
    Send(SnapshotPart),
    /// Requests a part with this number. The last one tells which server has it.
    Fetch(SnapshotPart),
    Finished,
}

/// The body of a request, in parts of equal length.
struct BodyParts {
    body: Body,
    received: BytesMut,
}

/// `GET /v1/snapshot`. With `?format=consul`, Consul can restore it.
pub(super) async fn save(cx: RequestContext) -> ApiResult {
    let transfer = SnapshotTransfer::new(&cx)?;
    let answer = match cx.query.get("format") {
        None | Some("causeway") => transfer.call(SnapshotRequest::Begin).await?,
        Some("consul") => transfer.convert(SnapshotRequest::BeginForConsul).await?,
        Some(other) => {
            let text = format!("Invalid format {other:?}: use causeway or consul");
            return Err(RequestError::bad_request(text));
        }
    };
    let first = SnapshotPart::decode(&answer.body)?;
    let skipped =
        first.conversion.as_ref().and_then(|it| skipped_records(it).zip(skipped_names(it)));
    let parts = stream::try_unfold((SaveStep::Send(first), 0), move |(step, number)| {
        let transfer = transfer.clone();
        async move { transfer.save_step(step, number).await }
    });
    let head = Answer { body: Bytes::new(), ..answer };
    let content_type = HeaderValue::from_static("application/octet-stream");
    let reply = ApiReply::answer(head, IndexHeader::Yes)
        .with_stream(Body::from_stream(parts))
        .with_header(header::CONTENT_TYPE, content_type);
    Ok(match skipped {
        Some((counts, names)) => {
            reply.with_header(SKIPPED_RECORDS, counts).with_header(SKIPPED_NAMES, names)
        }
        None => reply,
    })
}

/// Returns the number of skipped records of each type; `None` if there are none.
fn skipped_records(report: &ConversionReport) -> Option<HeaderValue> {
    let counts = report.skipped.iter().map(|(kind, count)| format!("{kind}={count}"));
    let counts: Vec<String> = counts.collect();
    HeaderValue::try_from(counts.join(", ")).ok().filter(|_| !counts.is_empty())
}

fn skipped_names(report: &ConversionReport) -> Option<HeaderValue> {
    let notes = report.notes.iter().map(|note| note.escape_default().to_string());
    let mut text = Vec::from_iter(notes).join("\t");
    if text.len() > SKIPPED_NAMES_LEN_MAX {
        text.truncate(SKIPPED_NAMES_LEN_MAX);
        text.push_str("...\tthe log of the server lists all");
    }
    HeaderValue::try_from(text).ok()
}

/// `PUT /v1/snapshot`. The answer is a [`RestoreReport`], or empty if there is nothing to report.
pub(super) async fn restore(cx: RequestContext) -> ApiResult {
    let mut report = receive(cx, RestoreMode::Restore).await?;
    report.global_changes.take_if(|changes| changes.is_empty());
    let is_empty = report == RestoreReport::default();
    Ok(if is_empty { ApiReply::empty() } else { ApiReply::value(&json!(report)) })
}

/// `PUT /v1/snapshot/dry-run`. This is no parameter of `/v1/snapshot`, because an older agent
/// would ignore that, and restore the snapshot.
pub(super) async fn preview(cx: RequestContext) -> ApiResult {
    Ok(ApiReply::value(&json!(receive(cx, RestoreMode::Preview).await?)))
}

async fn receive(mut cx: RequestContext, mode: RestoreMode) -> Result<RestoreReport, RequestError> {
    let transfer = SnapshotTransfer::new(&cx)?;
    let wanted = restore_request(&cx);
    let mut body = BodyParts { body: cx.take_body(), received: BytesMut::new() };
    let restored = async { transfer.restore(&mut body, mode, wanted?).await }.await;
    if restored.is_err() {
        body.discard().await;
    }
    restored
}

/// Returns the request for a snapshot that has no parts yet.
fn restore_request(cx: &RequestContext) -> Result<RestoreRequest, RequestError> {
    let global = cx.query.is_true("global-records");
    let keeps_global = !global && cx.query.get("global-records").is_some();
    let from = cx.query.get("from-datacenter").map(Datacenter::new).transpose();
    let from = from
        .map_err(|error| RequestError::bad_request(format!("Invalid from-datacenter: {error}")))?;
    Ok(RestoreRequest { id: cx.agent.new_request_id().0, parts: 0, global, keeps_global, from })
}

impl SnapshotTransfer {
    fn new(cx: &RequestContext) -> Result<Self, RequestError> {
        let request = cx.request(Operation::Snapshot(SnapshotRequest::Begin))?;
        Ok(Self { agent: cx.agent.clone(), request })
    }

    async fn call(&self, operation: SnapshotRequest) -> Result<Answer, RpcError> {
        self.call_within(PART_TIMEOUT, operation).await
    }

    /// Sends an operation for which a server reads or writes a whole snapshot.
    async fn convert(&self, operation: SnapshotRequest) -> Result<Answer, RpcError> {
        self.call_within(CONVERSION_TIMEOUT, operation).await
    }

    async fn call_within(
        &self,
        timeout: Duration,
        operation: SnapshotRequest,
    ) -> Result<Answer, RpcError> {
        let request = RpcRequest {
            request_id: self.agent.new_request_id(),
            deadline: Instant::now() + timeout,
            operation: Operation::Snapshot(operation),
            ..self.request.clone()
        };
        self.agent.call(request).await
    }

    /// Returns the next data of a body, and what follows. `number` is that of the last part.
    async fn save_step(
        &self,
        step: SaveStep,
        number: u32,
    ) -> Result<Option<(Bytes, (SaveStep, u32))>, RpcError> {
        let (part, number) = match step {
            SaveStep::Send(part) => (part, number),
            SaveStep::Fetch(previous) => {
                let part = number + 1;
                let fetched = self.fetch(&previous, part).await.inspect_err(|error| {
                    warn!(part, %error, "saving a snapshot failed; closing the connection");
                });
                (fetched?, part)
            }
            SaveStep::Finished => {
                let now = WallClock::System.now().unix_timestamp();
                SnapshotMetrics::resolve().served_at.set(now as f64);
                return Ok(None);
            }
        };
        let data = part.data.0.clone();
        let next = if part.more { SaveStep::Fetch(part) } else { SaveStep::Finished };
        Ok(Some((data, (next, number))))
    }

    /// Returns the part with this number of the same snapshot as `previous`.
    async fn fetch(&self, previous: &SnapshotPart, part: u32) -> Result<SnapshotPart, RpcError> {
        let SnapshotPart { server, id, .. } = *previous;
        let answer = self.call(SnapshotRequest::Next { server, id, part }).await?;
        SnapshotPart::decode(&answer.body)
    }

    /// Uploads a snapshot and restores it. If it is invalid, the data stays as it is.
    async fn restore(
        &self,
        body: &mut BodyParts,
        mode: RestoreMode,
        wanted: RestoreRequest,
    ) -> Result<RestoreReport, RequestError> {
        let id = wanted.id;
        let is_dry_run = mode == RestoreMode::Preview;
        let mut upload = Upload { transfer: self, id, is_dry_run, ends_on_drop: true };
        let restore = async {
            let (parts, conversion) = upload.send(body).await?;
            let wanted = RestoreRequest { parts, ..wanted };
            // An empty body is rejected there, if the token permits a restore at all.
            let request = match mode {
                RestoreMode::Restore => SnapshotRequest::Restore(wanted),
                RestoreMode::Preview => SnapshotRequest::Preview(wanted),
            };
            let answer = self.call(request).await?;
            let global_changes = serde_json::from_slice::<GlobalChanges>(&answer.body).ok();
            Ok(RestoreReport { conversion, global_changes })
        };
        let restored = restore.await;

        upload.ends_on_drop = false;
        if restored.is_err() || is_dry_run {
            upload.transfer.cancel(id).await;
        }
        restored
    }

    /// Deletes the uploaded parts, so that another snapshot can be restored.
    async fn cancel(&self, id: Uuid) {
        // If this fails, the servers delete them after a while.
        let _deleted_later = self.call(SnapshotRequest::Cancel { id }).await;
    }
}

/// A snapshot that is being uploaded.
struct Upload<'a> {
    transfer: &'a SnapshotTransfer,
    id: Uuid,
    is_dry_run: bool,
    /// Whether the client has disconnected if this is dropped.
    ends_on_drop: bool,
}

impl Upload<'_> {
    /// Returns the number of parts, and what was converted if this is a snapshot of Consul.
    async fn send(
        &self,
        body: &mut BodyParts,
    ) -> Result<(u32, Option<ConversionReport>), RequestError> {
        let mut parts = 0;
        let mut report = None;
        match body.next().await? {
            Some(first) if first.starts_with(GZIP) => {
                let mut converted = self.convert(first, body).await?;
                report = converted.conversion.take();
                while converted.more {
                    self.upload(parts, converted.data.0.clone()).await?;
                    parts += 1;
                    converted = self.transfer.fetch(&converted, parts).await?;
                }
                self.upload(parts, converted.data.0).await?;
                parts += 1;
            }
            mut next => {
                while let Some(data) = next {
                    self.upload(parts, data).await?;
                    parts += 1;
                    next = body.next().await?;
                }
            }
        }
        Ok((parts, report))
    }

    async fn upload(&self, part: u32, data: Bytes) -> Result<(), RpcError> {
        let Self { id, is_dry_run, .. } = *self;
        let upload = SnapshotRequest::Upload { id, part, data: data.into(), is_dry_run };
        self.transfer.call(upload).await.map(drop)
    }

    /// Transfers a snapshot of Consul, and returns the first part of the converted one.
    async fn convert(
        &self,
        first: Bytes,
        body: &mut BodyParts,
    ) -> Result<SnapshotPart, RequestError> {
        let Self { id, is_dry_run, .. } = *self;
        let mut part = 0;
        let mut next = Some(first);
        while let Some(data) = next {
            let import = SnapshotRequest::Import { id, part, data: data.into(), is_dry_run };
            self.transfer.call(import).await?;
            part += 1;
            next = body.next().await?;
        }
        let answer = self.transfer.convert(SnapshotRequest::Convert { id, parts: part }).await?;
        Ok(SnapshotPart::decode(&answer.body)?)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if self.ends_on_drop {
            let transfer = self.transfer.clone();
            let id = self.id;
            tokio::spawn(async move { transfer.cancel(id).await });
        }
    }
}

series! {
    /// For dashboards and alerts about missing backups.
    struct SnapshotMetrics {
        /// Unix time at which this agent last served a complete snapshot.
        served_at: Gauge = "causeway.snapshot.served_timestamp_seconds",
    }
}

impl BodyParts {
    /// Receives the next part; `None` after the last one.
    async fn next(&mut self) -> Result<Option<Bytes>, RequestError> {
        while self.received.len() < PART_LEN_AIM {
            let frame = match timeout(BODY_TIMEOUT, self.body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(error))) => {
                    return Err(RequestError {
                        close: true,
                        ..RequestError::unreadable_body(error)
                    });
                }
                Ok(None) if self.received.is_empty() => return Ok(None),
                Ok(None) => return Ok(Some(self.received.split().freeze())),
                Err(_) => return Err(RequestError::body_timeout()),
            };
            if let Ok(data) = frame.into_data() {
                self.received.extend_from_slice(&data);
            }
        }
        Ok(Some(self.received.split_to(PART_LEN_AIM).freeze()))
    }

    /// Receives the rest without keeping it.
    async fn discard(&mut self) {
        let rest = async { while let Some(Ok(_)) = self.body.frame().await {} };
        // The response closes the connection if there is still more.
        let _ended = timeout(DISCARD_TIMEOUT, rest).await;
    }
}
