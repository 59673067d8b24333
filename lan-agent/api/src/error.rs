//! Errors of requests to the servers. HTTP and DNS each map them in one place.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use topology::Datacenter;

use crate::error_text::{NO_LEADER, REBUILT, UNKNOWN_TOKEN};

pub(crate) const OUTCOME_UNKNOWN: &str =
    "No cluster leader any more: the write was sent and may have been applied";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// 400: invalid request.
    #[error("{0}")]
    Bad(String),
    /// 403: the token is unknown or lacks a permission.
    #[error("{0}")]
    Denied(String),
    /// 413: a body or value exceeds its limit.
    #[error("{0}")]
    TooLarge(String),
    /// 429: too many concurrent requests. The client may retry later.
    #[error("{0}")]
    Busy(String),
    /// 429: requests arrive at a higher rate than an operator allows (`limits.request_limits`).
    #[error("{reason}")]
    RateLimited {
        reason: String,
        /// When the client may retry.
        retry_after: Duration,
    },
    /// 500: the datacenter currently has no leader.
    #[error("{}", NO_LEADER)]
    NoLeader,
    /// 500: the leader was lost after the write was sent, and no other server knows the result.
    #[error("{}", OUTCOME_UNKNOWN)]
    OutcomeUnknown,
    /// 500: unknown datacenter.
    #[error("No path to datacenter")]
    NoPath {
        dc: Datacenter,
        /// Lists the known datacenters.
        reason: String,
    },
    /// 500: the datacenter is known, but marked as lost.
    #[error("Remote DC has no server currently reachable")]
    NoServer {
        dc: Datacenter,
        /// The cause and its duration.
        reason: String,
    },
    /// 500: the answer would say that something does not exist, although only a backup can know that.
    #[error(
        "{dc} {REBUILT}. Restore it with 'causeway snapshot restore -datacenter={dc} FILE', or go on without \
         the lost data with 'causeway operator accept -datacenter={dc} empty-state'"
    )]
    Rebuilt { dc: Datacenter, lost: LostRecords },
    /// 500: the datacenter that received the write is not the primary. Either it or the sender may
    /// not know of a promotion yet.
    #[error("{0}")]
    NotPrimary(String),
    /// 500: no server of the local datacenter is reachable.
    #[error("No known Consul servers: {0}")]
    Disconnected(String),
    /// 500: no answer in time. A write may or may not have been applied.
    #[error("deadline exceeded: {0}")]
    Deadline(String),
    /// 500: the server failed, for example because its disk is full.
    #[error("{0}")]
    Failed(String),
}

/// The records that only the backup of a rebuilt datacenter has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LostRecords {
    /// Keys, prepared queries, local tokens, and nodes without an agent.
    Local,
    /// Also configuration entries and global ACL records, because no other datacenter has sent them.
    All,
}

impl RpcError {
    /// Returns the error for a token that does not exist or has expired. Clients depend on this
    /// text.
    pub fn token_not_found() -> Self {
        RpcError::Denied(UNKNOWN_TOKEN.to_owned())
    }

    /// Returns whether the request certainly had no effect, so that it may be repeated with a new
    /// request ID.
    pub fn had_no_effect(&self) -> bool {
        match self {
            RpcError::Bad(_)
            | RpcError::Denied(_)
            | RpcError::TooLarge(_)
            | RpcError::Busy(_)
            | RpcError::RateLimited { .. }
            | RpcError::NoLeader
            | RpcError::NoPath { .. }
            | RpcError::NoServer { .. }
            | RpcError::Rebuilt { .. }
            | RpcError::NotPrimary(_)
            | RpcError::Disconnected(_) => true,
            RpcError::OutcomeUnknown | RpcError::Deadline(_) | RpcError::Failed(_) => false,
        }
    }
}
