//! Current status of a running drill: what its steps wait for, and the progress display.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use topology::Datacenter;

use crate::drill::history::{
    AgentEndpoint, LockHolding, LookupMethod, OperationOutcome, RecordedOperation, ServiceLookup,
};

/// Request counters of a datacenter.
#[derive(Debug, Default)]
struct RequestCounts {
    answers: AtomicU64,
    errors: AtomicU64,
    /// When the first write sent after the last change was acknowledged, in microseconds.
    first_write: AtomicU64,
}

/// Agent, service and lookup method.
type LookupKey = (String, Arc<str>, LookupMethod);

/// Datacenter and key.
type LockKey = (Datacenter, &'static str);

/// Updated by the clients with every request.
#[derive(Debug, Default)]
pub struct LiveStatus {
    counts: BTreeMap<Datacenter, RequestCounts>,
    /// When a fault was last injected or cleared, in microseconds.
    last_change: AtomicU64,
    lookups: Mutex<BTreeMap<LookupKey, Option<SuccessStreak>>>,
    locks: Mutex<BTreeMap<LockKey, LockStatus>>,
    /// When a request or a lookup last failed, and which one.
    last_failure: Mutex<Option<(Duration, String)>>,
    /// Links between datacenters that drop all packets.
    cut_links: ArcSwap<BTreeSet<(Datacenter, Datacenter)>>,
}

/// A sequence of successful lookups.
#[derive(Debug, Clone, Copy)]
struct SuccessStreak {
    /// When the first one was answered.
    since: Duration,
    /// When the last one was sent.
    last: Duration,
}

#[derive(Debug, Default)]
struct LockStatus {
    /// The agent of the last known holder.
    holder: Option<Arc<AgentEndpoint>>,
    /// When a client first received a confirmation, requested after the last change, that it holds
    /// the lock.
    confirmed_at: Option<Duration>,
}

impl LiveStatus {
    pub fn new(datacenters: &[Datacenter]) -> Self {
        let counts = datacenters.iter().map(|dc| (dc.clone(), RequestCounts::default())).collect();
        Self { counts, ..Self::default() }
    }

    pub fn record_request(&self, operation: &RecordedOperation) {
        let Some(counts) = self.counts.get(&operation.to) else { return };
        let which = if operation.succeeded() { &counts.answers } else { &counts.errors };
        which.fetch_add(1, Ordering::Relaxed);
        if !operation.succeeded() {
            let what =
                format!("a request via {} to {} has failed", operation.via.label, operation.to);
            *self.last_failure.lock() = Some((operation.end, what));
        }
        // An agent accepts registrations without its servers.
        let needs_leader = operation.kind.is_write() && !operation.kind.is_registration();
        let is_written = needs_leader && operation.outcome == OperationOutcome::Done;
        if is_written && micros(operation.start) > self.last_change.load(Ordering::Relaxed) {
            counts.first_write.fetch_min(micros(operation.end), Ordering::Relaxed);
        }
    }

    /// Records that a fault was injected or cleared.
    pub fn record_change(&self, at: Duration) {
        self.last_change.store(micros(at), Ordering::Relaxed);
        self.counts
            .values()
            .for_each(|counts| counts.first_write.store(u64::MAX, Ordering::Relaxed));
        self.locks.lock().values_mut().for_each(|lock| lock.confirmed_at = None);
    }

    /// Returns when a datacenter first acknowledged a write sent after the last change.
    pub fn first_write(&self, to: &Datacenter) -> Option<Duration> {
        let first_write = self.counts.get(to)?.first_write.load(Ordering::Relaxed);
        (first_write != u64::MAX).then(|| Duration::from_micros(first_write))
    }

    /// Adds a lock that clients compete for.
    pub fn add_lock(&self, dc: &Datacenter, key: &'static str) {
        self.locks.lock().entry((dc.clone(), key)).or_default();
    }

    /// Records that a client holds a lock, according to the response to a request.
    pub fn record_lock(&self, holding: &LockHolding, sent: Duration, received: Duration) {
        let mut locks = self.locks.lock();
        let lock = locks.entry((holding.dc.clone(), holding.key)).or_default();
        lock.holder = Some(holding.via.clone());
        if micros(sent) > self.last_change.load(Ordering::Relaxed) {
            lock.confirmed_at.get_or_insert(received);
        }
    }

    /// Returns the agent of the client that last held a lock.
    pub fn lock_holder(&self, dc: &Datacenter, key: &'static str) -> Option<Arc<AgentEndpoint>> {
        self.locks.lock().get(&(dc.clone(), key))?.holder.clone()
    }

    /// Returns since when clients hold all locks of a datacenter, or the locks without a holder.
    pub fn locks_held_since(&self, dc: &Datacenter) -> Result<Duration, String> {
        let locks = self.locks.lock();
        let locks = locks.iter().filter(|((owner, _), _)| owner == dc);
        latest_or_missing(locks.map(|((_, key), lock)| {
            lock.confirmed_at.ok_or_else(|| format!("{key} has no holder"))
        }))
    }

    pub fn set_cut_links(&self, links: BTreeSet<(Datacenter, Datacenter)>) {
        self.cut_links.store(Arc::new(links));
    }

    pub fn is_cut(&self, from: &Datacenter, to: &Datacenter) -> bool {
        let cut_links = self.cut_links.load();
        !cut_links.is_empty() && cut_links.contains(&(from.clone(), to.clone()))
    }

    pub fn record_lookup(&self, lookup: &ServiceLookup) {
        if !lookup.reached_instance() {
            let ServiceLookup { service, via, .. } = lookup;
            let what = format!("a lookup of {service} via {} has reached no instance", via.label);
            *self.last_failure.lock() = Some((lookup.end, what));
        }
        let key = (lookup.via.label.clone(), lookup.service.clone(), lookup.method);
        let mut lookups = self.lookups.lock();
        let streak = lookups.entry(key).or_default();
        let since = streak.map_or(lookup.end, |streak| streak.since);
        *streak = lookup.reached_instance().then_some(SuccessStreak { since, last: lookup.start });
    }

    /// Describes the last request or lookup that has failed, unless that was before a time.
    pub fn failure_since(&self, since: Duration) -> Option<String> {
        self.last_failure.lock().clone().filter(|(at, _)| *at >= since).map(|(_, what)| what)
    }

    /// Returns since when every service resolves at all agents accepted by `counts`, considering
    /// lookups sent after `from`. On failure, returns the missing ones.
    pub fn services_reachable_since(
        &self,
        from: Duration,
        counts: impl Fn(&str) -> bool,
    ) -> Result<Duration, String> {
        let lookups = self.lookups.lock();
        let relevant = lookups.iter().filter(|((agent, ..), _)| counts(agent));
        latest_or_missing(relevant.map(|((agent, service, method), streak)| {
            let streak = streak.filter(|streak| streak.last >= from);
            let missing = || format!("{service} via {agent} over {method}");
            streak.map(|streak| streak.since.max(from)).ok_or_else(missing)
        }))
    }
}

/// Shows the number of successful and failed requests per datacenter.
impl fmt::Display for LiveStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[responses/errors:")?;
        for (dc, RequestCounts { answers, errors, .. }) in &self.counts {
            let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
            write!(f, "  {dc} {}/{}", read(answers), read(errors))?;
        }
        f.write_str("]")
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the latest time, or everything that is missing.
fn latest_or_missing(
    all: impl Iterator<Item = Result<Duration, String>>,
) -> Result<Duration, String> {
    let mut last = Duration::ZERO;
    let mut missing = Vec::new();
    for one in all {
        match one {
            Ok(since) => last = last.max(since),
            Err(what) => missing.push(what),
        }
    }
    if missing.is_empty() { Ok(last) } else { Err(missing.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::{
        history::LookupResult,
        sample::{self, ms},
    };

    #[test]
    fn services_are_reachable_since_first_success_after_last_failure() {
        let status = LiveStatus::default();
        let record =
            |start, found| status.record_lookup(&sample::lookup(LookupMethod::Dns, start, found));
        let since_when = |from| status.services_reachable_since(ms(from), |_| true);
        record(1_000, sample::instances("web-1.dc1"));
        assert_eq!(since_when(900), Ok(ms(1_005)));
        assert_eq!(since_when(2_000), Err("web via server-1.dc1 over DNS".to_owned()));
        record(3_000, sample::instances("web-1.dc1"));
        assert_eq!(since_when(2_000), Ok(ms(2_000)), "never interrupted");
        record(4_000, LookupResult::NoInstances);
        assert!(since_when(2_000).is_err());
        record(5_000, sample::instances("web-1.dc1"));
        assert_eq!(since_when(2_000), Ok(ms(5_005)));
        assert_eq!(status.services_reachable_since(ms(9_000), |_| false), Ok(Duration::ZERO));
    }
}
