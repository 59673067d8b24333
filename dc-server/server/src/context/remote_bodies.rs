//! The last long answers of other datacenters. If one is unchanged, it does not cross the WAN again.
//!
//! The other datacenter still checks and answers each request. It only compares the digest of the body
//! that it would send, so these bodies never answer by themselves.

use api::{
    acl::Secret,
    rpc::{Answer, RpcRequest, wire::BodyDigest},
};
use bytes::Bytes;
use host::byte_cache::{ByteCache, byte_cache};
use primitives::msgpack;
use topology::Datacenter;

/// Limit for all bodies together.
const BYTES_MAX: usize = 64 << 20;

/// The datacenter, the token and the encoded operation.
type RequestKey = (Datacenter, Secret, Vec<u8>);

pub struct RemoteBodies(ByteCache<RequestKey, RemoteBody>);

#[derive(Clone)]
pub(super) struct RemoteBody {
    pub(super) digest: BodyDigest,
    body: Bytes,
}

impl RemoteBodies {
    pub(super) fn find(&self, dc: &Datacenter, request: &RpcRequest) -> Option<RemoteBody> {
        self.0.get(&key(dc, request)?)
    }

    /// Puts in the `known` body if the answer has left it out, or remembers the new one.
    pub(super) fn complete(
        &self,
        dc: &Datacenter,
        request: &RpcRequest,
        known: Option<RemoteBody>,
        mut answer: Answer,
    ) -> Answer {
        let Some(digest) = answer.meta.body_digest.take() else { return answer };
        if let Some(known) = known.filter(|known| known.digest == *digest) {
            answer.body = known.body;
        } else if let Some(key) = key(dc, request) {
            self.0.insert(key, RemoteBody { digest: *digest, body: answer.body.clone() });
        }
        answer
    }
}

impl Default for RemoteBodies {
    fn default() -> Self {
        Self(byte_cache(BYTES_MAX, |remote| remote.body.len()))
    }
}

fn key(dc: &Datacenter, request: &RpcRequest) -> Option<RequestKey> {
    // A blocking query expects another body, and would hold this one for minutes.
    if request.blocking.is_some() || !request.operation.is_read_only() {
        return None;
    }
    Some((dc.clone(), request.token.clone(), msgpack::encode(&request.operation).ok()?))
}
