//! Failed paths and errors in three datacenters. The test plays the agents and the callers of dc1: its requests go where
//! real lookups lead, and it reports what happens to them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, CatalogService, LookupSubject, Registration, Selection, Text,
    },
    failover_policy::{DatacenterPreference, ErrorResponse, FailoverPolicy},
    rpc::{
        Operation, RecordWrite,
        drain::{DrainChange, DrainOptions, DrainRequest},
        mesh::{RequestCounts, Traffic, TrafficReport},
        operation::FederationScope,
        path_check::{PathAssignment, PathCheckRequest, PathOutcome, ServicePath},
        signals::SignalRequest,
    },
};
use serde_json::Value;
use tests::simulated_cluster::SimulatedCluster;
use topology::Datacenter;

use super::failover::datacenter_name;

const DATACENTERS: usize = 3;

/// Agents and proxies report once in each round.
const ROUND: Duration = Duration::from_secs(5);

const LOCAL: [u64; DATACENTERS] = [100, 0, 0];

struct Federation {
    cluster: SimulatedCluster,
    services: Vec<&'static str>,
    /// Whether each agent of dc1 fails to connect to dc2. Without agents, no paths are checked.
    blocked: Vec<bool>,
    results: BTreeMap<usize, Vec<(ServicePath, PathOutcome)>>,
    /// The percentage of the requests that fail in each datacenter.
    errors: [u64; DATACENTERS],
}

impl Federation {
    /// Each service has two instances in each datacenter.
    fn start(seed: u64, services: &[&'static str], on_errors: ErrorResponse) -> Self {
        let to = DatacenterPreference::These((0..DATACENTERS).map(datacenter_name).collect());
        let policy =
            FailoverPolicy { to, on_errors, hold_down: 2 * ROUND, ..FailoverPolicy::default() };
        let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
        let mut cluster =
            SimulatedCluster::federated(super::credentials(), DATACENTERS, policy, seed, idle);
        cluster.clock_error_max = 1;
        (0..DATACENTERS).for_each(|number| cluster.start(number));
        cluster.run(3 * ROUND);
        for (dc, number) in (0..DATACENTERS).flat_map(|dc| [(dc, 1), (dc, 2)]) {
            for name in services {
                let mut registration = Registration::default();
                registration.node.name = format!("host{number}").into();
                registration.node.address = format!("10.99.{dc}.{number}").into();
                let id = (*name).into();
                let name = (*name).into();
                registration.service =
                    Some(CatalogService { id, name, port: 80, ..Default::default() });
                cluster
                    .request(dc, Operation::Write(RecordWrite::Register(Arc::new(registration))))
                    .unwrap();
            }
        }
        let services = services.to_vec();
        let errors = [0; DATACENTERS];
        let mut federation =
            Self { cluster, services, blocked: Vec::new(), results: BTreeMap::new(), errors };
        federation.run(2);
        federation
    }

    fn ask(&mut self, dc: usize, operation: Operation) -> Value {
        serde_json::from_slice(&self.cluster.request(dc, operation).unwrap().body).unwrap()
    }

    /// Returns the percentage of the weight that each datacenter has in a lookup of dc1.
    fn shares(&mut self, service: &str) -> [u64; DATACENTERS] {
        let subject = LookupSubject::Health { service: service.into(), passing: true };
        let lookup =
            CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
        let found = self.ask(0, Operation::Lookup(lookup));
        let weights: [f64; DATACENTERS] = std::array::from_fn(|dc| {
            let all = found.as_array().unwrap().iter();
            let there = all.filter(|it| it["Node"]["Datacenter"] == datacenter_name(dc).as_str());
            there.map(|it| it["Service"]["Weights"]["Passing"].as_f64().unwrap()).sum()
        });
        weights.map(|weight| (100.0 * weight / weights.iter().sum::<f64>()).round() as u64)
    }

    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.cluster.run(ROUND);
            (0..self.blocked.len()).for_each(|agent| self.check_paths(agent));
            let mut upstreams = Vec::new();
            for service in self.services.clone() {
                for (dc, share) in self.shares(service).into_iter().enumerate() {
                    let requests = 100 * share;
                    let errors = share * self.errors[dc];
                    let counts = RequestCounts { requests, errors, ..RequestCounts::default() };
                    upstreams.push((
                        datacenter_name(dc),
                        service.into(),
                        Traffic { counts, ..Traffic::default() },
                    ));
                }
            }
            self.report(upstreams);
        }
    }

    fn report(&mut self, upstreams: Vec<(Datacenter, Text, Traffic)>) {
        let node = "host1".into();
        let proxy = "proxy".into();
        let service = "caller".into();
        let report = TrafficReport { node, proxy, service, inbound: Traffic::default(), upstreams };
        self.ask(0, Operation::ReportTraffic(report));
    }

    fn timeline(&mut self) -> String {
        self.ask(
            0,
            Operation::FederationTimeline {
                latest: None,
                about: None,
                scope: FederationScope::Federation,
            },
        )
        .to_string()
    }

    fn check_paths(&mut self, agent: usize) {
        let node = format!("agent{agent}").into();
        let results = self.results.remove(&agent).unwrap_or_default();
        let request = PathCheckRequest {
            node,
            scope: Default::default(),
            translates_wan: false,
            probes_gateways: true,
            results,
        };
        let assignment: PathAssignment = serde_json::from_value(
            self.ask(0, Operation::Signals(SignalRequest::CheckPaths(request))),
        )
        .unwrap();
        let results = assignment.probes.into_iter().map(|probe| {
            let (host, port) = &probe.addresses[0];
            let is_blocked = self.blocked[agent] && host.starts_with("10.99.1.");
            let failure = PathOutcome::Failed(format!("{host}:{port}: no response").into());
            (probe.path, if is_blocked { failure } else { PathOutcome::Open })
        });
        self.results.insert(agent, results.collect());
    }

    /// Returns the readiness of dc1, as dc3 gives it.
    fn readiness(&mut self) -> Value {
        self.ask(2, Operation::Readiness { dc: Some(datacenter_name(0)), findings: None })[0]
            .clone()
    }

    fn change_drain(&mut self, change: DrainChange) -> Value {
        self.ask(2, Operation::Drain(DrainRequest { dc: datacenter_name(0), change }))
    }

    /// Drains dc1 in ten minutes, or practises its loss.
    fn drain(&mut self, practice: Option<Vec<String>>) -> Value {
        let over = Duration::from_secs(if practice.is_some() { 0 } else { 600 });
        let expires = Some(Duration::from_secs(3600));
        let overrides = vec!["primary".to_owned()];
        self.change_drain(DrainChange::Start(DrainOptions {
            over,
            expires,
            overrides,
            practice,
            ..Default::default()
        }))
    }

    fn drain_status(&mut self) -> Value {
        self.ask(2, Operation::DrainStatus)[0].clone()
    }

    fn actions(&mut self) -> String {
        let operation = Operation::Signals(SignalRequest::ErrorRates {
            service: None,
            scope: FederationScope::Federation,
        });
        let rates = self.ask(2, operation)["Rates"].as_array().unwrap().clone();
        Vec::from_iter(rates.iter().filter_map(|rate| rate["Action"].as_str())).join("; ")
    }
}

fn assert_contains(value: &Value, text: &str) {
    assert!(value.to_string().contains(text), "{text:?} is missing in {value}");
}

#[test]
fn lookups_avoid_a_path_that_all_agents_fail_to_use() {
    for seed in seeds::of(0..1) {
        let mut federation = Federation::start(seed, &["web"], ErrorResponse::Off);
        assert_contains(
            &federation.readiness()["NotChecked"],
            "callers in dc1, dc2 and dc3 can reach",
        );
        federation.blocked = vec![true, false];
        federation.run(12);
        let readiness = federation.readiness();
        assert_contains(
            &readiness,
            "from agent0, although agent1 can connect; lookups still use the path",
        );
        assert_contains(&readiness["NotChecked"], "callers in dc2 and dc3 can reach");

        federation.blocked = vec![true, true];
        federation.run(10);
        let readiness = federation.readiness();
        assert_eq!(readiness["Ready"], "no");
        assert_contains(&readiness, "callers in dc1 cannot reach its instances in dc2: 10.99.1.");
        assert_contains(&readiness, "no response, from agent0, agent1");
        let refused = federation.drain(None);
        assert!(
            refused["Drain"].is_null() && refused["Objections"][0]["Rule"] == "path",
            "{refused}"
        );

        // A restarted server remembers the path, although no agent has reported to it yet.
        federation.cluster.crash(0);
        federation.cluster.start(0);
        federation.cluster.run(3 * ROUND);
        let over = Duration::ZERO;
        let overrides = ["primary", "path"].map(str::to_owned).to_vec();
        let options = DrainOptions {
            over,
            expires: Some(Duration::from_secs(3600)),
            overrides,
            ..Default::default()
        };
        assert!(federation.change_drain(DrainChange::Start(options))["Drain"].is_object());
        federation.run(2);
        assert_eq!(federation.shares("web"), [0, 0, 100]);
        federation.blocked = vec![false, false];
        federation.run(10);
        assert_eq!(federation.shares("web"), [0, 100, 0]);
    }
}

#[test]
fn a_failed_path_and_errors_at_the_receivers_pause_a_drain_and_fail_a_practice() {
    type Fault = fn(&mut Federation);
    let faults: [(Fault, &str); 2] = [
        (|it| it.blocked = vec![true; 2], "rule path: web"),
        (|it| it.errors[1] = 20, "rule errors: web"),
    ];
    for (seed, (inject, reason)) in
        seeds::of(0..1).flat_map(|seed| faults.map(|fault| (seed, fault)))
    {
        let mut federation = Federation::start(seed, &["web"], ErrorResponse::Off);
        federation.blocked = vec![false; 2];
        assert!(federation.drain(None)["Drain"].is_object());
        // Until the callers in dc1 have begun to move.
        while federation.shares("web") == LOCAL {
            federation.run(4);
        }
        inject(&mut federation);
        federation.run(8);
        assert_contains(&federation.drain_status()["Paused"], reason);
        (federation.blocked, federation.errors) = (vec![false; 2], [0; DATACENTERS]);
        // The next routine probe takes up to three rounds. Then each of the two agents needs one to probe and one to report.
        federation.run(8);
        assert!(!federation.drain_status().to_string().contains(reason), "the drain continues");

        federation.change_drain(DrainChange::Return { over: Some(Duration::ZERO) });
        federation.run(6);
        assert!(federation.drain(Some(Vec::new()))["Drain"].is_object());
        inject(&mut federation);
        federation.run(8);
        let practised = federation.readiness()["Practised"].clone();
        assert_eq!(practised["Outcome"], "failed", "{practised}");
        assert_contains(&practised["Reason"], reason);
        assert_eq!(federation.shares("web"), LOCAL);
    }
}

#[test]
fn errors_move_half_of_the_services_until_they_end_or_an_operator_objects() {
    for seed in seeds::of(0..1) {
        let mut federation = Federation::start(seed, &["api", "web"], ErrorResponse::Move);
        federation.errors[0] = 30;
        federation.run(6);
        assert_eq!(["api", "web"].map(|it| federation.shares(it)), [[5, 95, 0], LOCAL]);
        assert!(federation.actions().contains("too many services have moved"));

        assert_eq!(federation.ask(0, Operation::FailoverReturn { service: "API".into() }), true);
        federation.cluster.run(Duration::from_secs(2));
        assert_eq!(federation.shares("api"), LOCAL);
        federation.run(6);
        assert_eq!(["api", "web"].map(|it| federation.shares(it)), [LOCAL, [5, 95, 0]]);
        assert!(federation.actions().contains("an operator has ended the move"));

        federation.errors[0] = 0;
        federation.run(3);
        assert_eq!(federation.shares("web"), [5, 95, 0], "the hold-down time applies");
        federation.run(6);
        assert_eq!((federation.shares("web"), federation.actions()), (LOCAL, String::new()));
    }
}

#[test]
fn a_move_outlasts_a_restart_with_few_reports_and_ends_with_an_event_without_any() {
    for seed in seeds::of(0..1) {
        let mut federation = Federation::start(seed, &["web"], ErrorResponse::Move);
        federation.errors[0] = 100;
        federation.run(6);
        federation.cluster.crash(0);
        federation.cluster.start(0);
        federation.cluster.run(3 * ROUND);
        for _ in 0..3 {
            let counts = RequestCounts { requests: 1, errors: 1, ..RequestCounts::default() };
            federation.report(vec![(
                datacenter_name(0),
                "web".into(),
                Traffic { counts, ..Traffic::default() },
            )]);
            federation.cluster.run(10 * ROUND);
            assert_eq!(federation.shares("web"), [5, 95, 0]);
        }

        federation.cluster.run(22 * ROUND);
        assert_eq!(federation.shares("web"), LOCAL);
        assert!(federation.timeline().contains("no more reports arrive"));
    }
}

#[test]
fn requests_that_pile_up_at_a_receiver_leave_the_readiness_unknown() {
    for seed in seeds::of(0..1) {
        let mut federation = Federation::start(seed, &["web"], ErrorResponse::Off);
        assert_eq!(federation.readiness()["Ready"], "yes");
        let waiting = Traffic { open_connections: 300, per_minute: 180, ..Traffic::default() };
        federation.report(vec![(datacenter_name(1), "web".into(), waiting)]);
        let readiness = federation.readiness();
        assert_eq!(readiness["Ready"], "unknown");
        assert_contains(&readiness, "have 300 open requests but answer none");
    }
}

#[test]
fn ending_all_moves_also_ends_those_that_wait_for_room() {
    for seed in seeds::of(0..1) {
        let mut federation = Federation::start(seed, &["api", "web"], ErrorResponse::Move);
        federation.errors[0] = 30;
        federation.run(6);
        assert_eq!(federation.ask(0, Operation::FailoverReturn { service: "".into() }), true);
        federation.run(6);
        assert_eq!(["api", "web"].map(|it| federation.shares(it)), [LOCAL; 2]);
    }
}

#[test]
fn the_errors_that_another_datacenter_knows_keep_lookups_from_moving_there() {
    for seed in seeds::of(0..1) {
        let mut federation = Federation::start(seed, &["web"], ErrorResponse::Move);
        federation.errors[0] = 30;
        for _ in 0..12 {
            let counts = RequestCounts { requests: 100, errors: 25, ..RequestCounts::default() };
            let node = "host1".into();
            let proxy = "proxy".into();
            let service = "web".into();
            let inbound = Traffic { counts, ..Traffic::default() };
            federation.ask(
                1,
                Operation::ReportTraffic(TrafficReport {
                    node,
                    proxy,
                    service,
                    inbound,
                    upstreams: Vec::new(),
                }),
            );
            federation.run(1);
            assert_eq!(federation.shares("web"), LOCAL);
        }
        assert!(federation.actions().contains("have errors, too"));

        // The restarted leader of that datacenter has no reports yet.
        federation.cluster.crash(1);
        federation.cluster.start(1);
        for _ in 0..4 {
            federation.run(1);
            assert_eq!(federation.shares("web"), LOCAL);
        }
    }
}
