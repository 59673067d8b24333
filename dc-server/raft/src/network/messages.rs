//! Messages whose types in openraft differ from their encoding, which all versions of Causeway share.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::protocol::{LogId, TypeConfig, Vote};

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The vote of the leader that has asked the candidate to take over; `None` in a normal
    /// election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leadership_transfer_from: Option<Vote>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<VoteMessage> for VoteRequest<TypeConfig> {
    fn from(message: VoteMessage) -> Self {
        let VoteMessage { vote, last_log_id, leadership_transfer_from } = message;
        Self { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendResponse {
    /// Converts the response for openraft. `previous` is the entry before the request's entries, and
    /// `last` is the last entry of the request, or `previous` if it had none. Returns `None` for a
    /// conflict without a previous entry, which is an invalid response.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(stored) => Ok(stored),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}
