//! Engines on simulated links, with virtual time, and with pulls that work like a call.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{EventQueue, Link, Links};
use uuid::Uuid;

use crate::{
    gossip::{
        GossipConfig, GossipEngine, GossipEvent, GossipInput, GossipOutput, PeerCredentials,
        config::PoolScope,
    },
    member::{MemberProfile, MemberStatus, NodeRole, PoolMember},
    name::{Datacenter, NodeId, NodeName},
};

/// Duration of a call for a full state.
const CALL_TIME: Duration = Duration::from_millis(5);

pub(super) fn secs(secs: f64) -> Duration {
    Duration::from_secs_f64(secs)
}

/// Creates a profile. Names with `s` are servers, all others clients; `number` determines address
/// and ID.
pub(super) fn profile(name: &str, dc: &str, number: u16) -> MemberProfile {
    let [high, low] = number.to_be_bytes();
    let server = name.starts_with('s');
    MemberProfile {
        name: NodeName::new(name).unwrap(),
        id: NodeId(Uuid::from_u128(u128::from(number) + 1)),
        dc: Datacenter::new(dc).unwrap(),
        role: if server { NodeRole::Server } else { NodeRole::Client },
        addr: SocketAddr::from(([10, 0, high, low], 8301)),
        link: server.then(|| SocketAddr::from(([10, 0, high, low], 8300))),
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    }
}

/// An input that an engine receives later, if it has not restarted until then.
#[derive(Debug)]
struct PendingInput {
    at: SocketAddr,
    run: u64,
    input: GossipInput,
}

struct GossipNode {
    engine: GossipEngine,
    run: u64,
}

pub(super) struct GossipNetwork {
    pub(super) config: GossipConfig,
    pub(super) now: Duration,
    pub(super) links: Links,
    /// How long packets wait at a starved node, while its timers run.
    pub(super) receive_delays: BTreeMap<SocketAddr, Duration>,
    /// Until when a node handles nothing.
    pub(super) pauses: BTreeMap<SocketAddr, Duration>,
    /// Whether pulls work; otherwise everything is spread by gossip.
    pub(super) pulls: bool,
    /// Nodes with a certificate of another authority: calls from and to them fail.
    pub(super) untrusted: BTreeSet<SocketAddr>,
    /// Reported events with time and node.
    pub(super) events: Vec<(Duration, SocketAddr, GossipEvent)>,
    pub(super) packets: u64,
    pub(super) bytes: u64,
    hash: DefaultHasher,
    rng: SmallRng,
    nodes: BTreeMap<SocketAddr, GossipNode>,
    pending: EventQueue<PendingInput>,
    runs: u64,
}

impl GossipNetwork {
    pub(super) fn new(config: GossipConfig, seed: u64) -> Self {
        println!("seed {seed}");
        Self {
            config,
            now: Duration::ZERO,
            links: Links::new(!seed, Link { jitter: Duration::from_millis(2), ..Link::LAN }),
            receive_delays: BTreeMap::new(),
            pauses: BTreeMap::new(),
            pulls: true,
            untrusted: BTreeSet::new(),
            events: Vec::new(),
            packets: 0,
            bytes: 0,
            hash: DefaultHasher::new(),
            rng: SmallRng::seed_from_u64(seed),
            nodes: BTreeMap::new(),
            pending: EventQueue::default(),
            runs: 0,
        }
    }

    /// Creates a LAN pool of servers `s0`, `s1`, ... and clients `c0`, `c1`, ... that join through
    /// `s0`.
    pub(super) fn lan(seed: u64, servers: u16, clients: u16) -> Self {
        let mut net = Self::new(GossipConfig::lan(), seed);
        net.populate(servers, clients);
        net
    }

    pub(super) fn populate(&mut self, servers: u16, clients: u16) {
        let names =
            (0..servers).map(|n| format!("s{n}")).chain((0..clients).map(|n| format!("c{n}")));
        for (number, name) in (0..).zip(names) {
            let addr = self.boot(profile(&name, "dc1", number));
            self.input(addr, GossipInput::Join(vec![profile("s0", "dc1", 0).addr]));
        }
    }

    /// Starts a node with the current time in milliseconds as boot number.
    pub(super) fn boot(&mut self, profile: MemberProfile) -> SocketAddr {
        let boot = 1_000_000 + u64::try_from(self.now.as_millis()).unwrap();
        self.boot_as(profile, boot)
    }

    pub(super) fn boot_as(&mut self, profile: MemberProfile, boot: u64) -> SocketAddr {
        let addr = profile.addr;
        self.runs += 1;
        let engine = GossipEngine::new(self.config.clone(), profile, boot, self.rng.random());
        self.nodes.insert(addr, GossipNode { engine, run: self.runs });
        self.input(addr, GossipInput::Start);
        addr
    }

    /// Stops a node without leaving.
    pub(super) fn kill(&mut self, addr: SocketAddr) {
        self.nodes.remove(&addr);
    }

    /// Partitions these nodes from all others.
    pub(super) fn partition(&mut self, island: impl IntoIterator<Item = SocketAddr>) {
        self.links.partition(island.into_iter().map(|addr| addr.ip()));
    }

    pub(super) fn heal(&mut self) {
        self.links.heal_all();
    }

    /// Passes an input to a node at once.
    pub(super) fn input(&mut self, addr: SocketAddr, input: GossipInput) {
        let Some(node) = self.nodes.get_mut(&addr) else { return };
        let run = node.run;
        let mut out = Vec::new();
        node.engine.handle(self.now, input, &mut out);
        self.apply_outputs(addr, run, out);
    }

    fn apply_outputs(&mut self, addr: SocketAddr, run: u64, out: Vec<GossipOutput>) {
        format!("{:?} {addr} {out:?}", self.now).hash(&mut self.hash);
        for output in out {
            self.output(addr, run, output);
        }
    }

    /// Returns the engine of the server at an address that is in a LAN segment. Links lead to it.
    fn engine_in(&self, segment: &str, server: SocketAddr) -> Option<SocketAddr> {
        let me = |node: &GossipNode| node.engine.member_list.me().member.profile.clone();
        let called = me(self.nodes.get(&server)?);
        if called.segment() == segment {
            return Some(server);
        }
        let is_in = |it: &MemberProfile| it.name == called.name && it.segment() == segment;
        self.nodes.iter().find(|(_, node)| is_in(&me(node))).map(|(addr, _)| *addr)
    }

    /// Calls a server for its full state, like the drivers.
    fn call(&mut self, addr: SocketAddr, server: &MemberProfile) {
        let Some(server) = self.engine_in(server.segment(), server.addr) else { return };
        let Some(caller) = self.nodes.get(&addr) else { return };
        let introduction = caller.engine.admission_request();
        let state = caller.engine.export();
        let role = caller.engine.member_list.me().member.profile.role;
        let Some(node) = self.nodes.get_mut(&server) else { return };
        if self.config.scope == PoolScope::Wan {
            let peer_state = node.engine.export();
            self.later(addr, CALL_TIME, GossipInput::Sync(peer_state));
            return self.later(server, CALL_TIME, GossipInput::Sync(state));
        }
        let run = node.run;
        let mut out = Vec::new();
        let peer = PeerCredentials { role, node: None };
        let answer = node.engine.admit(self.now, &peer, &introduction, &[], &mut out);
        if let Ok(answer) = answer {
            self.later(addr, CALL_TIME, GossipInput::Sync(answer));
        }
        self.apply_outputs(server, run, out);
    }

    fn output(&mut self, addr: SocketAddr, run: u64, output: GossipOutput) {
        match output {
            GossipOutput::Send { to, data } => {
                assert_ne!(to, addr, "a node sent a packet to itself");
                self.packets += 1;
                self.bytes += data.len() as u64;
                if let Some(arrival) = self.links.send(self.now, addr, to, data.len()) {
                    let waiting = self.receive_delays.get(&to).copied().unwrap_or_default();
                    self.later(
                        to,
                        arrival - self.now + waiting,
                        GossipInput::Packet { from: addr, data },
                    );
                }
            }
            GossipOutput::Schedule { after, timer } => {
                self.at(self.now + after, addr, run, GossipInput::Timer(timer));
            }
            GossipOutput::Pull { from } => {
                let is_same_authority =
                    self.untrusted.contains(&addr) == self.untrusted.contains(&from.addr);
                if self.pulls && is_same_authority && self.links.is_open(addr.ip(), from.addr.ip())
                {
                    self.call(addr, &from);
                }
            }
            GossipOutput::Event(event) => self.events.push((self.now, addr, event)),
        }
    }

    /// Passes an input to the node at an address after some time.
    pub(super) fn later(&mut self, addr: SocketAddr, after: Duration, input: GossipInput) {
        if let Some(run) = self.nodes.get(&addr).map(|node| node.run) {
            self.at(self.now + after, addr, run, input);
        }
    }

    fn at(&mut self, when: Duration, at: SocketAddr, run: u64, input: GossipInput) {
        self.pending.push(when, PendingInput { at, run, input });
    }

    /// Advances the time to `until`.
    pub(super) fn run_until(&mut self, until: Duration) {
        while let Some((when, PendingInput { at, run, input })) = self.pending.pop_until(until) {
            self.now = when;
            if let Some(&end) = self.pauses.get(&at).filter(|end| **end > when) {
                self.at(end, at, run, input);
            } else if self.nodes.get(&at).is_some_and(|node| node.run == run) {
                self.input(at, input);
            }
        }
        self.now = until;
    }

    /// Advances the time until a condition is met. Returns the elapsed time.
    pub(super) fn wait_for(&mut self, bound: Duration, so: impl Fn(&Self) -> bool) -> Duration {
        let start = self.now;
        while !so(self) {
            assert!(
                self.now < start + bound,
                "condition not met after {bound:?}:\n{}",
                self.table()
            );
            self.run_until(self.now + Duration::from_millis(100));
        }
        self.now - start
    }

    pub(super) fn run(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    pub(super) fn engine(&self, addr: SocketAddr) -> &GossipEngine {
        &self.nodes[&addr].engine
    }

    pub(super) fn engines(&self) -> impl Iterator<Item = (&SocketAddr, &GossipEngine)> {
        self.nodes.iter().map(|(addr, node)| (addr, &node.engine))
    }

    pub(super) fn addrs(&self) -> Vec<SocketAddr> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the status of a member as seen by another one.
    pub(super) fn status(&self, at: SocketAddr, key: &str) -> Option<MemberStatus> {
        self.member(at, key).map(|member| member.status)
    }

    pub(super) fn member(&self, at: SocketAddr, key: &str) -> Option<PoolMember> {
        let scope = self.config.scope;
        self.engine(at).members().find(|member| scope.key(&member.profile) == key).cloned()
    }

    /// Tells whether all other nodes see this status.
    pub(super) fn all_see(&self, key: &str, status: MemberStatus) -> bool {
        self.engines()
            .filter(|(_, engine)| engine.member_list.own_key() != key)
            .all(|(at, _)| self.status(*at, key) == Some(status))
    }

    /// Tells whether every node sees exactly the running nodes as alive.
    pub(super) fn has_converged(&self) -> bool {
        self.engines().all(|(_, engine)| {
            engine.alive() == self.nodes.len()
                && engine
                    .members()
                    .filter(|member| member.is_alive())
                    .all(|member| self.nodes.contains_key(&member.profile.addr))
        })
    }

    /// Returns a hash of all outputs so far.
    pub(super) fn fingerprint(&self) -> u64 {
        self.hash.finish()
    }

    /// Lists the events of a node, one per line.
    pub(super) fn transcript(&self, addr: SocketAddr) -> String {
        let mut text = String::new();
        for (at, who, event) in self.events.iter().filter(|(_, who, _)| *who == addr) {
            assert_eq!(*who, addr);
            let key = |member: &PoolMember| self.config.scope.key(&member.profile);
            let line = match event {
                GossipEvent::Joined(member) => format!("joined {}", key(member)),
                GossipEvent::Updated(member) => {
                    format!("updated {} ({})", key(member), member.status)
                }
                GossipEvent::Failed(member) => format!("failed {}", key(member)),
                GossipEvent::Left(member) => format!("left {}", key(member)),
                GossipEvent::Reaped(member) => format!("reaped {}", key(member)),
                GossipEvent::Removal(removal) => format!("{removal:?}"),
                GossipEvent::ClusterConflict(conflict) => {
                    format!(
                        "cluster conflict with {} at {}",
                        conflict.profile.name, conflict.profile.addr
                    )
                }
                GossipEvent::ClusterConflictResolved(conflict) => {
                    format!("cluster conflict resolved at {}", conflict.profile.addr)
                }
                GossipEvent::JoinedPool => "joined the pool".to_owned(),
                GossipEvent::SeedAnswered(addr) => format!("{addr} answered"),
                GossipEvent::Unreadable { records, first_error } => {
                    format!("can't read {records}: {first_error}")
                }
                GossipEvent::Rejected { profile, reason } => {
                    format!(
                        "rejected {} at {}: {reason}",
                        self.config.scope.key(profile),
                        profile.addr
                    )
                }
            };
            writeln!(text, "{:.1} s: {line}", at.as_secs_f64()).unwrap();
        }
        text
    }

    /// Lists the view of each node, for failed assertions.
    pub(super) fn table(&self) -> String {
        let mut text = String::new();
        for (addr, engine) in self.engines().take(20) {
            let alive = engine.alive();
            let unknown = engine.member_list.unknown().len();
            write!(
                text,
                "{} at {addr}: {alive} alive, {unknown} unknown;",
                engine.member_list.own_key()
            )
            .unwrap();
            for member in engine.members().filter(|member| !member.is_alive()).take(10) {
                write!(text, " {} {}", self.config.scope.key(&member.profile), member.status)
                    .unwrap();
            }
            text.push('\n');
        }
        text
    }
}
