//! Reads and writes the bodies of requests and replies, and the status that precedes a reply.
//!
//! A read records the progress of a long transfer, which extends the deadline ([`crate::progress`]).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{ReadError, RecvStream, SendStream, VarInt};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::header::{HEADER_LEN, RequestHeader, STATUS_LEN, STATUS_OK};
use crate::{
    progress::{self, Progress},
    service::ServiceRejection,
};

/// Stream error code of a call that the caller has cancelled, or that the peer has abandoned.
pub(crate) const CANCELLED: VarInt = VarInt::from_u32(1);

/// Longest reply that counts as short. A longer reply keeps a slow line busy for a noticeable time.
/// On the WAN it therefore leaves its channel for a stream of its own if the peer permits one
/// (`calls::long_reply`). The stream of any long reply is reset if the caller cancels.
pub(crate) const SHORT_REPLY_LEN_MAX: usize = 16 << 10;

/// The message of a rejection is truncated to this many bytes before it is sent.
const MESSAGE_LEN_MAX: usize = 4 << 10;

/// Why there is no successful reply.
#[derive(Debug)]
pub(crate) enum ReplyError {
    /// The connection or the channel has ended.
    Lost,
    /// The peer gave up on the request, usually because its deadline had passed.
    Reset,
    TooLong,
    Rejected(ServiceRejection),
}

/// Reads a reply and returns its body.
pub(crate) async fn read_reply(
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
pub(crate) fn decode_reply(mut body: Bytes) -> Result<Bytes, ReplyError> {
    let Ok(code) = body.try_get_u16() else { return Err(ReplyError::Reset) };
    if code == 0 {
        return Ok(body);
    }
    Err(ReplyError::Rejected(ServiceRejection::new(code, String::from_utf8_lossy(&body))))
}

/// Why a stream was not read to its end.
pub(crate) enum ReadStreamError {
    TooLong,
    Read(ReadError),
}

/// Reads a stream to its end, and records the progress of the transfer for the current request.
pub(crate) async fn read_to_end(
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
pub(crate) struct BodyBuffer {
    /// The only chunk so far; empty after a second chunk has arrived.
    first: Bytes,
    /// All chunks including the first one, as soon as there are two.
    rest: BytesMut,
}

impl BodyBuffer {
    pub(crate) fn len(&self) -> usize {
        self.first.len() + self.rest.len()
    }

    pub(crate) fn first_byte(&self) -> Option<u8> {
        self.first.first().or_else(|| self.rest.first()).copied()
    }

    /// Appends a chunk. Returns whether enough bytes have arrived to count as progress
    /// ([`progress::is_step`]).
    pub(crate) fn push(&mut self, chunk: Bytes) -> bool {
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
    pub(crate) fn take_header(&mut self) -> Result<RequestHeader, impl std::error::Error + use<>> {
        if self.rest.is_empty() {
            RequestHeader::decode(&self.first.split_to(HEADER_LEN))
        } else {
            RequestHeader::decode(&self.rest.split_to(HEADER_LEN))
        }
    }

    pub(crate) fn finish(self) -> Bytes {
        if self.rest.is_empty() { self.first } else { self.rest.freeze() }
    }
}

pub(crate) async fn write_reply(
    send: &mut SendStream,
    answer: Result<Bytes, ServiceRejection>,
    until: Instant,
) {
    let (status, body) = encode_reply(answer);
    let is_long = body.len() > SHORT_REPLY_LEN_MAX;
    let mut parts = [Bytes::copy_from_slice(&status), body];

    match timeout_at(until, send.write_all_chunks(&mut parts)).await {
        // Fails only if the caller has cancelled.
        Ok(Ok(())) => drop(send.finish()),
        Ok(Err(error)) => return debug!(%error, "caller cancelled the request"),
        Err(_) => return abandon(send),
    }

    // QUIC would send the rest of a finished stream to a caller that has cancelled.
    if is_long && let Ok(Some(_)) = send.stopped().await {
        abandon(send);
    }
}

/// Returns the status and the body of a reply.
pub(crate) fn encode_reply(answer: Result<Bytes, ServiceRejection>) -> ([u8; STATUS_LEN], Bytes) {
    match answer {
        Ok(body) => (STATUS_OK, body),
        Err(ServiceRejection { code, mut message }) => {
            message.truncate(message.floor_char_boundary(MESSAGE_LEN_MAX));
            // A rejection must not have the code 0, which means success.
            (code.max(ServiceRejection::MALFORMED).to_be_bytes(), message.into())
        }
    }
}

/// Resets the stream, so that the caller does not read an incomplete reply.
pub(crate) fn abandon(send: &mut SendStream) {
    // Fails only if the stream has already ended.
    let _ = send.reset(CANCELLED);
}
