//! Moves the frames of a channel, a stream that many calls share, between that stream and the code
//! that makes or answers the calls.
//!
//! One task, the driver, reads and writes: an answer that is ready immediately leaves in the
//! wake-up that brought its request, and frames that are sent at the same time share a system call.

use std::{
    collections::VecDeque,
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::poll_read_buf;

use crate::frames::channel_frame::{InvalidFrame, next_frame, put_part, take_frame};

/// Free space in bytes that the receive buffer has before each read.
const READ_LEN: usize = 16 << 10;

/// After this many frames, the driver lets other tasks run before it reads again. It answers requests
/// itself, so a busy peer could otherwise occupy a thread for seconds.
const FRAMES_MAX: usize = 64;

/// An empty send buffer with a larger capacity is freed, so that idle channels need little memory.
const IDLE_BUFFER_LEN_MAX: usize = 4 << 10;

/// An outbox is full above this many bytes of frames, or this many long replies. New calls then get
/// streams of their own. While the outbox is full and the peer does not read, the driver reads
/// nothing from the peer either.
const WAITING_LEN_MAX: usize = 1 << 20;
const WAITING_REPLIES_MAX: usize = 64;

/// Maximum number of copies of frames that have arrived in datagrams and wait for the driver.
/// Further copies are dropped, which is harmless because the originals arrive on the stream.
const WAITING_COPIES_MAX: usize = 64;

/// Receives the frames of a channel from its [`Driver`]: replies on the calling side, requests and
/// cancellations on the answering side. `id` is the ID of the call, and `frame` is what follows the
/// length and the ID. The methods run in the driver's task and must not block. An error ends the
/// channel.
pub(super) trait FrameHandler: Unpin {
    fn handle(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame>;

    /// Handles the copy of a frame from a datagram ([`super::repetition`]). It may arrive
    /// before or after the original.
    fn handle_copy(&mut self, id: u32, frame: &[u8]) -> Result<(), InvalidFrame>;
}

/// Frames that wait for the driver.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Mutex<WaitingFrames>);

#[derive(Debug, Default)]
struct WaitingFrames {
    frames: BytesMut,
    /// The call ID and the unsent rest of each reply with several parts. They take turns, one part
    /// at a time, so that a long reply does not block the other replies.
    long: VecDeque<(u32, Bytes)>,
    /// Copies of frames that have arrived in datagrams. They are not sent: they wait here because
    /// only the driver may call the handler.
    copies: Vec<Bytes>,
    /// Wakes the driver when something is added; set while the driver has nothing to do.
    driver: Option<Waker>,
}

/// A future that writes the frames of `outbox` to `stream`, and passes received frames to `handler`. It
/// ends when the stream ends or fails, or when a frame is invalid.
pub(super) struct Driver<S, H> {
    pub(super) stream: S,
    pub(super) handler: H,
    pub(super) outbox: Arc<Outbox>,
    pub(super) received: BytesMut,
    pub(super) sending: BytesMut,
}

impl Outbox {
    /// Queues the frame that `put` writes, even if the outbox is full, and wakes the driver.
    pub(super) fn push(&self, put: impl FnOnce(&mut BytesMut)) {
        self.add(|waiting| put(&mut waiting.frames));
    }

    /// Appends the first part of a reply, and queues the rest if it has several parts. An empty
    /// `status` and `body` tell the caller that its deadline has passed.
    pub(super) fn push_reply(&self, id: u32, status: &[u8], mut body: Bytes) {
        self.add(|waiting| {
            put_part(&mut waiting.frames, id, status, &mut body);
            if !body.is_empty() {
                waiting.long.push_back((id, body));
            }
        });
    }

    pub(crate) fn push_copy(&self, frame: Bytes) {
        self.add(|waiting| {
            if waiting.copies.len() < WAITING_COPIES_MAX {
                waiting.copies.push(frame);
            }
        });
    }

    fn add(&self, add: impl FnOnce(&mut WaitingFrames)) {
        let driver = {
            let mut waiting = self.0.lock();
            add(&mut waiting);
            waiting.driver.take()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
    }

    /// Moves all waiting frames and one part of a long reply to `next`, which must be empty.
    /// Returns whether there is anything to write.
    fn take(&self, next: &mut BytesMut) -> bool {
        let mut waiting = self.0.lock();
        std::mem::swap(&mut waiting.frames, next);
        if let Some((id, mut rest)) = waiting.long.pop_front() {
            put_part(next, id, &[], &mut rest);
            if !rest.is_empty() {
                waiting.long.push_back((id, rest));
            }
        }
        !next.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        let waiting = self.0.lock();
        waiting.frames.len() > WAITING_LEN_MAX || waiting.long.len() > WAITING_REPLIES_MAX
    }

    /// Registers the driver to be woken by the next frame. Returns false, without registering it,
    /// if something is already waiting.
    fn wait(&self, driver: &Waker) -> bool {
        let mut waiting = self.0.lock();
        let is_empty =
            waiting.frames.is_empty() && waiting.long.is_empty() && waiting.copies.is_empty();
        if is_empty {
            waiting.driver = Some(driver.clone());
        }
        is_empty
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, H: FrameHandler> Driver<S, H> {
    pub(super) fn new(stream: S, handler: H, outbox: Arc<Outbox>) -> Self {
        Self { stream, handler, outbox, received: BytesMut::new(), sending: BytesMut::new() }
    }

    /// Reads and handles what has arrived; pending if there is nothing. Returns the number of
    /// complete frames. The end of the stream is an error.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.received.reserve(READ_LEN);
        let read = poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.received);
        if read.is_pending() && self.received.is_empty() {
            self.received = BytesMut::new();
        }
        if ready!(read)? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }

        let mut frames = 0;
        while let Some((id, len)) = next_frame(&self.received).map_err(invalid)? {
            let frame = take_frame(&mut self.received, len);
            self.handler.handle(id, &frame).map_err(invalid)?;
            frames += 1;
        }
        Poll::Ready(Ok(frames))
    }

    fn handle_copies(&mut self) -> Result<(), InvalidFrame> {
        let copies = std::mem::take(&mut self.outbox.0.lock().copies);
        for copy in copies {
            let (id, len) = next_frame(&copy)?.ok_or(InvalidFrame)?;
            self.handler.handle_copy(id, &take_frame(&mut copy.into(), len))?;
        }
        Ok(())
    }

    /// Writes all frames; pending if the peer has to read first.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.sending.is_empty() || self.outbox.take(&mut self.sending) {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.sending))?;
            self.sending.advance(written);
            if self.sending.is_empty() {
                self.sending.clear();
            }
        }
        if self.sending.capacity() > IDLE_BUFFER_LEN_MAX {
            self.sending = BytesMut::new();
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, H: FrameHandler> Future for Driver<S, H> {
    /// Why the stream ended.
    type Output = io::Error;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Error> {
        let driver = &mut *self;
        let mut handled = 0;
        loop {
            if let Err(error) = driver.handle_copies() {
                return Poll::Ready(invalid(error));
            }

            let sent = match driver.poll_send(cx) {
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                sent => sent.is_ready(),
            };
            if !sent && driver.outbox.is_full() {
                return Poll::Pending;
            }

            if handled >= FRAMES_MAX {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }

            match driver.poll_receive(cx) {
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Ready(Ok(frames)) => handled += frames,
                Poll::Pending if !sent || driver.outbox.wait(cx.waker()) => return Poll::Pending,
                Poll::Pending => {}
            }
        }
    }
}

fn invalid(error: InvalidFrame) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
