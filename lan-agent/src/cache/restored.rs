//! Answers to requests with a token, from before the agent was restarted.
//!
//! The cache file contains no tokens, only their hashes. An answer becomes available again when a
//! request has the same token.

use std::sync::Arc;

use api::acl::Secret;
use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use imbl::OrdMap;

use super::{CacheKey, file::SavedEntry};

/// Answers by the keys of the file, which contain the hashes of tokens.
#[derive(Default)]
pub(super) struct RestoredAnswers(ArcSwap<OrdMap<CacheKey, Arc<SavedEntry>>>);

impl RestoredAnswers {
    pub(super) fn add(&self, saved: SavedEntry) {
        let saved = Arc::new(saved);
        self.0.rcu(|all| all.update(saved.key.clone(), saved.clone()));
    }

    /// Removes the answer for a key, which contains the token itself.
    pub(super) fn take(&self, key: &CacheKey) -> Option<Arc<SavedEntry>> {
        if key.token.is_empty() || self.0.load().is_empty() {
            return None;
        }
        let key = for_file(key);
        let found = self.0.load().get(&key).cloned()?;
        self.0.rcu(|all| all.without(&key));
        Some(found)
    }

    /// Returns the answers that were not requested again yet.
    pub(super) fn all(&self) -> Vec<SavedEntry> {
        self.0.load().values().map(|saved| SavedEntry::clone(saved)).collect()
    }

    /// Removes answers that were last used before this time.
    pub(super) fn expire(&self, before_ms: u64) {
        if self.0.load().values().any(|saved| saved.read_ms < before_ms) {
            self.0.rcu(|all| {
                let used = all.iter().filter(|(_, saved)| saved.read_ms >= before_ms);
                used.map(|(key, saved)| (key.clone(), saved.clone())).collect::<OrdMap<_, _>>()
            });
        }
    }
}

/// Returns a key as it is saved: with the hash of the token instead of the token. Tokens are
/// random, so they cannot be guessed from the hash.
pub(super) fn for_file(key: &CacheKey) -> CacheKey {
    if key.token.is_empty() {
        return key.clone();
    }
    let hash = digest(&SHA256, key.token.expose().as_bytes());
    let hash = HEXLOWER.encode(hash.as_ref());
    CacheKey { token: Secret::new(format!("sha256:{hash}")), ..key.clone() }
}
