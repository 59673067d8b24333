//! Lists of keys, and the indexes of their last changes.

use std::ops::ControlFlow;

use bytes::Bytes;
use state::kv::{KvEntry, KvKey, KvTable};

use super::{json, visibility::Visibility};

/// Returns the entries below a prefix; `None` if there are no visible ones.
pub(super) fn list(kv: &KvTable, prefix: &str, visibility: &Visibility<'_>) -> Option<Bytes> {
    let all = kv.entries_below(prefix).map(|(key, entry)| (&**key, &**entry));
    if visibility.shows_all() {
        all.clone().next()?;
        return Some(json::entries(all));
    }
    let visible: Vec<(&str, &KvEntry)> = all.filter(|(key, _)| visibility.shows_key(key)).collect();
    visible.first()?;
    Some(json::entries(visible.into_iter()))
}

/// Returns the keys below a prefix, up to and including the first separator after it. A group of
/// keys is visible if any of them is. Returns `None` if there are no visible ones.
pub(super) fn keys(
    kv: &KvTable,
    prefix: &str,
    separator: &str,
    visibility: &Visibility<'_>,
) -> Option<Bytes> {
    let mut list = json::StringList::default();
    let mut from = kv.entries_below(prefix).next().map(|(key, _)| key.clone())?;
    loop {
        let walked = kv.keys_from(&from, prefix).try_for_each(|key| {
            if !visibility.shows_key(key) {
                return ControlFlow::Continue(());
            }

            let rest = &key[prefix.len()..];
            match rest.find(separator).filter(|_| !separator.is_empty()) {
                None => {
                    list.push(key);
                    ControlFlow::Continue(())
                }
                Some(at) => {
                    let group = &key[..prefix.len() + at + separator.len()];
                    list.push(group);
                    ControlFlow::Break(kv.first_after_group(prefix, group).cloned())
                }
            }
        });

        match walked {
            ControlFlow::Break(Some(next)) => from = next,
            ControlFlow::Break(None) | ControlFlow::Continue(()) => return list.finish(),
        }
    }
}

/// Returns the keys that [`keys`] visits for a token that can read all of them: one of each group.
pub(super) fn visited<'a>(
    kv: &'a KvTable,
    prefix: &'a str,
    separator: &'a str,
) -> impl Iterator<Item = &'a KvKey> {
    let first = kv.keys_from(prefix, prefix).next();
    std::iter::successors(first, move |key| {
        let rest = &key[prefix.len()..];
        match rest.find(separator).filter(|_| !separator.is_empty()) {
            Some(at) => kv.first_after_group(prefix, &key[..prefix.len() + at + separator.len()]),
            None => kv.keys_from(key, prefix).nth(1),
        }
    })
}

/// Returns the index of a key's last change.
pub(super) fn index_of(kv: &KvTable, key: &str, visibility: &Visibility<'_>) -> u64 {
    match kv.get(key) {
        Some(entry) => entry.modify_index,
        None if visibility.shows_all() => kv.index_of(key),
        None => {
            let deleted = kv.tombstones(key).next().filter(|(deleted, _)| ***deleted == *key);
            deleted.map_or(kv.reaped(), |(_, index)| index)
        }
    }
}

/// Returns the index of the last visible change below a prefix, and whether there are visible keys.
///
/// If nothing is visible, the index of the table would reveal changes of other keys. The index of
/// the removed tombstones is at least as high as that of any deletion that is no longer known.
pub(super) fn index_below(kv: &KvTable, prefix: &str, visibility: &Visibility<'_>) -> (u64, bool) {
    if visibility.shows_all() {
        return (kv.index_below(prefix), kv.entries_below(prefix).next().is_some());
    }
    let index = kv.last_change(prefix, |key| visibility.shows_key(key));
    let has_keys = kv.entries_below(prefix).any(|(key, _)| visibility.shows_key(key));
    (index.unwrap_or(kv.reaped()), has_keys)
}
