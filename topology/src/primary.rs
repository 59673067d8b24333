//! The primary datacenter: the one that writes configuration entries and global ACL records for
//! all.
//!
//! The configuration names the first primary. Each promotion of another datacenter has a higher
//! epoch. All datacenters adopt the latest promotion that they learn of in heartbeats, including
//! a former primary that returns:
//!
//! ```text
//! dc2 promoted: epoch 1      dc2 ──heartbeat (1, dc2)──▶ dc3 ──heartbeat (1, dc2)──▶ dc1 returns
//! ```
//!
//! If two datacenters are promoted in the same epoch, because they can't reach each other, the one
//! whose name comes first remains the primary.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::Datacenter;

/// A primary datacenter, and since which promotion it has been.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    /// The number of the promotion; 0 for the configured primary.
    pub epoch: u64,
    pub dc: Datacenter,
}

impl Primary {
    /// Returns whether this is a later promotion than that of the other one.
    pub fn supersedes(&self, other: &Self) -> bool {
        // Configurations may name different datacenters. They never replace each other.
        self.epoch > 0 && (self.epoch, Reverse(&self.dc)) > (other.epoch, Reverse(&other.dc))
    }

    /// Returns the latest of several promotions.
    pub fn latest<'a>(all: impl IntoIterator<Item = &'a Self>) -> Option<&'a Self> {
        all.into_iter().reduce(|latest, it| if it.supersedes(latest) { it } else { latest })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn primary(epoch: u64, dc: &str) -> Primary {
        Primary { epoch, dc: dc.parse().unwrap() }
    }

    #[test]
    fn the_highest_epoch_applies_and_then_the_first_name() {
        let first = primary(1, "dc3");
        let second = primary(2, "dc3");
        let other = primary(2, "dc2");
        assert!(second.supersedes(&first) && other.supersedes(&second));
        assert!(!first.supersedes(&second) && !second.supersedes(&other));
        assert!(!first.supersedes(&first));
        assert_eq!(Primary::latest([&first, &second, &other, &first]), Some(&other));
    }

    #[test]
    fn configured_primaries_never_replace_each_other() {
        let one = primary(0, "dc1");
        let two = primary(0, "dc2");
        assert!(!one.supersedes(&two) && !two.supersedes(&one));
        assert!(primary(1, "dc3").supersedes(&one));
    }

    proptest! {
        #[test]
        fn datacenters_agree_in_whichever_order_they_hear_of_promotions(
            all in prop::collection::vec((1..4_u64, "[a-c]"), 1..8), start in 0..8_usize,
        ) {
            let all: Vec<Primary> = all.iter().map(|(epoch, dc)| primary(*epoch, dc)).collect();
            let start = start % all.len();
            let other_order = all[start..].iter().chain(&all[..start]).rev();
            prop_assert_eq!(Primary::latest(&all), Primary::latest(other_order));
        }
    }
}
