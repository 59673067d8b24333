//! Client of Amazon Web Services, for snapshots in S3 and for auto-join.
//!
//! ```text
//! S3, discovery (EC2, ECS) ──▶ AwsClient ──▶ reqsign: credentials, signature ──▶ http, with retries
//! ```
//!
//! Errors contain neither keys nor tokens.

pub mod credentials;
pub mod discovery;

pub(crate) mod http;
pub(crate) mod xml;

mod endpoint;
mod library;

use std::collections::BTreeMap;

use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::Signer;

use self::{
    credentials::{CredentialSources, Credentials},
    http::{AwsRequest, AwsResponse},
};

/// Environment variables, which configure all clients of AWS in the same way. Never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("hidden")]
pub struct AwsEnvironment(pub BTreeMap<String, String>);

/// Sends signed requests to one service.
pub(crate) struct AwsClient {
    environment: AwsEnvironment,
    /// Caches the credentials until shortly before they expire.
    signer: Signer<Credential>,
}

impl AwsEnvironment {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(crate) fn region(&self) -> Option<&str> {
        self.get("AWS_REGION").or(self.get("AWS_DEFAULT_REGION"))
    }

    fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

impl AwsClient {
    /// Without `configured` credentials, the client searches for some.
    pub(crate) fn new(
        environment: AwsEnvironment,
        service: &str,
        region: &str,
        configured: Option<Credentials>,
    ) -> Self {
        let sources = CredentialSources::new(&environment, region, configured);
        let signer = RequestSigner::new(service, region);
        Self { signer: Signer::new(environment.local_context(), sources, signer), environment }
    }

    /// Sends a request, and repeats it after temporary errors.
    pub(crate) async fn send(&self, mut request: AwsRequest) -> anyhow::Result<AwsResponse> {
        request.sign_body()?;
        self.signer.sign(&mut request.head, None).await?;
        request.send_with_retries(&self.environment).await?.successful(&request)
    }
}

#[cfg(test)]
mod tests;
