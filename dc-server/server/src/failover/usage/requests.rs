//! Collects what callers use ([`crate::failover::usage`]) from all servers of all datacenters.
//!
//! A usage report lists the services, queries, keys, locks and sessions that callers use in other
//! datacenters. It also has the traffic, errors and certificate lifetimes that the readiness check
//! needs. Its `lookups` are the recent lookups that need forecasts of their own, such as those with
//! tags.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::{
        Answer, Operation, RpcError, RpcRequest, callers::CallerReport, operation::FederationScope,
    },
};
use certs::expiry::ChainPosition;
use host::blocking::in_place;
use state::{catalog::connect_group, view::CurrentState};
use tokio::time::{Instant, sleep};
use topology::{Datacenter, drain::callers::CallerList};

use crate::{
    context::{
        Context, decode,
        forward::{GATHER_TIMEOUT, PEER_TIMEOUT},
        json,
    },
    failover::{
        Failover,
        callers::{CallerTable, completed_drain},
        facts::{scope::local_waits, view::FederationView},
        signals::requests::{SignalRequests, is_registered},
        usage::{RemoteUse, UsageReport, remote_uses::USES_MAX},
    },
    mesh::traffic::{self, ServiceTraffic, TrafficTable},
};

/// How often ended locks and the lookups of former services are removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(30);

/// The session of a lock or session, and the key that it must hold ([`RemoteUse::session_and_key`]).
type Claim = (Text, Text);

/// The usage report of each datacenter, or the reason why it has not answered.
pub(crate) type UsageByDatacenter = BTreeMap<Datacenter, Result<Arc<UsageReport>, String>>;

/// Reports the usage of this server, and collects the reports of other servers.
pub struct UsageRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) signals: Arc<SignalRequests>,
    pub(crate) traffic: Arc<TrafficTable>,
    pub(crate) callers: CallerTable,
}

impl UsageRequests {
    /// Returns the usage report of each datacenter, including the local one. The reports have no
    /// `lookups`.
    pub(crate) async fn remote_usage_by_datacenter(
        &self,
        request: &RpcRequest,
    ) -> UsageByDatacenter {
        let others = self.context.remote_datacenters();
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
            self.context.ask_datacenters(&others, |dc| request_to(Some(dc)))
        );

        let others =
            others.into_iter().map(|(dc, answer)| (dc, answer.and_then(|answer| decode(&answer))));
        let all = others.chain([(self.context.home.clone(), Ok(local))]);
        all.map(|(dc, report)| (dc, report.map(Arc::new).map_err(|error| error.to_string())))
            .collect()
    }

    /// Answers [`Operation::RemoteUsage`] with the usage report of this server if `scope` is
    /// `Server`, and otherwise with that of the local datacenter.
    pub(crate) async fn answer_usage(
        &self,
        request: &RpcRequest,
        scope: FederationScope,
    ) -> Result<Answer, RpcError> {
        self.context.federation_answer(1, &self.remote_usage(request, scope).await)
    }

    /// Returns the usage report of this server or of the whole datacenter. Only the report of a
    /// single server has `lookups`.
    pub(crate) async fn remote_usage(
        &self,
        request: &RpcRequest,
        scope: FederationScope,
    ) -> UsageReport {
        match scope {
            FederationScope::Server => self.server_usage(),
            _ => UsageReport { lookups: Vec::new(), ..self.datacenter_usage(request).await },
        }
    }

    /// Answers [`Operation::ReportCallers`].
    pub(crate) fn record_callers(&self, report: &CallerReport) -> Answer {
        json(&self.callers.record(&self.failover.view(), report.clone(), Instant::now()))
    }

    /// Collects the reports about callers for as long as this server leads a drained datacenter. Call it periodically.
    pub(crate) fn maintain_callers(&self) {
        let Context { raft, home, pool, .. } = &*self.context;
        if raft.is_leader() && completed_drain(&raft.view().load(), home).is_some() {
            self.callers.collect(pool.size(), Instant::now());
        } else {
            self.callers.clear();
        }
    }

    fn server_usage(&self) -> UsageReport {
        let mut usage = self.failover.usage().report();
        let life = self.context.link.certificate_life().as_millis();
        usage.certificate_life_ms = u64::try_from(life).ok();
        let earliest = self.context.link.earliest_expiry();
        usage.expiring_authority =
            (earliest.position != ChainPosition::Leaf).then(|| earliest.to_string());

        let state = self.context.raft.view().load();
        let limited =
            state.failovers().all().filter(|(_, failover)| failover.unchecked_target.is_some());
        usage.limited_services = limited.count();

        if self.context.raft.is_leader() {
            usage.traffic = self.traffic.totals(Instant::now());
            // Reports may name any service. They must not make this report too long to be sent.
            let view = self.failover.view();
            usage.traffic.retain(view.home(), |service, dc| takes_connections(&view, service, dc));
            if completed_drain(&state, view.home()).is_some() {
                usage.callers = in_place(|| self.callers.summary(&view, Instant::now()));
            }
            usage.errors = self.signals.suspect_observers();
            usage.dropped_errors = self.signals.dropped_errors();
            usage.paths = Some(self.signals.path_coverage());
            usage.waiting =
                local_waits(&state, &self.context.home).map(|(_, target)| target.clone()).collect();
            usage.earlier_failovers = self.failover.mirrors.earlier_failovers();
        }

        usage.intermediate_life_ms = state.mesh_ca().get().and_then(|ca| {
            let life =
                ca.intermediate.validity.expires.0.saturating_sub(self.context.unix_time_ms());
            (Duration::from_millis(life) < ca.bundle.lifetimes.leaf).then_some(life)
        });
        usage
    }

    /// Returns the merged usage reports of the servers of this datacenter, with their `lookups`.
    /// Servers that do not answer are left out.
    pub(crate) async fn datacenter_usage(&self, request: &RpcRequest) -> UsageReport {
        self.with_peer_usage(self.server_usage(), request).await
    }

    /// Adds the reports of the other servers of this datacenter to `usage`.
    pub(crate) async fn with_peer_usage(
        &self,
        mut usage: UsageReport,
        request: &RpcRequest,
    ) -> UsageReport {
        let deadline = request.deadline.min(Instant::now() + PEER_TIMEOUT);
        let operation = Operation::RemoteUsage { scope: FederationScope::Server };
        let request =
            RpcRequest { dc: None, blocking: None, deadline, operation, ..request.clone() };
        for (_, answer) in self.context.ask_local_servers(&request).await {
            // Skip a server that does not answer: its callers repeat their requests at other servers, which
            // record them.
            if let Ok(other) = answer.and_then(|answer| decode(&answer)) {
                usage.merge(other);
            }
        }
        usage
    }

    /// Asks the datacenters that have the locks and sessions in `usage` whether they have ended, and removes
    /// the ended locks and sessions from the reports. If a datacenter does not answer, its locks and sessions stay.
    pub(crate) async fn remove_ended_locks(
        &self,
        request: &RpcRequest,
        usage: &mut UsageByDatacenter,
    ) {
        let uses = Vec::from_iter(usage.values().flatten().flat_map(|report| &report.uses));
        let ended = self.ended_locks(request, uses).await;
        for report in usage.values_mut().flatten() {
            Arc::make_mut(report).uses.retain(|used| !has_ended(used, &ended));
        }
    }

    /// Removes the entries of this server's usage whose subjects have ended. Runs until the future is dropped.
    pub async fn prune_usage(self: Arc<Self>) {
        let usage = self.failover.usage();
        let mut checked_version = 0;
        loop {
            sleep(PRUNE_INTERVAL).await;
            usage.uses.lock().expire(Instant::now());
            let view = self.failover.view();
            usage.prune_lookups(|service| {
                view.datacenters()
                    .iter()
                    .any(|dc| is_registered(&view, &(service.clone(), dc.name.clone())))
            });
            drop(view);

            // Only the remote datacenter knows when a session has expired. Asking it is only worth
            // the cost when the table is filling up.
            let is_crowded = usage.uses.lock().dependencies().count() >= USES_MAX / 4;
            if is_crowded && usage.version() != checked_version {
                checked_version = usage.version();
                let asked_at = Instant::now();
                let request = self
                    .context
                    .internal_request(Operation::RemoteUsage { scope: FederationScope::Server });
                let uses = usage.report().uses;
                let ended = self.ended_locks(&request, uses.iter().collect()).await;
                usage.uses.lock().forget(asked_at, |used| has_ended(used, &ended));
            }
        }
    }

    /// Returns the locks and sessions among `uses` that have ended according to their datacenters.
    async fn ended_locks(&self, request: &RpcRequest, uses: Vec<&RemoteUse>) -> BTreeSet<Claim> {
        let mut claims: BTreeMap<Datacenter, Vec<Claim>> = BTreeMap::new();
        for used in uses {
            if let Some(claim) = used.session_and_key() {
                claims.entry(used.dc.clone()).or_default().push(claim);
            }
        }

        let home = &self.context.home;
        let local = claims.get(home).map(|claims| (home.clone(), self.held_locks(claims)));
        let remote: Vec<Datacenter> = claims.keys().filter(|dc| *dc != home).cloned().collect();
        let request_to = |dc: &Datacenter| RpcRequest {
            dc: Some(dc.clone()),
            blocking: None,
            deadline: request.deadline.min(Instant::now() + PEER_TIMEOUT),
            operation: Operation::HeldLocks { sessions_and_keys: claims[dc].clone() },
            ..request.clone()
        };

        let mut ended = BTreeSet::new();
        for (dc, answer) in
            self.context.ask_datacenters(&remote, request_to).await.into_iter().chain(local)
        {
            let held: Vec<bool> = answer.and_then(|answer| decode(&answer)).unwrap_or_default();
            let over = claims[&dc].iter().zip(held).filter(|(_, is_held)| !is_held);
            ended.extend(over.map(|(claim, _)| claim.clone()));
        }
        ended
    }

    /// Answers [`Operation::HeldLocks`]: for each pair, whether the session exists and holds the key. An
    /// empty key only asks for the session.
    pub(crate) fn held_locks(
        &self,
        sessions_and_keys: &[(Text, Text)],
    ) -> Result<Answer, RpcError> {
        let state = self.context.raft.view().load();
        let is_held = |(session, key): &(Text, Text)| {
            let holder = || state.kv().get(key)?.lock.as_ref()?.holder.as_ref();
            state.sessions().get(session).is_some()
                && (key.is_empty() || holder().is_some_and(|holder| holder.session == *session))
        };
        self.context.federation_answer(1, &Vec::from_iter(sessions_and_keys.iter().map(is_held)))
    }
}

/// Returns whether a service has instances or proxies in a datacenter. A proxy may be registered without its service.
fn takes_connections(view: &FederationView, service: &Text, dc: &Datacenter) -> bool {
    let has_proxy = |state: &CurrentState| {
        state.catalog().instances_in(&connect_group(service)).next().is_some()
    };
    is_registered(view, &(service.clone(), dc.clone())) || view.state(dc).is_some_and(has_proxy)
}

fn has_ended(used: &RemoteUse, ended: &BTreeSet<Claim>) -> bool {
    used.session_and_key().is_some_and(|claim| ended.contains(&claim))
}

/// Returns the traffic to the services of a datacenter that the proxies of all datacenters report.
pub(crate) fn traffic_to(dc: &Datacenter, usage: &UsageByDatacenter) -> ServiceTraffic {
    let known = usage.iter().filter_map(|(of, report)| Some((of, &report.as_ref().ok()?.traffic)));
    traffic::arriving_in(dc, known)
}

/// Returns who still connects to a drained datacenter; `None` if its leader has not reported that.
pub(crate) fn callers_of<'a>(
    dc: &Datacenter,
    usage: &'a UsageByDatacenter,
) -> Option<&'a CallerList> {
    usage.get(dc)?.as_ref().ok()?.callers.as_ref()
}
