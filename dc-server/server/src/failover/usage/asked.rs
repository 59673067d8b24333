//! Which lookups the callers of this server have sent lately, and whether they have found instances.
//!
//! The status uses this table to report only lookups that callers really send, and to find the lookups that fail although no
//! instance has failed. Whether a lookup fails now is decided when the status is read, so a repair shows at once.
//!
//! The table is bounded, and prefers lookups that are repeated. It leaves out names that no service has had lately, and
//! lookups whose token may not read the service.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Duration};

use answers::report::CALLER_MINUTES;
use api::{
    catalog::{CatalogLookup, LookupSubject, Text, fold},
    config_entry::ConfigEntries,
    rpc::{Answer, AnswerOutcome, Operation, RpcError, RpcRequest},
};
use host::byte_cache::{ByteCache, byte_cache};
use serde::{Deserialize, Serialize};
use state::catalog::FoldedKey;
use tokio::time::Instant;
use topology::Datacenter;

use super::is_empty;
use crate::failover::{
    Failover,
    decision::decide,
    facts::{
        subject::{FailoverSubject, is_internal_service},
        view::FederationView,
    },
};

const CALLER_TIME: Duration = Duration::from_secs(CALLER_MINUTES * 60);

/// For this long after its last instance is gone, a requested service is reported as down.
/// Afterwards, its name counts as unknown.
const LATELY: Duration = Duration::from_secs(60 * 60);

/// An entry is written at most this often, unless its answer changes.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Room for about 65,000 lookups, and as many names of former services.
const BYTES_MAX: usize = 64 << 20;

/// How many of the lookups that always go to another datacenter the status examines without a sign of trouble.
const REMOTE_LOOKUPS_MAX: usize = 200;

pub(crate) struct AskedTable {
    lookups: ByteCache<AskedKey, Entry>,
    /// The services that have lost their last instance, each with the time until which it is remembered.
    ended: ByteCache<FoldedKey, Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct AskedKey {
    pub(crate) subject: FailoverSubject,
    /// The only datacenter that may answer; `None` for a lookup that can fail over.
    pub(crate) named: Option<Datacenter>,
}

/// What the servers of a datacenter tell each other about a lookup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AskedLookup {
    pub(crate) key: AskedKey,
    pub(crate) service: FoldedKey,
    /// Whether the last lookup failed, was empty, or got mirrored data of a lost datacenter through `?dc=`.
    pub(crate) was_empty: bool,
    /// Whether matching instances existed within [`LATELY`].
    pub(crate) ran_lately: bool,
}

#[derive(Clone)]
struct Entry {
    service: FoldedKey,
    outcome: Outcome,
    /// The index of the last answer to a prepared query, whose body does not tell its outcome; otherwise 0.
    query_index: u64,
    asked_at: Instant,
    found_at: Option<Instant>,
    key_len: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    AsRequested,
    /// A policy has chosen instances in another datacenter.
    Remote,
    Empty,
}

impl AskedTable {
    pub(crate) fn new() -> Self {
        Self {
            lookups: byte_cache(BYTES_MAX, |entry| entry.key_len),
            ended: byte_cache(BYTES_MAX, |_| 0),
        }
    }

    /// Returns the former services, each with the seconds until it is forgotten.
    pub(super) fn ended(&self) -> Vec<(FoldedKey, u64)> {
        let now = Instant::now();
        let recent = self.ended.iter().filter(|(_, end)| *end > now);
        recent.map(|(service, end)| (service, (end - now).as_secs())).collect()
    }

    pub(super) fn restore_ended(&self, ended: Vec<(FoldedKey, u64)>) {
        for (service, seconds) in ended {
            self.ended.insert(service, Instant::now() + Duration::from_secs(seconds).min(LATELY));
        }
    }

    fn ran_lately(&self, key: &AskedKey, entry: &Entry) -> bool {
        let is_whole = key.subject.as_service().is_none_or(|lookup| lookup.filter.is_none());
        let ended = self.ended.peek(&entry.service).filter(|_| is_whole);
        entry.found_at.map(|at| at + LATELY).max(ended).is_some_and(|end| end > Instant::now())
    }

    /// Returns the recent lookups that the status has to examine: those that have found nothing, those of `affected`
    /// services, and those that go to other datacenters.
    pub(crate) fn notable(
        &self,
        view: &FederationView,
        affected: &BTreeMap<FoldedKey, Text>,
    ) -> Vec<AskedLookup> {
        let mut notable = Vec::new();
        let mut always_remote = Vec::new();
        for (key, entry) in
            self.lookups.iter().filter(|(_, it)| it.asked_at.elapsed() < CALLER_TIME)
        {
            let is_local = || view.counts().get(view.home(), &entry.service).is_some();
            let list = match entry.outcome {
                _ if affected.contains_key(&entry.service) => &mut notable,
                Outcome::Empty => &mut notable,
                Outcome::Remote if is_local() => &mut notable,
                Outcome::Remote => &mut always_remote,
                Outcome::AsRequested => continue,
            };
            let was_empty = entry.outcome == Outcome::Empty;
            let ran_lately = self.ran_lately(&key, &entry);
            list.push(AskedLookup { key, service: entry.service, was_empty, ran_lately });
        }

        always_remote.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        notable.extend(always_remote.into_iter().take(REMOTE_LOOKUPS_MAX));
        notable
    }
}

impl Failover {
    /// Records that a service no longer has an instance in any datacenter.
    pub(crate) fn record_end(&self, service: &FoldedKey) {
        self.asked.ended.insert(service.clone(), Instant::now() + LATELY);
        self.usage().version.fetch_add(1, Relaxed);
    }

    /// Records a request of a local caller, if it is a lookup of a service or a prepared query.
    pub(crate) fn record_asked(
        &self,
        request: &RpcRequest,
        result: &Result<Answer, RpcError>,
        may_read: impl FnOnce(&Text) -> bool,
    ) {
        let Operation::Lookup(lookup) = &request.operation else { return };
        let Some(key) = self.asked_key(request, lookup) else { return };
        let Some(outcome) = self.outcome(&key, result) else { return };
        let query_answer = result.as_ref().ok().filter(|_| key.subject.as_service().is_none());
        let query_index = query_answer.map_or(0, |answer| answer.meta.index);

        let known = self.asked.lookups.get(&key);
        if known.as_ref().is_some_and(|known| {
            let is_same = known.outcome == outcome || query_answer.is_some();
            is_same && known.query_index == query_index && known.asked_at.elapsed() < RENEW_INTERVAL
        }) {
            return;
        }

        let (service, outcome) = match key.subject.as_service() {
            Some(lookup) if may_read(&lookup.name) => (lookup.name.clone(), outcome),
            Some(_) => return,
            // A prepared query may have its own token, so the caller's permission for the service is not checked.
            None => match self.run_query(&key.subject) {
                Some((service, has_instances)) => {
                    (service, if has_instances { outcome } else { Outcome::Empty })
                }
                None => return,
            },
        };

        let now = Instant::now();
        let found_at =
            if outcome == Outcome::Empty { known.and_then(|it| it.found_at) } else { Some(now) };
        let key_len = key.subject.text_len();
        let entry = Entry { service, outcome, query_index, asked_at: now, found_at, key_len };
        if !is_internal_service(&entry.service)
            && (self.asked.ran_lately(&key, &entry) || self.knows_name(&entry.service))
        {
            self.asked.lookups.insert(key, entry);
        }
    }

    /// Returns `None` for requests that no application sends to find a service.
    fn asked_key(&self, request: &RpcRequest, lookup: &CatalogLookup) -> Option<AskedKey> {
        let selection = &lookup.selection;
        if request.agent.has_no_caller || selection.by_kind || selection.target.standby {
            return None;
        }

        let named = request.dc.clone();
        match &lookup.subject {
            // Mesh gateways watch the local proxies of every service.
            _ if selection.no_failover && selection.connect => None,
            LookupSubject::Health { .. } if selection.no_failover => {
                let mut plain = lookup.clone();
                plain.selection.no_failover = false;
                let subject = FailoverSubject::from_lookup(&plain, &self.local.view.load())?;
                Some(AskedKey { subject, named: named.or_else(|| Some(self.home().clone())) })
            }
            LookupSubject::Service(service) if !selection.connect => {
                let fails_over = selection.catalog_failover && !selection.no_failover;
                let home = (!fails_over).then(|| self.home().clone());
                Some(AskedKey {
                    subject: FailoverSubject::service(&fold(service)),
                    named: named.or(home),
                })
            }
            // A prepared query in a remote datacenter cannot be examined here, because only that datacenter has its definition.
            LookupSubject::Query(_) if named.as_ref().is_some_and(|dc| dc != self.home()) => None,
            _ => {
                let subject = FailoverSubject::from_lookup(lookup, &self.local.view.load())?;
                Some(AskedKey { named: named.filter(|_| subject.as_service().is_some()), subject })
            }
        }
    }

    /// Returns `None` for an error that says nothing about the service.
    fn outcome(&self, key: &AskedKey, result: &Result<Answer, RpcError>) -> Option<Outcome> {
        let answer = match result {
            Ok(answer) => answer,
            Err(RpcError::NoServer { .. } | RpcError::NoPath { .. }) => {
                return Some(Outcome::Empty);
            }
            // Record the error as an empty answer. The status makes the decision again, and so
            // finds out whether the cause persists.
            Err(_) if key.named.is_none() && key.subject.as_service().is_some() => {
                return Some(Outcome::Empty);
            }
            Err(_) => return None,
        };

        let is_lost =
            |dc| self.federation.as_ref().is_some_and(|federation| federation.is_lost(dc));
        let is_outdated = answer.meta.mirrored && key.named.as_ref().is_some_and(is_lost);
        Some(if answer.outcome != AnswerOutcome::Found || is_empty(answer) || is_outdated {
            Outcome::Empty
        } else if key.named.is_none() && answer.meta.served.iter().any(|dc| dc != self.home()) {
            Outcome::Remote
        } else {
            Outcome::AsRequested
        })
    }

    /// Returns the service of a prepared query, and whether it finds instances; `None` if there is no such query.
    fn run_query(&self, query: &FailoverSubject) -> Option<(FoldedKey, bool)> {
        let view = self.view();
        let decision = decide(&view, query).ok()??;
        Some((
            fold(&decision.plan.targets[0].service),
            !decision.answering(&view, false).is_empty(),
        ))
    }

    fn knows_name(&self, service: &FoldedKey) -> bool {
        self.observations.load().counts.contains(service)
            || self.local.view.load().config_entries().resolver(service).is_some()
    }
}
