//! The catalog: registrations, and the queries that read it.

mod blocking_queries;
mod prepared_queries;
mod registration;
mod repeated_reads;
