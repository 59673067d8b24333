//! Sends telemetry to other systems: the metrics of [`host::metrics`] to statsd ([`sink`]), and the
//! spans of requests to an OpenTelemetry collector ([`traces`]).

pub mod sink;
pub mod traces;
