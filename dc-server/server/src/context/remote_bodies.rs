//! The last long answers of other datacenters. If one is unchanged, it does not cross the WAN again.
//!
//! The other datacenter still checks and answers each request. It only compares the digest of the body
//! that it would send, so these bodies never answer by themselves.

use std::sync::Arc;

use api::{
    acl::Secret,
    rpc::{Answer, Operation, RpcRequest, wire::BodyDigest},
};
use bytes::Bytes;
use topology::Datacenter;

use crate::query::recent_bodies::RecentBodies;

#[derive(Default)]
pub struct RemoteBodies(RecentBodies<RemoteBody>);

pub(super) struct RemoteBody {
    dc: Datacenter,
    operation: Operation,
    token: Secret,
    pub(super) digest: BodyDigest,
    body: Bytes,
}

impl RemoteBodies {
    pub(super) fn find(&self, dc: &Datacenter, request: &RpcRequest) -> Option<Arc<RemoteBody>> {
        // A blocking query expects another body, and would hold this one for minutes.
        let is_useful = request.blocking.is_none() && request.operation.is_read_only();
        is_useful.then(|| self.0.find(|it| it.is_for(dc, request))).flatten()
    }

    /// Puts in the `known` body if the answer has left it out, or remembers the new one.
    pub(super) fn complete(
        &self,
        dc: &Datacenter,
        request: &RpcRequest,
        known: Option<&RemoteBody>,
        mut answer: Answer,
    ) -> Answer {
        let Some(digest) = answer.meta.body_digest.take().map(|it| *it) else { return answer };
        if let Some(known) = known.filter(|known| known.digest == digest) {
            answer.body = known.body.clone();
        } else if request.blocking.is_none() {
            let operation = request.operation.clone();
            let token = request.token.clone();
            let new =
                RemoteBody { dc: dc.clone(), operation, token, digest, body: answer.body.clone() };
            self.0.add(Arc::new(new), answer.body.len(), |it| it.is_for(dc, request));
        }
        answer
    }
}

impl RemoteBody {
    fn is_for(&self, dc: &Datacenter, request: &RpcRequest) -> bool {
        self.operation == request.operation && self.dc == *dc && self.token == request.token
    }
}
