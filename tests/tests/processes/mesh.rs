//! The service mesh: its control plane, the built-in proxy and Envoy.

mod commands;
mod control_plane;
pub(crate) mod envoy;
mod gateways;
mod guards;
mod pairs;
pub(crate) mod proxies;
mod registration;
mod routes;
mod settings;
