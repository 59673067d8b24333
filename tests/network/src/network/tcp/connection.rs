//! A model of TCP that has what programs notice: order, delays by retransmissions, back-pressure, resets and timeouts.
//!
//! ```text
//! client                          server
//!   | -- 0: SYN ------------------> |
//!   | <------------------- ack 0 -- |
//!   | -- 1: data -- x               |
//!   | -- 2: data -----------------> |
//!   | <------------------- ack 2 -- |   a later segment has arrived, so 1 is lost (RFC 8985)
//!   | -- 1: data -----------------> |
//! ```
//!
//! The window grows and is halved as in RFC 5681. A segment without a later one is repeated after a timeout, which doubles
//! (RFC 6298). There are no keepalive probes.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    task::{Poll, Waker},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use tokio::io::ReadBuf;

use super::TcpSettings;
use crate::{EventQueue, Links};

/// Length of the IPv4 and TCP headers.
const HEADERS_LEN: usize = 40;

/// Size of the buffers for unsent and for unread data.
const BUFFER_LEN: usize = 1 << 20;

/// Linux's values: the first window in segments, and the timeouts for a SYN and, at least, for other segments.
const WINDOW_START: f64 = 10.0;
const SYN_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_MIN: Duration = Duration::from_millis(200);

/// The timeout doubles at most this often.
const BACKOFFS_MAX: u32 = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// Whether a server listens on the port of a new connection.
pub(super) enum SynResponse {
    Accepted,
    Closed,
}

#[derive(Debug)]
pub(super) struct Connection {
    settings: TcpSettings,
    ends: [End; 2],
    /// Packets in transit, with their receivers.
    packets: EventQueue<(Side, Packet)>,
    /// Whether a NAT has forgotten the client's port.
    is_untranslated: bool,
    waiting: Vec<Waker>,
    has_changed: bool,
}

#[derive(Debug, Clone)]
enum Segment {
    Syn,
    Data(Bytes),
    Fin,
}

#[derive(Debug)]
enum Packet {
    Segment {
        number: u64,
        segment: Segment,
    },
    /// Acknowledges a segment, and all segments below `next`.
    Ack {
        number: u64,
        next: u64,
    },
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EndState {
    /// The client waits for the acknowledgement of its SYN, the server for the SYN.
    Opening,
    Open,
    /// The kernel has forgotten the connection.
    Failed(ErrorKind),
}

#[derive(Debug)]
struct End {
    addr: SocketAddr,
    state: EndState,
    /// Whether a stream or a backlog refers to this end.
    is_held: bool,
    sender: Sender,
    receiver: Receiver,
}

#[derive(Debug, Default)]
struct Sender {
    unsent: BytesMut,
    is_shut_down: bool,
    has_sent_fin: bool,
    next_number: u64,
    /// Segments with the time at which they were last sent.
    unacknowledged: BTreeMap<u64, (Segment, Duration)>,
    /// In segments.
    window: f64,
    /// The number of the first segment after the last reduction of the window; `None` during the slow start.
    recovered_at: Option<u64>,
    rtt: Option<Duration>,
    backoffs: u32,
    /// Since when the oldest segment is the oldest one.
    waiting_since: Duration,
}

#[derive(Debug, Default)]
struct Receiver {
    next_number: u64,
    out_of_order: BTreeMap<u64, Segment>,
    unread: BytesMut,
    is_finished: bool,
}

impl Side {
    const BOTH: [Self; 2] = [Self::Client, Self::Server];

    fn peer(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

impl Connection {
    pub(super) fn new(client: SocketAddr, server: SocketAddr, settings: TcpSettings) -> Self {
        let end = |addr, is_held| End {
            addr,
            state: EndState::Opening,
            is_held,
            sender: Sender { window: WINDOW_START, ..Sender::default() },
            receiver: Receiver::default(),
        };
        Self {
            settings,
            ends: [end(client, true), end(server, false)],
            packets: EventQueue::default(),
            is_untranslated: false,
            waiting: Vec::new(),
            has_changed: false,
        }
    }

    pub(super) fn poll_open(&mut self) -> Poll<io::Result<()>> {
        match self.end(Side::Client).state {
            EndState::Opening => Poll::Pending,
            EndState::Open => Poll::Ready(Ok(())),
            EndState::Failed(error) => Poll::Ready(Err(error.into())),
        }
    }

    pub(super) fn poll_read(&mut self, side: Side, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let End { receiver, state, .. } = self.end(side);
        if !receiver.unread.is_empty() || receiver.is_finished {
            let len = receiver.unread.len().min(buf.remaining());
            buf.put_slice(&receiver.unread.split_to(len));
            return Poll::Ready(Ok(()));
        }
        match *state {
            EndState::Failed(error) => Poll::Ready(Err(error.into())),
            EndState::Opening | EndState::Open => Poll::Pending,
        }
    }

    pub(super) fn poll_write(&mut self, side: Side, data: &[u8]) -> Poll<io::Result<usize>> {
        let End { sender, state, .. } = self.end(side);
        let free = BUFFER_LEN - sender.unsent.len();
        match *state {
            EndState::Failed(error) => Poll::Ready(Err(error.into())),
            _ if sender.is_shut_down => Poll::Ready(Err(ErrorKind::BrokenPipe.into())),
            _ if free == 0 => Poll::Pending,
            _ => {
                let len = free.min(data.len());
                sender.unsent.extend_from_slice(&data[..len]);
                Poll::Ready(Ok(len))
            }
        }
    }

    pub(super) fn shut_down(&mut self, side: Side) {
        self.end(side).sender.is_shut_down = true;
    }

    pub(super) fn close(&mut self, side: Side) {
        self.shut_down(side);
        self.end(side).is_held = false;
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.ends.iter().all(|end| !end.is_held)
    }

    pub(super) fn remove_host(&mut self, host: IpAddr) {
        for side in Side::BOTH {
            let end = self.end(side);
            let is_known = side == Side::Client || end.state != EndState::Opening;
            if end.addr.ip() == host && is_known {
                end.state = EndState::Failed(ErrorKind::NetworkDown);
            }
        }
    }

    pub(super) fn change_nat_port(&mut self, host: IpAddr) {
        self.is_untranslated |= self.end(Side::Client).addr.ip() == host;
    }

    pub(super) fn wake_on_change(&mut self, waker: &Waker) {
        if !self.waiting.iter().any(|known| known.will_wake(waker)) {
            self.waiting.push(waker.clone());
        }
    }

    /// Returns the waiting tasks if anything has changed since the last call.
    pub(super) fn take_woken(&mut self) -> Vec<Waker> {
        let has_changed = std::mem::take(&mut self.has_changed);
        if has_changed { std::mem::take(&mut self.waiting) } else { Vec::new() }
    }

    /// Returns when [`Self::step`] has something to do.
    pub(super) fn next_time(&self) -> Option<Duration> {
        let timeouts = Side::BOTH.map(|side| [self.retry_at(side), self.fail_at(side)]);
        timeouts.into_iter().flatten().chain([self.packets.next_time()]).flatten().min()
    }

    /// Handles a packet or the timeouts that are due. `is_on` tells whether a host is switched on.
    pub(super) fn step(
        &mut self,
        now: Duration,
        links: &mut Links,
        is_on: impl Fn(IpAddr) -> bool,
        accept: impl FnOnce(SocketAddr, SocketAddr) -> SynResponse,
    ) {
        self.has_changed = true;
        let Some((_, (side, packet))) = self.packets.pop_until(now) else {
            return Side::BOTH.into_iter().for_each(|side| self.handle_timeouts(now, side, links));
        };
        let is_syn = matches!(packet, Packet::Segment { segment: Segment::Syn, .. });
        let [client, server] = &mut self.ends;
        if is_syn
            && server.state == EndState::Opening
            && let SynResponse::Accepted = accept(client.addr, server.addr)
        {
            (server.state, server.is_held) = (EndState::Open, true);
            // The handshake also tells the server the round-trip time.
            let sent_at = client.sender.unacknowledged.get(&0).map_or(now, |(_, at)| *at);
            server.sender.rtt = Some(2 * now.saturating_sub(sent_at));
        }
        let is_unknown = match self.end(side).state {
            EndState::Opening => side == Side::Server,
            EndState::Open => side == Side::Server && self.is_untranslated,
            EndState::Failed(_) => true,
        };
        let is_reset = matches!(packet, Packet::Reset);
        if is_unknown && !is_reset && is_on(self.end(side).addr.ip()) {
            self.send(now, side, Packet::Reset, links);
        } else if !is_unknown && (is_reset || !self.is_untranslated) {
            self.receive(now, side, packet, links);
        }
        self.transmit(now, links);
    }

    /// Sends new segments, as far as the window and the receiver's buffer allow.
    pub(super) fn transmit(&mut self, now: Duration, links: &mut Links) {
        for side in Side::BOTH {
            while let Some(segment) = self.next_segment(side) {
                let sender = &mut self.end(side).sender;
                if sender.unacknowledged.is_empty() {
                    sender.waiting_since = now;
                }
                let number = sender.next_number;
                sender.next_number += 1;
                self.send_segment(now, side, number, segment, links);
            }
        }
    }

    fn next_segment(&mut self, side: Side) -> Option<Segment> {
        let has_room = self.end(side.peer()).receiver.unread.len() < BUFFER_LEN;
        let len_max = self.settings.segment_len_max;
        let End { sender, state, .. } = self.end(side);
        match state {
            EndState::Opening if side == Side::Client && sender.next_number == 0 => {
                Some(Segment::Syn)
            }
            EndState::Opening | EndState::Failed(_) => None,
            EndState::Open if sender.unacknowledged.len() as f64 >= sender.window => None,
            EndState::Open if !sender.unsent.is_empty() => has_room.then(|| {
                Segment::Data(sender.unsent.split_to(len_max.min(sender.unsent.len())).freeze())
            }),
            EndState::Open if sender.is_shut_down && !sender.has_sent_fin => {
                sender.has_sent_fin = true;
                Some(Segment::Fin)
            }
            EndState::Open => None,
        }
    }

    fn receive(&mut self, now: Duration, side: Side, packet: Packet, links: &mut Links) {
        let end = self.end(side);
        match packet {
            Packet::Reset if end.state == EndState::Opening => {
                end.state = EndState::Failed(ErrorKind::ConnectionRefused);
            }
            Packet::Reset => end.state = EndState::Failed(ErrorKind::ConnectionReset),
            Packet::Segment { segment: Segment::Data(_), .. } if !end.is_held => {
                end.state = EndState::Failed(ErrorKind::ConnectionAborted);
                self.send(now, side, Packet::Reset, links);
            }
            Packet::Segment { number, segment } => {
                let next = end.receiver.add(number, segment);
                self.send(now, side, Packet::Ack { number, next }, links);
            }
            Packet::Ack { number, next } => {
                end.state = EndState::Open;
                for (number, segment) in end.sender.acknowledge(now, number, next) {
                    self.send_segment(now, side, number, segment, links);
                }
            }
        }
    }

    fn handle_timeouts(&mut self, now: Duration, side: Side, links: &mut Links) {
        if self.fail_at(side).is_some_and(|at| at <= now) {
            self.end(side).state = EndState::Failed(ErrorKind::TimedOut);
        } else if self.retry_at(side).is_some_and(|at| at <= now) {
            let sender = &mut self.end(side).sender;
            let (number, (segment, _)) = sender.unacknowledged.pop_first().expect("a segment");
            sender.backoffs = BACKOFFS_MAX.min(sender.backoffs + 1);
            sender.reduce_window(number);
            self.send_segment(now, side, number, segment, links);
        }
    }

    fn retry_at(&self, side: Side) -> Option<Duration> {
        let End { sender, state, .. } = &self.ends[side as usize];
        let (_, (_, sent_at)) = sender.unacknowledged.first_key_value()?;
        let timeout = sender.rtt.map_or(SYN_TIMEOUT, |rtt| rtt + rtt.max(TIMEOUT_MIN));
        let at = (*sent_at).max(sender.waiting_since) + timeout * (1 << sender.backoffs);
        (!matches!(state, EndState::Failed(_))).then_some(at)
    }

    fn fail_at(&self, side: Side) -> Option<Duration> {
        let End { sender, state, .. } = &self.ends[side as usize];
        let is_waiting = *state == EndState::Open && !sender.unacknowledged.is_empty();
        is_waiting.then(|| sender.waiting_since + self.settings.acknowledge_timeout)
    }

    fn send_segment(
        &mut self,
        now: Duration,
        side: Side,
        number: u64,
        segment: Segment,
        links: &mut Links,
    ) {
        self.end(side).sender.unacknowledged.insert(number, (segment.clone(), now));
        self.send(now, side, Packet::Segment { number, segment }, links);
    }

    fn send(&mut self, now: Duration, side: Side, packet: Packet, links: &mut Links) {
        self.has_changed = true;
        let len = match &packet {
            Packet::Segment { segment: Segment::Data(data), .. } => data.len(),
            _ => 0,
        };
        let addrs = (self.end(side).addr, self.end(side.peer()).addr);
        if let Some(arrival) = links.send_with_headers(now, addrs, len, HEADERS_LEN) {
            self.packets.push(arrival, (side.peer(), packet));
        }
    }

    fn end(&mut self, side: Side) -> &mut End {
        &mut self.ends[side as usize]
    }
}

impl Sender {
    /// Removes acknowledged segments. Returns the segments that count as lost, because they were sent before this one.
    fn acknowledge(&mut self, now: Duration, number: u64, next: u64) -> Vec<(u64, Segment)> {
        let oldest = self.unacknowledged.keys().next().copied();
        let acknowledged = self.unacknowledged.remove(&number);
        self.unacknowledged = self.unacknowledged.split_off(&next);
        if self.unacknowledged.keys().next().copied() != oldest {
            (self.waiting_since, self.backoffs) = (now, 0);
        }
        let Some((_, sent_at)) = acknowledged else { return Vec::new() };
        let sample = now.saturating_sub(sent_at);
        self.rtt = Some(self.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        self.window += if self.recovered_at.is_none() { 1.0 } else { 1.0 / self.window };
        let earlier = self.unacknowledged.range(..number).filter(|(_, (_, at))| *at <= sent_at);
        let lost: Vec<_> =
            earlier.map(|(number, (segment, _))| (*number, segment.clone())).collect();
        lost.iter().for_each(|(number, _)| self.reduce_window(*number));
        lost
    }

    /// Halves the window, once for all losses of a round trip.
    fn reduce_window(&mut self, lost: u64) {
        if self.recovered_at.is_none_or(|number| lost >= number) {
            self.window = (self.window / 2.0).max(2.0);
            self.recovered_at = Some(self.next_number);
        }
    }
}

impl Receiver {
    /// Returns the number of the first missing segment.
    fn add(&mut self, number: u64, segment: Segment) -> u64 {
        if number >= self.next_number {
            self.out_of_order.insert(number, segment);
        }
        while let Some(segment) = self.out_of_order.remove(&self.next_number) {
            self.next_number += 1;
            match segment {
                Segment::Syn => {}
                Segment::Data(data) => self.unread.extend_from_slice(&data),
                Segment::Fin => self.is_finished = true,
            }
        }
        self.next_number
    }
}
