//! Faults that no health check shows: blocked paths, closed sidecars, errors and hanging instances, beside the junk of
//! another team.
//!
//! The incident has services of its own. Their callers use the datacenter that will be lost, and the third datacenter
//! would take over. The judge plays the agents, which try the addresses that they are given, and the proxies. Then it asks
//! whether the datacenter can be lost, switches it off, and follows the real answers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    catalog::{
        CONNECT_PROXY, CatalogService, Deregistration, DeregistrationTarget, MESH_GATEWAY,
        Registration, ServiceProxy,
    },
    gateway_mode::GatewayMode,
    rpc::{
        Operation, RecordWrite,
        mesh::{RequestCounts, Traffic, TrafficReport},
        path_check::{
            PathAssignment, PathCheckRequest, PathOutcome, PathProbe, ServicePath, ServiceScope,
        },
        signals::SignalRequest,
    },
};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde_json::json;

use super::{Day, status::warnings};
use crate::judge::{
    DATACENTERS, SETTLING_TIME, datacenter_name,
    federation::{Federation, Lookup, service_name},
    story::{Caller, Selection},
    truth::Network,
    verdict::{Property, Violation},
};

/// The numbers of the services. No story has them.
const SERVICES: std::ops::Range<usize> = 200..216;

/// The application machines of the callers. The first server of their datacenter checks paths, too.
const MACHINES: usize = 3;

/// Agents ask for probes in each round, and proxies report in every second one.
const ROUND: Duration = Duration::from_millis(2500);

/// Time for a lasting disagreement of the agents.
const FAULT_ROUNDS: usize = 22;

const APPLICATION_PORT: u16 = 8080;
const SIDECAR_PORT: u16 = 21000;
const GATEWAY_PORT: u16 = 8443;

/// What is wrong with the instances that would take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The port that the callers use is closed for this many of their machines. All other ports are open.
    Blocked(usize),
    /// This percentage of the requests fails.
    Errors(u64),
    /// This percentage of the requests hangs until the caller gives up.
    Hanging(u64),
}

#[derive(Debug)]
struct Service {
    number: usize,
    /// How the callers connect; `None` without the mesh. Without a fault, only that route is open.
    mesh: Option<GatewayMode>,
    fault: Fault,
    /// The percentages of errors that another team claims for the lost datacenter and for the receiver.
    junk: Option<[u64; 2]>,
}

struct Incident {
    lost: usize,
    callers: usize,
    receiver: usize,
    services: Vec<Service>,
    /// The results that each agent has not reported yet.
    results: BTreeMap<String, Vec<(ServicePath, PathOutcome)>>,
    /// The nodes that the incident has registered, with their datacenters.
    nodes: Vec<(usize, String)>,
}

impl Day {
    pub(super) fn check_hidden_faults(&mut self, lost: usize, seed: u64) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut incident = Incident::generate(lost, &mut rng);
        incident.deploy(&mut self.federation);
        self.federation.run(SETTLING_TIME);
        incident.run(&mut self.federation, 6, false);
        incident.run(&mut self.federation, FAULT_ROUNDS, true);

        let summary = self.federation.status(incident.callers);
        for service in incident.services.iter().filter(|service| service.fault != Fault::None) {
            let is_shown = warnings(&summary, service.number).next().is_some();
            self.check_summary(Property::FaultShown, is_shown, &format!("{service:?}"), &summary);
        }

        // New leaders begin without observations.
        if rng.random() {
            let dc = *[incident.callers, incident.receiver].choose(&mut rng).unwrap();
            self.federation.set_network(Network::Off(dc));
            self.federation.set_network(Network::Intact);
            incident.run(&mut self.federation, rng.random_range(0..4), true);
        }

        let ask = Operation::Readiness { dc: Some(datacenter_name(lost)), findings: None };
        let readiness = self.federation.ask(incident.callers, ask);
        self.federation.set_network(Network::Off(lost));
        self.federation.run(SETTLING_TIME);
        let lookups = Vec::from_iter(SERVICES.map(|service| Lookup {
            service,
            selection: Selection::All,
            caller: Caller::Passing,
        }));
        let answers = self.federation.look_up(incident.callers, &lookups);

        self.verdict.checked.insert(Property::Signals);
        for (service, answer) in incident.services.iter().zip(answers) {
            let findings = readiness[0]["Findings"].as_array().unwrap().iter();
            let mut objections = findings.filter(|it| {
                it["Subject"] == service_name(service.number) && it["Answer"] != "yes"
            });
            let is_served = service.fault == Fault::None
                && answer.iter().any(|it| it.number == incident.receiver);
            // Without ACLs, every token is trusted, so the judge only requires that junk hides nothing.
            let text = match objections.next() {
                None if !is_served => "can be lost, but its callers are not served".to_owned(),
                Some(finding) if is_served && service.junk.is_none() => {
                    format!("is served, but {finding}")
                }
                None | Some(_) => continue,
            };
            let lines = vec![format!("dc{} is lost for {service:?}", lost + 1), text];
            self.verdict.violations.push(Violation {
                property: Property::Signals,
                service: 0,
                lines,
            });
        }

        self.federation.set_network(Network::Intact);
        incident.retire(&mut self.federation);
    }
}

impl Incident {
    fn generate(lost: usize, rng: &mut SmallRng) -> Self {
        let generate = |number| {
            let percent = rng.random_range(40..=100);
            let blocked = Fault::Blocked(rng.random_range(1..=MACHINES));
            let faults =
                [Fault::None, blocked, blocked, Fault::Errors(percent), Fault::Hanging(percent)];
            Service {
                number,
                mesh: *[None, Some(GatewayMode::None), Some(GatewayMode::Remote)]
                    .choose(rng)
                    .unwrap(),
                fault: *faults.choose(rng).unwrap(),
                junk: rng.random_bool(0.5).then(|| [0; 2].map(|_| *[0, 100].choose(rng).unwrap())),
            }
        };
        Self {
            lost,
            callers: (lost + 1) % DATACENTERS,
            receiver: (lost + 2) % DATACENTERS,
            services: SERVICES.map(generate).collect(),
            results: BTreeMap::new(),
            nodes: Vec::new(),
        }
    }

    fn deploy(&mut self, federation: &mut Federation) {
        let plain = |name: &str, port| CatalogService {
            id: name.into(),
            name: name.into(),
            port,
            ..Default::default()
        };
        let sidecar = |name: &str, upstream: Option<(&str, GatewayMode)>| {
            let upstreams = upstream.map(
                |(name, mode)| json!({ "DestinationName": name, "MeshGateway": { "Mode": mode } }),
            );
            CatalogService {
                kind: CONNECT_PROXY.into(),
                proxy: ServiceProxy::new(
                    json!({ "DestinationServiceName": name, "Upstreams": Vec::from_iter(upstreams) }),
                ),
                ..plain(&format!("{name}-proxy"), SIDECAR_PORT)
            }
        };

        let mut instances = Vec::new();
        let mut resolvers = Vec::new();
        for dc in [self.lost, self.receiver] {
            let gateway =
                CatalogService { kind: MESH_GATEWAY.into(), ..plain("gateway", GATEWAY_PORT) };
            instances.push((dc, "gateway".to_owned(), gateway));
        }
        for Service { number, mesh, junk, .. } in &self.services {
            let name = service_name(*number);
            for dc in [self.lost, self.receiver] {
                let node = format!("{name}-{dc}");
                instances.push((dc, node.clone(), plain(&name, APPLICATION_PORT)));
                instances.extend(mesh.map(|_| (dc, node, sidecar(&name, None))));
            }
            let caller = mesh.map(|mode| sidecar(&format!("front{number}"), Some((&name, mode))));
            let other = junk
                .map(|_| sidecar(&format!("other{number}"), Some(("unknown", GatewayMode::Local))));
            instances.extend(
                caller.into_iter().chain(other).map(|it| (self.callers, "front".to_owned(), it)),
            );

            let order = [self.lost, self.receiver].map(datacenter_name);
            let failover =
                json!({ "*": { "Datacenters": order, "HoldDown": "500ms", "ReturnOver": "1s" } });
            let entry = json!({ "Kind": "service-resolver", "Name": name, "Failover": failover });
            resolvers.push(Operation::Write(RecordWrite::ConfigSet {
                entry: entry.to_string().into(),
                cas: None,
            }));
        }

        federation.ask_all(0, resolvers);
        let mut writes: [Vec<Operation>; DATACENTERS] = Default::default();
        for (dc, node, service) in instances {
            let mut registration = Registration { service: Some(service), ..Default::default() };
            registration.node.name = node.as_str().into();
            registration.node.address = format!("10.{}.0.1", 200 + dc).into();
            writes[dc].push(Operation::Write(RecordWrite::Register(Arc::new(registration))));
            self.nodes.push((dc, node));
        }
        for (dc, operations) in writes.into_iter().enumerate() {
            federation.ask_all(dc, operations);
        }
    }

    fn retire(mut self, federation: &mut Federation) {
        self.nodes.sort();
        self.nodes.dedup();
        for (dc, node) in self.nodes {
            let removal = Deregistration { node: node.into(), target: DeregistrationTarget::Node };
            federation.ask(dc, Operation::Write(RecordWrite::Deregister(removal)));
        }
    }

    fn run(&mut self, federation: &mut Federation, rounds: usize, has_faults: bool) {
        for round in 0..rounds {
            federation.run(ROUND);
            // The server asks first, and can always connect.
            self.check_paths(federation, federation.server_name(self.callers), None, has_faults);
            for machine in 0..MACHINES {
                // An agent asks again as soon as its probes have ended.
                for _ in 0..2 {
                    self.check_paths(
                        federation,
                        format!("machine{machine}"),
                        Some(machine),
                        has_faults,
                    );
                }
            }
            if round % 2 == 0 {
                self.report_traffic(federation, has_faults);
            }
        }
    }

    fn check_paths(
        &mut self,
        federation: &mut Federation,
        node: String,
        machine: Option<usize>,
        has_faults: bool,
    ) {
        let services = SERVICES.map(|number| service_name(number).into()).collect();
        let request = PathCheckRequest {
            node: node.as_str().into(),
            scope: ServiceScope { services, exclude: Vec::new() },
            translates_wan: false,
            probes_gateways: true,
            results: self.results.remove(&node).unwrap_or_default(),
        };
        let answer =
            federation.ask(self.callers, Operation::Signals(SignalRequest::CheckPaths(request)));
        let assignment: PathAssignment = serde_json::from_value(answer).unwrap();

        let outcome = |PathProbe { path, addresses, .. }: PathProbe| {
            let service =
                self.services.iter().find(|it| service_name(it.number) == *path.service).unwrap();
            let is_used = addresses[0].1 == service.used_port();
            let is_open = match service.fault {
                Fault::Blocked(blocked)
                    if has_faults && path.dc == datacenter_name(self.receiver) =>
                {
                    !is_used || machine.is_none_or(|it| it >= blocked)
                }
                _ => is_used,
            };
            (path, if is_open { PathOutcome::Open } else { PathOutcome::Failed("refused".into()) })
        };
        let results = assignment.probes.into_iter().map(outcome).collect();
        self.results.insert(node, results);
    }

    /// The instances report on the requests of their own datacenter. A tenth of all requests is cancelled anyway.
    fn report_traffic(&self, federation: &mut Federation, has_faults: bool) {
        let traffic = |errors, cancelled| Traffic {
            counts: RequestCounts { requests: 100, errors, cancelled, ..Default::default() },
            ..Traffic::default()
        };
        let report = |service: &str, inbound, upstreams| {
            let node = "node".into();
            let proxy = "proxy".into();
            Operation::ReportTraffic(TrafficReport {
                node,
                proxy,
                service: service.into(),
                inbound,
                upstreams,
            })
        };

        let mut reports: [Vec<Operation>; DATACENTERS] = Default::default();
        for Service { number, fault, junk, .. } in &self.services {
            let name = service_name(*number);
            let received = match fault {
                Fault::Errors(percent) if has_faults => traffic(*percent, 0),
                Fault::Hanging(percent) if has_faults => traffic(0, *percent),
                _ => traffic(0, 10),
            };
            reports[self.receiver].push(report(&name, received, Vec::new()));
            reports[self.lost].push(report(&name, traffic(0, 10), Vec::new()));

            let claims = [self.lost, self.receiver].into_iter().zip(junk.iter().flatten());
            let mut claims = Vec::from_iter(claims.map(|(dc, errors)| {
                (datacenter_name(dc), name.as_str().into(), traffic(*errors, 0))
            }));
            claims.push((
                datacenter_name(self.lost),
                format!("unknown{number}").into(),
                traffic(100, 0),
            ));
            reports[number % DATACENTERS].push(report("other", Traffic::default(), claims));
        }
        for (dc, operations) in reports.into_iter().enumerate() {
            federation.ask_all(dc, operations);
        }
    }
}

impl Service {
    fn used_port(&self) -> u16 {
        match self.mesh {
            None => APPLICATION_PORT,
            Some(GatewayMode::None) => SIDECAR_PORT,
            Some(GatewayMode::Local | GatewayMode::Remote) => GATEWAY_PORT,
        }
    }
}
