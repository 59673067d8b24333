//! Requests from agents to servers, and their answers.
//!
//! A request arrives over HTTP, DNS or a link and becomes an [`RpcRequest`]. The dispatch of a
//! server handles it and returns an [`Answer`]. The server that holds the state encodes the body
//! once, in the form that the application receives; all others only copy bytes.
//!
//! The encoding ([`wire`]) allows servers of different versions to communicate: unknown fields are
//! ignored, and unknown operations are rejected with a clear error.

pub mod acl;
pub mod autopilot;
pub mod callers;
pub mod coordinate;
pub mod drain;
pub mod event;
pub mod feed;
pub mod import;
pub mod keyring;
pub mod mesh;
pub mod operation;
pub mod path_check;
pub mod rebuild;
pub mod requirement;
pub mod session;
pub mod signals;
pub mod snapshot;
pub mod span;
pub mod txn;
pub mod union;
pub mod wire;

use std::{borrow::Cow, ops::Not, time::Duration};

use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;
use topology::Datacenter;
use uuid::Uuid;

pub use crate::error::RpcError;
use crate::failover_policy::CallingAgent;
pub use feed::FeedRequest;
pub use operation::{FailoverExplain, Operation, Place, RecordRead, RecordWrite};
pub use requirement::Requirement;
pub use txn::{CatalogOp, CatalogRecord, CatalogVerb, KvOp, KvVerb, TxnOp};
pub use union::{UnionLookup, UnionPart};

use crate::acl::Secret;

/// A future for traits that are used as trait objects.
pub type SendFuture<T> = futures::future::BoxFuture<'static, T>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    /// Answered by the leader while its lease is valid.
    #[default]
    Default,
    /// Answered by the leader after confirmation by a quorum (read index).
    Consistent,
    /// Answered by any server, regardless of its replication lag.
    Stale,
}

impl Consistency {
    /// Returns Consul's name of the consistency that an answer has.
    pub fn effective_name(self) -> &'static str {
        match self {
            Consistency::Default => "leader",
            Consistency::Consistent => "consistent",
            Consistency::Stale => "stale",
        }
    }
}

/// Parameters of a blocking query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocking {
    /// Answer once the index exceeds this value; never 0.
    pub index: u64,
    /// Answer with the current state after this time, excluding jitter. At most 10 minutes.
    pub wait: Duration,
}

impl Blocking {
    /// Returns the parameters for another attempt, which only waits for the rest of the time, because clients derive
    /// their timeouts from it.
    pub fn after(self, elapsed: Duration) -> Self {
        // Zero would select the default.
        let least = self.wait.min(Duration::from_millis(1));
        Self { wait: self.wait.saturating_sub(elapsed).max(least), ..self }
    }
}

/// Identifies a request, so that a repeated write is applied only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub Uuid);

/// Identifies a client request across all agents and datacenters that handle it.
///
/// Displayed as 32 hexadecimal digits, as in W3C's `traceparent`. Logs and headers use this form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(transparent)]
#[display("{}", _0.as_simple())]
pub struct TraceId(pub Uuid);

/// An operation with its target, consistency and deadline.
#[derive(Debug, Clone)]
pub struct RpcRequest {
    /// `None` for the local datacenter.
    pub dc: Option<Datacenter>,
    /// Ignored by writes.
    pub consistency: Consistency,
    /// Maximum age of a stale answer; `None` applies the limit of the answering server.
    pub max_stale: Option<Duration>,
    pub blocking: Option<Blocking>,
    /// Token of the client.
    pub token: Secret,
    pub trace_id: TraceId,
    /// Prevents a repeated write from being applied twice.
    pub request_id: RequestId,
    pub author: import::Author,
    /// Only set for lookups.
    pub agent: CallingAgent,
    /// Set by client agents for their servers, and by servers for another datacenter.
    pub known_cluster: Option<rebuild::KnownCluster>,
    /// Each hop transmits only the remaining time.
    pub deadline: Instant,
    pub operation: Operation,
}

impl RpcRequest {
    /// Returns a request to the local datacenter, without a token. `id` is its request ID and its trace ID.
    pub fn new(operation: Operation, id: Uuid, deadline: Instant) -> Self {
        Self {
            dc: None,
            consistency: Consistency::Default,
            max_stale: None,
            blocking: None,
            token: Secret::default(),
            trace_id: TraceId(id),
            request_id: RequestId(id),
            author: import::Author::default(),
            agent: CallingAgent::default(),
            known_cluster: None,
            deadline,
            operation,
        }
    }

    /// Returns the request for another attempt.
    pub fn retried_after(&self, elapsed: Duration) -> Cow<'_, Self> {
        let blocking = self.blocking.map(|blocking| blocking.after(elapsed));
        if blocking == self.blocking {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self { blocking, ..self.clone() })
    }

    /// Returns whether the request always needs the leader, so that an agent can send it there directly.
    /// `false` for stale reads, although a server whose state is older than `max_stale` forwards them.
    pub fn needs_leader(&self) -> bool {
        !self.is_stale_read() && self.operation.place() != Place::AnyServer
    }

    /// Returns whether any server may answer from its own state if that is recent enough.
    pub fn is_stale_read(&self) -> bool {
        self.consistency == Consistency::Stale && self.operation.is_read_only()
    }
}

/// Metadata of an answer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AnswerMeta {
    /// `X-Consul-Index`; 0 if the operation has none.
    #[serde(default)]
    pub index: u64,
    /// `X-Consul-KnownLeader`; `None` if the operation has no consistency headers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_leader: Option<bool>,
    /// `X-Consul-LastContact`: time since the answering server last heard from its leader.
    #[serde(rename = "last_contact_us", default, with = "wire::microseconds")]
    pub last_contact: Duration,
    /// `X-Consul-Effective-Consistency`.
    #[serde(default)]
    pub consistency: Consistency,
    /// `X-Causeway-Path`: the datacenters on the route, from the client's to the answering one.
    /// Empty for requests that stay local.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub path: Vec<Datacenter>,
    /// `X-Causeway-Source: mirror`: the answer comes from another datacenter's mirror.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub mirrored: bool,
    /// `X-Causeway-Served-Dc`: the datacenters of the returned instances. Empty unless a failover
    /// policy applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub served: Vec<Datacenter>,
    /// `X-Causeway-Unconfirmed`: failover has found no confirmed instance, and answers with the last known ones.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub unconfirmed: bool,
    /// The datacenter was rebuilt and not restored yet, so its catalog may lack instances.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub partial: bool,
    /// `X-Causeway-Datacenters`: one entry for each datacenter of a union lookup; otherwise empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<UnionPart>,
    /// `X-Consul-Results-Filtered-By-ACLs`: the token may not read all results. Never set for the
    /// anonymous token, as in Consul.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub filtered: bool,
    /// The fencing number of the lock that was acquired or read, see [`session::KvLock`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_fence: Option<u64>,
    /// Only between datacenters, see [`wire`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_digest: Option<Box<wire::BodyDigest>>,
}

impl AnswerMeta {
    /// Returns whether any of the instances belong to a datacenter other than `local`.
    pub fn is_served_by_other_datacenter(&self, local: &Datacenter) -> bool {
        self.served.iter().any(|dc| dc != local)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AnswerOutcome {
    Found,
    /// 404 with the given body. The headers from [`AnswerMeta`] are still valid.
    Absent,
    /// 409: the transaction was rolled back. The body contains the reasons.
    Conflict,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub outcome: AnswerOutcome,
    pub meta: AnswerMeta,
    /// JSON, or the raw bytes of a value if requested.
    pub body: Bytes,
}

impl Answer {
    /// Creates an answer without metadata, for example for a write.
    pub fn plain(body: impl Into<Bytes>) -> Self {
        Self { outcome: AnswerOutcome::Found, meta: AnswerMeta::default(), body: body.into() }
    }

    /// Returns whether a lookup has found nothing.
    pub fn is_empty(&self) -> bool {
        // Nothing, an empty list and an empty map, in JSON and in MessagePack.
        const EMPTY: [&[u8]; 7] = [b"", b"null", b"[]", b"{}", &[0xc0], &[0x90], &[0x80]];
        self.outcome == AnswerOutcome::Absent || EMPTY.contains(&self.body.trim_ascii())
    }

    /// Decodes the records that a lookup has found; `None` if there are none.
    pub fn records<T: DeserializeOwned>(&self) -> Result<Option<T>, RpcError> {
        if self.outcome != AnswerOutcome::Found || self.body.is_empty() {
            return Ok(None);
        }
        msgpack::decode(&self.body)
            .map_err(|error| RpcError::Failed(format!("cannot decode the answer: {error}")))
    }
}
