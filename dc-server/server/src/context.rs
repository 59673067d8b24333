//! What all features need: the datacenter, the time, Raft, and ways to send a request.
//!
//! ```text
//! access       the one place that checks tokens
//! actions      the record of who acted
//! empty_state  what a rebuilt datacenter must not answer
//! forward      requests to the leader, to other servers and to other datacenters
//! primary      which datacenter is the primary, and writes that belong there
//! rebuild      whether this cluster replaces an earlier one
//! retry        why a request is repeated, and what is known about earlier attempts
//! stretched    the datacenters whose servers have sites
//! ```
//!
//! Features depend on a [`Context`], never on the dispatcher. Their tasks send requests that need a route
//! through an [`RpcClient`](lan_agent::servers::rpc_client::RpcClient), as any agent does.

pub mod access;
pub mod actions;
pub(crate) mod empty_state;
pub(crate) mod forward;
pub mod primary;
pub mod rebuild;
pub mod remote_bodies;
pub(crate) mod retry;
pub mod stretched;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    ordered_watch::OrderedReceiver,
    rpc::{Answer, AnswerMeta, AnswerOutcome, Consistency, Operation, RpcError, RpcRequest},
};
use bytes::Bytes;
use lan_agent::{pool::LanPool, servers::server_status::ServerStatus};
use raft::{Raft, ReadConsistency};
use serde::{Serialize, de::DeserializeOwned};
use state::{ApplyResult, LogCommand, WriteOp, command::CommandGroup};
use tokio::time::Instant;
use topology::Datacenter;
use transport::LinkEndpoint;
use uuid::Uuid;
use wan_federation::Federation;

use self::{
    access::engine::AclEngine, forward::GATHER_TIMEOUT, primary::PrimaryHandle, retry::RetryReason,
};
use crate::query::{self, QueryEngine, blocking::WaitLimits};

pub struct Context {
    /// The datacenter of this server.
    pub home: Datacenter,
    /// The datacenter that writes configuration entries and global ACL records for all.
    pub primary: PrimaryHandle,
    pub raft: Raft,
    /// Connections to servers of the same datacenter.
    pub link: LinkEndpoint,
    pub pool: LanPool,
    /// `None` if the WAN is disabled.
    pub federation: Option<Federation>,
    pub server_status: OrderedReceiver<ServerStatus>,
    pub acl: Arc<AclEngine>,
    pub queries: Arc<QueryEngine>,
    pub remote_bodies: remote_bodies::RemoteBodies,
    pub history: rebuild::ClusterHistory,
    pub actions: actions::ActionLog,
    pub timeouts: RequestTimeouts,
    /// The next seed for random choices: the jitter of blocking queries, and IDs.
    pub seeds: AtomicU64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestTimeouts {
    /// Wait for a leader (`performance.rpc_hold_timeout`).
    pub leader: Duration,
    /// Wait times of blocking queries.
    pub waits: WaitLimits,
}

impl Context {
    /// Returns the current Unix time in milliseconds; 0 if the clock is before 1970.
    pub fn unix_time_ms(&self) -> u64 {
        let now = self.link.clock().now().unix_timestamp_nanos() / 1_000_000;
        u64::try_from(now).unwrap_or_default()
    }

    pub(crate) fn next_seed(&self) -> u64 {
        self.seeds.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a request that this server sends on its own. Each has another ID: a write with the ID of an
    /// earlier one would only get its result.
    pub(crate) fn internal_request(&self, operation: Operation) -> RpcRequest {
        let seed = self.next_seed();
        let id = Uuid::from_u64_pair(seed, self.unix_time_ms());
        RpcRequest::new(operation, id, Instant::now() + 2 * GATHER_TIMEOUT)
    }

    /// Confirms that the state of this server is current, if the request requires that.
    pub(crate) async fn confirm_unless_stale(
        &self,
        request: &RpcRequest,
    ) -> Result<(), RetryReason> {
        let consistency = match request.consistency {
            Consistency::Stale => return Ok(()),
            Consistency::Default => ReadConsistency::Lease,
            Consistency::Consistent => ReadConsistency::Index,
        };
        Ok(self.raft.confirm_leadership(consistency).await?)
    }

    /// Writes a command through Raft, and returns its result. `epoch` is that of the primary
    /// datacenter, if this is the one and the write belongs there.
    pub(crate) async fn write(
        &self,
        request: &RpcRequest,
        op: &WriteOp,
        epoch: Option<u64>,
    ) -> Result<ApplyResult, RetryReason> {
        query::check_room(&self.raft.view().load(), op)?;
        self.check_intention_write(op)?;
        let command = LogCommand::new(Some(request.request_id), op);
        let is_dated = epoch.is_some() || command.group() == Some(CommandGroup::Acl);
        let written_ms = is_dated.then(|| self.unix_time_ms());
        let command = LogCommand { written_ms, epoch, author: request.author, ..command };
        match self.raft.write(command).await? {
            ApplyResult::PrimaryChanged => Err(RetryReason::LeaderChanged),
            applied => Ok(applied),
        }
    }

    /// Fails if the WAN is disabled.
    pub(crate) fn require_federation(&self) -> Result<&Federation, RpcError> {
        let disabled =
            || RpcError::Bad("the WAN is disabled on this server: set ports.serf_wan".to_owned());
        self.federation.as_ref().ok_or_else(disabled)
    }

    /// Returns the index that the client of a blocking query has seen, and the end of the wait.
    pub(crate) fn wait_deadline(&self, request: &RpcRequest) -> Option<(u64, Instant)> {
        let blocking = self.timeouts.waits.apply(request)?;
        Some((blocking.index, Instant::now() + blocking.wait))
    }

    pub(crate) fn federation_answer(
        &self,
        index: u64,
        what: &impl Serialize,
    ) -> Result<Answer, RpcError> {
        let body = serde_json::to_vec(what).map_err(|error| RpcError::Failed(error.to_string()))?;
        let meta = AnswerMeta {
            index,
            known_leader: Some(self.raft.leader().is_some()),
            last_contact: self.raft.last_contact(),
            consistency: Consistency::Stale,
            ..AnswerMeta::default()
        };
        Ok(Answer { outcome: AnswerOutcome::Found, meta, body: Bytes::from(body) })
    }
}

pub(crate) fn json(value: &impl Serialize) -> Answer {
    Answer::plain(serde_json::to_vec(value).expect("text, numbers and lists can always be encoded"))
}

/// Reads the JSON in the answer of another server.
pub(crate) fn decode<T: DeserializeOwned>(answer: &Answer) -> Result<T, RpcError> {
    let failed = |error| RpcError::Failed(format!("invalid response: {error}"));
    serde_json::from_slice(&answer.body).map_err(failed)
}
