//! `/v1/coordinate`: network coordinates, from which clients estimate round-trip times.

use serde::{Deserialize, Serialize};
use topology::Coordinate;

/// An entry of `/v1/coordinate/nodes` and `/v1/coordinate/node`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeCoordinate {
    pub node: String,
    #[serde(default)]
    pub segment: String,
    pub coord: Coordinate,
}

/// An entry of `/v1/coordinate/datacenters`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterCoordinates {
    pub datacenter: String,
    #[serde(rename = "AreaID")]
    pub area_id: String,
    /// One entry for each server.
    pub coordinates: Vec<NodeCoordinate>,
}
