//! Coalesces equal reads of many keys on client agents into one request to the servers.
//!
//! Such answers may have hundreds of megabytes, and each request would receive its own copy. Server
//! agents need no coalescing, because they share the encoded body.

use std::sync::Arc;

use api::{
    acl::Secret,
    rpc::{Answer, Consistency, Operation, RecordRead, RpcError, RpcRequest},
};
use futures::future::Either;
use tokio::time::Instant;

use crate::{agent::Agent, servers::coalescer::Coalescer};

pub(super) type TreeReads = Coalescer<TreeRead>;

/// The parameters of a read that can be shared.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TreeRead {
    prefix: String,
    /// `None` for keys with values.
    separator: Option<String>,
    token: Secret,
    consistent: bool,
}

impl TreeRead {
    /// Returns `None` for reads that are not shared: small, blocking and stale ones, and those of
    /// other datacenters.
    pub(super) fn from_request(request: &RpcRequest) -> Option<Self> {
        if request.blocking.is_some()
            || request.dc.is_some()
            || request.consistency == Consistency::Stale
        {
            return None;
        }
        let (prefix, separator) = match &request.operation {
            Operation::Read(RecordRead::KvList { prefix }) => (prefix.clone(), None),
            Operation::Read(RecordRead::KvKeys { prefix, separator }) => {
                (prefix.clone(), Some(separator.clone()))
            }
            _ => return None,
        };
        let consistent = request.consistency == Consistency::Consistent;
        Some(Self { prefix, separator, token: request.token.clone(), consistent })
    }
}

/// Sends a request, or waits for the answer to an equal one.
pub(super) fn call(
    agent: &Arc<Agent>,
    reads: &TreeReads,
    request: RpcRequest,
) -> impl Future<Output = Result<Answer, RpcError>> {
    match TreeRead::from_request(&request) {
        None => Either::Left(agent.call(request)),
        // Boxed: the futures of all requests would have room for this one.
        Some(read) => Either::Right(Box::pin(call_coalesced(agent, reads, read, request))),
    }
}

async fn call_coalesced(
    agent: &Arc<Agent>,
    reads: &TreeReads,
    read: TreeRead,
    request: RpcRequest,
) -> Result<Answer, RpcError> {
    let deadline = request.deadline;
    let sender = agent.clone();
    let shared = request.clone();
    let send = move || async move {
        // Other requests share the call and may have later deadlines.
        let deadline = Instant::now() + sender.config.request_timeout;
        sender.call(RpcRequest { deadline, ..shared }).await
    };
    match reads.join(&read, send) {
        Some(answering) => answering.answer(deadline).await,
        None => agent.call(request).await,
    }
}
