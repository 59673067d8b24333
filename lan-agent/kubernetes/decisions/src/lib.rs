//! What the controller for Kubernetes writes, as pure functions of what it has observed.
//!
//! ```text
//! pods ──▶ EndpointSlices ──▶ export ──▶ catalog ──▶ lookup ──▶ import ──▶ routing ──▶ Service
//! ```
//!
//! [`cluster`] holds the [`objects`] of Kubernetes, and [`settings`] reads their annotations. Each
//! decision compares what should exist with what exists, so an idle Service causes no writes. Missing
//! information never counts as "nothing there", and old information is no reason to withhold a ready
//! pod ([`evidence`]).
//!
//! This crate does not depend on `kube`, so that its tests build in seconds.

pub mod admission;
pub mod answer;
pub mod cluster;
pub mod companions;
pub mod constraints;
pub mod election;
pub mod evidence;
pub mod export;
pub mod import;
pub mod names;
pub mod objects;
pub mod policy;
pub mod routing;
pub mod settings;
mod shares;
pub mod view;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
