//! The format of requests between datacenters: a target, a deadline and an opaque payload.
//!
//! ```text
//! caller's server                          a server of `dc`
//!   forward(Envelope) --- ENVELOPE stream --->  FederationHandler::answer(Envelope)
//!                     <-- encoded response ---
//! ```
//!
//! On the wire an envelope is a MessagePack map ([`Envelope::encode`]). Datacenters are upgraded
//! one at a time, so readers ignore unknown fields, and the writer states the minimum version that
//! a reader needs (`needs`): a newer version whose envelopes can still be read is no error. The
//! deadline is not part of the map: it is in the link's header, where it is reduced by the time
//! spent.
//!
//! If there is no direct path, an envelope takes a detour: another datacenter relays it, once. An
//! envelope may also return to its own datacenter, from a server that can't reach its leader to one
//! that can. The path lists the datacenters it has passed and prevents loops:
//!
//! ```text
//!   direct             dc1 ---------> dc2      path on arrival: dc1
//!   detour             dc1 --> dc3 --> dc2     path on arrival: dc1, dc3
//!   detour to origin   dc1 --> dc3 --> dc1     path on arrival: dc1, dc3
//! ```

use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;
use uuid::Uuid;

/// The version of envelopes that this program writes.
pub const VERSION: u16 = 1;

/// The maximum number of datacenters in the path on arrival: the origin and one relay. A longer
/// route would only hide a problem.
pub const HOPS_MAX: usize = 2;

/// The maximum payload. A transaction of 128 values of 64 KiB fits, and the link's limit of 16 MiB
/// per request leaves room for the rest of the envelope.
pub const PAYLOAD_LEN_MAX: usize = 15 * 1024 * 1024;

/// Which servers of the datacenter can answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub enum EnvelopeConsistency {
    /// Any server, from its own state.
    Any = 0,
    /// The leader. Other servers forward the request to it.
    #[default]
    Leader = 1,
}

/// A request to another datacenter. Fields of the MessagePack map may be added, but not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The target.
    pub dc: Datacenter,
    /// The datacenters that it has passed, origin first; empty before it leaves its origin.
    #[serde(default)]
    pub path: Vec<Datacenter>,
    #[serde(skip, default = "Instant::now")]
    pub deadline: Instant,
    /// Identifies a write, so that it is applied once. The same for every attempt.
    #[serde(rename = "request")]
    pub request_id: Uuid,
    #[serde(rename = "read", default)]
    pub read_only: bool,
    /// Whether this is a blocking query, whose response may take long.
    #[serde(rename = "waits", default, skip_serializing_if = "std::ops::Not::not")]
    pub blocking: bool,
    #[serde(default)]
    pub consistency: EnvelopeConsistency,
    /// Appears in the logs of every server that handles the request.
    #[serde(rename = "trace", default)]
    pub trace_id: Uuid,
    /// The request itself, opaque to all but the servers of `dc`.
    pub payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    #[error("invalid envelope: {0}")]
    Malformed(String),
    #[error("envelope requires version {needs}, this server supports {VERSION}: upgrade it")]
    TooNew {
        /// The version that a reader needs.
        needs: u16,
    },
    #[error("payload of {len} bytes exceeds the limit of {PAYLOAD_LEN_MAX}")]
    TooLarge { len: usize },
    #[error("envelope for {dc} has already been in {at}")]
    Loop {
        /// The target.
        dc: Datacenter,
        /// The datacenter that would receive it twice.
        at: Datacenter,
    },
    #[error("envelope for {dc} has passed {hops} datacenters, the limit is {HOPS_MAX}")]
    TooManyHops {
        /// The target.
        dc: Datacenter,
        hops: usize,
    },
}

/// The complete MessagePack map.
#[derive(Serialize)]
struct VersionedEnvelope<'a> {
    version: u16,
    needs: u16,
    #[serde(flatten)]
    envelope: &'a Envelope,
}

impl From<u8> for EnvelopeConsistency {
    /// Every unknown value means the leader, which is always correct.
    fn from(value: u8) -> Self {
        if value == Self::Any as u8 { Self::Any } else { Self::Leader }
    }
}

impl From<EnvelopeConsistency> for u8 {
    fn from(consistency: EnvelopeConsistency) -> Self {
        consistency as Self
    }
}

impl Envelope {
    pub fn encode(&self) -> Result<Bytes, EnvelopeError> {
        if self.payload.len() > PAYLOAD_LEN_MAX {
            return Err(EnvelopeError::TooLarge { len: self.payload.len() });
        }
        msgpack::encode(&VersionedEnvelope { version: VERSION, needs: 1, envelope: self })
            .map(Bytes::from)
            .map_err(|error| EnvelopeError::Malformed(error.to_string()))
    }

    /// Decodes an envelope. `deadline` is that of the request it arrived in.
    pub fn decode(bytes: &[u8], deadline: Instant) -> Result<Self, EnvelopeError> {
        let needs = msgpack::decode::<RequiredVersion>(bytes)
            .map_err(|error| EnvelopeError::Malformed(error.to_string()))?
            .needs;
        if needs > VERSION {
            return Err(EnvelopeError::TooNew { needs });
        }
        let envelope: Self =
            msgpack::decode(bytes).map_err(|error| EnvelopeError::Malformed(error.to_string()))?;
        if envelope.payload.len() > PAYLOAD_LEN_MAX {
            return Err(EnvelopeError::TooLarge { len: envelope.payload.len() });
        }
        Ok(Self { deadline, ..envelope })
    }

    /// Returns whether the target is the datacenter that sent the envelope.
    pub fn returns_to_origin(&self) -> bool {
        self.path.first() == Some(&self.dc)
    }

    /// Adds datacenter `from` to the path before the envelope leaves it. Fails if the envelope has
    /// been there or at its target before, or has reached [`HOPS_MAX`].
    pub fn with_hop(mut self, from: &Datacenter) -> Result<Self, EnvelopeError> {
        self.check_path(from)?;
        self.path.push(from.clone());
        if self.path.len() > HOPS_MAX {
            return Err(EnvelopeError::TooManyHops { dc: self.dc, hops: self.path.len() });
        }
        Ok(self)
    }

    /// Checks whether datacenter `at` accepts the envelope. It must not have been there, unless it
    /// returns to its origin through another datacenter, and it must not have been at its target.
    pub fn check_path(&self, at: &Datacenter) -> Result<(), EnvelopeError> {
        if self.path.len() > HOPS_MAX {
            return Err(EnvelopeError::TooManyHops { dc: self.dc.clone(), hops: self.path.len() });
        }
        // If the origin is also the target, it must only be reached through another datacenter.
        let skips_origin =
            self.returns_to_origin() && (*at != self.dc || self.path.len() == HOPS_MAX);
        let passed = if skips_origin { &self.path[1..] } else { &self.path[..] };
        match passed.iter().find(|seen| *seen == at || **seen == self.dc) {
            Some(seen) => Err(EnvelopeError::Loop { dc: self.dc.clone(), at: seen.clone() }),
            None => Ok(()),
        }
    }
}

/// Decoded before all other fields, so that an incompatible map still leads to the right error.
#[derive(Deserialize)]
struct RequiredVersion {
    needs: u16,
}

#[cfg(test)]
mod tests;
