//! Decides which servers of another datacenter get a request, and whether it is sent at all. `table` and `state`
//! publish what requests read, `limiter` and `activity` count the requests in progress, and the other modules are pure.

pub(crate) mod activity;
pub mod breaker;
pub mod detour;
pub mod hedge;
pub mod limiter;
pub mod ranking;
pub(crate) mod state;
pub(crate) mod table;
