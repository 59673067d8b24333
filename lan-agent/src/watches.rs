//! Runs the watches in the configuration of the agent. [`api::watch`] defines what they query, and when their
//! handlers run.
//!
//! A failing handler only causes a log message. A hanging one delays its own watch until its timeout.

mod driver;
mod handler;

pub use self::driver::WatchRunner;
