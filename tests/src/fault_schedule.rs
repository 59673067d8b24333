//! Random faults for the nodes of a datacenter, generated from a seed.
//!
//! ```text
//! FaultSchedule::generate(seed) -> faults --start, end--> ScheduleRunner -> ActiveFaults
//!          0.8 s for 2.1 s: node 2 isolated                 | cut links, frozen nodes, ...
//!          1.4 s for 4.0 s: the leader frozen               v
//!                                   simulation or real processes apply them
//! ```
//!
//! Faults can overlap. If a fault targets the leader, the leader is determined when the fault
//! starts. Nodes are numbered: servers first, then client agents.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fmt,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use simulated_network::LineFault;

/// The kind of a random fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultType {
    /// Splits the nodes into two groups.
    Partition,
    /// Cuts a node off from all others.
    Isolated,
    /// Drops all packets to a node.
    InboundCut,
    /// Drops all packets from a node.
    OutboundCut,
    /// Cuts the link between two servers.
    PairCut,
    /// Drops a fraction of all packets.
    PacketLoss,
    /// Delays all packets.
    Latency,
    /// Gives all links one of the faults of [`LineFault`].
    BadLine,
    /// A NAT in front of a node forgets its ports.
    NatReset,
    /// Suspends a node.
    Frozen,
    /// Kills a process, or simulates a power failure.
    Crashed,
    AllServersCrashed,
    DiskFull,
    /// The disk completes no writes until the fault ends.
    DiskStalled,
    /// Each flush takes up to a second.
    DiskSlow,
}

/// Parameters of a random schedule.
#[derive(Debug, Clone, Copy)]
pub struct ScheduleConfig<'a> {
    pub servers: usize,
    pub agents: usize,
    /// No fault starts later.
    pub duration: Duration,
    /// Maximum time between the start of two faults.
    pub pause_max: Duration,
    /// Maximum duration of a fault.
    pub fault_max: Duration,
    /// Fault types to choose from. Repeat a type to make it more frequent.
    pub kinds: &'a [FaultType],
}

/// The node that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The leader at the start of the fault.
    Leader,
    Node(usize),
}

/// A fault with its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultEffect {
    /// Isolates these nodes from all others.
    Partition(BTreeSet<usize>),
    /// A fault of a single node.
    Node(FaultType, FaultTarget),
    PairCut(usize, usize),
    /// In percent.
    PacketLoss(u8),
    /// Additional latency.
    Latency(Duration),
    BadLine(LineFault),
    /// Additional time for each flush.
    SlowDisk(FaultTarget, Duration),
    AllServersCrashed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledFault {
    /// Start of the fault, relative to the start of the schedule.
    pub at: Duration,
    pub duration: Duration,
    pub fault: FaultEffect,
}

/// Faults in order of their start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultSchedule {
    seed: u64,
    nodes: usize,
    servers: usize,
    faults: Vec<ScheduledFault>,
}

/// The combined effect of all active faults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ActiveFaults {
    /// Cut one-way links as (source, target).
    pub cut_links: BTreeSet<(usize, usize)>,
    pub loss_percent: u8,
    /// Additional latency of packets.
    pub delay: Duration,
    pub line_faults: BTreeSet<LineFault>,
    /// Nodes whose NAT has forgotten its ports when this fault began.
    pub nat_resets: BTreeSet<usize>,
    pub frozen: BTreeSet<usize>,
    /// Crashed nodes.
    pub down: BTreeSet<usize>,
    pub full_disks: BTreeSet<usize>,
    pub stalled_disks: BTreeSet<usize>,
    /// Additional time for each flush.
    pub slow_disks: BTreeMap<usize, Duration>,
}

/// Prints a schedule if the test fails while this exists.
pub struct PrintOnFailure<'a>(&'a FaultSchedule);

/// Tracks the active faults of a schedule.
pub struct ScheduleRunner {
    schedule: FaultSchedule,
    /// Index of each active fault, with the affected node.
    active: BTreeMap<usize, Option<usize>>,
}

impl FaultSchedule {
    /// Generates a schedule.
    ///
    /// # Panics
    ///
    /// If there are no fault types or fewer than two servers.
    pub fn generate(seed: u64, config: &ScheduleConfig<'_>) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut faults = Vec::new();
        let mut at = Duration::ZERO;
        loop {
            at += rng.random_range(Duration::ZERO..config.pause_max);
            if at >= config.duration {
                break;
            }
            let kind = *config.kinds.choose(&mut rng).expect("at least one fault type");
            let fault = random_fault(kind, config, &mut rng);
            // Prefer short faults: those that end before they are detected find more bugs.
            let fraction: f64 = rng.random::<f64>() * rng.random::<f64>();
            faults.push(ScheduledFault { at, duration: config.fault_max.mul_f64(fraction), fault });
        }
        let nodes = config.servers + config.agents;
        Self { seed, nodes, servers: config.servers, faults }
    }

    /// Returns the times at which faults start or end, in order.
    pub fn change_times(&self) -> Vec<Duration> {
        let ends = self.faults.iter().map(|scheduled| scheduled.at + scheduled.duration);
        let mut times: Vec<_> =
            self.faults.iter().map(|scheduled| scheduled.at).chain(ends).collect();
        times.sort();
        times
    }

    pub fn print_on_failure(&self) -> PrintOnFailure<'_> {
        PrintOnFailure(self)
    }

    /// Returns a runner at the start of the schedule.
    pub fn runner(&self) -> ScheduleRunner {
        ScheduleRunner { schedule: self.clone(), active: BTreeMap::new() }
    }
}

fn random_fault(kind: FaultType, config: &ScheduleConfig<'_>, rng: &mut SmallRng) -> FaultEffect {
    let nodes = config.servers + config.agents;
    match kind {
        FaultType::Partition => {
            let mut side: BTreeSet<usize> = (0..nodes).filter(|_| rng.random()).collect();
            // Both sides need a server.
            side.insert(0);
            side.remove(&(config.servers - 1));
            FaultEffect::Partition(side)
        }
        FaultType::PairCut => {
            let one = rng.random_range(0..config.servers);
            FaultEffect::PairCut(one, (one + rng.random_range(1..config.servers)) % config.servers)
        }
        FaultType::PacketLoss => FaultEffect::PacketLoss(rng.random_range(5..25)),
        FaultType::Latency => {
            FaultEffect::Latency(Duration::from_millis(rng.random_range(20..400)))
        }
        FaultType::BadLine => FaultEffect::BadLine(LineFault::random(rng)),
        FaultType::AllServersCrashed => FaultEffect::AllServersCrashed,
        FaultType::DiskSlow => {
            let delay = Duration::from_millis(rng.random_range(20..1_000));
            FaultEffect::SlowDisk(random_server(config, rng), delay)
        }
        FaultType::DiskFull | FaultType::DiskStalled => {
            FaultEffect::Node(kind, random_server(config, rng))
        }
        FaultType::NatReset => {
            FaultEffect::Node(kind, FaultTarget::Node(rng.random_range(0..nodes)))
        }
        FaultType::Isolated
        | FaultType::InboundCut
        | FaultType::OutboundCut
        | FaultType::Frozen
        | FaultType::Crashed => match rng.random_range(0..5) {
            0 => FaultEffect::Node(kind, FaultTarget::Node(rng.random_range(0..nodes))),
            _ => FaultEffect::Node(kind, random_server(config, rng)),
        },
    }
}

/// Selects the leader in half of all cases.
fn random_server(config: &ScheduleConfig<'_>, rng: &mut SmallRng) -> FaultTarget {
    if rng.random() {
        FaultTarget::Leader
    } else {
        FaultTarget::Node(rng.random_range(0..config.servers))
    }
}

impl ScheduleRunner {
    /// Advances to `now`, relative to the start of the schedule. `leader` returns the current
    /// leader. Returns the active faults if they have changed.
    pub fn advance(
        &mut self,
        now: Duration,
        leader: impl Fn() -> Option<usize>,
    ) -> Option<ActiveFaults> {
        let before = self.active_faults();
        for (number, scheduled) in self.schedule.faults.iter().enumerate() {
            if now < scheduled.at {
                break;
            }
            if scheduled.at + scheduled.duration <= now {
                self.active.remove(&number);
            } else if let Entry::Vacant(free) = self.active.entry(number) {
                let node = match scheduled.fault {
                    FaultEffect::Node(_, target) | FaultEffect::SlowDisk(target, _) => match target
                    {
                        FaultTarget::Leader => Some(leader().unwrap_or(0)),
                        FaultTarget::Node(node) => Some(node),
                    },
                    _ => None,
                };
                free.insert(node);
            }
        }
        let after = self.active_faults();
        (before != after).then_some(after)
    }

    /// Combines the effects of all active faults.
    fn active_faults(&self) -> ActiveFaults {
        let mut faults = ActiveFaults::default();
        for (number, node) in &self.active {
            self.add(&self.schedule.faults[*number].fault, *node, &mut faults);
        }
        faults
    }

    fn add(&self, fault: &FaultEffect, node: Option<usize>, faults: &mut ActiveFaults) {
        let all = 0..self.schedule.nodes;
        let others = |node: usize| all.clone().filter(move |other| *other != node);
        match (fault, node) {
            (FaultEffect::Partition(side), _) => {
                for one in side {
                    for other in all.clone().filter(|other| !side.contains(other)) {
                        faults.cut_links.extend([(*one, other), (other, *one)]);
                    }
                }
            }
            (FaultEffect::PairCut(one, other), _) => {
                faults.cut_links.extend([(*one, *other), (*other, *one)]);
            }
            (FaultEffect::PacketLoss(percent), _) => {
                faults.loss_percent = faults.loss_percent.max(*percent)
            }
            (FaultEffect::Latency(delay), _) => faults.delay = faults.delay.max(*delay),
            (FaultEffect::BadLine(fault), _) => {
                faults.line_faults.insert(*fault);
            }
            (FaultEffect::AllServersCrashed, _) => faults.down.extend(0..self.schedule.servers),
            (FaultEffect::Node(FaultType::InboundCut, _), Some(node)) => {
                faults.cut_links.extend(others(node).map(|other| (other, node)));
            }
            (FaultEffect::Node(FaultType::OutboundCut, _), Some(node)) => {
                faults.cut_links.extend(others(node).map(|other| (node, other)));
            }
            (FaultEffect::Node(FaultType::NatReset, _), Some(node)) => {
                faults.nat_resets.insert(node);
            }
            (FaultEffect::Node(FaultType::Frozen, _), Some(node)) => {
                faults.frozen.insert(node);
            }
            (FaultEffect::Node(FaultType::Crashed, _), Some(node)) => {
                faults.down.insert(node);
            }
            (FaultEffect::Node(FaultType::DiskFull, _), Some(node)) => {
                faults.full_disks.insert(node);
            }
            (FaultEffect::Node(FaultType::DiskStalled, _), Some(node)) => {
                faults.stalled_disks.insert(node);
            }
            (FaultEffect::Node(..), Some(node)) => {
                let pairs = others(node).flat_map(|other| [(node, other), (other, node)]);
                faults.cut_links.extend(pairs);
            }
            (FaultEffect::SlowDisk(_, delay), Some(node)) => {
                faults.slow_disks.insert(node, *delay);
            }
            (FaultEffect::Node(..) | FaultEffect::SlowDisk(..), None) => {}
        }
    }
}

impl Drop for PrintOnFailure<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("\n{}", self.0);
        }
    }
}

impl fmt::Display for FaultSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "faults of seed {} for {} servers:", self.seed, self.servers)?;
        for ScheduledFault { at, duration, fault } in &self.faults {
            writeln!(
                f,
                "  at {:.3} s for {:.3} s: {fault:?}",
                at.as_secs_f64(),
                duration.as_secs_f64()
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [FaultType; 15] = [
        FaultType::NatReset,
        FaultType::BadLine,
        FaultType::Partition,
        FaultType::Isolated,
        FaultType::InboundCut,
        FaultType::OutboundCut,
        FaultType::PairCut,
        FaultType::PacketLoss,
        FaultType::Latency,
        FaultType::Frozen,
        FaultType::Crashed,
        FaultType::AllServersCrashed,
        FaultType::DiskFull,
        FaultType::DiskStalled,
        FaultType::DiskSlow,
    ];

    fn config(kinds: &[FaultType]) -> ScheduleConfig<'_> {
        ScheduleConfig {
            servers: 3,
            agents: 2,
            duration: Duration::from_secs(60),
            pause_max: Duration::from_secs(1),
            fault_max: Duration::from_secs(5),
            kinds,
        }
    }

    #[test]
    fn same_seed_generates_same_schedule() {
        let config = config(&ALL);
        assert_eq!(FaultSchedule::generate(1, &config), FaultSchedule::generate(1, &config));
        assert_ne!(
            FaultSchedule::generate(1, &config).faults,
            FaultSchedule::generate(2, &config).faults
        );
    }

    #[test]
    fn every_schedule_clears_all_faults() {
        let config = config(&ALL);
        for seed in 0..20 {
            let schedule = FaultSchedule::generate(seed, &config);
            let mut runner = schedule.runner();
            let mut last = None;
            for now in schedule.change_times() {
                last = runner.advance(now, || Some(1)).or(last);
            }
            assert_eq!(last, Some(ActiveFaults::default()), "seed {seed}");
        }
    }

    #[test]
    fn leader_is_determined_when_the_fault_begins() {
        let leader = FaultEffect::Node(FaultType::Frozen, FaultTarget::Leader);
        let scheduled = |at| ScheduledFault {
            at: Duration::from_secs(at),
            duration: Duration::from_secs(5),
            fault: leader.clone(),
        };
        let schedule = FaultSchedule {
            seed: 0,
            nodes: 3,
            servers: 3,
            faults: vec![scheduled(1), scheduled(3)],
        };
        let mut runner = schedule.runner();
        let mut frozen = |now, leader| {
            let faults = runner.advance(Duration::from_secs(now), || Some(leader));
            faults.map(|faults| faults.frozen.into_iter().collect::<Vec<_>>())
        };
        assert_eq!(frozen(0, 0), None);
        assert_eq!(frozen(1, 2), Some(vec![2]));
        assert_eq!(frozen(3, 1), Some(vec![1, 2]));
        assert_eq!(frozen(6, 0), Some(vec![1]));
        assert_eq!(frozen(8, 0), Some(vec![]));
    }

    #[test]
    fn inbound_cut_keeps_outbound_links() {
        let fault = FaultEffect::Node(FaultType::InboundCut, FaultTarget::Node(1));
        let scheduled =
            ScheduledFault { at: Duration::ZERO, duration: Duration::from_secs(1), fault };
        let schedule = FaultSchedule { seed: 0, nodes: 3, servers: 3, faults: vec![scheduled] };
        let faults = schedule.runner().advance(Duration::ZERO, || None).unwrap();
        assert_eq!(faults.cut_links, BTreeSet::from([(0, 1), (2, 1)]));
    }
}
