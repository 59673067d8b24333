//! The keys in the order of their last changes. The last change below a prefix is found without
//! visiting all keys there: after each write, many watchers and other datacenters ask for it.

use imbl::OrdSet;

use super::KvKey;

/// Keys with the indexes of their changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct KeysByIndex(OrdSet<(u64, KvKey)>);

impl KeysByIndex {
    /// Moves a key from its previous index, if it had one.
    pub(super) fn replace(&mut self, key: &KvKey, previous: Option<u64>, index: u64) {
        if previous != Some(index) {
            previous.iter().for_each(|previous| self.remove(key, *previous));
            self.0.insert((index, key.clone()));
        }
    }

    pub(super) fn remove(&mut self, key: &KvKey, index: u64) {
        self.0.remove(&(index, key.clone()));
    }

    /// Returns the keys that were changed after an index, in the order of the changes.
    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = (u64, &KvKey)> {
        let from = (index.saturating_add(1), KvKey::default());
        self.0.range(from..).map(|(index, key)| (*index, key))
    }

    /// Returns the keys that were changed up to and including an index.
    pub(super) fn up_to(&self, index: u64) -> impl Iterator<Item = &KvKey> {
        self.0.iter().take_while(move |(changed, _)| *changed <= index).map(|(_, key)| key)
    }

    /// Returns the highest index of the matching keys. `matching` are their indexes, in any order.
    ///
    /// Searches them and the newest changes at the same time, so it takes only as long as the shorter
    /// search.
    pub(super) fn last(
        &self,
        matches: impl Fn(&KvKey) -> bool,
        matching: impl Iterator<Item = u64>,
    ) -> Option<u64> {
        let mut newest = self.0.iter().rev();
        let mut highest = None;
        for index in matching {
            if let Some((index, _)) = newest.next().filter(|(_, key)| matches(key)) {
                return Some(*index);
            }
            highest = highest.max(Some(index));
        }
        highest
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the last index below `prefix` among keys with equal numbers below `a/` and `b/`, and how
    /// many keys were visited.
    fn last(keys: u64, last_changed: &str, prefix: &str) -> (Option<u64>, u64) {
        let mut table = KeysByIndex::default();
        let names =
            (0..keys).flat_map(|number| [format!("a/{number:04}"), format!("b/{number:04}")]);
        let names: Vec<KvKey> = names.map(KvKey::from).collect();
        for (name, index) in names.iter().zip(1..) {
            table.replace(name, None, index);
        }
        let previous = names.iter().position(|it| **it == *last_changed);
        let index = 2 * keys + 1;
        table.replace(&last_changed.into(), previous.map(|at| at as u64 + 1), index);
        let visited = Cell::new(0);
        let matching = names.iter().zip(1..).filter(|(name, _)| name.starts_with(prefix));
        let matching = matching.map(|(name, at)| if **name == *last_changed { index } else { at });
        let matching = matching.inspect(|_| visited.set(visited.get() + 1));
        (table.last(|key| key.starts_with(prefix), matching), visited.get())
    }

    #[test]
    fn the_last_change_is_found_without_visiting_all_keys() {
        for keys in [10, 1_000] {
            assert_eq!(last(keys, "a/0005", "a/"), (Some(2 * keys + 1), 1));
            assert_eq!(last(keys, "a/0005", "b/"), (Some(2 * keys), 2));
            assert_eq!(last(keys, "b/0009", "a/0000"), (Some(1), 1));
            assert_eq!(last(keys, "b/0009", "c"), (None, 0));
        }
    }
}
