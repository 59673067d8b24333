//! How a lock is stored in the KV store, in the format of Consul.
//!
//! ```text
//! exclusive lock   PREFIX/.lock      locked by the session of the holder
//! semaphore        PREFIX/.lock      {"Limit":2,"Holders":{"SESSION":true}}, changed with check-and-set
//!                  PREFIX/SESSION    one for each contender, locked by its session
//! ```
//!
//! Each decision follows from the present keys alone. After an error, or if an answer was lost, the
//! contender therefore reads the keys again and continues.

use std::collections::BTreeMap;

use answers::kv::KvEntry;
use api::wrapped_base64;
use serde::{Deserialize, Serialize};

/// Flags that mark the keys of exclusive locks and of semaphores.
const EXCLUSIVE: u64 = 0x2ddc_cbc0_58a5_0c18;
const SEMAPHORE: u64 = 0xe0f6_9a2b_aa41_4de0;

/// Name of the key below the prefix that all contenders share.
const LOCK: &str = ".lock";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LockKeys {
    Exclusive { key: String },
    Semaphore { prefix: String, limit: usize },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KvWrite {
    /// Locks a key with the own session.
    Acquire {
        key: String,
        flags: u64,
    },
    Release {
        key: String,
        flags: u64,
    },
    /// Sets a key if it has this index; 0: if it does not exist.
    Set {
        key: String,
        flags: u64,
        value: String,
        index: u64,
    },
    /// `None`: in any case.
    Delete {
        key: String,
        index: Option<u64>,
    },
}

/// What a contender does next to get the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AcquireStep {
    /// The session holds the lock.
    Held {
        fence: Option<u64>,
    },
    /// Others hold it: wait for a change.
    Taken,
    Write(KvWrite),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeysError {
    #[error("Existing key does not match lock use")]
    NotExclusive,
    #[error("Existing key does not match semaphore use")]
    NotSemaphore,
    #[error("semaphore limit conflict (lock: {stored}, local: {wanted})")]
    Limit { stored: usize, wanted: usize },
    #[error("lock decoding failed: {0}")]
    Invalid(String),
}

/// The value of the shared key of a semaphore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SemaphoreRecord {
    limit: usize,
    /// Sessions. The values have no meaning.
    #[serde(default)]
    holders: Option<BTreeMap<String, bool>>,
}

impl LockKeys {
    pub(super) fn new(prefix: &str, limit: usize) -> Self {
        match limit {
            1 => Self::Exclusive { key: join(prefix, LOCK) },
            _ => Self::Semaphore { prefix: join(prefix, ""), limit },
        }
    }

    /// Returns the next step to acquire the lock.
    pub(super) fn acquire(
        &self,
        entries: &[KvEntry],
        session: &str,
    ) -> Result<AcquireStep, KeysError> {
        let (prefix, limit) = match self {
            Self::Exclusive { key } => return acquire_exclusive(key, entries, session),
            Self::Semaphore { prefix, limit } => (prefix, *limit),
        };
        let own = join(prefix, session);
        if !entries.iter().any(|entry| entry.key == own && entry.is_locked_by(session)) {
            return Ok(AcquireStep::Write(KvWrite::Acquire { key: own, flags: SEMAPHORE }));
        }
        let (index, mut holders) = live_holders(prefix, limit, entries)?;
        if holders.contains_key(session) {
            return Ok(AcquireStep::Held { fence: None });
        }
        if holders.len() >= limit {
            return Ok(AcquireStep::Taken);
        }
        holders.insert(session.to_owned(), true);
        Ok(AcquireStep::Write(set_holders(prefix, limit, holders, index)?))
    }

    /// Returns the next step to release the lock, and to remove its keys if nobody else uses it.
    /// Returns `None` if nothing is left to do.
    pub(super) fn release(
        &self,
        entries: &[KvEntry],
        session: &str,
    ) -> Result<Option<KvWrite>, KeysError> {
        let (prefix, limit) = match self {
            Self::Exclusive { key } => return release_exclusive(key, entries, session),
            Self::Semaphore { prefix, limit } => (prefix, *limit),
        };
        let (index, mut holders) = live_holders(prefix, limit, entries)?;
        if holders.remove(session).is_some() {
            return set_holders(prefix, limit, holders, index).map(Some);
        }
        let own = join(prefix, session);
        if entries.iter().any(|entry| entry.key == own) {
            return Ok(Some(KvWrite::Delete { key: own, index: None }));
        }
        let is_unused = index != 0 && holders.is_empty();
        let key = join(prefix, LOCK);
        Ok(is_unused.then_some(KvWrite::Delete { key, index: Some(index) }))
    }
}

fn acquire_exclusive(
    key: &str,
    entries: &[KvEntry],
    session: &str,
) -> Result<AcquireStep, KeysError> {
    Ok(match find_exclusive(key, entries)? {
        Some(entry) if entry.is_locked_by(session) => AcquireStep::Held { fence: entry.lock_fence },
        Some(entry) if entry.is_locked() => AcquireStep::Taken,
        _ => AcquireStep::Write(KvWrite::Acquire { key: key.to_owned(), flags: EXCLUSIVE }),
    })
}

fn release_exclusive(
    key: &str,
    entries: &[KvEntry],
    session: &str,
) -> Result<Option<KvWrite>, KeysError> {
    let key = key.to_owned();
    Ok(match find_exclusive(&key, entries)? {
        Some(entry) if entry.is_locked_by(session) => {
            Some(KvWrite::Release { key, flags: EXCLUSIVE })
        }
        Some(entry) if !entry.is_locked() => {
            Some(KvWrite::Delete { key, index: Some(entry.modify_index) })
        }
        _ => None,
    })
}

fn find_exclusive<'a>(key: &str, entries: &'a [KvEntry]) -> Result<Option<&'a KvEntry>, KeysError> {
    match entries.iter().find(|entry| entry.key == key) {
        Some(entry) if entry.flags != EXCLUSIVE => Err(KeysError::NotExclusive),
        found => Ok(found),
    }
}

/// Returns the index of the shared key of a semaphore, 0 if it does not exist, and the holders that
/// still have a session.
fn live_holders(
    prefix: &str,
    limit: usize,
    entries: &[KvEntry],
) -> Result<(u64, BTreeMap<String, bool>), KeysError> {
    let key = join(prefix, LOCK);
    let Some(entry) = entries.iter().find(|entry| entry.key == key) else {
        return Ok((0, BTreeMap::new()));
    };
    if entry.flags != SEMAPHORE {
        return Err(KeysError::NotSemaphore);
    }
    let value = wrapped_base64::decode(entry.base64())
        .map_err(|error| KeysError::Invalid(error.to_string()))?;
    if value.is_empty() {
        return Ok((entry.modify_index, BTreeMap::new()));
    }
    let record: SemaphoreRecord =
        serde_json::from_slice(&value).map_err(|error| KeysError::Invalid(error.to_string()))?;
    if record.limit != limit {
        return Err(KeysError::Limit { stored: record.limit, wanted: limit });
    }
    let mut holders = record.holders.unwrap_or_default();
    holders.retain(|session, _| entries.iter().any(|entry| entry.is_locked_by(session)));
    Ok((entry.modify_index, holders))
}

fn set_holders(
    prefix: &str,
    limit: usize,
    holders: BTreeMap<String, bool>,
    index: u64,
) -> Result<KvWrite, KeysError> {
    let record = SemaphoreRecord { limit, holders: Some(holders) };
    let value = serde_json::to_string(&record);
    let value = value.map_err(|error| KeysError::Invalid(error.to_string()))?;
    Ok(KvWrite::Set { key: join(prefix, LOCK), flags: SEMAPHORE, value, index })
}

/// Joins and simplifies paths like Go's `path.Join`, so that both programs use the same keys.
fn join(prefix: &str, name: &str) -> String {
    let mut parts = Vec::new();
    for part in prefix.split('/').chain([name]) {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use base64::{Engine, engine::general_purpose::STANDARD};

    use super::*;

    fn entry(key: &str, flags: u64, value: &str, session: &str) -> KvEntry {
        KvEntry {
            key: key.to_owned(),
            value: Some(STANDARD.encode(value)),
            flags,
            session: Some(session.to_owned()).filter(|session| !session.is_empty()),
            modify_index: 9,
            ..KvEntry::default()
        }
    }

    fn set(value: &str, index: u64) -> KvWrite {
        let key = "a/.lock".to_owned();
        let value = value.to_owned();
        KvWrite::Set { key, flags: SEMAPHORE, value, index }
    }

    #[test]
    fn keys_are_those_of_consul() {
        for (prefix, key) in [
            ("a/b", "a/b/.lock"),
            ("a//b/", "a/b/.lock"),
            ("a/./b/../c", "a/c/.lock"),
            ("../a", "../a/.lock"),
            ("", ".lock"),
        ] {
            assert_eq!(LockKeys::new(prefix, 1), LockKeys::Exclusive { key: key.to_owned() });
        }
        let prefix = "a/b".to_owned();
        assert_eq!(LockKeys::new("a/b/", 3), LockKeys::Semaphore { prefix, limit: 3 });
    }

    #[test]
    fn contender_of_a_semaphore_locks_its_key_and_then_adds_itself() {
        let keys = LockKeys::new("a", 2);
        let own = KvWrite::Acquire { key: "a/s1".to_owned(), flags: SEMAPHORE };
        assert_eq!(keys.acquire(&[], "s1"), Ok(AcquireStep::Write(own)));
        let mut entries = vec![entry("a/s1", SEMAPHORE, "", "s1")];
        let first = set(r#"{"Limit":2,"Holders":{"s1":true}}"#, 0);
        assert_eq!(keys.acquire(&entries, "s1"), Ok(AcquireStep::Write(first)));

        // s2 has ended, s3 lives.
        entries.push(entry("a/s3", SEMAPHORE, "", "s3"));
        let record = r#"{"Limit":2,"Holders":{"s2":true,"s3":true}}"#;
        entries.push(entry("a/.lock", SEMAPHORE, record, ""));
        let second = set(r#"{"Limit":2,"Holders":{"s1":true,"s3":true}}"#, 9);
        assert_eq!(keys.acquire(&entries, "s1"), Ok(AcquireStep::Write(second)));
        entries.push(entry("a/s2", SEMAPHORE, "", "s2"));
        assert_eq!(keys.acquire(&entries, "s1"), Ok(AcquireStep::Taken));
        assert_eq!(keys.acquire(&entries, "s3"), Ok(AcquireStep::Held { fence: None }));
    }

    #[test]
    fn holder_of_a_semaphore_removes_itself_and_the_last_one_the_semaphore() {
        let keys = LockKeys::new("a", 2);
        let record = r#"{"Limit":2,"Holders":{"s1":true}}"#;
        let own = entry("a/s1", SEMAPHORE, "", "s1");
        let entries = [entry("a/.lock", SEMAPHORE, record, ""), own.clone()];
        let empty = set(r#"{"Limit":2,"Holders":{}}"#, 9);
        assert_eq!(keys.release(&entries, "s1"), Ok(Some(empty)));
        let lock = entry("a/.lock", SEMAPHORE, r#"{"Limit":2,"Holders":{}}"#, "");
        let delete = |key: &str, index| KvWrite::Delete { key: key.to_owned(), index };
        let released = keys.release(&[lock.clone(), own], "s1");
        assert_eq!(released, Ok(Some(delete("a/s1", None))));
        let released = keys.release(&[lock], "s1");
        assert_eq!(released, Ok(Some(delete("a/.lock", Some(9)))));
        assert_eq!(keys.release(&[], "s1"), Ok(None));
    }

    #[test]
    fn conflicting_uses_are_errors() {
        let exclusive = LockKeys::new("a", 1);
        let semaphore = LockKeys::new("a", 2);
        let own = entry("a/s1", SEMAPHORE, "", "s1");
        let acquire = |keys: &LockKeys, flags, value| {
            let entries = [entry("a/.lock", flags, value, ""), own.clone()];
            keys.acquire(&entries, "s1").map_err(|error| error.to_string())
        };
        for (keys, flags, value, error) in [
            (&exclusive, SEMAPHORE, "", "Existing key does not match lock use"),
            (&semaphore, EXCLUSIVE, "", "Existing key does not match semaphore use"),
            (
                &semaphore,
                SEMAPHORE,
                r#"{"Limit":3,"Holders":null}"#,
                "semaphore limit conflict (lock: 3, local: 2)",
            ),
        ] {
            assert_eq!(acquire(keys, flags, value), Err(error.to_owned()));
        }
        let error = acquire(&semaphore, SEMAPHORE, "no JSON").unwrap_err();
        assert!(error.starts_with("lock decoding failed: "), "{error}");
    }
}
