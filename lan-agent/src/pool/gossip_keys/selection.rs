//! Decides which gossip keys are valid for a node. Nothing else decides this.
//!
//! The servers of a datacenter know the valid keys: those of the last change with `keyring`, or those
//! of the leader before the first change. Each change has an index; 0 means that there was none.
//!
//! | at the start | keys |
//! | --- | --- |
//! | saved keys, setting `encrypt` unchanged or absent | the saved keys, because the setting may be outdated |
//! | saved keys of a change, another setting | the saved keys. The leader introduces the new key |
//! | saved keys without a change, another setting | the setting |
//! | no saved keys | the setting |
//!
//! | a server reports | a node uses |
//! | --- | --- |
//! | a later index | the reported keys |
//! | an earlier index | the reported keys after [`EARLIER_INDEX_AFTER`]. A server that has just started may be behind for a moment; servers that were rebuilt stay behind |
//! | another generated key | the reported keys at once. A cluster generates only one key, so the servers were rebuilt |
//! | the same index with other keys | the reported keys, if its own do not reach the servers |
//! | no keys (earlier versions, or gossip is not encrypted) | its own keys, if they reach the servers, otherwise the setting |
//!
//! So keys with which servers answer are only replaced by others with which they answer, too.

use std::time::Duration;

use api::{catalog::Text, rpc::keyring::IndexedKeys};
use tokio::time::Instant;

use crate::pool::encryption::is_generated;

/// How long the servers must have an earlier index before a node uses their keys.
pub(super) const EARLIER_INDEX_AFTER: Duration = Duration::from_secs(30);

/// Whether the keys of a node reach a server of the datacenter in the LAN pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerContact {
    Reached,
    Unreached,
}

/// Which keys a node uses after a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Selected {
    /// The same as before.
    Current,
    /// The same as before, until the servers have kept earlier ones for a while.
    Undecided,
    /// Others: see [`KeySelection::current`].
    Reported,
}

/// Returns the keys that a node starts with. `setting_before` is the setting `encrypt` with which the
/// keys were saved.
pub fn initial(
    saved: &IndexedKeys,
    setting_before: Option<&Text>,
    setting: Option<&Text>,
) -> IndexedKeys {
    let is_new = setting.is_some_and(|key| is_new_setting(saved, setting_before, key));
    if saved.keys.is_empty() || (saved.index == 0 && is_new) {
        return configured(setting);
    }
    saved.clone()
}

/// Returns whether an operator has changed `encrypt` since the keys were saved.
pub fn is_new_setting(saved: &IndexedKeys, setting_before: Option<&Text>, setting: &Text) -> bool {
    !saved.keys.is_empty() && !saved.keys.contains(setting) && setting_before != Some(setting)
}

fn configured(setting: Option<&Text>) -> IndexedKeys {
    let keys: Vec<Text> = setting.cloned().into_iter().collect();
    IndexedKeys { index: 0, keys: keys.into() }
}

/// The keys that a node uses.
#[derive(Debug)]
pub(super) struct KeySelection {
    pub(super) current: IndexedKeys,
    /// The setting `encrypt`.
    setting: Option<Text>,
    /// Since when the servers have an earlier index.
    earlier_since: Option<Instant>,
}

impl KeySelection {
    pub(super) fn new(current: IndexedKeys, setting: Option<Text>) -> Self {
        Self { current, setting, earlier_since: None }
    }

    /// Takes the keys that a server reports into account.
    pub(super) fn consider(
        &mut self,
        reported: &IndexedKeys,
        contact: ServerContact,
        now: Instant,
    ) -> Selected {
        let is_rebuilt = is_generated(&reported.keys)
            && is_generated(&self.current.keys)
            && reported.keys.first() != self.current.keys.first();
        let valid = if is_rebuilt { reported.clone() } else { self.valid_keys(reported, contact) };
        if valid == self.current {
            self.earlier_since = None;
            return Selected::Current;
        }
        let is_earlier = reported.index < self.current.index || reported.keys.is_empty();
        if is_earlier && !is_rebuilt {
            let since = *self.earlier_since.get_or_insert(now);
            if now.duration_since(since) < EARLIER_INDEX_AFTER {
                return Selected::Undecided;
            }
        }
        self.earlier_since = None;
        self.current = valid;
        Selected::Reported
    }

    fn valid_keys(&self, reported: &IndexedKeys, contact: ServerContact) -> IndexedKeys {
        let is_shared = reported.keys.iter().any(|key| self.current.keys.contains(key));
        match contact {
            ServerContact::Unreached if reported.keys.is_empty() => {
                configured(self.setting.as_ref())
            }
            ServerContact::Unreached => reported.clone(),
            ServerContact::Reached if reported.keys.is_empty() => {
                IndexedKeys { index: reported.index, keys: self.current.keys.clone() }
            }
            ServerContact::Reached if self.current.keys.is_empty() => reported.clone(),
            ServerContact::Reached if reported.index > self.current.index => reported.clone(),
            ServerContact::Reached if reported.index < self.current.index && is_shared => {
                reported.clone()
            }
            ServerContact::Reached => self.current.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ServerContact::{Reached, Unreached},
        *,
    };

    fn keys(index: u64, keys: &[&str]) -> IndexedKeys {
        let keys: Vec<Text> = keys.iter().map(|key| Text::from(*key)).collect();
        IndexedKeys { index, keys: keys.into() }
    }

    #[test]
    fn saved_keys_are_valid_unless_the_setting_is_new() {
        let text = |key: &str| (!key.is_empty()).then(|| Text::from(key));
        let cases = [
            // saved, setting before, setting, expected
            (keys(0, &[]), "", "a", keys(0, &["a"])),
            (keys(0, &[]), "", "", keys(0, &[])),
            (keys(0, &["a"]), "a", "", keys(0, &["a"])),
            (keys(0, &["a"]), "a", "b", keys(0, &["b"])),
            // Got from rebuilt servers, while the setting was outdated.
            (keys(0, &["b"]), "a", "a", keys(0, &["b"])),
            // Saved by an earlier version.
            (keys(0, &["a"]), "", "b", keys(0, &["b"])),
            (keys(7, &["b"]), "a", "a", keys(7, &["b"])),
            (keys(7, &["b"]), "a", "c", keys(7, &["b"])),
        ];
        for (saved, before, setting, expected) in cases {
            let found = initial(&saved, text(before).as_ref(), text(setting).as_ref());
            assert_eq!(found, expected, "{saved:?} {before} {setting}");
        }
    }

    #[test]
    fn changed_settings_are_recognized() {
        let before = Some(Text::from("a"));
        let is_new = |setting: &str| {
            is_new_setting(&keys(7, &["b", "c"]), before.as_ref(), &Text::from(setting))
        };
        assert_eq!(["a", "b", "c", "d"].map(is_new), [false, false, false, true]);
        assert!(!is_new_setting(&keys(0, &[]), None, &"a".into()), "the first start");
    }

    /// Returns the keys after a server reported others for a moment, and after it kept reporting them.
    fn selected(
        current: &IndexedKeys,
        reported: &IndexedKeys,
        contact: ServerContact,
    ) -> [IndexedKeys; 2] {
        let mut selection = KeySelection::new(current.clone(), Some("setting".into()));
        let start = Instant::now();
        [start, start + EARLIER_INDEX_AFTER].map(|now| {
            selection.consider(reported, contact, now);
            selection.current.clone()
        })
    }

    #[test]
    fn keys_of_the_servers_replace_those_that_do_not_work() {
        let old = keys(5, &["a", "b"]);
        let new = keys(9, &["b"]);
        assert_eq!(selected(&old, &new, Reached), [new.clone(), new.clone()]);
        assert_eq!(selected(&old, &new, Unreached), [new.clone(), new.clone()]);
        assert_eq!(selected(&new, &old, Unreached), [new.clone(), old.clone()]);
        let outdated = keys(0, &["a"]);
        let current = keys(0, &["b"]);
        assert_eq!(selected(&outdated, &current, Unreached), [current.clone(), current.clone()]);
        let other_history = keys(9, &["c"]);
        assert_eq!(selected(&new, &other_history, Unreached)[0], other_history);
    }

    #[test]
    fn key_that_rebuilt_servers_have_generated_is_used_at_once() {
        let old = keys(9, &["CausewayA", "b"]);
        let rebuilt = keys(3, &["CausewayB"]);
        assert_eq!(selected(&old, &rebuilt, Unreached)[0], rebuilt);
        assert_eq!(selected(&old, &rebuilt, Reached)[0], rebuilt, "they only look alive");
        let behind = keys(3, &["CausewayA"]);
        assert_eq!(selected(&old, &behind, Unreached)[0], old);
    }

    #[test]
    fn admitted_node_without_keys_uses_those_of_the_servers() {
        let reported = keys(0, &["CausewayA"]);
        assert_eq!(selected(&keys(0, &[]), &reported, Reached)[0], reported);
    }

    #[test]
    fn keys_that_work_are_not_replaced_by_others() {
        let current = keys(9, &["b"]);
        let rebuilt = keys(0, &["b"]);
        assert_eq!(selected(&current, &rebuilt, Reached), [current.clone(), rebuilt.clone()]);
        for other in [keys(0, &["a"]), keys(9, &["a"])] {
            assert_eq!(selected(&current, &other, Reached), [current.clone(), current.clone()]);
        }
        assert_eq!(selected(&rebuilt, &keys(0, &["a"]), Reached)[1], rebuilt);
    }

    #[test]
    fn servers_that_report_no_keys_disable_no_encryption() {
        let current = keys(9, &["b"]);
        let unknown = keys(0, &[]);
        assert_eq!(selected(&current, &unknown, Reached)[1], keys(0, &["b"]));
        let setting = keys(0, &["setting"]);
        assert_eq!(selected(&current, &unknown, Unreached), [current, setting.clone()]);
        assert_eq!(selected(&setting, &unknown, Unreached)[1], setting);
    }

    #[test]
    fn server_that_was_only_behind_changes_nothing() {
        let earlier = keys(5, &["a"]);
        let current = keys(7, &["b"]);
        let mut selection = KeySelection::new(current.clone(), None);
        let start = Instant::now();
        let mut consider = |reported, after| selection.consider(reported, Unreached, start + after);
        assert_eq!(consider(&earlier, Duration::ZERO), Selected::Undecided);
        assert_eq!(consider(&current, EARLIER_INDEX_AFTER / 2), Selected::Current);
        assert_eq!(consider(&earlier, EARLIER_INDEX_AFTER), Selected::Undecided);
        assert_eq!(consider(&earlier, 2 * EARLIER_INDEX_AFTER), Selected::Reported);
    }
}
