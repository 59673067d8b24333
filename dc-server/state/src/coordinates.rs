//! The network coordinates of a datacenter's nodes.
//!
//! The catalog determines which nodes exist: coordinates of others are ignored, and a coordinate is
//! removed with its node. The table has the index of the last change of any coordinate. Each node
//! has the index of its own last change, so that a watcher of one node is not woken by the others.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    catalog::{Text, fold},
    rpc::coordinate::CoordinateUpdate,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use topology::Coordinate;

use super::{
    ChangeSet,
    catalog::{Catalog, CatalogPart, FoldedKey},
    range_after,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCoordinate {
    /// The name of the node as registered in the catalog.
    #[serde(rename = "n")]
    pub node: Text,
    #[serde(rename = "c")]
    pub coordinate: Coordinate,
    /// The index of its last change.
    #[serde(rename = "m")]
    pub modify_index: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CoordinateTable {
    nodes: OrdMap<FoldedKey, Arc<StoredCoordinate>>,
    index: u64,
}

impl CoordinateTable {
    /// Returns the index of the last change of any coordinate; 0 before the first one.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the index of the last change of a node's coordinate, or of any coordinate if the
    /// node has none.
    pub fn index_of(&self, node: &Text) -> u64 {
        self.get(node).map_or(self.index, |entry| entry.modify_index)
    }

    /// Returns the coordinate of a node, whose name is case-insensitive.
    pub fn get(&self, node: &Text) -> Option<&StoredCoordinate> {
        self.nodes.get(&fold(node)).map(|entry| &**entry)
    }

    /// Returns all coordinates, sorted by node name.
    pub fn all(&self) -> impl Iterator<Item = &StoredCoordinate> {
        self.nodes.values().map(|entry| &**entry)
    }

    /// Sorts rows by the distance of their nodes from `near`: first those on `near` itself, last
    /// those on nodes without a coordinate. Rows at the same distance keep their order. If `near`
    /// has no coordinate, only the rows on it move, to the front.
    pub fn sort_by_distance<T>(&self, near: &Text, rows: &mut [T], node: impl Fn(&T) -> &Text) {
        let from = self.get(near);
        let near = fold(near);
        let distance = |row: &T| {
            let name = fold(node(row));
            if name == near {
                return Duration::ZERO;
            }
            let to = self.nodes.get(&name);
            let both = from.zip(to);
            both.map_or(Duration::MAX, |(from, to)| from.coordinate.distance(&to.coordinate))
        };
        rows.sort_by_cached_key(distance);
    }

    /// Updates coordinates. Ignores nodes that are not in the catalog.
    pub(super) fn update(
        &mut self,
        index: u64,
        updates: Vec<CoordinateUpdate>,
        catalog: &Catalog,
        touched: &mut ChangeSet,
    ) {
        for CoordinateUpdate { node, coordinate } in updates {
            let Some(host) = catalog.host(&node) else { continue };
            if self.get(&node).is_some_and(|entry| entry.coordinate == coordinate) {
                continue;
            }
            let node = host.node().value.name.clone();
            let key = fold(&node);
            self.index = index;
            touched.coordinates.push(key.clone());
            self.nodes
                .insert(key, Arc::new(StoredCoordinate { node, coordinate, modify_index: index }));
        }
    }

    /// Removes the coordinates of nodes that no longer exist, among the changed parts, and returns
    /// these nodes.
    pub(super) fn remove_deregistered(
        &mut self,
        index: u64,
        catalog: &Catalog,
        changed: &[CatalogPart],
    ) -> Vec<FoldedKey> {
        let mut removed = Vec::new();
        for part in changed {
            let CatalogPart::Node(key) = part else { continue };
            if catalog.host(key).is_none() && self.nodes.remove(key).is_some() {
                self.index = index;
                removed.push(key.clone());
            }
        }
        removed
    }

    pub fn restore(&mut self, entry: StoredCoordinate) {
        self.nodes.insert(fold(&entry.node), Arc::new(entry));
    }

    /// Sets the index of the last change, which may have been a removal.
    pub fn restore_index(&mut self, index: u64) {
        self.index = index;
    }

    /// Returns the same coordinates, changed at `index`.
    pub(super) fn restored(&self, index: u64) -> Self {
        let restore = |(key, entry): (&FoldedKey, &Arc<StoredCoordinate>)| {
            let entry = StoredCoordinate { modify_index: index, ..StoredCoordinate::clone(entry) };
            (key.clone(), Arc::new(entry))
        };
        Self { nodes: self.nodes.iter().map(restore).collect(), index }
    }

    /// Returns the coordinates after a node, or all coordinates.
    pub fn after(
        &self,
        key: Option<&FoldedKey>,
    ) -> impl Iterator<Item = (FoldedKey, StoredCoordinate)> {
        let entries = self.nodes.range::<_, str>(range_after(key));
        entries.map(|(key, entry)| (key.clone(), StoredCoordinate::clone(entry)))
    }
}

/// Returns the last update of each node, sorted by name.
pub fn latest_updates(
    updates: impl IntoIterator<Item = CoordinateUpdate>,
) -> Vec<CoordinateUpdate> {
    let by_node: BTreeMap<FoldedKey, CoordinateUpdate> =
        updates.into_iter().map(|update| (fold(&update.node), update)).collect();
    by_node.into_values().collect()
}

#[cfg(test)]
mod tests;
