//! `snapshot`: save, restore and inspect the state of a datacenter.

pub mod agent;
pub mod consul;
pub mod reader;

pub(super) mod restore;
pub(super) mod save;
