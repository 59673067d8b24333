//! Where the requests really go. Many callers in dc1 choose instances from real answers over HTTP and DNS, and
//! the simulation counts the load of each instance. It compares that with the policy, the status and the
//! forecasts, while instances fail and recover, dc1 is drained, and dc2 is lost.
//!
//! The seed chooses the kind of policy, and the numbers and weights of the instances. All datacenters have the
//! same node names.
//!
//! These tests ask whether the load follows the rules. The `judge` asks whether the rules are good for the callers.

mod judge;

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use api::{
    catalog::{
        CatalogService, CheckStatus, Deregistration, DeregistrationTarget, HealthCheck,
        Registration, Weights,
    },
    failover_policy::{DatacenterPreference, FailoverMode, FailoverPolicy, MinHealthy, ReturnMode},
    rpc::{
        FailoverExplain, Operation, RecordWrite,
        drain::{DrainChange, DrainOptions, DrainRequest},
        operation::FederationScope,
    },
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::Value;
use tests::{
    fault_schedule::ActiveFaults,
    judge::{DATACENTERS, SETTLING_TIME, Shares, TOLERANCE, datacenter_name, reported},
    simulated_callers::{CALLERS, Callers, Client},
    simulated_cluster::{SimulatedCluster, snapshots},
};
use uuid::Uuid;

const HOLD_DOWN: Duration = Duration::from_secs(20);

struct Federation {
    cluster: SimulatedCluster,
    policy: FailoverPolicy,
    /// The weight of each instance of `web` in each datacenter.
    weights: [Vec<u16>; DATACENTERS],
    /// The number of instances in dc1 that have failed. They are the first ones.
    failed: usize,
    callers: Callers,
}

fn policy(seed: u64) -> FailoverPolicy {
    let weights = [(datacenter_name(0), 90), (datacenter_name(1), 10)];
    let to = DatacenterPreference::These((0..DATACENTERS).map(datacenter_name).collect());
    let in_order = FailoverPolicy { to, hold_down: HOLD_DOWN, ..FailoverPolicy::default() };
    match seed % 4 {
        0 => FailoverPolicy { mode: FailoverMode::Weights(weights.into()), ..in_order },
        1 => FailoverPolicy { mode: FailoverMode::ByCapacity, ..in_order },
        2 => FailoverPolicy {
            mode: FailoverMode::Spill,
            min_healthy: MinHealthy::Instances(8),
            ..in_order
        },
        _ => in_order,
    }
}

fn sum(weights: &[u16]) -> f64 {
    weights.iter().copied().map(f64::from).sum()
}

fn assert_near(found: Shares, expected: Shares, what: &str) {
    let is_near = (0..DATACENTERS).all(|dc| (found[dc] - expected[dc]).abs() <= TOLERANCE);
    assert!(is_near, "{what}: {found:?} instead of {expected:?}");
}

impl Federation {
    fn generate(seed: u64, policy: FailoverPolicy) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
        let credentials = super::credentials();
        let mut cluster = SimulatedCluster::federated(
            credentials,
            DATACENTERS,
            policy.clone(),
            rng.random(),
            idle,
        );
        cluster.clock_error_max = 1;
        (0..DATACENTERS).for_each(|number| cluster.start(number));
        cluster.run(2 * SETTLING_TIME);
        let weights = [1..3, 2..11, 2..5].map(|range| {
            Vec::from_iter((0..rng.random_range(8..13)).map(|_| rng.random_range(range.clone())))
        });
        let callers = Callers::start(&mut cluster, 0, CALLERS);
        let mut federation = Self { cluster, policy, weights, failed: 0, callers };
        for dc in 0..DATACENTERS {
            for number in 0..federation.weights[dc].len() {
                federation.register(dc, number, CheckStatus::Passing);
            }
        }
        federation.cluster.run(SETTLING_TIME);
        federation
    }

    fn register(&mut self, dc: usize, number: usize, status: CheckStatus) {
        let mut registration = Registration::default();
        registration.node.name = format!("host{number}").into();
        registration.node.address =
            Ipv4Addr::new(10, 99, dc as u8, number as u8).to_string().into();
        let weights = Weights { passing: self.weights[dc][number], warning: 1 };
        let id = "web".into();
        let name = "web".into();
        registration.service = Some(CatalogService { id, name, weights, ..Default::default() });
        let id = "up".into();
        let name = "up".into();
        let service_id = "web".into();
        registration.checks =
            vec![HealthCheck { id, name, service_id, status, ..Default::default() }];
        self.ask(dc, Operation::Write(RecordWrite::Register(Arc::new(registration))));
    }

    fn deregister(&mut self, dc: usize, number: usize) {
        let node = format!("host{number}").into();
        let deregistration = Deregistration { node, target: DeregistrationTarget::Node };
        self.ask(dc, Operation::Write(RecordWrite::Deregister(deregistration)));
    }

    fn ask(&mut self, dc: usize, operation: Operation) -> Value {
        serde_json::from_slice(&self.cluster.request(dc, operation).unwrap().body).unwrap()
    }

    /// Returns the forecast for the callers in dc1, as dc3 gives it.
    fn forecast(&mut self, lost: Option<usize>) -> Value {
        let explain = FailoverExplain {
            services: Vec::new(),
            service: Some("web".into()),
            lost: lost.into_iter().map(datacenter_name).collect(),
            overload_percent: 200,
            scope: FederationScope::Federation,
            is_complete: false,
        };
        let report = self.ask(2, Operation::FailoverExplain(explain));
        let callers = report["Services"][0]["Callers"].as_array().unwrap();
        callers.iter().find(|caller| caller["Datacenter"] == "dc1").unwrap().clone()
    }

    fn change_drain(&mut self, change: DrainChange) -> Value {
        let request = DrainRequest { dc: datacenter_name(0), change };
        let answer = self.ask(1, Operation::Drain(request));
        assert!(answer["Drain"].is_object(), "{answer}");
        answer["Drain"].clone()
    }

    fn drain(&mut self, over: Duration) {
        let expires = Some(Duration::from_secs(3600));
        let overrides = vec!["primary".to_owned()];
        let options = DrainOptions { over, expires, overrides, ..Default::default() };
        self.change_drain(DrainChange::Start(options));
    }

    /// Returns the shares that the documentation promises if dc1 keeps this part of its usual lookups.
    fn promised(&self, kept: f64) -> Shares {
        let local = kept * if self.policy.mode.weights().is_none() { 1.0 } else { 0.9 };
        let [first, second, third] = self.weights.each_ref().map(|weights| sum(weights));
        let most_for_second = match self.policy.mode {
            FailoverMode::InOrder => second / first,
            FailoverMode::Spill => 1.0,
            FailoverMode::ByCapacity => (1.0 - local) * second / (second + third),
            FailoverMode::Weights(_) => 2.0 * second / (first + second + third),
        };
        let of_second = most_for_second.min(1.0 - local);
        [local, of_second, 1.0 - local - of_second]
    }

    /// Returns the part of its lookups that dc1 keeps with its failed instances.
    fn kept(&self) -> f64 {
        let all = &self.weights[0];
        let healthy = &self.weights[0][self.failed..];
        match &self.policy {
            policy if policy.mode == FailoverMode::Spill => healthy.len() as f64 / 8.0,
            policy if policy.mode.is_proportional() || 2.0 * sum(healthy) < sum(all) => {
                sum(healthy) / sum(all) / 0.8
            }
            _ => 1.0,
        }
        .min(1.0)
    }

    /// Compares the status, and the load from every kind of client, with the expected shares.
    fn check(&mut self, what: &str, expected: Shares) {
        let status = self.forecast(None);
        assert_near(reported(&status["Now"]), expected, &format!("{what}, status"));
        let usual = self.promised(1.0);
        let moved: f64 = (0..DATACENTERS).map(|dc| (expected[dc] - usual[dc]).max(0.0)).sum();
        assert!(
            (status["Moved"].as_f64().unwrap() / 100.0 - moved).abs() <= 0.02,
            "{what}: {status}"
        );
        assert_eq!(status["Ceilings"].is_array(), moved > 1e-6, "{what}: {status}");
        assert!(self.cluster.complete(0, self.callers.clone().are_stable()).unwrap(), "{what}");
        for client in Client::ALL {
            self.check_load(&format!("{what}, {client:?}"), client, expected);
        }
    }

    fn check_load(&mut self, what: &str, client: Client, expected: Shares) {
        let load = self.cluster.complete(0, self.callers.clone().load(client)).unwrap();
        let of = |dc: usize, number: usize| {
            load.get(&Ipv4Addr::new(10, 99, dc as u8, number as u8)).copied().unwrap_or(0.0)
        };
        let first = |dc: usize| if dc == 0 { self.failed } else { 0 };
        let healthy = |dc: usize| first(dc)..self.weights[dc].len();
        // An ordinary agent gets an instance of each share. The smallest shares need less than one.
        let len = (0..DATACENTERS).map(|dc| healthy(dc).len() as f64 / expected[dc]);
        let len = len.fold(f64::MAX, f64::min).floor() / 2.0;
        if client == Client::HttpEvenly && expected.iter().any(|it| *it > 0.0 && it * len < 0.5) {
            return;
        }
        let found = std::array::from_fn(|dc| healthy(dc).map(|number| of(dc, number)).sum());
        assert_near(found, expected, what);
        assert!(
            (found.iter().sum::<f64>() - 1.0).abs() < 1e-6,
            "{what}: failed instances get load"
        );
        for dc in 0..DATACENTERS {
            assert_eq!(found[dc] > 0.0, expected[dc] > 0.0, "{what}: {found:?}");
            let capacity = sum(&self.weights[dc][first(dc)..]);
            for number in healthy(dc) {
                let by_weight = expected[dc] * f64::from(self.weights[dc][number]) / capacity;
                let evenly = expected[dc] / healthy(dc).len() as f64;
                // A client may follow the weights of instances, ignore them, or do so in part.
                let (low, high) = match client {
                    Client::HttpByWeights => (by_weight, by_weight),
                    Client::ShortSrv => (0.0, 2.0 * by_weight.max(evenly)),
                    _ => (by_weight.min(evenly), by_weight.max(evenly)),
                };
                let found = of(dc, number);
                let is_near = (low - TOLERANCE..=high + TOLERANCE).contains(&found);
                assert!(is_near && (found > 0.0 || low < 0.01), "{what}: {found} at {dc}.{number}");
            }
        }
    }
}

#[test]
fn the_load_follows_the_policy_the_status_and_the_forecasts() {
    for seed in seeds::of(0..4) {
        let mut federation = Federation::generate(seed, policy(seed));
        federation.check("healthy", federation.promised(1.0));

        federation.failed = federation.weights[0].len() / 2 + 1;
        (0..federation.failed).for_each(|it| federation.register(0, it, CheckStatus::Critical));
        federation.cluster.run(SETTLING_TIME);
        let damaged = federation.promised(federation.kept());
        federation.check("failed instances", damaged);
        (0..federation.failed).for_each(|number| federation.deregister(0, number));
        federation.cluster.run(SETTLING_TIME);
        assert_near(reported(&federation.forecast(None)["Now"]), damaged, "deregistered");

        (0..federation.failed).for_each(|it| federation.register(0, it, CheckStatus::Passing));
        federation.failed = 0;
        federation.cluster.run(HOLD_DOWN / 2);
        assert_near(reported(&federation.forecast(None)["Now"]), damaged, "hold-down");
        federation.cluster.run(2 * HOLD_DOWN);

        let drained = reported(&federation.forecast(Some(0))["Drained"]["Instances"]);
        assert_near(drained, federation.promised(0.0), "forecast of the drain");
        federation.drain(Duration::from_secs(40));
        federation.cluster.run(Duration::from_secs(27));
        let paused = federation.change_drain(DrainChange::Pause { reason: String::new() });
        federation.cluster.run(SETTLING_TIME);
        // Callers in the drained datacenter move in the second half.
        let kept = 2.0 - paused["Share"].as_f64().unwrap() / 50.0;
        assert!(kept > 0.0 && kept < 1.0, "{paused}");
        federation.check("draining", federation.promised(kept));
        federation.drain(Duration::ZERO);
        federation.cluster.run(SETTLING_TIME);
        federation.check("drained", drained);

        let lost = reported(&federation.forecast(Some(1))["Then"]);
        federation.cluster.retire(1);
        federation.cluster.run(SETTLING_TIME);
        federation.check("lost", lost);
    }
}

#[test]
fn a_rebuilt_datacenter_knows_the_failures_in_its_backup() {
    for seed in seeds::of(3..4) {
        let half = FailoverPolicy { min_healthy: MinHealthy::Percent(50), ..policy(3) };
        let mut federation = Federation::generate(seed, half);
        federation.failed = federation.weights[0].len() - 1;
        (0..federation.failed).for_each(|it| federation.register(0, it, CheckStatus::Critical));
        federation.cluster.run(SETTLING_TIME);
        let damaged = reported(&federation.forecast(None)["Now"]);
        assert!(damaged[0] < 0.5, "{damaged:?}");
        let backup = snapshots::save(|operation| federation.cluster.request(0, operation).unwrap());

        federation.cluster.rebuild(0);
        federation.cluster.run(2 * SETTLING_TIME);
        federation.cluster.start(0);
        federation.cluster.run(4 * SETTLING_TIME);
        let id = Uuid::from_u128(1);
        snapshots::restore(backup, id, |operation| {
            federation.cluster.request(0, operation).unwrap()
        });
        federation.callers = Callers::start(&mut federation.cluster, 0, CALLERS);
        federation.cluster.run(3 * HOLD_DOWN);
        federation.check_load("restored", Client::HttpByWeights, damaged);
    }
}

#[test]
fn a_manual_return_outlasts_a_rebuild_without_a_backup() {
    for seed in seeds::of(3..4) {
        let manual = FailoverPolicy { returns: ReturnMode::Manual, ..policy(3) };
        let mut federation = Federation::generate(seed, manual);
        let set_all = |federation: &mut Federation, status| {
            (0..federation.weights[0].len()).for_each(|it| federation.register(0, it, status));
            federation.cluster.run(SETTLING_TIME);
        };
        set_all(&mut federation, CheckStatus::Critical);
        set_all(&mut federation, CheckStatus::Passing);

        federation.cluster.rebuild(0);
        federation.cluster.run(2 * SETTLING_TIME);
        federation.cluster.start(0);
        federation.cluster.run(4 * SETTLING_TIME);
        set_all(&mut federation, CheckStatus::Passing);
        federation.callers = Callers::start(&mut federation.cluster, 0, CALLERS);
        federation.cluster.run(3 * HOLD_DOWN);
        federation.check_load("rebuilt", Client::HttpByWeights, federation.promised(0.0));

        federation.ask(0, Operation::FailoverReturn { service: "web".into() });
        federation.cluster.run(3 * HOLD_DOWN);
        federation.check_load("permitted", Client::HttpByWeights, federation.promised(1.0));
    }
}

#[test]
fn a_drain_pauses_while_a_rule_would_refuse_it() {
    for seed in seeds::of(3..4) {
        let mut federation = Federation::generate(seed, policy(seed));
        federation.drain(Duration::from_secs(200));
        federation.cluster.run(SETTLING_TIME);
        let mut registration = Registration::default();
        (registration.node.name, registration.node.address) =
            ("host99".into(), "10.99.0.99".into());
        let id = "batch".into();
        let name = "batch".into();
        registration.service = Some(CatalogService { id, name, ..Default::default() });
        federation.ask(0, Operation::Write(RecordWrite::Register(Arc::new(registration))));
        let status_after = |federation: &mut Federation| {
            federation.cluster.run(4 * SETTLING_TIME);
            federation.ask(2, Operation::DrainStatus)[0].clone()
        };
        let paused = status_after(&mut federation);
        assert!(paused["Paused"].as_str().unwrap().starts_with("rule nowhere: batch"), "{paused}");
        assert_eq!(status_after(&mut federation)["Share"], paused["Share"]);
        federation.deregister(0, 99);
        let continued = status_after(&mut federation);
        assert!(continued["Share"].as_u64() > paused["Share"].as_u64(), "{continued}");
    }
}

#[test]
fn a_datacenter_with_full_disks_follows_its_drain() {
    for seed in seeds::of(3..4) {
        let mut federation = Federation::generate(seed, policy(seed));
        federation
            .cluster
            .apply_faults(&ActiveFaults { full_disks: [0].into(), ..Default::default() });
        federation.drain(Duration::ZERO);
        federation.cluster.run(SETTLING_TIME);
        assert!(federation.cluster.state(0).unwrap().drains().all().next().is_none());
        federation.check_load("full disks", Client::AddressesEvenly, federation.promised(0.0));
    }
}

#[test]
fn the_nearest_datacenter_gets_its_lookups_back_by_the_rules() {
    for seed in seeds::of(3..4) {
        // With this small demand, no overload shortens the hold-down time.
        let normal_sizes =
            (0..DATACENTERS).map(|dc| (datacenter_name(dc), u32::from(dc == 0))).collect();
        let mut federation = Federation::generate(
            seed,
            FailoverPolicy { hold_down: 3 * HOLD_DOWN, normal_sizes, ..Default::default() },
        );
        (0..federation.weights[0].len())
            .for_each(|it| federation.register(0, it, CheckStatus::Critical));
        federation.cluster.run(3 * SETTLING_TIME);
        let shares = |federation: &mut Federation| {
            let explain = FailoverExplain {
                services: Vec::new(),
                service: None,
                lost: Vec::new(),
                overload_percent: 200,
                scope: FederationScope::Datacenter,
                is_complete: false,
            };
            let forecast = federation.ask(0, Operation::FailoverExplain(explain));
            let web =
                forecast["Services"].as_array().unwrap().iter().find(|it| it["Service"] == "web");
            reported(&web.unwrap()["Now"])
        };
        let nearest = shares(&mut federation).iter().position(|share| *share == 1.0).unwrap();
        federation.cluster.crash(nearest);
        federation.cluster.run(10 * SETTLING_TIME);
        federation.cluster.start(nearest);
        for _ in 0..5 {
            federation.cluster.run(SETTLING_TIME);
            assert_eq!(shares(&mut federation)[nearest], 0.0);
        }
    }
}
