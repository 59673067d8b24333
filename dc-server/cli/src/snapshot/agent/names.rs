//! Names of stored snapshots, and which ones are deleted.
//!
//! A name contains the datacenter and the time: `consul-dc1-1766309082123456789.snap`. Scripts and
//! permissions for Consul's `consul-*.snap` apply to it. Several datacenters can use the same
//! storage, and files with other names, such as those of Consul, are never deleted.

use std::time::Duration;

/// Digits of a Unix time in nanoseconds, from 2001 to 2286.
const ID_LEN: usize = 19;

/// A file or object in the storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StoredFile {
    pub(super) name: String,
    /// In bytes.
    pub(super) len: u64,
}

/// Returns the beginning of the names of all snapshots of a datacenter.
pub(super) fn prefix(datacenter: &str) -> String {
    format!("consul-{datacenter}-")
}

/// Returns the name of a snapshot. `id` is the Unix time in nanoseconds.
pub(super) fn name(datacenter: &str, id: u64) -> String {
    format!("{}{id:0ID_LEN$}.snap", prefix(datacenter))
}

/// Returns the ID in the name of a snapshot; `None` if it is another file.
fn id(datacenter: &str, name: &str) -> Option<u64> {
    let id = name.strip_prefix(&prefix(datacenter))?.strip_suffix(".snap")?;
    let is_id = id.len() == ID_LEN && id.bytes().all(|byte| byte.is_ascii_digit());
    if is_id { id.parse().ok() } else { None }
}

/// Returns how long to wait for the next snapshot. Without this, an agent that restarts again and
/// again would replace all old snapshots with new ones.
pub(super) fn first_pause(
    datacenter: &str,
    stored: &[StoredFile],
    now: u64,
    interval: Duration,
) -> Duration {
    let newest = stored.iter().filter_map(|file| id(datacenter, &file.name)).max();
    newest.map_or(Duration::ZERO, |newest| {
        interval.saturating_sub(Duration::from_nanos(now.saturating_sub(newest)))
    })
}

/// Returns the names of the snapshots to delete, so that the newest `retain` ones remain; `None` if
/// the snapshot that was just saved is not stored completely.
pub(super) fn expired(
    datacenter: &str,
    stored: &[StoredFile],
    saved: &StoredFile,
    retain: usize,
) -> Option<Vec<String>> {
    if !stored.contains(saved) {
        return None;
    }
    let others = stored.iter().filter(|file| file.name != saved.name);
    let mut ids: Vec<u64> = others.filter_map(|file| id(datacenter, &file.name)).collect();
    ids.sort_unstable_by(|a, b| b.cmp(a));
    Some(ids.into_iter().skip(retain.saturating_sub(1)).map(|id| name(datacenter, id)).collect())
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    const T: u64 = 1_766_309_082_123_456_789;

    fn file(name: impl Into<String>) -> StoredFile {
        StoredFile { name: name.into(), len: 7 }
    }

    #[test]
    fn the_oldest_snapshots_are_deleted() {
        let stored: Vec<_> = [3, 1, 4, 2].map(|n| file(name("dc1", T + n))).into();
        let deleted = |retain| expired("dc1", &stored, &stored[2], retain).unwrap();
        assert_eq!(deleted(2), [name("dc1", T + 2), name("dc1", T + 1)]);
        assert_eq!(deleted(1).len(), 3);
        assert_eq!(deleted(9), [""; 0]);
    }

    #[test]
    fn foreign_files_are_never_deleted() {
        let mut stored: Vec<_> = [
            "consul-1479360073448728784.snap",
            "consul-dc2-1479360073448728784.snap",
            "consul-dc1-1-1479360073448728784.snap",
            "consul-dc1-before-upgrade.snap",
            "consul-dc1-2024.snap",
            "consul-dc1-1479360073448728784.snap.gz",
            "consul-dc1-+479360073448728784.snap",
        ]
        .map(file)
        .into();
        let saved = file(name("dc1", T));
        stored.push(saved.clone());
        assert_eq!(expired("dc1", &stored, &saved, 1), Some(vec![]));
    }

    #[test]
    fn nothing_is_deleted_if_the_new_snapshot_is_incomplete() {
        let old = file(name("dc1", T));
        let saved = file(name("dc1", T + 1));
        assert_eq!(expired("dc1", slice::from_ref(&old), &saved, 1), None);
        let partial = StoredFile { len: 3, ..saved.clone() };
        assert_eq!(expired("dc1", &[old, partial], &saved, 1), None);
    }

    #[test]
    fn the_saved_snapshot_remains_after_the_clock_was_set_back() {
        let future = file(name("dc1", T + 9));
        let saved = file(name("dc1", T));
        let stored = [future.clone(), saved.clone()];
        assert_eq!(expired("dc1", &stored, &saved, 1), Some(vec![future.name]));
    }

    #[test]
    fn a_restart_does_not_shorten_the_interval() {
        let hour = Duration::from_secs(3600);
        let pause = |stored: &[StoredFile], now| first_pause("dc1", stored, now, hour);
        let stored = [file(name("dc1", T)), file("consul-dc1-x.snap")];
        assert_eq!(pause(&stored, T + 600_000_000_000), hour - Duration::from_secs(600));
        assert_eq!(pause(&stored, T + 4_000_000_000_000), Duration::ZERO);
        assert_eq!(pause(&stored, T - 1), hour);
        assert_eq!(pause(&[file("other")], T), Duration::ZERO);
    }
}
