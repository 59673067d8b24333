//! Answering side of a call: reads the request, calls the service and writes the reply.
//!
//! Each step has a timeout, so that slow streams are closed. The call is cancelled when the caller
//! stops waiting. A long request may outlast its deadline while it arrives ([`crate::progress`]).
//!
//! A stream can also carry a channel, which many short calls share. It then starts with a short
//! greeting, the hello, instead of a request header.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use super::{
    channel_requests,
    link::{ActiveCall, LinkConnection},
};
use crate::{
    connections::{
        local_node::LocalNode,
        settings::{self, LinkTimeouts},
    },
    frames::{
        body::{BodyBuffer, abandon, write_reply},
        channel_frame,
        datagram::Datagram,
        header::{HEADER_LEN, RequestHeader},
    },
    progress::{self, EXTENSION_MAX, Progress},
    service::{LinkRequest, REQUEST_LEN_MAX, ServiceRejection},
};

/// A request is abandoned if its body makes no progress for this long, however late its deadline
/// is.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Request bodies up to this length are read without waiting for a permit. A longer body needs one
/// of the connection's few permits ([`crate::LinkLimits::large_bodies`]), which limits the memory
/// that a peer can occupy.
const SMALL_BODY_LEN: usize = 64 << 10;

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
    /// Reset the stream without a reply: the caller has cancelled or is too slow, the deadline has
    /// passed, or the endpoint is closing.
    Gone,
}

/// Answers the streams that the peer opens, each in a task of its own, until the connection ends.
pub(crate) async fn accept_streams(node: &Arc<LocalNode>, connection: &Arc<LinkConnection>) {
    let limit = node.config.limits.streams;
    let mut allowed = settings::STREAMS_START;
    while let Ok((send, receive)) = connection.quic.accept_bi().await {
        let busy = connection.begin_call();

        // Streams use memory, so the peer's limit only doubles when half of it is in use: the 65th
        // call raises it from 128 to 256.
        if connection.active_calls() > allowed as usize / 2 && allowed < limit {
            allowed = allowed.saturating_mul(2).min(limit);
            connection.quic.set_max_concurrent_bi_streams(allowed.into());
        }

        let node = Arc::clone(node);
        let role = connection.peer.role;
        let served =
            Box::pin(serve(Arc::clone(&node), busy, Arc::clone(connection), send, receive));
        tokio::spawn(async move { node.serve_in_turn(role, served).await });
    }
}

/// Answers the single request on a stream, or all requests if the stream carries a channel.
async fn serve(
    node: Arc<LocalNode>,
    busy: ActiveCall,
    connection: Arc<LinkConnection>,
    mut send: SendStream,
    mut receive: RecvStream,
) {
    let mut start = match read_start(&node, &mut receive).await {
        Ok(start) if start.body.first_byte() == Some(channel_frame::VERSION) => {
            // The channel counts each of its requests. If the stream itself counted as a call, the
            // connection would never finish draining.
            drop(busy);
            let id = send.id();
            let stream = tokio::io::join(receive, send);
            return channel_requests::serve(&node, connection, stream, Some(id)).await;
        }
        Ok(start) => start,
        Err(error) => return refuse(&node, &mut send, error).await,
    };

    let RequestHeader { kind, time_left } = match start.body.take_header() {
        Ok(header) => header,
        Err(error) => return refuse(&node, &mut send, malformed(&error.to_string())).await,
    };
    let deadline = start.began + time_left;

    let progress = Progress::default();
    let answering = pin!(async {
        let (body, _large) = read_body(start, &connection, &mut receive).await?;
        let service = node.service.wait().await.upgrade().ok_or(ReadRequestError::Gone)?;
        // A long request may have used up its time on the way. The service then has until the
        // transfer would count as stalled.
        let deadline = progress.stalls_at().map_or(deadline, |at| at.max(deadline));
        let request = LinkRequest { kind, deadline, body };
        Ok(service.call(Arc::clone(&connection.peer), connection.addr, request).await)
    });

    let advancing = Datagram::Advancing { stream: send.id().into() };
    let answer = tokio::select! {
        biased;
        answer = progress.timeout_at(deadline, answering) => answer.unwrap_or(Err(ReadRequestError::Gone)),
        _ = send.stopped() => Err(ReadRequestError::Gone),
        () = progress.report(deadline, || connection.send(&advancing)) => Err(ReadRequestError::Gone),
    };

    match answer {
        // Only the caller can see whether the reply advances, and it stops the stream if not. So
        // this side allows the longest extension of the deadline.
        Ok(answer) => write_reply(&mut send, answer, deadline + EXTENSION_MAX).await,
        Err(error) => refuse(&node, &mut send, error).await,
    }
}

/// Ends a stream without an answer from the service: sends the rejection, or resets the stream.
async fn refuse(node: &LocalNode, send: &mut SendStream, error: ReadRequestError) {
    match error {
        ReadRequestError::Reject(rejection) => {
            // The reply must arrive before the stream is stopped.
            let within = Instant::now() + LinkTimeouts::new(node.config.profile).header;
            write_reply(send, Err(rejection), within).await;
        }
        ReadRequestError::Gone => abandon(send),
    }
}

/// Reads until the header of a request or the hello of a channel is complete, and returns all bytes
/// read so far. Fails if the stream ends earlier, or after `LinkTimeouts::header`.
async fn read_start(
    node: &LocalNode,
    receive: &mut RecvStream,
) -> Result<StreamStart, ReadRequestError> {
    let began = Instant::now();
    let until = began + LinkTimeouts::new(node.config.profile).header;
    let mut start = StreamStart { began, body: BodyBuffer::default(), ended: false };
    loop {
        let len = match start.body.first_byte() {
            Some(channel_frame::VERSION) => channel_frame::HELLO_LEN,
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

/// Reads the rest of a request. A large body comes with its permit, which the caller must keep for
/// as long as the body is in use.
async fn read_body(
    start: StreamStart,
    connection: &LinkConnection,
    receive: &mut RecvStream,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ReadRequestError> {
    let StreamStart { began, mut body, mut ended } = start;
    let mut until = began + BODY_TIMEOUT;
    let mut large = None;

    while !ended {
        if large.is_none() && body.len() > SMALL_BODY_LEN {
            let permit = Arc::clone(&connection.large_bodies).acquire_owned();
            let permit = timeout_at(until, permit).await.map_err(|_| ReadRequestError::Gone)?;
            large = Some(permit.map_err(|_| ReadRequestError::Gone)?);
        }

        let before = body.len();
        ended = read_more(receive, &mut body, until).await?;
        if body.len() > REQUEST_LEN_MAX {
            return Err(ReadRequestError::Reject(ServiceRejection::too_large(REQUEST_LEN_MAX)));
        }

        if progress::is_step(before, body.len()) {
            Progress::current().record();
            until = Instant::now() + BODY_TIMEOUT;
        }
    }
    Ok((body.finish(), large))
}

/// Appends the next chunk to `body`. Returns whether the stream has ended. Fails with `Gone` if the
/// stream breaks or nothing arrives by `until`.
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
