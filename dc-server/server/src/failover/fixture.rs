//! Federations as values, for tests of decisions and forecasts.

use std::sync::Arc;

use api::{
    catalog::{CatalogService, CheckStatus, HealthCheck, Registration},
    config_entry::ConfigEntryDefinition,
    failover_policy::FailoverPolicy,
    gateway_mode::GatewayMode,
    prepared_query::PreparedQueryDefinition,
};
use serde_json::{Value, json};
use state::{
    ChangeSet, LogCommand, ReplicatedState, WriteOp, failovers::ServiceFailover,
    sizes::InstanceFilter,
};
use topology::{Datacenter, drain::DatacenterDrain};
use wan_federation::DatacenterHealth;

use super::{
    decision::{candidate::Candidate, ceiling::TargetStatus},
    facts::{
        subject::{FailoverSubject, ServiceSubject},
        target::FailoverTarget,
        view::{DatacenterView, FederationView},
    },
};

pub(super) fn dc(number: usize) -> Datacenter {
    format!("dc{number}").parse().unwrap()
}

/// The target `web` in a datacenter.
pub(super) fn candidate(number: usize, status: TargetStatus) -> Candidate {
    let target = FailoverTarget { dc: Some(dc(number)), ..FailoverTarget::local("web".into()) };
    Candidate {
        name: target.name(&dc(1)),
        target,
        status,
        stored: None,
        size: Default::default(),
        is_declared: false,
        follows_whole_service: false,
    }
}

pub(super) fn tagged(service: &str, tag: &str) -> FailoverSubject {
    let filter = Some(Box::new(InstanceFilter { tags: vec![tag.into()], ..Default::default() }));
    FailoverSubject::Service(ServiceSubject { name: service.into(), filter, ..Default::default() })
}

/// Healthy datacenters, from dc1. Those with lower numbers are nearer.
pub(super) struct TestFederation {
    states: Vec<ReplicatedState>,
    pub(super) policy: Option<FailoverPolicy>,
}

impl TestFederation {
    pub(super) fn new(datacenters: usize) -> Self {
        let states = vec![ReplicatedState::default(); datacenters];
        Self { states, policy: Some(FailoverPolicy::default()) }
    }

    /// Adds instances with a tag to a datacenter. Those of `mesh-gateway` are gateways.
    pub(super) fn register(
        &mut self,
        dc: usize,
        name: &str,
        tag: &str,
        passing: usize,
        critical: usize,
    ) {
        for number in 0..passing + critical {
            let mut registration = Registration::default();
            registration.node.name = format!("{name}-{tag}-{number}").into();
            registration.service = Some(CatalogService {
                id: name.into(),
                name: name.into(),
                kind: if name == "mesh-gateway" { name } else { "" }.into(),
                tags: [tag.into()].into_iter().collect(),
                ..CatalogService::default()
            });
            let status =
                if number < passing { CheckStatus::Passing } else { CheckStatus::Critical };
            let id = "up".into();
            let service_id = name.into();
            registration.checks =
                vec![HealthCheck { id, service_id, status, ..Default::default() }];
            self.add(dc, registration);
        }
    }

    pub(super) fn add(&mut self, dc: usize, registration: Registration) {
        apply(&mut self.states[dc - 1], &WriteOp::Register(Arc::new(registration)));
    }

    /// Lets the check of an instance that [`Self::register`] has added warn.
    pub(super) fn warn(&mut self, dc: usize, (name, tag): (&str, &str), number: usize) {
        let mut registration = Registration::default();
        registration.node.name = format!("{name}-{tag}-{number}").into();
        let status = CheckStatus::Warning;
        registration.checks = vec![HealthCheck {
            id: "up".into(),
            service_id: name.into(),
            status,
            ..Default::default()
        }];
        self.add(dc, registration);
    }

    /// Applies any write to a datacenter.
    pub(super) fn write(&mut self, dc: usize, write: &WriteOp) {
        apply(&mut self.states[dc - 1], write);
    }

    /// Sets the metadata `causeway-local-callers` of the first instance that [`Self::register`] has added for a service
    /// and a tag.
    pub(super) fn set_local_callers(&mut self, dc: usize, (name, tag): (&str, &str), value: &str) {
        let mut registration = Registration::default();
        registration.node.name = format!("{name}-{tag}-0").into();
        registration.service = Some(CatalogService {
            id: name.into(),
            name: name.into(),
            tags: [tag.into()].into_iter().collect(),
            meta: [(api::catalog::LOCAL_CALLERS_META_KEY.into(), value.into())]
                .into_iter()
                .collect(),
            ..CatalogService::default()
        });
        self.add(dc, registration);
    }

    /// Adds a sidecar with this field `Proxy` to a datacenter.
    pub(super) fn register_proxy(&mut self, dc: usize, proxy: &Value) {
        let name = format!("{}-proxy", proxy["DestinationServiceName"].as_str().unwrap());
        let mut registration = Registration::default();
        registration.node.name = name.as_str().into();
        registration.service = Some(CatalogService {
            id: name.as_str().into(),
            name: name.into(),
            kind: api::catalog::CONNECT_PROXY.into(),
            proxy: api::catalog::ServiceProxy::new(proxy.clone()),
            ..CatalogService::default()
        });
        self.add(dc, registration);
    }

    /// Marks the first nodes that [`Self::register`] has added for a service and a tag.
    pub(super) fn mark(
        &mut self,
        dc: usize,
        (name, tag): (&str, &str),
        nodes: usize,
        mark: api::catalog::Unconfirmed,
    ) {
        let marks = (0..nodes).map(|number| (format!("{name}-{tag}-{number}").into(), Some(mark)));
        apply(&mut self.states[dc - 1], &WriteOp::MarkNodes { marks: marks.collect() });
    }

    /// Stores the failover of a service, as the leader of a datacenter does.
    pub(super) fn store_failover(&mut self, dc: usize, name: &str, failover: ServiceFailover) {
        let services = vec![(name.into(), failover)];
        apply(&mut self.states[dc - 1], &WriteOp::SetFailovers { services });
    }

    pub(super) fn store_drain(&mut self, dc: usize, drain: DatacenterDrain) {
        apply(&mut self.states[dc - 1], &WriteOp::SetDrains { drains: vec![drain] });
    }

    /// Adds a resolver with this `Failover` section to all datacenters.
    pub(super) fn resolver(&mut self, name: &str, failover: &Value) {
        self.entry(&json!({ "Kind": "service-resolver", "Name": name, "Failover": failover }));
    }

    /// Adds a configuration entry to all datacenters.
    pub(super) fn entry(&mut self, entry: &Value) {
        let definition = ConfigEntryDefinition::from_json(entry).unwrap();
        let op = WriteOp::ConfigSet { definition, cas: None };
        self.states.iter_mut().for_each(|state| apply(state, &op));
    }

    /// Adds a prepared query to all datacenters that is named after its service, and fails over to the nearest one.
    pub(super) fn query(&mut self, name: &str) -> FailoverSubject {
        let service = json!({ "Service": name, "Failover": { "NearestN": 1 } });
        let text = json!({ "Name": name, "Service": service }).to_string();
        let definition = Some(Box::new(PreparedQueryDefinition::parse(&text, true).unwrap()));
        let op = WriteOp::QuerySet { id: format!("id-{name}").into(), definition, new: true };
        self.states.iter_mut().for_each(|state| apply(state, &op));

        let gateway = GatewayMode::None;
        FailoverSubject::Query { name: name.into(), segment: "".into(), connect: false, gateway }
    }

    /// Returns the view of each datacenter.
    pub(super) fn views(&self) -> Vec<FederationView> {
        let state = |at: usize| Arc::new(self.states[at].clone().into());
        let health = DatacenterHealth::Healthy;
        let view = |home: usize| {
            let others = (0..self.states.len()).filter(|at| *at != home);
            let others = others.map(|at| DatacenterView {
                mirror: Default::default(),
                name: dc(at + 1),
                health,
                state: Some(state(at)),
            });
            FederationView::new(
                dc(home + 1),
                state(home),
                self.policy.clone().map(Arc::new),
                others,
            )
        };
        (0..self.states.len()).map(view).collect()
    }
}

fn apply(state: &mut ReplicatedState, op: &WriteOp) {
    state
        .apply(state.applied() + 1, &LogCommand::new(None, op), &mut ChangeSet::default())
        .unwrap();
}
