//! Limits the rate of requests: those that a server handles (`limits.request_limits`), and those
//! that a client agent sends to servers (`limits.rpc_rate`).
//!
//! Each limit is a token bucket. An overloaded server must still know which services are healthy and
//! who holds a lock, and operators must be able to repair it. Therefore the [`Priority`] of a
//! request decides:
//!
//! | priority | takes a token | rejected if there is none |
//! | --- | --- | --- |
//! | internal | no | no |
//! | essential | yes | no |
//! | normal | yes | yes |
//!
//! Every server that a request passes counts it, so that the limit of the leader also covers what
//! others forward to it. A rejected request has no effect and is not retried by agents; the client
//! learns when to retry ([`RpcError::RateLimited`]).

use std::{future::ready, sync::Arc, time::Duration};

use api::rpc::{Answer, Consistency, RpcError, RpcRequest, SendFuture, operation::Priority};
use arc_swap::ArcSwap;
use lan_agent::servers::{
    cluster_memory::ClusterMemory,
    rpc_client::{RpcClient, ServerControl},
    server_status::ServerStatus,
};
use parking_lot::Mutex;
use primitives::{series, series::Counter, token_bucket::TokenBucket};
use serde::Serialize;
use tokio::{sync::watch, time::Instant};
use topology::NodeRole;
use tracing::warn;

series! {
    struct RateMetrics {
        /// Requests above a configured rate. Rejected if mode is enforcing.
        exceeded: Counter by limit, mode = "causeway.request_rate.exceeded",
    }
}

/// After a pause, a server accepts the requests of this many seconds at once, as in Consul.
const BURST_SECONDS: f64 = 10.0;

/// Minimum time between two log messages about the same limit.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Default of `limits.rpc_max_burst`, as in Consul.
pub const RPC_BURST: u32 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct RequestRates {
    pub mode: RateLimitMode,
    /// Reads that a server accepts per second; `None`: unlimited.
    pub read_rate: Option<f64>,
    /// Writes that a server accepts per second; `None`: unlimited.
    pub write_rate: Option<f64>,
    /// Requests that a client agent sends to servers per second; `None`: unlimited.
    pub rpc_rate: Option<f64>,
    /// Requests that a client agent may send at once after a pause.
    pub rpc_max_burst: u32,
}

primitives::named_enum! {
    /// What a server does with requests that exceed a rate.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
    #[serde(rename_all = "snake_case")]
    pub enum RateLimitMode {
        #[default]
        Disabled = "disabled",
        /// Counts and logs them.
        Permissive = "permissive",
        /// Also rejects them.
        Enforcing = "enforcing",
    }
}

impl Default for RequestRates {
    fn default() -> Self {
        Self {
            mode: RateLimitMode::Disabled,
            read_rate: None,
            write_rate: None,
            rpc_rate: None,
            rpc_max_burst: RPC_BURST,
        }
    }
}

/// The limits of an agent. Clones share them.
#[derive(Clone)]
pub struct RequestLimiter(Arc<LimiterState>);

struct LimiterState {
    role: NodeRole,
    limits: ArcSwap<RateLimits>,
}

/// `None`: unlimited.
#[derive(Default)]
struct RateLimits {
    /// On a client agent, both reads and writes count here.
    reads: Option<RateLimit>,
    writes: Option<RateLimit>,
}

struct RateLimit {
    /// The name of the setting.
    setting: &'static str,
    mode: RateLimitMode,
    exceeded: Counter,
    bucket: Mutex<TokenBucket>,
    /// The time from which the bucket counts.
    configured_at: Instant,
    report: Mutex<ExceededReport>,
}

/// The requests above a limit, for log messages.
#[derive(Default)]
struct ExceededReport {
    /// When the last message was logged.
    logged_at: Option<Instant>,
    /// How many requests have exceeded the limit since then.
    unreported: u64,
}

impl RequestLimiter {
    /// Creates a limiter without limits.
    pub fn new(role: NodeRole) -> Self {
        Self(Arc::new(LimiterState { role, limits: ArcSwap::default() }))
    }

    /// Replaces the limits. The buckets are full again.
    pub fn configure(&self, rates: &RequestRates, now: Instant) {
        let limits = match self.0.role {
            NodeRole::Client => {
                let burst = f64::from(rates.rpc_max_burst);
                let limit = |rate| {
                    let bucket = TokenBucket::new(rate, burst);
                    RateLimit::new("limits.rpc_rate", RateLimitMode::Enforcing, bucket, now)
                };
                RateLimits { reads: rates.rpc_rate.map(limit), writes: None }
            }
            NodeRole::Server => {
                let limit = |setting, rate: Option<f64>| {
                    let rate = rate.filter(|_| rates.mode != RateLimitMode::Disabled)?;
                    let bucket = TokenBucket::new(rate, rate * BURST_SECONDS);
                    Some(RateLimit::new(setting, rates.mode, bucket, now))
                };
                RateLimits {
                    reads: limit("limits.request_limits.read_rate", rates.read_rate),
                    writes: limit("limits.request_limits.write_rate", rates.write_rate),
                }
            }
        };
        self.0.limits.store(Arc::new(limits));
    }

    /// Counts a request. Fails with [`RpcError::RateLimited`] if it must not be handled.
    pub fn admit(&self, request: &RpcRequest, now: Instant) -> Result<(), RpcError> {
        let limits = self.0.limits.load();
        let is_read = self.0.role == NodeRole::Client || request.operation.is_read_only();
        let Some(limit) = (if is_read { &limits.reads } else { &limits.writes }) else {
            return Ok(());
        };
        match priority(request) {
            Priority::Internal => Ok(()),
            Priority::Essential | Priority::LockMonitor => {
                let _ = limit.take_token(now);
                Ok(())
            }
            Priority::Normal => limit.admit(now),
        }
    }
}

impl RateLimit {
    fn new(setting: &'static str, mode: RateLimitMode, bucket: TokenBucket, now: Instant) -> Self {
        let limit = setting.rsplit('.').next().unwrap_or(setting);
        let exceeded = RateMetrics::resolve().exceeded.with([limit, mode.as_str()]);
        Self {
            setting,
            mode,
            exceeded,
            bucket: Mutex::new(bucket),
            configured_at: now,
            report: Mutex::default(),
        }
    }

    fn take_token(&self, now: Instant) -> Result<(), Duration> {
        self.bucket.lock().take(now.saturating_duration_since(self.configured_at))
    }

    fn admit(&self, now: Instant) -> Result<(), RpcError> {
        let Err(retry_after) = self.take_token(now) else { return Ok(()) };
        self.exceeded.increment(1);
        let setting = self.setting;
        let unreported = self.report.lock().count(now);
        if let Some(requests) = unreported {
            let mode = self.mode.as_str();
            warn!(setting, mode, requests, "requests exceed the rate limit");
        }
        match self.mode {
            RateLimitMode::Disabled | RateLimitMode::Permissive => Ok(()),
            RateLimitMode::Enforcing => {
                let reason = format!("rate limit exceeded, try again later ({setting})");
                Err(RpcError::RateLimited { reason, retry_after })
            }
        }
    }
}

impl ExceededReport {
    /// Counts a request. Returns the number of requests to report, if it is time for a message.
    fn count(&mut self, now: Instant) -> Option<u64> {
        self.unreported += 1;
        let is_due =
            self.logged_at.is_none_or(|at| now.saturating_duration_since(at) >= REPORT_INTERVAL);
        is_due.then(|| {
            self.logged_at = Some(now);
            std::mem::take(&mut self.unreported)
        })
    }
}

fn priority(request: &RpcRequest) -> Priority {
    match request.operation.priority() {
        Priority::LockMonitor
            if request.blocking.is_none() || request.consistency != Consistency::Consistent =>
        {
            Priority::Normal
        }
        priority => priority,
    }
}

/// Limits the requests that a client agent sends to servers.
pub struct LimitedRpcClient<C> {
    pub client: C,
    pub limiter: RequestLimiter,
}

// A method that is not forwarded would silently use the default of the trait.
#[deny(clippy::missing_trait_methods)]
impl<C: RpcClient> RpcClient for LimitedRpcClient<C> {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        match self.limiter.admit(&request, Instant::now()) {
            Ok(()) => self.client.call(request),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn server_status(&self) -> watch::Receiver<ServerStatus> {
        self.client.server_status()
    }

    fn current_status(&self) -> ServerStatus {
        self.client.current_status()
    }

    fn silent_since(&self) -> Option<Instant> {
        self.client.silent_since()
    }

    fn has_rejected_certificate(&self) -> bool {
        self.client.has_rejected_certificate()
    }

    fn is_revoked(&self) -> bool {
        self.client.is_revoked()
    }

    fn is_drained(&self) -> bool {
        self.client.is_drained()
    }

    fn server(&self) -> Option<&dyn ServerControl> {
        self.client.server()
    }

    fn memory(&self) -> Option<&ClusterMemory> {
        self.client.memory()
    }
}

#[cfg(test)]
mod tests {
    use api::{
        catalog::{AnswerFormat, CatalogLookup, LookupSubject, Selection},
        rpc::{
            Blocking, Operation, RecordRead, RecordWrite,
            session::{KvLock, LockVerb},
        },
    };
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;

    fn request(operation: Operation) -> RpcRequest {
        RpcRequest::new(operation, Uuid::nil(), Instant::now())
    }

    fn read() -> RpcRequest {
        request(Operation::Read(RecordRead::KvGet { key: "k".into(), raw: false }))
    }

    fn write() -> RpcRequest {
        request(Operation::Write(RecordWrite::KvDelete { key: "k".into(), cas: None }))
    }

    fn renewal() -> RpcRequest {
        request(Operation::SessionRenew { id: "s".into() })
    }

    fn limiter(role: NodeRole, rates: RequestRates, now: Instant) -> RequestLimiter {
        let limiter = RequestLimiter::new(role);
        limiter.configure(&rates, now);
        limiter
    }

    fn server(mode: RateLimitMode, now: Instant) -> RequestLimiter {
        let rates = RequestRates {
            mode,
            read_rate: Some(2.0),
            write_rate: Some(0.1),
            ..Default::default()
        };
        limiter(NodeRole::Server, rates, now)
    }

    /// Returns how many of `count` simultaneous requests are admitted.
    fn admitted(limiter: &RequestLimiter, request: &RpcRequest, now: Instant, count: u32) -> usize {
        (0..count).filter(|_| limiter.admit(request, now).is_ok()).count()
    }

    #[test]
    fn the_rate_holds_after_a_burst() {
        let start = Instant::now();
        let server = server(RateLimitMode::Enforcing, start);
        assert_eq!(admitted(&server, &read(), start, 100), 20);
        assert_eq!(admitted(&server, &read(), start + Duration::from_secs(1), 100), 2);
        assert_eq!(admitted(&server, &read(), start + Duration::from_secs(3), 100), 4);
        assert_eq!(admitted(&server, &read(), start + Duration::from_secs(999), 100), 20);
        assert_eq!(admitted(&server, &write(), start, 100), 1, "writes have their own limit");
    }

    #[test]
    fn a_rejection_tells_when_to_retry() {
        let start = Instant::now();
        let server = server(RateLimitMode::Enforcing, start);
        server.admit(&write(), start).unwrap();
        let error = server.admit(&write(), start + Duration::from_secs(4)).unwrap_err();
        assert!(error.had_no_effect());
        let RpcError::RateLimited { reason, retry_after } = error else { panic!("{error}") };
        assert!(reason.contains("limits.request_limits.write_rate"), "{reason}");
        assert_eq!(retry_after.as_secs_f64().round(), 6.0);
        server.admit(&write(), start + Duration::from_millis(10_001)).unwrap();
    }

    #[test]
    fn only_the_enforcing_mode_rejects_requests() {
        let now = Instant::now();
        for mode in [RateLimitMode::Disabled, RateLimitMode::Permissive] {
            assert_eq!(admitted(&server(mode, now), &read(), now, 100), 100, "{mode:?}");
        }
        assert_eq!(admitted(&RequestLimiter::new(NodeRole::Server), &read(), now, 100), 100);
    }

    #[test]
    fn essential_requests_are_accepted_but_counted() {
        let now = Instant::now();
        let server = server(RateLimitMode::Enforcing, now);
        assert_eq!(admitted(&server, &renewal(), now, 100), 100);
        assert_eq!(admitted(&server, &write(), now, 100), 0);
    }

    #[test]
    fn a_client_agent_limits_all_its_requests_together() {
        let now = Instant::now();
        let rates = RequestRates { rpc_rate: Some(1.0), rpc_max_burst: 5, ..Default::default() };
        let client = limiter(NodeRole::Client, rates, now);
        assert_eq!(admitted(&client, &read(), now, 3), 3);
        assert_eq!(admitted(&client, &write(), now, 100), 2);
        assert_eq!(admitted(&client, &renewal(), now, 100), 100);
        let server = limiter(NodeRole::Server, rates, now);
        assert_eq!(admitted(&server, &read(), now, 100), 100, "it is no limit for servers");
    }

    #[test]
    fn messages_about_a_limit_are_rare_and_complete() {
        let start = Instant::now();
        let mut report = ExceededReport::default();
        assert_eq!(report.count(start), Some(1));
        for _ in 0..8 {
            assert_eq!(report.count(start + REPORT_INTERVAL / 2), None);
        }
        assert_eq!(report.count(start + REPORT_INTERVAL), Some(9));
    }

    #[test]
    fn locks_health_and_operators_have_priority() {
        let lock = |verb| {
            let key = "k".to_owned();
            let session = "s".into();
            request(Operation::Write(RecordWrite::KvLock(KvLock {
                verb,
                key,
                session,
                value: Bytes::new(),
                flags: 0,
            })))
        };
        let lookup = |subject| {
            let selection = Selection::default();
            let format = AnswerFormat::Records;
            request(Operation::Lookup(CatalogLookup { subject, selection, format }))
        };
        let blocking = Some(Blocking { index: 7, wait: Duration::from_secs(1) });
        let consistency = Consistency::Consistent;
        for (request, priority) in [
            (request(Operation::StatusLeader), Priority::Internal),
            (request(Operation::CONFIG_REPLICATE), Priority::Internal),
            (renewal(), Priority::Essential),
            (lock(LockVerb::Release), Priority::Essential),
            (lock(LockVerb::Acquire), Priority::Normal),
            (lookup(LookupSubject::NodeChecks("n".into())), Priority::Essential),
            (lookup(LookupSubject::Service("web".into())), Priority::Normal),
            (RpcRequest { consistency, blocking, ..read() }, Priority::LockMonitor),
            (RpcRequest { blocking, ..read() }, Priority::Normal),
            (RpcRequest { consistency, ..read() }, Priority::Normal),
            (write(), Priority::Normal),
        ] {
            assert_eq!(super::priority(&request), priority, "{request:?}");
        }
    }
}
