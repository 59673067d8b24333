//! The leaf certificates that an agent has received, each with the schedule of its [`renewal`].
//! `mesh::leaves` requests them.

pub mod renewal;

use std::{collections::BTreeMap, sync::Arc};

use answers::certificates::LeafCertificate;
use api::{acl::Secret, acl_record::Timestamp, catalog::Text};
use parking_lot::Mutex;

use self::renewal::RenewalSchedule;
use crate::servers::coalescer::Coalescer;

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
