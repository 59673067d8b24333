//! Answers the requests of a channel, which is a long-lived stream that carries many short calls.
//!
//! The caller may also send a copy of a request in a datagram, in case the stream is delayed.
//! Whichever arrives first starts the request.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::oneshot,
    time::Instant,
};

use super::{
    driver::{Driver, FrameHandler, Outbox},
    link::{ActiveCall, LinkConnection},
    long_reply,
    repetition::Repeater,
};
use crate::{
    coarse_timer::CoarseTimer,
    connections::local_node::LocalNode,
    frames::{
        body::encode_reply,
        channel_frame::{self, InvalidFrame, PartKind, RequestFrame},
        header::RequestHeader,
    },
    progress::Progress,
    service::{LinkRequest, PeerService, ReplyFuture, ServiceRejection},
};

/// If a request has no answer after this time, the caller gets one empty part of the reply, which
/// shows that this node is alive and still working on the request.
const PROGRESS_AFTER: Duration = Duration::from_millis(200);

/// How far the ID of a copy may be ahead of the stream, and how many such IDs are remembered. Other
/// copies are ignored: if the stream brings ID 10 next, only copies of 10 to 1033 start a request.
const COPIES_AHEAD_MAX: u32 = 1024;

/// The requests that were not answered immediately, by ID. Removing an entry drops its sender,
/// which cancels the request.
type RunningRequests = Arc<Mutex<BTreeMap<u32, oneshot::Sender<()>>>>;

struct Requests {
    connection: Arc<LinkConnection>,
    service: Weak<dyn PeerService>,
    replies: Arc<ReplySender>,
    /// The ID of the next request on the stream.
    next_id: u32,
    /// IDs of the requests that a copy has already started. Their originals are skipped when they
    /// arrive on the stream.
    ahead: BTreeSet<u32>,
    running: RunningRequests,
    /// Maximum length of `running`. A peer that exceeds it loses the channel.
    running_max: usize,
    timer: Arc<CoarseTimer>,
}

struct ReplySender {
    outbox: Arc<Outbox>,
    connection: Arc<LinkConnection>,
    /// The QUIC stream that carries the channel; `None` over TCP.
    stream: Option<quinn::StreamId>,
    /// Sends copies of short replies in datagrams; `None` over TCP.
    repeater: Option<Repeater>,
}

struct RunningRequest {
    id: u32,
    deadline: Instant,
    answer: ReplyFuture,
    progress: Progress,
    replies: Arc<ReplySender>,
    running: RunningRequests,
    timer: Arc<CoarseTimer>,
    _busy: ActiveCall,
}

/// Answers requests until the stream or the connection ends. The caller must have read the peer's
/// hello. `id` is the ID of the QUIC stream; `None` over TCP.
pub(crate) async fn serve(
    node: &LocalNode,
    connection: Arc<LinkConnection>,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    id: Option<quinn::StreamId>,
) {
    let service = node.service.wait().await.clone();
    let greeted = async {
        stream.write_all(&channel_frame::encode_hello(node.instance)).await?;
        stream.flush().await
    };
    if greeted.await.is_err() {
        return;
    }

    let outbox = Arc::new(Outbox::default());
    let repeater = id.map(|id| Repeater::new(&connection.repetitions, id, &outbox));
    let requests = Requests {
        connection: Arc::clone(&connection),
        service,
        replies: Arc::new(ReplySender {
            outbox: Arc::clone(&outbox),
            connection: Arc::clone(&connection),
            stream: id,
            repeater,
        }),
        next_id: 0,
        ahead: BTreeSet::new(),
        running: RunningRequests::default(),
        running_max: node.config.limits.streams as usize,
        timer: Arc::clone(&node.timer),
    };

    tokio::select! {
        biased;
        _ = connection.quic.closed() => {}
        // The error is ignored, because it is the peer's task to open another channel.
        _ = Driver::new(stream, requests, outbox) => {}
    }
}

impl FrameHandler for Requests {
    fn handle(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame> {
        match channel_frame::decode_request(frame)? {
            RequestFrame::Call(header, body) => {
                self.next_id = id.wrapping_add(1);
                if self.ahead.remove(&id) { Ok(()) } else { self.start(id, header, body) }
            }
            RequestFrame::Cancel => {
                self.running.lock().remove(&id);
                Ok(())
            }
        }
    }

    /// Starts a request from its copy. Ignores the copy if the request has already started, so that
    /// it runs once, or if the copy is too far ahead of the stream.
    fn handle_copy(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame> {
        let RequestFrame::Call(header, body) = channel_frame::decode_request(frame)? else {
            return Err(InvalidFrame);
        };
        let is_new = id.wrapping_sub(self.next_id) < COPIES_AHEAD_MAX
            && self.ahead.len() < COPIES_AHEAD_MAX as usize
            && self.ahead.insert(id);
        if is_new { self.start(id, header, body) } else { Ok(()) }
    }
}

impl Requests {
    /// Passes a request to the service. Sends the answer if it is ready at once; otherwise the
    /// request continues in a task. An error ends the channel: the endpoint is closing, or the
    /// request needs a task and the peer has too many, or one with this ID. In the last two cases,
    /// the service has already begun the request.
    fn start(&self, id: u32, header: RequestHeader, body: &[u8]) -> Result<(), InvalidFrame> {
        let RequestHeader { kind, time_left } = header;
        // Without a service, the endpoint is closing.
        let service = self.service.upgrade().ok_or(InvalidFrame)?;

        let busy = self.connection.begin_call();
        let deadline = Instant::now() + time_left;
        let request = LinkRequest { kind, deadline, body: Bytes::copy_from_slice(body) };
        let peer = Arc::clone(&self.connection.peer);
        let mut answer = service.call(peer, self.connection.addr, request);

        // Most reads are answered without waiting, and need no task.
        let mut cx = Context::from_waker(Waker::noop());
        let progress = Progress::default();
        if let Poll::Ready(answer) = progress.enter(|| answer.as_mut().poll(&mut cx)) {
            self.replies.send(id, answer);
            return Ok(());
        }

        let replies = Arc::clone(&self.replies);
        let running = Arc::clone(&self.running);
        let timer = Arc::clone(&self.timer);
        let request =
            RunningRequest { id, deadline, answer, progress, replies, running, timer, _busy: busy };

        let (cancel, cancelled) = oneshot::channel();
        let mut running = self.running.lock();
        if running.len() >= self.running_max || running.insert(id, cancel).is_some() {
            return Err(InvalidFrame);
        }
        drop(running);

        tokio::spawn(request.run(cancelled));
        Ok(())
    }
}

impl Drop for Requests {
    /// Cancels all requests.
    fn drop(&mut self) {
        let running = std::mem::take(&mut *self.running.lock());
        drop(running);
    }
}

impl RunningRequest {
    async fn run(self, cancelled: oneshot::Receiver<()>) {
        let Self { id, deadline, answer, progress, replies, running, timer, _busy } = self;
        let report =
            |kind| replies.outbox.push(|frames| channel_frame::put_progress(frames, id, kind));
        let reporting = pin!(async {
            timer.sleep(PROGRESS_AFTER).await;
            report(PartKind::More);
            progress.report(deadline, || report(PartKind::Advancing)).await;
        });

        tokio::select! {
            biased;
            answer = progress.timeout_at(deadline, answer) => match answer {
                Ok(answer) => replies.send(id, answer),
                // The deadline has passed. A reply without a status ends the call like a reset
                // stream, in case the caller still waits.
                Err(_) => replies.outbox.push_reply(id, &[], Bytes::new()),
            },
            _ = cancelled => {}
            () = reporting => {}
        }

        running.lock().remove(&id);
    }
}

impl ReplySender {
    fn send(&self, id: u32, answer: Result<Bytes, ServiceRejection>) {
        if let (Some(channel), Ok(body)) = (self.stream, &answer)
            && long_reply::send(&self.connection, channel, id, body)
        {
            return;
        }
        let (status, body) = encode_reply(answer);
        if let Some(repeater) = &self.repeater {
            let put =
                |frames: &mut _| channel_frame::put_part(frames, id, &status, &mut body.clone());
            repeater.repeat(body.len(), put);
        }
        self.outbox.push_reply(id, &status, body);
    }
}
