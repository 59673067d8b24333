//! Gives reqsign its access to the environment, to files and to the network.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, Response};
use reqsign_core::{Context, HttpSend, StaticEnv};
use reqsign_crypto_aws_lc_rs::AwsLcCryptoProvider;
use reqsign_file_read_tokio::TokioFileRead;
use reqsign_sleep_tokio::TokioSleep;

use super::{AwsEnvironment, http::AwsRequest};

/// Metadata services run on the same machine. Outside of AWS, nothing answers.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest file with profiles or a token.
const FILE_LEN_MAX: usize = 1 << 20;

#[derive(Debug)]
enum Sender {
    /// Never uses a proxy, at whatever address the service is.
    Metadata(AwsEnvironment),
    Service(AwsEnvironment),
}

impl AwsEnvironment {
    /// Returns the context for requests to the metadata service of an instance or a container.
    pub(super) fn local_context(&self) -> Context {
        let variables = self.0.clone().into_iter().filter(|(_, value)| !value.is_empty());
        let home_dir = self.get("HOME").map(Into::into);
        Context::new()
            .with_env(StaticEnv { home_dir, envs: variables.collect() })
            .with_file_read(TokioFileRead.with_max_file_size(FILE_LEN_MAX))
            .with_sleep(TokioSleep)
            .with_crypto(AwsLcCryptoProvider::new())
            .with_http_send(Sender::Metadata(self.clone()))
    }

    /// Returns the context for requests to STS.
    pub(super) fn service_context(&self) -> Context {
        self.local_context().with_http_send(Sender::Service(self.clone()))
    }
}

impl HttpSend for Sender {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let mut request = AwsRequest::from_http(request)?;
        let (Sender::Service(environment) | Sender::Metadata(environment)) = self;
        if let Sender::Metadata(_) = self {
            request.timeout = METADATA_TIMEOUT;
            request.may_use_proxy = false;
        }
        let response = request.send_with_retries(environment).await?;
        Ok(Response::builder().status(response.status).body(response.body.into())?)
    }
}
