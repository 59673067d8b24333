//! The service mesh: its control plane, the built-in proxy and Envoy.

mod commands;
mod control_plane;
pub(crate) mod envoy;
mod error_rates;
mod gateways;
mod guards;
mod pairs;
mod path_checks;
pub(crate) mod proxies;
mod registration;
mod routes;
mod settings;
