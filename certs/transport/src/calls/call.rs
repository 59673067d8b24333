//! Calling side of a call: sends the request and reads the reply, on a channel (a long-lived stream
//! that many short calls share) or on a new QUIC stream.
//!
//! A cancelled call with a stream of its own resets that stream, so that the peer does not execute
//! a truncated request and stops working on it. A call outlasts its deadline while its transfer
//! advances, that is, while a long request or reply keeps arriving ([`crate::progress`]).

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use quinn::{SendStream, WriteError};
use tokio::time::Instant;

use super::{channel_opener, link::LinkConnection};
use crate::{
    connections::local_node::LocalNode,
    error::CallError,
    frames::{
        body::{CANCELLED, ReplyError, read_reply},
        header::RequestHeader,
    },
    progress,
    service::{LinkReply, LinkRequest, REPLY_LEN_MAX, REQUEST_LEN_MAX, ServiceRejection},
};

/// A peer can notice the deadline this much earlier than the caller, because the remaining time is
/// sent in whole milliseconds and timers have the same resolution. If the peer gives up this close
/// to the deadline, the call fails with `Deadline`, not with `ConnectionLost`.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(5);

/// Resets the stream on drop, unless the request was written completely.
struct RequestStream {
    stream: SendStream,
    complete: bool,
}

impl Drop for RequestStream {
    fn drop(&mut self) {
        if !self.complete {
            // Fails only if the stream has already ended.
            let _ = self.stream.reset(CANCELLED);
        }
    }
}

/// Sends a request and waits for its reply until the deadline, or longer while a transfer advances.
pub(crate) async fn call(
    node: &Arc<LocalNode>,
    connection: &Arc<LinkConnection>,
    request: LinkRequest,
) -> Result<LinkReply, CallError> {
    let len = request.body.len();
    if len > REQUEST_LEN_MAX {
        return Err(CallError::TooLarge { len, len_max: REQUEST_LEN_MAX });
    }

    let _busy = connection.begin_call();
    let mut sent = false;
    let deadline = request.deadline;
    let exchanged =
        progress::timeout_at(deadline, pin!(exchange(node, connection, request, &mut sent))).await;
    exchanged.unwrap_or(Err(CallError::Deadline { sent }))
}

/// Sends a request on a channel if possible. Otherwise it uses a stream of its own, and may start to
/// open channels for later calls. Sets `sent` as soon as the peer may have received the request, so
/// that the caller still knows this after a timeout has dropped the future.
async fn exchange(
    node: &Arc<LocalNode>,
    connection: &Arc<LinkConnection>,
    request: LinkRequest,
    sent: &mut bool,
) -> Result<LinkReply, CallError> {
    let deadline = request.deadline;
    let time_left = deadline.saturating_duration_since(Instant::now());
    let header = RequestHeader { kind: request.kind, time_left };

    let channel = connection.channels.select(request.body.len());
    let mut reply = None;
    match channel {
        Some(channel) => {
            *sent = true;
            reply = channel.call(&header, &request.body).await;
        }
        None => channel_opener::start(node, connection),
    }

    let reply = match reply {
        Some(reply) => reply,
        // Few calls need a stream. Without the box, this large future would be a part of the future
        // of every call.
        None => Box::pin(exchange_on_stream(connection, &header, request.body, sent)).await?,
    };

    reply.map(|body| LinkReply { body }).map_err(|error| match error {
        ReplyError::Lost => {
            CallError::ConnectionLost { reason: connection.close_reason(), sent: true }
        }
        ReplyError::Reset if Instant::now() + DEADLINE_TOLERANCE >= deadline => {
            CallError::Deadline { sent: true }
        }
        ReplyError::Reset => CallError::ConnectionLost {
            reason: "the peer cancelled the request".into(),
            sent: true,
        },
        ReplyError::TooLong => CallError::ReplyTooLarge { len_max: REPLY_LEN_MAX },
        ReplyError::Rejected(ServiceRejection { code, message }) => {
            CallError::Rejected { peer: connection.addr, code, message }
        }
    })
}

/// Sends a request on a new stream. The outer error means that sending failed. The inner error means
/// that the request was sent, but no successful reply arrived.
async fn exchange_on_stream(
    connection: &LinkConnection,
    header: &RequestHeader,
    body: Bytes,
    sent: &mut bool,
) -> Result<Result<Bytes, ReplyError>, CallError> {
    let lost = |sent| CallError::ConnectionLost { reason: connection.close_reason(), sent };
    let (send, mut receive) = connection.quic.open_bi().await.map_err(|_| lost(false))?;
    let _call = connection.stream_calls.add(send.id().into());
    let mut outgoing = RequestStream { stream: send, complete: false };

    *sent = true;
    match outgoing.stream.write_all_chunks(&mut [header.encode(), body]).await {
        // A peer that stops the stream has rejected the request without reading all of it. Its
        // reply says why.
        Ok(()) | Err(WriteError::Stopped(_)) => {}
        Err(_) => return Err(lost(true)),
    }

    // Fails if the peer has stopped the stream; its reply contains the reason.
    let _ = outgoing.stream.finish();
    outgoing.complete = true;

    Ok(read_reply(&mut receive, REPLY_LEN_MAX).await)
}
