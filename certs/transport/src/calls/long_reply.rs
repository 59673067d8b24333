//! On the WAN, a long reply to a call on a channel (a stream that many calls share) gets a stream
//! of its own.
//!
//! QUIC accepts megabytes for a stream at once, and cannot take them back. On a slow line, later
//! replies on the channel would wait for all of them, even if the caller has cancelled.
//!
//! ```text
//! unidirectional stream:  stream u64 of the channel | id u32 of the call | status u16 | body ... FIN
//! ```
//!
//! A peer that permits no such streams gets its replies on the channel.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use quinn::{RecvStream, SendStream, StreamId};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use super::{channel::PendingCall, link::LinkConnection};
use crate::{
    frames::body::{SHORT_REPLY_LEN_MAX, read_reply, write_reply},
    progress::EXTENSION_MAX,
    service::REPLY_LEN_MAX,
};

/// Starts to send the successful reply to the call `id` of `channel` on a stream of its own.
/// Returns false if the body has at most 16 KiB, or if the peer permits no further stream (in a LAN
/// it permits none). The caller must then send the reply on the channel.
pub(super) fn send(
    connection: &Arc<LinkConnection>,
    channel: StreamId,
    id: u32,
    body: &Bytes,
) -> bool {
    if body.len() <= SHORT_REPLY_LEN_MAX {
        return false;
    }

    // Poll only once: the reply uses the channel rather than wait until the peer permits a stream.
    let opened = pin!(connection.quic.open_uni()).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(Ok(mut stream)) = opened else { return false };

    let busy = connection.begin_call();
    let body = body.clone();
    tokio::spawn(async move {
        let _busy = busy;
        // Fails if the connection is lost, which ends the call.
        if write_header(&mut stream, channel, id).await.is_ok() {
            write_reply(&mut stream, Ok(body), Instant::now() + EXTENSION_MAX).await;
        }
    });
    true
}

async fn write_header(stream: &mut SendStream, channel: StreamId, id: u32) -> std::io::Result<()> {
    stream.write_u64(channel.into()).await?;
    stream.write_u32(id).await
}

/// Receives long replies until the connection ends.
pub(crate) async fn accept(connection: &Arc<LinkConnection>) {
    while let Ok(stream) = connection.quic.accept_uni().await {
        tokio::spawn(receive(Arc::clone(connection), stream));
    }
}

/// Reads a long reply and passes it to its call. If the call has been cancelled, the stream is
/// dropped, which tells the peer to stop sending.
async fn receive(connection: Arc<LinkConnection>, mut stream: RecvStream) {
    let Some(PendingCall { progress, mut reply, .. }) = take_call(&connection, &mut stream).await
    else {
        return;
    };
    let received = tokio::select! {
        biased;
        received = progress.scope(read_reply(&mut stream, REPLY_LEN_MAX)) => received,
        () = reply.closed() => return,
    };
    // Fails if the call was cancelled in this moment.
    let _ = reply.send(received);
}

/// Reads the header of a stream, and removes the call that it names from its channel; `None` if
/// that call has ended or the header cannot be read.
async fn take_call(connection: &LinkConnection, stream: &mut RecvStream) -> Option<PendingCall> {
    let channel_stream = stream.read_u64().await.ok()?;
    let id = stream.read_u32().await.ok()?;
    connection.channels.take_call(channel_stream, id)
}
