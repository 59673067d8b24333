//! Sends requests to AWS. Each one has its own connection, because there are few.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use certs::{
    https::{ConnectorConfig, HttpProtocol, HttpsConnector, ServerVerification, system_ca_file},
    store::WallClock,
};
use client::{
    exchange::{body_error, over_http1, with_causes},
    forward_proxy::{Destination, ForwardProxies, RoutedStream, Traffic},
};
use hyper::{HeaderMap, Request, StatusCode, Uri};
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
    pub(super) method: &'static str,
    /// The query of a signed request is from [`encode_query`].
    pub(super) url: Uri,
    /// With names in lower case.
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    pub(crate) timeout: Duration,
    /// False for metadata services, at whatever address.
    pub(super) may_use_proxy: bool,
}

pub(crate) struct AwsResponse {
    pub(super) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl AwsRequest {
    pub(crate) fn new(method: &'static str, url: &str) -> anyhow::Result<Self> {
        let url: Uri = url.parse().with_context(|| format!("invalid endpoint {url:?}"))?;
        ensure!(
            matches!(url.scheme_str(), Some("http" | "https")),
            "the endpoint {url} is not a URL of HTTP"
        );
        let host = url.host().unwrap_or_default();
        let host = url.port().map_or(host.to_owned(), |port| format!("{host}:{port}"));
        Ok(Self {
            method,
            url,
            headers: vec![("host", host)],
            body: Bytes::new(),
            timeout: REQUEST_TIMEOUT,
            may_use_proxy: true,
        })
    }

    /// Creates a request in the query protocol of EC2 and STS.
    pub(super) fn form(url: &str, parameters: &[(&str, &str)]) -> anyhow::Result<Self> {
        let mut request = Self::new("POST", url)?;
        request.headers.push(("content-type", "application/x-www-form-urlencoded".to_owned()));
        request.body = encode_query(parameters).into();
        Ok(request)
    }

    /// IPv6 addresses have no brackets.
    pub(super) fn host(&self) -> &str {
        self.url.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.url.scheme_str() == Some("https")
    }

    /// Makes one attempt.
    pub(super) async fn send(&self, environment: &AwsEnvironment) -> anyhow::Result<AwsResponse> {
        let tls = self.uses_tls().then(|| connector(environment)).transpose()?;
        let host = self.host();
        let port = self.url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        let target = match self.url.query() {
            None | Some("") => self.url.path().to_owned(),
            Some(query) => format!("{}?{query}", self.url.path()),
        };
        let mut request = Request::builder().method(self.method).uri(target);
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        if matches!(self.method, "PUT" | "POST") {
            request = request.header("content-length", self.body.len());
        }
        let mut request = request.body(self.body.clone())?;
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
    /// Returns code and message of an error response, which is XML or JSON.
    pub(crate) fn reason(&self) -> String {
        let xml = Element::parse(&self.body).unwrap_or_default();
        let nested = [xml.find(&["Errors", "Error"]), xml.find(&["Error"])].concat();
        let xml = nested.first().copied().unwrap_or(&xml);
        let json: Value = serde_json::from_str(&self.body).unwrap_or_default();
        let code =
            xml.text("Code").or(json["__type"].as_str().and_then(|it| it.rsplit('#').next()));
        let message = xml.text("Message").or(json["message"].as_str()).or(json["Message"].as_str());
        // Further lines repeat the request.
        match (code, message.and_then(|message| message.lines().next())) {
            (Some(code), Some(message)) => format!("{code}: {message}"),
            (Some(text), None) | (None, Some(text)) => text.to_owned(),
            (None, None) => "no reason given".to_owned(),
        }
    }

    fn is_temporary_error(&self) -> bool {
        self.status.is_server_error()
            || self.status == StatusCode::TOO_MANY_REQUESTS
            || self.reason().split(':').next().is_some_and(|code| TEMPORARY_ERRORS.contains(&code))
    }
}

/// Returns a successful response. An error does not contain the `token` of the request.
pub(super) async fn send_with_retries(
    environment: &AwsEnvironment,
    request: impl Fn() -> AwsRequest,
    token: Option<&str>,
) -> anyhow::Result<AwsResponse> {
    let mut delays = RETRY_DELAYS.into_iter();
    loop {
        let failed = match request().send(environment).await {
            Ok(response) if response.status.is_success() => return Ok(response),
            failed => failed,
        };
        let is_temporary = failed.as_ref().map_or(true, AwsResponse::is_temporary_error);
        let Some(delay) = delays.next().filter(|_| is_temporary) else {
            let response = failed?;
            let reason = match token {
                Some(token) if !token.is_empty() => response.reason().replace(token, "hidden"),
                _ => response.reason(),
            };
            bail!("status {}: {reason}", response.status.as_u16());
        };
        sleep(delay + delay * (SysRng.try_next_u32()? % 50) / 100).await;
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
