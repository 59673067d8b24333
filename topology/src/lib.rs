//! The members of a federation: their names, roles, status and distances.
//!
//! A [`plan`] file describes a test federation. [`gossip`] discovers members and failures,
//! [`coordinate`] estimates round-trip times. This crate opens no sockets and reads no clock: the
//! current time and random seeds are arguments, and drivers carry out the requested actions.

pub mod coordinate;
pub mod document;
pub mod drain;
pub mod gateway;
pub mod gossip;
pub mod letter_case;
pub mod link;
pub mod member;
pub mod name;
pub mod plan;
pub mod primary;
pub mod site;

pub use coordinate::Coordinate;
pub use member::{MemberProfile, MemberStatus, NodeRole, PoolMember};
pub use name::{Datacenter, NameError, NodeId, NodeName};
pub use primary::Primary;
pub use site::Site;
