//! The status of drains. A datacenter is only reported as drained if all datacenters confirm that it
//! answers none of their lookups.

use std::sync::Arc;

use api::{
    acl::{Authorizer, Resource},
    rpc::{Answer, Consistency, Operation, RpcError, RpcRequest, mesh::Traffic},
};
use futures::future::join_all;
use serde::Serialize;
use topology::{
    Datacenter,
    drain::{DatacenterDrain, DrainState},
};

use crate::{
    context::access::{HIDDEN, engine::RequestAccess},
    failover::{
        drain::{
            hidden_names::hide_in_drain,
            progress::waits_for_instances,
            remaining::{
                RemainingLookup, health_obstacle, instances_obstacle, is_drained, leaders_in_site,
                remaining, unconfirmed_by,
            },
        },
        forecast::report::FailoverReport,
        requests::FailoverRequests,
        usage::requests::{UsageByDatacenter, traffic_to},
    },
};

/// Maximum number of remaining lookups that a status lists.
const REMAINING_MAX: usize = 100;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DrainStatus {
    #[serde(flatten)]
    drain: DatacenterDrain,
    /// The lookups that the datacenter answers after the last step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remaining: Vec<RemainingLookup>,
    /// The number of remaining lookups, including those beyond [`REMAINING_MAX`] that are not listed.
    remaining_count: usize,
    /// The datacenters whose leader still runs in the site of the drained datacenter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    leader_of: Vec<Datacenter>,
    /// What the return waits for, if the drain has expired or is returning; `None` if nothing holds it up.
    #[serde(skip_serializing_if = "Option::is_none")]
    return_waits_for: Option<String>,
    /// How many milliseconds ago a lookup was last answered with instances of the datacenter, as far as
    /// servers know. They only record it during a drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_lookup_ms: Option<u64>,
    /// The open connections to the drained services, as proxies report them; `None` if no proxy does.
    #[serde(skip_serializing_if = "Option::is_none")]
    open_connections: Option<u64>,
    /// New connections or requests per second to the drained services; `None` if no proxy reports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<f64>,
    /// Whether all steps are taken, but a datacenter has not answered to confirm that the lookups have moved.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
    /// Whether the drain is unconfirmed because the drained datacenter is marked as lost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    cut_off: bool,
    /// The datacenters that did not answer.
    unknown: Vec<Datacenter>,
}

impl FailoverRequests {
    pub(crate) async fn drain_status(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        self.context.require_federation()?;
        let state = self.context.raft.view().load();
        let access = self.context.request_access(request, authorizer);
        let statuses =
            self.statuses(request, state.drains().all().cloned().collect(), &access).await;
        self.context.federation_answer(state.drains().index().max(1), &statuses)
    }

    /// Asks all datacenters who answers their lookups. Servers without a leader answer lookups, too.
    async fn stale_loss_report(&self, dc: &Datacenter) -> Result<FailoverReport, RpcError> {
        let request = self.context.internal_request(Operation::DrainStatus);
        self.loss_report(&RpcRequest { consistency: Consistency::Stale, ..request }, dc).await
    }

    pub(crate) async fn statuses(
        &self,
        request: &RpcRequest,
        drains: Vec<DatacenterDrain>,
        access: &RequestAccess,
    ) -> Vec<DrainStatus> {
        let now_ms = self.context.unix_time_ms();
        let is_overdue =
            |it: &DatacenterDrain| it.is_active() && it.expires_ms.is_some_and(|end| now_ms >= end);
        let usage = async {
            if drains.iter().any(DatacenterDrain::is_active) {
                self.remote_usage_by_datacenter(request).await
            } else {
                UsageByDatacenter::new()
            }
        };
        let reports = join_all(drains.iter().map(async |drain| {
            let is_needed = matches!(drain.state, DrainState::Drained | DrainState::Returning)
                || is_overdue(drain);
            if is_needed { self.stale_loss_report(&drain.datacenter).await.ok() } else { None }
        }));
        let (usage, reports, stretched) =
            tokio::join!(usage, reports, self.context.stretched_datacenters());
        let view = self.failover.view();
        let status = |(drain, report): (DatacenterDrain, Option<FailoverReport>)| {
            let dc = &drain.datacenter;
            let should_return = is_overdue(&drain) || drain.state == DrainState::Returning;
            let awaited = report.as_ref().filter(|_| waits_for_instances(&drain));
            let instances = || instances_obstacle(&drain, awaited?);
            let obstacle = health_obstacle(dc, view.health(dc)).or_else(|| {
                if access.here().view(&[Resource::Service]) == 0 {
                    instances()
                } else {
                    instances().map(|_| format!("a service has too few healthy instances in {dc}"))
                }
            });
            let mut status = DrainStatus::new(drain, &usage);
            status.return_waits_for = obstacle.filter(|_| should_return);
            status.leader_of = leaders_in_site(&status.drain, &stretched);
            status.check_drained(report.as_ref(), access);
            hide_in_drain(&mut status.drain, access);
            status
        };
        drains.into_iter().zip(reports).map(status).collect()
    }
}

impl DrainStatus {
    fn new(drain: DatacenterDrain, usage: &UsageByDatacenter) -> Self {
        let ages = usage.values().flatten().filter_map(|it| it.answered_ms.get(&drain.datacenter));
        let unknown = usage.iter().filter(|(_, report)| report.is_err()).map(|(dc, _)| dc.clone());
        let traffic = traffic_to(&drain.datacenter, usage).into_iter();
        let traffic = traffic.filter(|(service, _)| drain.selects(service));
        let traffic = traffic.map(|(_, traffic)| traffic).reduce(Traffic::plus);
        Self {
            remaining: Vec::new(),
            remaining_count: 0,
            leader_of: Vec::new(),
            return_waits_for: None,
            last_lookup_ms: ages.min().copied(),
            open_connections: traffic.map(|traffic| traffic.open_connections),
            rate: traffic.map(Traffic::rate),
            unconfirmed: false,
            cut_off: false,
            unknown: unknown.collect(),
            drain,
        }
    }

    /// After the last step, lists the lookups that the datacenter still answers. The state is shown as
    /// `draining` until all datacenters confirm that only accepted lookups remain, and no leader is left in
    /// the site.
    fn check_drained(&mut self, report: Option<&FailoverReport>, access: &RequestAccess) {
        if self.drain.state != DrainState::Drained {
            return;
        }
        self.remaining = report.map(|report| remaining(&self.drain, report)).unwrap_or_default();
        if !report.is_some_and(|report| is_drained(&self.drain, &self.remaining, report))
            || !self.leader_of.is_empty()
        {
            self.drain.state = DrainState::Draining;
        }
        self.unconfirmed = report.is_none_or(|it| unconfirmed_by(&self.drain, it).next().is_some());
        self.cut_off = report.is_some_and(|it| it.disconnected.contains(&self.drain.datacenter));
        self.unknown
            .extend(report.into_iter().flat_map(|it| unconfirmed_by(&self.drain, it)).cloned());
        self.unknown.sort();
        self.unknown.dedup();
        self.remaining_count = self.remaining.len();
        self.remaining.truncate(REMAINING_MAX);
        for lookup in &mut self.remaining {
            if !access.may_read_service(&self.drain.datacenter, &lookup.service) {
                lookup.service = HIDDEN.into();
                lookup.lookup = String::new();
            }
        }
    }
}
