//! The revisions of a setup directory, and the lock file that lists them.
//!
//! ```text
//! 1-5f0c2a91 --- 2-e41b7730 -+- 3-09aa6c1d     builds on 1 and 2
//!                            +- 3-b7d2f504     has diverged from the other revision 3
//! ```
//!
//! The lock file has no secret, so git tracks it, and two diverged copies end in a conflict. A bundle
//! keeps its revision until its content changes, so that adding a client changes no other bundle.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::secrets::SecretsRevision;

pub(super) const LOCK_FILE: &str = "federation.lock";

/// A revision with its predecessors, the oldest first. Never empty in a file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RevisionHistory(Vec<String>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct LockFile {
    pub revisions: RevisionHistory,
    /// The secrets that belong to the last revision.
    pub secrets: SecretsRevision,
    pub bundles: BTreeMap<String, BundleStamp>,
}

/// The last change of a bundle.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct BundleStamp {
    pub revision: String,
    pub digest: String,
    /// The modification time of its files, in seconds since 1970. It rises with each change, because
    /// Ansible skips a file whose size and time are the same.
    pub time: u64,
}

impl RevisionHistory {
    pub(super) fn latest(&self) -> &str {
        self.0.last().map_or("", String::as_str)
    }

    /// Returns the history as it was at `revision`.
    pub(super) fn until(&self, revision: &str) -> Self {
        let later = self.0.iter().rev().take_while(|other| *other != revision).count();
        Self(self.0[..self.0.len() - later].to_vec())
    }

    /// Fails unless this history contains the revision that `holder` already has.
    pub(super) fn ensure_builds_on(&self, revision: &str, holder: &str) -> anyhow::Result<()> {
        ensure!(
            self.0.iter().any(|own| own == revision),
            "{holder} has revision {revision}, but revision {} of your directory is older or has diverged. \
             Run \"git pull\", fetch the latest secrets/, and render again. If you have reverted {LOCK_FILE}, \
             restore its latest version. Only if that revision is lost or was discarded, add -force, which \
             undoes its changes",
            self.latest()
        );
        Ok(())
    }

    fn extended(&self) -> Self {
        let revision = format!("{}-{:08x}", self.0.len() + 1, Uuid::new_v4().as_fields().0);
        Self([&self.0[..], &[revision]].concat())
    }
}

impl LockFile {
    /// Tells whether the last revision has these secrets, and bundles with these digests.
    pub(super) fn matches(
        &self,
        secrets: SecretsRevision,
        digests: &BTreeMap<&str, String>,
    ) -> bool {
        let stamped = self.bundles.iter().map(|(name, stamp)| (name.as_str(), &stamp.digest));
        self.secrets == secrets && stamped.eq(digests.iter().map(|(name, digest)| (*name, digest)))
    }

    /// Returns the lock file for these secrets and bundles. It has a new revision if they have changed.
    pub(super) fn updated(
        previous: Option<Self>,
        secrets: SecretsRevision,
        digests: BTreeMap<&str, String>,
        now: u64,
    ) -> Self {
        let (revisions, mut stamps) = match previous {
            Some(lock) if lock.matches(secrets, &digests) => return lock,
            Some(lock) => (lock.revisions.extended(), lock.bundles),
            None => (RevisionHistory::default().extended(), BTreeMap::new()),
        };

        let mut bundles = BTreeMap::new();
        for (name, digest) in digests {
            let stamp = match stamps.remove(name) {
                Some(old) if old.digest == digest => old,
                old => {
                    let time = old.map_or(now, |old| now.max(old.time + 1));
                    BundleStamp { revision: revisions.latest().to_owned(), digest, time }
                }
            };
            bundles.insert(name.to_owned(), stamp);
        }
        Self { revisions, secrets, bundles }
    }
}
