//! Where Envoy finds the gRPC interface of its agent, and how it verifies it.

use std::{
    collections::BTreeMap,
    fs,
    net::{SocketAddr, ToSocketAddrs},
    path::{Path, PathBuf},
};

use answers::agent::AgentSelf;
use anyhow::{Context, bail, ensure};
use certs::https::system_ca_file;
use cli::{
    api_client::ApiClient,
    flags::{Flag, ParsedArgs},
};
use hyper::StatusCode;
use lan_agent::sockets::address;
use xds::bootstrap::{AgentAddress, AgentTrust};

pub(super) const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "grpc-addr=address" =>
        "gRPC address of the agent: host:port, https://host:port or unix://path. Environment variable: CONSUL_GRPC_ADDR. By default, the agent is asked.",
    "grpc-ca-file=path" =>
        "CA file for gRPC; enables TLS on a Unix socket. Environment variable: CONSUL_GRPC_CACERT. The default is -ca-file.",
    "grpc-ca-path=path" =>
        "Directory of CA files for gRPC. Environment variable: CONSUL_GRPC_CAPATH.",
};

/// For tokens that may not read the settings of the agent, as in Consul.
const DEFAULT_PORT: u16 = 8502;

pub(super) fn find(
    args: &ParsedArgs,
    env: &BTreeMap<String, String>,
    client: &mut ApiClient,
) -> anyhow::Result<(AgentAddress, Option<AgentTrust>)> {
    let setting = |flag, variable: &str| {
        args.text(flag).or(env.get(variable).map(String::as_str).filter(|it| !it.is_empty()))
    };
    let paths = |settings: [Option<&str>; 2]| {
        settings.into_iter().flatten().map(PathBuf::from).collect::<Vec<_>>()
    };
    let url = match setting("grpc-addr", "CONSUL_GRPC_ADDR") {
        Some(url) => url.to_owned(),
        None => ask_agent(client, setting("http-addr", "CONSUL_HTTP_ADDR").unwrap_or_default())?,
    };
    let mut authorities = paths([
        setting("grpc-ca-file", "CONSUL_GRPC_CACERT"),
        setting("grpc-ca-path", "CONSUL_GRPC_CAPATH"),
    ]);
    let mut server_name = setting("tls-server-name", "CONSUL_TLS_SERVER_NAME");
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", &url));
    let (address, has_tls) = match &*scheme.to_ascii_lowercase() {
        // The path is that of Envoy, which may be in a container.
        "unix" => (AgentAddress::Unix(rest.to_owned()), !authorities.is_empty()),
        "http" => (AgentAddress::Tcp(resolve(rest)?.1), false),
        "https" => {
            let (host, addr) = resolve(rest)?;
            if authorities.is_empty() {
                authorities = paths([
                    setting("ca-file", "CONSUL_CACERT"),
                    setting("ca-path", "CONSUL_CAPATH"),
                ]);
            }
            if authorities.is_empty() {
                authorities.push(
                    system_ca_file()
                        .context("no CA bundle found on this system: set -grpc-ca-file")?,
                );
                server_name = server_name.or(Some(host));
            }
            (AgentAddress::Tcp(addr), true)
        }
        _ => bail!(
            "-grpc-addr: {url:?} is not of the form host:port, https://host:port or unix://path"
        ),
    };
    let server_name = server_name.map(str::to_owned);
    let authorities = has_tls.then(|| read_certificates(&authorities)).transpose()?;
    Ok((address, authorities.map(|authorities| AgentTrust { authorities, server_name })))
}

/// Returns the gRPC address on the host of the HTTP API.
fn ask_agent(client: &mut ApiClient, http_addr: &str) -> anyhow::Result<String> {
    let without_scheme =
        http_addr.split_once("://").map_or(http_addr, |(_, rest)| rest).trim_end_matches('/');
    let host = address::split(without_scheme, 0).filter(|_| !http_addr.starts_with("unix:"));
    let host = match host.map_or("localhost", |(host, _)| host) {
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    let response = client.get("/v1/agent/self", &[])?;
    if response.status == StatusCode::FORBIDDEN {
        return Ok(format!("{host}:{DEFAULT_PORT}"));
    }
    let envoy = response.json::<AgentSelf>()?.envoy;
    let ports = envoy
        .context("the agent does not listen for gRPC: set its ports.grpc or ports.grpc_tls")?
        .ports;
    match (ports.tls, ports.plaintext) {
        (port @ 1.., _) => Ok(format!("https://{host}:{port}")),
        (_, port @ 1..) => Ok(format!("{host}:{port}")),
        _ => bail!("the agent listens for gRPC on a Unix socket: set -grpc-addr=unix://path"),
    }
}

/// Envoy needs an IP address. Agents usually listen on IPv4.
fn resolve(text: &str) -> anyhow::Result<(&str, SocketAddr)> {
    let parts = address::split(text.trim_end_matches('/'), DEFAULT_PORT);
    let (host, port) =
        parts.with_context(|| format!("-grpc-addr: {text:?} is not of the form host:port"))?;
    let addr =
        (host, port).to_socket_addrs().ok().and_then(|addrs| addrs.min_by_key(SocketAddr::is_ipv6));
    Ok((host, addr.with_context(|| format!("-grpc-addr: cannot resolve {host}"))?))
}

/// Returns the certificates in files and directories, and nothing else: there may be keys beside them.
fn read_certificates(paths: &[PathBuf]) -> anyhow::Result<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let read = |path: &Path| {
        fs::read(path)
            .map(primitives::text::decode_lossy)
            .with_context(|| format!("cannot read {}", path.display()))
    };
    let mut text = String::new();
    for path in paths {
        let Ok(entries) = fs::read_dir(path) else {
            text += &read(path)?;
            continue;
        };
        for file in entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()) {
            text += &read(&file)?;
        }
    }
    let blocks = text.split_inclusive(END).filter(|block| block.ends_with(END));
    let blocks: Vec<_> =
        blocks.filter_map(|it| Some(&it[it.rfind("-----BEGIN CERTIFICATE-----")?..])).collect();
    ensure!(!blocks.is_empty(), "no certificate in PEM form found in {paths:?}");
    Ok(blocks.join("\n") + "\n")
}
