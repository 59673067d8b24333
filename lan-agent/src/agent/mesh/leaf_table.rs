//! The leaf certificates that an agent has received, each with the schedule of its [`renewal`].
//! `mesh::leaves` requests them.

pub mod renewal;

use std::{collections::BTreeMap, sync::Arc};

use answers::certificates::LeafCertificate;
use api::{acl::Secret, acl_record::Timestamp, catalog::Text};
use host::metrics::count_overflow;
use parking_lot::Mutex;

use self::renewal::RenewalSchedule;
use crate::servers::coalescer::Coalescer;

/// Maximum number of leaves: one for each service of the largest recommended agent, and more.
const LEAVES_MAX: usize = 16 * 1024;

/// A service and a token. A token only gets leaves that a server has signed for it.
pub(crate) type LeafKey = (Text, Secret);

#[derive(Default)]
pub(crate) struct LeafTable {
    pub(crate) leaves: Mutex<BTreeMap<LeafKey, (Leaf, RenewalSchedule)>>,
    pub(crate) signings: Coalescer<LeafKey, Leaf>,
}

#[derive(Clone)]
pub(crate) struct Leaf {
    /// Grows with each renewal, also after a restart of the agent.
    pub(crate) index: u64,
    pub(crate) certificate: Arc<LeafCertificate>,
    pub(crate) expires: Timestamp,
    /// The DNS names that it was signed for; `None` unless the service is an ingress gateway.
    pub(crate) host_names: Option<Vec<String>>,
}

/// Removes the expired leaves, and the oldest valid one if there is still no room for another.
pub(crate) fn make_room<S>(leaves: &mut BTreeMap<LeafKey, (Leaf, S)>, now: Timestamp) {
    leaves.retain(|_, (leaf, _)| now < leaf.expires);
    if leaves.len() < LEAVES_MAX {
        return;
    }
    count_overflow("leaf_certificates");
    let oldest = leaves.iter().min_by_key(|(_, (leaf, _))| leaf.index);
    if let Some(key) = oldest.map(|(key, _)| key.clone()) {
        leaves.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: usize, expires_ms: u64) -> (LeafKey, (Leaf, ())) {
        let expires = Timestamp(expires_ms);
        let certificate = Arc::new(LeafCertificate {
            serial_number: String::new(),
            chain: String::new(),
            key: String::new(),
            service: String::new(),
            service_uri: String::new(),
            valid_after: Timestamp(0),
            valid_before: expires,
            create_index: 0,
            modify_index: 0,
        });
        let key = (Text::from(index.to_string()), Secret::default());
        (key, (Leaf { index: index as u64, certificate, expires, host_names: None }, ()))
    }

    #[test]
    fn expired_leaves_do_not_displace_an_older_valid_one() {
        let mut leaves: BTreeMap<_, _> =
            (1..=2 * LEAVES_MAX).map(|index| entry(index, 10)).chain([entry(0, 30)]).collect();
        make_room(&mut leaves, Timestamp(20));
        assert_eq!(leaves.keys().collect::<Vec<_>>(), [&entry(0, 30).0]);
    }

    #[test]
    fn the_oldest_valid_leaf_makes_room_in_a_full_table() {
        let mut leaves: BTreeMap<_, _> = (0..LEAVES_MAX).map(|index| entry(index, 30)).collect();
        make_room(&mut leaves, Timestamp(20));
        assert_eq!(leaves.len(), LEAVES_MAX - 1);
        assert!(!leaves.contains_key(&entry(0, 30).0));
    }
}
