//! Address of an agent, its TLS trust settings, and the connection to it.
//!
//! Addresses have the form `host:port`, `http://host:port`, `https://host:port` or `unix:///path`.
//! With TLS, the certificate of the agent must be issued by one of the given CAs, or else by one
//! that the system trusts. It must be valid for the host, or for the name that was given instead.

use std::{io, path::PathBuf, sync::Arc};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use certs::{
    https::{
        ConnectorConfig, HttpProtocol, HttpsConnector, ServerVerification, is_for_another_name,
        system_ca_file,
    },
    store::WallClock,
};
use futures::future::BoxFuture;
use hyper::{Request, Response};
use primitives::boolean;
use tokio::net::{TcpStream, UnixStream};

use crate::{
    exchange::{HttpConnection, RequestBody, with_causes},
    forward_proxy::{Destination, ForwardProxies, Forwarding, RoutedStream, Traffic},
};

/// Default port of HTTP URLs.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// Returns the value of a setting by the name of its flag and its environment variable.
pub(crate) type SettingLookup<'a> = &'a dyn Fn(&str, &str) -> Option<&'a str>;

/// Answers requests without a connection.
pub type InProcessHandler = Arc<
    dyn Fn(Request<RequestBody>) -> BoxFuture<'static, io::Result<Response<Bytes>>> + Send + Sync,
>;

#[derive(Clone, derive_more::Display)]
pub(crate) enum AgentTarget {
    /// `host:port`
    #[display("http://{_0}")]
    Http(String),
    /// `host:port`
    #[display("https://{_0}")]
    Https(String, HttpsConnector),
    #[display("unix://{}", _0.display())]
    Unix(PathBuf),
    #[display("")]
    InProcess(InProcessHandler),
}

/// Address as written.
#[derive(Debug, Clone, PartialEq, Eq)]
enum AgentAddress {
    Http(String),
    Https(String),
    Unix(PathBuf),
}

impl AgentTarget {
    /// Parses an address, and reads the TLS settings if it needs them.
    pub(crate) fn new(address: &str, setting: SettingLookup<'_>) -> anyhow::Result<Self> {
        let tls = bool_setting(setting, "CONSUL_HTTP_SSL")?.unwrap_or(false);
        Ok(match AgentAddress::parse(address, tls)? {
            AgentAddress::Http(addr) => Self::Http(addr),
            AgentAddress::Unix(path) => Self::Unix(path),
            AgentAddress::Https(addr) => {
                let protocols = [HttpProtocol::Http1];
                let connector =
                    HttpsConnector::new(&trust(setting)?, WallClock::System, &protocols);
                Self::Https(addr, connector.context("cannot set up TLS")?)
            }
        })
    }

    /// Returns the value of the `Host` header.
    pub(crate) fn host(&self) -> &str {
        match self {
            Self::Http(addr) | Self::Https(addr, _) => addr,
            Self::Unix(_) | Self::InProcess(_) => "localhost",
        }
    }

    /// Connects to the agent or to a proxy. The caller enforces the deadline.
    pub(crate) async fn connect(
        &self,
        proxies: &ForwardProxies,
    ) -> anyhow::Result<(HttpConnection, Option<Forwarding>)> {
        let mut forwarding = None;
        let connection = match self {
            Self::Http(addr) => {
                let routed = route(addr, Traffic::PlainHttp, proxies).await?;
                forwarding = routed.forwarding;
                HttpConnection::open(routed.stream).await
            }
            Self::Https(addr, connector) => {
                let stream = route(addr, Traffic::Tunnelled, proxies).await?.stream;
                let stream = connector.connect(host_of(addr), stream).await;
                HttpConnection::open(stream.map_err(|error| tls_error(&error))?).await
            }
            Self::Unix(path) => {
                let stream = UnixStream::connect(path).await.map_err(|error| {
                    anyhow!("dial unix {}: connect: {}", path.display(), go_error_text(&error))
                })?;
                HttpConnection::open(stream).await
            }
            Self::InProcess(_) => bail!("responses cannot be streamed within the agent"),
        };
        Ok((connection.map_err(with_causes)?, forwarding))
    }
}

impl AgentAddress {
    /// Parses an address. `tls` selects HTTPS for `http://` addresses as well, as in Consul.
    fn parse(text: &str, tls: bool) -> anyhow::Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let tls = match scheme {
            "unix" => return Ok(Self::Unix(rest.into())),
            "https" => true,
            "http" | "tcp" => tls,
            _ => bail!("Unknown protocol scheme: {scheme}"),
        };
        let addr = rest.trim_end_matches('/');
        if addr.is_empty() || addr.contains('/') {
            bail!(
                "bad address {text:?}: expected host:port, http://host:port, https://host:port or unix:///path"
            );
        }
        Ok(if tls {
            Self::Https(with_port(addr, HTTPS_PORT))
        } else {
            Self::Http(with_port(addr, HTTP_PORT))
        })
    }
}

/// Adds the default port if the address has none.
fn with_port(addr: &str, port: u16) -> String {
    let has_port = addr.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && port.parse::<u16>().is_ok()
            && (!host.contains(':') || host.ends_with(']'))
    });
    if has_port { addr.to_owned() } else { format!("{addr}:{port}") }
}

/// Returns the host without port and without IPv6 brackets.
fn host_of(addr: &str) -> &str {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Reads the TLS trust settings.
fn trust(setting: SettingLookup<'_>) -> anyhow::Result<ConnectorConfig> {
    let path = |flag: &str, variable: &str| setting(flag, variable).map(PathBuf::from);
    let client_certificate = match (
        path("client-cert", "CONSUL_CLIENT_CERT"),
        path("client-key", "CONSUL_CLIENT_KEY"),
    ) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => bail!("-client-cert and -client-key must be used together"),
    };
    let files: Vec<PathBuf> = [path("ca-file", "CONSUL_CACERT"), path("ca-path", "CONSUL_CAPATH")]
        .into_iter()
        .flatten()
        .collect();
    let server = if !bool_setting(setting, "CONSUL_HTTP_SSL_VERIFY")?.unwrap_or(true) {
        ServerVerification::Disabled
    } else if !files.is_empty() {
        ServerVerification::Authorities(files)
    } else {
        let system = path("", "SSL_CERT_FILE").or_else(system_ca_file);
        let Some(file) = system else {
            bail!("no CA bundle found on this system: set -ca-file");
        };
        ServerVerification::Authorities(vec![file])
    };
    let name = setting("tls-server-name", "CONSUL_TLS_SERVER_NAME").map(str::to_owned);
    Ok(ConnectorConfig { verification: server, client_certificate, server_name: name })
}

/// Reads a boolean environment variable.
fn bool_setting(setting: SettingLookup<'_>, variable: &str) -> anyhow::Result<Option<bool>> {
    let Some(text) = setting("", variable) else { return Ok(None) };
    match boolean::parse(text) {
        None => bail!("{variable} is {text:?}: expected true or false"),
        parsed => Ok(parsed),
    }
}

fn tls_error(error: &io::Error) -> anyhow::Error {
    if is_for_another_name(error) {
        anyhow!("tls: {error}: use one of these names in the address or in -tls-server-name")
    } else {
        anyhow!("tls: {error}")
    }
}

async fn route(
    addr: &str,
    traffic: Traffic,
    proxies: &ForwardProxies,
) -> anyhow::Result<RoutedStream> {
    let port = addr.rsplit(':').next().unwrap_or_default().parse()?;
    let destination = Destination { traffic, host: host_of(addr), port };
    proxies.connect(destination, dial(addr)).await.map_err(anyhow::Error::msg)
}

async fn dial(addr: &str) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(addr)
        .await
        .map_err(|error| anyhow!("dial tcp {addr}: connect: {}", go_error_text(&error)))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Formats an I/O error like Go: lower case, without the error number.
pub fn go_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut chars = text.chars();
    chars.next().map_or(String::new(), |first| first.to_lowercase().chain(chars).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_in_all_forms() {
        let http = |text: &str| AgentAddress::Http(text.to_owned());
        let https = |text: &str| AgentAddress::Https(text.to_owned());
        for (text, expected) in [
            ("127.0.0.1:8500", http("127.0.0.1:8500")),
            ("http://agent:1/", http("agent:1")),
            ("http://agent", http("agent:80")),
            ("[::1]:8500", http("[::1]:8500")),
            ("http://[::1]", http("[::1]:80")),
            ("https://agent:8501", https("agent:8501")),
            ("https://[::1]/", https("[::1]:443")),
            ("unix:///run/a.sock", AgentAddress::Unix("/run/a.sock".into())),
        ] {
            assert_eq!(AgentAddress::parse(text, false).unwrap(), expected, "{text}");
        }
        for text in ["http://a:1/path", "https://", "", "ftp://a:1"] {
            assert!(AgentAddress::parse(text, false).is_err(), "{text}");
        }
    }

    #[test]
    fn tls_setting_applies_to_tcp_addresses_only() {
        let https = AgentAddress::Https("agent:8501".to_owned());
        for text in ["agent:8501", "http://agent:8501", "https://agent:8501"] {
            assert_eq!(AgentAddress::parse(text, true).unwrap(), https, "{text}");
        }
        let unix = AgentAddress::Unix("/run/a.sock".into());
        assert_eq!(AgentAddress::parse("unix:///run/a.sock", true).unwrap(), unix);
    }

    #[test]
    fn host_excludes_port_and_brackets() {
        for (addr, host) in [("agent:1", "agent"), ("[::1]:1", "::1"), ("10.0.0.1:1", "10.0.0.1")] {
            assert_eq!(host_of(addr), host);
        }
    }

    #[test]
    fn trust_is_read_from_flags_and_environment() {
        let all = |flag: &str, variable: &str| match (flag, variable) {
            ("ca-file", _) => Some("ca.pem"),
            ("ca-path", _) => Some("cas"),
            ("client-cert", _) => Some("cert.pem"),
            (_, "CONSUL_CLIENT_KEY") => Some("key.pem"),
            ("tls-server-name", _) => Some("server.dc1.consul"),
            _ => None,
        };
        let trust_settings = trust(&all).unwrap();
        assert_eq!(
            trust_settings.verification,
            ServerVerification::Authorities(vec!["ca.pem".into(), "cas".into()])
        );
        assert_eq!(trust_settings.client_certificate, Some(("cert.pem".into(), "key.pem".into())));
        assert_eq!(trust_settings.server_name.as_deref(), Some("server.dc1.consul"));
        let half = |flag: &str, _: &str| (flag == "client-cert").then_some("cert.pem");
        assert!(trust(&half).unwrap_err().to_string().contains("-client-key"));
        let any = |_: &str, variable: &str| (variable == "CONSUL_HTTP_SSL_VERIFY").then_some("0");
        assert_eq!(trust(&any).unwrap().verification, ServerVerification::Disabled);
        let bad = |_: &str, variable: &str| (variable == "CONSUL_HTTP_SSL_VERIFY").then_some("no");
        let error = trust(&bad).unwrap_err().to_string();
        assert!(error.contains("CONSUL_HTTP_SSL_VERIFY"), "{error}");
    }
}
