//! Congestion control on the WAN: BBR, with a window that keeps the queue of the slowest line short.
//!
//! A loss says little on a distant path, so Cubic is far too slow there. But the window of quinn's BBR grows
//! with each acknowledged byte while a connection is mostly idle. A long reply would then leave at once, and
//! all calls and heartbeats would wait behind it. [`QueueLimit`] therefore follows the delay, as FAST TCP does
//! (Wei, Jin, Low, Hegde 2006).
//!
//! The window, the number of bytes that may be in flight, shrinks for other traffic that fills the
//! queue. Below [`WINDOW_FAIR`] it only does so if the queue is long or overflows: on a slow line,
//! that window alone is a queue of seconds.

use std::{
    any::Any,
    sync::Arc,
    time::{Duration, Instant},
};

use quinn::congestion::{BbrConfig, Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// The window in bytes that a connection keeps against other traffic, unless the queue exceeds
/// [`QUEUE_MAX`] or overflows. With a round trip of 80 ms, it carries about 25 Mbit/s.
const WINDOW_FAIR: f64 = (256 << 10) as f64;

/// Smallest window in bytes. Its six packets are enough to detect a loss without a timeout.
const WINDOW_MIN: f64 = (8 << 10) as f64;

/// Initial window in bytes, which is sent before anything is known about the line. At 200 kbit/s it
/// delays the heartbeats of all connections by 1.3 s, which they tolerate. Without a queue, the
/// window reaches [`WINDOW_FAIR`] in three round trips.
const WINDOW_START: f64 = (32 << 10) as f64;

/// The tolerated queueing delay, as a share of the shortest round trip.
const QUEUE_SHARE: f64 = 0.0625;

/// A queueing delay up to this long is always tolerated, because a busy process causes such delays
/// without any queue.
const QUEUE_MIN: Duration = Duration::from_millis(5);

/// The queueing delay that is tolerated while the window is below [`WINDOW_FAIR`], unless the queue
/// has recently overflowed.
const QUEUE_MAX: Duration = Duration::from_millis(100);

/// How strongly the window reacts to the distance from the target round trip. Without a queue, a
/// large window grows by `GAIN * QUEUE_SHARE`, an eighth, in each round trip. It grows by more if
/// the round trip is below 80 ms.
const GAIN: f64 = 2.0;

/// An acknowledgement shrinks the window by at most this share of the acknowledged bytes. So it
/// still frees some room, in which heartbeats can be sent.
const SHRINK_MAX: f64 = 0.75;

/// Acknowledgements only change the window if at least this share of it was in flight within the
/// last round trip. Otherwise, the delay says nothing about whether the window is too large or too
/// small.
const USED_SHARE_MIN: f64 = 0.25;

/// The shortest round trip is forgotten after one to two periods of this length, because routes
/// change. An overflow of the queue is remembered for one period.
const PERIOD: Duration = Duration::from_secs(30);

pub(crate) struct WanCongestion;

struct LimitedBbr {
    bbr: Box<dyn Controller>,
    limit: QueueLimit,
}

/// An upper limit for BBR's window, which shrinks when the round trip shows a growing queue.
#[derive(Clone)]
struct QueueLimit {
    /// Maximum number of bytes in flight; at least [`WINDOW_MIN`].
    window: f64,
    /// Acknowledgements only change the window until this time: one round trip after
    /// [`USED_SHARE_MIN`] of it was last in flight.
    used_until: Instant,
    period_end: Instant,
    /// The shortest round trip of the previous [`PERIOD`], and of the current one.
    shortest: [Duration; 2],
    /// The shortest round trip of the connection. It is never forgotten, so that a standing queue
    /// does not become the base to which [`QUEUE_MAX`] is added.
    shortest_ever: Duration,
    /// The smoothed round-trip time at the last acknowledgement.
    latest: Duration,
    /// Until this time, even a small window tolerates only a short queue, because the queue has
    /// recently overflowed.
    careful_until: Instant,
}

impl ControllerFactory for WanCongestion {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let bbr = Arc::new(BbrConfig::default()).build(now, mtu);
        Box::new(LimitedBbr { bbr, limit: QueueLimit::new(now) })
    }
}

impl QueueLimit {
    fn new(now: Instant) -> Self {
        Self {
            window: WINDOW_START,
            used_until: now,
            period_end: now + PERIOD,
            shortest: [Duration::MAX; 2],
            shortest_ever: Duration::MAX,
            latest: Duration::ZERO,
            careful_until: now,
        }
    }

    /// Adjusts the window after `bytes` were acknowledged. `rtt` is the smoothed round-trip time.
    ///
    /// With a target of 85 ms, a round trip of 80 ms adds 2 × (85/80 - 1) = 0.125 bytes for each
    /// acknowledged byte, and a round trip of 100 ms removes 0.3 bytes.
    fn acknowledge(&mut self, now: Instant, bytes: u64, rtt: Duration) {
        if now >= self.period_end {
            self.shortest = [self.shortest[1], rtt];
            self.period_end = now + PERIOD;
        }
        self.shortest[1] = self.shortest[1].min(rtt);
        self.latest = rtt;
        self.shortest_ever = self.shortest_ever.min(rtt);
        if now < self.used_until && !rtt.is_zero() {
            let change =
                (GAIN * (self.target(now).div_duration_f64(rtt) - 1.0)).clamp(-SHRINK_MAX, 1.0);
            self.window = (self.window + bytes as f64 * change).max(WINDOW_MIN);
        }
    }

    /// Shrinks the window by the lost bytes if the round trip shows a queue, which has then
    /// probably overflowed. Other losses are ignored, because distant paths also lose packets at
    /// random.
    fn lose(&mut self, now: Instant, bytes: u64) {
        if self.latest > self.with_short_queue() {
            self.window = (self.window - bytes as f64).max(WINDOW_MIN);
            self.careful_until = now + PERIOD;
        }
    }

    /// Returns the round-trip time at which the window stays as it is.
    fn target(&self, now: Instant) -> Duration {
        if self.window < WINDOW_FAIR && now >= self.careful_until {
            return self.with_short_queue().max(self.shortest_ever + QUEUE_MAX);
        }
        self.with_short_queue()
    }

    /// Returns the shortest recent round trip plus the tolerated queueing delay: 160 + 10 ms, or
    /// 40 + 5 ms because of [`QUEUE_MIN`].
    fn with_short_queue(&self) -> Duration {
        let shortest = self.shortest[0].min(self.shortest[1]).min(self.latest);
        shortest + shortest.mul_f64(QUEUE_SHARE).max(QUEUE_MIN)
    }

    /// Lets acknowledgements change the window for one more round trip, if the `bytes` in flight
    /// are at least [`USED_SHARE_MIN`] of the window. The reaction to losses does not depend on
    /// this.
    fn note_flight(&mut self, now: Instant, bytes: u64) {
        if bytes as f64 >= self.window * USED_SHARE_MIN {
            self.used_until = now + self.latest;
        }
    }
}

impl Controller for LimitedBbr {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.bbr.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.bbr.on_ack(now, sent, bytes, idle, rtt);
        self.limit.acknowledge(now, bytes, rtt.get());
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, last_packet: Option<u64>) {
        self.bbr.on_end_acks(now, in_flight, idle, last_packet);
        self.limit.note_flight(now, in_flight);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.bbr.on_congestion_event(now, sent, persistent, lost);
        self.limit.lose(now, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.bbr.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.bbr.window().min(self.limit.window as u64)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { bbr: self.bbr.clone_box(), limit: self.limit.clone() })
    }

    fn initial_window(&self) -> u64 {
        self.bbr.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTT: Duration = Duration::from_millis(80);

    /// Sends full windows over a line that carries `capacity` bytes in `rtt`. Returns the share of the window that fits.
    fn send(limit: &mut QueueLimit, now: &mut Instant, rtt: Duration, capacity: f64) -> f64 {
        let end = *now + 3 * PERIOD;
        while *now < end && (*now + 2 * PERIOD < end || limit.window < capacity) {
            let queued = rtt.mul_f64((limit.window / capacity).max(1.0));
            *now += queued / 10;
            limit.acknowledge(*now, limit.window as u64 / 10, queued);
            limit.note_flight(*now, limit.window as u64);
        }
        capacity / limit.window
    }

    #[test]
    fn the_window_follows_the_line_also_to_a_longer_route() {
        let mut now = tokio::time::Instant::now().into_std();
        let mut limit = QueueLimit::new(now);
        limit.acknowledge(now, 100, RTT);
        for (rtt, capacity) in [(RTT, 10e6), (2 * RTT, 4e6)] {
            let fitting = send(&mut limit, &mut now, rtt, capacity);
            assert!((0.8..=1.0).contains(&fitting), "{rtt:?}: {fitting}");
        }
    }

    #[test]
    fn the_window_yields_to_other_traffic_and_recovers() {
        let mut now = tokio::time::Instant::now().into_std();
        let mut limit = QueueLimit::new(now);
        limit.acknowledge(now, 100, RTT);
        for _ in 0..100 {
            now += RTT;
            limit.note_flight(now, limit.window as u64);
            for _ in 0..100 {
                limit.acknowledge(now, limit.window as u64 / 100, 2 * RTT);
            }
        }
        assert!((0.99..1.01).contains(&(limit.window / WINDOW_FAIR)), "{}", limit.window);
        assert!(send(&mut limit, &mut now, RTT, 10e6) <= 1.0);
    }

    #[test]
    fn short_messages_do_not_change_the_window() {
        let mut now = tokio::time::Instant::now().into_std();
        let mut limit = QueueLimit::new(now);
        for number in 0..100_000 {
            now += RTT;
            limit.acknowledge(now, 1000, RTT * (1 + number % 3));
            limit.note_flight(now, 1000);
        }
        assert_eq!(limit.window, WINDOW_START);
    }
}
