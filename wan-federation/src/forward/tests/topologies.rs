//! Random federations on a paused clock. Every datacenter has a real forwarder; the simulated
//! connections between them are open, cut, or fail while requests are in progress.

use std::{net::SocketAddr, sync::OnceLock};

use certs::identity::Identity;
use proptest::prelude::*;
use simulated_network::{Link, Links};
use topology::NodeRole;

use super::*;
use crate::{
    forward::relay::RelayReply,
    health::matrix::{Matrix, MatrixCell, MatrixRow, ReportedRow},
};

const DEADLINE: Duration = Duration::from_secs(9);

/// The maximum time until a response or an error if the target is unreachable: two seconds, plus a
/// round trip and a failed connection attempt for each detour.
const ERROR_MAX: Duration = Duration::from_millis(2000 + detour::ATTEMPTS_MAX as u64 * 600);

/// The connection between two datacenters, and what is known about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SimulatedLine {
    Open,
    /// Cut, and known to be.
    Cut,
    /// Cut, but not noticed yet.
    Failing,
    /// Open, but not monitored: it has to be dialled.
    Idle,
    /// Cut and not monitored, so that nobody knows.
    IdleCut,
}

/// A federation: `lines[from][to]`, and round-trip times in milliseconds.
#[derive(Debug, Clone)]
struct TopologyCase {
    lines: Vec<Vec<SimulatedLine>>,
    millis: Vec<Vec<u64>>,
    /// Whether cut connections are already known as lost, here and in the reports of the others.
    is_known: bool,
    servers: u8,
}

impl TopologyCase {
    fn count(&self) -> usize {
        self.lines.len()
    }

    fn is_open(&self, from: usize, to: usize) -> bool {
        matches!(self.line(from, to), SimulatedLine::Open | SimulatedLine::Idle)
    }

    /// Both directions have the same state, because communication needs both.
    fn line(&self, from: usize, to: usize) -> SimulatedLine {
        self.lines[from.min(to)][from.max(to)]
    }

    fn round_trip(&self, from: usize, to: usize) -> Duration {
        Duration::from_millis(self.millis[from.min(to)][from.max(to)])
    }

    fn links(&self) -> Links {
        let mut links = Links::new(1, Link::LOOPBACK);
        for (from, to) in (0..self.count()).flat_map(|from| (0..from).map(move |to| (from, to))) {
            let hosts = [addr(from).ip()];
            let others = [addr(to).ip()];
            links.set(&hosts, &others, Link::LOOPBACK.with_latency(self.round_trip(from, to) / 2));
            if !self.is_open(from, to) {
                links.cut(&hosts, &others);
            }
        }
        links
    }

    /// Whether there is a route of at most two hops. Returning to the origin always takes two.
    fn has_route(&self, from: usize, to: usize) -> bool {
        let others = (0..self.count()).filter(|it| *it != from && *it != to);
        let direct = from != to && self.is_open(from, to);
        direct || others.into_iter().any(|it| self.is_open(from, it) && self.is_open(it, to))
    }
}

fn dc(number: usize) -> Datacenter {
    Datacenter::new(format!("dc{number}")).unwrap()
}

fn addr(dc: usize) -> SocketAddr {
    SocketAddr::from(([10, u8::try_from(dc).unwrap(), 0, 1], 8302))
}

fn number(dc: &Datacenter) -> usize {
    dc.as_str()[2..].parse().unwrap()
}

/// Sends the envelopes of one datacenter.
struct SimulatedTransport {
    from: usize,
    shared: Arc<SimulatedForwarders>,
}

struct SimulatedForwarders {
    links: Mutex<Links>,
    start: Instant,
    forwarders: OnceLock<Vec<Forwarder>>,
    /// The paths of envelopes when they were answered.
    answered_paths: Mutex<Vec<Vec<Datacenter>>>,
    sent: Mutex<usize>,
    reachability: Mutex<BTreeMap<(usize, usize, NodeName), watch::Sender<ServerReachability>>>,
}

impl SimulatedForwarders {
    fn new(links: Links) -> Self {
        Self {
            links: Mutex::new(links),
            start: Instant::now(),
            forwarders: OnceLock::new(),
            answered_paths: Mutex::default(),
            sent: Mutex::default(),
            reachability: Mutex::default(),
        }
    }

    /// Waits until a packet arrives, and for ever if it is lost.
    async fn carry(&self, from: usize, to: usize) {
        let arrival = self.links.lock().send(self.start.elapsed(), addr(from), addr(to), 0);
        match arrival {
            Some(arrival) => tokio::time::sleep_until(self.start + arrival).await,
            None => std::future::pending().await,
        }
    }

    /// Marks a connection as live.
    fn mark_live(&self, from: usize, to: &RemoteServer) {
        let reachabilities = self.reachability.lock();
        let reachability = &reachabilities[&(from, number(&to.dc), to.name.clone())];
        reachability.send_replace(ServerReachability::Live);
    }
}

impl EnvelopeTransport for SimulatedTransport {
    fn send(
        &self,
        to: &RemoteServer,
        action: ForwardAction,
        body: Bytes,
        deadline: Instant,
    ) -> crate::BoxedFuture<Result<Bytes, EnvelopeSendError>> {
        let from = self.from;
        let target = number(&to.dc);
        let shared = self.shared.clone();
        *shared.sent.lock() += 1;
        let to = to.clone();
        Box::pin(async move {
            if to.reachability() == ServerReachability::Dialing {
                shared.carry(from, target).await;
                shared.carry(target, from).await;
                shared.mark_live(from, &to);
            }
            shared.carry(from, target).await;
            let envelope = Envelope::decode(&body, deadline).unwrap();
            assert_eq!(envelope.path.last(), Some(&dc(from)), "the path ends with the sender");
            envelope.check_path(&dc(target)).unwrap();
            let reply = match action {
                ForwardAction::Answer => {
                    assert_eq!(envelope.dc, dc(target));
                    shared.answered_paths.lock().push(envelope.path);
                    Ok(Bytes::from_static(b"answer"))
                }
                ForwardAction::Relay => {
                    assert_ne!(envelope.dc, dc(target));
                    let node = NodeName::new("s1").unwrap();
                    let sender = Identity::new(dc(from), NodeRole::Server, Some(node));
                    let forwarder = &shared.forwarders.get().unwrap()[target];
                    match forwarder.relay(&sender, envelope).await {
                        Ok(relayed) => RelayReply::decode(relayed.encode()),
                        Err(refusal) => Err(EnvelopeSendError::Refused {
                            code: refusal.code,
                            message: refusal.message,
                            retry_on: RetryTarget::from_refusal(action, refusal.code),
                        }),
                    }
                }
            };
            shared.carry(target, from).await;
            reply
        })
    }
}

/// Changes the reachability of a failing connection as the monitor would: heartbeats are missed,
/// then it is silent.
async fn fail_gradually(reachability: watch::Sender<ServerReachability>) {
    tokio::time::sleep(DELAYED_AFTER).await;
    reachability.send_replace(ServerReachability::Delayed);
    tokio::time::sleep(SILENT_AFTER - DELAYED_AFTER).await;
    reachability.send_replace(ServerReachability::Silent);
}

/// What datacenter `from` knows about datacenter `to`.
fn remote(
    topology: &TopologyCase,
    shared: &SimulatedForwarders,
    from: usize,
    to: usize,
) -> RemoteDatacenter {
    let line = topology.line(from, to);
    let server = |index: u8| {
        let reachability = watch::Sender::new(match line {
            SimulatedLine::Open | SimulatedLine::Failing => ServerReachability::Live,
            SimulatedLine::Idle | SimulatedLine::IdleCut => ServerReachability::Dialing,
            SimulatedLine::Cut => ServerReachability::Down,
        });
        let receiver = reachability.subscribe();
        let name = NodeName::new(format!("s{index}")).unwrap();
        match line {
            SimulatedLine::Failing => drop(tokio::spawn(fail_gradually(reachability))),
            _ => drop(shared.reachability.lock().insert((from, to, name.clone()), reachability)),
        }
        RemoteServer {
            dc: dc(to),
            name,
            addr: addr(to),
            rtt: Some(topology.round_trip(from, to)),
            // The first server of each datacenter is the sender, which knows no leader.
            heartbeat: Some(Heartbeat {
                leader_known: index > 1,
                is_leader: index == 2,
                ..Heartbeat::default()
            }),
            reachability: receiver,
            reason: String::new(),
            activity: RequestActivity::new(Arc::default()),
        }
    };
    let health = match line {
        SimulatedLine::Cut if topology.is_known => DatacenterHealth::Lost,
        _ => DatacenterHealth::Healthy,
    };
    let verdict = HealthVerdict { health, since: Duration::ZERO, evidence: "cut".to_owned() };
    RemoteDatacenter {
        verdict,
        servers: (1..=topology.servers).map(server).collect(),
        limiters: DatacenterLimiters::default(),
    }
}

/// What the datacenters report about their connections.
fn matrix(topology: &TopologyCase) -> Arc<Matrix> {
    let row = |from: usize| {
        let cell = |to: usize| {
            let lost = topology.line(from, to) == SimulatedLine::Cut;
            let health =
                Some(if lost { DatacenterHealth::Lost } else { DatacenterHealth::Healthy });
            (dc(to), MatrixCell { health, rtt: Some(topology.round_trip(from, to)) })
        };
        let row = MatrixRow((0..topology.count()).filter(|to| *to != from).map(cell).collect());
        let by = NodeName::new("s1").unwrap();
        (dc(from), ReportedRow { row, reported_by: by, received_at: Duration::ZERO, current: true })
    };
    Arc::new(Matrix { rows: (0..topology.count()).map(row).collect() })
}

async fn forward_across(
    topology: TopologyCase,
    to: usize,
    consistency: EnvelopeConsistency,
) -> Result<(), TestCaseError> {
    let shared = Arc::new(SimulatedForwarders::new(topology.links()));
    let forwarder = |from: usize| {
        let others = (0..topology.count()).filter(|to| *to != from);
        let remotes = others.map(|to| (dc(to), remote(&topology, &shared, from, to))).collect();
        let matrix = if topology.is_known { matrix(&topology) } else { Arc::default() };
        let table = Arc::new(ArcSwap::from_pointee(RoutingTable {
            remotes,
            matrix,
            is_only_observer: false,
            drains: Arc::default(),
            drain_versions: Arc::default(),
        }));
        let lines = Arc::new(SimulatedTransport { from, shared: shared.clone() });
        Forwarder::new(dc(from), Detours::On, Instant::now(), table, lines)
    };
    let forwarders = (0..topology.count()).map(forwarder).collect();
    assert!(shared.forwarders.set(forwarders).is_ok());
    let envelope =
        Envelope { dc: dc(to), deadline: Instant::now() + DEADLINE, ..envelope(consistency, 0) };
    let start = Instant::now();
    let result = shared.forwarders.get().unwrap()[0].forward(envelope).await;
    let duration = start.elapsed();

    prop_assert!(duration <= DEADLINE);
    prop_assert!(duration <= ERROR_MAX, "{duration:?}: {result:?}");
    // The request was in progress when its datacenter failed.
    if to != 0 && topology.line(0, to) == SimulatedLine::Failing {
        prop_assert!(duration <= Duration::from_secs(2), "{duration:?}: {result:?}");
    }
    let servers = usize::from(topology.servers);
    let most = servers + detour::ATTEMPTS_MAX * (1 + servers);
    prop_assert!(*shared.sent.lock() <= most);
    match result {
        Ok(forwarded) => {
            let hops: Vec<usize> = forwarded.path.iter().map(number).collect();
            prop_assert!(hops.len() <= 3, "{hops:?}");
            prop_assert_eq!((hops[0], hops[hops.len() - 1]), (0, to));
            prop_assert!(hops.windows(2).all(|hop| topology.is_open(hop[0], hop[1])), "{:?}", hops);
            let passed = forwarded.path[..hops.len() - 1].to_vec();
            prop_assert!(
                shared.answered_paths.lock().contains(&passed),
                "the reported path is the real one"
            );
        }
        Err(error) => prop_assert!(!topology.has_route(0, to), "there is a route: {}", error),
    }
    Ok(())
}

fn any_topology() -> impl Strategy<Value = TopologyCase> {
    // If nothing is known about reachability, the other datacenters must be few enough to try all
    // of them. If it is known, only those that are about to fail must be.
    (2..=detour::ATTEMPTS_MAX + 2, any::<bool>(), 2u8..4).prop_flat_map(
        |(count, is_known, servers)| {
            let line = prop_oneof![
                3 => Just(SimulatedLine::Open),
                3 => Just(SimulatedLine::Cut),
                1 => Just(SimulatedLine::Failing),
            1 => Just(SimulatedLine::Idle),
            1 => Just(SimulatedLine::IdleCut),
            ];
            let lines = proptest::collection::vec(proptest::collection::vec(line, count), count);
            let millis =
                proptest::collection::vec(proptest::collection::vec(0u64..200, count), count);
            (lines, millis).prop_map(move |(lines, millis)| TopologyCase {
                lines,
                millis,
                is_known,
                servers,
            })
        },
    )
}

proptest! {
    #[test]
    fn existing_route_of_two_hops_is_found_without_loops(
        topology in any_topology(),
        to_origin: bool,
        leader: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let consistency = if leader {
            EnvelopeConsistency::Leader
        } else {
            EnvelopeConsistency::Any
        };
        runtime.block_on(forward_across(topology, usize::from(!to_origin), consistency))?;
    }
}
