//! Encodings, rates and metric declarations that know nothing about nodes, datacenters or services.
//!
//! - Between nodes and on disk: [`msgpack`], [`deflate`], and a [`hash`] that is the same in all versions.
//! - Written by users: [`text`] files, a [`duration`] or [`boolean`] in Go's syntax, and the names of
//!   a [`named_enum!`].
//! - Rates: [`backoff`] between retries, and a [`token_bucket`].
//! - Metrics: [`mod@series`] declares them, and [`overflow`] counts full tables.
//!
//! This crate opens no sockets and reads no clock. A module only belongs here if several crates use it,
//! and if it needs no type of another crate of Causeway.

pub mod backoff;
pub mod boolean;
pub mod deflate;
pub mod duration;
pub mod hash;
pub mod loggable;
pub mod msgpack;
mod named_enum;
pub mod overflow;
pub mod series;
pub mod text;
pub mod token_bucket;
