//! Metrics of the xDS server.

use primitives::series;

series! {
    pub struct XdsMetrics {
        /// Instances of Envoy that this agent configures.
        streams: Gauge = "causeway.xds.streams",
        /// Updates that were sent to Envoy.
        updates: Counter = "causeway.xds.updates",
        /// Resources that Envoy has rejected.
        rejected: Counter = "causeway.xds.rejected",
        /// Streams that were refused or ended because of their token, registration or settings.
        refused: Counter = "causeway.xds.refused",
    }
}
