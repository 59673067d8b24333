//! Errors of requests to other datacenters and of the WAN pool.

use std::time::Duration;

use topology::Datacenter;
use transport::error::CallEffect;

use crate::protocol::envelope::EnvelopeError;

/// Why a request to another datacenter failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// No server of the datacenter is known, or all of them left.
    #[error("no path to datacenter {dc}: no known server")]
    UnknownDatacenter { dc: Datacenter },
    /// The datacenter is marked as lost. Nothing was sent.
    #[error("datacenter {dc} has been lost for {:.1}s: {evidence}", since.as_secs_f64())]
    Lost {
        dc: Datacenter,
        /// Time since it was marked as lost.
        since: Duration,
        /// The observations, and which servers made them.
        evidence: String,
    },
    /// No server of the datacenter responded, or its circuit breaker is open. If one server may have received the request,
    /// this is also the error although another one has rejected it, for example because it has no leader.
    #[error("no server of datacenter {dc} could handle the request: {evidence}")]
    Unreachable {
        dc: Datacenter,
        /// The attempts and why they failed.
        evidence: String,
        effect: CallEffect,
    },
    /// The limit for requests in progress is reached. Nothing was sent.
    #[error("{under_way} requests to datacenter {dc} are already in progress")]
    Busy { dc: Datacenter, under_way: usize },
    /// A server received the request, but did not respond in time.
    #[error("datacenter {dc} did not respond in time: {evidence}")]
    Deadline {
        dc: Datacenter,
        /// The server, and how long it took.
        evidence: String,
        effect: CallEffect,
    },
    /// A server of the datacenter rejected the request without executing it.
    #[error("{server} rejected the request: {message}")]
    Refused {
        server: String,
        /// The refusal code of the link.
        code: u16,
        message: String,
    },
    /// The envelope is invalid.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
}

impl ForwardError {
    /// All results of [`Self::kind`].
    pub(crate) const KINDS: [&'static str; 7] =
        ["unknown", "lost", "unreachable", "busy", "deadline", "refused", "envelope"];

    /// Returns whether the request may have been executed.
    pub fn effect(&self) -> CallEffect {
        match self {
            ForwardError::Unreachable { effect, .. } | ForwardError::Deadline { effect, .. } => {
                *effect
            }
            ForwardError::UnknownDatacenter { .. }
            | ForwardError::Lost { .. }
            | ForwardError::Busy { .. }
            | ForwardError::Refused { .. }
            | ForwardError::Envelope(_) => CallEffect::None,
        }
    }

    /// Returns the value of the `outcome` label in metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            ForwardError::UnknownDatacenter { .. } => "unknown",
            ForwardError::Lost { .. } => "lost",
            ForwardError::Unreachable { .. } => "unreachable",
            ForwardError::Busy { .. } => "busy",
            ForwardError::Deadline { .. } => "deadline",
            ForwardError::Refused { .. } => "refused",
            ForwardError::Envelope(_) => "envelope",
        }
    }
}

/// Errors of operations on the WAN pool.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WanPoolError {
    #[error("join failed: none of the addresses responded: {}", reasons.join("; "))]
    JoinFailed {
        /// One per address.
        reasons: Vec<String>,
    },
    #[error("no node found with name {name:?}")]
    UnknownMember { name: String },
    /// The member is still alive, so it would rejoin immediately.
    #[error("{name} is alive; only a failed member can be forced to leave")]
    StillAlive { name: String },
    #[error("this server is shutting down")]
    Stopped,
}
