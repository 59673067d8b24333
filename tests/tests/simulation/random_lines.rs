//! Random faults of the line between two datacenters, during long answers and changes of a mirror.
//!
//! Whatever the line can carry arrives, and whatever does not arrive is reported: dc2 is then not healthy in dc1. When
//! the line is normal again, everything arrives and dc2 is healthy.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, LookupSubject, Registration,
        Selection,
    },
    failover_policy::FailoverPolicy,
    rpc::{Answer, Operation, RecordRead, RecordWrite, RpcError},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use lan_agent::servers::rpc_client::RpcClient;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::Value;
use simulated_network::{LineFault, Link};
use tests::{
    fault_schedule::ActiveFaults,
    simulated_cluster::{SimulatedCluster, Slot},
};

use super::lines::ask_dc2;

/// The only servers of dc1 and dc2.
const LOCAL: usize = 0;
const REMOTE: usize = 1;

const SECOND: Duration = Duration::from_secs(1);

/// The data of a long answer and of a change of the mirror, in parts. A thin line needs up to 20 s for both.
const PARTS: usize = 6;
const PART_LEN: usize = 50_000;

/// The time for all transfers on a line without a long delay.
const ARRIVAL_MAX: Duration = Duration::from_secs(50);

/// For how many seconds dc2 may be healthy although a transfer is overdue. After an outage, a mirror gets 10 s to catch up.
const UNREPORTED_SECONDS_MAX: u32 = 11;

/// How long a line that cannot carry the transfers is observed.
const OBSERVATION_TIME: Duration = Duration::from_secs(90);

/// On a line that has just got a long delay, the servers first need a minute to tell the delay from a queue, and then
/// many round trips to open their windows.
const ROUTE_CHANGE_TIME: Duration = Duration::from_secs(60);
const ROUND_TRIPS_MAX: u32 = 80;

/// The longest round trip that docs/reference/network.md promises.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);

/// Lost heartbeats count for 20 s, and a connection may have to be opened first.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

struct LineSimulation {
    cluster: SimulatedCluster,
    rng: SmallRng,
    /// Counts the changes of the data in dc2.
    version: u64,
    /// The request for the long answer, until one has succeeded.
    long_read: Option<Slot<Result<Answer, RpcError>>>,
}

/// Returns when everything must have arrived; `None` if the line loses too much or is too long.
fn arrival_max(link: &Link) -> Option<Duration> {
    let is_steady = link.loss <= 0.05 && link.burst.is_zero() && link.flapping.is_zero();
    let can_carry = is_steady && 2 * link.latency <= ROUND_TRIP_MAX;
    let is_near = link.latency < SECOND / 10 && link.reordering == 0.0;
    let distant = ROUTE_CHANGE_TIME + ROUND_TRIPS_MAX * 2 * link.latency;
    can_carry.then_some(if is_near { ARRIVAL_MAX } else { ARRIVAL_MAX + distant })
}

impl LineSimulation {
    fn start(seed: u64) -> Self {
        let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
        let policy = FailoverPolicy::default();
        let mut cluster =
            SimulatedCluster::federated(super::credentials(), 2, policy, seed, no_workload);
        cluster.apply_faults(&ActiveFaults::default());
        cluster.network.links().default = Link::WAN;
        cluster.run(10 * SECOND);
        Self { cluster, rng: SmallRng::seed_from_u64(seed), version: 0, long_read: None }
    }

    /// Replaces the keys and the instances in dc2 by data that cannot be compressed.
    fn change_data(&mut self) {
        self.version += 1;
        for part in 0..PARTS {
            let [value, tag] =
                [(); 2].map(|()| (0..PART_LEN).map(|_| self.rng.random()).collect::<Bytes>());
            let put = Operation::Write(RecordWrite::KvPut {
                key: format!("long/{part}"),
                value,
                flags: 0,
                cas: None,
            });
            self.cluster.request(REMOTE, put).unwrap();
            self.register(&format!("bulk-{part}"), &STANDARD.encode(tag));
        }
        self.register("web", &format!("version-{}", self.version));
    }

    fn register(&mut self, service: &str, tag: &str) {
        let node = CatalogNode {
            name: "host".into(),
            address: "192.0.2.1".into(),
            ..CatalogNode::default()
        };
        let service = CatalogService {
            id: service.into(),
            name: service.into(),
            tags: [tag.into()].into_iter().collect(),
            ..CatalogService::default()
        };
        let registration = Registration { node, service: Some(service), ..Registration::default() };
        self.cluster
            .request(REMOTE, Operation::Write(RecordWrite::Register(Arc::new(registration))))
            .unwrap();
    }

    fn start_long_read(&mut self) {
        let client = self.cluster.client(LOCAL).unwrap();
        let list = Operation::Read(RecordRead::KvList { prefix: "long/".into() });
        self.long_read = Some(self.cluster.spawn(LOCAL, ask_dc2(client, self.rng.random(), list)));
    }

    /// Repeats the long read if it has failed, and returns its error.
    fn poll_long_read(&mut self) -> Option<RpcError> {
        let result = self.long_read.as_ref()?.lock().take()?;
        self.long_read = None;
        match result {
            Ok(answer) => assert!(answer.body.len() > PARTS * PART_LEN),
            Err(error) => {
                self.start_long_read();
                return Some(error);
            }
        }
        None
    }

    /// Tells whether the lookups of dc1, which has no instance, return the latest instance of dc2.
    fn is_mirrored(&mut self) -> bool {
        let subject = LookupSubject::Health { service: "web".into(), passing: true };
        let lookup =
            CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
        let tag = format!("\"version-{}\"", self.version);
        let answer = self.cluster.request(LOCAL, Operation::Lookup(lookup));
        answer.is_ok_and(|answer| String::from_utf8_lossy(&answer.body).contains(&tag))
    }

    /// Returns what dc1 reports about dc2.
    fn status(&mut self) -> Value {
        let answer = self.cluster.request(LOCAL, Operation::FederationStatus).unwrap();
        let status: Value = serde_json::from_slice(&answer.body).unwrap();
        let mut all = status["Datacenters"].as_array().unwrap().iter();
        all.find(|dc| dc["Name"] == "dc2").cloned().unwrap_or_default()
    }

    fn check_bad_line(&mut self, link: Link) {
        self.cluster.network.links().default = link;
        self.cluster.run(self.rng.random_range(Duration::ZERO..10 * SECOND));
        self.change_data();
        self.start_long_read();
        let began = self.cluster.now();
        let arrival_max = arrival_max(&link);
        let mut unreported = 0;
        loop {
            self.cluster.run(SECOND);
            let error = self.poll_long_read();
            let elapsed = self.cluster.now() - began;
            let is_mirrored = self.is_mirrored();
            let status = self.status();
            if is_mirrored && self.long_read.is_none() {
                return println!("everything has arrived after {elapsed:?}");
            }
            let state = format!("after {elapsed:?}: mirrored: {is_mirrored}; {error:?}; {status}");
            assert!(error.is_none() || arrival_max != Some(ARRIVAL_MAX), "failed {state}");
            let is_stalled = elapsed >= ARRIVAL_MAX && (!is_mirrored || error.is_some());
            unreported += u32::from(is_stalled && status["Health"] == "healthy");
            assert!(unreported <= UNREPORTED_SECONDS_MAX, "not reported {state}");
            match arrival_max {
                Some(max) => assert!(elapsed < max, "not arrived {state}"),
                None if elapsed >= OBSERVATION_TIME => return,
                None => {}
            }
        }
    }

    fn check_recovery(&mut self) {
        self.cluster.network.links().default = Link::WAN;
        let end = self.cluster.now() + RECOVERY_MAX;
        loop {
            let error = self.poll_long_read();
            let status = self.status();
            if self.long_read.is_none() && status["Health"] == "healthy" && self.is_mirrored() {
                return;
            }
            assert!(self.cluster.now() < end, "no recovery: {error:?}; {status}");
            self.cluster.run(SECOND);
        }
    }
}

#[test]
fn what_a_line_can_carry_arrives_and_the_rest_is_reported() {
    for seed in seeds::of(0..2) {
        let mut simulation = LineSimulation::start(seed);
        for _ in 0..3 {
            let count = simulation.rng.random_range(1..=3);
            let faults: Vec<_> =
                (0..count).map(|_| LineFault::random(&mut simulation.rng)).collect();
            println!("{:?}: {faults:?}", simulation.cluster.now());
            simulation
                .check_bad_line(faults.iter().fold(Link::WAN, |link, fault| fault.apply(link)));
            simulation.check_recovery();
        }
    }
}
