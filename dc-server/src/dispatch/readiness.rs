//! Answers which datacenters can be lost now, from the data of all datacenters ([`crate::readiness`]).

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use api::{
    acl::Authorizer,
    catalog::Text,
    config_entry::SERVICE_RESOLVER,
    rpc::{
        Answer, FailoverExplain, Operation, RpcError, RpcRequest,
        operation::{FederationScope, OVERLOAD_PERCENT},
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use state::{
    config_entries::ConfigEntryTable, record_table::changes::ChangeTime, view::CurrentState,
};
use tokio::time::{Instant, sleep_until};
use topology::{Datacenter, drain::PracticeResult};
use wan_federation::DatacenterHealth;

use super::{Dispatcher, gather::GATHER_TIMEOUT};
use crate::{
    acl::engine::RequestAccess,
    failover::explain::{AvailableWeights, report::FailoverReport},
    mesh::traffic::{self, ServiceTraffic},
    readiness::{
        Finding, OtherDatacenter, Readiness, ReadinessFacts, ReadinessReport, ReadinessRule,
    },
    remote_usage::UsageReport,
};

/// The name of the health check that reports how much of its capacity a service uses: its output begins
/// with a percentage.
const USE_CHECK: &str = "utilization";

/// How long a report is used again, and how often blocking queries check for a new one.
const REPORT_LIFE: Duration = Duration::from_secs(10);

/// Number of datacenters that are examined at the same time.
const PARALLEL_REPORTS: usize = 8;

/// What callers in each datacenter use in others.
pub(super) type UsageByDatacenter = BTreeMap<Datacenter, Result<Arc<UsageReport>, String>>;

/// What is known about all datacenters.
pub(super) struct FederationFacts {
    weights: AvailableWeights,
    measured_use: BTreeMap<Text, u8>,
    usage: UsageByDatacenter,
}

/// Everything about the loss of a datacenter that is asked for elsewhere.
pub(super) struct GatheredFacts {
    pub(super) failover: FailoverReport,
    federation: Arc<FederationFacts>,
    others: Vec<OtherDatacenter>,
}

impl Dispatcher {
    /// Returns the readiness of one datacenter or all. A blocking query waits until it differs from the
    /// one with the given index.
    pub(super) async fn readiness(
        &self,
        request: &RpcRequest,
        dc: Option<&Datacenter>,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let access = self.request_access(request, authorizer);
        let waits = request.blocking.map(|blocking| self.wait_deadline(blocking));
        loop {
            let mut reports = match dc {
                Some(dc) => {
                    let facts = self.federation_facts(request).await?;
                    vec![self.readiness_report(request, dc, &access, &facts).await?]
                }
                None => self.all_reports(request, &access).await?,
            };
            for ReadinessReport { datacenter, findings, .. } in &mut reports {
                hide_names(datacenter, findings, &access);
            }
            let (index, next) = (content_index(&reports), Instant::now() + REPORT_LIFE);
            match waits {
                Some((known, until)) if known == index && next < until => sleep_until(next).await,
                _ => return self.federation_answer(index, &reports),
            }
        }
    }

    /// Returns the reports about all datacenters. They are shared for a while: web pages ask often.
    async fn all_reports(
        &self,
        request: &RpcRequest,
        access: &RequestAccess,
    ) -> Result<Vec<ReadinessReport>, RpcError> {
        if let Some(reports) = self.recent_reports() {
            return Ok(reports);
        }
        let datacenters = self.require_federation()?.datacenters();
        let facts = self.federation_facts(request).await?;
        let report = |(dc, _)| {
            let facts = &facts;
            async move { self.readiness_report(request, &dc, access, facts).await }
        };
        let reports = stream::iter(datacenters).map(report).buffered(PARALLEL_REPORTS);
        let reports: Vec<ReadinessReport> = reports.try_collect().await?;
        *self.readiness.lock() = Some((Instant::now(), reports.clone()));
        Ok(reports)
    }

    /// Returns the last reports about all datacenters, unless they are old. Then the caller renews them,
    /// and others get the old ones meanwhile.
    fn recent_reports(&self) -> Option<Vec<ReadinessReport>> {
        let mut recent = self.readiness.lock();
        let (when, reports) = recent.as_mut()?;
        if when.elapsed() < REPORT_LIFE {
            return Some(reports.clone());
        }
        *when = Instant::now();
        None
    }

    /// Returns whether this datacenter can be lost now.
    pub async fn home_readiness(&self) -> Result<Readiness, RpcError> {
        let request = self.internal_request(Operation::Readiness { dc: None });
        let authorizer = self.context.acl.engine.unrestricted().clone();
        let access = self.request_access(&request, &authorizer);
        let facts = self.federation_facts(&request).await?;
        Ok(self.readiness_report(&request, self.home(), &access, &facts).await?.ready)
    }

    async fn readiness_report(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        access: &RequestAccess,
        facts: &Arc<FederationFacts>,
    ) -> Result<ReadinessReport, RpcError> {
        let gathered = self.gather_readiness(request, dc, access, facts.clone()).await?;
        let facts = self.readiness_facts(dc, &gathered);
        let mut report = ReadinessReport::new(&facts, self.unix_time_ms());
        self.add_last_practice(&mut report);
        Ok(report)
    }

    /// Asks all datacenters for what they use in others, and counts the instances of all services.
    pub(super) async fn federation_facts(
        &self,
        request: &RpcRequest,
    ) -> Result<Arc<FederationFacts>, RpcError> {
        let usage = self.remote_usage_by_datacenter(request).await;
        let mut measured_use = BTreeMap::new();
        add_measured_use(&self.context.raft.view().load(), &mut measured_use);
        let mirrors = &self.context.mirrors;
        for mirror in mirrors.ages().keys().filter_map(|dc| mirrors.get(dc)) {
            add_measured_use(&mirror.view().load(), &mut measured_use);
        }
        let average = |(name, uses): (Text, Vec<u8>)| {
            let sum: usize = uses.iter().map(|percent| usize::from(*percent)).sum();
            (name, u8::try_from(sum / uses.len().max(1)).unwrap_or(u8::MAX))
        };
        Ok(Arc::new(FederationFacts {
            weights: self.context.failover.available_weights(None)?,
            measured_use: measured_use.into_iter().map(average).collect(),
            usage,
        }))
    }

    /// Asks all datacenters where their lookups would go without one.
    pub(super) async fn gather_readiness(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        access: &RequestAccess,
        federation: Arc<FederationFacts>,
    ) -> Result<GatheredFacts, RpcError> {
        let deadline = request.deadline.min(Instant::now() + 2 * GATHER_TIMEOUT);
        let request = RpcRequest { deadline, blocking: None, ..request.clone() };
        let explain = FailoverExplain {
            service: None,
            lost: vec![dc.clone()],
            overload_percent: OVERLOAD_PERCENT,
            scope: FederationScope::Federation,
            is_complete: true,
        };
        let (failover, _) = self.failover_report(&request, &explain, access).await?;
        let others = self.other_datacenters(dc, &federation.usage);
        Ok(GatheredFacts { failover, federation, others })
    }

    pub(super) fn readiness_facts<'a>(
        &self,
        dc: &'a Datacenter,
        gathered: &'a GatheredFacts,
    ) -> ReadinessFacts<'a> {
        ReadinessFacts {
            dc,
            failover: &gathered.failover,
            weights: &gathered.federation.weights,
            measured_use: &gathered.federation.measured_use,
            traffic: traffic_to(dc, &gathered.federation.usage),
            others: &gathered.others,
            data_age_max: self.context.mirrors.limits().fresh,
            is_primary: self.context.datacenters.primary.current().dc == *dc,
        }
    }

    fn other_datacenters(
        &self,
        dc: &Datacenter,
        usage: &UsageByDatacenter,
    ) -> Vec<OtherDatacenter> {
        let (state, home) = (self.context.raft.view().load(), self.home());
        let federation = self.context.federation.iter();
        let all = federation.flat_map(|federation| federation.datacenters());
        let others = all.filter(|(name, _)| name != dc).map(|(name, verdict)| {
            let drain = state.drains().get(&name).filter(|drain| drain.is_active());
            let problem = match (verdict.health, drain) {
                (DatacenterHealth::Healthy, None) => None,
                (DatacenterHealth::Healthy, Some(drain)) => Some(format!("is {}", drain.state)),
                (health, _) => Some(format!("is {health}: {}", verdict.evidence)),
            };
            let data_age = match name == *home {
                true => Some(self.context.raft.last_contact()),
                false => self.context.mirrors.get(&name).and_then(|mirror| mirror.age()),
            };
            let usage = usage.get(&name).cloned().unwrap_or_else(|| Err("no answer".to_owned()));
            OtherDatacenter { name, problem, data_age, usage }
        });
        others.collect()
    }

    /// Returns what the callers in each datacenter use in others.
    pub(super) async fn remote_usage_by_datacenter(
        &self,
        request: &RpcRequest,
    ) -> UsageByDatacenter {
        let federation = self.context.federation.iter();
        let others: Vec<_> = federation.flat_map(|it| self.remote_datacenters(it)).collect();
        let request_to = |dc: Option<&Datacenter>| RpcRequest {
            dc: dc.cloned(),
            blocking: None,
            deadline: request.deadline.min(Instant::now() + GATHER_TIMEOUT),
            operation: Operation::RemoteUsage { scope: FederationScope::Datacenter },
            ..request.clone()
        };
        let local = request_to(None);
        let (local, others) = tokio::join!(
            self.remote_usage(&local, FederationScope::Datacenter),
            self.ask_datacenters(&others, |dc| request_to(Some(dc)))
        );
        let others = others.into_iter().map(|(dc, answer)| (dc, answer.and_then(decode)));
        let all = others.chain([(self.home().clone(), Ok(local))]);
        all.map(|(dc, report)| (dc, report.map(Arc::new).map_err(|it| it.to_string()))).collect()
    }

    /// Returns what callers of this server, or of all servers of the datacenter, use in others.
    pub(super) async fn remote_usage(
        &self,
        request: &RpcRequest,
        scope: FederationScope,
    ) -> UsageReport {
        let mut usage = self.usage.report();
        let life = self.context.link.certificate_life().as_millis();
        usage.certificate_life_ms = u64::try_from(life).ok();
        let state = self.context.raft.view().load();
        let limited = state.failovers().all().filter(|(_, failover)| failover.ignores_checks);
        usage.limited_services = limited.count();
        if self.context.raft.is_leader() {
            usage.traffic = self.traffic.totals(Instant::now());
        }
        usage.intermediate_life_ms = state.mesh_ca().get().and_then(|ca| {
            let life = ca.intermediate.validity.expires.0.saturating_sub(self.unix_time_ms());
            (Duration::from_millis(life) < ca.bundle.lifetimes.leaf).then_some(life)
        });
        if scope == FederationScope::Server {
            return usage;
        }
        let operation = Operation::RemoteUsage { scope: FederationScope::Server };
        let request = RpcRequest { dc: None, operation, ..request.clone() };
        for (_, answer) in self.ask_local_servers(&request).await {
            // A server that does not answer forgets what it knows soon anyway.
            if let Ok(other) = answer.and_then(decode) {
                usage.merge(other);
            }
        }
        usage
    }

    /// Adds the result of the last practice, and what has changed since.
    fn add_last_practice(&self, report: &mut ReadinessReport) {
        let state = self.context.raft.view().load();
        let drain = state.drains().get(&report.datacenter);
        let Some(practised) = drain.and_then(|drain| drain.practised.clone()) else { return };
        report.changed_policies = changed_policies(state.config_entries(), &practised);
        report.new_services = match report.datacenter == *self.home() {
            true => new_services(&state, practised.index),
            false => self
                .context
                .mirrors
                .get(&report.datacenter)
                .map_or(0, |mirror| new_services(&mirror.view().load(), practised.index)),
        };
        report.practised = Some(practised);
    }
}

/// Returns the traffic to the services of a datacenter that the proxies of all datacenters report.
pub(super) fn traffic_to(dc: &Datacenter, usage: &UsageByDatacenter) -> ServiceTraffic {
    let known = usage.iter().filter_map(|(of, report)| Some((of, &report.as_ref().ok()?.traffic)));
    traffic::arriving_in(dc, known)
}

/// Counts the services whose first instance was registered after an index.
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

/// Adds the use that health checks report: the percentages of all instances, by service.
fn add_measured_use(state: &CurrentState, uses: &mut BTreeMap<Text, Vec<u8>>) {
    for host in state.catalog().hosts() {
        for check in host.checks().filter(|check| check.value.name.eq_ignore_ascii_case(USE_CHECK))
        {
            let Some(instance) = host.instance(&check.value.service_id) else { continue };
            let output = check.value.output.trim_start();
            let digits = output.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
            if let Ok(percent) = digits.parse() {
                uses.entry(instance.service().value.name.clone()).or_default().push(percent);
            }
        }
    }
}

/// Removes names that the token may not read.
pub(super) fn hide_names(dc: &Datacenter, findings: &mut [Finding], access: &RequestAccess) {
    for finding in findings {
        let is_about_service =
            matches!(finding.rule, ReadinessRule::Nowhere | ReadinessRule::Capacity);
        if is_about_service && !access.may_read_service(dc, &finding.subject) {
            finding.subject = "(hidden)".into();
        }
        if !access.here().is_unrestricted() {
            finding.examples.clear();
        }
    }
}

/// Returns an index that only changes with the content, not with ages and other measurements.
fn content_index(reports: &[ReadinessReport]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for report in reports {
        (&report.datacenter, report.new_services, report.changed_policies).hash(&mut hasher);
        for Finding { answer, rule, subject, use_max, .. } in &report.findings {
            (*answer as u8, *rule as u8, subject, use_max).hash(&mut hasher);
        }
    }
    hasher.finish().max(1)
}

fn decode(answer: Answer) -> Result<UsageReport, RpcError> {
    let failed = |error| RpcError::Failed(format!("invalid response: {error}"));
    serde_json::from_slice(&answer.body).map_err(failed)
}
