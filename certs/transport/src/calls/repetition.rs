//! Sends short requests and replies twice over a distant path that delays some of them.
//!
//! ```text
//! channel    request ───▶ lost ·············· QUIC sends it again after more than a round trip
//! datagram     request ───────────▶           the copy, an eighth of a round trip later
//! ```
//!
//! A lost packet would double the time of a call, and a long reply delays all that follow it on its
//! stream. For a while after either has happened, each short frame of a channel (a stream that many
//! calls share) is therefore repeated in a datagram. The receiver uses the one that arrives first,
//! so a request still runs once. Heartbeats are not repeated: they measure the loss.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::driver::Outbox;
use crate::frames::datagram::Datagram;

/// Longest body that is repeated. With its headers, it fits into a datagram on every path.
const BODY_LEN_MAX: usize = 1100;

/// A body of at least this length delays the frames behind it, so those are repeated for
/// [`AFTER_LONG_BODY`].
const LONG_BODY_LEN: usize = 64 << 10;

/// Nothing is repeated on a path with a shorter round trip, where a retransmission is too fast to
/// be noticed.
const RTT_MIN: Duration = Duration::from_millis(10);

/// A copy follows its original after the round-trip time divided by this: 10 ms for 80 ms. Losses
/// come in bursts, so an immediate copy would often be lost, too.
const DELAY_DIVISOR: u32 = 8;

/// How long frames are repeated after a lost packet. The normal rate sends 300 heartbeats in this
/// time, so at 1 % loss another packet is very likely lost, and repetition stays on.
const AFTER_LOSS: Duration = Duration::from_secs(300);

const AFTER_LONG_BODY: Duration = Duration::from_secs(5);

/// Maximum number of copies that wait to be sent on a connection. Further frames are not repeated,
/// so that copies add little to a congested path.
const WAITING_MAX: usize = 16;

/// Decides for all channels of a connection whether frames are repeated, and passes received copies
/// to their channels.
#[derive(Debug)]
pub(crate) struct Repetitions {
    quic: quinn::Connection,
    state: Mutex<RepetitionState>,
    waiting: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct RepetitionState {
    /// QUIC's total of lost packets at the last heartbeat check.
    lost_packets: u64,
    /// Until when frames are repeated; `None` before the first loss or long body.
    needed_until: Option<Instant>,
    /// The queue in which the peer's copies wait for each channel's task, by the ID of the
    /// channel's stream.
    channels: BTreeMap<u64, Weak<Outbox>>,
}

/// Repeats the frames of one channel.
#[derive(Debug)]
pub(super) struct Repeater {
    repetitions: Arc<Repetitions>,
    stream: u64,
}

impl Repetitions {
    pub(super) fn new(quic: quinn::Connection) -> Self {
        Self { quic, state: Mutex::default(), waiting: Arc::new(Semaphore::new(WAITING_MAX)) }
    }

    /// Turns repetition on for [`AFTER_LOSS`] if `lost_packets`, the total number of packets that
    /// this side has lost, has grown.
    pub(crate) fn note_losses(&self, lost_packets: u64, now: Instant) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.lost_packets, lost_packets) < lost_packets {
            state.needed_until = Some(now + AFTER_LOSS);
        }
    }

    /// Passes a received copy to the channel on `stream`, or drops it if that channel has ended.
    pub(crate) fn receive(&self, stream: u64, frame: Bytes) {
        let outbox = self.state.lock().channels.get(&stream).and_then(Weak::upgrade);
        if let Some(outbox) = outbox {
            outbox.push_copy(frame);
        }
    }

    /// Tells whether a frame with a body of this length should be repeated. A long body is not
    /// repeated itself, but turns repetition on for the frames that follow it.
    fn is_needed(&self, body_len: usize, now: Instant) -> bool {
        let mut state = self.state.lock();
        if body_len >= LONG_BODY_LEN {
            state.needed_until = state.needed_until.max(Some(now + AFTER_LONG_BODY));
        }
        body_len <= BODY_LEN_MAX && state.needed_until.is_some_and(|until| now < until)
    }
}

impl Repeater {
    /// Creates the repeater for the channel on `stream`, and registers `outbox` to receive the
    /// peer's copies for that channel.
    pub(super) fn new(
        repetitions: &Arc<Repetitions>,
        stream: quinn::StreamId,
        outbox: &Arc<Outbox>,
    ) -> Self {
        let stream = u64::from(stream);
        let mut state = repetitions.state.lock();
        state.channels.retain(|_, outbox| outbox.strong_count() > 0);
        state.channels.insert(stream, Arc::downgrade(outbox));
        Self { repetitions: Arc::clone(repetitions), stream }
    }

    /// Sends a copy of the frame that `put` writes, if repetition is on, the body is short, the path is
    /// distant and few copies wait. Call this for long bodies too, because they turn repetition on.
    pub(super) fn repeat(&self, body_len: usize, put: impl FnOnce(&mut BytesMut)) {
        if !self.repetitions.is_needed(body_len, Instant::now()) {
            return;
        }

        let rtt = self.repetitions.quic.rtt();
        let turn = Arc::clone(&self.repetitions.waiting).try_acquire_owned();
        let Some(turn) = turn.ok().filter(|_| rtt >= RTT_MIN) else { return };

        let mut frame = BytesMut::new();
        put(&mut frame);
        let copy = Datagram::Repeated { stream: self.stream, frame: frame.freeze() };
        let quic = self.repetitions.quic.clone();
        tokio::spawn(async move {
            sleep(rtt / DELAY_DIVISOR).await;
            // A copy that cannot be sent is not missed: the original arrives on the stream.
            let _ = quic.send_datagram(copy.encode());
            drop(turn);
        });
    }
}
