//! A LAN pool of hundreds of gossip engines without sockets, driven by one queue of events.
//!
//! Uses the real engines of [`topology::gossip`]. The simulation replaces their driver: it stops and restarts members,
//! and checks that every member has the correct view. A pull of the full state takes one round trip without loss, and
//! fails between partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{EventQueue, Link, Links};
use topology::{
    MemberProfile, MemberStatus, NodeRole,
    gossip::{GossipConfig, GossipEngine, GossipInput, GossipOutput, GossipTimer, PeerCredentials},
};
use uuid::Uuid;

/// A LAN without loss.
pub const GOOD_LAN: Link = Link { jitter: Duration::from_micros(200), ..Link::LAN };

/// A LAN with 2 % packet loss, up to 20 ms latency and some reordering.
pub const POOR_LAN: Link =
    Link { loss: 0.02, jitter: Duration::from_millis(20), reordering: 0.02, ..Link::LAN };

struct SimulatedMember {
    profile: MemberProfile,
    seed: u64,
    boot: u64,
    engine: Option<GossipEngine>,
}

enum MemberEvent {
    Packet { from: SocketAddr, data: Bytes },
    Timer { boot: u64, timer: GossipTimer },
    Pull { puller: usize, boot: u64 },
    Sync { boot: u64, data: Bytes },
}

/// The pool, its network and its clock.
pub struct GossipSimulation {
    config: GossipConfig,
    nodes: Vec<SimulatedMember>,
    by_addr: BTreeMap<SocketAddr, usize>,
    pub links: Links,
    events: EventQueue<(usize, MemberEvent)>,
    now: Duration,
}

impl GossipSimulation {
    /// Creates a pool in which no member runs yet.
    pub fn new(config: GossipConfig, profiles: Vec<MemberProfile>, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let by_addr = profiles.iter().enumerate().map(|(i, p)| (p.addr, i)).collect();
        let nodes = profiles
            .into_iter()
            .map(|profile| SimulatedMember { profile, seed: rng.random(), boot: 0, engine: None })
            .collect();
        Self {
            config,
            nodes,
            by_addr,
            links: Links::new(rng.random(), GOOD_LAN),
            events: EventQueue::default(),
            now: Duration::ZERO,
        }
    }

    /// Returns the simulated time since the start.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Separates these members from all others.
    pub fn partition(&mut self, nodes: &[usize]) {
        self.links.partition(nodes.iter().map(|node| self.nodes[*node].profile.addr.ip()));
    }

    /// Starts a member that joins through others.
    pub fn start(&mut self, node: usize, join: &[usize]) {
        self.nodes[node].boot += 1;
        let SimulatedMember { profile, seed, boot, .. } = &self.nodes[node];
        let started = 1 + self.now.as_millis() as u64;
        let engine = GossipEngine::new(self.config.clone(), profile.clone(), started, seed ^ boot);
        self.nodes[node].engine = Some(engine);
        let addrs = join.iter().map(|other| self.nodes[*other].profile.addr).collect();
        self.handle(node, GossipInput::Start);
        self.handle(node, GossipInput::Join(addrs));
    }

    /// Stops a member without notice. It loses its state.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].engine = None;
    }

    /// Passes an input to the engine of a running member.
    pub fn send_input(&mut self, node: usize, input: GossipInput) {
        self.handle(node, input);
    }

    pub fn engine(&self, node: usize) -> Option<&GossipEngine> {
        self.nodes[node].engine.as_ref()
    }

    pub fn running(&self) -> BTreeSet<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].engine.is_some()).collect()
    }

    /// Advances the simulation.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some((at, (node, event))) = self.events.pop_until(end) {
            self.now = at;
            self.handle_event(node, event);
        }
        self.now = end;
    }

    /// Runs until a condition holds and returns how long it took. Checks every 250 ms and panics
    /// after `timeout`.
    pub fn run_until(
        &mut self,
        timeout: Duration,
        what: &str,
        mut condition: impl FnMut(&Self) -> Result<(), String>,
    ) -> Duration {
        let begin = self.now;
        loop {
            match condition(self) {
                Ok(()) => return self.now - begin,
                Err(error) if self.now - begin >= timeout => {
                    panic!("timed out after {timeout:?}: {what}: {error}")
                }
                Err(_) => self.run(Duration::from_millis(250)),
            }
        }
    }

    /// Checks that every running member shows exactly the running members as alive.
    pub fn check_membership(&self) -> Result<(), String> {
        let running = self.running();
        let engines = running.iter().filter_map(|node| Some((*node, self.engine(*node)?)));
        // Compare the counts first: this is fast and finds almost all differences.
        for (node, engine) in engines.clone() {
            if engine.alive() != running.len() {
                return Err(self.describe_disagreement(node, engine, &running));
            }
        }
        for (node, engine) in engines {
            let alive = engine.members().filter(|member| member.status == MemberStatus::Alive);
            if alive.filter(|member| self.is_running(&member.profile)).count() != running.len() {
                return Err(self.describe_disagreement(node, engine, &running));
            }
        }
        Ok(())
    }

    fn is_running(&self, profile: &MemberProfile) -> bool {
        self.by_addr.get(&profile.addr).is_some_and(|node| self.nodes[*node].engine.is_some())
    }

    fn describe_disagreement(
        &self,
        node: usize,
        engine: &GossipEngine,
        running: &BTreeSet<usize>,
    ) -> String {
        let expected: BTreeSet<_> =
            running.iter().map(|node| &self.nodes[*node].profile.name).collect();
        let alive = engine.members().filter(|member| member.status == MemberStatus::Alive);
        let shown: BTreeSet<_> = alive.map(|member| &member.profile.name).collect();
        let missing: Vec<_> = expected.difference(&shown).take(5).collect();
        let extra: Vec<_> = shown.difference(&expected).take(5).collect();
        format!(
            "{} shows {} members as alive instead of {}; missing {missing:?}, additional {extra:?}",
            self.nodes[node].profile.name,
            shown.len(),
            expected.len()
        )
    }

    fn handle_event(&mut self, node: usize, event: MemberEvent) {
        let boot = self.nodes[node].boot;
        match event {
            MemberEvent::Packet { from, data } => {
                self.handle(node, GossipInput::Packet { from, data })
            }
            MemberEvent::Timer { boot: of, timer } if of == boot => {
                self.handle(node, GossipInput::Timer(timer))
            }
            MemberEvent::Sync { boot: of, data } if of == boot => {
                self.handle(node, GossipInput::Sync(data))
            }
            MemberEvent::Pull { puller, boot: of } => self.pull(puller, of, node),
            MemberEvent::Timer { .. } | MemberEvent::Sync { .. } => {}
        }
    }

    /// Exchanges full states: the server admits the caller, and both receive the other's state.
    fn pull(&mut self, puller: usize, boot: u64, node: usize) {
        let alive = self.nodes[puller].boot == boot && self.nodes[puller].engine.is_some();
        let [from, to] = [puller, node].map(|it| self.nodes[it].profile.addr.ip());
        if !alive || !self.links.is_open(from, to) {
            return;
        }
        let Some(request) = self.engine(puller).map(GossipEngine::admission_request) else {
            return;
        };
        let peer = PeerCredentials { role: self.nodes[puller].profile.role, node: None };
        let Some(server) = self.nodes[node].engine.as_mut() else { return };
        let mut out = Vec::new();
        let answer = server.admit(self.now, &peer, &request, &[], &mut out);
        self.apply_outputs(node, out);
        if let Ok(data) = answer {
            self.push(self.call_delay(), puller, MemberEvent::Sync { boot, data });
        }
    }

    fn handle(&mut self, node: usize, input: GossipInput) {
        let Some(engine) = self.nodes[node].engine.as_mut() else { return };
        let mut out = Vec::new();
        engine.handle(self.now, input, &mut out);
        self.apply_outputs(node, out);
    }

    fn apply_outputs(&mut self, node: usize, out: Vec<GossipOutput>) {
        let boot = self.nodes[node].boot;
        let from = self.nodes[node].profile.addr;
        for output in out {
            match output {
                GossipOutput::Send { to, data } => self.send(from, to, data),
                GossipOutput::Schedule { after, timer } => {
                    self.push(after, node, MemberEvent::Timer { boot, timer });
                }
                GossipOutput::Pull { from } => {
                    let Some(other) = self.by_addr.get(&from.addr).copied() else { continue };
                    self.push(self.call_delay(), other, MemberEvent::Pull { puller: node, boot });
                }
                GossipOutput::Event(_) => {}
            }
        }
    }

    fn send(&mut self, from: SocketAddr, to: SocketAddr, data: Bytes) {
        if let Some(arrival) = self.links.send(self.now, from, to, data.len())
            && let Some(node) = self.by_addr.get(&to)
        {
            self.events.push(arrival, (*node, MemberEvent::Packet { from, data }));
        }
    }

    fn call_delay(&self) -> Duration {
        self.links.default.latency + self.links.default.jitter / 2
    }

    fn push(&mut self, after: Duration, node: usize, event: MemberEvent) {
        self.events.push(self.now + after, (node, event));
    }
}

/// Creates the profile of a member of dc1. The first `servers` members are servers.
pub fn profile(index: usize, servers: usize) -> MemberProfile {
    let role = if index < servers { NodeRole::Server } else { NodeRole::Client };
    let [high, low] = u16::try_from(index).expect("an index below 65536").to_be_bytes();
    let host = [10, 1, high, low];
    let link = (role == NodeRole::Server).then(|| SocketAddr::from((host, 8300)));
    MemberProfile {
        name: format!("node-{index}").parse().expect("a valid name"),
        id: topology::NodeId(Uuid::from_u128(index as u128 + 1)),
        dc: "dc1".parse().expect("a valid name"),
        role,
        addr: SocketAddr::from((host, 8301)),
        link,
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    }
}
