//! The members of a federation: their names, roles, status and distances.
//!
//! A [`plan`] file describes a test federation. [`gossip`] discovers members and failures,
//! [`coordinate`] estimates round-trip times. This crate opens no sockets and reads no clock: the
//! current time and random seeds are arguments, and drivers carry out the requested actions.

pub mod backoff;
pub mod boolean;
pub mod coordinate;
pub mod deflate;
pub mod document;
pub mod drain;
pub mod duration;
pub mod gateway;
pub mod gossip;
pub mod hash;
pub mod letter_case;
pub mod link;
pub mod map;
pub mod member;
pub mod msgpack;
pub mod name;
mod named_enum;
pub mod overflow;
pub mod plan;
pub mod primary;
pub mod site;
pub mod text;
pub mod token_bucket;

pub mod series;

pub use coordinate::Coordinate;
pub use member::{MemberProfile, MemberStatus, NodeRole, PoolMember};
pub use name::{Datacenter, NameError, NodeId, NodeName};
pub use primary::Primary;
pub use site::Site;
