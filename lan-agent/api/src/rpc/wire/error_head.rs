//! Encoding of errors: a number and a text. Readers that do not know the number keep the text.

use std::{borrow::Cow, time::Duration};

use primitives::duration;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::HEAD_LEN_MAX;
use crate::error::{self, LostRecords, RpcError};

#[derive(Serialize, Deserialize)]
pub(super) struct ErrorHead<'a> {
    pub(super) kind: u16,
    #[serde(borrow, default)]
    pub(super) text: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) dc: Option<Datacenter>,
    /// For readers that do not know `kind`.
    #[serde(default)]
    pub(super) no_effect: bool,
    /// When the client may retry, if the rate of requests is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) retry_after_ms: Option<u64>,
    /// Set if the datacenter has no server that knows the answer, because it was rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lost: Option<LostRecords>,
}

/// Error numbers. Never reuse one.
mod kind {
    pub(super) const BAD: u16 = 1;
    pub(super) const TOO_LARGE: u16 = 2;
    pub(super) const BUSY: u16 = 3;
    pub(super) const NO_LEADER: u16 = 4;
    pub(super) const NO_PATH: u16 = 5;
    pub(super) const NO_SERVER: u16 = 6;
    pub(super) const DISCONNECTED: u16 = 7;
    pub(super) const DEADLINE: u16 = 8;
    pub(super) const FAILED: u16 = 9;
    pub(super) const OUTCOME_UNKNOWN: u16 = 10;
    pub(super) const DENIED: u16 = 11;
    pub(super) const NOT_PRIMARY: u16 = 12;
}

impl<'a> ErrorHead<'a> {
    pub(super) fn from_error(error: &'a RpcError) -> Self {
        let (kind, text, dc) = match error {
            RpcError::Bad(text) => (kind::BAD, text.as_str(), None),
            RpcError::Denied(text) => (kind::DENIED, text.as_str(), None),
            RpcError::TooLarge(text) => (kind::TOO_LARGE, text.as_str(), None),
            RpcError::Busy(text) | RpcError::RateLimited { reason: text, .. } => {
                (kind::BUSY, text.as_str(), None)
            }
            RpcError::NoLeader => (kind::NO_LEADER, "", None),
            // Old versions do not know the number and show the text.
            RpcError::OutcomeUnknown => (kind::OUTCOME_UNKNOWN, error::OUTCOME_UNKNOWN, None),
            RpcError::NoPath { dc, reason } => (kind::NO_PATH, reason.as_str(), Some(dc.clone())),
            RpcError::NoServer { dc, reason } => {
                (kind::NO_SERVER, reason.as_str(), Some(dc.clone()))
            }
            RpcError::Rebuilt { dc, lost } => {
                return ErrorHead {
                    kind: kind::NO_SERVER,
                    text: error.to_string().into(),
                    dc: Some(dc.clone()),
                    no_effect: true,
                    retry_after_ms: None,
                    lost: Some(*lost),
                };
            }
            RpcError::NotPrimary(text) => (kind::NOT_PRIMARY, text.as_str(), None),
            RpcError::Disconnected(text) => (kind::DISCONNECTED, text.as_str(), None),
            RpcError::Deadline(text) => (kind::DEADLINE, text.as_str(), None),
            RpcError::Failed(text) => (kind::FAILED, text.as_str(), None),
        };
        let text = Cow::Borrowed(&text[..text.floor_char_boundary(HEAD_LEN_MAX / 2)]);
        // Old versions would retry a denied request that had no effect.
        let no_effect = kind != kind::DENIED && error.had_no_effect();
        let retry_after_ms = match error {
            RpcError::RateLimited { retry_after, .. } => Some(duration::millis(*retry_after)),
            _ => None,
        };
        ErrorHead { kind, text, dc, no_effect, retry_after_ms, lost: None }
    }

    pub(super) fn into_error(self) -> RpcError {
        let text = self.text.into_owned();
        if let (kind::BUSY, Some(millis)) = (self.kind, self.retry_after_ms) {
            let retry_after = Duration::from_millis(millis);
            return RpcError::RateLimited { reason: text, retry_after };
        }
        match (self.kind, self.dc) {
            (kind::BAD, _) => RpcError::Bad(text),
            (kind::DENIED, _) => RpcError::Denied(text),
            (kind::TOO_LARGE, _) => RpcError::TooLarge(text),
            (kind::BUSY, _) => RpcError::Busy(text),
            (kind::NO_LEADER, _) => RpcError::NoLeader,
            (kind::OUTCOME_UNKNOWN, _) => RpcError::OutcomeUnknown,
            (kind::NO_PATH, Some(dc)) => RpcError::NoPath { dc, reason: text },
            (kind::NO_SERVER, Some(dc)) => match self.lost {
                Some(lost) => RpcError::Rebuilt { dc, lost },
                None => RpcError::NoServer { dc, reason: text },
            },
            (kind::NOT_PRIMARY, _) => RpcError::NotPrimary(text),
            (kind::DISCONNECTED, _) => RpcError::Disconnected(text),
            (kind::DEADLINE, _) => RpcError::Deadline(text),
            // Unknown error of a newer version: only whether a retry is safe matters.
            _ if self.no_effect => RpcError::Busy(text),
            _ => RpcError::Failed(text),
        }
    }
}
