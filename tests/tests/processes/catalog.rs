//! The catalog: registrations, and the queries that read it.

mod blocking_queries;
mod lost_quorum;
mod prepared_queries;
mod registration;
