//! Simulates all servers of one datacenter and the servers that they monitor, without
//! sockets or clocks. A model of the heartbeats (the real ones are in `transport`) determines the
//! state of the connections. The model leaves out the rapid repetitions of a ping, so it loses a
//! connection more easily than the real link.
//!
//! ```text
//!   ping every second --- lost? --- pong after a round trip --- lost?   none for 1.9 s: lost,
//!   unanswered for longer than usual: every 250 ms                      dialled until it is up
//! ```

use std::collections::VecDeque;

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{Link, Links};
use topology::{NodeId, NodeRole};

use super::super::*;

/// The time step.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// The interval between checks while something changes, or while a heartbeat is missing.
/// Otherwise, the health does not depend on it.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Heartbeats of a monitored connection, as in `transport`.
const PING: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1900);
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
const DIAL_PAUSE_MAX: Duration = Duration::from_secs(3);

/// The network between a local server and a remote one.
struct PathNetwork<'a> {
    links: &'a mut Links,
    from: SocketAddr,
    to: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathCondition {
    /// The server responds.
    Open,
    /// The server is killed or suspended. Packets in transit still arrive.
    Silent,
    /// Nothing arrives any more.
    Cut,
}

/// A connection of a local server.
struct SimulatedPath {
    up: bool,
    /// When the oldest unanswered ping was sent.
    unanswered_since: Option<Duration>,
    last_ping: Duration,
    last_heard: Duration,
    /// Arrival times of responses.
    pongs: VecDeque<(Duration, u32)>,
    /// Whether the last pings were answered, newest first.
    window: VecDeque<bool>,
    sent: u32,
    /// When the connection attempt ends, and whether it succeeds.
    dial_result: (Duration, bool),
    /// How often the connection was lost.
    failures: u32,
    /// When the next event happens.
    due: Duration,
}

/// A server of the local datacenter.
pub(super) struct SimulatedObserver {
    name: NodeName,
    monitor: DatacenterMonitor,
    peers: BTreeSet<NodeName>,
    paths: BTreeMap<SocketAddr, SimulatedPath>,
    next_check: Duration,
    /// The last health of each datacenter, and when it changed.
    pub(super) health: BTreeMap<Datacenter, (DatacenterHealth, Duration)>,
    /// Every datacenter that was ever marked as lost.
    pub(super) lost: BTreeSet<Datacenter>,
}

/// The servers of datacenter 1 and their connections.
pub(super) struct MonitorSimulation {
    pub(super) now: Duration,
    pub(super) observers: Vec<SimulatedObserver>,
    members: Vec<PoolMember>,
    links: Links,
    rng: SmallRng,
    /// Servers that do not respond or are unreachable.
    silent: BTreeMap<SocketAddr, PathCondition>,
    /// The indexes of isolated observers.
    isolated: BTreeSet<usize>,
}

pub(super) fn dc(number: u8) -> Datacenter {
    Datacenter::new(format!("dc{number}")).unwrap()
}

pub(super) fn addr(dc: u8, server: u8) -> SocketAddr {
    SocketAddr::from(([10, dc, 0, server], 8302))
}

fn profile(number: u8, server: u8) -> MemberProfile {
    MemberProfile {
        name: format!("s{number}-{server}").parse().unwrap(),
        id: NodeId(uuid::Uuid::nil()),
        dc: dc(number),
        role: NodeRole::Server,
        addr: addr(number, server),
        link: None,
        wan: None,
        version: "0.1.0".into(),
        tags: BTreeMap::new(),
    }
}

impl SimulatedPath {
    fn new(now: Duration, rng: &mut SmallRng) -> Self {
        Self {
            up: true,
            unanswered_since: None,
            // Pings of different connections are independent.
            last_ping: now.saturating_sub(PING.mul_f64(rng.random())),
            last_heard: now,
            pongs: VecDeque::new(),
            window: VecDeque::new(),
            sent: 0,
            dial_result: (Duration::ZERO, false),
            failures: 0,
            due: now,
        }
    }

    /// Handles what is due; returns whether the connection was established or lost.
    fn tick(
        &mut self,
        now: Duration,
        condition: PathCondition,
        network: &mut PathNetwork<'_>,
        rng: &mut SmallRng,
    ) -> bool {
        if now < self.due {
            return false;
        }
        let was_up = self.up;
        if self.up {
            self.tick_connected(now, condition, network, rng)
        } else {
            self.tick_disconnected(now, condition, network, rng)
        }
        self.due = self.next(rtt(network.links));
        self.up != was_up
    }

    fn next(&self, rtt: Duration) -> Duration {
        if !self.up {
            return self.dial_result.0;
        }
        let failure = self.unanswered_since.map(|since| since + ANSWER_TIMEOUT);
        let pong = self.pongs.front().map(|(at, _)| *at);
        failure.into_iter().chain(pong).fold(self.ping_at(rtt), Duration::min)
    }

    fn ping_at(&self, rtt: Duration) -> Duration {
        let grace = rtt * 2 + Duration::from_millis(100);
        let grace = grace.clamp(Duration::from_millis(200), Duration::from_millis(600));
        let regular = self.last_ping + PING;
        match self.unanswered_since {
            Some(unanswered_since) => {
                regular.min((self.last_ping + RETRY_INTERVAL).max(unanswered_since + grace))
            }
            None => regular,
        }
    }

    fn tick_connected(
        &mut self,
        now: Duration,
        condition: PathCondition,
        network: &mut PathNetwork<'_>,
        rng: &mut SmallRng,
    ) {
        while let Some((_, number)) = self.pongs.pop_front_if(|(at, _)| *at <= now) {
            if condition != PathCondition::Cut {
                (self.unanswered_since, self.last_heard) = (None, now);
                if let Some(answered) = self.window.get_mut((self.sent - number) as usize) {
                    *answered = true;
                }
            }
        }
        if self
            .unanswered_since
            .is_some_and(|unanswered_since| now >= unanswered_since + ANSWER_TIMEOUT)
        {
            *self = Self { up: false, failures: self.failures + 1, ..Self::new(now, rng) };
            self.start_dialing(now, condition, network);
            return;
        }
        if now >= self.ping_at(rtt(network.links)) {
            self.sent += 1;
            self.last_ping = now;
            self.unanswered_since.get_or_insert(now);
            self.window.push_front(false);
            self.window.truncate(64);
            if condition == PathCondition::Open
                && let Some(pong) = network.ping(now)
            {
                self.pongs.push_back((pong, self.sent));
            }
        }
    }

    fn tick_disconnected(
        &mut self,
        now: Duration,
        condition: PathCondition,
        network: &mut PathNetwork<'_>,
        rng: &mut SmallRng,
    ) {
        let (at, succeeds) = self.dial_result;
        if now < at {
            return;
        }
        if succeeds && condition == PathCondition::Open {
            *self = Self { failures: self.failures, ..Self::new(now, rng) }
        } else {
            let pause = DIAL_PAUSE_MAX.mul_f64(rng.random());
            self.start_dialing(now + pause, condition, network);
        }
    }

    /// Three round trips; each packet is repeated after a second if it is lost.
    fn start_dialing(
        &mut self,
        from: Duration,
        condition: PathCondition,
        network: &mut PathNetwork<'_>,
    ) {
        let mut duration = Duration::ZERO;
        let mut round_trips = 0;
        while round_trips < 3 && duration < DIAL_TIMEOUT {
            match network.ping(from + duration) {
                Some(pong) => (duration, round_trips) = (pong - from, round_trips + 1),
                None => duration += Duration::from_secs(1),
            }
        }
        self.dial_result = (
            from + duration.min(DIAL_TIMEOUT),
            condition == PathCondition::Open && duration < DIAL_TIMEOUT,
        );
    }

    fn report(&self, now: Duration, rtt: Duration) -> PathReport {
        let counted = self.window.iter().skip_while(|answered| !**answered);
        let heartbeat = Heartbeat { leader_known: true, ..Heartbeat::default() };
        PathReport {
            link: if self.up {
                LinkState::Up
            } else {
                LinkState::Down { reason: "no packet for 1.9s".to_owned() }
            },
            silent_for: now - self.last_heard,
            no_packet_for: now - self.last_heard,
            awaited_for: self.unanswered_since.map(|unanswered_since| now - unanswered_since),
            inbound_attempt: false,
            rtt: Some(rtt),
            heartbeats: counted.clone().count() as u32,
            heartbeats_lost: counted.filter(|answered| !**answered).count() as u32,
            heartbeat: Some(heartbeat),
        }
    }
}

impl PathNetwork<'_> {
    fn ping(&mut self, now: Duration) -> Option<Duration> {
        self.links.ping(now, self.from, self.to)
    }
}

fn rtt(links: &Links) -> Duration {
    2 * links.default.latency
}

impl MonitorSimulation {
    /// Creates datacenters 1 to `dcs`, with all connections up.
    pub(super) fn new(seed: u64, dcs: u8, servers: u8, link: Link) -> Self {
        let all = (1..=dcs).flat_map(|dc| (1..=servers).map(move |server| profile(dc, server)));
        let member = |profile| PoolMember { profile, status: MemberStatus::Alive };
        let observer = |server| {
            let me = profile(1, server);
            let peers = (1..=servers).filter(|other| *other != server);
            SimulatedObserver {
                name: me.name.clone(),
                monitor: DatacenterMonitor::new(&me, 1, Arc::default()),
                peers: peers.map(|other| profile(1, other).name).collect(),
                paths: BTreeMap::new(),
                next_check: Duration::ZERO,
                health: BTreeMap::new(),
                lost: BTreeSet::new(),
            }
        };
        Self {
            now: Duration::ZERO,
            observers: (1..=servers).map(observer).collect(),
            members: all.map(member).collect(),
            links: Links::new(!seed, link),
            rng: SmallRng::seed_from_u64(seed),
            silent: BTreeMap::new(),
            isolated: BTreeSet::new(),
        }
    }

    pub(super) fn set_condition(&mut self, server: SocketAddr, condition: PathCondition) {
        self.silent.insert(server, condition);
    }

    /// Isolates a server of the local datacenter.
    pub(super) fn isolate(&mut self, observer: usize) {
        self.isolated.insert(observer);
    }

    /// Returns the number of lost connections.
    pub(super) fn path_failures(&self) -> u32 {
        let paths = self.observers.iter().flat_map(|observer| observer.paths.values());
        paths.map(|path| path.failures).sum()
    }

    /// Simulates this time.
    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick();
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        let now = self.now;
        let rtt = rtt(&self.links);
        let mut messages = Vec::new();
        for (number, observer) in self.observers.iter_mut().enumerate() {
            let isolated = self.isolated.contains(&number);
            let from = addr(1, u8::try_from(number + 1).unwrap());
            for (addr, path) in &mut observer.paths {
                let condition = self.silent.get(addr).copied().unwrap_or(PathCondition::Open);
                let condition = if isolated { PathCondition::Cut } else { condition };
                let mut network = PathNetwork { links: &mut self.links, from, to: *addr };
                if path.tick(now, condition, &mut network, &mut self.rng) {
                    observer.next_check = now;
                } else if path.up && now - path.last_heard > PING + ACTIVE_INTERVAL {
                    observer.next_check = observer.next_check.min(now + ACTIVE_INTERVAL);
                }
            }
            if now < observer.next_check {
                continue;
            }
            let report = |PoolMember { profile, .. }: &PoolMember| {
                let path = observer.paths.get(&profile.addr)?;
                Some(((profile.dc.clone(), profile.name.clone()), path.report(now, rtt)))
            };
            let reports = self.members.iter().filter_map(report).collect();
            let input =
                MonitorInput { members: &self.members, reports: &reports, peers: &observer.peers };
            let output = observer.monitor.step(now, input);
            observer.next_check =
                now + if output.is_unsettled { ACTIVE_INTERVAL } else { IDLE_INTERVAL };
            observer.paths.retain(|addr, _| output.wanted_paths.contains_key(addr));
            for addr in output.wanted_paths.into_keys() {
                let rng = &mut self.rng;
                observer.paths.entry(addr).or_insert_with(|| SimulatedPath::new(now, rng));
            }
            for change in output.changes {
                let health = change.verdict.health;
                if health == DatacenterHealth::Lost {
                    observer.lost.insert(change.dc.clone());
                }
                observer.health.insert(change.dc, (health, now));
            }
            messages.extend(
                output.messages.into_iter().map(|message| (observer.name.clone(), message)),
            );
        }
        // Links within the datacenter are not affected.
        for (by, (peer, body)) in messages {
            let observations = Observations::decode(&body).unwrap();
            let receiver =
                self.observers.iter_mut().find(|observer| observer.name == peer).unwrap();
            receiver.monitor.receive_observations(now, by, observations);
            receiver.next_check = Duration::ZERO;
        }
    }
}
