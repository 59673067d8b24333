//! Why a request to one of the two APIs has failed. The texts appear in Events, so they include the cause.

use std::{io, path::PathBuf, time::Duration};

use hyper::{StatusCode, http};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the API server of Kubernetes answered {code}: {message}")]
    KubernetesRejected { code: u16, message: String },
    #[error("cannot reach the API server of Kubernetes: {0}")]
    KubernetesUnreachable(String),
    #[error("the Causeway servers answered {status}: {message}")]
    CausewayRejected { status: StatusCode, message: String },
    #[error("cannot reach the Causeway servers: {0}")]
    CausewayUnreachable(String),
    #[error("the catalog has no node for this cluster yet")]
    NodeMissing,
    #[error("no answer from {0} within {1:?}")]
    Timeout(&'static str, Duration),
    #[error("unexpected JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
    #[error("cannot read {0}: {1}")]
    File(PathBuf, io::Error),
    #[error("not all Services are back with their pods: check their Events, and uninstall again")]
    NotReleased,
}

impl Error {
    /// Tells whether somebody else has changed the object since it was read.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::KubernetesRejected { code: 409, .. })
    }

    /// Tells whether the Causeway servers have rejected a request for what it contains. It was not applied.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::CausewayRejected { status, .. }
            if status.is_client_error() && *status != StatusCode::TOO_MANY_REQUESTS)
    }

    pub(crate) fn from_kubernetes(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => {
                Self::KubernetesRejected { code: status.code, message: status.message }
            }
            other => Self::KubernetesUnreachable(root_cause(&other)),
        }
    }

    pub(crate) fn from_causeway(error: kube::Error) -> Self {
        Self::CausewayUnreachable(root_cause(&error))
    }
}

fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
