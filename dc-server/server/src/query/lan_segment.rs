//! The LAN segments of nodes, as the catalog shows them.

use api::catalog::Text;
use state::catalog::Catalog;

/// Metadata of a node with its LAN segment, as in Consul. Empty for the default segment.
pub const SEGMENT_META: &str = "consul-network-segment";

/// Returns the LAN segment of a node; empty for the default one and for unknown nodes.
pub fn of_node<'a>(catalog: &'a Catalog, node: &Text) -> &'a str {
    let meta = catalog.host(node).map(|host| &host.node().value.meta);
    meta.and_then(|meta| meta.get(SEGMENT_META)).map_or("", |segment| &**segment)
}
