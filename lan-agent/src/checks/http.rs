//! Checks a server with an HTTP request: 2xx is passing, 429 warning, everything else critical.
//!
//! Every run opens its own connection, and follows redirects like a browser unless
//! that is disabled. The output of the check is a line like Consul's with the request and the
//! status, followed by the end of the body. The status decides, whatever happens to the body: a
//! body that is too long or does not end in time is truncated.

pub(crate) mod url;

use std::time::Duration;

use api::{
    catalog::CheckStatus,
    definition::{CheckTlsOptions, HttpProbe},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use certs::https::HttpProtocol;
use client::{
    exchange::{HttpReply, over_http1, over_http2},
    forward_proxy::{Forwarding, RoutedStream, Traffic},
};
use hyper::{
    HeaderMap, Method, Request, StatusCode, Uri, Version,
    ext::ReasonPhrase,
    header::{self, HeaderName, HeaderValue},
};
use primitives::duration;
use tokio::time::{Instant, timeout_at};

use self::url::{Url, without_password};
use super::{CheckResult, output::OutputTail, prober::ProbeContext, tls::AlpnOffer};

/// Default `User-Agent`. Some servers recognise Consul's.
pub(super) const USER_AGENT: &str = "Consul Health Check";

/// Default `Accept`, as in Consul.
const ACCEPT: &str = "text/plain, text/*, */*";

const REDIRECTS_MAX: usize = 10;

/// Most bytes of a body that are read to find its end.
const BODY_READ_MAX: u64 = 4 << 20;

/// The current request. Redirects change it.
#[derive(Debug, Clone)]
struct PreparedRequest {
    url: Url,
    method: Method,
    header: HeaderMap,
    body: Bytes,
}

/// Sends one request.
pub(super) async fn check(
    http: &HttpProbe,
    tools: &ProbeContext,
    timeout: Duration,
    output_len_max: usize,
) -> CheckResult {
    let deadline = Instant::now() + timeout;
    let request = format!("HTTP {} {}", method_name(http), without_password(&http.url));

    match timeout_at(deadline, send_following_redirects(http, tools)).await {
        Ok(Ok(mut reply)) => {
            let mut output = OutputTail::new(output_len_max);
            // The status is known: errors in the body do not matter.
            let _ = timeout_at(deadline, read_body(&mut reply, &mut output)).await;

            let status = reply.head.status;
            let reason = reason_phrase(&reply);
            let output = output.text();
            let route = match reply.head.extensions.get::<Forwarding>() {
                Some(forwarding) if !status.is_success() => format!(" ({forwarding})"),
                _ => String::new(),
            };
            let text = format!("{request}: {} {reason}{route} Output: {output}", status.as_str());
            CheckResult { health: health_from_status(status), output: text }
        }
        Ok(Err(reason)) => CheckResult::critical(format!("{request}: {reason}")),
        Err(_) => CheckResult::critical(format!(
            "{request}: no response within {}",
            duration::format(timeout)
        )),
    }
}

fn method_name(http: &HttpProbe) -> &str {
    if http.method.is_empty() { "GET" } else { &http.method }
}

fn health_from_status(status: StatusCode) -> CheckStatus {
    match status {
        StatusCode::TOO_MANY_REQUESTS => CheckStatus::Warning,
        status if status.is_success() => CheckStatus::Passing,
        _ => CheckStatus::Critical,
    }
}

/// Returns the reason phrase, that of the server if it sent one.
fn reason_phrase(reply: &HttpReply) -> String {
    match reply.head.extensions.get::<ReasonPhrase>() {
        Some(own) => String::from_utf8_lossy(own.as_bytes()).into_owned(),
        None => reply.head.status.canonical_reason().unwrap_or_default().to_owned(),
    }
}

async fn read_body(reply: &mut HttpReply, output: &mut OutputTail) {
    while output.total_len() < BODY_READ_MAX
        && let Some(Ok(chunk)) = reply.next_chunk().await
    {
        output.push(&chunk);
    }
}

/// Sends the request and follows redirects. The caller enforces the deadline.
pub(super) async fn send_following_redirects(
    http: &HttpProbe,
    tools: &ProbeContext,
) -> Result<HttpReply, String> {
    let mut request = PreparedRequest::new(http)?;
    for _ in 0..=REDIRECTS_MAX {
        let reply = request.send(&http.tls, tools).await?;
        match redirect_location(&reply).filter(|_| !http.disable_redirects) {
            None => return Ok(reply),
            Some(location) => request.redirect(reply.head.status, &location)?,
        }
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects"))
}

/// Returns the target of a redirect.
fn redirect_location(reply: &HttpReply) -> Option<String> {
    let redirection = matches!(reply.head.status.as_u16(), 301 | 302 | 303 | 307 | 308);
    let location = reply.head.headers.get(header::LOCATION).filter(|_| redirection)?;
    Some(String::from_utf8_lossy(location.as_bytes()).into_owned())
}

impl PreparedRequest {
    fn new(http: &HttpProbe) -> Result<Self, String> {
        let url = Url::parse(&http.url)?;
        let method = method_name(http);
        let method = Method::from_bytes(method.as_bytes())
            .map_err(|_| format!("invalid HTTP method {method:?}"))?;

        let mut header = HeaderMap::new();
        for (name, values) in &http.headers {
            let invalid_header = || format!("invalid name or value of header {name:?}");
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid_header())?;
            for value in values {
                let value = HeaderValue::from_str(value).map_err(|_| invalid_header())?;
                header.append(&name, value);
            }
        }

        if let (Some(user), false) = (&url.user, header.contains_key(header::AUTHORIZATION)) {
            let basic = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(user)));
            header.extend(basic.ok().map(|basic| (header::AUTHORIZATION, basic)));
        }
        let defaults = [(header::USER_AGENT, USER_AGENT), (header::ACCEPT, ACCEPT)];
        for (name, value) in defaults {
            header.entry(name).or_insert(HeaderValue::from_static(value));
        }

        Ok(Self { url, method, header, body: Bytes::copy_from_slice(http.body.as_bytes()) })
    }

    /// Sends it over a new connection. A reply that came from a proxy has its [`Forwarding`] as an extension.
    async fn send(&self, tls: &CheckTlsOptions, tools: &ProbeContext) -> Result<HttpReply, String> {
        if !self.url.uses_tls {
            let routed = tools.route(&self.url.target, Traffic::PlainHttp).await?;
            return self.send_plain(routed).await;
        }
        let stream = tools.route(&self.url.target, Traffic::Tunnelled).await?.stream;
        let host = &self.url.target.host;
        let connected = tools.tls.connect(tls, AlpnOffer::Http, host, stream).await;
        let stream = connected.map_err(|error| error.to_string())?;
        let reply = match HttpProtocol::negotiated(&stream) {
            Some(HttpProtocol::Http2) => over_http2(stream, self.request(Version::HTTP_2)?).await,
            Some(HttpProtocol::Http1) | None => {
                over_http1(stream, self.request(Version::HTTP_11)?).await
            }
        };
        reply.map_err(|error| error.to_string())
    }

    async fn send_plain(&self, routed: RoutedStream) -> Result<HttpReply, String> {
        let mut request = self.request(Version::HTTP_11)?;
        let Some(forwarding) = routed.forwarding else {
            return over_http1(routed.stream, request).await.map_err(|error| error.to_string());
        };
        forwarding.prepare(&mut request).map_err(|error| error.to_string())?;
        let reply = over_http1(routed.stream, request).await;
        let mut reply = reply.map_err(|error| format!("{forwarding}: {error}"))?;
        reply.head.extensions.insert(forwarding);
        Ok(reply)
    }

    fn request(&self, version: Version) -> Result<Request<Bytes>, String> {
        let mut header = self.header.clone();
        let host = match header.remove(header::HOST) {
            Some(host) => host,
            None => HeaderValue::from_str(&self.url.authority)
                .map_err(|_| format!("invalid host {:?}", self.url.authority))?,
        };

        let uri = if version == Version::HTTP_2 {
            let authority = host.to_str().map_err(|_| "invalid Host header".to_owned())?;
            let path = self.url.path.as_str();
            Uri::builder().scheme("https").authority(authority).path_and_query(path).build()
        } else {
            header.insert(header::HOST, host);
            header.insert(header::CONNECTION, HeaderValue::from_static("close"));
            Uri::builder().path_and_query(self.url.path.as_str()).build()
        };
        let uri = uri.map_err(|error| format!("invalid path: {error}"))?;

        let mut request = Request::new(self.body.clone());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri;
        *request.version_mut() = version;
        *request.headers_mut() = header;
        Ok(request)
    }

    /// Follows a redirect like a browser: with GET unless the status asks for the same method, and
    /// without credentials on another host.
    fn redirect(&mut self, status: StatusCode, location: &str) -> Result<(), String> {
        let url = self.url.join(location)?;
        let same =
            matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        if !same && self.method != Method::HEAD {
            self.method = Method::GET;
            self.body = Bytes::new();
            self.header.remove(header::CONTENT_TYPE);
        }
        if url.target != self.url.target {
            for secret in [header::AUTHORIZATION, header::COOKIE, header::HOST] {
                self.header.remove(secret);
            }
        }
        self.url = url;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
