//! Forward proxies: `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, for all clients of other systems.

mod exclusions;

use std::{fmt::Display, sync::Arc};

use anyhow::{Context, anyhow, bail, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use certs::resolver::HostResolver;
use hyper::{
    Request, Uri,
    header::{HeaderValue, PROXY_AUTHORIZATION},
    http::uri::Authority,
};
use percent_encoding::percent_decode_str;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Longest response to `CONNECT`, in bytes.
const HEAD_LEN_MAX: usize = 16 << 10;

const HTTP_PORT: u16 = 80;

/// The proxies of a process. The default has none.
#[derive(Debug, Clone, Default)]
pub struct ForwardProxies(Arc<ProxySettings>);

#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    pub traffic: Traffic,
    /// IPv6 addresses have no brackets.
    pub host: &'a str,
    pub port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// HTTP without TLS, which `HTTP_PROXY` reads and forwards.
    PlainHttp,
    /// HTTPS and gRPC, for which `HTTPS_PROXY` opens a tunnel.
    Tunnelled,
}

/// A connection to a destination, or to a proxy that forwards requests to it.
#[derive(Debug)]
pub struct RoutedStream {
    pub stream: TcpStream,
    /// `None` if the stream ends at the destination, also through a tunnel.
    pub forwarding: Option<Forwarding>,
}

/// Requests go to a proxy, which can answer with an error of its own. The text is for such errors.
#[derive(Debug, Clone, derive_more::Display)]
#[display("sent to the proxy {}", proxy.address)]
pub struct Forwarding {
    proxy: ProxyServer,
    destination: Authority,
}

/// An invalid variable has its error, which only matters if the proxy is needed.
#[derive(Debug, Default)]
struct ProxySettings {
    plain: Option<Result<ProxyServer, String>>,
    tunnel: Option<Result<ProxyServer, String>>,
    no_proxy: String,
    resolver: HostResolver,
}

#[derive(Debug, Clone)]
struct ProxyServer {
    /// Without the user.
    address: Authority,
    /// Marked as sensitive, so it is never printed.
    authorization: Option<HeaderValue>,
}

impl ForwardProxies {
    /// Reads the environment variables. As in Go, upper case has precedence, and empty values do not count.
    pub fn from_variables<T: Into<String>>(variable: impl Fn(&str) -> Option<T>) -> Self {
        let read = |name: &str| {
            let names = [name.to_owned(), name.to_ascii_lowercase()];
            let mut values = names.iter().filter_map(|name| variable(name)).map(Into::into);
            values.find(|value: &String| !value.is_empty())
        };
        let server = |name: &str| {
            // The value can contain a password.
            let error =
                || format!("{name} is not usable: expected http://[USER:PASSWORD@]HOST:PORT");
            read(name).map(|url| ProxyServer::parse(&url).ok_or_else(error))
        };
        Self(Arc::new(ProxySettings {
            plain: server("HTTP_PROXY"),
            tunnel: server("HTTPS_PROXY"),
            no_proxy: read("NO_PROXY").unwrap_or_default(),
            resolver: HostResolver::default(),
        }))
    }

    /// Connects through the proxy of the destination, or with `direct` if it has none. The caller sets the deadline.
    pub async fn connect<E: Display>(
        &self,
        destination: Destination<'_>,
        direct: impl Future<Output = Result<TcpStream, E>>,
    ) -> Result<RoutedStream, String> {
        match self.select(destination) {
            Some(proxy) => {
                self.connect_proxy(proxy, destination).await.map_err(|error| format!("{error:#}"))
            }
            None => direct.await.map(unforwarded).map_err(|error| format!("{error:#}")),
        }
    }

    fn select(&self, destination: Destination<'_>) -> Option<&Result<ProxyServer, String>> {
        let proxy = match destination.traffic {
            Traffic::PlainHttp => self.0.plain.as_ref()?,
            Traffic::Tunnelled => self.0.tunnel.as_ref()?,
        };
        let is_excluded = exclusions::contain(&self.0.no_proxy, destination.host, destination.port);
        (!is_excluded).then_some(proxy)
    }

    async fn connect_proxy(
        &self,
        proxy: &Result<ProxyServer, String>,
        destination: Destination<'_>,
    ) -> anyhow::Result<RoutedStream> {
        let proxy = proxy.clone().map_err(|error| anyhow!(error))?;
        let authority = destination.authority()?;
        let context = format!("proxy {}", proxy.address);
        let mut stream = proxy.dial(&self.0.resolver).await.context(context.clone())?;
        match destination.traffic {
            Traffic::PlainHttp => {
                let forwarding = Forwarding { proxy, destination: authority };
                Ok(RoutedStream { stream, forwarding: Some(forwarding) })
            }
            Traffic::Tunnelled => {
                proxy.open_tunnel(&mut stream, &authority).await.context(context)?;
                Ok(unforwarded(stream))
            }
        }
    }
}

impl Forwarding {
    /// Addresses a request for a path to the proxy (RFC 9112, section 3.2.2).
    pub fn prepare<B>(&self, request: &mut Request<B>) -> Result<(), hyper::http::Error> {
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let uri = Uri::builder().scheme("http").authority(self.destination.clone());
        let uri = uri.path_and_query(path).build()?;
        *request.uri_mut() = uri;
        if let Some(authorization) = &self.proxy.authorization {
            request.headers_mut().insert(PROXY_AUTHORIZATION, authorization.clone());
        }
        Ok(())
    }
}

impl Destination<'_> {
    fn authority(self) -> anyhow::Result<Authority> {
        let Self { traffic, host, port } = self;
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        // Proxies replace the header Host with this text, and signatures of AWS contain it without the default port.
        let is_default = traffic == Traffic::PlainHttp && port == HTTP_PORT;
        let text = if is_default { host } else { format!("{host}:{port}") };
        text.parse().with_context(|| format!("invalid address {text:?}"))
    }
}

impl ProxyServer {
    /// Parses `[http://][USER:PASSWORD@]HOST[:PORT]`.
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("http", url.trim()));
        let (user, rest) = match rest.rsplit_once('@') {
            Some((user, rest)) => (Some(user), rest),
            None => (None, rest),
        };
        let address: Authority = rest.split('/').next()?.parse().ok()?;
        let has_valid_port = address.port_u16().is_some() || address.as_str() == address.host();
        if !scheme.eq_ignore_ascii_case("http") || !has_valid_port {
            return None;
        }
        Some(Self { address, authorization: user.and_then(basic_authorization) })
    }

    async fn dial(&self, resolver: &HostResolver) -> anyhow::Result<TcpStream> {
        let host = self.address.host().trim_matches(['[', ']']);
        let addrs = resolver.resolve(host, self.address.port_u16().unwrap_or(HTTP_PORT)).await?;
        let stream = TcpStream::connect(&addrs[..]).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// RFC 9110, section 9.3.6.
    async fn open_tunnel(&self, stream: &mut TcpStream, to: &Authority) -> anyhow::Result<()> {
        let mut request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n");
        if let Some(authorization) = &self.authorization {
            request += &format!("Proxy-Authorization: {}\r\n", authorization.to_str()?);
        }
        stream.write_all(format!("{request}\r\n").as_bytes()).await?;
        // Single bytes, because the first ones of the destination can follow at once.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            ensure!(head.len() < HEAD_LEN_MAX, "the response to CONNECT is too long");
            head.push(stream.read_u8().await.context("no response to CONNECT")?);
        }
        let head = String::from_utf8_lossy(&head);
        match head.lines().next().and_then(|line| line.strip_prefix("HTTP/")?.split_once(' ')) {
            Some((_, status)) if status.starts_with('2') => Ok(()),
            Some((_, status)) => bail!("CONNECT was answered with {status}"),
            None => bail!("the response to CONNECT is not HTTP"),
        }
    }
}

fn unforwarded(stream: TcpStream) -> RoutedStream {
    RoutedStream { stream, forwarding: None }
}

/// `user` is `NAME` or `NAME:PASSWORD` from a URL.
fn basic_authorization(user: &str) -> Option<HeaderValue> {
    let mut pair: Vec<u8> = percent_decode_str(user).collect();
    if !user.contains(':') {
        pair.push(b':');
    }
    let mut value = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(pair))).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
pub(crate) mod tests;
