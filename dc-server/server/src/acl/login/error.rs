//! Why a login failed. The texts are for the client, and never contain its credentials.

use api::rpc::RpcError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    #[error("Permission denied: the bearer token was rejected: {0}")]
    Rejected(String),
    /// The identity provider did not answer, or not as expected.
    #[error("cannot verify the bearer token: {0}")]
    Unavailable(String),
    /// A binding rule matches, but results in an invalid name.
    #[error("Permission denied: binding rule {rule}: {reason}")]
    Binding {
        /// ID of the rule.
        rule: String,
        reason: String,
    },
    #[error("Permission denied: no binding rule of the auth method {method:?} matches the client")]
    NoMatchingRule { method: String },
    /// The matching rules only bind roles and policies that do not exist.
    #[error("Permission denied: the matching binding rules refer to missing records: {missing}")]
    MissingRecords { missing: String },
}

impl From<LoginError> for RpcError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Unavailable(_) => RpcError::Failed(error.to_string()),
            LoginError::Rejected(_)
            | LoginError::Binding { .. }
            | LoginError::NoMatchingRule { .. }
            | LoginError::MissingRecords { .. } => RpcError::Denied(error.to_string()),
        }
    }
}
