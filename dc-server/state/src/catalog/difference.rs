//! The difference between two versions of a catalog, to create one from the other.
//!
//! Both versions are persistent maps that share what has not changed, so the effort depends on the
//! size of the difference. Pages end between nodes. What belongs to no node is on the last page,
//! and only after that page does the patched catalog equal the newer version.

use std::sync::Arc;

use api::catalog::{CatalogNode, CatalogService, HealthCheck};
use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use super::{
    Catalog, CatalogHost, CatalogIndexes, FoldedKey, IndexedRecord, OrphanRecord, ServiceGroupRow,
    is_mesh_group,
    part::{CatalogChanges, CatalogPart},
};
use crate::{ChangeSet, range_after};

/// Approximate size of a record without its texts.
const RECORD_LEN: usize = 64;

/// A page of the difference.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogDiff {
    /// New and changed nodes, sorted.
    #[serde(rename = "h", default, skip_serializing_if = "Vec::is_empty")]
    hosts: Vec<HostDiff>,
    /// Removed nodes.
    #[serde(rename = "x", default, skip_serializing_if = "Vec::is_empty")]
    removed_hosts: Vec<FoldedKey>,
    /// Changed indexes of services.
    #[serde(rename = "g", default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<ServiceGroupRow>,
    /// Services that were removed with their last instance.
    #[serde(rename = "xg", default, skip_serializing_if = "Vec::is_empty")]
    removed_groups: Vec<FoldedKey>,
    /// The other indexes. Only on the last page.
    #[serde(rename = "i", default, skip_serializing_if = "Option::is_none")]
    indexes: Option<CatalogIndexes>,
    /// The last node of the page; `None` on the last page.
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    last: Option<FoldedKey>,
}

/// The changes of a node and of everything on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDiff {
    #[serde(rename = "n")]
    key: FoldedKey,
    #[serde(rename = "i")]
    index: u64,
    #[serde(rename = "k")]
    checks_index: u64,
    #[serde(rename = "v", default, skip_serializing_if = "Option::is_none")]
    node: Option<Arc<IndexedRecord<CatalogNode>>>,
    #[serde(rename = "s", default, skip_serializing_if = "Vec::is_empty")]
    services: Vec<Arc<IndexedRecord<CatalogService>>>,
    #[serde(rename = "c", default, skip_serializing_if = "Vec::is_empty")]
    checks: Vec<Arc<IndexedRecord<HealthCheck>>>,
    #[serde(rename = "xs", default, skip_serializing_if = "Vec::is_empty")]
    removed_services: Vec<FoldedKey>,
    #[serde(rename = "xc", default, skip_serializing_if = "Vec::is_empty")]
    removed_checks: Vec<FoldedKey>,
}

impl CatalogDiff {
    /// Returns the last node of the page; `None` on the last page.
    pub fn last(&self) -> Option<&FoldedKey> {
        self.last.as_ref()
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Catalog {
    /// Returns the changes since an older version on the nodes after `after`: about `len_aim`
    /// bytes, and at least one node.
    pub fn diff(&self, older: &Self, after: Option<&FoldedKey>, len_aim: usize) -> CatalogDiff {
        let mut page = CatalogDiff::default();
        let mut len = 0;
        let mut changes = self.changed_hosts(older, after).peekable();
        while let Some((key, current, previous)) = changes.next() {
            match current {
                Some(current) => {
                    let row = HostDiff::between(key, previous, current);
                    len += row.len();
                    page.hosts.push(row);
                }
                None => {
                    len += key.len();
                    page.removed_hosts.push(key.clone());
                }
            }
            if len >= len_aim && changes.peek().is_some() {
                page.last = Some(key.clone());
                return page;
            }
        }
        drop(changes);
        for item in older.groups.diff(&self.groups) {
            match item {
                DiffItem::Add(name, group) | DiffItem::Update { new: (name, group), .. } => {
                    page.groups.push(ServiceGroupRow::of(name, group));
                }
                DiffItem::Remove(name, _) => page.removed_groups.push(name.clone()),
            }
        }
        page.indexes = (older.indexes != self.indexes).then(|| self.indexes.clone());
        page
    }

    /// Returns the services whose instances or their health differ from those of an older version.
    pub fn changed_services<'a>(
        &'a self,
        older: &'a Self,
    ) -> impl Iterator<Item = &'a FoldedKey> + use<'a> {
        let changed = older.groups.diff(&self.groups).map(|item| match item {
            DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } => name,
            DiffItem::Remove(name, _) => name,
        });
        changed.filter(|name| !is_mesh_group(name))
    }

    fn changed_hosts<'a>(
        &'a self,
        older: &'a Self,
        after: Option<&FoldedKey>,
    ) -> Box<
        dyn Iterator<Item = (&'a FoldedKey, Option<&'a CatalogHost>, Option<&'a CatalogHost>)> + 'a,
    > {
        if older.hosts.is_empty() {
            let hosts = self.hosts.range::<_, str>(range_after(after));
            return Box::new(hosts.map(|(key, host)| (key, Some(&**host), None)));
        }
        let after = after.cloned();
        let changed = older.hosts.diff(&self.hosts).map(|item| match item {
            DiffItem::Add(key, host) => (key, Some(&**host), None),
            DiffItem::Update { old: (_, previous), new: (key, host) } => {
                (key, Some(&**host), Some(&**previous))
            }
            DiffItem::Remove(key, previous) => (key, None, Some(&**previous)),
        });
        Box::new(changed.filter(move |(key, ..)| after.as_ref().is_none_or(|it| *key > it)))
    }

    /// Applies a page to a catalog that was equal to the older version. After the last page, it
    /// equals the newer one. Adds everything that may have changed to `touched`.
    ///
    /// Fails if the page does not match this catalog, which is unusable then.
    pub fn patch(
        &mut self,
        page: CatalogDiff,
        touched: &mut ChangeSet,
    ) -> Result<(), OrphanRecord> {
        // The changes recorded here would get wrong indexes. The page contains those of the newer
        // version.
        let mut unused = CatalogChanges::at(0);
        let changed_hosts = page.removed_hosts.iter().chain(page.hosts.iter().map(|row| &row.key));
        touched.catalog_parts.extend(changed_hosts.flat_map(|key| {
            [CatalogPart::Node(key.clone()), CatalogPart::NodeChecks(key.clone())]
        }));
        for key in &page.removed_hosts {
            self.remove_node(&mut unused, key);
        }
        for row in page.hosts {
            self.patch_host(row, &mut unused)?;
        }
        let groups = page.groups.iter().map(|row| row.name().clone());
        for group in groups.chain(page.removed_groups) {
            let parts = [CatalogPart::Service, CatalogPart::Health, CatalogPart::ServiceChecks];
            touched.catalog_parts.extend(parts.map(|part| part(group.clone())));
        }
        page.groups.into_iter().for_each(|row| self.restore_group(row));
        if let Some(indexes) = page.indexes {
            touched.catalog_parts.extend(indexes.differing(&self.indexes));
            self.indexes = indexes;
        }
        Ok(())
    }

    fn patch_host(
        &mut self,
        row: HostDiff,
        unused: &mut CatalogChanges,
    ) -> Result<(), OrphanRecord> {
        let HostDiff { key, index, checks_index, node, services, checks, .. } = row;
        if let Some(record) = node {
            self.insert_node_record(&key, Arc::unwrap_or_clone(record), index);
        }
        let key = self.existing_node(key)?;
        row.removed_checks.iter().for_each(|id| self.remove_check(unused, &key, id));
        row.removed_services.iter().for_each(|id| self.remove_service(unused, &key, id));
        for record in services {
            self.insert_service_record(&key, Arc::unwrap_or_clone(record), 0);
        }
        for record in checks {
            self.insert_check_record(&key, Arc::unwrap_or_clone(record));
        }
        if let Some(host) = self.host_mut(&key) {
            host.index = index;
            host.checks_index = checks_index;
        }
        Ok(())
    }
}

impl HostDiff {
    fn between(key: &FoldedKey, previous: Option<&CatalogHost>, current: &CatalogHost) -> Self {
        let empty = (OrdMap::new(), OrdMap::new());
        let (instances, checks) = previous
            .map_or((&empty.0, &empty.1), |previous| (&previous.instances, &previous.checks));
        let is_new = previous.is_none_or(|previous| previous.node != current.node);
        let mut row = Self {
            key: key.clone(),
            index: current.index,
            checks_index: current.checks_index,
            node: is_new.then(|| current.node.clone()),
            ..Self::default()
        };
        for item in instances.diff(&current.instances) {
            match item {
                DiffItem::Add(_, it) => row.services.push(it.record.clone()),
                DiffItem::Update { old: (_, previous), new: (_, current) } => {
                    // A new check of the instance is a row of its own.
                    if previous.record != current.record {
                        row.services.push(current.record.clone());
                    }
                }
                DiffItem::Remove(id, _) => row.removed_services.push(id.clone()),
            }
        }
        for item in checks.diff(&current.checks) {
            match item {
                DiffItem::Add(_, it) | DiffItem::Update { new: (_, it), .. } => {
                    row.checks.push(it.clone());
                }
                DiffItem::Remove(id, _) => row.removed_checks.push(id.clone()),
            }
        }
        row
    }

    /// Returns the approximate size in bytes.
    fn len(&self) -> usize {
        let node = self.node.iter().map(|node| RECORD_LEN + node.value.text_len());
        let services = self.services.iter().map(|it| RECORD_LEN + it.value.text_len());
        let checks = self.checks.iter().map(|it| RECORD_LEN + it.value.text_len());
        let removed = self.removed_services.iter().chain(&self.removed_checks).map(|id| id.len());
        RECORD_LEN + node.chain(services).chain(checks).chain(removed).sum::<usize>()
    }
}
