//! Errors of the HTTP interface. The only place that maps errors to status codes.

use std::{borrow::Cow, time::Duration};

use api::{definition::DefinitionError, json_record::FieldError, rpc::RpcError};
use axum::http::StatusCode;
use tokio::task::JoinError;
use topology::NameError;

use crate::pool::LanPoolError;

/// An error response: a status and a plain-text message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RequestError {
    pub(super) status: StatusCode,
    pub(super) text: Cow<'static, str>,
    /// Value of the `Allow` header for status 405.
    pub(super) allow: Option<&'static str>,
    /// Whether to close the connection because the body was not read.
    pub(super) close: bool,
    /// Value of the `Retry-After` header for the statuses 429 and 503, rounded up to seconds.
    pub(super) retry_after: Duration,
}

/// Time after which clients may retry if a limit for concurrent requests is exceeded.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl RequestError {
    pub(super) fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { status, text: text.into(), allow: None, close: false, retry_after: RETRY_AFTER }
    }

    /// Status 400.
    pub(super) fn bad_request(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// Status 500.
    pub(super) fn internal(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    /// Status 413: the body exceeds its limit and was not read completely. `len` may be unknown.
    pub(super) fn body_too_large(len: Option<u64>, len_max: usize, setting: &str) -> Self {
        let known = len.map(|len| format!("({len} bytes)")).unwrap_or_default();
        let text = format!("Request body{known} too large, max size: {len_max} bytes. {setting}");
        Self { close: true, ..Self::new(StatusCode::PAYLOAD_TOO_LARGE, text) }
    }

    pub(super) fn body_timeout() -> Self {
        let text = "The body did not arrive in time";
        Self { close: true, ..Self::new(StatusCode::REQUEST_TIMEOUT, text) }
    }

    pub(super) fn unreadable_body(error: axum::Error) -> Self {
        Self::bad_request(format!("Failed to read the body: {error}"))
    }
}

impl From<RpcError> for RequestError {
    fn from(error: RpcError) -> Self {
        let status = match &error {
            RpcError::Bad(_) => StatusCode::BAD_REQUEST,
            RpcError::Denied(_) => StatusCode::FORBIDDEN,
            RpcError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            RpcError::Busy(_) | RpcError::RateLimited { .. } => StatusCode::TOO_MANY_REQUESTS,
            RpcError::NoLeader
            | RpcError::OutcomeUnknown
            | RpcError::NoPath { .. }
            | RpcError::NoServer { .. }
            | RpcError::Rebuilt { .. }
            | RpcError::NotPrimary(_)
            | RpcError::Disconnected(_)
            | RpcError::Deadline(_)
            | RpcError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let text = match &error {
            RpcError::NoPath { reason, .. } | RpcError::NoServer { reason, .. }
                if !reason.is_empty() =>
            {
                format!("{error}: {reason}")
            }
            _ => error.to_string(),
        };
        let retry_after = match error {
            RpcError::RateLimited { retry_after, .. } => retry_after,
            _ => RETRY_AFTER,
        };
        Self { retry_after, ..Self::new(status, text) }
    }
}

impl From<FieldError> for RequestError {
    fn from(error: FieldError) -> Self {
        Self::bad_request(DefinitionError::from(error).to_string())
    }
}

impl From<NameError> for RequestError {
    fn from(error: NameError) -> Self {
        Self::bad_request(error.to_string())
    }
}

/// A task that the request has started panicked.
impl From<JoinError> for RequestError {
    fn from(error: JoinError) -> Self {
        Self::internal(error.to_string())
    }
}

impl From<LanPoolError> for RequestError {
    fn from(error: LanPoolError) -> Self {
        Self::internal(error.to_string())
    }
}
