//! Client of Amazon Web Services, for snapshots in S3 and for auto-join.
//!
//! ```text
//! S3, discovery (EC2, ECS) ──▶ AwsClient ──▶ credentials ──▶ signature ──▶ http, with retries
//! ```
//!
//! Errors contain neither keys nor tokens.

pub mod credentials;
pub mod discovery;

pub(crate) mod http;
pub(crate) mod xml;

mod endpoint;
mod metadata;
mod signature;

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use time::OffsetDateTime;
use tokio::time::Instant;

use self::{
    credentials::Credentials,
    http::{AwsRequest, AwsResponse},
};

/// AWS provides new credentials of a role at least five minutes before the old ones expire.
const CREDENTIALS_AGE_MAX: Duration = Duration::from_secs(60);

/// Environment variables, which configure all clients of AWS in the same way. Never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("hidden")]
pub struct AwsEnvironment(pub BTreeMap<String, String>);

/// Sends signed requests to one service.
pub(crate) struct AwsClient {
    environment: AwsEnvironment,
    service: &'static str,
    region: String,
    configured: Option<Credentials>,
    cached: Mutex<Option<(Instant, Credentials)>>,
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
        service: &'static str,
        region: String,
        configured: Option<Credentials>,
    ) -> Self {
        Self { environment, service, region, configured, cached: Mutex::default() }
    }

    /// Sends a request, and repeats it after temporary errors.
    pub(crate) async fn send(&self, request: AwsRequest) -> anyhow::Result<AwsResponse> {
        let credentials = self.credentials().await?;
        let signed = || {
            let now = OffsetDateTime::now_utc();
            signature::sign(request.clone(), &credentials, (&self.region, self.service), now)
        };
        http::send_with_retries(&self.environment, signed, credentials.token.as_deref()).await
    }

    async fn credentials(&self) -> anyhow::Result<Credentials> {
        let cached =
            self.cached.lock().clone().filter(|(at, _)| at.elapsed() < CREDENTIALS_AGE_MAX);
        if let Some(known) = self.configured.clone().or(cached.map(|(_, cached)| cached)) {
            return Ok(known);
        }
        let found = credentials::find(&self.environment, &self.region).await?;
        *self.cached.lock() = Some((Instant::now(), found.clone()));
        Ok(found)
    }
}

#[cfg(test)]
mod tests;
