//! Requests about what callers experience: the reports of agents and proxies, and the error rates for operators.
//!
//! A *target* is the instances of a service in one datacenter. Its *observers* report its requests
//! and errors: the instances themselves, and each service that calls them. The leader stores a
//! *limit* for a target that agents cannot connect to, or whose lookups move away because of
//! errors.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use answers::{
    error_rates::{ErrorRate, ErrorRates},
    forecast::UnreachableDatacenter,
};
use api::{
    acl::{Access, Authorizer, Resource},
    catalog::{CONSUL_SERVICE, Text, fold},
    rpc::{
        Answer, Consistency, Operation, RpcError, RpcRequest,
        mesh::{RequestCounts, TrafficReport},
        operation::FederationScope,
        path_check::{
            MOVED_SERVICES_MAX, PROBES_MAX, PathAssignment, PathCheckMode, PathCheckRequest,
            PortProtocol, SCOPE_NAMES_MAX, ServicePath, ServiceScope,
        },
        signals::SignalRequest,
    },
};
use futures::future::join_all;
use lan_agent::path_checks::prober::PathProber;
use primitives::hash::{hash, short_hash};
use state::{
    ApplyResult, LogCommand, WriteOp,
    caller_limits::{CallerLimit, ErrorMove, LimitChange, LimitKey, MoveStage},
    catalog::FoldedKey,
};
use tokio::time::Instant;
use topology::Datacenter;

use super::{
    error_moves::MoveNote,
    error_table::TARGETS_MAX,
    evidence::{Reporter, TargetObservers},
    observer_series::STATUS_WINDOW,
    paths::PathCoverage,
    probes,
    route_results::Checker,
    routes::{self, PathRoute},
};
use crate::{
    context::{Context, access::engine::RequestAccess, decode, forward::GATHER_TIMEOUT},
    failover::{
        Failover,
        facts::{target::FailoverTarget, view::FederationView},
    },
};

/// Maximum number of changed limits in one Raft command.
const CHANGES_BATCH_LEN: usize = 256;

/// Maximum number of attempts of `end_error_moves` to store its changes. An attempt fails if the
/// leader changes one of the same limits at the same time.
const END_ATTEMPTS: usize = 3;

/// Takes the reports about paths and errors, and answers questions about them.
pub struct SignalRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) prober: Option<PathProber>,
}

impl SignalRequests {
    pub(crate) async fn answer_signals(
        &self,
        request: &RpcRequest,
        signal: &SignalRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        match signal {
            SignalRequest::CheckPaths(check) => {
                let access = self.context.request_access(request, authorizer);
                self.check_paths(PathCheckMode::Always, check, &[access])
            }
            SignalRequest::CheckMovedPaths(check, tokens) => {
                let own = self.context.request_access(request, authorizer);
                let tokens = BTreeSet::from_iter(tokens.iter().take(MOVED_SERVICES_MAX));
                let callers = tokens.into_iter().filter_map(|token| own.with_token(token).ok());
                let access = Vec::from_iter(callers.chain([own.clone()]));
                self.check_paths(PathCheckMode::WhileMoved, check, &access)
            }
            SignalRequest::FindProtocols { services } => self.find_protocols(services).await,
            SignalRequest::ErrorRates { service, scope } => {
                self.error_rates(request, service.as_ref(), *scope, authorizer).await
            }
            SignalRequest::ErrorObservers { services } => self.local_observers(services),
        }
    }

    /// Records the results of an agent's path checks, and answers with its next probes, as far as one of the tokens in `access`
    /// may read their services.
    fn check_paths(
        &self,
        mode: PathCheckMode,
        PathCheckRequest { node, scope, translates_wan, results, .. }: &PathCheckRequest,
        access: &[RequestAccess],
    ) -> Result<Answer, RpcError> {
        if scope.services.len().max(scope.exclude.len()) > SCOPE_NAMES_MAX {
            return Err(RpcError::Bad(format!(
                "path checks name more than {SCOPE_NAMES_MAX} services"
            )));
        }

        let view = self.failover.view();
        let node = fold(node);
        let now = self.failover.start.elapsed();
        let scope = match mode {
            PathCheckMode::Always => scope.clone(),
            PathCheckMode::WhileMoved => {
                let named = scope.services.iter().take(MOVED_SERVICES_MAX);
                let services = named.flat_map(|name| routes::moved_targets(&view, name));
                let services = Vec::from_iter(BTreeSet::from_iter(services));
                ServiceScope { services, exclude: scope.exclude.clone() }
            }
        };
        let mut table = self.failover.signals.paths.lock();
        if mode == PathCheckMode::WhileMoved && scope.services.is_empty() {
            table.dismiss(&node);
            let idle = PathAssignment { is_idle: true, ..PathAssignment::default() };
            return self.context.federation_answer(1, &idle);
        }

        let host = view.rules().catalog().host(&node);
        let is_server = host.is_some_and(|host| host.instance(&CONSUL_SERVICE.into()).is_some());
        let is_permitted = |path: &ServicePath| {
            access.iter().any(|token| token.may_read_service(&path.dc, &path.service))
        };
        let checker = Checker { node: &node, is_server, mode };
        let is_spare = !table.admit(checker, &scope, is_permitted, now);
        let denied_in = table.authorize(&node, is_permitted).map(|path| path.dc);
        let mut assignment = PathAssignment { is_spare, denied_in, ..PathAssignment::default() };

        for (path, outcome) in results.iter().take(PROBES_MAX) {
            table.record(&node, path, outcome, now);
        }

        // Hash the untranslated addresses instead of those in the probe: agents may differ in
        // `translates_wan`, and each different hash would reset the results.
        let wan = *translates_wan || self.failover.translate_wan;
        let addresses = |path: &ServicePath, route| {
            let sample = |wan| probes::probe(&view, path.clone(), route, wan).addresses;
            let untranslated = sample(false);
            let bytes =
                untranslated.iter().flat_map(|(host, port)| host.bytes().chain(port.to_be_bytes()));
            (!sample(wan).is_empty()).then(|| hash(bytes))
        };

        for (path, route) in table.assign(&node, addresses, now) {
            assignment.probes.push(probes::probe(&view, path, route, wan));
        }
        self.context.federation_answer(1, &assignment)
    }

    /// Tells a remote leader whose probes fail what the local instances of these services listen for.
    async fn find_protocols(&self, services: &[Text]) -> Result<Answer, RpcError> {
        let view = self.failover.view();
        let find = async |service: &Text| {
            let path = ServicePath { service: service.clone(), dc: view.home().clone() };
            let addresses = probes::probe(&view, path, PathRoute::Instances, false).addresses;
            let found = match &self.prober {
                Some(prober) => prober.find_protocol(&addresses).await,
                None => PortProtocol::Unknown,
            };
            found.max(probes::checked_protocol(&view, service))
        };
        let protocols = join_all(services.iter().take(PROBES_MAX).map(find)).await;
        self.context.federation_answer(1, &protocols)
    }

    pub(crate) fn path_coverage(&self) -> PathCoverage {
        self.failover.signals.paths.lock().coverage()
    }

    pub(crate) fn record_errors(&self, report: &TrafficReport, authorizer: &Authorizer) {
        let reporter = if authorizer.allows_all(Resource::Service, Access::Write) {
            Reporter::Trusted
        } else {
            Reporter::Token(short_hash(authorizer.token().accessor.as_bytes()))
        };
        let now = self.failover.start.elapsed();
        // Most reports are about known targets, and need no view.
        let view = LazyCell::new(|| self.failover.view());
        let has_instances = |key: &LimitKey| is_registered(&view, key);
        let mut table = self.failover.signals.errors.lock();
        table.record(&self.context.home, report, reporter, has_instances, now);
    }

    /// Returns what this server knows about the targets that have or had errors. Only the leader gets reports.
    pub(crate) fn suspect_observers(&self) -> Vec<TargetObservers> {
        let state = self.context.raft.view().load();
        let stored =
            state.caller_limits().all().filter(|(_, limit)| limit.failed_percent.is_some());
        let mut keys = BTreeSet::from_iter(stored.map(|(key, _)| key.clone()));
        keys.extend(self.failover.signals.errors.lock().suspects().cloned());
        self.observers(keys)
    }

    /// Returns the services whose errors may be unknown, because the leader has no room for them.
    pub(crate) fn dropped_errors(&self) -> BTreeSet<FoldedKey> {
        self.failover.signals.errors.lock().overflows()
    }

    /// Answers a remote leader with the observers of local targets: those with errors, and the requested `services`.
    fn local_observers(&self, services: &[Text]) -> Result<Answer, RpcError> {
        let home = &self.context.home;
        let mut keys = self.failing_targets();
        keys.retain(|(_, dc)| dc == home);
        keys.extend(
            services.iter().take(TARGETS_MAX).map(|service| (service.clone(), home.clone())),
        );
        let mut targets = self.observers(keys);
        targets.retain(|target| !target.observers.is_empty());
        self.context.federation_answer(1, &targets)
    }

    /// Returns at most `TARGETS_MAX` targets with current errors in the local reports.
    pub(super) fn failing_targets(&self) -> BTreeSet<LimitKey> {
        self.failover.signals.errors.lock().failing().cloned().collect()
    }

    fn observers(&self, keys: BTreeSet<LimitKey>) -> Vec<TargetObservers> {
        let state = self.context.raft.view().load();
        let table = self.failover.signals.errors.lock();
        let now = self.failover.start.elapsed();
        let all = keys.iter().map(|key| TargetObservers {
            failed_percent: state.caller_limits().get(key).and_then(|limit| limit.failed_percent),
            ..table.observers(key, now)
        });
        all.filter(|target| !target.observers.is_empty() || target.failed_percent.is_some())
            .collect()
    }

    /// Returns the rates of this server that are high, or that move lookups. Only the leader has any.
    pub(crate) fn notable_rates(&self, access: &RequestAccess) -> ErrorRates {
        let mut rates =
            if self.context.raft.is_leader() { self.local_rates(None) } else { Vec::new() };
        rates.retain(|rate| rate.is_high() || rate.action.is_some());
        rates.retain(|rate| access.may_read_service(&rate.datacenter, &rate.service));
        ErrorRates { window_seconds: STATUS_WINDOW.as_secs(), rates, unknown: Vec::new() }
    }

    async fn error_rates(
        &self,
        request: &RpcRequest,
        service: Option<&Text>,
        scope: FederationScope,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let access = self.context.request_access(request, authorizer);
        let mut rates = self.local_rates(service);
        let mut unknown = Vec::new();
        let all = rates.len();
        rates.retain(|rate| access.may_read_service(&rate.datacenter, &rate.service));
        let mut filtered = rates.len() < all;

        if !self.context.raft.is_leader() {
            let reason = "only its leader has the reports: ask without ?stale".to_owned();
            unknown.push(UnreachableDatacenter { datacenter: self.context.home.clone(), reason });
        }

        let mut others = self.context.remote_datacenters();
        others.retain(|dc| scope == FederationScope::Federation && !self.context.is_lost(dc));
        let request_to = |dc: &Datacenter| RpcRequest {
            dc: Some(dc.clone()),
            consistency: Consistency::Default,
            blocking: None,
            deadline: request.deadline.min(Instant::now() + GATHER_TIMEOUT),
            operation: Operation::Signals(SignalRequest::ErrorRates {
                service: service.cloned(),
                scope: FederationScope::Datacenter,
            }),
            ..request.clone()
        };

        for (datacenter, answer) in self.context.ask_datacenters(&others, request_to).await {
            match answer
                .and_then(|answer| Ok((decode::<ErrorRates>(&answer)?, answer.meta.filtered)))
            {
                Ok((remote, is_filtered)) => {
                    rates.extend(remote.rates);
                    filtered |= is_filtered;
                }
                Err(error) => {
                    unknown.push(UnreachableDatacenter { datacenter, reason: error.to_string() })
                }
            }
        }

        rates.sort_by_cached_key(|rate| {
            let percent = u128::from(rate.errors) * 100 / u128::from(rate.requests.max(1));
            (
                std::cmp::Reverse(percent),
                rate.service.clone(),
                rate.datacenter.clone(),
                rate.callers.clone(),
            )
        });

        let window_seconds = STATUS_WINDOW.as_secs();
        let mut answer =
            self.context.federation_answer(1, &ErrorRates { window_seconds, rates, unknown })?;
        answer.meta.filtered = filtered && !authorizer.token().is_anonymous();
        Ok(answer)
    }

    fn local_rates(&self, wanted: Option<&Text>) -> Vec<ErrorRate> {
        let view = self.failover.view();
        let signals = &self.failover.signals;
        let wanted = wanted.map(fold);
        let is_wanted = |key: &LimitKey| {
            wanted.as_ref().is_none_or(|service| *service == key.0) && is_registered(&view, key)
        };

        let mut notes = signals.notes.lock().clone();
        let row = |key: &LimitKey,
                   callers: Option<&Datacenter>,
                   counts: RequestCounts,
                   note: Option<MoveNote>| ErrorRate {
            service: key.0.clone(),
            datacenter: key.1.clone(),
            callers: callers.cloned(),
            requests: counts.requests,
            errors: counts.errors,
            latency_ms: counts.latency_ms(),
            action: note.map(|note| note.to_string()),
            not_checked: counts.coverage.not_checked().map(str::to_owned),
        };

        let mut rates = Vec::new();
        let table = signals.errors.lock();
        for (key, recent) in
            table.recent(self.failover.start.elapsed()).filter(|entry| is_wanted(entry.0))
        {
            for (callers, counts) in [(Some(view.home()), recent.callers), (None, recent.instances)]
            {
                rates.extend(
                    (!counts.is_empty()).then(|| row(key, callers, counts, notes.remove(key))),
                );
            }
        }

        // The remaining notes are about targets without local reports, whose errors were reported in their
        // own datacenters. Add rows without numbers, so that the action is shown.
        let unreported = notes.into_iter().filter(|(key, _)| is_wanted(key));
        rates.extend(
            unreported.map(|(key, note)| {
                row(&key, Some(view.home()), RequestCounts::default(), Some(note))
            }),
        );
        rates
    }

    /// Takes back the moves that errors have caused, of one service or of all if the name is empty.
    /// Also ends the moves that have not begun because too many others run. While their errors
    /// last, these targets begin no new move for `RETRY_AFTER`. Returns whether any lookups had
    /// moved, or `Busy` after `END_ATTEMPTS` conflicting writes.
    pub(crate) async fn end_error_moves(&self, service: &FoldedKey) -> Result<bool, RpcError> {
        let ended = ErrorMove { percent: 100, stage: MoveStage::Ended };
        let mut has_moved = false;
        for _ in 0..END_ATTEMPTS {
            let state = self.context.raft.view().load();
            let is_wanted = |key: &LimitKey| service.is_empty() || key.0 == *service;
            let moves = state.caller_limits().all().filter(|(key, limit)| {
                is_wanted(key) && limit.errors.is_some_and(|errors| errors.percent < 100)
            });
            let mut keys = BTreeSet::from_iter(moves.map(|(key, _)| key.clone()));
            has_moved |= !keys.is_empty();

            // Also end the moves that wait for room. Otherwise they would begin in place of the ended ones.
            let notes = self.failover.signals.notes.lock().clone();
            let waiting = notes.into_iter().filter(|(_, note)| *note == MoveNote::TooManyMoves);
            keys.extend(waiting.map(|(key, _)| key).filter(is_wanted));

            let changes = Vec::from_iter(keys.into_iter().map(|key| {
                let before = state.caller_limits().get(&key).cloned().unwrap_or_default();
                LimitChange {
                    key,
                    after: CallerLimit { errors: Some(ended), ..before.clone() },
                    before,
                }
            }));

            if self.store_limits(&changes).await? {
                return Ok(has_moved);
            }
        }
        Err(RpcError::Busy("the lookups are moving right now: repeat the request".to_owned()))
    }

    /// Writes changed limits through Raft. Returns `false` if a stored limit no longer matched the `before`
    /// of its change. Only that change is skipped; the others are applied.
    pub(super) async fn store_limits(&self, changes: &[LimitChange]) -> Result<bool, RpcError> {
        let mut is_complete = true;
        for batch in changes.chunks(CHANGES_BATCH_LEN) {
            let command =
                LogCommand::new(None, &WriteOp::SetCallerLimits { changes: batch.to_vec() });
            let written = self.context.raft.write(command).await;
            let result = written.map_err(|error| RpcError::Failed(error.to_string()))?;
            is_complete &= matches!(result, ApplyResult::Done(true));
        }
        Ok(is_complete)
    }
}

pub(crate) fn is_registered(view: &FederationView, (service, dc): &LimitKey) -> bool {
    let count = view.count(dc, &FailoverTarget::local(service.clone()).count_lookup(None));
    count.is_ok_and(|count| count.total > 0)
}
