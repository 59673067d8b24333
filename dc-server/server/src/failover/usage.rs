//! What the callers of this server use: lookups with tags, subsets or prepared queries, and what they ask
//! other datacenters for by name. The readiness checks whether these survive the loss of a datacenter.
//!
//! Volumes are not known, because agents answer from their caches. What drills use does not count. Both
//! tables are bounded, and the newest entry always has room. If a dropped entry could have been a finding, the report says
//! so until that entry would have expired.

pub(crate) mod asked;
mod remote_uses;
pub mod requests;
pub mod store;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use api::{
    catalog::{LookupSubject, Text, fold},
    drill::KEY_PREFIX,
    rpc::{Answer, AnswerOutcome, Operation, RecordRead, RecordWrite, TxnOp},
};
use parking_lot::Mutex;
use primitives::duration;
use serde::{Deserialize, Serialize};
use state::{catalog::FoldedKey, failovers::ServiceFailover};
use tokio::time::Instant;
use topology::{Datacenter, drain::callers::CallerList};

use self::remote_uses::RemoteUseTable;
use super::{
    facts::subject::{FailoverSubject, is_internal_service},
    signals::{evidence::TargetObservers, paths::PathCoverage},
};
use crate::mesh::traffic::TrafficTotals;

/// How long a lookup, or a remote use other than a lock, is remembered after its last request.
const MEMORY: Duration = Duration::from_secs(60 * 60);

/// How long a remote lock is remembered after its acquisition, unless it is released earlier. This is longer
/// than [`MEMORY`] because holding a lock needs no further requests for its key.
const LOCK_MEMORY: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum length of the name of a remote use, in bytes. Longer names are truncated.
const NAME_LEN_MAX: usize = 256;

/// The number of requests from which a remote service, query or key counts as a dependency. Fewer
/// may be a person trying a command. Locks and sessions count at once.
const REQUESTS_MIN: u32 = 3;

/// Maximum size of all remembered lookups in bytes, so that they fit into a message.
const LOOKUPS_LEN_MAX: usize = 1024 * 1024;
/// Maximum size of the remembered lookups of one service, so that its callers cannot displace those of other
/// services.
const SERVICE_LOOKUPS_LEN_MAX: usize = LOOKUPS_LEN_MAX / 32;

/// The estimated size in bytes of an encoded lookup without its names and filters.
const LOOKUP_LEN_MIN: usize = 192;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UseKind {
    Service,
    Query,
    Key,
    Lock,
    Session,
}

/// A service, prepared query, key, lock or session in a remote datacenter that local callers use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RemoteUse {
    pub dc: Datacenter,
    pub kind: UseKind,
    /// The name of the service, query or key, or the ID of the session. The prefix of a tree of keys ends
    /// with `*`. Empty for the locks of a session that the table has no room to name.
    pub name: Text,
    /// The session that holds the lock, or the session itself; empty for the other kinds.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub session: Text,
}

/// What the callers of one server use, or of all servers of a datacenter after [`Self::merge`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    pub uses: Vec<RemoteUse>,
    /// The recent lookups that need forecasts of their own. Only sent to servers of the same datacenter.
    #[serde(default)]
    pub lookups: Vec<FailoverSubject>,
    /// How many milliseconds ago a lookup was last answered with instances of each datacenter. Only
    /// answers during an active drain count.
    pub answered_ms: BTreeMap<Datacenter, u64>,
    /// How many milliseconds remain until the server's certificate expires; the lowest value in a
    /// merged report. Each server sets it when it sends its report.
    pub certificate_life_ms: Option<u64>,
    /// The CA that limits `certificate_life_ms`, such as `the root CA "name"`; `None` if it is a server's own certificate.
    #[serde(default)]
    pub expiring_authority: Option<String>,
    /// The number of services whose answers contain instances with failing checks, because of
    /// `failover.max_failing`.
    #[serde(default)]
    pub limited_services: usize,
    /// The traffic that proxies report. Only the leader has it; it is empty in the reports of other servers.
    #[serde(default)]
    pub traffic: TrafficTotals,
    /// Who still connects to the instances of the datacenter. Only the leader of a drained datacenter reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callers: Option<CallerList>,
    /// For each service and datacenter with errors, what its own instances and its callers report.
    /// Only the leader has these reports.
    #[serde(default)]
    pub errors: Vec<TargetObservers>,
    /// How many paths to instances that would take over are checked by agents; `None` if the report
    /// does not include that of the leader.
    #[serde(default)]
    pub paths: Option<PathCoverage>,
    /// How many milliseconds the intermediate of the mesh CA remains valid; `None` unless it expires before a
    /// new leaf certificate would.
    #[serde(default)]
    pub intermediate_life_ms: Option<u64>,
    /// The datacenter's own targets whose return needs the permission of an operator. Only the leader
    /// reports them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<Text>,
    /// The last mirrored failovers of each datacenter that was rebuilt or lost. Only the leader reports them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_failovers: BTreeMap<Datacenter, Vec<(FoldedKey, ServiceFailover)>>,
    /// The datacenters and kinds of which `uses` may lack entries, because the table was full.
    #[serde(default)]
    pub dropped_uses: BTreeSet<(Datacenter, UseKind)>,
    /// The services of which `lookups` may lack entries.
    #[serde(default)]
    pub dropped_lookups: BTreeSet<FoldedKey>,
    /// The services of which `errors` may lack reports.
    #[serde(default)]
    pub dropped_errors: BTreeSet<FoldedKey>,
}

/// The content of `usage.json`. The last element of each entry is the number of seconds until it expires.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedUsage {
    uses: Vec<(RemoteUse, u64)>,
    lookups: Vec<(FoldedKey, FailoverSubject, u64)>,
    #[serde(default)]
    dropped_uses: Vec<(Datacenter, UseKind, u64)>,
    #[serde(default)]
    dropped_lookups: Vec<(FoldedKey, u64)>,
    /// The services that recently lost their last instance. They belong to [`asked::AskedTable`].
    #[serde(default)]
    ended: Vec<(FoldedKey, u64)>,
}

#[derive(Debug, Default)]
pub struct Usage {
    uses: Mutex<RemoteUseTable>,
    /// For each lookup: its service, and when it expires.
    lookups: Mutex<HashMap<FailoverSubject, (FoldedKey, Instant)>>,
    /// For each service of which lookups were dropped: when the last of them would have expired.
    dropped_lookups: Mutex<BTreeMap<FoldedKey, Instant>>,
    /// When a lookup was last answered with instances of each datacenter. Only recorded while a drain is
    /// active.
    answered: Mutex<BTreeMap<Datacenter, Instant>>,
    /// Increases when a new entry belongs in `usage.json` or a request removes an entry, so that
    /// the file is saved soon. Expiry does not change it.
    version: AtomicU64,
}

impl Usage {
    /// Records a request for another datacenter, which that datacenter or its mirror has answered. A service,
    /// query or key is only reported after `REQUESTS_MIN` requests. Empty answers do not count, except for
    /// reads of a single key. A lock counts from its acquisition until its release, and a deletion outside a
    /// transaction removes the uses of what it deletes.
    pub fn record_request(&self, dc: &Datacenter, operation: &Operation, answer: &Answer) {
        if *answer.body != *b"false" {
            self.forget_deleted(dc, operation);
        }
        // Tokens without permission get empty lists. They must not change the readiness.
        let is_empty = answer.outcome != AnswerOutcome::Found || is_empty(answer);
        if is_empty && !matches!(operation, Operation::Read(RecordRead::KvGet { .. })) {
            return;
        }

        for used in RemoteUse::of(dc, operation) {
            if used.kind != UseKind::Lock || answer.meta.lock_fence.is_some() {
                self.record(used);
            } else if *answer.body == *b"true" {
                self.forget(|known| *known == used);
            }
        }
    }

    fn record(&self, used: RemoteUse) {
        let is_new_dependency = self.uses.lock().record(used, Instant::now());
        self.version.fetch_add(u64::from(is_new_dependency), Relaxed);
    }

    /// Forgets keys, locks and sessions that a request deletes.
    fn forget_deleted(&self, dc: &Datacenter, operation: &Operation) {
        let is_key =
            |used: &RemoteUse| used.dc == *dc && matches!(used.kind, UseKind::Key | UseKind::Lock);
        match operation {
            Operation::Write(RecordWrite::KvDelete { key, .. }) => {
                self.forget(|used| is_key(used) && *used.name == **key)
            }
            Operation::Write(RecordWrite::KvDeleteTree { prefix }) => {
                self.forget(|used| is_key(used) && used.name.starts_with(&**prefix));
            }
            Operation::Write(RecordWrite::SessionDestroy { id }) => {
                self.forget(|used| used.session == *id)
            }
            _ => {}
        }
    }

    fn forget(&self, is_over: impl Fn(&RemoteUse) -> bool) {
        let removed = self.uses.lock().forget(Instant::now(), is_over);
        self.version.fetch_add(removed as u64, Relaxed);
    }

    /// Forgets expired lookups. If the table is getting full, also forgets the lookups of services without instances.
    fn prune_lookups(&self, has_instances: impl Fn(&FoldedKey) -> bool) {
        let now = Instant::now();
        let is_over = |service: &FoldedKey, end: &Instant| *end <= now || !has_instances(service);
        // A service may be between two deployments, so its lookups stay while there is room.
        let is_crowded = self.lookups.lock().len() * LOOKUP_LEN_MIN * 4 >= LOOKUPS_LEN_MAX;
        self.lookups
            .lock()
            .retain(|_, (service, end)| *end > now && !(is_crowded && is_over(service, end)));
        self.dropped_lookups.lock().retain(|service, end| !is_over(service, end));
    }

    /// Remembers a lookup for [`MEMORY`]. If the lookups of its service, or of all services, then exceed
    /// their size limit, the least recently used ones are dropped.
    pub fn record_lookup(&self, service: &Text, subject: &FailoverSubject) {
        let service = fold(service);
        let now = Instant::now();
        let mut lookups = self.lookups.lock();
        if lookups.insert(subject.clone(), (service.clone(), now + MEMORY)).is_some() {
            return;
        }

        self.version.fetch_add(1, Relaxed);
        for (only, len_max) in [(Some(&service), SERVICE_LOOKUPS_LEN_MAX), (None, LOOKUPS_LEN_MAX)]
        {
            let selected =
                lookups.iter().filter(|(_, (of, _))| only.is_none_or(|wanted| wanted == of));
            let len = |subject: &FailoverSubject| LOOKUP_LEN_MIN + subject.text_len();
            let mut total: usize = selected.clone().map(|(subject, _)| len(subject)).sum();
            if total <= len_max {
                continue;
            }

            let mut oldest: Vec<_> =
                selected.map(|(subject, (_, end))| (*end, subject.clone())).collect();
            oldest.sort_unstable();
            // Shrink to seven eighths of the limit, so that the next new lookup does not have to sort again.
            for (end, subject) in oldest {
                if total <= len_max * 7 / 8 {
                    break;
                }
                total -= len(&subject);
                if let Some((service, _)) = lookups.remove(&subject).filter(|_| end > now) {
                    host::metrics::count_overflow("used_lookups");
                    self.dropped_lookups.lock().insert(service, end);
                }
            }
        }
    }

    /// Records that a lookup was answered with instances of a datacenter. Call it only while a drain is
    /// active: the status of the drain shows the time of the last such answer.
    pub fn record_answer(&self, dc: &Datacenter) {
        let mut answered = self.answered.lock();
        let now = Instant::now();
        match answered.get_mut(dc) {
            Some(last) => *last = now,
            None => drop(answered.insert(dc.clone(), now)),
        }
    }

    pub fn report(&self) -> UsageReport {
        let SavedUsage { uses, lookups, dropped_uses, dropped_lookups, .. } = self.to_saved();
        let age = |last: &Instant| duration::millis(last.elapsed());
        UsageReport {
            uses: uses.into_iter().map(|(used, _)| used).collect(),
            lookups: lookups.into_iter().map(|(_, subject, _)| subject).collect(),
            dropped_uses: dropped_uses.into_iter().map(|(dc, kind, _)| (dc, kind)).collect(),
            dropped_lookups: dropped_lookups.into_iter().map(|(service, _)| service).collect(),
            answered_ms: self
                .answered
                .lock()
                .iter()
                .map(|(dc, last)| (dc.clone(), age(last)))
                .collect(),
            ..UsageReport::default()
        }
    }

    fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    /// Returns the entries that have not expired and have had enough requests to count, sorted.
    fn to_saved(&self) -> SavedUsage {
        let now = Instant::now();
        let rest = |end: &Instant| (*end > now).then(|| (*end - now).as_secs());
        let mut saved = SavedUsage::default();

        let uses = self.uses.lock();
        saved
            .uses
            .extend(uses.dependencies().filter_map(|(used, end)| Some((used.clone(), rest(end)?))));
        let dropped = uses.dropped.iter();
        saved
            .dropped_uses
            .extend(dropped.filter_map(|((dc, kind), end)| Some((dc.clone(), *kind, rest(end)?))));
        drop(uses);

        for (service, end) in self.dropped_lookups.lock().iter() {
            saved.dropped_lookups.extend(rest(end).map(|rest| (service.clone(), rest)));
        }
        for (subject, (service, end)) in self.lookups.lock().iter() {
            saved.lookups.extend(rest(end).map(|rest| (service.clone(), subject.clone(), rest)));
        }

        saved.uses.sort();
        saved.lookups.sort();
        saved
    }

    fn restore(&self, saved: SavedUsage) {
        let SavedUsage { uses, lookups, dropped_uses, dropped_lookups, .. } = saved;
        let end = |seconds| Instant::now() + Duration::from_secs(seconds).min(LOCK_MEMORY);
        let mut table = self.uses.lock();
        table.restore(uses.into_iter().map(|(used, rest)| (used, end(rest))));
        table
            .dropped
            .extend(dropped_uses.into_iter().map(|(dc, kind, rest)| ((dc, kind), end(rest))));
        drop(table);

        let dropped_lookups =
            dropped_lookups.into_iter().map(|(service, rest)| (service, end(rest)));
        self.dropped_lookups.lock().extend(dropped_lookups);
        let lookups =
            lookups.into_iter().map(|(service, subject, rest)| (subject, (service, end(rest))));
        self.lookups.lock().extend(lookups);
    }
}

impl UsageReport {
    /// Adds the report of another server.
    pub fn merge(&mut self, other: Self) {
        self.uses.extend(other.uses);
        self.uses.sort();
        self.uses.dedup();
        self.lookups.extend(other.lookups);
        self.lookups.sort();
        self.lookups.dedup();

        let lives = [self.certificate_life_ms, other.certificate_life_ms];
        self.limited_services = self.limited_services.max(other.limited_services);
        self.certificate_life_ms = lives.into_iter().flatten().min();
        if self.certificate_life_ms == other.certificate_life_ms {
            self.expiring_authority = other.expiring_authority;
        }

        self.dropped_uses.extend(other.dropped_uses);
        self.dropped_lookups.extend(other.dropped_lookups);
        self.dropped_errors.extend(other.dropped_errors);

        if other.traffic != TrafficTotals::default() {
            self.traffic = other.traffic;
        }
        self.callers = self.callers.take().or(other.callers);
        self.errors.extend(other.errors);
        self.waiting.extend(other.waiting);
        self.earlier_failovers.extend(other.earlier_failovers);
        self.paths = self.paths.or(other.paths);

        for (dc, age) in other.answered_ms {
            let known = self.answered_ms.entry(dc).or_insert(age);
            *known = age.min(*known);
        }
    }
}

/// Returns whether the body is an empty list, in JSON or MessagePack.
fn is_empty(answer: &Answer) -> bool {
    matches!(&*answer.body, b"[]" | b"\x90")
}

impl UseKind {
    fn memory(self) -> Duration {
        if self == UseKind::Lock { LOCK_MEMORY } else { MEMORY }
    }

    fn requests_min(self) -> u32 {
        if matches!(self, UseKind::Lock | UseKind::Session) { 1 } else { REQUESTS_MIN }
    }
}

impl RemoteUse {
    /// Returns the services, prepared queries, keys, locks and sessions that a request uses in
    /// `dc`, without Causeway's own services and the keys of drills.
    fn of(dc: &Datacenter, operation: &Operation) -> Vec<Self> {
        let used = |kind, name: &str, session: &str| Self {
            dc: dc.clone(),
            kind,
            name: name[..name.floor_char_boundary(NAME_LEN_MAX)].into(),
            session: session.into(),
        };
        let key = |key: &str| used(UseKind::Key, key, "");

        let mut uses = match operation {
            // Proxies only look for the mesh gateways of a datacenter while they use its instances.
            Operation::Lookup(lookup) if lookup.selection.by_kind => Vec::new(),
            Operation::Lookup(lookup) => match &lookup.subject {
                LookupSubject::Health { service, .. } | LookupSubject::Service(service) => {
                    vec![used(UseKind::Service, service, "")]
                }
                LookupSubject::Query(run) => vec![used(UseKind::Query, &run.name, "")],
                _ => Vec::new(),
            },
            Operation::Read(RecordRead::KvGet { key: name, .. })
            | Operation::Write(RecordWrite::KvPut { key: name, .. }) => {
                vec![key(name)]
            }
            Operation::Read(RecordRead::KvList { prefix })
            | Operation::Read(RecordRead::KvKeys { prefix, .. }) => {
                vec![key(&format!("{prefix}*"))]
            }
            Operation::Write(RecordWrite::KvLock(lock)) => {
                vec![used(UseKind::Lock, &lock.key, &lock.session)]
            }
            Operation::SessionRenew { id } => vec![used(UseKind::Session, id, id)],
            Operation::Txn { ops } => Vec::from_iter(ops.iter().filter_map(|op| match op {
                TxnOp::Kv(op) => Some(key(&op.key)),
                TxnOp::Lock(lock) => Some(key(&lock.key)),
                TxnOp::Catalog(_) => None,
            })),
            _ => Vec::new(),
        };

        uses.retain(|used| match used.kind {
            UseKind::Service => !is_internal_service(&used.name),
            UseKind::Key | UseKind::Lock => !used.name.starts_with(KEY_PREFIX),
            UseKind::Query | UseKind::Session => true,
        });
        uses
    }

    /// Returns the session of a lock or session, and the key that the session must hold; `None` for other
    /// uses. The key is empty for a plain session, and for a lock whose name may have been truncated.
    pub fn session_and_key(&self) -> Option<(Text, Text)> {
        // Truncation stops at a character boundary, so it can leave a name up to three bytes below the limit.
        let is_whole = self.kind == UseKind::Lock && self.name.len() + 4 <= NAME_LEN_MAX;
        let key = if is_whole { self.name.clone() } else { Text::default() };
        (!self.session.is_empty()).then(|| (self.session.clone(), key))
    }
}

#[cfg(test)]
mod tests;
