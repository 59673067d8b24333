//! The DNS interface: its names, and what resolvers expect of its answers.

mod clients;
mod names;
