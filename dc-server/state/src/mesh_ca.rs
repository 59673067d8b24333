//! The certificate authority of the service mesh ([`api::mesh_ca`]). It is replaced as a whole.

use std::sync::Arc;

use api::mesh_ca::{MeshCa, RetiredRoot};
use serde::{Deserialize, Serialize};

use crate::ChangeSet;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshCaRecord {
    /// `None` until the mesh is used.
    ca: Option<Arc<MeshCa>>,
    index: u64,
}

impl MeshCaRecord {
    pub fn get(&self) -> Option<&Arc<MeshCa>> {
        self.ca.as_ref()
    }

    /// Returns the index of the last change; 0 before the first one.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Replaces the authority if `cas` is the index of its last change.
    pub(super) fn set(
        &mut self,
        index: u64,
        ca: Arc<MeshCa>,
        cas: u64,
        touched: &mut ChangeSet,
    ) -> bool {
        if cas != self.index {
            return false;
        }
        *self = Self { ca: Some(ca), index };
        touched.mesh_ca = true;
        true
    }

    /// Returns the record after a snapshot was restored. A snapshot of the same authority changes
    /// nothing: running proxies use the current root, and a replaced one must not return. Another
    /// authority replaces this one, whose roots stay trusted for a while.
    pub(super) fn restored(&self, index: u64, snapshot: &Self) -> Self {
        let Some(saved) = &snapshot.ca else { return self.clone() };
        let mut ca = MeshCa::clone(saved);
        if let Some(current) = &self.ca {
            if current.bundle.trust_domain == saved.bundle.trust_domain {
                return self.clone();
            }
            let unknown = current.bundle.roots().filter(|root| !saved.bundle.trusts(&root.id));
            let retired =
                unknown.map(|root| RetiredRoot { root: root.clone(), trusted_until: None });
            ca.bundle.retired.extend(retired);
        }
        Self { ca: Some(ca.into()), index }
    }
}
