//! Network coordinates: hundreds of agents at simulated positions measure the round-trip time to
//! each other.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{EventQueue, Link, Links};
use tests::gossip_simulation::profile;
use topology::{
    coordinate::rtt_prober::{ProbeOutcome, RttProber},
    gossip::{GossipConfig, GossipEngine, GossipInput},
};

const AGENTS: usize = 300;

/// Fraction of lost packets.
const LOSS: f64 = 0.02;

/// Maximum random delay of a packet, relative to its latency.
const JITTER: f64 = 0.2;

/// The true position of an agent: a point whose distances are round-trip times in milliseconds,
/// plus the latency of its own link.
#[derive(Debug, Clone, Copy)]
struct Position {
    point: (f64, f64),
    link: f64,
}

impl Position {
    fn rtt(&self, other: &Self) -> Duration {
        let latency = (self.point.0 - other.point.0).hypot(self.point.1 - other.point.1);
        Duration::from_secs_f64((latency + self.link + other.link) / 1000.0)
    }
}

enum ProbeEvent {
    Ping,
    Packet { from: usize, data: Bytes },
}

/// Agents with their true positions, and a queue of events.
struct CoordinateSimulation {
    positions: Vec<Position>,
    agents: Vec<RttProber>,
    addrs: Vec<SocketAddr>,
    links: Links,
    events: EventQueue<(usize, ProbeEvent)>,
}

impl CoordinateSimulation {
    /// Distributes the agents to three points, one of which is farther away.
    fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let rooms = [(0.0, 0.0), (0.6, 0.2), (2.0, 1.0)];
        let positions = (0..AGENTS).map(|agent| Position {
            point: rooms[agent % rooms.len()],
            link: rng.random_range(0.05..0.15),
        });
        let mut simulation = Self {
            positions: positions.collect(),
            agents: (0..AGENTS as u64).map(|agent| RttProber::new(seed ^ (agent << 32))).collect(),
            addrs: (0..AGENTS).map(|agent| profile(agent, 3).addr).collect(),
            links: Links::new(rng.random(), Link::LAN),
            events: EventQueue::default(),
        };
        for agent in 0..AGENTS {
            let pause = simulation.agents[agent].next_interval();
            simulation.events.push(pause, (agent, ProbeEvent::Ping));
        }
        simulation
    }

    fn send(&mut self, now: Duration, from: usize, addr: SocketAddr, data: Bytes) {
        let to = self.addrs.iter().position(|other| *other == addr).unwrap();
        let latency = self.positions[from].rtt(&self.positions[to]) / 2;
        let link = Link { latency, jitter: latency.mul_f64(JITTER), loss: LOSS, ..Link::LAN };
        self.links.set_one_way(&[self.addrs[from].ip()], &[addr.ip()], link);
        if let Some(at) = self.links.send(now, self.addrs[from], addr, data.len()) {
            self.events.push(at, (to, ProbeEvent::Packet { from, data }));
        }
    }

    fn run(&mut self, end: Duration) {
        while let Some((now, (agent, event))) = self.events.pop_until(end) {
            self.handle_event(now, agent, event);
        }
    }

    fn handle_event(&mut self, now: Duration, agent: usize, event: ProbeEvent) {
        match event {
            ProbeEvent::Ping => {
                let others: Vec<SocketAddr> =
                    self.addrs.iter().copied().filter(|addr| *addr != self.addrs[agent]).collect();
                let (to, ping) = self.agents[agent].ping(now, &others).unwrap();
                let pause = self.agents[agent].next_interval();
                self.events.push(now + pause, (agent, ProbeEvent::Ping));
                self.send(now, agent, to, ping);
            }
            ProbeEvent::Packet { from, data } => {
                let outcome =
                    self.agents[agent].handle_packet(now, self.addrs[from], &data, || true);
                if let ProbeOutcome::Reply(pong) = outcome {
                    self.send(now, agent, self.addrs[from], pong);
                }
            }
        }
    }

    /// Returns the relative errors of the estimates for all pairs, in ascending order.
    fn errors(&self) -> Vec<f64> {
        let mut errors = Vec::new();
        for one in 0..AGENTS {
            for other in 0..one {
                let actual = self.positions[one].rtt(&self.positions[other]).as_secs_f64();
                let estimate =
                    self.agents[one].coordinate().distance(self.agents[other].coordinate());
                errors.push((estimate.as_secs_f64() - actual).abs() / actual);
            }
        }
        errors.sort_by(f64::total_cmp);
        errors
    }

    /// Returns how often the estimates identify the nearer of two agents, from 0 to 1. Only uses
    /// agents whose true distances differ by more than 50 %.
    fn order_accuracy(&self) -> f64 {
        let mut correct = 0;
        let mut all = 0;
        for one in 0..AGENTS {
            let a = (one + 1) % AGENTS;
            let b = (one + 5) % AGENTS;
            let actual = |other: usize| self.positions[one].rtt(&self.positions[other]);
            let estimate = |other: usize| {
                self.agents[one].coordinate().distance(self.agents[other].coordinate())
            };
            let (near, far) = if actual(a) < actual(b) { (a, b) } else { (b, a) };
            if actual(near).mul_f64(1.5) < actual(far) {
                all += 1;
                correct += usize::from(estimate(near) < estimate(far));
            }
        }
        correct as f64 / all as f64
    }
}

#[test]
fn coordinates_of_300_agents_converge_within_minutes() {
    for seed in seeds::of(1..3) {
        let mut simulation = CoordinateSimulation::new(seed);
        simulation.run(Duration::from_secs(180));
        let sent = simulation.links.trace().sent;
        let errors = simulation.errors();
        let median = errors[errors.len() / 2];
        let p95 = errors[errors.len() * 95 / 100];
        let accuracy = simulation.order_accuracy();
        println!(
            "seed {seed}: relative error {median:.3} (median), {p95:.3} (95 %); \
             order accuracy {accuracy:.3}"
        );
        assert!(median < 0.2, "the median error is {median}");
        assert!(p95 < 0.6, "the 95th percentile of the error is {p95}");
        assert!(accuracy > 0.95, "the order accuracy is only {accuracy}");
        simulation.run(Duration::from_secs(780));
        let rate = (simulation.links.trace().sent - sent) as f64 / 600.0 / AGENTS as f64;
        println!("seed {seed}: {rate:.3} packets per second and agent after convergence");
        assert!(rate < 0.5, "{rate} packets per second and agent");
        let errors = simulation.errors();
        assert!(errors[errors.len() / 2] <= median.max(0.2), "the error increased again");
    }
}

#[test]
fn same_seed_gives_same_coordinates() {
    let coordinates = || {
        let mut simulation = CoordinateSimulation::new(7);
        simulation.run(Duration::from_secs(30));
        simulation.agents.iter().map(|agent| *agent.coordinate()).collect::<Vec<_>>()
    };
    assert_eq!(coordinates(), coordinates());
}

#[test]
fn gossip_engine_ignores_probe_packets() {
    let profile = profile(0, 1);
    let mut old = GossipEngine::new(GossipConfig::lan(), profile, 1, 1);
    let mut out = Vec::new();
    old.handle(Duration::ZERO, GossipInput::Start, &mut out);
    out.clear();
    let mut new = RttProber::new(1);
    let from = SocketAddr::from(([10, 1, 0, 1], 8301));
    let (_, ping) = new.ping(Duration::ZERO, &[from]).unwrap();
    assert!(RttProber::is_probe_packet(&ping));
    old.handle(Duration::ZERO, GossipInput::Packet { from, data: ping }, &mut out);
    assert_eq!((out.len(), old.invalid_messages(), old.alive()), (0, 1, 1));
}
