//! Carries many short calls over one byte stream, because a QUIC stream for each call costs several
//! times as much processor time.
//!
//! ```text
//! caller                                        peer
//!   | -- hello ---------------------------------> |
//!   | <---------------------------------- hello - |
//!   | -- request 1 -- request 2 ----------------> |
//!   | <------------------- reply 2 -- reply 1 --- |   in any order; long ones in parts, or on another stream
//!   | -- cancel 3 ------------------------------> |
//! ```
//!
//! The shared stream is called a channel. Each channel belongs to a QUIC connection, which proves
//! that the peer is alive and still trusted. It ends with the connection, and its calls fail as if
//! they had streams of their own. In a LAN it is a TLS connection over TCP ([`super::tcp`]). On the WAN,
//! and where TCP is blocked or keeps failing, it is a stream of the QUIC connection; there are
//! several, so that a lost packet delays only a part of the calls. Calls use streams of their own
//! until a channel is open, if their request is long, or if the peer does not support channels.
//! Client agents only open one when they call often: it costs the server a handshake and a file
//! descriptor.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::oneshot,
    task::JoinSet,
    time::Instant,
};

use super::{
    driver::{Driver, FrameHandler, Outbox},
    repetition::{Repeater, Repetitions},
};
use crate::{
    frames::{
        body::{BodyBuffer, ReplyError, decode_reply},
        channel_frame::{
            self, HELLO_LEN, InvalidFrame, PartKind, REQUEST_LEN_MAX, decode_hello, encode_hello,
        },
        header::RequestHeader,
    },
    progress::Progress,
    service::REPLY_LEN_MAX,
};

/// Maximum number of calls that wait for their replies on one channel. Further calls get streams of
/// their own, which costs several times as much. A peer ends the channel above
/// [`LinkLimits::streams`](crate::LinkLimits::streams). This number is below that limit's default,
/// because the peer counts each call slightly longer than the caller does.
const CALLS_MAX: usize = 12_288;

/// The period in which a client agent counts its calls, to decide whether it needs a channel.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// The channels of a connection for calls of this node.
#[derive(Debug, Default)]
pub(crate) struct CallChannels {
    open: ArcSwap<Vec<Arc<CallChannel>>>,
    /// Counts the calls, so that they use the open channels in turn.
    next: AtomicUsize,
    /// Whether the task that opens the channels was started. It is never started again, even if it
    /// ends because the peer does not support channels.
    pub(super) maintained: AtomicBool,
    /// When the current [`COUNT_INTERVAL`] began, and the number of calls without a channel since
    /// then. Only client agents in a LAN count.
    counted: Mutex<Option<(Instant, u32)>>,
    /// Number of reply frames received on the channels. They show that the peer is alive, and QUIC's
    /// statistics do not count those that arrive over TCP.
    replies: Arc<AtomicU64>,
}

#[derive(Debug)]
pub(crate) struct CallChannel {
    outbox: Arc<Outbox>,
    calls: Mutex<PendingCalls>,
    /// The QUIC stream that carries the channel; `None` over TCP.
    stream: Option<quinn::StreamId>,
    /// Sends copies of short requests in datagrams; `None` over TCP.
    repeater: Option<Repeater>,
}

#[derive(Debug, Default)]
struct PendingCalls {
    next_id: u32,
    pending: BTreeMap<u32, PendingCall>,
    /// Whether the channel has ended, and accepts no more calls.
    closed: bool,
}

#[derive(Debug)]
pub(super) struct PendingCall {
    /// The parts of the reply that have arrived so far.
    received: BodyBuffer,
    pub(super) progress: Progress,
    pub(super) reply: oneshot::Sender<Result<Bytes, ReplyError>>,
}

/// Cancels a call on drop, unless it has ended.
struct CallGuard<'a> {
    channel: &'a CallChannel,
    id: u32,
}

/// Receives the replies of a channel.
struct Replies {
    channel: Arc<CallChannel>,
    /// [`CallChannels::replies`] of the connection.
    count: Arc<AtomicU64>,
}

impl CallChannels {
    /// Returns one of the open channels, round robin; `None` if none is open, or if the request is
    /// too long for a channel. The request then needs a stream of its own.
    pub(crate) fn select(&self, request_len: usize) -> Option<Arc<CallChannel>> {
        let open = self.open.load();
        let turn = self.next.fetch_add(1, Relaxed);
        let channel = open.get(turn.checked_rem(open.len())?)?;
        (request_len <= REQUEST_LEN_MAX).then(|| Arc::clone(channel))
    }

    /// Counts a call that found no channel. Returns the number of such calls in the current
    /// `COUNT_INTERVAL`, including this one.
    pub(super) fn count(&self, now: Instant) -> u32 {
        let mut counted = self.counted.lock();
        let current = counted.filter(|(began, _)| now < *began + COUNT_INTERVAL);
        let (began, calls) = current.unwrap_or((now, 0));
        counted.insert((began, calls.saturating_add(1))).1
    }

    pub(crate) fn replies(&self) -> u64 {
        self.replies.load(Relaxed)
    }

    /// Makes streams available to calls as channels, and runs them until one ends, which ends all. The
    /// hellos must have been exchanged. Afterwards, the caller must call [`Self::clear`].
    pub(super) async fn run_all<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        repetitions: &Arc<Repetitions>,
        streams: Vec<(S, Option<quinn::StreamId>)>,
    ) -> io::Error {
        let mut drivers = JoinSet::new();
        let mut channels = Vec::new();
        for (stream, id) in streams {
            let outbox = Arc::default();
            let repeater = id.map(|id| Repeater::new(repetitions, id, &outbox));
            let channel =
                Arc::new(CallChannel { outbox, calls: Mutex::default(), stream: id, repeater });
            let replies =
                Replies { channel: Arc::clone(&channel), count: Arc::clone(&self.replies) };
            drivers.spawn(Driver::new(stream, replies, Arc::clone(&channel.outbox)));
            channels.push(channel);
        }
        self.open.store(Arc::new(channels));

        match drivers.join_next().await {
            Some(Ok(error)) => error,
            _ => io::ErrorKind::Interrupted.into(),
        }
    }

    /// Withdraws the channels that have ended, so that new calls use streams of their own.
    pub(super) fn clear(&self) {
        self.open.store(Arc::default());
    }

    /// Removes a call from the channel on a QUIC stream; `None` if the call or the channel has ended.
    pub(super) fn take_call(&self, stream: u64, id: u32) -> Option<PendingCall> {
        let open = self.open.load();
        let channel = open.iter().find(|channel| channel.stream.map(u64::from) == Some(stream))?;
        channel.calls.lock().pending.remove(&id)
    }
}

/// Exchanges the hellos that open a channel. `me` is the random number that this node chose at its
/// start. Fails if the peer responds with anything but a hello.
pub(super) async fn greet(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    me: u64,
) -> io::Result<()> {
    stream.write_all(&encode_hello(me)).await?;
    stream.flush().await?;
    let mut hello = [0; HELLO_LEN];
    stream.read_exact(&mut hello).await?;
    decode_hello(&hello).map(|_| ()).ok_or(io::ErrorKind::InvalidData.into())
}

impl CallChannel {
    /// Sends a request and waits for its reply, without a timeout. Dropping the future cancels the
    /// request at the peer. Returns `None`, without having sent anything, if the channel is full or has
    /// ended. The request then needs a stream of its own.
    pub(super) async fn call(
        &self,
        header: &RequestHeader,
        body: &[u8],
    ) -> Option<Result<Bytes, ReplyError>> {
        // The peer is not reading. The outbox would grow without a limit, whereas a separate stream
        // makes the caller wait.
        if self.outbox.is_full() {
            return None;
        }

        let (reply, received) = oneshot::channel();
        let id = {
            let mut calls = self.calls.lock();
            let id = calls.add(reply)?;
            // Queue the request under the lock, so that IDs are sent in ascending order. The peer
            // relies on that order to recognise late copies.
            self.outbox.push(|frames| channel_frame::put_request(frames, id, header, body));
            id
        };

        let _guard = CallGuard { channel: self, id };
        if let Some(repeater) = &self.repeater {
            repeater
                .repeat(body.len(), |frames| channel_frame::put_request(frames, id, header, body));
        }

        Some(received.await.unwrap_or(Err(ReplyError::Lost)))
    }
}

impl PendingCalls {
    /// Registers a call and returns its ID; `None` if the channel has ended or has too many calls.
    fn add(&mut self, reply: oneshot::Sender<Result<Bytes, ReplyError>>) -> Option<u32> {
        if self.closed || self.pending.len() >= CALLS_MAX {
            return None;
        }
        let id = self.next_id;
        self.next_id = id.wrapping_add(1);
        let received = BodyBuffer::default();
        let progress = Progress::current();
        self.pending.insert(id, PendingCall { received, progress, reply });
        Some(id)
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if self.channel.calls.lock().pending.remove(&self.id).is_some() {
            self.channel.outbox.push(|frames| channel_frame::put_cancel(frames, self.id));
        }
    }
}

impl FrameHandler for Replies {
    fn handle(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame> {
        self.count.fetch_add(1, Relaxed);
        let (kind, part) = channel_frame::decode_part(frame)?;
        let mut calls = self.channel.calls.lock();
        // Replies to cancelled calls are ignored.
        let Some(call) = calls.pending.get_mut(&id) else { return Ok(()) };

        if call.received.len() + part.len() > REPLY_LEN_MAX {
            let call = calls.pending.remove(&id);
            drop(calls);
            self.channel.outbox.push(|frames| channel_frame::put_cancel(frames, id));
            if let Some(call) = call {
                // Fails if the call was cancelled in this moment.
                let _ = call.reply.send(Err(ReplyError::TooLong));
            }
            return Ok(());
        }

        // Copy the part, because a cached reply would otherwise keep the whole receive buffer
        // alive.
        let is_step = call.received.push(Bytes::copy_from_slice(part));
        if kind == PartKind::Advancing || (is_step && kind == PartKind::More) {
            call.progress.record();
        }

        if kind == PartKind::Last
            && let Some(call) = calls.pending.remove(&id)
        {
            drop(calls);
            // Fails if the call was cancelled in this moment.
            let _ = call.reply.send(decode_reply(call.received.finish()));
        }
        Ok(())
    }

    /// Handles the copy of a reply, which has arrived in a datagram, like the original. That is
    /// safe because only replies of a single frame are repeated: whichever arrives first ends the
    /// call, and the other one is ignored.
    fn handle_copy(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame> {
        self.handle(id, frame)
    }
}

impl Drop for Replies {
    /// Ends all calls, because their replies can't arrive any more.
    fn drop(&mut self) {
        let mut calls = self.channel.calls.lock();
        calls.closed = true;
        let pending = std::mem::take(&mut calls.pending);
        drop(calls);
        drop(pending);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_channel_only_opens_with_a_hello() {
        let (mut stream, mut peer) = tokio::io::duplex(100);
        peer.write_all(b"\x00\x01unsupported request version 2").await.unwrap();
        assert_eq!(greet(&mut stream, 7).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
