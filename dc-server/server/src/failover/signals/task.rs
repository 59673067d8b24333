//! The leader stores the limits that follow from failed paths and from errors, and tells operators about them.
//!
//! A *limit* restricts the lookups of a *target*, the instances of a service in one datacenter. It
//! records a failed *path* (local agents cannot connect to the target), a *move* of lookups away
//! from the target because of errors, or both. *Observers* report the errors: the target's own
//! instances, and the services that call them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    acl::DefaultPolicy,
    catalog::{Text, fold},
    config_entry::SERVICE_RESOLVER,
    failover_policy::ErrorResponse,
    rpc::{
        Operation, RpcError, RpcRequest,
        path_check::{PROBES_MAX, PortProtocol, ServicePath},
        signals::SignalRequest,
    },
};
use parking_lot::Mutex;
use state::caller_limits::{CallerLimit, ErrorMove, LimitChange, LimitKey, PathFailure};
use tokio::{task::yield_now, time::Instant};
use topology::Datacenter;
use tracing::warn;

use super::{
    announcements::Announcements,
    error_moves::{self, MoveFacts, MoveNote},
    error_table::TARGETS_MAX,
    evidence::{Evidence, Outlook, TargetObservers},
    observer_series::SILENCE_MAX,
    requests::{SignalRequests, is_registered},
    route_results::PathVerdict,
    routes::{MeshCallers, paths_of},
};
use crate::{
    context::decode,
    failover::{
        decision::{
            candidate::{Candidate, Targets},
            plan::plan_subject,
        },
        facts::{subject::FailoverSubject, view::FederationView},
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How often the paths are planned, old observers are forgotten, and the metrics are updated.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// How often the other datacenters are asked for the errors of their instances.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the answer of another datacenter about its errors counts.
const EXCHANGE_LIFE: Duration = Duration::from_secs(30);

/// How long a new leader keeps all stored moves, and the stored failures of paths that no agent
/// checks yet. It begins without reports, and spare agents only ask for probes every 30 s.
const LEADER_GRACE: Duration = Duration::from_secs(45);

/// The lowest error rate that is stored. It is well above the rate at which errors end, so that a service near that
/// rate causes no stream of writes.
const STORED_RATE_MIN: f64 = 0.1;

/// How long a stored error rate outlasts the last report that has confirmed it.
const STORED_RATE_LIFE: Duration = Duration::from_secs(15 * 60);

/// Maximum number of targets whose lookups move because of errors at the same time. Errors of more targets
/// probably have a common cause, which an operator should look at.
const MOVES_MAX: usize = 10;

/// Number of services to process before yielding to other tasks.
const BATCH_LEN: usize = 256;

pub struct SignalRecorder {
    requests: Arc<SignalRequests>,
    /// Decides which of the declared callers of a service may really call it.
    default_intention: DefaultPolicy,
    /// The observers that remote datacenters have for their own instances, each with the time at which they
    /// arrived here.
    remote: Mutex<BTreeMap<LimitKey, (Instant, TargetObservers)>>,
    /// The services whose observers are requested from remote datacenters even without errors, because a move
    /// depends on them.
    wanted: Mutex<BTreeSet<Text>>,
}

/// What a leader remembers between two checks.
struct LeaderMemory {
    /// When this server began to act as the leader. [`LEADER_GRACE`] counts from here.
    since: Instant,
    /// When the paths and metrics were last refreshed; `None` before the first check.
    refreshed: Option<Instant>,
    /// Each stored move as it was last seen, and since when it has been unchanged.
    moves: BTreeMap<LimitKey, (ErrorMove, Instant)>,
    /// When reports have last confirmed each stored error rate.
    confirmed: BTreeMap<LimitKey, Instant>,
}

/// The new limit of each target whose limit differs from the stored one.
type NewLimits = BTreeMap<LimitKey, CallerLimit>;

impl SignalRecorder {
    pub fn new(requests: Arc<SignalRequests>, default_intention: DefaultPolicy) -> Self {
        Self { requests, default_intention, remote: Mutex::default(), wanted: Mutex::default() }
    }

    /// Runs until the future is dropped. Every server runs it, but only the leader stores limits. A server
    /// that loses the leadership forgets what agents and proxies have reported.
    pub async fn run(self) {
        tokio::join!(self.record(), self.exchange(), self.find_protocols());
    }

    async fn record(&self) {
        let raft = &self.requests.context.raft;
        let signals = &self.requests.failover.signals;
        let mut memory = None;
        let mut announcements = Announcements::new();
        let mut tick = api::poll::interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            if !raft.is_leader() {
                if memory.take().is_some() {
                    signals.clear();
                    announcements.clear();
                }
                continue;
            }

            let new = || LeaderMemory {
                since: Instant::now(),
                refreshed: None,
                moves: BTreeMap::new(),
                confirmed: BTreeMap::new(),
            };
            if let Err(error) = self.check(memory.get_or_insert_with(new), &mut announcements).await
            {
                warn!(%error, "could not store the limits for failed paths and errors, retrying");
            }
        }
    }

    async fn check(
        &self,
        memory: &mut LeaderMemory,
        announcements: &mut Announcements,
    ) -> Result<(), RpcError> {
        let failover = &self.requests.failover;
        let view = failover.view();
        let has_new_scope = failover.signals.paths.lock().has_new_scope();
        if has_new_scope || memory.refreshed.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL) {
            memory.refreshed = Some(Instant::now());
            self.plan_paths(&view).await;
            failover
                .signals
                .errors
                .lock()
                .expire(|key| is_registered(&view, key), failover.start.elapsed());
            announcements.update_metrics(failover, &view);
        }

        let mut limits = self.path_limits(&view, memory);
        let notes = self.add_error_limits(&view, memory, &mut limits)?;
        self.add_error_rates(&view, memory, &mut limits);

        let change = |(key, after)| LimitChange { before: stored(&view, &key), key, after };
        let changes = Vec::from_iter(limits.into_iter().map(change));
        if self.requests.store_limits(&changes).await? {
            announcements.announce(failover, &changes, notes).await;
        }
        Ok(())
    }

    async fn plan_paths(&self, view: &FederationView) {
        let table = &self.requests.failover.signals.paths;
        let mut paths = BTreeMap::<_, BTreeMap<_, _>>::new();
        let wanted = table.lock().wanted_services(self.requests.failover.start.elapsed());
        let services = wanted.map_or_else(|| Vec::from_iter(view.service_names()), Vec::from_iter);
        if !services.is_empty() {
            let callers = MeshCallers::of(view, self.default_intention);
            for (position, service) in services.iter().enumerate() {
                if position % BATCH_LEN == BATCH_LEN - 1 {
                    yield_now().await;
                }
                // Several services may lead to the same path.
                for (path, routes) in paths_of(view, &callers, service) {
                    let all = paths.entry(path).or_default();
                    for (route, caller) in routes {
                        let known: &mut Option<Text> = all.entry(route).or_default();
                        *known = known.take().or(caller);
                    }
                }
            }
        }
        table.lock().set_paths(paths);
    }

    /// Asks the datacenters to which probes fail what their instances listen for. Never returns.
    async fn find_protocols(&self) {
        let SignalRequests { context, failover, .. } = &*self.requests;
        let mut tick = api::poll::interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            let mut asked = BTreeMap::<_, Vec<_>>::new();
            for path in failover.signals.paths.lock().needing_protocol(failover.start.elapsed()) {
                let services = asked.entry(path.dc.clone()).or_default();
                services.extend((services.len() < PROBES_MAX).then(|| path.service.clone()));
            }

            let request_to = |dc: &Datacenter| {
                let find = SignalRequest::FindProtocols { services: asked[dc].clone() };
                RpcRequest {
                    dc: Some(dc.clone()),
                    ..context.internal_request(Operation::Signals(find))
                }
            };
            let datacenters = Vec::from_iter(asked.keys().cloned());
            for (dc, answer) in context.ask_datacenters(&datacenters, request_to).await {
                let found: Vec<PortProtocol> =
                    answer.and_then(|answer| decode(&answer)).unwrap_or_default();
                let mut table = failover.signals.paths.lock();
                for (at, service) in asked[&dc].iter().enumerate() {
                    let path = ServicePath { service: service.clone(), dc: dc.clone() };
                    table.record_protocol(&path, found.get(at).copied(), failover.start.elapsed());
                }
            }
        }
    }

    /// Returns the limits whose path has newly failed, been confirmed as failed, or recovered.
    /// After `LEADER_GRACE`, a path that no agent checks counts as recovered.
    fn path_limits(&self, view: &FederationView, memory: &LeaderMemory) -> NewLimits {
        let table = self.requests.failover.signals.paths.lock();
        let known = view.rules().caller_limits().all().filter(|(_, limit)| limit.path.is_some());
        let known = known
            .map(|((service, dc), _)| ServicePath { service: service.clone(), dc: dc.clone() });

        let mut limits = NewLimits::new();
        for path in known.chain(table.failed().cloned()) {
            let verdict = table.verdict(&path);
            let key = (path.service, path.dc);
            let before = stored(view, &key);
            let path = match verdict {
                PathVerdict::Failed(failure) if is_news(&failure, before.path.as_ref()) => {
                    Some(failure)
                }
                PathVerdict::Failed(_) | PathVerdict::Pending => continue,
                PathVerdict::Unchecked if memory.since.elapsed() < LEADER_GRACE => continue,
                PathVerdict::Unchecked | PathVerdict::Open => None,
            };
            if path != before.path {
                limits.insert(key, CallerLimit { path, ..before });
            }
        }
        limits
    }

    /// Adds the moves that begin, change or end to `limits`, but removes no stored move during
    /// `LEADER_GRACE`. Replaces `self.wanted`. Returns what is done about each target with errors.
    fn add_error_limits(
        &self,
        view: &FederationView,
        memory: &mut LeaderMemory,
        limits: &mut NewLimits,
    ) -> Result<BTreeMap<LimitKey, MoveNote>, RpcError> {
        let stored_moves = view
            .rules()
            .caller_limits()
            .all()
            .filter_map(|(key, limit)| Some((key.clone(), limit.errors?)));
        let mut moves: BTreeMap<_, _> = stored_moves.into_iter().collect();
        memory.moves.retain(|key, (seen, _)| moves.get(key) == Some(seen));

        let mut keys = self.requests.failing_targets();
        keys.extend(
            self.remote
                .lock()
                .values()
                .filter(|(_, target)| target.has_errors())
                .map(|(_, target)| target.key.clone()),
        );
        keys.extend(moves.keys().cloned());

        let mut notes = BTreeMap::new();
        let mut wanted = BTreeSet::new();
        let mut service_counts = BTreeMap::new();
        for key in keys {
            let known = moves.get(&key).copied();
            let unchanged_for = known.map_or(Duration::ZERO, |known| {
                memory.moves.entry(key.clone()).or_insert((known, Instant::now())).1.elapsed()
            });
            let has_room = has_room(&moves, &key.1, || {
                *service_counts.entry(key.1.clone()).or_insert_with(|| view.service_count(&key.1))
            });
            let (next, note) =
                self.next_move(view, &key, known, unchanged_for, has_room, &mut wanted)?;

            // A new leader cannot know yet that reports have stopped.
            let grace = if note == Some(MoveNote::Unreported) { SILENCE_MAX } else { LEADER_GRACE };
            if next.is_none() && known.is_some() && memory.since.elapsed() < grace {
                continue;
            }
            notes.extend(note.map(|note| (key.clone(), note)));
            if next != known {
                limits.entry(key.clone()).or_insert_with(|| stored(view, &key)).errors = next;
                moves.extend(next.map(|next| (key, next)));
            }
        }

        *self.wanted.lock() = wanted;
        Ok(notes)
    }

    /// Returns the move away from the target `key` that should replace the stored move `known`, and the note
    /// for operators. `None` means no move, not an unchanged one. Adds the services of all targets in the
    /// plan to `wanted`, because their errors affect the decision.
    fn next_move(
        &self,
        view: &FederationView,
        key: &LimitKey,
        known: Option<ErrorMove>,
        unchanged_for: Duration,
        has_room: bool,
        wanted: &mut BTreeSet<Text>,
    ) -> Result<(Option<ErrorMove>, Option<MoveNote>), RpcError> {
        if !is_registered(view, key) {
            return Ok((None, None));
        }

        let subject = FailoverSubject::service(&key.0);
        let plan = plan_subject(view, &subject)?;
        let Some((plan, _)) = plan.filter(|(plan, _)| plan.policy.on_errors != ErrorResponse::Off)
        else {
            return Ok((None, None));
        };

        let candidates = Targets::new(view, &plan, &subject).all()?;
        let key_of = |Candidate { target, .. }: &Candidate| {
            (fold(&target.service), target.datacenter(view).clone())
        };
        let keys = Vec::from_iter(candidates.iter().map(key_of));
        let Some(source) = keys.iter().position(|other| other == key) else {
            return Ok((None, None));
        };
        wanted.extend(keys.iter().map(|(service, _)| service.clone()));

        let evidence = Vec::from_iter(keys.iter().map(|key| self.evidence(key)));
        let statuses = Vec::from_iter(candidates.iter().map(|candidate| candidate.status));
        let is_reported = {
            let table = self.requests.failover.signals.errors.lock();
            keys.iter().any(|key| table.is_reported(key, self.requests.failover.start.elapsed()))
        };

        let facts = MoveFacts {
            policy: &plan.policy,
            statuses: &statuses,
            evidence: &evidence,
            source,
            has_room,
            is_unreported: !is_reported && !evidence[source].is_current(),
            unchanged_for,
        };
        Ok(error_moves::next(known, &facts))
    }

    /// Adds to `limits` the confirmed error rates of the local reports, and removes a rate when a recovery is confirmed.
    fn add_error_rates(
        &self,
        view: &FederationView,
        memory: &mut LeaderMemory,
        limits: &mut NewLimits,
    ) {
        let failover = &self.requests.failover;
        let with_rate =
            view.rules().caller_limits().all().filter(|(_, limit)| limit.failed_percent.is_some());
        let mut keys = BTreeSet::from_iter(with_rate.map(|(key, _)| key.clone()));
        memory.confirmed.retain(|key, _| keys.contains(key));
        keys.extend(self.requests.failing_targets());

        for key in keys {
            let local = failover.signals.errors.lock().observers(&key, failover.start.elapsed());
            let evidence = Evidence::new(&local.observers, &[]);
            let known = stored(view, &key).failed_percent;
            let next = if let Some(rate) = evidence.confirmed_errors() {
                memory.confirmed.insert(key.clone(), Instant::now());
                next_percent(known, rate)
            } else {
                let has_recovered = evidence.outlook(|observer| !observer.has_errors())
                    == Outlook::Recovered { is_confirmed: true };
                let is_old = memory.confirmed.get(&key).unwrap_or(&memory.since).elapsed()
                    >= STORED_RATE_LIFE;
                let is_gone = memory.since.elapsed() >= LEADER_GRACE && !is_registered(view, &key);
                known.filter(|_| !(has_recovered || is_old || is_gone))
            };
            if next != known {
                limits.entry(key.clone()).or_insert_with(|| stored(view, &key)).failed_percent =
                    next;
            }
        }
    }

    fn evidence(&self, key: &LimitKey) -> Evidence {
        let failover = &self.requests.failover;
        let local = failover.signals.errors.lock().observers(key, failover.start.elapsed());
        let remote = self.remote.lock().get(key).map(|(at, target)| target.aged(at.elapsed()));
        Evidence::new(&local.observers, &remote.unwrap_or_default())
    }

    /// Asks the other datacenters for the errors of their instances every `EXCHANGE_INTERVAL`, and
    /// caches the answers in `self.remote`. Only asks while this server is the leader and a policy
    /// reports errors or moves lookups because of them. Never returns.
    async fn exchange(&self) {
        let context = &self.requests.context;
        let mut tick = api::poll::interval(EXCHANGE_INTERVAL);
        loop {
            tick.tick().await;
            self.remote.lock().retain(|_, (at, _)| at.elapsed() < EXCHANGE_LIFE);
            if !context.raft.is_leader() || !follows_errors(&self.requests.failover.view()) {
                continue;
            }

            let services = Vec::from_iter(self.wanted.lock().iter().take(TARGETS_MAX).cloned());
            let request_to = |dc: &Datacenter| RpcRequest {
                dc: Some(dc.clone()),
                ..context.internal_request(Operation::Signals(SignalRequest::ErrorObservers {
                    services: services.clone(),
                }))
            };

            for (dc, answer) in
                context.ask_datacenters(&context.remote_datacenters(), request_to).await
            {
                let Ok(targets) = answer.and_then(|answer| decode::<Vec<TargetObservers>>(&answer))
                else {
                    continue;
                };

                let mut remote = self.remote.lock();
                // Keep the samples that the answer lacks until they expire: a new leader in that datacenter has
                // none yet.
                for target in targets.into_iter().filter(|target| target.key.1 == dc) {
                    let had_samples =
                        remote.get(&target.key).is_some_and(|(_, known)| known.has_samples());
                    if target.has_samples() || !had_samples {
                        remote.insert(target.key.clone(), (Instant::now(), target));
                    }
                }
            }
        }
    }
}

fn stored(view: &FederationView, key: &LimitKey) -> CallerLimit {
    view.rules().caller_limits().get(key).cloned().unwrap_or_default()
}

/// Returns whether a path failure is worth a Raft write: it is new, it has become confirmed, `is_doubtful` has changed,
/// or it has changed between all callers and only some. The text is ignored, because it may differ with each probe.
fn is_news(failure: &PathFailure, stored: Option<&PathFailure>) -> bool {
    stored.is_none_or(|stored| {
        (failure.is_confirmed() && !stored.is_confirmed())
            || failure.is_doubtful != stored.is_doubtful
            || failure.agents.is_empty() != stored.agents.is_empty()
    })
}

/// Returns the percentage to store for a confirmed error rate. The `known` percentage stays unless it is off by a factor of 1.5.
fn next_percent(known: Option<u8>, rate: f64) -> Option<u8> {
    let percent = 100.0 * rate;
    let is_near = |known: &u8| (1.0 / 1.5..1.5).contains(&(percent / f64::from(*known)));
    let is_wanted = known.is_some() || rate >= STORED_RATE_MIN;
    known.filter(is_near).or(is_wanted.then_some(percent.round() as u8))
}

/// Returns whether another service may begin to move away from `dc`. At most [`MOVES_MAX`] targets move in all, and at most half
/// of a datacenter's services, but always at least one. `service_count` is a closure because counting the services is slow.
fn has_room(
    moves: &BTreeMap<LimitKey, ErrorMove>,
    dc: &Datacenter,
    service_count: impl FnOnce() -> usize,
) -> bool {
    let moved = || moves.iter().filter(|(_, error_move)| error_move.percent < 100);
    let from_there = moved().filter(|((_, source), _)| source == dc).count();
    moved().count() < MOVES_MAX && (from_there == 0 || from_there < service_count() / 2)
}

/// Returns whether any policy reports errors or moves lookups because of them.
fn follows_errors(view: &FederationView) -> bool {
    let resolvers = view.rules().config_entries().of_kind(SERVICE_RESOLVER);
    let failovers = resolvers
        .filter_map(|entry| entry.definition.resolver())
        .flat_map(|resolver| resolver.failovers());
    let mut policies =
        view.default_policy().into_iter().chain(failovers.map(|(_, failover)| &failover.policy));
    policies.any(|policy| policy.on_errors != ErrorResponse::Off)
}
