//! Collects items into a B-tree without sorting them first.
//!
//! `collect()` sorts the items for a `BTreeMap` or a `BTreeSet`, and the compiler generates the whole stable
//! sort again for each such map and each type of set: about 10 KB of machine code every time. Insertion
//! reuses the code that most trees have anyway. `collect()` is faster for thousands of items that are
//! already sorted, so use it where that time matters.

use std::collections::{BTreeMap, BTreeSet};

pub trait CollectTree: Iterator + Sized {
    /// Of several pairs with the same key, the last value stays.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }
}

impl<I: Iterator> CollectTree for I {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_trees_equal_the_result_of_collect(pairs: Vec<(u8, u8)>) {
            assert_eq!(pairs.iter().copied().collect_map(), pairs.iter().copied().collect());
            assert_eq!(pairs.iter().collect_set(), pairs.iter().collect());
        }
    }
}
