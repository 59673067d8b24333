//! The file that preserves the cache across restarts.
//!
//! ```text
//! "causeway cache 1\n"  then for each entry: length (u32) | CRC-32 (u32) | named map
//! ```
//!
//! A later entry replaces an earlier one with the same key. Numbers are little-endian. Reading stops at the first invalid entry and reports the number of
//! lost bytes. Files of another version are ignored. Tokens are saved as hashes ([`super::restored`]).

use std::{
    fs::OpenOptions,
    io::{self, Write},
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use api::rpc::{Answer, AnswerMeta, AnswerOutcome, Consistency};
use bytes::Bytes;
use host::files;
use parking_lot::Mutex;
use primitives::msgpack;
use serde::{Deserialize, Serialize};
use tracing::{debug, info, warn};

use super::{BYTES_MAX, Cache, CacheKey, entry::CacheEntry, restored};

/// Maximum file size: all entries with their overhead.
const FILE_LEN_MAX: u64 = 2 * BYTES_MAX as u64;

const HEADER: &[u8] = b"causeway cache 1\n";

/// Length and checksum before each entry.
const FRAME_LEN: usize = 8;

pub(super) struct CacheFile {
    pub(super) path: PathBuf,
    /// The last write error, so that it is logged only once. Locked from reading the entries until they are
    /// written.
    pub(super) failed: Mutex<Option<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedEntry {
    #[serde(flatten)]
    pub(super) key: CacheKey,
    pub(super) outcome: AnswerOutcome,
    pub(super) index: u64,
    pub(super) body: Bytes,
    /// When the answer was last certainly current, in milliseconds since 1970.
    #[serde(rename = "confirmed")]
    pub(super) confirmed_ms: u64,
    /// When the entry was last used, in milliseconds since 1970.
    #[serde(rename = "read")]
    pub(super) read_ms: u64,
    /// See [`super::entry::CacheEntry::is_token_known`].
    #[serde(rename = "token_known", default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_token_known: bool,
}

impl SavedEntry {
    pub(super) fn new(key: CacheKey, answer: &Answer, confirmed_ms: u64, read_ms: u64) -> Self {
        let Answer { outcome, meta, body } = answer.clone();
        Self { key, outcome, index: meta.index, body, confirmed_ms, read_ms, is_token_known: false }
    }

    pub(super) fn answer(&self) -> Answer {
        let meta = AnswerMeta {
            index: self.index,
            known_leader: Some(true),
            consistency: Consistency::Stale,
            ..AnswerMeta::default()
        };
        Answer { outcome: self.outcome, meta, body: self.body.clone() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum CacheFileError {
    #[error("not a cache file, or one of another version")]
    UnknownFormat,
    #[error("truncated entry, {0} bytes lost")]
    Truncated(usize),
    #[error("corrupt entry, {0} bytes lost")]
    Damaged(usize),
}

impl CacheFile {
    fn report(&self, written: io::Result<()>, failed: &mut Option<String>) {
        let error = written.err().map(|error| error.to_string());
        if *failed == error {
            return;
        }
        let path = self.path.display();
        match &error {
            Some(error) => {
                warn!(%path, %error, "could not save the cache; it will be lost on restart")
            }
            None => info!(%path, "saving the cache succeeded again"),
        }
        *failed = error;
    }
}

impl Cache {
    /// Loads the cache file. An unreadable file is ignored.
    pub(super) fn load(&self, now_ms: u64) {
        let Some(file) = &self.0.file else { return };
        let path = file.path.display();
        let content = match files::read(&file.path, FILE_LEN_MAX) {
            Ok(Some(content)) => content,
            Ok(None) => return,
            Err(error) => return warn!(%path, %error, "could not read the cache file"),
        };

        let (entries, error) = decode(&content);
        if let Some(error) = &error {
            warn!(%path, reason = %error, entries = entries.len(), "cache file partly unreadable");
        }

        debug!(%path, entries = entries.len(), "cache loaded");
        for saved in entries {
            self.restore(saved, now_ms);
        }

        // Entries that are appended after an invalid one could not be read.
        if error.is_some() {
            self.save(now_ms, true);
        }
    }

    fn restore(&self, saved: SavedEntry, now_ms: u64) {
        if !saved.key.token.is_empty() {
            return self.0.restored.add(saved);
        }
        let entry = self.get_or_insert(&saved.key, now_ms);
        entry.touch(saved.read_ms.min(now_ms));
        self.change(&entry, || entry.restore(&saved, now_ms));
    }

    /// Writes the file if something has changed. Blocks.
    pub(crate) fn save(&self, now_ms: u64, force: bool) {
        let Some(file) = &self.0.file else { return };
        let mut failed = file.failed.lock();
        if let Some(content) = self.content(now_ms, force) {
            file.report(files::replace(&file.path, &content), &mut failed);
        }
    }

    pub(crate) fn has_file(&self) -> bool {
        self.0.file.is_some()
    }

    /// Replaces the answer of an entry, first in the file. Blocks.
    pub(crate) fn append(&self, entry: &Arc<CacheEntry>, answer: &Answer, now_ms: u64) {
        let Some(file) = &self.0.file else { return };
        let before = entry.answer();
        let mut failed = file.failed.lock();
        let saved = SavedEntry::new(restored::for_file(&entry.key), answer, now_ms, now_ms);
        let content = encode([saved].into_iter());
        let written = match OpenOptions::new().append(true).open(&file.path) {
            Ok(mut open) => {
                open.write_all(&content[HEADER.len()..]).and_then(|()| open.sync_data())
            }
            Err(_) => files::replace(&file.path, &content),
        };
        file.report(written, &mut failed);
        // The caller may have stopped waiting, and received a later answer.
        if entry.answer() == before {
            self.replace(entry, answer, now_ms);
        }
    }

    /// Returns the new content of the file; `None` if it is up to date.
    pub(super) fn content(&self, now_ms: u64, force: bool) -> Option<Vec<u8>> {
        let table = self.0.table.load_full();
        let changed = table.values().filter(|entry| entry.unsaved.swap(false, Relaxed)).count();
        if changed == 0 && !force {
            return None;
        }
        let cached = table.values().filter_map(|entry| {
            let key = restored::for_file(&entry.key);
            let confirmed_ms = entry.confirmed_ms(now_ms);
            let saved = SavedEntry::new(key, &*entry.answer()?, confirmed_ms, entry.last_used_ms());
            Some(SavedEntry { is_token_known: entry.is_token_known(), ..saved })
        });
        Some(encode(cached.chain(self.0.restored.all())))
    }
}

fn encode(entries: impl Iterator<Item = SavedEntry>) -> Vec<u8> {
    let mut file = HEADER.to_vec();
    for entry in entries {
        let Ok(record) = msgpack::encode(&entry) else { continue };
        let Ok(len) = u32::try_from(record.len()) else { continue };
        file.extend(len.to_le_bytes());
        file.extend(crc32fast::hash(&record).to_le_bytes());
        file.extend(record);
    }
    file
}

/// Decodes all entries before the first invalid one. Also returns why reading stopped early.
fn decode(file: &[u8]) -> (Vec<SavedEntry>, Option<CacheFileError>) {
    let Some(mut rest) = file.strip_prefix(HEADER) else {
        return (Vec::new(), Some(CacheFileError::UnknownFormat));
    };
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let Some((checksum, record)) = split_record(rest) else {
            return (entries, Some(CacheFileError::Truncated(rest.len())));
        };
        let is_intact = crc32fast::hash(record) == checksum;
        let Some(Ok(entry)) = is_intact.then(|| msgpack::decode(record)) else {
            return (entries, Some(CacheFileError::Damaged(rest.len())));
        };
        entries.push(entry);
        rest = &rest[FRAME_LEN + record.len()..];
    }
    (entries, None)
}

/// Splits the first entry into its checksum and its bytes.
fn split_record(rest: &[u8]) -> Option<(u32, &[u8])> {
    let (len, rest) = rest.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let len = usize::try_from(u32::from_le_bytes(*len)).ok()?;
    Some((u32::from_le_bytes(*checksum), rest.get(..len)?))
}

#[cfg(test)]
mod tests {
    use api::{
        acl::Secret,
        catalog::{AnswerFormat, CatalogLookup, LookupSubject, Selection},
    };
    use proptest::prelude::*;

    use super::*;

    fn saved(service: &str, body: &'static [u8]) -> SavedEntry {
        let subject = LookupSubject::Health { service: service.into(), passing: true };
        let lookup =
            CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
        let dc = Some("dc2".parse().unwrap());
        SavedEntry {
            key: CacheKey { dc, token: Secret::default(), lookup: lookup.into() },
            outcome: AnswerOutcome::Found,
            index: 7,
            body: Bytes::from_static(body),
            confirmed_ms: 1,
            read_ms: 2,
            is_token_known: true,
        }
    }

    #[test]
    fn saved_entries_are_read_back() {
        let entries = [saved("web", b"[1]"), saved("db", b""), saved("\u{fc}", b"\xff\x00")];
        let file = encode(entries.iter().cloned());
        assert_eq!(decode(&file), (entries.to_vec(), None));
        assert_eq!(entries[0].answer().body, "[1]");
    }

    #[test]
    fn truncated_file_yields_complete_entries() {
        let entries = [saved("web", b"[1]"), saved("db", b"[2]")];
        let one = encode(entries[..1].iter().cloned()).len();
        let file = encode(entries.iter().cloned());
        for len in HEADER.len()..file.len() {
            let (read, error) = decode(&file[..len]);
            let whole = usize::from(len >= one);
            assert_eq!(read, entries[..whole], "{len}");
            let ends_well = len == HEADER.len() || len == one;
            assert_eq!(error.is_none(), ends_well, "{len}");
        }
    }

    #[test]
    fn file_of_other_version_is_ignored() {
        for file in [&b""[..], b"causeway cache 2\n", b"causeway cache 1", b"\xff\xff\xff\xff"] {
            assert_eq!(decode(file), (Vec::new(), Some(CacheFileError::UnknownFormat)));
        }
    }

    #[test]
    fn unknown_fields_are_ignored() {
        #[derive(Serialize)]
        struct Later {
            #[serde(flatten)]
            saved: SavedEntry,
            later: u64,
        }
        let record = msgpack::encode(&Later { saved: saved("web", b"x"), later: 1 }).unwrap();
        let mut file = HEADER.to_vec();
        file.extend((record.len() as u32).to_le_bytes());
        file.extend(crc32fast::hash(&record).to_le_bytes());
        file.extend(record);
        assert_eq!(decode(&file), (vec![saved("web", b"x")], None));
    }

    proptest! {
        #[test]
        fn corrupt_bytes_are_detected(at in 0usize..1000, flip in 1u8..) {
            let entries = [saved("web", b"[1]"), saved("db", b"[2]")];
            let mut file = encode(entries.iter().cloned());
            let at = at % file.len();
            file[at] ^= flip;
            let (read, error) = decode(&file);
            prop_assert!(error.is_some());
            prop_assert!(read.iter().zip(&entries).all(|(read, entry)| read == entry));
        }

        #[test]
        fn decoding_never_panics(bytes: Vec<u8>) {
            let file = [HEADER, &bytes].concat();
            decode(&file);
        }
    }
}
