//! The addresses of nodes and instances, for reverse lookups (DNS `PTR`).

use std::net::Ipv6Addr;

use api::catalog::Text;
use imbl::OrdSet;

use super::{Catalog, CatalogHost, CatalogInstance, FoldedKey, RecordKey};

/// Addresses with the positions of their instances. Nodes have an empty ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AddressTable(OrdSet<(Text, RecordKey)>);

impl AddressTable {
    /// Replaces the address of a node, or of an instance on it. Empty addresses are not found.
    pub(super) fn replace(
        &mut self,
        (node, id): (&FoldedKey, &FoldedKey),
        previous: Option<&Text>,
        current: Option<&Text>,
    ) {
        if previous == current {
            return;
        }
        let entry = |address: &Text| {
            (!address.is_empty())
                .then(|| (canonical(address), RecordKey { node: node.clone(), id: id.clone() }))
        };
        if let Some(previous) = previous.and_then(entry) {
            self.0.remove(&previous);
        }
        if let Some(current) = current.and_then(entry) {
            self.0.insert(current);
        }
    }
}

impl Catalog {
    /// Returns the nodes and instances that are registered with an address, sorted by node name.
    pub fn at_address(
        &self,
        address: &Text,
    ) -> impl Iterator<Item = (&CatalogHost, Option<&CatalogInstance>)> + use<'_> {
        let address = canonical(address);
        let from = (address.clone(), RecordKey::default());
        let found = self.addresses.0.range(from..).take_while(move |(other, _)| *other == address);
        found.filter_map(|(_, position)| {
            let host = self.hosts.get(&position.node)?;
            if position.id.is_empty() {
                Some((&**host, None))
            } else {
                Some((&**host, Some(host.instances.get(&position.id)?)))
            }
        })
    }
}

/// An IPv6 address can be written in several ways, an IPv4 address only in one.
fn canonical(address: &Text) -> Text {
    let ip = address.contains(':').then(|| address.parse::<Ipv6Addr>().ok()).flatten();
    ip.map_or_else(|| address.clone(), |ip| ip.to_string().into())
}
