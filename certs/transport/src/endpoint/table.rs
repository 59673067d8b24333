//! State of all peers by address: current connection, attempts, failures and whether to stay
//! connected.
//!
//! The table opens no sockets and runs no timers. Calls only need [`PeerTable::live`], which is
//! published as an immutable map after each change.
//!
//! A connection comes up with the peer's first heartbeat. That carries the peer's instance number,
//! which is random for each start: two connections with the same number are duplicates, and a new
//! number means a restart. Draining a connection means closing it when it has no more calls.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use certs::{identity::Identity, verify::ExpectedPeer};
use imbl::OrdMap;
use primitives::backoff::Backoff;
use rand::rngs::SmallRng;
use tokio::{
    sync::{Notify, SetOnce},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use super::path::{PathState, PeerPath};
use crate::{
    calls::link::LinkConnection,
    config::{LinkTarget, NetworkProfile},
    connections::heartbeat::{HeartbeatRate, Initiator, RecentPings},
    error::ConnectError,
};

/// Delay between connection attempts in a LAN. Restarted servers dial their peers themselves, so a
/// long delay would only slow agents down.
const LAN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

const WAN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(3));

/// Number of addresses without a connection above which the oldest one is forgotten. Addresses that
/// should stay connected or are being dialled count, but are never forgotten.
const FAILED_PEERS_MAX: usize = 1024;

/// [`PeerTable::retry_now`] does not restart an attempt that is younger than this, because QUIC
/// retransmits its first packet after about this time anyway.
const NEW_ATTEMPT_MAX: Duration = Duration::from_millis(500);

/// While any peer is connected, retries to the other peers are not urgent, and are spread over this
/// multiple of [`PeerTable::retry_spread`].
const CONNECTED_SPREAD_FACTOR: u32 = 8;

/// How long a peer may refuse connections after it has announced that it stops: the time to release
/// its agents, transfer the leadership and shut down. A refusal within this time is reported as "it
/// is stopping".
const STOP_TIME_MAX: Duration = Duration::from_secs(8);

/// Current connections by address.
pub(crate) type LiveConnections = OrdMap<SocketAddr, Arc<LinkConnection>>;

/// Result of a connection attempt. Waiting callers continue in the order in which they arrived.
pub(super) type DialOutcome = Arc<SetOnce<Result<(), ConnectError>>>;

pub(super) struct PeerTable {
    entries: BTreeMap<SocketAddr, PeerEntry>,
    live: LiveConnections,
    backoff: Backoff,
    /// Longest random delay between two retries while no peer is connected; zero if retries are not
    /// spread. See [`crate::LinkEndpoint::spread_retries`].
    pub(super) retry_spread: Duration,
    /// Time of the latest spread retry that was scheduled while no peer was connected. The next
    /// retry is scheduled after it, so that the peers are dialled one at a time.
    last_retry: Option<Instant>,
    /// Whether a peer has rejected the certificate of this node as revoked, and none has connected since.
    pub(super) is_revoked: bool,
    random: SmallRng,
}

#[derive(Default)]
struct PeerEntry {
    /// `Some` if the peer should stay connected: the token that stops the task that reconnects, and
    /// the datacenter in which the peer is expected.
    wanted: Option<(CancellationToken, Option<Datacenter>)>,
    /// Signals that the peer may be reachable again. A running attempt then starts over, and the
    /// task that reconnects ends its pause.
    retry_signal: Arc<Notify>,
    heartbeat_rate: HeartbeatRate,
    inbound_attempt: Option<Instant>,
    live: Option<ActiveConnection>,
    /// A second connection to the same process, which the peer has dialled and which is not used.
    /// It replaces `live` if that ends first: a peer that had already lost the preferred connection
    /// does not close the second one.
    spare: Option<Arc<LinkConnection>>,
    dialing: Option<DialAttempt>,
    /// Number of attempts that have failed since the last connection came up.
    failures: u32,
    /// Earliest time of the next attempt; `None` if it may start at once.
    not_before: Option<Instant>,
    /// Since when the peer is unreachable, and the latest reason. It is cleared when a connection
    /// comes up, and ignored while the peer is connected.
    down: Option<(Instant, Arc<str>)>,
    /// Whether the last attempt has failed because one side rejects the certificate of the other.
    is_rejected: bool,
    /// Until when the peer probably refuses connections because it is shutting down; `None` if the
    /// last connection ended for another reason.
    stopping_until: Option<Instant>,
    last_state: PeerSnapshot,
}

struct ActiveConnection {
    /// Since when the peer is connected. Changing to a duplicate connection does not reset it.
    since: Instant,
    instance: u64,
    connection: Arc<LinkConnection>,
}

#[derive(Clone)]
pub(super) struct DialAttempt {
    /// When the attempt was started or last restarted.
    since: Instant,
    /// The identity that the first caller expects. Callers that join the attempt may expect another
    /// one.
    pub(super) expect: ExpectedPeer,
    pub(super) outcome: DialOutcome,
}

/// What a connection knows about its peer: now, or at the time when the connection ended.
#[derive(Default, Clone)]
struct PeerSnapshot {
    peer: Option<Arc<Identity>>,
    last_heard: Option<Instant>,
    silent_since: Option<Instant>,
    heartbeat_payload: Bytes,
    unanswered_since: Option<Instant>,
    instance: Option<u64>,
    pings: RecentPings,
}

/// A connection or the attempt to open one.
pub(super) enum DialState {
    Connected(Arc<LinkConnection>),
    Dialing(DialAttempt),
}

/// What to do with the connection that is not used after a new one has come up. That is the old
/// connection, or the new one if the old one is preferred.
pub(super) enum DisplacedConnection {
    /// Leave it alone: there is no second connection, or the peer has dialled it and will close it.
    None,
    /// Close it when it has no more calls.
    Drain(Arc<LinkConnection>),
    /// Close it immediately.
    Close(Arc<LinkConnection>),
}

impl PeerTable {
    pub(super) fn new(profile: NetworkProfile, random: SmallRng) -> Self {
        let backoff = match profile {
            NetworkProfile::Lan => LAN_BACKOFF,
            NetworkProfile::Wan => WAN_BACKOFF,
        };
        Self {
            entries: BTreeMap::new(),
            live: LiveConnections::new(),
            backoff,
            retry_spread: Duration::ZERO,
            last_retry: None,
            is_revoked: false,
            random,
        }
    }

    pub(super) fn live(&self) -> &LiveConnections {
        &self.live
    }

    /// Marks a peer to stay connected; `None` if it was already marked. Otherwise the caller must
    /// start the task that reconnects. Returns the token that stops this task, and the signal that
    /// asks it for an immediate retry.
    pub(super) fn keep_connected(
        &mut self,
        to: &LinkTarget,
    ) -> Option<(CancellationToken, Arc<Notify>)> {
        let entry = self.entries.entry(to.addr).or_default();
        if entry.wanted.is_some() {
            return None;
        }
        let token = CancellationToken::new();
        entry.wanted = Some((token.clone(), to.expect.dc.clone()));
        let retry_signal = Arc::clone(&entry.retry_signal);
        self.assert_invariants(to.addr);
        Some((token, retry_signal))
    }

    /// Sets the heartbeat rate of a peer's current and later connections. Does nothing unless the
    /// peer should stay connected.
    pub(super) fn set_heartbeat_rate(&mut self, addr: SocketAddr, rate: HeartbeatRate) {
        let Some(entry) = self.entries.get_mut(&addr).filter(|entry| entry.wanted.is_some()) else {
            return;
        };
        entry.heartbeat_rate = rate;
        if let Some(up) = &entry.live {
            up.connection
                .heartbeat_rate
                .send_if_modified(|current| std::mem::replace(current, rate) != rate);
        }
        self.assert_invariants(addr);
    }

    /// Ends keeping a peer connected, and resets its heartbeat rate. The connection stays open for
    /// other uses. A peer that is neither connected nor being dialled is forgotten, with its backoff.
    pub(super) fn stop_keeping(&mut self, addr: SocketAddr) {
        self.set_heartbeat_rate(addr, HeartbeatRate::Off);
        let Some(entry) = self.entries.get_mut(&addr) else { return };
        if let Some((keep, _)) = entry.wanted.take() {
            keep.cancel();
        }
        if entry.live.is_none() && entry.dialing.is_none() {
            self.entries.remove(&addr);
        }
        self.assert_invariants(addr);
    }

    /// Records when a handshake arrived from `addr`. Does nothing unless that peer should stay
    /// connected.
    pub(super) fn note_inbound_attempt(&mut self, now: Instant, addr: SocketAddr) {
        if let Some(entry) = self.entries.get_mut(&addr).filter(|entry| entry.wanted.is_some()) {
            entry.inbound_attempt = Some(now);
        }
    }

    /// Ends keeping a peer connected. Returns the connection to close if the peer was kept
    /// connected and this node dialled it.
    pub(super) fn disconnect(&mut self, addr: SocketAddr) -> Option<Arc<LinkConnection>> {
        if self.is_wanted(addr) { self.disconnect_when_idle(addr) } else { None }
    }

    /// Like [`Self::disconnect`], but also returns a connection that this node only dialled for a
    /// call or a datagram.
    pub(super) fn disconnect_when_idle(&mut self, addr: SocketAddr) -> Option<Arc<LinkConnection>> {
        self.stop_keeping(addr);
        let up = self.entries.get(&addr)?.live.as_ref()?;
        (up.connection.initiator == Initiator::Local).then(|| Arc::clone(&up.connection))
    }

    /// Tells whether a peer should stay connected.
    pub(super) fn is_wanted(&self, addr: SocketAddr) -> bool {
        self.entries.get(&addr).is_some_and(|entry| entry.wanted.is_some())
    }

    /// Tells whether the peer closed its last connection because it is shutting down, less than
    /// `STOP_TIME_MAX` ago.
    pub(super) fn is_stopping(&self, now: Instant, addr: SocketAddr) -> bool {
        self.entries
            .get(&addr)
            .and_then(|entry| entry.stopping_until)
            .is_some_and(|until| now < until)
    }

    /// Tells whether this node keeps a peer connected, is dialling it, or has failed to dial it
    /// since the last connection came up. An earlier successful attempt does not count.
    pub(super) fn has_dialled(&self, addr: SocketAddr) -> bool {
        self.entries.get(&addr).is_some_and(|entry| {
            entry.wanted.is_some() || entry.dialing.is_some() || entry.failures > 0
        })
    }

    /// Returns the connection to a peer or the running attempt, and registers a new attempt if there is
    /// neither. Fails while the backoff after a failure lasts.
    ///
    /// A signal is only returned with a new attempt. The caller must then run the attempt, restart it
    /// whenever the signal is notified, and call [`Self::dial_ended`] at its end.
    pub(super) fn dial_state(
        &mut self,
        now: Instant,
        to: &LinkTarget,
    ) -> Result<(DialState, Option<Arc<Notify>>), ConnectError> {
        let entry = self.entries.entry(to.addr).or_default();
        if let Some(up) = &entry.live {
            return Ok((DialState::Connected(Arc::clone(&up.connection)), None));
        }
        if let Some(dialing) = &entry.dialing {
            return Ok((DialState::Dialing(dialing.clone()), None));
        }

        if let (Some(at), Some((_, last))) = (entry.not_before, &entry.down)
            && at > now
        {
            let retry_in = at.duration_since(now);
            return Err(ConnectError::BackingOff {
                addr: to.addr,
                last: Arc::clone(last),
                retry_in,
            });
        }

        let expect = to.expect.clone();
        let dialing = DialAttempt { since: now, expect, outcome: DialOutcome::default() };
        entry.dialing = Some(dialing.clone());
        Ok((DialState::Dialing(dialing), Some(Arc::clone(&entry.retry_signal))))
    }

    /// Notes the end of an attempt. `failure` is `None` after a success; an error marks the peer as
    /// down and starts its backoff.
    pub(super) fn dial_ended(
        &mut self,
        now: Instant,
        addr: SocketAddr,
        failure: Option<&ConnectError>,
    ) {
        debug_assert!(
            self.entries.get(&addr).is_some_and(|entry| entry.dialing.is_some()),
            "an attempt stays in the table until it ends: {addr}"
        );
        let Some(entry) = self.entries.get_mut(&addr) else { return };
        entry.dialing = None;
        entry.is_rejected = failure.is_some_and(ConnectError::is_rejection);
        let Some(error) = failure else { return };

        entry.failures = entry.failures.saturating_add(1);
        entry.not_before =
            Some(now + self.backoff.jittered_delay(entry.failures, &mut self.random));
        let since = entry.down.as_ref().map_or(now, |(since, _)| *since);
        entry.down = Some((since, error.to_string().into()));

        self.spread_retry(now, addr);
        self.evict_failed();
        self.assert_invariants(addr);
    }

    /// Starts to use a connection, unless an existing duplicate is preferred. `me` is the instance
    /// number of this node, and `instance` is that of the peer. Using it clears the peer's failures,
    /// and may reschedule the retries to other peers. The caller must drain or close the returned
    /// connection.
    pub(super) fn publish(
        &mut self,
        now: Instant,
        me: u64,
        connection: &Arc<LinkConnection>,
        instance: u64,
    ) -> DisplacedConnection {
        let entry = self.entries.entry(connection.addr).or_default();
        let (displaced, since) = match &entry.live {
            None => (DisplacedConnection::None, now),
            Some(up) if up.instance != instance => {
                (DisplacedConnection::Close(Arc::clone(&up.connection)), now)
            }
            Some(up)
                if prefers_new(me, instance, up.connection.initiator, connection.initiator) =>
            {
                (displaced_by(&up.connection), up.since)
            }
            Some(_) => {
                entry.spare =
                    (connection.initiator == Initiator::Remote).then(|| Arc::clone(connection));
                self.assert_invariants(connection.addr);
                return displaced_by(connection);
            }
        };
        entry.spare = None;

        // The losses of earlier connections still count, unless the peer has restarted.
        let previous = entry.live.as_ref().map(|up| PeerSnapshot::from_connection(&up.connection));
        let previous = previous.as_ref().unwrap_or(&entry.last_state);
        if previous.instance == Some(instance) {
            connection.heartbeat.lock().pings.inherit(&previous.pings);
        }

        let is_back = entry.live.is_none() && entry.wanted.is_some();
        connection.heartbeat_rate.send_replace(entry.heartbeat_rate);
        entry.live = Some(ActiveConnection { since, instance, connection: Arc::clone(connection) });
        entry.failures = 0;
        entry.not_before = None;
        entry.down = None;
        entry.is_rejected = false;
        self.is_revoked = false;
        let is_first = self.live.is_empty();
        self.live.insert(connection.addr, Arc::clone(connection));

        let spreads_retries = !self.retry_spread.is_zero();
        if is_back && !spreads_retries {
            self.retry_now(now, &connection.peer.dc);
        }
        if is_first && spreads_retries {
            self.postpone_retries(now);
        }

        self.assert_invariants(connection.addr);
        displaced
    }

    /// Delays the next attempt for a peer that has failed, if retries are spread.
    ///
    /// With a spread of 2 s and no connection, each retry follows 0 to 2 s after the previous retry
    /// to any peer. While another peer is connected, it is due in 0 to 16 s. A longer backoff still
    /// applies.
    fn spread_retry(&mut self, now: Instant, addr: SocketAddr) {
        if self.retry_spread.is_zero() {
            return;
        }
        let at = if self.live.is_empty() {
            let at = self.last_retry.unwrap_or(now).max(now) + self.jitter(self.retry_spread);
            *self.last_retry.insert(at)
        } else {
            now + self.jitter(self.retry_spread * CONNECTED_SPREAD_FACTOR)
        };
        if let Some(entry) = self.entries.get_mut(&addr) {
            entry.not_before = entry.not_before.max(Some(at));
        }
    }

    /// Reschedules the waiting retries with the longer spread. Called if retries are spread and the
    /// first peer is connected, because the other peers are then no longer urgent.
    fn postpone_retries(&mut self, now: Instant) {
        self.last_retry = None;
        let waiting = self.entries.iter().filter(|(_, entry)| entry.not_before.is_some());
        for addr in waiting.map(|(addr, _)| *addr).collect::<Vec<_>>() {
            self.spread_retry(now, addr);
        }
    }

    /// Lets all waiting retries start at once. Called if retries are spread and the last connection
    /// is lost, because this node then urgently needs another peer.
    fn resume_retries(&mut self) {
        for entry in self.entries.values_mut().filter(|entry| entry.dialing.is_none()) {
            if entry.not_before.take().is_some() {
                entry.retry_signal.notify_waiters();
            }
        }
    }

    /// Redials at once the peers in `dc` that should stay connected but are not, unless an attempt
    /// has just begun. Called when another peer there has connected: after a partition, the next
    /// QUIC packet and the next attempt would otherwise be seconds away.
    fn retry_now(&mut self, now: Instant, dc: &Datacenter) {
        let is_unreachable = |entry: &&mut PeerEntry| {
            let wanted = entry.wanted.as_ref().and_then(|(_, dc)| dc.as_ref());
            wanted == Some(dc) && entry.live.is_none()
        };

        for entry in self.entries.values_mut().filter(is_unreachable) {
            match &mut entry.dialing {
                Some(dialing) if now.duration_since(dialing.since) < NEW_ATTEMPT_MAX => continue,
                Some(dialing) => dialing.since = now,
                None => entry.not_before = None,
            }
            entry.retry_signal.notify_waiters();
        }
    }

    /// Notes that a connection was closed. Returns whether it was the current one. In that case an open
    /// spare connection takes over; without one, the peer is marked as down or forgotten.
    pub(super) fn connection_ended(
        &mut self,
        now: Instant,
        connection: &Arc<LinkConnection>,
        reason: Arc<str>,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(&connection.addr) else { return false };
        entry.spare.take_if(|spare| Arc::ptr_eq(spare, connection));
        let Some(up) = entry.live.as_mut().filter(|up| Arc::ptr_eq(&up.connection, connection))
        else {
            return false;
        };

        if let Some(spare) = entry.spare.take().filter(|spare| spare.quic.close_reason().is_none())
        {
            let pings = connection.heartbeat.lock().pings;
            spare.heartbeat.lock().pings.inherit(&pings);
            spare.heartbeat_rate.send_replace(entry.heartbeat_rate);
            self.live.insert(connection.addr, Arc::clone(&spare));
            up.connection = spare;
            self.assert_invariants(connection.addr);
            return true;
        }

        entry.live = None;
        entry.down = Some((now, reason));
        entry.stopping_until = connection.has_peer_stopped().then(|| now + STOP_TIME_MAX);
        entry.last_state = PeerSnapshot::from_connection(connection);
        self.live.remove(&connection.addr);

        // Unless the peer should stay connected, its entry is forgotten if the peer dialled (a
        // client will come back from another port), or if the connection was idle for half a
        // minute.
        let unused = connection.initiator == Initiator::Remote || connection.timed_out();
        let is_wanted = entry.wanted.is_some();
        if !is_wanted && entry.dialing.is_none() && unused {
            self.entries.remove(&connection.addr);
        }

        if self.live.is_empty() && !self.retry_spread.is_zero() {
            self.resume_retries();
        }
        if is_wanted {
            self.spread_retry(now, connection.addr);
        }
        self.evict_failed();

        self.assert_invariants(connection.addr);
        true
    }

    /// Allows the next attempt immediately, but neither starts it nor wakes the task that reconnects.
    pub(super) fn reset_backoff(&mut self, addr: SocketAddr) {
        if let Some(entry) = self.entries.get_mut(&addr) {
            entry.not_before = None;
        }
    }

    /// Returns the state of all peers, sorted by address.
    pub(super) fn paths(&self) -> Vec<PeerPath> {
        self.entries.iter().filter_map(|(addr, entry)| entry.path(*addr)).collect()
    }

    /// Returns a random duration up to `longest`.
    pub(super) fn jitter(&mut self, longest: Duration) -> Duration {
        use rand::RngExt;
        longest.mul_f64(self.random.random_range(0.0..1.0))
    }

    /// Forgets the peer that has been down the longest, if more than [`FAILED_PEERS_MAX`] peers
    /// have no connection. Skips peers that should stay connected or are being dialled.
    fn evict_failed(&mut self) {
        let idle = |entry: &PeerEntry| {
            entry.wanted.is_none() && entry.live.is_none() && entry.dialing.is_none()
        };
        if self.entries.len() - self.live.len() <= FAILED_PEERS_MAX {
            return;
        }

        let oldest = self
            .entries
            .iter()
            .filter(|(_, entry)| idle(entry))
            .min_by_key(|(_, entry)| entry.down.as_ref().map(|(since, _)| *since))
            .map(|(addr, _)| *addr);
        if let Some(addr) = oldest {
            self.entries.remove(&addr);
            self.assert_invariants(addr);
        }
    }

    /// Checks the entry that has changed. A server has thousands of entries, so the others are skipped.
    fn assert_invariants(&self, addr: SocketAddr) {
        if !cfg!(debug_assertions) {
            return;
        }

        let entry = self.entries.get(&addr);
        let current = entry.and_then(|entry| entry.live.as_ref());
        debug_assert_eq!(
            self.live.get(&addr).map(Arc::as_ptr),
            current.map(|up| Arc::as_ptr(&up.connection)),
            "calls find exactly the current connection of a peer: {addr}"
        );
        debug_assert!(self.live.len() <= self.entries.len(), "each connected peer has an entry");

        if let Some(entry) = entry {
            entry.assert_invariants(addr);
        }
    }
}

/// Tells whether a new connection replaces the old one to the same process. `me` and `peer` are
/// instance numbers. Both sides keep the same connection: the one dialled by the smaller instance,
/// or the newer one if one side dialled both.
fn prefers_new(me: u64, peer: u64, old: Initiator, new: Initiator) -> bool {
    let preferred = if me <= peer { Initiator::Local } else { Initiator::Remote };
    old == new || new == preferred
}

/// Returns what to do with an unused duplicate. Only the side that dialled it drains it.
fn displaced_by(duplicate: &Arc<LinkConnection>) -> DisplacedConnection {
    match duplicate.initiator {
        Initiator::Local => DisplacedConnection::Drain(Arc::clone(duplicate)),
        Initiator::Remote => DisplacedConnection::None,
    }
}

impl PeerSnapshot {
    fn from_connection(connection: &LinkConnection) -> Self {
        let heartbeat = connection.heartbeat.lock();
        Self {
            peer: Some(Arc::clone(&connection.peer)),
            last_heard: Some(heartbeat.last_heard),
            silent_since: Some(heartbeat.silent_since(Instant::now())),
            unanswered_since: heartbeat.unanswered_since,
            heartbeat_payload: heartbeat.payload.clone(),
            instance: connection.instance.get().copied(),
            pings: heartbeat.pings,
        }
    }
}

impl PeerEntry {
    fn assert_invariants(&self, addr: SocketAddr) {
        debug_assert!(
            self.wanted.is_some() || self.heartbeat_rate == HeartbeatRate::Off,
            "only a peer that should stay connected is monitored: {addr}"
        );
        debug_assert!(
            self.down.is_some() || (self.failures == 0 && self.not_before.is_none()),
            "a backoff has the reason with which it rejects calls: {addr}"
        );

        let Some(up) = &self.live else {
            debug_assert!(self.spare.is_none(), "a spare needs a current connection: {addr}");
            return;
        };
        debug_assert_eq!(up.connection.addr, addr, "a connection is stored under its own address");
        debug_assert_eq!(
            up.connection.instance.get(),
            Some(&up.instance),
            "the current connection is up, and leads to the recorded instance: {addr}"
        );
        debug_assert!(
            *up.connection.heartbeat_rate.borrow() == self.heartbeat_rate,
            "the current connection has the heartbeat rate of its peer: {addr}"
        );

        let Some(spare) = &self.spare else { return };
        debug_assert!(
            !Arc::ptr_eq(spare, &up.connection) && spare.instance.get() == Some(&up.instance),
            "a spare is a second connection to the same process: {addr}"
        );
        debug_assert_eq!(
            spare.initiator,
            Initiator::Remote,
            "the peer has dialled a spare: {addr}"
        );
    }

    /// Returns the peer's state for `LinkEndpoint::paths`; `None` if it was neither connected nor
    /// dialled yet.
    fn path(&self, addr: SocketAddr) -> Option<PeerPath> {
        let (state, rtt, last) = match (&self.live, &self.dialing, &self.down) {
            (Some(up), _, _) => {
                let state = PathState::Up { since: up.since };
                (
                    state,
                    Some(up.connection.quic.rtt()),
                    PeerSnapshot::from_connection(&up.connection),
                )
            }
            (None, Some(_), down) => {
                (PathState::Dialing { after: down.clone() }, None, self.last_state.clone())
            }
            (None, None, Some((since, reason))) => {
                let state = PathState::Down { since: *since, reason: Arc::clone(reason) };
                (state, None, self.last_state.clone())
            }
            (None, None, None) => return None,
        };

        let (heartbeats, heartbeats_lost) = last.pings.counts();
        Some(PeerPath {
            peer: last.peer,
            addr,
            state,
            is_rejected: self.is_rejected && self.live.is_none(),
            rtt,
            heartbeats,
            heartbeats_lost,
            last_heard: last.last_heard,
            silent_since: last.silent_since,
            unanswered_since: last.unanswered_since,
            inbound_attempt: self.inbound_attempt,
            heartbeat_payload: last.heartbeat_payload,
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_with_jitter() {
        let mut random = SmallRng::seed_from_u64(7);
        for (failures, full) in [(1, 100), (2, 200), (3, 400), (4, 800), (5, 1000), (99, 1000)] {
            let wait = LAN_BACKOFF.jittered_delay(failures, &mut random);
            let full = Duration::from_millis(full);
            assert!(wait >= full / 2 && wait < full, "{failures}: {wait:?}");
        }
    }
}
