//! Encodes replies to other agents. The total size of large replies is limited: a change that
//! thousands of agents wait for must not create thousands of copies in memory.

use std::sync::Arc;

use api::rpc::{Answer, RpcError, wire::encode_reply};
use bytes::Bytes;
use lan_agent::limits::large_bodies::LARGE_LEN;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limit for large replies that are being sent, in units of [`LARGE_LEN`]: 256 MiB.
const CAPACITY: u32 = 4096;

/// Clones share the same limit.
#[derive(Clone)]
pub struct LinkReplies(Arc<Semaphore>);

/// Occupies its part of the limit until it was sent.
struct LargeReply {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl LinkReplies {
    /// Encodes a reply, after waiting until the limit permits it. The link cancels this at the
    /// deadline of the request.
    pub async fn encode(&self, answered: Result<Answer, RpcError>) -> Bytes {
        let len = answered.as_ref().map_or(0, |answer| answer.body.len());
        if len < LARGE_LEN {
            return encode_reply(&answered);
        }
        let units = u32::try_from(len / LARGE_LEN).unwrap_or(CAPACITY).min(CAPACITY);
        match self.0.clone().acquire_many_owned(units).await {
            Ok(room) => {
                Bytes::from_owner(LargeReply { bytes: encode_reply(&answered), _room: room })
            }
            Err(error) => encode_reply(&Err(RpcError::Failed(error.to_string()))),
        }
    }
}

impl Default for LinkReplies {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CAPACITY as usize)))
    }
}

impl AsRef<[u8]> for LargeReply {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn large_replies_wait_for_those_being_sent() {
        let replies = LinkReplies::default();
        let answer = |len: usize| Ok(Answer::plain(vec![b' '; len]));
        let half = LARGE_LEN * CAPACITY as usize / 2;
        let first = replies.encode(answer(half)).await;
        let _second = replies.encode(answer(half)).await;
        let mut third = Box::pin(replies.encode(answer(LARGE_LEN)));
        assert!((&mut third).now_or_never().is_none());
        assert!(replies.encode(answer(LARGE_LEN - 1)).now_or_never().is_some());
        drop(first);
        assert!(third.await.len() > LARGE_LEN);
    }
}
