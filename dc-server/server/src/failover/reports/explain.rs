//! Where lookups go now, and where they would go if some datacenters were lost: the answer for
//! `failover explain`, the web UI and the API. Each datacenter computes this forecast for its own
//! clients; the contacted server combines the forecasts. A datacenter that is marked as lost and
//! does not answer is added to the report's list of lost datacenters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use answers::forecast::{FailoverReport, UnreachableDatacenter};
use api::{
    acl::Authorizer,
    catalog::{Text, fold},
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, FailoverExplain, Operation, RpcError, RpcRequest,
        operation::{FederationScope, OVERLOAD_PERCENT},
    },
};
use bytes::Bytes;
use host::blocking::in_place;
use serde::Serialize;
use state::catalog::FoldedKey;
use tokio::time::Instant;
use topology::Datacenter;

use crate::{
    context::{Context, access::engine::RequestAccess, decode, forward::GATHER_TIMEOUT},
    failover::{
        Failover,
        reports::forecast::{
            DatacenterForecast, Services, available_weights, forecast, report::report, shortage,
        },
        usage::requests::UsageRequests,
    },
};

/// The estimated cost of the forecast for one service, which counts the instances of each target. The unit is
/// bytes of an encoded answer, by which the query engine judges all its work.
const SERVICE_COST: usize = 16 * 1024;

/// The time that a datacenter gets for the forecast of each service: 5 s for 20,000. The margin is for
/// servers that also answer woken queries.
const SERVICE_TIME: Duration = Duration::from_micros(250);

/// Calculates the forecast of this datacenter, and combines it with the forecasts of the other datacenters.
pub(crate) struct ForecastRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) usage: Arc<UsageRequests>,
}

impl ForecastRequests {
    pub(crate) async fn explain(
        &self,
        request: &RpcRequest,
        explain: &FailoverExplain,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let access = self.context.request_access(request, authorizer);
        if explain.scope != FederationScope::Federation {
            let (local, filtered) = self.local_forecast(request, explain, &access).await?;
            return self.explain_answer(&local, filtered);
        }

        let (mut report, mut filtered) = self.failover_report(request, explain, &access).await?;
        for dc in self.context.stretched_datacenters().await {
            let has_no_majority =
                dc.layout.is_some_and(|layout| !layout.remaining_without(&report.lost).1);
            if has_no_majority && !report.lost.contains(&dc.name) {
                report.no_majority.push(dc.name);
            }
        }

        filtered &= !authorizer.token().is_anonymous();
        self.explain_answer(&report, filtered)
    }

    /// Returns the forecast for clients of this datacenter, and whether services were left out
    /// because the token may not read them. The anonymous token is always told that none were.
    async fn local_forecast(
        &self,
        request: &RpcRequest,
        explain: &FailoverExplain,
        access: &RequestAccess,
    ) -> Result<(DatacenterForecast, bool), RpcError> {
        let failover = self.failover.clone();
        let explain = explain.clone();
        let access = access.clone();
        let used = self.usage.datacenter_usage(request).await.lookups;
        let cost = self.explain_cost(&explain) + used.len() * SERVICE_COST;
        let client = access.here().clone();
        let now = failover.start.elapsed();
        let now_ms = self.context.unix_time_ms();

        let forecast = move || {
            let view = failover.view();
            let listed = by_key(&explain.services);
            let mut local = forecast(&view, wanted(&explain, &listed), &used, &explain.lost)?;
            shortage::apply_history(local.shortages(), &view, now);
            if explain.lost.is_empty() {
                shortage::name_checks(local.shortages(), &view);
            }
            let has_hidden = !explain.is_complete && local.retain_visible(&access);
            if let (Some(service), [], [only]) =
                (&explain.service, &*explain.lost, &mut *local.services)
            {
                let log = failover.share_log.lock();
                only.answers.history =
                    log.history(service, now, now_ms, |dc, name| access.may_read_service(dc, name));
            }
            // The anonymous token does not learn that records are hidden.
            Ok((local, has_hidden && !access.here().token().is_anonymous()))
        };

        self.context.queries.run(&client, cost, forecast).await
    }

    /// Estimates the work of a forecast, as the number of bytes whose encoding would take as long.
    /// The query engine uses it to decide whether the work runs on a separate thread.
    fn explain_cost(&self, explain: &FailoverExplain) -> usize {
        self.forecast_len(explain.service.as_ref()) * SERVICE_COST
    }

    /// Estimates the number of services in a forecast: 1 for a named service, and otherwise the
    /// number in the largest catalog.
    fn forecast_len(&self, service: Option<&Text>) -> usize {
        if service.is_some() { 1 } else { self.failover.view().largest_catalog_len() }
    }

    /// Returns how long a busy server may need for a forecast, in addition to the usual timeouts.
    pub(crate) fn forecast_time(&self, service: Option<&Text>) -> Duration {
        SERVICE_TIME.saturating_mul(self.forecast_len(service).try_into().unwrap_or(u32::MAX))
    }

    /// Builds a request that this server makes on its own behalf, with a deadline that leaves time
    /// for a forecast of all services.
    pub(crate) fn forecast_request(&self, operation: Operation) -> RpcRequest {
        let request = self.context.internal_request(operation);
        RpcRequest { deadline: request.deadline + self.forecast_time(None), ..request }
    }

    /// Asks all datacenters for their forecasts and combines them. Also returns whether services were hidden
    /// from the token. A datacenter that does not answer is listed in the report, but an unknown name in
    /// `explain.lost` is an error.
    async fn failover_report(
        &self,
        request: &RpcRequest,
        explain: &FailoverExplain,
        access: &RequestAccess,
    ) -> Result<(FailoverReport, bool), RpcError> {
        let lost = &explain.lost;
        let others = self.context.remote_datacenters();
        self.check_datacenters(lost, &others)?;

        let timeout = GATHER_TIMEOUT + self.forecast_time(explain.service.as_ref());
        let deadline = request.deadline.min(Instant::now() + timeout);
        let explain_local =
            FailoverExplain { scope: FederationScope::Datacenter, ..explain.clone() };
        let request_to = |dc: &Datacenter| RpcRequest {
            dc: Some(dc.clone()),
            blocking: None,
            deadline,
            operation: Operation::FailoverExplain(explain_local.clone()),
            ..request.clone()
        };
        let (local, answers) = tokio::join!(
            self.local_forecast(request, explain, access),
            self.context.ask_datacenters(&others, request_to)
        );

        let (local, mut filtered) = local?;
        let mut callers = vec![local];
        let mut lost = lost.clone();
        let mut unknown = Vec::new();
        let mut silent = Vec::new();
        let mut disconnected = Vec::new();
        for (datacenter, answer) in answers {
            match answer
                .and_then(|answer| Ok((in_place(|| decode(&answer))?, answer.meta.filtered)))
            {
                Ok((remote, is_filtered)) => {
                    filtered |= is_filtered;
                    callers.push(remote);
                }
                Err(_) if self.context.is_lost(&datacenter) => {
                    lost.extend((!lost.contains(&datacenter)).then(|| datacenter.clone()));
                    disconnected.push(datacenter);
                }
                Err(_) if lost.contains(&datacenter) => silent.push(datacenter),
                Err(error) => {
                    unknown.push(UnreachableDatacenter { datacenter, reason: error.to_string() })
                }
            }
        }

        let failover = self.failover.clone();
        let access = access.clone();
        let client = access.here().clone();
        let cost = self.explain_cost(explain);
        let explain = explain.clone();
        let combine = move || {
            let view = failover.view();
            let no_mirror = view.without_mirror(&disconnected);
            let mut available =
                available_weights(&view, wanted(&explain, &by_key(&explain.services)))?;
            available.retain(|service, datacenters| {
                datacenters.retain(|dc, _| {
                    let visible = explain.is_complete || access.may_read_service(dc, service);
                    filtered |= !visible;
                    visible
                });
                !datacenters.is_empty()
            });
            let report = report(
                &lost,
                f64::from(explain.overload_percent) / 100.0,
                &callers,
                &available,
                unknown,
            );
            Ok((FailoverReport { no_mirror, silent, disconnected, ..report }, filtered))
        };

        self.context.queries.run(&client, cost, combine).await
    }

    /// Returns the report about the loss of a datacenter, whatever the request's token may read. It has all
    /// services, unless `services` names some.
    pub(crate) async fn loss_report(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        services: &[String],
    ) -> Result<FailoverReport, RpcError> {
        let timeout = 2 * GATHER_TIMEOUT + self.forecast_time(None);
        let deadline = request.deadline.min(Instant::now() + timeout);
        let request = RpcRequest { deadline, blocking: None, ..request.clone() };
        let explain = FailoverExplain {
            service: None,
            services: services.iter().map(|name| name.as_str().into()).collect(),
            lost: vec![dc.clone()],
            overload_percent: OVERLOAD_PERCENT,
            scope: FederationScope::Federation,
            is_complete: true,
        };
        let access = self.context.request_access(&request, self.context.acl.unrestricted());
        Ok(self.failover_report(&request, &explain, &access).await?.0)
    }

    /// Returns the datacenters that have an active drain but are not members of the federation. Either they
    /// have left to be switched off, or all servers that knew them have restarted since.
    pub(crate) fn absent_drained_datacenters(&self) -> Vec<Datacenter> {
        let view = self.failover.view();
        let drained = view
            .rules()
            .drains()
            .all()
            .filter(|drain| drain.is_active())
            .map(|drain| &drain.datacenter);
        drained.filter(|dc| view.datacenter(dc).is_none()).cloned().collect()
    }

    /// Rejects names in `lost` that are unknown, for example because of a typing error. The local
    /// datacenter, the `others` and absent datacenters with an active drain are known.
    pub(crate) fn check_datacenters(
        &self,
        lost: &[Datacenter],
        others: &[Datacenter],
    ) -> Result<(), RpcError> {
        let known: BTreeSet<_> = others
            .iter()
            .chain([&self.context.home])
            .cloned()
            .chain(self.absent_drained_datacenters())
            .collect();
        let Some(unknown) = lost.iter().find(|dc| !known.contains(*dc)) else { return Ok(()) };

        if let Some((dc, _)) =
            self.context.sites().iter().find(|(_, sites)| sites.contains(unknown))
        {
            return Err(RpcError::Bad(format!(
                "{unknown} is a site without a datacenter: `causeway federation ready {dc}` tells whether it can be lost"
            )));
        }

        let known: Vec<&str> = known.iter().map(Datacenter::as_str).collect();
        let known = known.join(", ");
        Err(RpcError::Bad(format!("unknown datacenter {unknown}; known datacenters: {known}")))
    }

    fn explain_answer(&self, what: &impl Serialize, filtered: bool) -> Result<Answer, RpcError> {
        let body = in_place(|| serde_json::to_vec(what))
            .map_err(|error| RpcError::Failed(error.to_string()))?;
        let last_contact = self.context.raft.last_contact();
        let meta = AnswerMeta { last_contact, filtered, ..AnswerMeta::default() };
        Ok(Answer { outcome: AnswerOutcome::Found, meta, body: Bytes::from(body) })
    }
}

fn by_key(services: &[Text]) -> BTreeMap<FoldedKey, Text> {
    services.iter().map(|name| (fold(name), name.clone())).collect()
}

/// Returns the services that the forecast must cover. `listed` holds the `services` of the request, by their names in lower case.
fn wanted<'a>(explain: &'a FailoverExplain, listed: &'a BTreeMap<FoldedKey, Text>) -> Services<'a> {
    match &explain.service {
        Some(service) => Services::One(service),
        None if listed.is_empty() => Services::All,
        None => Services::These(listed),
    }
}
