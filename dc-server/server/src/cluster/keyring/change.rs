//! Decides how a request changes the gossip keys, and which agents must be ready for the change.
//!
//! ```text
//! install  ─▶  use                                  ─▶  remove
//!              all live nodes must have the key         all live nodes must encrypt with another one
//! ```

use std::ops::RangeInclusive;

use api::{
    catalog::Text,
    rpc::{acl::Confidential, keyring::KeyringRequest},
};
use lan_agent::pool::{
    encryption::{KEYS_MAX, KeyRing},
    gossip_keys::announced_index,
};
use state::gossip_keys::GossipKeys;
use topology::PoolMember;

/// Maximum number of nodes that an error names.
const NAMES_MAX: usize = 10;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyChangeError {
    #[error(
        "the gossip of this datacenter is not encrypted (encryption not enabled). The servers \
             generate a key if they have certificates, as soon as all live agents run 0.7.0 or later"
    )]
    NotEncrypted,
    #[error("invalid key: {0}. Create one with keygen")]
    Invalid(String),
    #[error("{KEYS_MAX} keys are installed already: remove one that is no longer used")]
    TooMany,
    #[error("the key is not installed: install it first")]
    NotInstalled,
    #[error("removing the primary key is not allowed: use another key first")]
    IsPrimary,
}

/// The keys after a change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyChange {
    pub(super) keys: Confidential<Vec<Text>>,
    /// Index that all live nodes must have reached before, so that none is lost; `None` if the change
    /// can exclude no node.
    pub(super) required_index: Option<u64>,
}

/// Returns the keys after a request; `None` if it changes nothing.
pub(super) fn plan(
    current: &GossipKeys,
    request: &KeyringRequest,
) -> Result<Option<KeyChange>, KeyChangeError> {
    let Some(primary) = current.keys().first() else { return Err(KeyChangeError::NotEncrypted) };
    let Confidential(mut keys) = current.shared().keys;
    let position = |key: &Text| current.keys().iter().position(|it| *it.key == *key);
    let required_index = match request {
        KeyringRequest::List => return Ok(None),
        KeyringRequest::Install(key) => {
            KeyRing::parse(&[&**key])
                .map_err(|error| KeyChangeError::Invalid(error.to_string()))?;
            if position(key).is_some() {
                return Ok(None);
            }
            if keys.len() >= KEYS_MAX {
                return Err(KeyChangeError::TooMany);
            }
            keys.push(key.0.clone());
            None
        }
        KeyringRequest::Use(key) | KeyringRequest::ForceUse(key) => {
            match position(key).ok_or(KeyChangeError::NotInstalled)? {
                0 => return Ok(None),
                position => {
                    keys[..=position].rotate_right(1);
                    Some(current.keys()[position].since)
                }
            }
        }
        KeyringRequest::Remove(key) | KeyringRequest::ForceRemove(key) if primary.key == *key => {
            return Err(KeyChangeError::IsPrimary);
        }
        KeyringRequest::Remove(key) | KeyringRequest::ForceRemove(key) => {
            let Some(position) = position(key) else { return Ok(None) };
            keys.remove(position);
            Some(current.primary_since())
        }
    };
    Ok(Some(KeyChange { keys: Confidential(keys), required_index }))
}

/// Returns the names of live nodes whose keys do not have a valid index, with their versions. After
/// servers were rebuilt, nodes announce later indexes of the former servers for a while.
pub(super) fn nodes_behind(members: &[PoolMember], valid: &RangeInclusive<u64>) -> Option<String> {
    let is_ready = |member: &PoolMember| valid.contains(&announced_index(&member.profile));
    let behind = members.iter().filter(|member| member.is_alive() && !is_ready(member));
    let names: Vec<String> =
        behind.map(|it| format!("{} (version {})", it.profile.name, it.profile.version)).collect();
    let more = names.len().saturating_sub(NAMES_MAX);
    let named = names[..names.len() - more].join(", ");
    match (names.is_empty(), more) {
        (true, _) => None,
        (false, 0) => Some(named),
        (false, more) => Some(format!("{named} and {more} others")),
    }
}

#[cfg(test)]
mod tests {
    use topology::{MemberProfile, MemberStatus, NodeId, NodeRole};
    use uuid::Uuid;

    use super::*;

    const KEYS: [&str; 3] =
        ["AQEBAQEBAQEBAQEBAQEBAQ==", "AgICAgICAgICAgICAgICAg==", "AwMDAwMDAwMDAwMDAwMDAw=="];

    fn key(number: usize) -> Confidential<Text> {
        Confidential(KEYS[number].into())
    }

    /// The numbers of the keys, and the required index.
    type PlannedKeys = (Vec<usize>, Option<u64>);

    /// Returns `None` if nothing changes.
    fn planned(
        current: &GossipKeys,
        request: &KeyringRequest,
    ) -> Result<Option<PlannedKeys>, KeyChangeError> {
        let number = |key: &Text| KEYS.iter().position(|known| **known == **key).unwrap();
        let change = plan(current, request)?;
        Ok(change.map(|it| (it.keys.iter().map(number).collect(), it.required_index)))
    }

    /// Applies a request at an index.
    fn changed(current: &GossipKeys, at: u64, request: &KeyringRequest) -> GossipKeys {
        let mut changed = current.clone();
        let keys = plan(current, request).unwrap().unwrap().keys;
        assert!(changed.replace(at, current.index(), keys));
        changed
    }

    #[test]
    fn rotation_waits_for_the_nodes_before_each_step() {
        use KeyringRequest::{Install, Remove, Use};
        let first = GossipKeys::configured(Some(KEYS[0].into()));
        assert_eq!(planned(&first, &Install(key(1))), Ok(Some((vec![0, 1], None))));
        let installed = changed(&first, 5, &Install(key(1)));
        assert_eq!(planned(&installed, &Use(key(1))), Ok(Some((vec![1, 0], Some(5)))));
        let used = changed(&installed, 6, &Use(key(1)));
        assert_eq!(planned(&used, &Remove(key(0))), Ok(Some((vec![1], Some(6)))));
        let removed = changed(&used, 7, &Remove(key(0)));
        for repeated in [Install(key(1)), Use(key(1)), Remove(key(0))] {
            assert_eq!(planned(&removed, &repeated), Ok(None), "{repeated:?}");
        }
    }

    #[test]
    fn nodes_without_the_keys_are_named() {
        let member = |name: &str, status, index: Option<&str>| {
            let tags = index.map(|index| ("gossip_keys".to_owned(), index.to_owned()));
            let profile = MemberProfile {
                name: name.parse().unwrap(),
                id: NodeId(Uuid::nil()),
                dc: "dc1".parse().unwrap(),
                role: NodeRole::Client,
                addr: "10.0.0.1:8301".parse().unwrap(),
                link: None,
                wan: None,
                version: "0.1.0".to_owned(),
                tags: tags.into_iter().collect(),
            };
            PoolMember { profile, status }
        };
        let mut members = vec![
            member("current", MemberStatus::Alive, Some("7")),
            member("failed", MemberStatus::Failed, None),
        ];
        assert_eq!(nodes_behind(&members, &(7..=7)), None);
        assert_eq!(
            nodes_behind(&members, &(0..=5)).unwrap(),
            "current (version 0.1.0)",
            "it has the keys of former servers"
        );
        members.push(member("old", MemberStatus::Alive, None));
        assert_eq!(nodes_behind(&members, &(0..=7)), None, "all nodes have the configured key");
        assert_eq!(nodes_behind(&members, &(7..=7)).unwrap(), "old (version 0.1.0)");
        members.extend((0..20).map(|n| member(&format!("n{n}"), MemberStatus::Alive, Some("5"))));
        let text = nodes_behind(&members, &(7..=7)).unwrap();
        assert!(text.ends_with("n8 (version 0.1.0) and 11 others"), "{text}");
    }

    #[test]
    fn requests_that_would_lose_members_are_rejected() {
        use KeyringRequest::{Install, Remove, Use};
        let keys = GossipKeys::configured(Some(KEYS[0].into()));
        let invalid = |text: &str| plan(&keys, &Install(Confidential(text.into())));
        assert!(matches!(invalid("AQE="), Err(KeyChangeError::Invalid(_))));
        assert_eq!(planned(&keys, &Use(key(1))), Err(KeyChangeError::NotInstalled));
        assert_eq!(planned(&keys, &Remove(key(0))), Err(KeyChangeError::IsPrimary));
        let plain = GossipKeys::configured(None);
        assert_eq!(planned(&plain, &Install(key(0))), Err(KeyChangeError::NotEncrypted));
    }
}
