//! Sends signed requests to S3. Each one has its own connection, because there are few.

use std::{path::Path, time::Duration};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use certs::{
    https::{ConnectorConfig, HttpProtocol, HttpsConnector, ServerVerification, system_ca_file},
    store::WallClock,
};
use client::exchange::{body_error, over_http1, with_causes};
use hyper::{HeaderMap, Request, StatusCode, header};
use tokio::{net::TcpStream, time::timeout};

use super::xml::Element;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a request. Enough for a part of an upload at 30 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Maximum size of a response. A list of 1000 objects has up to 2 MiB.
const RESPONSE_LEN_MAX: usize = 8 << 20;

pub(super) struct S3Connector {
    /// `None` for plain HTTP.
    tls: Option<HttpsConnector>,
}

/// A signed request.
pub(super) struct S3Request<'a> {
    pub(super) method: &'static str,
    /// IPv6 addresses have brackets.
    pub(super) host: &'a str,
    /// `None`: the default port.
    pub(super) port: Option<u16>,
    /// Path and query.
    pub(super) target: String,
    pub(super) headers: &'a [(&'static str, String)],
    pub(super) body: Bytes,
}

pub(super) struct S3Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// XML.
    pub(super) body: String,
}

impl S3Response {
    /// Returns the message of an error response.
    pub(super) fn reason(&self) -> String {
        let error = Element::parse(&self.body);
        let element = |name: &str| error.as_ref()?.text(name);
        match (element("Code"), element("Message")) {
            (Some(code), Some(message)) => format!("{code}: {message}"),
            (Some(text), None) | (None, Some(text)) => text.to_owned(),
            (None, None) => "no reason given".to_owned(),
        }
    }
}

impl S3Connector {
    /// `ca_file` contains the trusted authorities; the default is the CA bundle of the system.
    pub(super) fn new(scheme: &str, ca_file: Option<&Path>) -> anyhow::Result<Self> {
        if scheme == "http" {
            return Ok(Self { tls: None });
        }
        let file = ca_file.map(Path::to_owned).or_else(system_ca_file);
        let file = file.context("no CA bundle found on this system: set AWS_CA_BUNDLE")?;
        let config = ConnectorConfig {
            verification: ServerVerification::Authorities(vec![file]),
            client_certificate: None,
            server_name: None,
        };
        let protocols = [HttpProtocol::Http1];
        let tls = HttpsConnector::new(&config, WallClock::System, &protocols)?;
        Ok(Self { tls: Some(tls) })
    }

    pub(super) async fn send(&self, request: S3Request<'_>) -> anyhow::Result<S3Response> {
        let S3Request { method, host, port, target, headers, body } = request;
        // The signature contains the port unless it is the default.
        let authority = port.map_or(host.to_owned(), |port| format!("{host}:{port}"));
        let port = port.unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let mut request =
            Request::builder().method(method).uri(target).header(header::HOST, &authority);
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let request = request.body(body)?;
        let host = host.trim_matches(['[', ']']);
        let exchange = async {
            let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await;
            let stream = stream.map_err(|_| anyhow!("no connection in {CONNECT_TIMEOUT:?}"))??;
            let mut reply = match &self.tls {
                Some(tls) => over_http1(tls.connect(host, stream).await?, request).await,
                None => over_http1(stream, request).await,
            }
            .map_err(with_causes)?;
            let body = reply.read(RESPONSE_LEN_MAX).await.map_err(body_error)?;
            let body = String::from_utf8_lossy(&body).into_owned();
            Ok(S3Response { status: reply.head.status, headers: reply.head.headers, body })
        };
        let response = timeout(REQUEST_TIMEOUT, exchange).await;
        response
            .unwrap_or_else(|_| Err(anyhow!("no response in {REQUEST_TIMEOUT:?}")))
            .with_context(|| authority)
    }
}
