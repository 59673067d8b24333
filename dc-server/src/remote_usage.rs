//! What callers of this server use in other datacenters: hidden dependencies, which would fail with
//! these datacenters.
//!
//! Only requests that name another datacenter count. Volumes are not known, because agents answer from
//! their caches. Lists are not counted: people browse them. All times are the server's uptime.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use api::{
    catalog::{LookupSubject, Text},
    rpc::{Answer, Operation},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;

use crate::mesh::traffic::TrafficTotals;

/// How long a use counts.
const MEMORY: Duration = Duration::from_secs(60 * 60);

/// A session lives longer than the requests for it: a lock counts until it is released, or this long.
const LOCK_MEMORY: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum number of remembered uses. More would not fit into a report that people read.
const USES_MAX: usize = 4096;

/// How long a use counts that is not repeated, if there are too many.
const RARE_MEMORY: Duration = Duration::from_secs(60);

/// Requests are only counted as a dependency from this number on. People try things, too.
const REQUESTS_MIN: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UseKind {
    Service,
    Query,
    Key,
    Lock,
    Session,
}

/// What is used, and in which datacenter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RemoteUse {
    pub dc: Datacenter,
    pub kind: UseKind,
    pub name: Text,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    pub uses: Vec<RemoteUse>,
    /// How many milliseconds ago a lookup was last answered with instances of each datacenter.
    pub answered_ms: BTreeMap<Datacenter, u64>,
    /// How many milliseconds the first certificate to expire remains valid. Set by the sender.
    pub certificate_life_ms: Option<u64>,
    /// Number of services whose answers contain instances with failing checks. Set by the sender.
    #[serde(default)]
    pub limited_services: usize,
    /// What proxies report. Set by the leader.
    #[serde(default)]
    pub traffic: TrafficTotals,
    /// How many milliseconds the intermediate of the mesh CA remains valid, if that is less than the
    /// life of a leaf. Set by the sender.
    #[serde(default)]
    pub intermediate_life_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub struct RemoteUsage {
    /// The number of requests, and when the last one was sent.
    uses: Mutex<HashMap<RemoteUse, (u32, Instant)>>,
    answered: Mutex<BTreeMap<Datacenter, Instant>>,
}

impl RemoteUsage {
    /// Records a request that was sent to another datacenter. A lock counts from its acquisition until its
    /// release; other requests count even if they fail.
    pub fn record(&self, used: RemoteUse, answer: Option<&Answer>) {
        let (now, mut uses) = (Instant::now(), self.uses.lock());
        if used.kind == UseKind::Lock {
            match answer {
                Some(answer) if answer.meta.lock_fence.is_some() => {}
                Some(answer) if *answer.body == *b"true" => {
                    uses.remove(&used);
                    return;
                }
                _ => return,
            }
        }
        if uses.len() >= USES_MAX && !uses.contains_key(&used) {
            // Keys that are used once would displace the dependencies.
            uses.retain(|used, (count, last)| {
                last.elapsed() < used.kind.memory() && *count >= REQUESTS_MIN
                    || last.elapsed() < RARE_MEMORY
            });
            if uses.len() >= USES_MAX {
                return;
            }
        }
        let (count, last) = uses.entry(used).or_insert((0, now));
        (*count, *last) = (count.saturating_add(1), now);
    }

    /// Records that a lookup was answered with instances of a datacenter.
    pub fn record_answer(&self, dc: &Datacenter) {
        let (mut answered, now) = (self.answered.lock(), Instant::now());
        match answered.get_mut(dc) {
            Some(last) => *last = now,
            None => drop(answered.insert(dc.clone(), now)),
        }
    }

    pub fn report(&self) -> UsageReport {
        let uses = self.uses.lock();
        let is_current = |(used, (count, last)): &(&RemoteUse, &(u32, Instant))| {
            last.elapsed() < used.kind.memory()
                && (*count >= REQUESTS_MIN || used.kind == UseKind::Lock)
        };
        let mut uses: Vec<_> =
            uses.iter().filter(is_current).map(|(used, _)| used.clone()).collect();
        uses.sort();
        let answered = self.answered.lock();
        let age = |last: &Instant| u64::try_from(last.elapsed().as_millis()).unwrap_or(u64::MAX);
        let answered_ms = answered.iter().map(|(dc, last)| (dc.clone(), age(last))).collect();
        UsageReport { uses, answered_ms, ..UsageReport::default() }
    }
}

impl UsageReport {
    /// Adds the report of another server.
    pub fn merge(&mut self, other: Self) {
        self.uses.extend(other.uses);
        self.uses.sort();
        self.uses.dedup();
        let lives = [self.certificate_life_ms, other.certificate_life_ms];
        self.limited_services = self.limited_services.max(other.limited_services);
        self.certificate_life_ms = lives.into_iter().flatten().min();
        if other.traffic != TrafficTotals::default() {
            self.traffic = other.traffic;
        }
        for (dc, age) in other.answered_ms {
            let known = self.answered_ms.entry(dc).or_insert(age);
            *known = age.min(*known);
        }
    }
}

impl UseKind {
    fn memory(self) -> Duration {
        if self == UseKind::Lock { LOCK_MEMORY } else { MEMORY }
    }
}

impl RemoteUsage {
    /// Forgets keys, locks and sessions that a request deletes.
    pub fn forget(&self, dc: &Datacenter, operation: &Operation) {
        let is_deleted = |used: &RemoteUse| match (operation, used.kind) {
            (Operation::KvDelete { key, .. }, UseKind::Key | UseKind::Lock) => *used.name == **key,
            (Operation::KvDeleteTree { prefix }, UseKind::Key | UseKind::Lock) => {
                used.name.starts_with(&**prefix)
            }
            (Operation::SessionDestroy { id }, UseKind::Session) => used.name == *id,
            _ => false,
        };
        if matches!(
            operation,
            Operation::KvDelete { .. }
                | Operation::KvDeleteTree { .. }
                | Operation::SessionDestroy { .. }
        ) {
            self.uses.lock().retain(|used, _| used.dc != *dc || !is_deleted(used));
        }
    }
}

impl RemoteUse {
    /// Returns what a request uses; `None` for lists and internal requests.
    pub fn of(dc: &Datacenter, operation: &Operation) -> Option<Self> {
        let (kind, name) = subject(operation)?;
        Some(Self { dc: dc.clone(), kind, name })
    }
}

fn subject(operation: &Operation) -> Option<(UseKind, Text)> {
    Some(match operation {
        Operation::Lookup(lookup) => match &lookup.subject {
            LookupSubject::Health { service, .. } | LookupSubject::Service(service) => {
                (UseKind::Service, service.clone())
            }
            LookupSubject::Query(run) => (UseKind::Query, run.name.clone()),
            _ => return None,
        },
        Operation::KvGet { key, .. } | Operation::KvPut { key, .. } => {
            (UseKind::Key, key.as_str().into())
        }
        Operation::KvLock(lock) => (UseKind::Lock, lock.key.as_str().into()),
        Operation::SessionRenew { id } => (UseKind::Session, id.clone()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use api::rpc::AnswerMeta;

    use super::*;

    fn used(kind: UseKind, name: &str) -> RemoteUse {
        RemoteUse { dc: "dc2".parse().unwrap(), kind, name: name.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_requests_are_dependencies_for_an_hour() {
        let (usage, dc2) = (RemoteUsage::default(), "dc2".parse().unwrap());
        let get = |key: &str| Operation::KvGet { key: key.into(), raw: false };
        for key in ["a", "a", "a", "b"] {
            usage.record(RemoteUse::of(&dc2, &get(key)).unwrap(), None);
        }
        assert_eq!(RemoteUse::of(&dc2, &Operation::KvList { prefix: String::new() }), None);
        assert_eq!(usage.report().uses, [used(UseKind::Key, "a")]);
        usage.forget(&dc2, &Operation::KvDelete { key: "b".to_owned(), cas: None });
        assert_eq!(usage.report().uses.len(), 1);
        tokio::time::advance(MEMORY).await;
        assert_eq!(usage.report().uses, []);
        let read = RemoteUse::of(&dc2, &get("a")).unwrap();
        (0..REQUESTS_MIN).for_each(|_| usage.record(read.clone(), None));
        usage.forget(&dc2, &Operation::KvDeleteTree { prefix: String::new() });
        assert_eq!(usage.report().uses, []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_counts_while_it_is_held() {
        let (usage, lock) = (RemoteUsage::default(), used(UseKind::Lock, "leader"));
        let answered = |answer: &Answer| {
            usage.record(lock.clone(), Some(answer));
            usage.report().uses.len()
        };
        let (done, refused) = (Answer::plain("true"), Answer::plain("false"));
        let meta = AnswerMeta { lock_fence: Some(1), ..AnswerMeta::default() };
        let acquired = Answer { meta, ..done.clone() };
        let counts = [&refused, &acquired, &refused, &done].map(answered);
        assert_eq!(counts, [0, 1, 1, 0], "not held, acquired, held by somebody else, released");
    }

    #[tokio::test(start_paused = true)]
    async fn many_keys_do_not_displace_dependencies() {
        let usage = RemoteUsage::default();
        let get = |key: String| used(UseKind::Key, &key);
        for key in 0..USES_MAX {
            usage.record(get(key.to_string()), None);
        }
        tokio::time::advance(RARE_MEMORY).await;
        for _ in 0..REQUESTS_MIN {
            usage.record(get("config".to_owned()), None);
        }
        assert_eq!(usage.report().uses, [get("config".to_owned())]);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_of_several_servers_are_merged() {
        let (one, other, dc2) =
            (RemoteUsage::default(), RemoteUsage::default(), "dc2".parse().unwrap());
        one.record_answer(&dc2);
        tokio::time::advance(Duration::from_secs(5)).await;
        other.record_answer(&dc2);
        let mut merged = one.report();
        assert_eq!(merged.answered_ms[&dc2], 5000);
        merged.merge(other.report());
        assert_eq!(merged.answered_ms[&dc2], 0);
    }
}
