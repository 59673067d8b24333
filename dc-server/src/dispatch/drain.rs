//! Requests to drain datacenters: checks whether a drain harms anyone, and stores it.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    acl::{Authorizer, Secret},
    catalog::Text,
    rpc::mesh::Traffic,
    rpc::{
        Answer, Consistency, Operation, RequestId, RpcError, RpcRequest, TraceId,
        drain::{DrainChange, DrainOptions, DrainRequest},
    },
};
use serde::Serialize;
use state::{LogCommand, WriteOp, catalog::fold, failovers::ServiceFailover};
use tokio::time::Instant;
use topology::{
    Datacenter,
    drain::{DatacenterDrain, PracticeOutcome, PracticeResult},
};
use uuid::Uuid;

use super::{
    Dispatcher,
    gather::GATHER_TIMEOUT,
    readiness::{UsageByDatacenter, hide_names, traffic_to},
};
use crate::{
    drain::{self, progress},
    readiness::{Finding, Readiness, ReadinessRule, objections},
};

/// The answer to a request.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DrainAnswer {
    /// `None`: the datacenter cannot be drained.
    drain: Option<DatacenterDrain>,
    /// Why not, or what the operator has overridden.
    objections: Vec<Finding>,
}

/// The status of a drain.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DrainStatus<'a> {
    #[serde(flatten)]
    drain: &'a DatacenterDrain,
    /// How many milliseconds ago a lookup was last answered with instances of the datacenter, as far as
    /// servers know. `None`: not since they started.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_lookup_ms: Option<u64>,
    /// The connections to its services that proxies report; `None` if no proxy does.
    #[serde(skip_serializing_if = "Option::is_none")]
    open_connections: Option<u64>,
    /// New connections or requests per second, from the same reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<f64>,
    /// The datacenters that did not answer.
    unknown: Vec<&'a Datacenter>,
}

impl<'a> DrainStatus<'a> {
    fn new(drain: &'a DatacenterDrain, usage: &'a UsageByDatacenter) -> Self {
        let reports = usage.values().filter_map(|report| report.as_ref().ok());
        let ages = reports.filter_map(|report| report.answered_ms.get(&drain.datacenter));
        let unknown = usage.iter().filter(|(_, report)| report.is_err()).map(|(dc, _)| dc);
        let is_drained = |name: &str| {
            drain.services.is_empty()
                || drain.services.iter().any(|it| it.eq_ignore_ascii_case(name))
        };
        let traffic = traffic_to(&drain.datacenter, usage).into_iter();
        let traffic = traffic.filter(|(service, _)| is_drained(service));
        let traffic = traffic.map(|(_, traffic)| traffic).reduce(Traffic::plus);
        Self {
            drain,
            last_lookup_ms: ages.min().copied(),
            open_connections: traffic.map(|traffic| traffic.open_connections),
            rate: traffic.map(Traffic::rate),
            unknown: unknown.collect(),
        }
    }
}

impl Dispatcher {
    pub(super) async fn drain_status(&self, request: &RpcRequest) -> Result<Answer, RpcError> {
        self.require_federation()?;
        let state = self.context.raft.view().load();
        let usage = match state.drains().all().any(DatacenterDrain::is_active) {
            true => self.remote_usage_by_datacenter(request).await,
            false => BTreeMap::new(),
        };
        let drains = state.drains().all().map(|drain| DrainStatus::new(drain, &usage));
        let drains: Vec<DrainStatus<'_>> = drains.collect();
        self.federation_answer(state.drains().index().max(1), &drains)
    }

    /// Starts, changes or ends a drain.
    pub(super) async fn change_drain(
        &self,
        request: &RpcRequest,
        DrainRequest { dc, change }: &DrainRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let federation = self.require_federation()?;
        let state = self.context.raft.view().load();
        let known = state.drains().get(dc);
        // The drain of a removed datacenter can still be ended.
        if known.is_none_or(|drain| !drain.is_active()) {
            let others = self.remote_datacenters(federation);
            self.check_datacenters(std::slice::from_ref(dc), &others)?;
        }
        let objections = match change {
            DrainChange::Start(options) => {
                let is_unknown = |name: &&String| ReadinessRule::from_name(name).is_none();
                let unknown = options.overrides.iter().find(is_unknown);
                if let Some(unknown) = unknown {
                    let rules = ReadinessRule::ALL.map(ReadinessRule::as_str).join(", ");
                    let text = format!("there is no rule {unknown:?} to override; rules: {rules}");
                    return Err(RpcError::Bad(text));
                }
                self.drain_objections(request, dc, options, authorizer).await?
            }
            _ => Vec::new(),
        };
        let (is_dry_run, overrides): (bool, &[String]) = match change {
            DrainChange::Start(options) => (options.is_dry_run, &options.overrides),
            _ => (false, &[]),
        };
        let is_overridden = |it: &Finding| overrides.iter().any(|name| name == it.rule.as_str());
        if !objections.iter().all(is_overridden) {
            return self.federation_answer(1, &DrainAnswer { drain: None, objections });
        }
        let by = federation.me().name.wan_name(self.home());
        let catalog_index = self.context.failover.catalog_version(dc);
        let next = progress::apply(dc, known, change, &by, catalog_index, self.unix_time_ms());
        let next = next.map_err(RpcError::Bad)?;
        if !is_dry_run {
            drain::store(&self.context.raft, vec![next.clone()]).await?;
            drain::record(federation, dc, describe(&next, change, &objections)).await;
        }
        self.federation_answer(1, &DrainAnswer { drain: Some(next), objections })
    }

    async fn drain_objections(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        options: &DrainOptions,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Vec<Finding>, RpcError> {
        let access = self.request_access(request, authorizer);
        let facts = self.federation_facts(request).await?;
        let gathered = self.gather_readiness(request, dc, &access, facts).await?;
        let exists = |name: &String| {
            let mut known = gathered.failover.services.iter();
            known.any(|it| it.service.eq_ignore_ascii_case(name))
        };
        if let Some(unknown) = options.services.iter().find(|name| !exists(name)) {
            return Err(RpcError::Bad(format!("there is no service {unknown:?}")));
        }
        let mut found = objections(&self.readiness_facts(dc, &gathered), &options.services);
        hide_names(dc, &mut found, &access);
        if let Err(text) = progress::check_expiry(options.expires) {
            found.push(Finding::new(Readiness::No, ReadinessRule::Expiry, "expires", &text));
        }
        Ok(found)
    }

    /// Starts a practice that is due, or records why it cannot start.
    pub async fn start_scheduled_practice(
        &self,
        dc: Datacenter,
        options: DrainOptions,
    ) -> Result<(), RpcError> {
        let request = self.internal_request(Operation::DrainStatus);
        let authorizer = self.context.acl.engine.unrestricted().clone();
        let found = self.drain_objections(&request, &dc, &options, &authorizer).await?;
        let (state, now_ms) = (self.context.raft.view().load(), self.unix_time_ms());
        let change = DrainChange::Start(options);
        let known = state.drains().get(&dc);
        let next =
            progress::apply(&dc, known, &change, "schedule", 0, now_ms).map_err(RpcError::Bad)?;
        let next = match found.first() {
            None => next,
            Some(objection) => DatacenterDrain {
                state: topology::drain::DrainState::Returned,
                practised: Some(PracticeResult {
                    outcome: PracticeOutcome::NotStarted,
                    reason: format!("{}: {}", objection.subject, objection.text),
                    started_ms: now_ms,
                    lasted_ms: 0,
                    index: known.and_then(|it| it.practised.as_ref()).map_or(0, |it| it.index),
                }),
                ..next
            },
        };
        drain::store(&self.context.raft, vec![next]).await
    }

    /// Permits the lookups of a service to return, although its policy waits for a person.
    pub(super) async fn permit_return(&self, service: &Text) -> Result<Answer, RpcError> {
        let (state, service) = (self.context.raft.view().load(), fold(service));
        let Some(stored) = state.failovers().get(&service) else {
            return Ok(Answer::plain("false"));
        };
        let failover = ServiceFailover { may_return: true, ..stored.failover.clone() };
        let op = WriteOp::SetFailovers { services: vec![(service, failover)] };
        let written = self.context.raft.write(LogCommand::new(None, &op)).await;
        written.map_err(|error| RpcError::Failed(error.to_string()))?;
        Ok(Answer::plain("true"))
    }

    /// Returns a request that this server sends on its own.
    pub(crate) fn internal_request(&self, operation: Operation) -> RpcRequest {
        let seed = self.seeds.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let id = Uuid::from_u64_pair(seed, self.unix_time_ms());
        RpcRequest {
            dc: None,
            consistency: Consistency::Default,
            max_stale: None,
            blocking: None,
            token: Secret::default(),
            trace_id: TraceId(id),
            request_id: RequestId(id),
            deadline: Instant::now() + 2 * GATHER_TIMEOUT,
            operation,
        }
    }

    pub fn home(&self) -> &Datacenter {
        &self.context.datacenters.home
    }
}

/// Describes a request for the timeline.
fn describe(drain: &DatacenterDrain, change: &DrainChange, overridden: &[Finding]) -> String {
    let reason = if drain.reason.is_empty() { "" } else { ": " };
    let what = match change {
        DrainChange::Start(options) if options.practice.is_some() => "practice requested",
        DrainChange::Start(_) => "drain requested",
        DrainChange::Pause { .. } => "drain paused",
        DrainChange::Resume => "drain resumed",
        DrainChange::Extend { .. } => "drain extended",
        DrainChange::Return { .. } => "return of lookups requested",
    };
    let mut text = format!("{what} at {}{reason}{}", drain.by, drain.reason);
    for finding in overridden {
        let Finding { rule, subject, text: objection, .. } = finding;
        let rule = rule.as_str();
        text.push_str(&format!("; overridden: {rule} ({subject} {objection})"));
    }
    text
}
