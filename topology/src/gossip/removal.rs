//! Datacenters that were removed from the federation and can't rejoin until the removal is lifted.
//!
//! For each datacenter, the latest [`DatacenterRemoval`] wins, whether it removes the datacenter or
//! lifts the removal. All members store all of them, send them with their full state and merge
//! newer ones, so they converge in any order. Removals don't expire, because a partitioned
//! datacenter can return after any time.
//!
//! At most [`REMOVALS_MAX`] are stored. Beyond that, the oldest are dropped, lifted ones first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{member::LABEL_LEN_MAX, name::Datacenter};

/// Maximum number of stored removals, including lifted ones. A federation has dozens of
/// datacenters, which are rarely renamed.
pub const REMOVALS_MAX: usize = 256;

/// Removal of a datacenter, or the end of its removal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DatacenterRemoval {
    pub dc: Datacenter,
    /// Time in milliseconds since 1970; higher than that of all removals that the author knew for
    /// this datacenter.
    pub at_ms: u64,
    /// Whether the removal is lifted, so that the datacenter can rejoin.
    #[serde(default)]
    pub is_lifted: bool,
    /// The server on which this was requested: `node.dc`.
    #[serde(default)]
    pub by: String,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct DatacenterRemovals(BTreeMap<Datacenter, DatacenterRemoval>);

impl DatacenterRemovals {
    /// Merges a removal from another node or an earlier run. Returns whether it was new and is now
    /// stored; a removal whose `by` is too long is ignored.
    pub(crate) fn merge(&mut self, removal: DatacenterRemoval) -> bool {
        let rank =
            |removal: &DatacenterRemoval| (removal.at_ms, removal.is_lifted, removal.by.clone());
        let is_new = self.0.get(&removal.dc).is_none_or(|known| rank(known) < rank(&removal));
        if !is_new || removal.by.len() > LABEL_LEN_MAX {
            return false;
        }
        let dc = removal.dc.clone();
        self.0.insert(dc.clone(), removal);
        self.evict_oldest();
        self.0.contains_key(&dc)
    }

    /// Records a removal that was requested on this node. Returns it with a time that is later than
    /// that of the datacenter's known removal, so that it wins even if this node's clock is behind.
    pub(crate) fn record(&mut self, removal: DatacenterRemoval) -> DatacenterRemoval {
        let after = self.0.get(&removal.dc).map_or(0, |known| known.at_ms.saturating_add(1));
        let removal = DatacenterRemoval { at_ms: removal.at_ms.max(after), ..removal };
        self.0.insert(removal.dc.clone(), removal.clone());
        self.evict_oldest();
        removal
    }

    pub(crate) fn is_removed(&self, dc: &Datacenter) -> bool {
        self.0.get(dc).is_some_and(|known| !known.is_lifted)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &DatacenterRemoval> {
        self.0.values()
    }

    fn evict_oldest(&mut self) {
        while self.0.len() > REMOVALS_MAX {
            let oldest = self.0.values().min_by_key(|removal| (!removal.is_lifted, removal.at_ms));
            let Some(dc) = oldest.map(|removal| removal.dc.clone()) else { return };
            self.0.remove(&dc);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn removal_of(dc: u16, at_ms: u64, is_lifted: bool) -> DatacenterRemoval {
        let dc = Datacenter::new(format!("dc{dc}")).unwrap();
        DatacenterRemoval { dc, at_ms, is_lifted, by: "a1.dc1".to_owned() }
    }

    fn to_vec(removals: &DatacenterRemovals) -> Vec<DatacenterRemoval> {
        removals.iter().cloned().collect()
    }

    #[test]
    fn the_latest_removal_wins() {
        let mut removals = DatacenterRemovals::default();
        let dc2 = "dc2".parse().unwrap();
        assert!(removals.merge(removal_of(2, 5, false)) && removals.is_removed(&dc2));
        assert!(!removals.merge(removal_of(2, 5, false)), "already known");
        assert!(removals.merge(removal_of(2, 6, true)) && !removals.is_removed(&dc2));
        assert!(!removals.merge(removal_of(2, 4, false)) && !removals.is_removed(&dc2));
    }

    #[test]
    fn new_removals_are_newer_than_known_ones_despite_clock_skew() {
        let mut removals = DatacenterRemovals::default();
        removals.merge(removal_of(2, 500, false));
        let lifted = removals.record(removal_of(2, 3, true));
        assert_eq!((lifted.at_ms, removals.is_removed(&"dc2".parse().unwrap())), (501, false));
    }

    #[test]
    fn lifted_and_then_oldest_removals_are_evicted_first() {
        let mut removals = DatacenterRemovals::default();
        let most = REMOVALS_MAX as u16;
        removals.merge(removal_of(0, 9999, true));
        (1..=most).for_each(|dc| assert!(removals.merge(removal_of(dc, dc.into(), false))));
        assert_eq!(to_vec(&removals).len(), REMOVALS_MAX);
        assert!(!to_vec(&removals).iter().any(|it| it.is_lifted));
        removals.merge(removal_of(most + 1, 5000, false));
        assert!(!removals.is_removed(&"dc1".parse().unwrap()));
        assert!(removals.is_removed(&"dc2".parse().unwrap()));
    }

    #[test]
    fn removals_with_oversized_text_are_rejected() {
        let long =
            DatacenterRemoval { by: "x".repeat(LABEL_LEN_MAX + 1), ..removal_of(2, 1, false) };
        assert!(!DatacenterRemovals::default().merge(long));
    }

    proptest! {
        #[test]
        fn merging_removals_is_independent_of_the_order(
            input in proptest::collection::vec((0..4_u16, 0..6_u64, any::<bool>()), 0..20),
            shuffle in any::<proptest::sample::Index>(),
        ) {
            let input: Vec<_> = input.into_iter().map(|(dc, at, lifted)| removal_of(dc, at, lifted)).collect();
            let mut reordered = input.clone();
            reordered.rotate_left(shuffle.index(input.len().max(1)).min(input.len()));
            reordered.reverse();
            let merge_all = |input: Vec<DatacenterRemoval>| {
                let mut removals = DatacenterRemovals::default();
                input.into_iter().for_each(|removal| { removals.merge(removal); });
                to_vec(&removals)
            };
            prop_assert_eq!(merge_all(input), merge_all(reordered));
        }
    }
}
