//! Encoding of requests and answers.
//!
//! ```text
//! request = [length of the head u32 BE][head: named map][operation: named map]
//! reply   = [length of the head u32 BE][head: named map][body as the application receives it]
//! ```
//!
//! The head of a request contains the number of its operation. The head of a reply contains either
//! the metadata of the answer or an error. Maps are MessagePack with field names: unknown fields
//! are ignored, missing ones have their default. Unknown operations are rejected. Unknown errors
//! keep their text. Servers report invalid bytes as [`RpcError::Bad`], clients as
//! [`RpcError::Failed`]. Decoding never panics.
//!
//! A request to another datacenter may carry the digest of the answer that its sender has cached. The reply
//! omits a long body with the same digest, and may deflate any other long body.

mod error_head;
mod reply;

use std::{borrow::Cow, time::Duration};

use bytes::{BufMut, Bytes};
use primitives::{duration::millis, msgpack};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;

use super::{
    Blocking, Consistency, Operation, RequestId, RpcError, RpcRequest, TraceId,
    acl::{ACL_BODY_LEN_MAX, AclWrite},
    feed::PREFIXES_MAX,
    import::Author,
    operation::{CONFIG_ENTRY_LEN_MAX, TXN_OPS_MAX, WRITE_LEN_MAX},
    rebuild::KnownCluster,
    span::{self, SpanContext},
    union::DATACENTERS_MAX,
};
use crate::{acl::Secret, failover_policy::CallingAgent, rpc::RecordWrite};

pub(super) use reply::microseconds;
pub use reply::{BodyDigest, DEFLATED_LEN_MAX, decode_reply, encode_deflated_reply, encode_reply};

/// Maximum length of a head. Only tokens and error texts have a variable length.
const HEAD_LEN_MAX: usize = 64 * 1024;

/// Size of the length field before a head.
const PREFIX_LEN: usize = 4;

/// Size of an operation without its keys, values and texts, to allocate the buffer once.
const OPERATION_LEN_USUAL: usize = 64;

/// Upper limit for deadlines received from peers. The longest blocking query takes 10 minutes plus
/// 1/16.
pub const DEADLINE_MAX: Duration = Duration::from_secs(900);

#[derive(Serialize, Deserialize)]
struct RequestHead<'a> {
    kind: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dc: Option<Datacenter>,
    #[serde(default)]
    consistency: Consistency,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_stale_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wait_ms: Option<u64>,
    #[serde(borrow, default, skip_serializing_if = "str::is_empty")]
    token: Cow<'a, str>,
    trace: TraceId,
    request: RequestId,
    #[serde(default, skip_serializing_if = "Author::is_user")]
    author: Author,
    #[serde(default, skip_serializing_if = "crate::go_json::is_default")]
    agent: CallingAgent,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<KnownCluster>,
    deadline_ms: u64,
    /// Only while the sender exports traces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    span: Option<SpanContext>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    known_body: Option<BodyDigest>,
    /// The longest body that the sender inflates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inflates: Option<usize>,
}

/// Operations without parameters are encoded as an empty map.
#[derive(Serialize)]
struct NoParameters {}

/// How the reply to a request of another datacenter may be shortened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownBody {
    /// The body that the sender has.
    pub digest: BodyDigest,
    /// The longest body that may be deflated.
    pub deflated_len_max: usize,
}

/// Encodes a request. The deadline is transmitted as the time remaining at `now`.
pub fn encode_request(request: &RpcRequest, now: Instant) -> Bytes {
    encode_remote_request(request, now, None)
}

/// The same with the body that the sender has, or the default digest if it has none.
pub fn encode_remote_request(
    request: &RpcRequest,
    now: Instant,
    known_body: Option<BodyDigest>,
) -> Bytes {
    let left = request.deadline.saturating_duration_since(now);
    let head = RequestHead {
        kind: request.operation.number(),
        dc: request.dc.clone(),
        consistency: request.consistency,
        max_stale_ms: request.max_stale.map(millis),
        index: request.blocking.map(|blocking| blocking.index),
        wait_ms: request.blocking.map(|blocking| millis(blocking.wait)),
        token: Cow::Borrowed(request.token.expose()),
        trace: request.trace_id,
        request: request.request_id,
        author: request.author,
        agent: request.agent,
        cluster: request.known_cluster,
        deadline_ms: millis(left),
        span: SpanContext::current(),
        known_body,
        inflates: known_body.map(|_| DEFLATED_LEN_MAX),
    };
    let mut out = encode_head(&head, OPERATION_LEN_USUAL + request.operation.content_len());
    if request.operation.has_parameters() {
        write(&mut out, &request.operation);
    } else {
        write(&mut out, &NoParameters {});
    }
    out.into()
}

/// Decodes a request that has just arrived with a deadline. The one in the bytes is too late if the request was
/// repeated or relayed, because it is only encoded once.
pub fn decode_request_until(bytes: &[u8], deadline: Instant) -> Result<RpcRequest, RpcError> {
    let request = decode_request(bytes, Instant::now())?;
    let blocking =
        request.retried_after(request.deadline.saturating_duration_since(deadline)).blocking;
    Ok(RpcRequest { blocking, deadline: request.deadline.min(deadline), ..request })
}

/// Decodes a request received at `now`.
///
/// Returns [`RpcError::Bad`] for invalid bytes and unknown operations.
pub fn decode_request(bytes: &[u8], now: Instant) -> Result<RpcRequest, RpcError> {
    let (head, body) = split_head(bytes).ok_or_else(|| malformed("request", "it is truncated"))?;
    let head: RequestHead<'_> = read(head, "request")?;
    let operation = Operation::decode(head.kind, body)?.ok_or_else(|| {
        RpcError::Bad(format!("this server does not support operation {}: upgrade it", head.kind))
    })?;
    let operation = check_limits(operation)?;
    let left = Duration::from_millis(head.deadline_ms).min(DEADLINE_MAX);
    let blocking = match head.index {
        None | Some(0) => None,
        Some(index) => {
            Some(Blocking { index, wait: Duration::from_millis(head.wait_ms.unwrap_or_default()) })
        }
    };
    Ok(RpcRequest {
        dc: head.dc,
        consistency: head.consistency,
        max_stale: head.max_stale_ms.map(Duration::from_millis),
        blocking,
        token: Secret::new(head.token),
        trace_id: head.trace,
        request_id: head.request,
        author: head.author,
        agent: head.agent,
        known_cluster: head.cluster,
        deadline: now + left,
        operation,
    })
}

/// Returns the span that an encoded request comes from, if this agent exports traces.
pub fn sender_span(bytes: &[u8]) -> Option<SpanContext> {
    let (head, _) = split_head(bytes).filter(|_| span::are_exported())?;
    read::<RequestHead<'_>>(head, "request").ok()?.span
}

/// Returns what [`encode_remote_request`] has added.
pub fn known_body(bytes: &[u8]) -> Option<KnownBody> {
    let head: RequestHead<'_> = read(split_head(bytes)?.0, "request").ok()?;
    Some(KnownBody { digest: head.known_body?, deflated_len_max: head.inflates? })
}

/// Applies the limits that are not configurable to operations received over a link.
fn check_limits(operation: Operation) -> Result<Operation, RpcError> {
    /// The longest URL. A value of the maximum size still needs room for its key.
    const KEY_ROOM: usize = 64 * 1024;
    let len_max = match operation {
        Operation::Write(RecordWrite::KvPut { .. }) | Operation::Write(RecordWrite::KvLock(_)) => {
            WRITE_LEN_MAX + KEY_ROOM
        }
        _ => WRITE_LEN_MAX,
    };
    let exceeded = match &operation {
        Operation::Txn { ops } if ops.len() > TXN_OPS_MAX => {
            let count = ops.len();
            format!("Transaction contains too many operations ({count} > {TXN_OPS_MAX})")
        }
        Operation::Feed(feed) if feed.prefixes.len() > PREFIXES_MAX => {
            format!("Too many key prefixes: {}, max: {PREFIXES_MAX}", feed.prefixes.len())
        }
        Operation::Union(union) if union.datacenters.len() > DATACENTERS_MAX => {
            format!("Too many datacenters: {}, max: {DATACENTERS_MAX}", union.datacenters.len())
        }
        Operation::Write(RecordWrite::ConfigSet { entry, .. })
            if entry.len() > CONFIG_ENTRY_LEN_MAX =>
        {
            format!(
                "A config entry of {} bytes is too large, max size: {CONFIG_ENTRY_LEN_MAX} bytes",
                entry.len()
            )
        }
        Operation::AclWrite(AclWrite { body, .. })
        | Operation::AclBootstrap { body }
        | Operation::AclLogin { body }
            if body.len() > ACL_BODY_LEN_MAX =>
        {
            let len = body.len();
            format!("A body of {len} bytes is too large, max size: {ACL_BODY_LEN_MAX} bytes")
        }
        operation if operation.content_len() > len_max => {
            let len = operation.content_len();
            format!("A write of {len} bytes is too large, max size: {len_max} bytes")
        }
        _ => return Ok(operation),
    };
    Err(RpcError::TooLarge(exceeded))
}

fn encode_head(head: &impl Serialize, body_len: usize) -> Vec<u8> {
    const HEAD_LEN_USUAL: usize = 192;
    let mut out = Vec::with_capacity(PREFIX_LEN + HEAD_LEN_USUAL + body_len);
    out.put_u32(0);
    write(&mut out, head);
    let len = u32::try_from(out.len() - PREFIX_LEN).unwrap_or(u32::MAX);
    out[..PREFIX_LEN].copy_from_slice(&len.to_be_bytes());
    out
}

fn split_head(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (prefix, rest) = bytes.split_first_chunk::<PREFIX_LEN>()?;
    let len = usize::try_from(u32::from_be_bytes(*prefix)).ok()?;
    if len > HEAD_LEN_MAX { None } else { rest.split_at_checked(len) }
}

pub(super) fn write(out: &mut Vec<u8>, value: &impl Serialize) {
    msgpack::append(out, value).expect("encoding to memory cannot fail");
}

pub(super) fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8], what: &str) -> Result<T, RpcError> {
    msgpack::decode(bytes).map_err(|error| malformed(what, &error.to_string()))
}

fn malformed(what: &str, why: &str) -> RpcError {
    RpcError::Bad(format!("cannot decode the {what}: {why}"))
}

#[cfg(test)]
mod tests;
