//! Forecasts against facts. A generated federation is asked what the loss or the drain of a datacenter
//! would do. Then that happens, and the answers are compared with what every caller gets.
//!
//! The seed chooses the datacenters, the policy, the mesh gateways, and the instances with their tags,
//! weights and health. Callers look up whole services, tags, filters, subsets and prepared queries, over
//! HTTP, DNS and the catalog, and as proxies do.

mod caller;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::{CatalogService, CheckStatus, HealthCheck, MESH_GATEWAY, Registration, Weights},
    failover_policy::{DatacenterPreference, FailoverMode, FailoverPolicy, MinHealthy},
    gateway_mode::GatewayMode,
    rpc::{
        FailoverExplain, Operation, RecordWrite,
        drain::{DrainChange, DrainOptions, DrainRequest},
        operation::FederationScope,
    },
};
use discovery::instance::Subject;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};
use serde_json::{Value, json};
use tests::simulated_cluster::SimulatedCluster;
use uuid::Uuid;

use self::caller::{
    Caller,
    Interface::{self, Catalog, Dns, Http, Upstream},
};
use super::failover::datacenter_name;

/// Maximum time until all datacenters are connected and have the entries of the primary one.
const START_MAX: Duration = Duration::from_secs(60);

/// Time for a change to reach all datacenters, including the detection of a loss.
const SETTLING_TIME: Duration = Duration::from_secs(8);

/// A service, what is selected of it as forecasts describe it, and how it is looked up.
const LOOKUPS: [(&str, &str, Interface); 14] = [
    ("web", "", Http("/v1/health/service/web", ("cached", ""))),
    ("web", "", Dns("web.service.consul.")),
    ("web", "", Catalog),
    ("web", "tag a", Http("/v1/health/service/web", ("tag", "a"))),
    ("web", "tag a", Dns("a.web.service.consul.")),
    (
        "web",
        "filter \"b in Service.Tags\"",
        Http("/v1/health/service/web", ("filter", "b in Service.Tags")),
    ),
    ("db", "", Http("/v1/health/service/db", ("stale", ""))),
    ("db", "", Catalog),
    ("db", "tag b", Http("/v1/health/service/db", ("tag", "b"))),
    ("db", "subset a", Http("/v1/health/service/db", ("subset", "a"))),
    ("db", "prepared query near-db", Http("/v1/query/near-db/execute", ("stale", ""))),
    ("db", "prepared query near-db", Dns("near-db.query.consul.")),
    ("db", "proxies", Upstream(Subject::Mesh)),
    ("db", "prepared query near-db", Upstream(Subject::PreparedQuery)),
];

/// The datacenters of the passing instances, by caller and position in [`LOOKUPS`].
type Facts = BTreeMap<(usize, usize), BTreeSet<String>>;

struct Federation {
    cluster: SimulatedCluster,
    rng: SmallRng,
    /// The datacenter that is lost or drained.
    target: usize,
    /// The registrations in each datacenter.
    instances: Vec<Vec<Registration>>,
    /// That of all proxies.
    gateway_mode: GatewayMode,
    callers: Vec<Caller>,
}

/// Returns some datacenters in a random order.
fn some_datacenters(rng: &mut SmallRng, count: usize) -> Vec<topology::Datacenter> {
    let mut all: Vec<_> = (0..count).map(datacenter_name).collect();
    all.shuffle(rng);
    all.truncate(rng.random_range(1..=count + 1));
    all
}

fn random_policy(rng: &mut SmallRng, count: usize) -> FailoverPolicy {
    let minimums = [MinHealthy::Instances(1), MinHealthy::Instances(2), MinHealthy::Percent(50)];
    let mode = rng.random_range(0..5);
    let weighted = some_datacenters(rng, count).into_iter().filter(|_| mode == 0);
    let weights = weighted.map(|dc| (dc, rng.random_range(1..10))).collect();
    FailoverPolicy {
        mode: FailoverMode::from_settings(mode == 1, mode == 2, weights).unwrap(),
        min_healthy: minimums[rng.random_range(0..minimums.len())],
        to: DatacenterPreference::These(some_datacenters(rng, count)),
        ..FailoverPolicy::default()
    }
}

/// Returns instances of `web` and `db`, and mesh gateways.
fn random_instances(rng: &mut SmallRng, dc: usize) -> Vec<Registration> {
    let instance = |number: usize| {
        let name = if number < 6 { ["web", "db"][number % 2] } else { MESH_GATEWAY };
        let status =
            if rng.random_bool(0.8) { CheckStatus::Passing } else { CheckStatus::Critical };
        let mut registration = Registration::default();
        registration.node.name = format!("host{dc}-{number}").into();
        registration.node.address = caller::address(dc, number).to_string().into();
        registration.service = Some(CatalogService {
            id: name.into(),
            name: name.into(),
            kind: if name == MESH_GATEWAY { name } else { "" }.into(),
            port: 80,
            tags: vec![["a", "b"][rng.random_range(0..2)].into()],
            weights: Weights { passing: rng.random_range(1..4), warning: 1 },
            connect_native: name == "db",
            ..Default::default()
        });
        let id = "up".into();
        let service_id = name.into();
        registration.checks =
            vec![HealthCheck { id, name: "up".into(), service_id, status, ..Default::default() }];
        rng.random_bool(0.7).then_some(registration)
    };
    (0..8).filter_map(instance).collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn texts<'a>(values: impl IntoIterator<Item = &'a Value>, pointer: &str) -> BTreeSet<String> {
    let text = |value: &Value| value.pointer(pointer).unwrap().as_str().unwrap().to_owned();
    values.into_iter().map(text).collect()
}

impl Federation {
    fn generate(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let count = rng.random_range(2..=seeds::size(seed, 3, 5));
        let policy = random_policy(&mut rng, count);
        let credentials = super::credentials();
        let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
        let mut cluster =
            SimulatedCluster::federated(credentials, count, policy, rng.random(), idle);
        cluster.clock_error_max = 1;
        (0..count).for_each(|number| cluster.start(number));
        let instances = (0..count).map(|dc| random_instances(&mut rng, dc)).collect();
        let target = rng.random_range(0..count);
        let gateway_mode = GatewayMode::ALL[seed as usize % GatewayMode::ALL.len()];
        let mut federation =
            Self { cluster, target, rng, instances, gateway_mode, callers: Vec::new() };
        federation.configure();
        let start = |dc| Caller::start(&mut federation.cluster, dc, gateway_mode);
        federation.callers = (0..count).map(start).collect();
        federation.cluster.run(SETTLING_TIME);
        federation
    }

    fn configure(&mut self) {
        let count = self.cluster.len();
        self.cluster.run(SETTLING_TIME);
        let failover = json!({ "*": { "Datacenters": some_datacenters(&mut self.rng, count) } });
        let subsets = json!({ "a": { "Filter": "a in Service.Tags" } });
        let entry = json!({ "Kind": "service-resolver", "Name": "db", "Subsets": subsets, "Failover": failover });
        self.ask(
            0,
            Operation::Write(RecordWrite::ConfigSet { entry: entry.to_string().into(), cas: None }),
        );
        for dc in 0..count {
            let failover = json!({ "Datacenters": some_datacenters(&mut self.rng, count) });
            let service = json!({ "Service": "db", "Tags": ["b"], "Failover": failover });
            let query = json!({ "Name": "near-db", "Service": service }).to_string().into();
            self.ask(
                dc,
                Operation::Write(RecordWrite::QuerySet {
                    id: Uuid::max().to_string().into(),
                    query,
                    new: true,
                }),
            );
            for instance in self.instances[dc].clone() {
                self.ask(dc, Operation::Write(RecordWrite::Register(Arc::new(instance))));
            }
        }
        self.cluster.run_until(START_MAX, "all datacenters have the resolver", |cluster| {
            (0..count)
                .all(|dc| cluster.state(dc).is_some_and(|it| it.config_entries().all().count() > 0))
        });
    }

    fn ask(&mut self, dc: usize, operation: Operation) -> Value {
        serde_json::from_slice(&self.cluster.request(dc, operation).unwrap().body).unwrap()
    }

    fn random_datacenter(&mut self) -> usize {
        self.rng.random_range(0..self.cluster.len())
    }

    fn target_name(&self) -> String {
        datacenter_name(self.target).to_string()
    }

    /// Sends all lookups in all running datacenters.
    fn look_up(&mut self) -> Facts {
        let mut facts = Facts::new();
        for dc in self.cluster.active_nodes() {
            for (position, (service, _, interface)) in LOOKUPS.into_iter().enumerate() {
                let lookup = self.callers[dc].clone().look_up(service, interface);
                facts.insert((dc, position), self.cluster.complete(dc, lookup).unwrap());
            }
        }
        facts
    }

    fn explain(&mut self) -> Value {
        let explain = FailoverExplain {
            services: Vec::new(),
            service: None,
            lost: vec![datacenter_name(self.target)],
            overload_percent: 200,
            scope: FederationScope::Federation,
            is_complete: false,
        };
        let by = self.random_datacenter();
        self.ask(by, Operation::FailoverExplain(explain))
    }

    /// Requests a drain with all rules overridden. Returns the services that the objections name as staying.
    fn drain(&mut self) -> BTreeSet<String> {
        let overrides = ["nowhere", "capacity", "primary"].map(str::to_owned).to_vec();
        let expires = Some(Duration::from_secs(3600));
        let change = DrainChange::Start(DrainOptions { expires, overrides, ..Default::default() });
        let by = self.random_datacenter();
        let dc = datacenter_name(self.target);
        let answer = self.ask(by, Operation::Drain(DrainRequest { dc, change }));
        assert!(answer["Drain"].is_object(), "{answer}");
        texts(list(&answer["Objections"]).iter().filter(|it| it["Rule"] == "nowhere"), "/Subject")
    }
}

/// Compares the instances of a report at `pointer` with the facts.
fn check_forecast(mode: GatewayMode, report: &Value, pointer: &str, facts: &Facts) {
    for ((dc, position), found) in facts {
        let (name, selects, interface) = LOOKUPS[*position];
        let selects = match (interface, mode) {
            (Upstream(_), GatewayMode::Local | GatewayMode::Remote) => {
                format!("{selects}, through {} mesh gateways", mode.as_str())
            }
            _ => selects.to_owned(),
        };
        let service = list(&report["Services"]).iter().find(|it| it["Service"] == name);
        let service = service.unwrap_or(&Value::Null);
        let is_caller = |it: &&Value| it["Datacenter"] == datacenter_name(*dc).as_str();
        let own =
            list(&service["Lookups"]).iter().filter(is_caller).find(|it| it["Lookup"] == selects);
        // A selection that never had instances is not recorded.
        if own.is_none() && found.is_empty() && !selects.is_empty() && pointer == "/Now" {
            continue;
        }
        let caller = own.or_else(|| list(&service["Callers"]).iter().find(is_caller));
        let predicted = caller.and_then(|it| it.pointer(pointer)).map_or(&[][..], list);
        let predicted = texts(predicted, "/Datacenter");
        // A single balancer may get no instance of a small share. `shares` tests the sum of many.
        let is_part =
            matches!(interface, Catalog) && !found.is_empty() && found.is_subset(&predicted);
        assert!(
            is_part || predicted == *found,
            "dc{} {name} {selects} {interface:?} finds {found:?}: {service:#}",
            dc + 1
        );
    }
}

/// Returns the services of the lookups for which a condition is true.
fn services(facts: &Facts, condition: impl Fn(&BTreeSet<String>) -> bool) -> BTreeSet<String> {
    let found = facts.iter().filter(|(_, datacenters)| condition(datacenters));
    found.map(|((_, position), _)| LOOKUPS[*position].0.to_owned()).collect()
}

/// Returns the facts about the lookups that had instances before.
fn of_working(mut after: Facts, before: &Facts) -> Facts {
    after.retain(|lookup, _| !before[lookup].is_empty());
    after
}

#[test]
fn readiness_and_explain_predict_a_loss() {
    for seed in seeds::of(0..3) {
        let mut federation = Federation::generate(seed);
        let before = federation.look_up();
        let report = federation.explain();
        check_forecast(federation.gateway_mode, &report, "/Now", &before);
        let by = federation.random_datacenter();
        let dc = Some(datacenter_name(federation.target));
        let readiness = federation.ask(by, Operation::Readiness { dc, findings: None });

        federation.cluster.retire(federation.target);
        federation.cluster.run(SETTLING_TIME);
        let mut after = of_working(federation.look_up(), &before);
        // Forecasts do not count a last resort.
        for (lookup, datacenters) in &mut after {
            let is_last_resort = datacenters.remove(&federation.target_name());
            assert!(
                !is_last_resort || datacenters.is_empty(),
                "{lookup:?} also finds {datacenters:?}"
            );
        }
        check_forecast(federation.gateway_mode, &report, "/Then", &after);
        let findings = list(&readiness[0]["Findings"]).iter().filter(|it| it["Answer"] != "yes");
        // Lookups with `?dc=` would fail, too.
        let unused = format!("runs only in {}", federation.target_name());
        let (only_there, used): (Vec<_>, Vec<_>) = findings.partition(|it| it["Text"] == unused);
        let failed = services(&after, BTreeSet::is_empty);
        // Prepared queries may use such a service.
        let used = texts(used, "/Subject");
        let only_there = texts(only_there, "/Subject");
        assert!(used.is_subset(&failed), "{failed:?} {readiness:#}");
        assert!((&failed - &used).is_subset(&only_there), "{failed:?} {readiness:#}");
        assert_eq!(readiness[0]["Ready"] == "yes", failed.is_empty() && only_there.is_empty());
    }
}

#[test]
fn a_datacenter_is_drained_when_it_answers_nothing() {
    for seed in seeds::of(0..3) {
        let mut federation = Federation::generate(seed);
        let before = federation.look_up();
        let report = federation.explain();
        let objections = federation.drain();
        federation.cluster.run(SETTLING_TIME);
        let drained = of_working(federation.look_up(), &before);
        let name = federation.target_name();
        check_forecast(federation.gateway_mode, &report, "/Drained/Instances", &drained);
        let staying = services(&drained, |datacenters| datacenters.contains(&name));
        assert_eq!(objections, staying);
        let by = federation.random_datacenter();
        let status = &federation.ask(by, Operation::DrainStatus)[0];
        assert_eq!(texts(list(&status["Remaining"]), "/Service"), staying, "{status:#}");
        assert_eq!(status["State"] == "drained", staying.is_empty(), "{status:#}");

        // Stopping the instances changes nothing for the lookups that have left. Its callers need the gateways.
        let instances = federation.instances[federation.target].clone().into_iter();
        for mut instance in instances.filter(|it| *it.checks[0].service_id != *MESH_GATEWAY) {
            instance.checks[0].status = CheckStatus::Critical;
            federation.ask(
                federation.target,
                Operation::Write(RecordWrite::Register(Arc::new(instance))),
            );
        }
        federation.cluster.run(SETTLING_TIME);
        let stopped = federation.look_up();
        let has_left = |(_, position): &(usize, usize), datacenters: &BTreeSet<String>| {
            !datacenters.contains(&name) && !matches!(LOOKUPS[*position].2, Catalog)
        };
        for (lookup, datacenters) in drained.iter().filter(|(lookup, it)| has_left(lookup, it)) {
            assert!(datacenters.is_subset(&stopped[lookup]), "{lookup:?}: {drained:?} {stopped:?}");
        }
    }
}

#[test]
fn findings_that_are_accepted_in_turn_in_different_datacenters_all_remain() {
    let mut federation = Federation::generate(0);
    let dc = datacenter_name(0);
    let accept = |finding: &str| {
        let change = DrainChange::Accept { finding: finding.into(), reason: Some("known".into()) };
        Operation::Drain(DrainRequest { dc: dc.clone(), change })
    };
    federation.ask(0, accept("dependency:keys"));
    federation.ask(1, accept("dependency:locks"));
    assert!(federation.cluster.request(0, accept("nowhere:misspelled")).is_err());
    assert!(federation.cluster.request(0, accept("dependency:misspelled")).is_err());
    for at in 0..2 {
        let state = federation.cluster.state(at).unwrap();
        assert_eq!(state.drains().get(&dc).unwrap().accepted.len(), 2);
    }
}
