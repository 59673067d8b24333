//! Answers which datacenters can be lost now, from the data of all datacenters ([`crate::failover::reports::readiness`]).

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use answers::{forecast::FailoverReport, readiness::Readiness};
use api::{
    acl::Authorizer,
    catalog::Text,
    config_entry::SERVICE_RESOLVER,
    rpc::{Answer, Operation, RpcError, RpcRequest},
};
use futures::{StreamExt, TryStreamExt, stream};
use host::blocking::in_place;
use state::{
    config_entries::ConfigEntryTable, record_table::changes::ChangeTime, view::CurrentState,
};
use tokio::time::{Instant, sleep_until};
use topology::{
    Datacenter,
    drain::{DrainState, PracticeResult},
};
use wan_federation::{
    DatacenterHealth,
    health::{Degradation, HealthVerdict},
};

use crate::{
    context::{Context, access::sees_all_services, stretched::StretchedDatacenter},
    failover::{
        Failover,
        callers::hidden_names::hide_in_callers,
        reports::{
            explain::ForecastRequests,
            forecast::{AvailableWeights, Services, available_weights},
            readiness::{
                EgressPolicies, Finding, MeasuredUse, OtherDatacenter, ReadinessFacts,
                ReadinessReport,
                cache::{REPORT_LIFE, ReportCache},
                egress,
                hidden_names::{hide, hide_in_findings},
                utilization,
            },
        },
        usage::requests::{UsageByDatacenter, UsageRequests, traffic_to},
    },
};

/// Number of datacenters that are examined at the same time.
const PARALLEL_REPORTS: usize = 8;

/// The facts about all datacenters that do not depend on which one is assumed to be lost. They are
/// collected once and shared by the reports of a request.
pub(crate) struct FederationFacts {
    weights: AvailableWeights,
    measured_use: MeasuredUse,
    egress_policies: EgressPolicies,
    usage: UsageByDatacenter,
    stretched: Vec<StretchedDatacenter>,
}

/// The answers of all datacenters about the loss of one of them. [`ReadinessFacts`] borrows from these.
pub(crate) struct GatheredFacts {
    pub(crate) failover: Arc<FailoverReport>,
    federation: Arc<FederationFacts>,
    others: Vec<OtherDatacenter>,
}

/// Gathers the facts about the loss of a datacenter, and evaluates them.
pub struct ReadinessRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) usage: Arc<UsageRequests>,
    pub(crate) forecasts: Arc<ForecastRequests>,
    /// The cached reports. An operator's change of a drain clears them, but only on the server that handles the request.
    pub(crate) cached: ReportCache<Vec<ReadinessReport>>,
}

impl ReadinessRequests {
    /// Returns the readiness of one datacenter or all. A blocking query waits until `content_index`
    /// differs from the given index, or less than `REPORT_LIFE` of its wait time is left.
    pub(crate) async fn answer(
        &self,
        request: &RpcRequest,
        dc: Option<&Datacenter>,
        findings_max: Option<usize>,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let access = self.context.request_access(request, authorizer);
        let waits = self.context.wait_deadline(request);
        loop {
            let complete = match dc {
                Some(dc) => {
                    let facts = self.federation_facts(request).await?;
                    Arc::new(vec![self.readiness_report(request, dc, &facts).await?])
                }
                None => self.cached.get(self.all_reports(request)).await?,
            };
            let shorten = |report: &ReadinessReport| report.with_first_findings(findings_max);
            let mut reports = Vec::from_iter(complete.iter().map(shorten));

            for ReadinessReport { datacenter, findings, practised, .. } in &mut reports {
                hide_in_findings(datacenter, findings, &access);
                for callers in practised.iter_mut().flat_map(|result| &mut result.callers) {
                    hide_in_callers(datacenter, callers, &access);
                }
                if let Some(result) =
                    practised.as_mut().filter(|_| !sees_all_services(access.here()))
                {
                    hide(&mut result.reason);
                }
            }

            let index = content_index(&reports);
            let next = Instant::now() + REPORT_LIFE;
            match waits {
                Some((known, until)) if known == index && next < until => sleep_until(next).await,
                _ => return self.context.federation_answer(index, &reports),
            }
        }
    }

    async fn all_reports(&self, request: &RpcRequest) -> Result<Vec<ReadinessReport>, RpcError> {
        let datacenters = self.context.require_federation()?.datacenters();
        let facts = self.federation_facts(request).await?;
        let report = |(dc, _)| {
            let facts = &facts;
            async move { self.readiness_report(request, &dc, facts).await }
        };

        let reports = stream::iter(datacenters).map(report).buffered(PARALLEL_REPORTS);
        reports.try_collect().await
    }

    pub(super) async fn own_readiness(&self) -> Result<Readiness, RpcError> {
        let request =
            self.forecasts.forecast_request(Operation::Readiness { dc: None, findings: None });
        let facts = self.federation_facts(&request).await?;
        Ok(self.readiness_report(&request, &self.context.home, &facts).await?.ready)
    }

    async fn readiness_report(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        facts: &Arc<FederationFacts>,
    ) -> Result<ReadinessReport, RpcError> {
        let forecast = self.forecasts.loss_report(request, dc, &[]).await?;
        let gathered = self.gather(dc, forecast.into(), facts.clone());
        let facts = self.readiness_facts(dc, &gathered);
        let mut report = in_place(|| super::evaluate(&facts, self.context.unix_time_ms()));
        report.state = self.datacenter_state(dc);
        in_place(|| self.add_last_practice(&mut report));
        Ok(report)
    }

    /// Asks all datacenters what their callers use in other datacenters. Adds the sites of the
    /// servers, and for each service the weights of its instances and the percentage of its
    /// capacity in use. A datacenter that does not answer is recorded as such, and is not an error.
    pub(crate) async fn federation_facts(
        &self,
        request: &RpcRequest,
    ) -> Result<Arc<FederationFacts>, RpcError> {
        let mut usage = self.usage.remote_usage_by_datacenter(request).await;
        self.usage.remove_ended_locks(request, &mut usage).await;
        let stretched = self.context.stretched_datacenters().await;

        let view = self.failover.view();
        let measured_use = in_place(|| utilization::measured_use(&view));
        let egress_policies = in_place(|| egress::policies(&view));
        let weights = in_place(|| available_weights(&view, Services::All))?;
        Ok(Arc::new(FederationFacts { weights, measured_use, egress_policies, usage, stretched }))
    }

    /// Adds the state of the other datacenters to `failover`, the forecast for the loss of `dc`.
    pub(crate) fn gather(
        &self,
        dc: &Datacenter,
        failover: Arc<FailoverReport>,
        federation: Arc<FederationFacts>,
    ) -> GatheredFacts {
        let others = self.other_datacenters(dc, &federation);
        GatheredFacts { failover, federation, others }
    }

    pub(crate) fn readiness_facts<'a>(
        &self,
        dc: &'a Datacenter,
        gathered: &'a GatheredFacts,
    ) -> ReadinessFacts<'a> {
        let state = self.context.raft.view().load();
        let drain = state.drains().get(dc);
        ReadinessFacts {
            dc,
            failover: &gathered.failover,
            weights: &gathered.federation.weights,
            measured_use: &gathered.federation.measured_use,
            egress_policies: &gathered.federation.egress_policies,
            traffic: traffic_to(dc, &gathered.federation.usage),
            usage: &gathered.federation.usage,
            others: &gathered.others,
            stretched: &gathered.federation.stretched,
            data_age_max: self.failover.mirrors.limits().fresh,
            is_primary: self.context.primary.current().dc == *dc,
            accepted: drain.map(|drain| drain.accepted.clone()).unwrap_or_default(),
            practice_callers: drain.and_then(|drain| drain.practised.as_ref()?.callers.clone()),
        }
    }

    fn datacenter_state(&self, dc: &Datacenter) -> Option<String> {
        describe_state(self.failover.view().health(dc), self.drain_state(dc))
    }

    fn drain_state(&self, dc: &Datacenter) -> Option<DrainState> {
        self.failover.view().rules().drains().get(dc).map(|drain| drain.state)
    }

    fn other_datacenters(
        &self,
        dc: &Datacenter,
        FederationFacts { usage, stretched, .. }: &FederationFacts,
    ) -> Vec<OtherDatacenter> {
        let home = &self.context.home;
        let federation = self.context.federation.iter();
        let all = federation.flat_map(|federation| federation.datacenters());

        let others = all.filter(|(name, _)| name != dc).map(|(name, verdict)| {
            let is_beside =
                stretched.iter().any(|other| other.name == name && other.sites.contains(dc));
            let problem = problem(&verdict, self.drain_state(&name), is_beside);
            let data_age = if name == *home {
                Some(self.context.raft.last_contact())
            } else {
                self.failover.mirrors.get(&name).and_then(|mirror| mirror.age())
            };
            let usage = usage.get(&name).cloned().unwrap_or_else(|| Err("no answer".to_owned()));
            OtherDatacenter { name, problem, data_age, usage }
        });

        let absent =
            self.forecasts.absent_drained_datacenters().into_iter().filter(|name| name != dc);
        let absent = absent.map(|name| OtherDatacenter {
            name,
            problem: Some("is in a drain, and has left or is switched off".to_owned()),
            data_age: None,
            usage: Err("no answer".to_owned()),
        });
        others.chain(absent).collect()
    }

    /// Adds the result of the last practice (a rehearsed loss) of the report's datacenter, and the
    /// numbers of new services and changed resolvers since then. Adds nothing if there was no
    /// practice.
    fn add_last_practice(&self, report: &mut ReadinessReport) {
        let state = self.context.raft.view().load();
        let drain = state.drains().get(&report.datacenter);
        let Some(practised) = drain.and_then(|drain| drain.practised.clone()) else { return };
        report.changed_policies = changed_policies(state.config_entries(), &practised);
        report.new_services = if report.datacenter == self.context.home {
            new_services(&state, practised.index)
        } else {
            self.failover
                .mirrors
                .get(&report.datacenter)
                .map_or(0, |mirror| new_services(&mirror.view().load(), practised.index))
        };
        report.practised = Some(practised.into());
    }
}

/// Returns a text such as `lost and in a drain`; `None` for a healthy datacenter without a drain. It
/// never says "drained", because only the status of a drain checks that no lookups remain.
fn describe_state(health: DatacenterHealth, drain: Option<DrainState>) -> Option<String> {
    let health = Some(health).filter(|health| *health != DatacenterHealth::Healthy);
    let drain = drain.and_then(|state| match state {
        DrainState::Returned => None,
        DrainState::Returning => Some("returning from a drain"),
        DrainState::Planned | DrainState::Draining | DrainState::Drained => Some("in a drain"),
    });
    let states = Vec::from_iter(health.map(DatacenterHealth::as_str).into_iter().chain(drain));
    (!states.is_empty()).then(|| states.join(" and "))
}

/// Returns why another datacenter cannot be relied on to take over; `None` if it is healthy and has
/// no active drain. `is_beside` says that it has servers in the site of the examined datacenter.
/// Missing servers are then no problem here, because the rule `majority` counts them.
fn problem(verdict: &HealthVerdict, drain: Option<DrainState>, is_beside: bool) -> Option<String> {
    let health = match verdict.health {
        DatacenterHealth::Degraded(Degradation::Partial) if is_beside => DatacenterHealth::Healthy,
        health => health,
    };
    let state = describe_state(health, drain)?;
    Some(match health {
        DatacenterHealth::Healthy => format!("is {state}"),
        _ => format!("is {state}: {}", verdict.evidence),
    })
}

/// Counts the services whose present instances were all registered after an index. That includes an
/// old service whose instances have all been replaced.
fn new_services(state: &CurrentState, index: u64) -> usize {
    let names = state.catalog().names().iter().map(|(name, _)| name);
    let is_new = |name: &&Text| {
        let instances = state.catalog().instances(name);
        let first = instances.map(|(_, instance)| instance.service().create_index).min();
        first.is_some_and(|first| first > index)
    };
    names.filter(is_new).count()
}

fn changed_policies(entries: &ConfigEntryTable, practised: &PracticeResult) -> usize {
    let resolvers = entries.of_kind(SERVICE_RESOLVER);
    let since = ChangeTime::at(practised.started_ms);
    resolvers.filter(|entry| entry.modified > since).count()
}

/// Returns the index for blocking queries, which is never 0: a hash of each report's datacenter and
/// state, the start of its last practice, its numbers of new services and changed policies, and the
/// answer, rule, subject and `use_max` of its findings. Texts of findings and ages are left out,
/// because they change all the time.
fn content_index(reports: &[ReadinessReport]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for report in reports {
        (&report.datacenter, report.new_services, report.changed_policies).hash(&mut hasher);
        let practice = report.practised.as_ref().map(|practice| practice.started_ms);
        (&report.state, practice).hash(&mut hasher);
        for Finding { answer, rule, subject, use_max, .. } in &report.findings {
            (*answer as u8, *rule as u8, subject, use_max).hash(&mut hasher);
        }
    }
    hasher.finish().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_servers_beside_the_datacenter_do_not_hide_a_drain() {
        let health = DatacenterHealth::Degraded(Degradation::Partial);
        let verdict =
            HealthVerdict { health, since: std::time::Duration::ZERO, evidence: "2 of 3".into() };
        assert_eq!(problem(&verdict, None, true), None);
        assert_eq!(problem(&verdict, Some(DrainState::Drained), true).unwrap(), "is in a drain");
        assert!(problem(&verdict, None, false).unwrap().ends_with(": 2 of 3"));
    }

    #[test]
    fn a_new_state_or_practice_wakes_blocking_queries_but_a_new_age_does_not() {
        let index = |state: Option<&str>, practised, data_age_ms| {
            content_index(&[ReadinessReport {
                datacenter: "dc2".parse().unwrap(),
                ready: Readiness::Yes,
                findings: Vec::new(),
                state: state.map(str::to_owned),
                stretched: false,
                practised,
                new_services: 0,
                changed_policies: 0,
                not_checked: Vec::new(),
                calculated_ms: 0,
                data_age_ms,
            }])
        };
        let before = index(None, None, 0);
        assert_eq!(index(None, None, 7), before);
        assert_ne!(index(Some("lost"), None, 0), before);
        assert_ne!(index(None, Some(Default::default()), 0), before);
    }
}
