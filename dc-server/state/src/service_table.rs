//! A table with one record for each service, which the leader writes on its own.

use std::sync::Arc;

use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use crate::{ChangeSet, catalog::FoldedKey, range_after};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRow<R> {
    #[serde(rename = "f")]
    pub record: R,
    /// The index of its last change.
    #[serde(rename = "m")]
    pub modify_index: u64,
}

/// By service, in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceTable<R> {
    services: OrdMap<FoldedKey, Arc<ServiceRow<R>>>,
}

impl<R: Default + PartialEq> ServiceTable<R> {
    pub fn get(&self, service: &FoldedKey) -> Option<&R> {
        self.services.get(service).map(|row| &row.record)
    }

    /// Returns the index of the last change of a service's record; 0 if it has none.
    pub fn index_of(&self, service: &FoldedKey) -> u64 {
        self.services.get(service).map_or(0, |row| row.modify_index)
    }

    pub fn all(&self) -> impl Iterator<Item = (&FoldedKey, &R)> {
        self.services.iter().map(|(service, row)| (service, &row.record))
    }

    pub fn rows(&self) -> impl Iterator<Item = (&FoldedKey, &ServiceRow<R>)> {
        self.services.iter().map(|(service, row)| (service, &**row))
    }

    /// Returns the services whose records were written or removed since an earlier version of the table.
    pub fn changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a FoldedKey> {
        earlier.services.diff(&self.services).map(|change| match change {
            DiffItem::Add(service, _) | DiffItem::Remove(service, _) => service,
            DiffItem::Update { new: (service, _), .. } => service,
        })
    }

    /// Replaces records. The default record removes its service.
    pub(super) fn update(
        &mut self,
        index: u64,
        changes: Vec<(FoldedKey, R)>,
        touched: &mut ChangeSet,
    ) {
        for (service, record) in changes {
            touched.failovers.push(service.clone());
            if record == R::default() {
                self.services.remove(&service);
            } else {
                self.restore((service, ServiceRow { record, modify_index: index }));
            }
        }
    }

    pub(super) fn restore(&mut self, (service, row): (FoldedKey, ServiceRow<R>)) {
        self.services.insert(service, Arc::new(row));
    }

    pub(super) fn after(
        &self,
        last: Option<&FoldedKey>,
    ) -> impl Iterator<Item = (FoldedKey, (&FoldedKey, &ServiceRow<R>))> {
        let rest = self.services.range::<_, str>(range_after(last));
        rest.map(|(service, row)| (service.clone(), (service, &**row)))
    }
}

impl<R> FromIterator<(FoldedKey, ServiceRow<R>)> for ServiceTable<R> {
    fn from_iter<I: IntoIterator<Item = (FoldedKey, ServiceRow<R>)>>(rows: I) -> Self {
        Self { services: rows.into_iter().map(|(service, row)| (service, Arc::new(row))).collect() }
    }
}
