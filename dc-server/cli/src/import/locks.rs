//! Copies the sessions of Consul, and the locks that they hold.
//!
//! The copies expire unless the import repeats them, or their holders renew them in Causeway.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::anyhow;
use api::{
    catalog::Text,
    rpc::import::{ImportRequest, ImportedLocks, ImportedSession},
};
use state::consul_snapshot::SessionRecord;

use super::{
    cluster::Cluster,
    record::{Record, RecordContent},
};
use crate::response::text;

/// Time between two copies: a third of the shortest TTL.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// The lock delay of a session that does not choose one.
const DEFAULT_DELAY_MS: u64 = 15_000;

/// Lock delays in one request.
const DELAYS_MAX: usize = 1000;

const SESSIONS: &str = "/v1/session/list";

#[derive(Debug, Default)]
pub(super) struct SessionChanges {
    pub(super) copied: Vec<String>,
    pub(super) ended: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Locks {
    /// How often each key had been locked when it was last copied.
    counts: BTreeMap<String, u64>,
    /// The longest lock delay that any session has had.
    delay_ms: u64,
    /// Keys that had been locked, and that the import has deleted since the last copy.
    deleted: Vec<Text>,
}

impl Locks {
    /// The end of a session may have deleted this key in Consul, where its lock delay then applies.
    pub(super) fn record_deletion(&mut self, key: &Record) {
        if let RecordContent::Key { lock_count: 1.., .. } = key.content {
            self.deleted.push(key.id.as_str().into());
        }
    }

    /// `keys` are those of Consul, which Causeway has already. Returns the sessions that are new or have ended.
    pub(super) async fn copy(
        &mut self,
        consul: &mut Cluster,
        causeway: &mut Cluster,
        keys: &BTreeMap<String, Record>,
    ) -> anyhow::Result<SessionChanges> {
        let mut before = BTreeSet::new();
        for session in
            causeway.get(SESSIONS).await?.json::<Option<Vec<SessionRecord>>>()?.unwrap_or_default()
        {
            self.delay_ms =
                session.definition().map_or(0, |it| it.lock_delay_ms).max(self.delay_ms);
            before.insert(session.id.to_string());
        }
        let listed: Option<Vec<SessionRecord>> = consul.get(SESSIONS).await?.json()?;
        let mut sessions = Vec::new();
        for session in listed.unwrap_or_default() {
            let definition =
                session.definition().map_err(|error| anyhow!("session {}: {error}", session.id))?;
            sessions.push(ImportedSession { id: session.id, definition, keys: Vec::new() });
        }
        let (ImportedLocks { sessions, delays }, counts) = self.assign(sessions, keys);
        for delays in delays.chunks(DELAYS_MAX).chain(delays.is_empty().then_some(&[][..])) {
            let locks = ImportedLocks { sessions: sessions.clone(), delays: delays.to_vec() };
            causeway.request(&ImportRequest::Locks(Arc::new(locks))).await?;
        }
        self.counts = counts;
        self.deleted.clear();
        let after = session_ids(causeway).await?;
        let copied = sessions.iter().map(|session| session.id.to_string());
        let ended = before.difference(&after).cloned().collect();
        Ok(SessionChanges { copied: copied.filter(|id| !before.contains(id)).collect(), ended })
    }

    /// Gives the sessions their keys. Consul does not show lock delays: a free key may have one if somebody has held it
    /// since the last copy. Also returns the new counts.
    fn assign(
        &mut self,
        sessions: Vec<ImportedSession>,
        keys: &BTreeMap<String, Record>,
    ) -> (ImportedLocks, BTreeMap<String, u64>) {
        let delays = sessions.iter().map(|session| session.definition.lock_delay_ms);
        self.delay_ms = delays.fold(self.delay_ms.max(DEFAULT_DELAY_MS), u64::max);
        let mut sessions: BTreeMap<Text, _> =
            sessions.into_iter().map(|session| (session.id.clone(), session)).collect();
        let mut delays: Vec<_> =
            self.deleted.iter().map(|key| (key.clone(), self.delay_ms)).collect();
        let mut counts = BTreeMap::new();
        for (key, record) in keys {
            let RecordContent::Key { session, lock_count: count @ 1.., .. } = &record.content
            else {
                continue;
            };
            match sessions.get_mut(session.as_str()) {
                Some(holder) => holder.keys.push(key.as_str().into()),
                None if self.counts.get(key) == Some(count) => {}
                None => delays.push((key.as_str().into(), self.delay_ms)),
            }
            counts.insert(key.clone(), *count);
        }
        (ImportedLocks { sessions: sessions.into_values().collect(), delays }, counts)
    }
}

async fn session_ids(cluster: &mut Cluster) -> anyhow::Result<BTreeSet<String>> {
    Ok(cluster.items(SESSIONS).await?.iter().map(|it| text(it, "ID").to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use answers::kv::KvEntry;
    use api::rpc::session::SessionDefinition;
    use serde_json::json;

    use super::*;

    #[test]
    fn free_key_gets_a_delay_if_its_last_holder_was_never_copied() {
        let mut locks = Locks::default();
        for (holder, count, held, delayed) in [
            ("", 0, false, false),
            ("alive", 1, true, false),
            ("", 1, false, false),
            ("", 2, false, true),
            ("", 2, false, false),
            ("ended since", 3, false, true),
        ] {
            let entry = json!({ "Key": "k", "Flags": 0, "Session": holder, "LockIndex": count });
            let record = serde_json::from_value::<KvEntry>(entry).unwrap().into();
            let definition = SessionDefinition { lock_delay_ms: 40_000, ..Default::default() };
            let session = ImportedSession { id: "alive".into(), definition, keys: Vec::new() };
            let (copied, counts) = locks.assign(vec![session], &[("k".to_owned(), record)].into());
            locks.counts = counts;
            assert_eq!(!copied.sessions[0].keys.is_empty(), held, "{holder} {count}");
            assert_eq!(copied.delays, Vec::from_iter(delayed.then(|| ("k".into(), 40_000))));
        }
    }
}
