//! Server side of a call: reads the request, calls the service and writes the reply.
//!
//! Each step has a timeout, so that slow streams are closed. The call is cancelled when the caller
//! stops waiting.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};
use tracing::debug;

use crate::link::{
    LinkRequest, REQUEST_LEN_MAX, ServiceRejection,
    call::{BodyBuffer, CANCELLED},
    channel,
    connection::{ActiveCall, LinkConnection},
    endpoint::EndpointState,
    frame::{HEADER_LEN, STATUS_LEN, STATUS_OK},
    transport::LinkTimeouts,
};

/// Maximum time for receiving a body: 16 MiB at half a megabyte per second.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest body whose number is only limited by the number of streams.
const SMALL_BODY_LEN: usize = 64 << 10;

/// Longest reason of a rejection.
const MESSAGE_LEN_MAX: usize = 4 << 10;

/// A received request with its permit for a large body.
struct InboundRequest {
    request: LinkRequest,
    _large: Option<OwnedSemaphorePermit>,
}

/// The first bytes of a stream.
struct StreamStart {
    began: Instant,
    body: BodyBuffer,
    ended: bool,
}

/// Why a request was not read.
enum ReadRequestError {
    /// Reply with this rejection.
    Reject(ServiceRejection),
    /// The caller has cancelled or violated the protocol.
    Gone,
}

/// Answers the request of a stream, or those of a [`channel`].
pub(super) async fn serve(
    shared: Arc<EndpointState>,
    busy: ActiveCall,
    connection: Arc<LinkConnection>,
    mut send: SendStream,
    mut receive: RecvStream,
) {
    let incoming = match read_start(&shared, &mut receive).await {
        Ok(start) if start.body.first_byte() == Some(channel::frame::VERSION) => {
            // Each of its requests is counted.
            drop(busy);
            let (id, stream) = (send.id(), tokio::io::join(receive, send));
            return channel::inbound::serve(&shared, connection, stream, Some(id)).await;
        }
        Ok(start) => read_request(start, &connection, &mut receive).await,
        Err(error) => Err(error),
    };
    let incoming = match incoming {
        Ok(incoming) => incoming,
        Err(ReadRequestError::Reject(rejection)) => {
            // The reply must arrive before the stream is stopped.
            let within = Instant::now() + LinkTimeouts::new(shared.config.profile).header;
            write_reply(&mut send, Err(rejection), within).await;
            return;
        }
        Err(ReadRequestError::Gone) => {
            abandon(&mut send);
            return;
        }
    };
    let deadline = incoming.request.deadline;
    let answering = async {
        let service = shared.service.wait().await.upgrade()?;
        let peer = Arc::clone(&connection.peer);
        Some(service.call(peer, connection.addr, incoming.request).await)
    };
    let stopped = send.stopped();
    let answer = tokio::select! {
        biased;
        answer = timeout_at(deadline, answering) => answer.ok().flatten(),
        _ = stopped => None,
    };
    match answer {
        Some(answer) => write_reply(&mut send, answer, deadline).await,
        None => abandon(&mut send),
    }
}

/// Reads the header of a request or the hello of a channel.
async fn read_start(
    shared: &EndpointState,
    receive: &mut RecvStream,
) -> Result<StreamStart, ReadRequestError> {
    let began = Instant::now();
    let until = began + LinkTimeouts::new(shared.config.profile).header;
    let mut start = StreamStart { began, body: BodyBuffer::default(), ended: false };
    loop {
        let len = match start.body.first_byte() {
            Some(channel::frame::VERSION) => channel::frame::HELLO_LEN,
            _ => HEADER_LEN,
        };
        if start.body.len() >= len {
            return Ok(start);
        }
        if start.ended {
            return Err(malformed("incomplete request header"));
        }
        start.ended = read_more(receive, &mut start.body, until).await?;
    }
}

async fn read_request(
    start: StreamStart,
    connection: &LinkConnection,
    receive: &mut RecvStream,
) -> Result<InboundRequest, ReadRequestError> {
    let StreamStart { began, mut body, mut ended } = start;
    let header = body.take_header().map_err(|error| malformed(&error.to_string()))?;
    let deadline = began + header.time_left;
    let body_until = deadline.min(began + BODY_TIMEOUT);
    let mut large = None;
    while !ended {
        if large.is_none() && body.len() > SMALL_BODY_LEN {
            let permit = Arc::clone(&connection.large_bodies).acquire_owned();
            let permit =
                timeout_at(body_until, permit).await.map_err(|_| ReadRequestError::Gone)?;
            large = Some(permit.map_err(|_| ReadRequestError::Gone)?);
        }
        ended = read_more(receive, &mut body, body_until).await?;
        if body.len() > REQUEST_LEN_MAX {
            return Err(ReadRequestError::Reject(ServiceRejection::too_large(REQUEST_LEN_MAX)));
        }
    }
    let request = LinkRequest { kind: header.kind, deadline, body: body.finish() };
    Ok(InboundRequest { request, _large: large })
}

/// Reads the next chunk. Returns whether the stream has ended.
async fn read_more(
    receive: &mut RecvStream,
    body: &mut BodyBuffer,
    until: Instant,
) -> Result<bool, ReadRequestError> {
    match timeout_at(until, receive.read_chunk(usize::MAX, true)).await {
        Ok(Ok(Some(chunk))) => {
            body.push(chunk.bytes);
            Ok(false)
        }
        Ok(Ok(None)) => Ok(true),
        Ok(Err(_)) | Err(_) => Err(ReadRequestError::Gone),
    }
}

fn malformed(reason: &str) -> ReadRequestError {
    ReadRequestError::Reject(ServiceRejection::new(ServiceRejection::MALFORMED, reason))
}

pub(super) async fn write_reply(
    send: &mut SendStream,
    answer: Result<Bytes, ServiceRejection>,
    until: Instant,
) {
    let (status, body) = encode_reply(answer);
    let mut parts = [Bytes::copy_from_slice(&status), body];
    match timeout_at(until, send.write_all_chunks(&mut parts)).await {
        // Fails only if the caller has cancelled.
        Ok(Ok(())) => drop(send.finish()),
        Ok(Err(error)) => debug!(%error, "caller cancelled the request"),
        Err(_) => abandon(send),
    }
}

/// Returns the status and the body of a reply.
pub(super) fn encode_reply(answer: Result<Bytes, ServiceRejection>) -> ([u8; STATUS_LEN], Bytes) {
    match answer {
        Ok(body) => (STATUS_OK, body),
        Err(ServiceRejection { code, mut message }) => {
            message.truncate(message.floor_char_boundary(MESSAGE_LEN_MAX));
            // Zero means success.
            (code.max(ServiceRejection::MALFORMED).to_be_bytes(), message.into())
        }
    }
}

/// Resets the stream, so that the caller does not read an incomplete reply.
fn abandon(send: &mut SendStream) {
    // Fails only if the stream has already ended.
    let _ = send.reset(CANCELLED);
}
