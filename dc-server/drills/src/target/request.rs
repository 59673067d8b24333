//! The network requests of probes and observers: HTTP, TCP and DNS.
//!
//! A request is a value, so that a [companion](super::companion) can send it from the network of a container. Each one
//! opens a new connection, like a new client of the application.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use certs::{
    https::{ConnectorConfig, HttpProtocol, HttpsConnector, ServerVerification, system_ca_file},
    store::WallClock,
};
use client::exchange::over_http1;
use hyper::{
    Request, Uri,
    header::{AUTHORIZATION, HOST, HeaderName, HeaderValue},
};
use percent_encoding::percent_decode_str;
use primitives::duration;
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::{
    drill::workload::dns,
    wording::{excerpt, join},
};

/// Maximum size of a response: a list of a million records.
const BODY_LEN_MAX: usize = 256 << 20;

/// Length of a response in an error message, in characters.
const QUOTE_LEN_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkRequest {
    Http(HttpRequest),
    /// Opens a connection to `HOST:PORT`.
    Tcp(String),
    /// Resolves a name at `HOST:PORT`, or else with the resolver of the system.
    Dns {
        name: String,
        server: Option<String>,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpRequest {
    pub method: String,
    pub url: String,
    pub headers: Vec<(String, String)>,
    pub body: String,
    pub skips_verification: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    /// `None` unless the request was HTTP.
    pub(crate) status: Option<u16>,
    /// The body, the addresses of a name, or the output of a command.
    pub(crate) text: String,
    /// The header `X-Consul-Index`.
    pub(crate) index: Option<u64>,
}

impl NetworkRequest {
    /// Returns the port to which it connects, if that is on the loopback address.
    pub(crate) fn local_port(&self) -> Option<u16> {
        let uri: Uri = match self {
            Self::Http(request) => request.url.parse().ok()?,
            Self::Tcp(address) => address.parse().ok()?,
            Self::Dns { server, .. } => server.as_ref()?.parse().ok()?,
        };
        let host = uri.host()?;
        let is_local = host.trim_matches(['[', ']']).parse().map_or_else(
            |_| host.rsplit('.').next() == Some("localhost"),
            |ip: IpAddr| ip.is_loopback(),
        );
        is_local.then(|| port_of(&uri))
    }

    /// Sends the request from the network of this process.
    pub(crate) async fn send(&self, within: Duration) -> Result<Reply, String> {
        let exchange = async {
            match self {
                Self::Http(request) => request.send().await,
                Self::Tcp(address) => connect(address).await.map(|_| Reply::default()),
                Self::Dns { name, server } => resolve(name, server.as_deref(), within).await,
            }
        };
        timeout(within, exchange).await.unwrap_or_else(|_| Err(timed_out(within)))
    }
}

/// Returns the beginning of a foreign text, in one line and without control characters.
pub(crate) fn quote(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words = words.filter(|word| !word.is_empty());
    excerpt(join(words.take(QUOTE_LEN_MAX), " "), QUOTE_LEN_MAX)
}

fn port_of(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 })
}

pub(crate) fn timed_out(within: Duration) -> String {
    format!("no response within {}", duration::format(within))
}

impl HttpRequest {
    pub(crate) fn get(url: impl Into<String>) -> Self {
        Self { method: "GET".to_owned(), url: url.into(), ..Self::default() }
    }

    /// Returns the parsed URL and the message, or what is invalid.
    pub(crate) fn build(&self) -> Result<(Uri, Request<Bytes>), String> {
        let uri: Uri = self.url.parse().map_err(|error| format!("invalid URL: {error}"))?;
        let (Some("http" | "https"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err("the URL must begin with http:// or https://".to_owned());
        };
        let (credentials, host) = match authority.as_str().rsplit_once('@') {
            Some((credentials, host)) => (Some(credentials), host),
            None => (None, authority.as_str()),
        };
        if host != authority.host() && authority.port().is_none() {
            return Err("the URL has no valid port. In a password, write characters such as # and / as %23 and %2F".to_owned());
        }
        let path = uri.query().map_or(uri.path().to_owned(), |it| format!("{}?{it}", uri.path()));
        let mut builder = Request::builder().method(&*self.method).uri(path).header(HOST, host);
        if let Some(credentials) = credentials {
            let encoded = STANDARD.encode(Vec::from_iter(percent_decode_str(credentials)));
            builder = builder.header(AUTHORIZATION, format!("Basic {encoded}"));
        }
        let body = Bytes::from(self.body.clone());
        let mut request = builder.body(body).map_err(|error| error.to_string())?;
        for (name, value) in &self.headers {
            let parsed = name.parse::<HeaderName>().ok().zip(HeaderValue::from_str(value).ok());
            let (name, value) = parsed.ok_or_else(|| format!("invalid header {name:?}"))?;
            request.headers_mut().insert(name, value);
        }
        Ok((uri, request))
    }

    async fn send(&self) -> Result<Reply, String> {
        let (uri, request) = self.build()?;
        let host = uri.host().unwrap_or_default();
        let is_tls = uri.scheme_str() == Some("https");
        let stream = connect(&format!("{host}:{}", port_of(&uri))).await?;
        let reply = if is_tls {
            let name = host.trim_matches(['[', ']']);
            let stream = self.connector()?.connect(name, stream).await;
            over_http1(stream.map_err(|error| error.to_string())?, request).await
        } else {
            over_http1(stream, request).await
        };
        let mut reply = reply.map_err(|error| error.to_string())?;
        let body = reply.read(BODY_LEN_MAX).await.map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&body).into_owned();
        let index = reply.head.headers.get("x-consul-index");
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        Ok(Reply { status: Some(reply.head.status.as_u16()), text, index })
    }

    fn connector(&self) -> Result<HttpsConnector, String> {
        let verification = match (self.skips_verification, system_ca_file()) {
            (true, _) => ServerVerification::Disabled,
            (false, Some(file)) => ServerVerification::Authorities(vec![file]),
            (false, None) => return Err("no trusted authorities: set tls_skip_verify".to_owned()),
        };
        let config = ConnectorConfig { verification, client_certificate: None, server_name: None };
        HttpsConnector::new(&config, WallClock::System, &[HttpProtocol::Http1])
            .map_err(|error| error.to_string())
    }
}

/// Resolves `HOST:PORT`. Names below `localhost` are this machine (RFC 6761), although the C library does not know that.
async fn addresses(address: &str) -> Result<Vec<SocketAddr>, String> {
    let local = address.split_once(".localhost:").map(|(_, port)| format!("localhost:{port}"));
    let found = lookup_host(local.as_deref().unwrap_or(address)).await;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    Ok(found.map_err(|error| format!("cannot resolve {host}: {error}"))?.collect())
}

async fn connect(address: &str) -> Result<TcpStream, String> {
    let stream = TcpStream::connect(addresses(address).await?.as_slice()).await;
    stream.map_err(|error| format!("cannot connect to {address}: {error}"))
}

async fn resolve(name: &str, server: Option<&str>, within: Duration) -> Result<Reply, String> {
    let found: Vec<String> = match server {
        None => {
            addresses(&format!("{name}:0")).await?.iter().map(|it| it.ip().to_string()).collect()
        }
        Some(server) => {
            let at = addresses(server).await?.into_iter().min_by_key(SocketAddr::is_ipv6);
            let at = at.ok_or_else(|| format!("{server} has no address"))?;
            dns::answers(at, name, within).await?.iter().map(ToString::to_string).collect()
        }
    };
    if found.is_empty() {
        return Err(format!("{name} has no address"));
    }
    Ok(Reply { text: found.join("\n"), ..Reply::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_a_url_become_a_header() {
        let (_, request) = HttpRequest::get("http://guest:p%40ss@mq:15672?a=b").build().unwrap();
        assert_eq!(request.uri(), "/?a=b");
        assert_eq!(request.headers()[HOST], "mq:15672");
        assert_eq!(request.headers()[AUTHORIZATION], "Basic Z3Vlc3Q6cEBzcw==");
    }

    #[test]
    fn a_header_replaces_the_host() {
        let headers = vec![("host".to_owned(), "shop".to_owned())];
        let (_, request) = HttpRequest { headers, ..HttpRequest::get("http://a") }.build().unwrap();
        assert_eq!(Vec::from_iter(request.headers().get_all(HOST)), ["shop"]);
    }

    #[test]
    fn only_the_loopback_address_has_local_ports() {
        let http = |url| NetworkRequest::Http(HttpRequest::get(url)).local_port();
        assert_eq!(
            ["http://web.localhost/", "http://[::1]:81/", "http://web:82/"].map(http),
            [Some(80), Some(81), None]
        );
        assert_eq!(NetworkRequest::Tcp("127.0.0.1:8601".to_owned()).local_port(), Some(8601));
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in ["localhost:8080", "ftp://a/", "http://a:99999/", "http://a b/", ""] {
            assert!(HttpRequest::get(url).build().is_err(), "{url}");
        }
    }
}
