//! Client of Docker's API, at `DOCKER_HOST` or the default socket.

use std::path::PathBuf;

use bytes::Bytes;
use certs::resolver::HostResolver;
use client::exchange::{ExchangeError, HttpReply, over_http1};
use hyper::{
    Method, Request, StatusCode,
    header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue},
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;

use super::{CreatedExec, DockerExecState};
use crate::checks::connect::{CheckConnectError, CheckTarget};

const DEFAULT_SOCKET: &str = "/var/run/docker.sock";

/// Longest response that is read, except for program output.
const ANSWER_LEN_MAX: usize = 256 * 1024;

/// Where Docker listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DockerHost {
    /// `DOCKER_HOST` has an unsupported value.
    Invalid(String),
    Unix(PathBuf),
    /// `host:port`, without TLS.
    Tcp(String),
}

#[derive(Debug, Clone)]
pub(in crate::checks) struct DockerClient {
    pub(in crate::checks) host: DockerHost,
    pub(in crate::checks) resolver: HostResolver,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DockerError {
    #[error("unsupported DOCKER_HOST {0:?}: use unix:///path or tcp://host:port")]
    InvalidHost(String),
    #[error("invalid container name {0:?}")]
    InvalidContainerName(String),
    #[error("cannot connect to Docker at {at}: {reason}")]
    Connect { at: String, reason: String },
    #[error("no response from Docker: {0}")]
    Exchange(#[from] ExchangeError),
    #[error("container {0} does not exist")]
    NoContainer(String),
    #[error("container {0} is paused or stopped")]
    ContainerNotRunning(String),
    #[error("Docker cannot {action} (status {status}): {message}")]
    RequestFailed { action: &'static str, status: StatusCode, message: String },
    #[error("Docker no longer knows the program")]
    ExecNotFound,
    #[error("the previous run timed out and is still running in the container")]
    PreviousRunActive,
    #[error("the check was killed: too much output")]
    OutputTooLong,
}

impl Default for DockerHost {
    fn default() -> Self {
        Self::Unix(DEFAULT_SOCKET.into())
    }
}

impl DockerHost {
    /// Parses `DOCKER_HOST`: `unix:///path` or `tcp://host:port`; empty for the default socket.
    /// Other values are only reported by checks that need Docker.
    pub fn parse(host: &str) -> Self {
        match host.split_once("://") {
            None if host.is_empty() => Self::default(),
            Some(("unix", path)) if !path.is_empty() => Self::Unix(path.into()),
            Some(("tcp" | "http", addr))
                if CheckTarget::parse(addr.trim_end_matches('/')).is_ok() =>
            {
                Self::Tcp(addr.trim_end_matches('/').to_owned())
            }
            _ => Self::Invalid(host.to_owned()),
        }
    }
}

impl DockerClient {
    /// Prepares a program to run in a container; returns the exec ID.
    pub(super) async fn create_exec(
        &self,
        container: &str,
        action: &Value,
    ) -> Result<String, DockerError> {
        let known = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
        if container.is_empty() || !container.chars().all(known) {
            return Err(DockerError::InvalidContainerName(container.to_owned()));
        }
        let path = format!("/containers/{container}/exec");
        let reply = self.send(Method::POST, &path, action.to_string()).await?;
        let refused = "prepare the program";
        match reply.head.status {
            StatusCode::CREATED => Ok(parse_reply::<CreatedExec>(refused, reply).await?.id),
            StatusCode::NOT_FOUND => Err(DockerError::NoContainer(container.to_owned())),
            StatusCode::CONFLICT => Err(DockerError::ContainerNotRunning(container.to_owned())),
            _ => Err(error_from_reply(refused, reply).await),
        }
    }

    /// Starts a program. The body of the reply is its output.
    pub(super) async fn start_exec(
        &self,
        container: &str,
        id: &str,
    ) -> Result<HttpReply, DockerError> {
        let options = r#"{"Detach":false,"Tty":false}"#.to_owned();
        let reply = self.send(Method::POST, &format!("/exec/{id}/start"), options).await?;
        match reply.head.status {
            StatusCode::OK => Ok(reply),
            StatusCode::CONFLICT => Err(DockerError::ContainerNotRunning(container.to_owned())),
            _ => Err(error_from_reply("start the program", reply).await),
        }
    }

    /// Returns the state of a program; `None` if Docker no longer knows it.
    pub(super) async fn exec_state(
        &self,
        id: &str,
    ) -> Result<Option<DockerExecState>, DockerError> {
        let reply = self.send(Method::GET, &format!("/exec/{id}/json"), String::new()).await?;
        let refused = "return the state of the program";
        match reply.head.status {
            StatusCode::OK => parse_reply(refused, reply).await.map(Some),
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(error_from_reply(refused, reply).await),
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<HttpReply, DockerError> {
        let mut request = Request::new(Bytes::from(body));
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|_| DockerError::ExecNotFound)?;
        request.headers_mut().extend([
            (HOST, HeaderValue::from_static("docker")),
            (CONNECTION, HeaderValue::from_static("close")),
            (CONTENT_TYPE, HeaderValue::from_static("application/json")),
        ]);

        let failed = |at: String, reason: String| DockerError::Connect { at, reason };
        match &self.host {
            DockerHost::Invalid(host) => Err(DockerError::InvalidHost(host.clone())),
            DockerHost::Unix(path) => {
                let stream = UnixStream::connect(path).await;
                let at = path.display().to_string();
                let stream = stream.map_err(|error| failed(at, error.to_string()))?;
                Ok(over_http1(stream, request).await?)
            }
            DockerHost::Tcp(addr) => {
                let connect_error =
                    |error: CheckConnectError| failed(addr.clone(), error.to_string());
                let target = CheckTarget::parse(addr).map_err(connect_error)?;
                let stream = target.connect(&self.resolver).await.map_err(connect_error)?;
                Ok(over_http1(stream, request).await?)
            }
        }
    }
}

async fn parse_reply<T: DeserializeOwned>(
    action: &'static str,
    mut reply: HttpReply,
) -> Result<T, DockerError> {
    let status = reply.head.status;
    let body = reply.read(ANSWER_LEN_MAX).await?;
    serde_json::from_slice(&body).map_err(|error| DockerError::RequestFailed {
        action,
        status,
        message: format!("invalid response: {error}"),
    })
}

async fn error_from_reply(action: &'static str, mut reply: HttpReply) -> DockerError {
    let status = reply.head.status;
    let body = match reply.read(ANSWER_LEN_MAX).await {
        Ok(body) => body,
        Err(ExchangeError::TooLong) => Bytes::from_static(b"the reason is too long"),
        Err(error) => return error.into(),
    };
    let document: Value = serde_json::from_slice(&body).unwrap_or_default();
    let text = String::from_utf8_lossy(&body);
    let message = document["message"].as_str().unwrap_or(text.trim()).to_owned();
    DockerError::RequestFailed { action, status, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_host_is_parsed_like_docker_does() {
        assert_eq!(DockerHost::parse(""), DockerHost::Unix(DEFAULT_SOCKET.into()));
        assert_eq!(DockerHost::parse("unix:///run/d.sock"), DockerHost::Unix("/run/d.sock".into()));
        assert_eq!(DockerHost::parse("tcp://h:2375"), DockerHost::Tcp("h:2375".to_owned()));
        for host in ["h:2375", "tcp://h", "npipe:////./pipe/docker", "unix://"] {
            assert_eq!(DockerHost::parse(host), DockerHost::Invalid(host.to_owned()));
        }
    }
}
