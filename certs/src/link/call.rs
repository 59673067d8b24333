//! Calling side of a call: sends the request and reads the reply, on a channel (a long-lived stream
//! that many short calls share) or on a new QUIC stream.
//!
//! A cancelled call with a stream of its own resets that stream, so that the peer does not execute
//! a truncated request and stops working on it. A call outlasts its deadline while its transfer
//! advances, that is, while a long request or reply keeps arriving ([`crate::progress`]).

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{ReadError, RecvStream, SendStream, VarInt, WriteError};
use tokio::time::Instant;

use crate::{
    error::CallError,
    link::{
        LinkReply, LinkRequest, REPLY_LEN_MAX, REQUEST_LEN_MAX, ServiceRejection,
        channel::CallChannels,
        connection::LinkConnection,
        endpoint::EndpointState,
        frame::{HEADER_LEN, RequestHeader, STATUS_LEN},
    },
    progress::{self, Progress},
};

/// Stream error code of a call that the caller has cancelled, or that the peer has abandoned.
pub(super) const CANCELLED: VarInt = VarInt::from_u32(1);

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

/// The progress of the calls that have streams of their own, by QUIC stream ID. The peer reports
/// progress in datagrams, which extends the deadline of the call.
#[derive(Debug, Default)]
pub(super) struct StreamCalls(Mutex<BTreeMap<u64, Progress>>);

/// Removes a call from [`StreamCalls`] on drop.
struct StreamCall<'a> {
    calls: &'a StreamCalls,
    stream: u64,
}

impl StreamCalls {
    pub(super) fn record_progress(&self, stream: u64) {
        if let Some(progress) = self.0.lock().get(&stream) {
            progress.record();
        }
    }

    fn add(&self, stream: u64) -> StreamCall<'_> {
        self.0.lock().insert(stream, Progress::current());
        StreamCall { calls: self, stream }
    }
}

impl Drop for StreamCall<'_> {
    fn drop(&mut self) {
        self.calls.0.lock().remove(&self.stream);
    }
}

/// Sends a request and waits for its reply until the deadline, or longer while a transfer advances.
pub(super) async fn call(
    shared: &Arc<EndpointState>,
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
        progress::timeout_at(deadline, pin!(exchange(shared, connection, request, &mut sent)))
            .await;
    exchanged.unwrap_or(Err(CallError::Deadline { sent }))
}

/// Sends a request on a channel if possible. Otherwise it uses a stream of its own, and may start to
/// open channels for later calls. Sets `sent` as soon as the peer may have received the request, so
/// that the caller still knows this after a timeout has dropped the future.
async fn exchange(
    shared: &Arc<EndpointState>,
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
        None => CallChannels::open(shared, connection),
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

/// Why there is no successful reply.
#[derive(Debug)]
pub(super) enum ReplyError {
    /// The connection or the channel has ended.
    Lost,
    /// The peer gave up on the request, usually because its deadline had passed.
    Reset,
    TooLong,
    Rejected(ServiceRejection),
}

/// Reads a reply and returns its body.
pub(super) async fn read_reply(
    receive: &mut RecvStream,
    len_max: usize,
) -> Result<Bytes, ReplyError> {
    match read_to_end(receive, len_max + STATUS_LEN).await {
        Ok(body) => decode_reply(body),
        Err(ReadStreamError::TooLong) => Err(ReplyError::TooLong),
        Err(ReadStreamError::Read(ReadError::Reset(_))) => Err(ReplyError::Reset),
        Err(ReadStreamError::Read(_)) => Err(ReplyError::Lost),
    }
}

/// Removes the status from a complete reply, and returns the body if the status is 0. Any other status
/// is a rejection. A reply without a status gives [`ReplyError::Reset`].
pub(super) fn decode_reply(mut body: Bytes) -> Result<Bytes, ReplyError> {
    let Ok(code) = body.try_get_u16() else { return Err(ReplyError::Reset) };
    if code == 0 {
        return Ok(body);
    }
    Err(ReplyError::Rejected(ServiceRejection::new(code, String::from_utf8_lossy(&body))))
}

/// Why a stream was not read to its end.
pub(super) enum ReadStreamError {
    TooLong,
    Read(ReadError),
}

/// Reads a stream to its end, and records the progress of the transfer for the current request.
pub(super) async fn read_to_end(
    receive: &mut RecvStream,
    len_max: usize,
) -> Result<Bytes, ReadStreamError> {
    let mut body = BodyBuffer::default();
    let progress = Progress::current();
    while let Some(chunk) =
        receive.read_chunk(usize::MAX, true).await.map_err(ReadStreamError::Read)?
    {
        if body.push(chunk.bytes) {
            progress.record();
        }
        if body.len() > len_max {
            return Err(ReadStreamError::TooLong);
        }
    }
    Ok(body.finish())
}

/// A received body. Data in a single chunk is not copied.
#[derive(Debug, Default)]
pub(super) struct BodyBuffer {
    /// The only chunk so far; empty after a second chunk has arrived.
    first: Bytes,
    /// All chunks including the first one, as soon as there are two.
    rest: BytesMut,
}

impl BodyBuffer {
    pub(super) fn len(&self) -> usize {
        self.first.len() + self.rest.len()
    }

    pub(super) fn first_byte(&self) -> Option<u8> {
        self.first.first().or_else(|| self.rest.first()).copied()
    }

    /// Appends a chunk. Returns whether enough bytes have arrived to count as progress
    /// ([`progress::is_step`]).
    pub(super) fn push(&mut self, chunk: Bytes) -> bool {
        let is_step = progress::is_step(self.len(), self.len() + chunk.len());
        if self.len() == 0 {
            self.first = chunk;
            return is_step;
        }
        if self.rest.is_empty() {
            self.rest.reserve((self.first.len() + chunk.len()).next_power_of_two());
            self.rest.put(std::mem::take(&mut self.first));
        }
        self.rest.put(chunk);
        is_step
    }

    /// Removes and decodes the request header. Fails for an unsupported version, and panics with
    /// fewer than [`HEADER_LEN`] bytes.
    pub(super) fn take_header(&mut self) -> Result<RequestHeader, impl std::error::Error + use<>> {
        if self.rest.is_empty() {
            RequestHeader::decode(&self.first.split_to(HEADER_LEN))
        } else {
            RequestHeader::decode(&self.rest.split_to(HEADER_LEN))
        }
    }

    pub(super) fn finish(self) -> Bytes {
        if self.rest.is_empty() { self.first } else { self.rest.freeze() }
    }
}
