//! User events: 1,000 agents spread events over a network that loses and delays packets.
//!
//! The agents are members of the pool for the whole time. How members join and fail is part of
//! [`super::lan_pool`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IteratorRandom};
use simulated_network::{EventQueue, Links};
use tests::gossip_simulation::{POOR_LAN, profile};
use topology::gossip::{
    GossipConfig, GossipEngine, GossipInput, MemberPresence,
    events::{EventGossip, EventOutcome},
};
use uuid::Uuid;

/// How long members compare an event.
const RECENT_TIME: Duration = Duration::from_secs(180);

struct SimulatedAgent {
    gossip: EventGossip,
    started: Duration,
    /// When its timer expires.
    timer: Option<Duration>,
    /// The number of times that all processes of this agent have received each event.
    received: BTreeMap<Uuid, usize>,
}

enum Step {
    Packet { from: usize, data: Bytes },
    Timer,
}

struct EventSimulation {
    agents: Vec<SimulatedAgent>,
    addrs: Vec<SocketAddr>,
    links: Links,
    steps: EventQueue<(usize, Step)>,
    now: Duration,
    rng: SmallRng,
}

impl EventSimulation {
    fn new(agents: usize, seed: u64) -> Self {
        let addrs: Vec<SocketAddr> = (0..agents).map(|agent| profile(agent, 3).addr).collect();
        let agent = |(number, addr): (usize, &SocketAddr)| SimulatedAgent {
            gossip: EventGossip::new(*addr, seed ^ ((number as u64) << 32)),
            started: Duration::ZERO,
            timer: None,
            received: BTreeMap::new(),
        };
        Self {
            agents: addrs.iter().enumerate().map(agent).collect(),
            addrs,
            links: Links::new(!seed, POOR_LAN),
            steps: EventQueue::default(),
            now: Duration::from_secs(3600),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    fn fire(&mut self, agent: usize) -> Uuid {
        let id = Uuid::from_u128(self.rng.random());
        let data = Bytes::from_static(&[7; 100]);
        self.agents[agent].gossip.fire(self.now, id, data).unwrap();
        self.agents[agent].received.insert(id, 1);
        self.schedule_timer(agent);
        id
    }

    /// Stops an agent and starts a new process, which knows nothing.
    fn restart(&mut self, agent: usize) {
        self.agents[agent].gossip = EventGossip::new(self.addrs[agent], self.rng.random());
        self.agents[agent].started = self.now;
    }

    fn run_until(&mut self, end: Duration, is_done: impl Fn(&Self) -> bool) {
        while let Some((at, (agent, step))) = self.steps.pop_until(end) {
            self.now = at;
            self.handle(agent, step);
            if is_done(self) {
                return;
            }
        }
        self.now = end;
    }

    fn run(&mut self, time: Duration) {
        self.run_until(self.now + time, |_| false);
    }

    fn handle(&mut self, agent: usize, step: Step) {
        match step {
            Step::Packet { from, data } => {
                // Agents see each other from the start of the later one.
                let since = self.agents[agent].started.max(self.agents[from].started);
                let presence = |_| Some(MemberPresence::new(since));
                let EventOutcome { received, answers } =
                    self.agents[agent].gossip.handle_packet(self.now, &data, presence);
                for event in received {
                    *self.agents[agent].received.entry(event.id).or_default() += 1;
                }
                answers.into_iter().for_each(|data| self.send(agent, from, data));
            }
            // The timer was replaced by an earlier one.
            Step::Timer if self.agents[agent].timer != Some(self.now) => return,
            Step::Timer => {
                self.agents[agent].timer = None;
                let mut peers = self.addrs.clone();
                peers.remove(agent);
                for (to, data) in self.agents[agent].gossip.send_due(self.now, &peers) {
                    let to = self.addrs.binary_search(&to).unwrap();
                    self.send(agent, to, data);
                }
            }
        }
        self.schedule_timer(agent);
    }

    fn send(&mut self, from: usize, to: usize, data: Bytes) {
        if let Some(at) = self.links.send(self.now, self.addrs[from], self.addrs[to], data.len()) {
            self.steps.push(at, (to, Step::Packet { from, data }));
        }
    }

    fn schedule_timer(&mut self, agent: usize) {
        let next = self.agents[agent].gossip.next_timer().map(|at| at.max(self.now));
        if let Some(at) = next.filter(|_| next != self.agents[agent].timer) {
            self.agents[agent].timer = next;
            self.steps.push(at, (agent, Step::Timer));
        }
    }

    /// Returns how many agents have received an event.
    fn reached(&self, id: Uuid) -> usize {
        self.agents.iter().filter(|agent| agent.received.contains_key(&id)).count()
    }
}

#[test]
fn event_reaches_1000_agents_exactly_once() {
    const AGENTS: usize = 1000;
    for seed in seeds::of(1..3) {
        let mut simulation = EventSimulation::new(AGENTS, seed);
        let id = simulation.fire(7);
        let begin = simulation.now;
        simulation.run_until(begin + RECENT_TIME, |it| it.reached(id) == AGENTS);
        let took = simulation.now - begin;
        let packets =
            |simulation: &EventSimulation| simulation.links.trace().sent as f64 / AGENTS as f64;
        let at_once = packets(&simulation);
        simulation.run(RECENT_TIME * 2);
        let total = packets(&simulation);
        println!(
            "seed {seed}: all {AGENTS} agents after {took:?}; packets per agent: {at_once:.1} until \
             then, {total:.1} in total"
        );
        assert!(took < Duration::from_secs(10), "{took:?}");
        assert!(total < 30.0, "{total} packets per agent");
        for agent in &simulation.agents {
            assert_eq!(agent.received, BTreeMap::from([(id, 1)]));
        }
        assert_eq!(
            simulation.steps.next_time(),
            None,
            "nothing is sent when there are no recent events"
        );
    }
}

#[test]
fn restarted_agents_do_not_receive_events_again() {
    const AGENTS: usize = 300;
    for seed in seeds::of(1..3) {
        let mut simulation = EventSimulation::new(AGENTS, seed);
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut fired = BTreeMap::new();
        let mut restarted = BTreeSet::new();
        // A tenth of the agents is isolated for some time.
        let isolated = (0..AGENTS).sample(&mut rng, AGENTS / 10);
        for round in 0..40 {
            let hosts = isolated.iter().map(|agent| simulation.addrs[*agent].ip());
            simulation.links.partition(hosts.filter(|_| (10..30).contains(&round)));
            let origin = rng.random_range(0..AGENTS);
            fired.insert(simulation.fire(origin), origin);
            // A process needs some time to start.
            simulation.run(Duration::from_millis(rng.random_range(100..1000)));
            for agent in (0..AGENTS).sample(&mut rng, 5) {
                simulation.restart(agent);
                restarted.insert(agent);
            }
        }
        simulation.run(RECENT_TIME);
        // Events are not stored: one is lost if all agents that have it restart before they have sent it.
        let survivors = || (0..AGENTS).filter(|agent| !restarted.contains(agent));
        fired.retain(|id, _| survivors().any(|it| simulation.agents[it].received.contains_key(id)));
        for (number, agent) in simulation.agents.iter().enumerate() {
            assert!(agent.received.values().all(|times| *times == 1), "agent {number}");
            let missed = fired.keys().filter(|id| !agent.received.contains_key(id)).count();
            assert!(missed == 0 || restarted.contains(&number), "agent {number} missed {missed}");
        }
    }
}

#[test]
fn gossip_engine_ignores_event_packets() {
    let mut engine = GossipEngine::new(GossipConfig::lan(), profile(0, 1), 1, 1);
    let mut out = Vec::new();
    engine.handle(Duration::ZERO, GossipInput::Start, &mut out);
    out.clear();
    let [from, to] = [1, 0].map(|agent| profile(agent, 1).addr);
    let mut sender = EventGossip::new(from, 1);
    sender.fire(Duration::ZERO, Uuid::max(), Bytes::new()).unwrap();
    let (_, data) = sender.send_due(Duration::ZERO, &[to]).remove(0);
    assert!(EventGossip::is_event_packet(&data));
    engine.handle(Duration::ZERO, GossipInput::Packet { from, data }, &mut out);
    assert_eq!((out.len(), engine.invalid_messages(), engine.alive()), (0, 1, 1));
}
