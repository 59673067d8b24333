//! Encodes replies to other agents. The total size of large replies is limited: a change that
//! thousands of agents wait for must not create thousands of copies in memory.

use std::sync::Arc;

use api::rpc::{
    Answer, RpcError,
    wire::{encode_deflated_reply, encode_reply, known_body},
};
use bytes::Bytes;
use lan_agent::limits::large_bodies::LARGE_LEN;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::deflated_bodies::{self, DeflatedBodies};

/// Limit for large replies that are being sent, in units of [`LARGE_LEN`]: 256 MiB.
const CAPACITY: u32 = 4096;

/// Encodes replies within a memory limit. Clones share the limit.
#[derive(Clone)]
pub struct LinkReplies {
    room: Arc<Semaphore>,
    deflated: DeflatedBodies,
}

/// A reply that holds its part of the memory limit until it has been sent.
struct LargeReply {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl LinkReplies {
    /// Encodes a reply, after waiting until the limit permits it. The link cancels this at the
    /// deadline of the request.
    pub async fn encode(&self, answered: Result<Answer, RpcError>) -> Bytes {
        match answered {
            Ok(answer) => self.within_limit(answer.body.len(), || encode_reply(&Ok(answer))).await,
            Err(_) => encode_reply(&answered),
        }
    }

    /// Encodes the reply to `request`, an encoded request from another datacenter. A long body may
    /// be deflated, or left out if the sender already has it.
    pub async fn encode_remote(&self, request: &[u8], answered: Result<Answer, RpcError>) -> Bytes {
        let mut answer = match answered {
            Ok(answer) if deflated_bodies::BODY_LENS.contains(&answer.body.len()) => answer,
            other => return self.encode(other).await,
        };

        if let Some(known) = known_body(request)
            && let Some(body) = self.deflated.get(&answer.body).await
        {
            answer.meta.body_digest = Some(Box::new(body.digest));
            if body.digest == known.digest {
                answer.body = Bytes::new();
            } else if let Some(deflated) = &body.deflated
                && answer.body.len() <= known.deflated_len_max
            {
                answer.body = deflated.clone();
                return self.within_limit(deflated.len(), || encode_deflated_reply(&answer)).await;
            }
        }

        self.encode(Ok(answer)).await
    }

    async fn within_limit(&self, len: usize, encode: impl FnOnce() -> Bytes) -> Bytes {
        if len < LARGE_LEN {
            return encode();
        }
        let units = u32::try_from(len / LARGE_LEN).unwrap_or(CAPACITY).min(CAPACITY);
        match self.room.clone().acquire_many_owned(units).await {
            Ok(room) => Bytes::from_owner(LargeReply { bytes: encode(), _room: room }),
            Err(error) => encode_reply(&Err(RpcError::Failed(error.to_string()))),
        }
    }
}

impl Default for LinkReplies {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(CAPACITY as usize)), deflated: Default::default() }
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
