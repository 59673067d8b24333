//! The status of drains. A datacenter is only reported as drained if all datacenters confirm that
//! it answers none of their lookups, apart from those that an operator has accepted.

use std::sync::Arc;

use answers::{drain::DrainStatus, forecast::FailoverReport};
use api::{
    acl::{Authorizer, Resource},
    rpc::{Answer, Consistency, Operation, RpcError, RpcRequest, mesh::Traffic},
};
use futures::future::join_all;
use topology::{
    Datacenter,
    drain::{DatacenterDrain, DrainState, callers::CallerList},
};

use crate::{
    context::access::{HIDDEN, engine::RequestAccess},
    failover::{
        callers::hidden_names::hide_in_callers,
        drain::{
            hidden_names::hide_in_drain,
            progress::waits_for_instances,
            remaining::{
                health_obstacle, instances_obstacle, is_drained, leaders_in_site, remaining,
                unconfirmed_by,
            },
            requests::DrainRequests,
        },
        usage::requests::{UsageByDatacenter, callers_of, traffic_to},
    },
};

/// Maximum number of remaining lookups that a status lists.
const REMAINING_MAX: usize = 100;

impl DrainRequests {
    pub(crate) async fn drain_status(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        self.context.require_federation()?;
        let index = self.context.raft.view().load().drains().index();
        let access = self.context.request_access(request, authorizer);
        let statuses = self.stored_statuses(request, &access).await;
        self.context.federation_answer(index.max(1), &statuses)
    }

    /// Returns the status of the last drain of each datacenter that has not been removed.
    pub(crate) async fn stored_statuses(
        &self,
        request: &RpcRequest,
        access: &RequestAccess,
    ) -> Vec<DrainStatus> {
        let state = self.context.raft.view().load();
        let removed = self.failover.removed_datacenters();
        let drains = state.drains().all().filter(|drain| !removed.contains(&drain.datacenter));
        self.statuses(request, drains.cloned().collect(), |drain| self.latest(drain), access).await
    }

    /// Returns the stored version of a drain, which may be newer than `drain`. If that version is in the state `Drained`, returns
    /// `drain` instead, because the forecast was made for the earlier version and cannot confirm the new state.
    fn latest(&self, drain: DatacenterDrain) -> DatacenterDrain {
        let state = self.context.raft.view().load();
        let stored = state.drains().get(&drain.datacenter);
        stored.filter(|stored| stored.state != DrainState::Drained).cloned().unwrap_or(drain)
    }

    /// Returns the forecast for the loss of a drained datacenter, with only the services of its drain.
    async fn status_forecast(
        &self,
        drain: &DatacenterDrain,
    ) -> Result<Arc<FailoverReport>, RpcError> {
        if drain.services.is_empty() {
            return self.drain_forecast(drain).await;
        }
        let request = self.forecasts.forecast_request(Operation::DrainStatus);
        let request = RpcRequest { consistency: Consistency::Stale, ..request };
        self.forecasts.loss_report(&request, &drain.datacenter, &drain.services).await.map(Arc::new)
    }

    /// Asks all datacenters about the drains. That takes seconds with many services, so `update` may replace each drain afterwards.
    pub(crate) async fn statuses(
        &self,
        request: &RpcRequest,
        drains: Vec<DatacenterDrain>,
        update: impl Fn(DatacenterDrain) -> DatacenterDrain,
        access: &RequestAccess,
    ) -> Vec<DrainStatus> {
        let now_ms = self.context.unix_time_ms();
        let is_overdue = |drain: &DatacenterDrain| {
            drain.is_active() && drain.expires_ms.is_some_and(|end| now_ms >= end)
        };

        let usage = async {
            if drains.iter().any(DatacenterDrain::is_active) {
                self.usage.remote_usage_by_datacenter(request).await
            } else {
                UsageByDatacenter::new()
            }
        };
        let reports = join_all(drains.iter().map(async |drain| {
            let is_needed = matches!(drain.state, DrainState::Drained | DrainState::Returning)
                || is_overdue(drain);
            if is_needed { self.status_forecast(drain).await.ok() } else { None }
        }));
        let (usage, reports, stretched) =
            tokio::join!(usage, reports, self.context.stretched_datacenters());

        let view = self.failover.view();
        let status = |(mut drain, report): (DatacenterDrain, Option<Arc<FailoverReport>>)| {
            let dc = &drain.datacenter;
            let should_return = is_overdue(&drain) || drain.state == DrainState::Returning;
            let awaited = report.as_deref().filter(|_| waits_for_instances(&drain));
            let instances = || instances_obstacle(&drain, awaited?);
            let obstacle = health_obstacle(dc, view.health(dc)).or_else(|| {
                if access.here().view(&[Resource::Service]) == 0 {
                    instances()
                } else {
                    instances().map(|_| format!("a service has too few healthy instances in {dc}"))
                }
            });

            let mut status = usage_status(&drain, &usage);
            status.return_waits_for = obstacle.filter(|_| should_return);
            status.leader_of = leaders_in_site(&drain, &stretched);
            check_drained(&mut drain, &mut status, report.as_deref(), access);
            hide_in_drain(&mut drain, access);

            let dc = drain.datacenter.clone();
            let mut status = status.with_record(drain);
            let practised = status.practised.iter_mut().flat_map(|result| &mut result.callers);
            practised
                .chain(&mut status.callers)
                .for_each(|list| hide_in_callers(&dc, list, access));
            status
        };

        drains.into_iter().map(update).zip(reports).map(status).collect()
    }
}

/// Returns a partial status with only these facts: the time since instances of the drained
/// datacenter last answered a lookup, the traffic that proxies send to the drain's services there,
/// the remaining callers, and the datacenters that have not reported their usage.
fn usage_status(drain: &DatacenterDrain, usage: &UsageByDatacenter) -> DrainStatus {
    let ages =
        usage.values().flatten().filter_map(|report| report.answered_ms.get(&drain.datacenter));
    let unknown = usage.iter().filter(|(_, report)| report.is_err()).map(|(dc, _)| dc.clone());
    let traffic = traffic_to(&drain.datacenter, usage).into_iter();
    let traffic = traffic.filter(|(service, _)| drain.selects(service));
    let traffic = traffic.map(|(_, traffic)| traffic).reduce(Traffic::plus);
    DrainStatus {
        last_lookup_ms: ages.min().copied(),
        open_connections: traffic.map(|traffic| traffic.open_connections),
        rate: traffic.map(Traffic::rate),
        callers: (drain.state == DrainState::Drained)
            .then(|| callers(&drain.datacenter, usage).into()),
        unknown: unknown.collect(),
        ..DrainStatus::default()
    }
}

fn callers(dc: &Datacenter, usage: &UsageByDatacenter) -> CallerList {
    callers_of(dc, usage).cloned().unwrap_or_else(|| {
        CallerList::unknown(match usage.get(dc) {
            Some(Ok(_)) => format!("the leader of {dc} has not reported them yet"),
            Some(Err(_)) | None => format!("{dc} does not answer"),
        })
    })
}

/// After the last step, adds the lookups that the datacenter still answers to `status`. Sets `drain.state`
/// back to `Draining`, for display only, until all datacenters confirm that only accepted lookups remain and
/// `status.leader_of`, which the caller sets first, is empty. Without a `report`, nothing is confirmed.
///
/// Also lists the datacenters that have not confirmed, and hides the names that `access` may not
/// read.
fn check_drained(
    drain: &mut DatacenterDrain,
    status: &mut DrainStatus,
    report: Option<&FailoverReport>,
    access: &RequestAccess,
) {
    if drain.state != DrainState::Drained {
        return;
    }

    status.remaining = report.map(|report| remaining(drain, report)).unwrap_or_default();
    if !report.is_some_and(|report| is_drained(drain, &status.remaining, report))
        || !status.leader_of.is_empty()
    {
        drain.state = DrainState::Draining;
    }

    status.unconfirmed = report.is_none_or(|report| unconfirmed_by(drain, report).next().is_some());
    status.cut_off = report.is_some_and(|report| report.disconnected.contains(&drain.datacenter));
    status
        .unknown
        .extend(report.into_iter().flat_map(|report| unconfirmed_by(drain, report)).cloned());
    status.unknown.sort();
    status.unknown.dedup();

    status.remaining_count = status.remaining.len();
    status.remaining.truncate(REMAINING_MAX);
    for lookup in &mut status.remaining {
        if !access.may_read_service(&drain.datacenter, &lookup.service) {
            lookup.service = HIDDEN.into();
            lookup.lookup = String::new();
        }
    }
}
