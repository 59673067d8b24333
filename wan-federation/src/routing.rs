//! Decides which servers of another datacenter get a request, and whether it is sent at all. Only
//! `table` and `state` are shared between tasks; the rest are functions of their values.

pub(crate) mod activity;
pub mod breaker;
pub mod detour;
pub mod hedge;
pub mod limiter;
pub mod ranking;
pub(crate) mod state;
pub(crate) mod table;
