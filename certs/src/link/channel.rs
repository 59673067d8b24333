//! Carries many short calls over one byte stream, because a QUIC stream for each call costs several
//! times as much processor time.
//!
//! ```text
//! caller                                        peer
//!   | -- hello ---------------------------------> |   a peer of an earlier version rejects the stream
//!   | <---------------------------------- hello - |
//!   | -- request 1 -- request 2 ----------------> |
//!   | <------------------- reply 2 -- reply 1 --- |   in any order; long ones in parts, or on another stream
//!   | -- cancel 3 ------------------------------> |
//! ```
//!
//! The shared stream is called a channel. Each channel belongs to a QUIC connection, which proves
//! that the peer is alive and still trusted. It ends with the connection, and its calls fail as if
//! they had streams of their own. In a LAN it is a TLS connection over TCP ([`tcp`]). On the WAN,
//! and where TCP is blocked or keeps failing, it is a stream of the QUIC connection; there are
//! several, so that a lost packet delays only a part of the calls. Calls use streams of their own
//! until a channel is open, if their request is long, or if the peer does not support channels.
//! Client agents only open one when they call often: it costs the server a handshake and a file
//! descriptor.

pub(super) mod driver;
pub(super) mod frame;
pub(super) mod inbound;
pub(super) mod long_reply;
pub(super) mod tcp;

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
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
    time::{Instant, sleep, timeout},
};
use topology::NodeRole;
use tracing::debug;

use self::{
    driver::{Driver, FrameHandler, Outbox},
    frame::{HELLO_LEN, InvalidFrame, PartKind, REQUEST_LEN_MAX, decode_hello, encode_hello},
};
use crate::{
    link::{
        NetworkProfile, REPLY_LEN_MAX,
        call::{BodyBuffer, ReplyError, decode_reply},
        connection::LinkConnection,
        endpoint::EndpointState,
        frame::RequestHeader,
        repetition::Repeater,
        transport::LinkTimeouts,
    },
    progress::Progress,
};

/// Number of channels that each side opens on a QUIC connection if it does not use TCP. A lost
/// packet only delays the calls on one of them.
const QUIC_CHANNELS: usize = 4;

/// Time between the end of a channel and the next one.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// A TCP channel that lasts this long restarts the count towards [`TCP_FAILURES_MAX`]: its end is
/// the first failure of a new series.
const TCP_STABLE_AFTER: Duration = Duration::from_secs(60);

/// After this many open TCP channels have failed in a row, the path evidently treats TCP worse than
/// UDP. The channels then use QUIC streams for as long as the connection lasts.
const TCP_FAILURES_MAX: u32 = 3;

/// Maximum number of calls that wait for their replies on one channel. Further calls get streams of
/// their own, which costs several times as much. A peer ends the channel above
/// [`LinkLimits::streams`](super::LinkLimits::streams). This number is below that limit's default,
/// because the peer counts each call slightly longer than the caller does.
const CALLS_MAX: usize = 12_288;

/// A client agent opens a channel in a LAN if it sends this many calls within [`COUNT_INTERVAL`].
const CLIENT_CALLS_MIN: u32 = 32;

const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// The channels of a connection for calls of this node.
#[derive(Debug, Default)]
pub(super) struct CallChannels {
    open: ArcSwap<Vec<Arc<CallChannel>>>,
    /// Counts the calls, so that they use the open channels in turn.
    next: AtomicUsize,
    /// Whether the task that opens the channels was started. It is never started again, even if it
    /// ends because the peer does not support channels.
    maintained: AtomicBool,
    /// When the current [`COUNT_INTERVAL`] began, and the number of calls without a channel since
    /// then. Only client agents in a LAN count.
    counted: Mutex<Option<(Instant, u32)>>,
}

#[derive(Debug)]
pub(super) struct CallChannel {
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
struct PendingCall {
    /// The parts of the reply that have arrived so far.
    received: BodyBuffer,
    progress: Progress,
    reply: oneshot::Sender<Result<Bytes, ReplyError>>,
}

/// Cancels a call on drop, unless it has ended.
struct CallGuard<'a> {
    channel: &'a CallChannel,
    id: u32,
}

/// Receives the replies of a channel.
struct Replies {
    channel: Arc<CallChannel>,
    /// The QUIC connection that the channel belongs to. It counts the replies as signs that the peer is alive.
    connection: Arc<LinkConnection>,
}

/// Why a channel could not be opened, or why an open channel has ended.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("the peer does not support channels")]
    Unsupported,
    #[error(transparent)]
    Failed(#[from] io::Error),
}

impl CallChannels {
    /// Returns one of the open channels, round robin; `None` if none is open, or if the request is
    /// too long for a channel. The request then needs a stream of its own.
    pub(super) fn select(&self, request_len: usize) -> Option<Arc<CallChannel>> {
        let open = self.open.load();
        let turn = self.next.fetch_add(1, Relaxed);
        let channel = open.get(turn.checked_rem(open.len())?)?;
        (request_len <= REQUEST_LEN_MAX).then(|| Arc::clone(channel))
    }

    /// Counts a call that found no channel. Returns the number of such calls in the current
    /// `COUNT_INTERVAL`, including this one.
    fn count(&self, now: Instant) -> u32 {
        let mut counted = self.counted.lock();
        let current = counted.filter(|(began, _)| now < *began + COUNT_INTERVAL);
        let (began, calls) = current.unwrap_or((now, 0));
        counted.insert((began, calls.saturating_add(1))).1
    }

    /// Starts the task that keeps channels open, unless it was started before. Called for each call
    /// that finds no channel. On a client agent in a LAN, it only counts the call until
    /// `CLIENT_CALLS_MIN` is reached.
    pub(super) fn open(shared: &Arc<EndpointState>, connection: &Arc<LinkConnection>) {
        let config = &shared.config;
        let channels = &connection.channels;
        let is_rare = config.me.role == NodeRole::Client
            && config.profile == NetworkProfile::Lan
            && channels.count(Instant::now()) < CLIENT_CALLS_MIN;
        if is_rare || channels.maintained.swap(true, Relaxed) {
            return;
        }
        let shared = Arc::clone(shared);
        let connection = Arc::clone(connection);
        shared.clone().spawn(async move {
            tokio::select! {
                biased;
                _ = connection.quic.closed() => {}
                () = maintain(&shared, &connection) => {}
            }
            connection.channels.open.store(Arc::default());
        });
    }
}

/// Keeps channels open, over TCP if possible and otherwise over QUIC, and reopens them when they
/// end. Only returns if the peer does not support channels.
async fn maintain(shared: &Arc<EndpointState>, connection: &Arc<LinkConnection>) {
    let mut tcp_failures = 0;
    loop {
        let began = Instant::now();
        let tcp = if tcp_failures < TCP_FAILURES_MAX {
            tcp::connect(shared, connection).await
        } else {
            None
        };
        let ended = match tcp {
            Some(stream) => {
                let ended = run_all(connection, vec![(stream, None)]).await;
                tcp_failures =
                    if began.elapsed() < TCP_STABLE_AFTER { tcp_failures + 1 } else { 1 };
                if tcp_failures == TCP_FAILURES_MAX {
                    let what = "TCP connections to a server keep failing, using UDP instead: check firewalls and the MTU of the path";
                    shared.warn_once(connection.addr, what, &ended.to_string());
                }
                ended
            }
            None => run_quic(shared, connection).await,
        };
        connection.channels.open.store(Arc::default());
        debug!(peer = %connection.peer, reason = %ended, "call channel ended");
        if matches!(ended, OpenError::Unsupported) {
            return;
        }
        sleep(REOPEN_DELAY).await;
    }
}

/// Opens [`QUIC_CHANNELS`] channels on streams of the connection, and runs them until one ends.
/// Returns why it ended, or why one could not be opened.
async fn run_quic(shared: &EndpointState, connection: &Arc<LinkConnection>) -> OpenError {
    let within = LinkTimeouts::new(shared.config.profile).late_handshake;
    let mut streams = Vec::new();
    for _ in 0..QUIC_CHANNELS {
        let opened = async {
            let (send, receive) = connection.quic.open_bi().await.map_err(io::Error::from)?;
            let id = send.id();
            let mut stream = tokio::io::join(receive, send);
            greet(&mut stream, shared.instance).await.map(|()| (stream, Some(id)))
        };
        match timeout(within, opened).await {
            Ok(Ok(stream)) => streams.push(stream),
            Ok(Err(error)) => return error,
            Err(_) => return OpenError::Failed(io::ErrorKind::TimedOut.into()),
        }
    }
    run_all(connection, streams).await
}

/// Makes streams available to calls as channels, and runs them until one ends, which ends all. The
/// hellos must have been exchanged. Afterwards, the caller must clear `CallChannels::open`.
async fn run_all<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    connection: &Arc<LinkConnection>,
    streams: Vec<(S, Option<quinn::StreamId>)>,
) -> OpenError {
    let mut drivers = JoinSet::new();
    let mut channels = Vec::new();
    for (stream, id) in streams {
        let outbox = Arc::default();
        let repeater = id.map(|id| Repeater::new(connection, id, &outbox));
        let channel =
            Arc::new(CallChannel { outbox, calls: Mutex::default(), stream: id, repeater });
        let replies = Replies { channel: Arc::clone(&channel), connection: Arc::clone(connection) };
        drivers.spawn(Driver::new(stream, replies, Arc::clone(&channel.outbox)));
        channels.push(channel);
    }
    connection.channels.open.store(Arc::new(channels));
    match drivers.join_next().await {
        Some(Ok(error)) => OpenError::Failed(error),
        _ => OpenError::Failed(io::ErrorKind::Interrupted.into()),
    }
}

/// Exchanges the hellos that open a channel. `me` is the random number that this node chose at its
/// start. Fails with `Unsupported` if the peer responds with anything but a hello.
async fn greet(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    me: u64,
) -> Result<(), OpenError> {
    stream.write_all(&encode_hello(me)).await?;
    stream.flush().await?;
    let mut hello = [0; HELLO_LEN];
    stream.read_exact(&mut hello).await?;
    decode_hello(&hello).map(|_| ()).ok_or(OpenError::Unsupported)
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
            self.outbox.push(|frames| frame::put_request(frames, id, header, body));
            id
        };
        let _guard = CallGuard { channel: self, id };
        if let Some(repeater) = &self.repeater {
            repeater.repeat(body.len(), |frames| frame::put_request(frames, id, header, body));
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
            self.channel.outbox.push(|frames| frame::put_cancel(frames, self.id));
        }
    }
}

impl FrameHandler for Replies {
    fn handle(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame> {
        self.connection.count_reply();
        let (kind, part) = frame::decode_part(frame)?;
        let mut calls = self.channel.calls.lock();
        // Replies to cancelled calls are ignored.
        let Some(call) = calls.pending.get_mut(&id) else { return Ok(()) };
        if call.received.len() + part.len() > REPLY_LEN_MAX {
            let call = calls.pending.remove(&id);
            drop(calls);
            self.channel.outbox.push(|frames| frame::put_cancel(frames, id));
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
    async fn peers_of_earlier_versions_have_no_channels() {
        let (mut stream, mut peer) = tokio::io::duplex(100);
        peer.write_all(b"\x00\x01unsupported request version 2").await.unwrap();
        assert!(matches!(greet(&mut stream, 7).await, Err(OpenError::Unsupported)));
    }
}
