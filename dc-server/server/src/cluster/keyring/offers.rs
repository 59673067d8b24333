//! Finds the gossip keys that most client agents use, after their servers were rebuilt.
//!
//! A backup has no gossip keys, and the setting `encrypt` of the new servers may be a key that an operator has removed. The
//! agents cannot gossip with such servers. They ask for the valid keys over their links, and name their own keys then.

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::Text,
    rpc::{acl::Confidential, keyring::IndexedKeys},
};
use tokio::time::Instant;

/// How long offers are collected after the first one. Every agent that reaches no server asks within this time.
const COLLECTING_TIME: Duration = Duration::from_secs(20);

/// The first agents are a sufficient sample, and each offer is compared with all of them.
const AGENTS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct KeyOffers {
    first_at: Option<Instant>,
    by_agent: BTreeMap<Text, IndexedKeys>,
}

impl KeyOffers {
    /// Notes the keys of an agent. Returns the most common keys and the number of their agents; `None` while offers are collected.
    pub(super) fn add(
        &mut self,
        agent: &Text,
        keys: &IndexedKeys,
        now: Instant,
    ) -> Option<(Confidential<Vec<Text>>, usize)> {
        if self.by_agent.len() < AGENTS_MAX {
            self.by_agent.insert(agent.clone(), keys.clone());
        }
        if now < *self.first_at.get_or_insert(now) + COLLECTING_TIME {
            return None;
        }

        let mut by_primary_key = BTreeMap::<_, Vec<&IndexedKeys>>::new();
        for offer in self.by_agent.values() {
            by_primary_key.entry(offer.keys.first()).or_default().push(offer);
        }
        // Some agents may have missed the removal of a key, so the latest change counts.
        let candidates = by_primary_key.values().filter_map(|offers| {
            Some((*offers.iter().max_by_key(|offer| offer.index)?, offers.len()))
        });
        let (latest, agents) = candidates.max_by_key(|(latest, agents)| (*agents, latest.index))?;
        Some((latest.keys.clone(), agents))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_latest_keys_of_the_majority_win() {
        let start = Instant::now();
        let mut offers = KeyOffers::default();
        let mut add = |agent: &str, index, keys: &[&str], now| {
            let keys = Vec::from_iter(keys.iter().map(|key| Text::from(*key))).into();
            offers.add(&agent.into(), &IndexedKeys { index, keys }, now)
        };
        for _ in 0..3 {
            assert_eq!(add("stray", 90, &["test"], start), None);
        }
        assert_eq!(add("current", 12, &["new"], start), None);

        let chosen = add("outdated", 11, &["new", "removed"], start + COLLECTING_TIME);
        assert_eq!(chosen, Some((vec![Text::from("new")].into(), 2)));
    }
}
