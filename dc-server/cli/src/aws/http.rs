//! Sends requests to AWS. Each one has its own connection, because there are few.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use certs::{
    https::{ConnectorConfig, HttpProtocol, HttpsConnector, ServerVerification, system_ca_file},
    store::WallClock,
};
use client::{
    exchange::{body_error, over_http1, with_causes},
    forward_proxy::{Destination, ForwardProxies, RoutedStream, Traffic},
};
use data_encoding::HEXLOWER;
use hyper::{HeaderMap, Method, Request, StatusCode, header, http::request::Parts};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rand::{TryRng, rngs::SysRng};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{AwsEnvironment, xml::Element};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Default timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum size of a response. A list of 1000 objects or 100 instances has up to 2 MiB.
const RESPONSE_LEN_MAX: usize = 8 << 20;

/// Pauses between the attempts of a request. Each is up to half as long again, so that clients spread out.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)];

/// Temporary errors that can have the status 400.
const TEMPORARY_ERRORS: [&str; 5] = [
    "RequestLimitExceeded",
    "Throttling",
    "ThrottlingException",
    "RequestTimeout",
    "IDPCommunicationError",
];

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Clone)]
pub(crate) struct AwsRequest {
    /// Has the complete URL.
    pub(super) head: Parts,
    pub(crate) body: Bytes,
    pub(crate) timeout: Duration,
    pub(super) may_use_proxy: bool,
}

pub(crate) struct AwsResponse {
    pub(super) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl AwsRequest {
    pub(crate) fn new(method: &str, url: &str, headers: &[(&str, String)]) -> anyhow::Result<Self> {
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let request = request.body(Bytes::new());
        Self::from_http(request.with_context(|| format!("invalid request for {url:?}"))?)
    }

    pub(super) fn from_http(request: Request<Bytes>) -> anyhow::Result<Self> {
        let (mut head, body) = request.into_parts();
        let url = &head.uri;
        ensure!(
            matches!(url.scheme_str(), Some("http" | "https")),
            "the endpoint {url} is not a URL of HTTP"
        );
        let host = url.host().unwrap_or_default();
        let host = url.port().map_or(host.to_owned(), |port| format!("{host}:{port}"));
        head.headers.insert(header::HOST, host.parse()?);
        Ok(Self { head, body, timeout: REQUEST_TIMEOUT, may_use_proxy: true })
    }

    /// Adds the hash of the body, so that the signature covers the body, too.
    pub(super) fn sign_body(&mut self) -> anyhow::Result<()> {
        let hash = HEXLOWER.encode(digest(&SHA256, &self.body).as_ref());
        self.head.headers.insert("x-amz-content-sha256", hash.parse()?);
        Ok(())
    }

    /// Returns the last response, whatever its status.
    pub(super) async fn send_with_retries(
        &self,
        environment: &AwsEnvironment,
    ) -> anyhow::Result<AwsResponse> {
        for delay in RETRY_DELAYS {
            match self.send(environment).await {
                Ok(response) if !response.is_temporary_error() => return Ok(response),
                _ => sleep(delay + delay * (SysRng.try_next_u32()? % 50) / 100).await,
            }
        }
        self.send(environment).await
    }

    /// IPv6 addresses have no brackets.
    fn host(&self) -> &str {
        self.head.uri.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    fn uses_tls(&self) -> bool {
        self.head.uri.scheme_str() == Some("https")
    }

    /// Makes one attempt.
    async fn send(&self, environment: &AwsEnvironment) -> anyhow::Result<AwsResponse> {
        let tls = self.uses_tls().then(|| connector(environment)).transpose()?;
        let host = self.host();
        let url = &self.head.uri;
        let port = url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        let mut request = Request::from_parts(self.head.clone(), self.body.clone());
        *request.uri_mut() = match url.query() {
            None | Some("") => url.path().parse()?,
            Some(query) => format!("{}?{query}", url.path()).parse()?,
        };
        if matches!(self.head.method, Method::PUT | Method::POST) {
            request.headers_mut().insert(header::CONTENT_LENGTH, self.body.len().into());
        }
        let exchange = async {
            let RoutedStream { stream, forwarding } = self.connect(environment, port).await?;
            if let Some(forwarding) = forwarding {
                forwarding.prepare(&mut request)?;
            }
            let mut reply = match &tls {
                Some(tls) => over_http1(tls.connect(host, stream).await?, request).await,
                None => over_http1(stream, request).await,
            }
            .map_err(with_causes)?;
            let body = reply.read(RESPONSE_LEN_MAX).await.map_err(body_error)?;
            let body = String::from_utf8_lossy(&body).into_owned();
            Ok(AwsResponse { status: reply.head.status, headers: reply.head.headers, body })
        };
        let response = timeout(self.timeout, exchange).await;
        response
            .unwrap_or_else(|_| Err(anyhow!("no response in {:?}", self.timeout)))
            .with_context(|| format!("{host}:{port}"))
    }

    async fn connect(
        &self,
        environment: &AwsEnvironment,
        port: u16,
    ) -> anyhow::Result<RoutedStream> {
        let proxies = ForwardProxies::from_variables(|name| {
            environment.get(name).filter(|_| self.may_use_proxy)
        });
        let traffic = if self.uses_tls() { Traffic::Tunnelled } else { Traffic::PlainHttp };
        let destination = Destination { traffic, host: self.host(), port };
        let direct = TcpStream::connect((destination.host, port));
        let routed = timeout(CONNECT_TIMEOUT, proxies.connect(destination, direct)).await;
        routed
            .map_err(|_| anyhow!("no connection in {CONNECT_TIMEOUT:?}"))?
            .map_err(anyhow::Error::msg)
    }
}

impl AwsResponse {
    /// Returns an error unless the status is 2xx. The error does not contain the session token of the request.
    pub(super) fn successful(self, request: &AwsRequest) -> anyhow::Result<Self> {
        if self.status.is_success() {
            return Ok(self);
        }
        let reason = match request.head.headers.get("x-amz-security-token") {
            Some(token) => self.reason().replace(token.to_str()?, "hidden"),
            None => self.reason(),
        };
        bail!("status {}: {reason}", self.status.as_u16())
    }

    pub(crate) fn reason(&self) -> String {
        match self.error() {
            [Some(code), Some(message)] => format!("{code}: {message}"),
            [Some(text), None] | [None, Some(text)] => text,
            [None, None] => "no reason given".to_owned(),
        }
    }

    /// Returns code and message of an error response, which is XML or JSON.
    fn error(&self) -> [Option<String>; 2] {
        let xml = Element::parse(&self.body).unwrap_or_default();
        let nested = [xml.find(&["Errors", "Error"]), xml.find(&["Error"])].concat();
        let xml = nested.first().copied().unwrap_or(&xml);
        let json: Value = serde_json::from_str(&self.body).unwrap_or_default();
        let json_code = json["__type"].as_str().and_then(|name| name.rsplit('#').next());
        let code = xml.text("Code").or(json_code);
        let message = xml.text("Message").or(json["message"].as_str()).or(json["Message"].as_str());
        // Further lines repeat the request.
        [code, message.and_then(|message| message.lines().next())].map(|text| text.map(Into::into))
    }

    fn is_temporary_error(&self) -> bool {
        let has_temporary_code =
            || self.error()[0].as_deref().is_some_and(|code| TEMPORARY_ERRORS.contains(&code));
        self.status.is_server_error()
            || self.status == StatusCode::TOO_MANY_REQUESTS
            || self.status.is_client_error() && has_temporary_code()
    }
}

/// Returns parameters in the canonical form of signatures.
pub(crate) fn encode_query(parameters: &[(&str, &str)]) -> String {
    let mut pairs: Vec<_> = parameters
        .iter()
        .map(|(name, value)| [name, value].map(|text| encode_component(text)))
        .collect();
    pairs.sort();
    pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&")
}

/// Encodes a segment of a path, or the name or the value of a parameter, as signatures require.
pub(crate) fn encode_component(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

pub(crate) fn connector(environment: &AwsEnvironment) -> anyhow::Result<HttpsConnector> {
    let file = environment.get("AWS_CA_BUNDLE").or(environment.get("SSL_CERT_FILE"));
    let file = file.map(PathBuf::from).or_else(system_ca_file);
    let file = file.context("no CA bundle found on this system: set AWS_CA_BUNDLE")?;
    let config = ConnectorConfig {
        verification: ServerVerification::Authorities(vec![file]),
        client_certificate: None,
        server_name: None,
    };
    Ok(HttpsConnector::new(&config, WallClock::System, &[HttpProtocol::Http1])?)
}
