//! The records of access control: tokens, policies, roles, auth methods and binding rules.
//!
//! ```text
//! requests ──▶ read, write, login ──▶ state::acl ◀── maintenance: the task of the leader
//! ```
//!
//! The leader validates changes, and chooses IDs, secrets and times, before it writes them.
//! [`crate::context::access`] enforces the records.

pub mod global_logins;
pub mod login;
pub mod maintenance;
pub mod read;
pub mod requests;
pub mod write;

mod bootstrap_guard;
