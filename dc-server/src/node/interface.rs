//! Configuration of the HTTP and gRPC interfaces: addresses, certificate, limits and access rules.
//!
//! HTTPS uses the configured certificate. A node that is only reachable from this machine may use
//! one of the user's development CA instead, as links do. Unix sockets never use TLS, as in Consul:
//! file permissions protect them.

use std::{fs, net::IpAddr, path::Path, sync::Arc};

use anyhow::{Context, bail};
use certs::{
    https::{self, ClientAuthMode, HttpsAcceptor},
    local,
    store::WallClock,
};
use host::web_pages::WebPages;
use hyper::header::{HeaderName, HeaderValue};
use lan_agent::http::{
    self, AdjustableLimit,
    listen::{ListenConfig, SocketFileConfig},
    rules::{AccessRules, HttpLimits},
};
use tracing::info;
use web_ui::WebUi;
use xds::server::XdsServer;

use super::keys::files;
use crate::config::{
    AgentConfig,
    agent::{
        addresses::{ListenAddress, UnixSockets},
        tls::InterfaceTls,
        ui::UiOptions,
    },
};

/// Tells clients that instances in other datacenters are shown with their WAN addresses.
const TRANSLATE_ADDRESSES: HeaderName = HeaderName::from_static("x-consul-translate-addresses");

/// `development` is the directory of the user's development CA.
pub(super) fn settings(
    config: &AgentConfig,
    development: &Path,
) -> anyhow::Result<(http::Config, Option<HttpsAcceptor>)> {
    let addresses = &config.addresses;
    let with_tls: Vec<ListenAddress> = addresses.tls_http().cloned().collect();
    let acceptor = acceptor(config, "HTTPS", &with_tls, config.tls.https.clone(), development)?;
    let mut settings = http::Config::new(Vec::new());
    settings.listen = listeners(config, [&addresses.http, &addresses.https], acceptor.as_ref())?;
    let remote =
        listeners(config, [&addresses.remote_http, &addresses.remote_https], acceptor.as_ref())?;
    settings.remote = config.http.remote_datacenter.clone().map(|dc| (dc, remote));
    settings.connections_per_client_max = AdjustableLimit::new(connections_max(config));
    settings.headers = headers(config)?;
    let alternative = config.dns.alt_domain.as_ref().map(ToString::to_string);
    settings.domains = [config.domain.clone()].into_iter().chain(alternative).collect();
    settings.pages = config.ui.as_ref().map(|ui| pages(config, ui));
    settings.rules = AccessRules {
        blocked: config.http.block_endpoints.clone(),
        writers: config.http.allow_write_http_from.clone(),
    };
    settings.bounds = HttpLimits {
        head_len_max: config.http.max_header_bytes,
        value_len_max: config.limits.kv_max_value_size,
        txn_len_max: config.limits.txn_max_req_len,
        wait_default: config.limits.default_query_time,
        wait_max: config.limits.max_query_time,
    };
    Ok((settings, acceptor))
}

/// Returns the settings for `ports.serves`; `None` if it is not set. It has its own limit of connections, so
/// that strangers cannot use up the connections of the API.
pub(super) fn health_url(config: &AgentConfig) -> anyhow::Result<Option<http::Config>> {
    const CONNECTIONS_MAX: usize = 512;
    let listen = listeners(config, [&config.addresses.serves, &[]], None)?;
    Ok((!listen.is_empty()).then(|| http::Config {
        listen,
        endpoints: http::Endpoints::HealthUrl,
        connections_max: Some(CONNECTIONS_MAX),
        ..http::Config::new(Vec::new())
    }))
}

/// Opens the listeners for Envoy.
pub(super) fn bind_grpc(
    config: &AgentConfig,
    development: &Path,
) -> anyhow::Result<(XdsServer, Option<HttpsAcceptor>)> {
    let addresses = &config.addresses;
    let acceptor = match config.tls.grpc.clone() {
        Some(tls) => acceptor(config, "gRPC", &addresses.grpc_tls, tls, development)?,
        None => None,
    };
    let listen = listeners(config, [&addresses.grpc, &addresses.grpc_tls], acceptor.as_ref())?;
    let server = XdsServer::bind(&listen)
        .context("cannot serve gRPC: correct ports.grpc and ports.grpc_tls, or set them to -1")?;
    Ok((server, acceptor))
}

/// Without an acceptor, the TCP addresses for TLS are left out.
fn listeners(
    config: &AgentConfig,
    [plain, with_tls]: [&[ListenAddress]; 2],
    acceptor: Option<&HttpsAcceptor>,
) -> anyhow::Result<Vec<ListenConfig>> {
    let plain = plain.iter().map(|address| (address, false));
    let mut listen = Vec::new();
    for (address, has_tls) in plain.chain(with_tls.iter().map(|address| (address, true))) {
        listen.extend(match address {
            ListenAddress::Tcp(addr) if has_tls => {
                acceptor.map(|it| ListenConfig::Https(*addr, it.clone()))
            }
            ListenAddress::Tcp(addr) => Some(ListenConfig::Http(*addr)),
            ListenAddress::Unix(path) => {
                Some(ListenConfig::Unix(socket(path, &config.addresses.unix)?))
            }
        });
    }
    Ok(listen)
}

fn pages(config: &AgentConfig, ui: &UiOptions) -> Arc<dyn WebPages> {
    Arc::new(WebUi::new(web_ui::Config {
        root: ui.content_path.clone(),
        dc: config.datacenter.clone(),
        acls: config.acl.settings.enabled,
        dashboards: ui.dashboard_url_templates.clone(),
        reports: ui.drill_reports.clone(),
    }))
}

/// Returns the maximum number of connections per client; 0 in the configuration means unlimited.
pub(super) fn connections_max(config: &AgentConfig) -> usize {
    match config.limits.http_max_conns_per_client {
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    }
}

/// Returns the certificate for an interface; `None` if nothing listens with TLS.
fn acceptor(
    config: &AgentConfig,
    interface: &str,
    addresses: &[ListenAddress],
    tls: InterfaceTls,
    development: &Path,
) -> anyhow::Result<Option<HttpsAcceptor>> {
    let addrs: Vec<IpAddr> = addresses.iter().filter_map(ListenAddress::ip).collect();
    if addrs.is_empty() {
        return Ok(None);
    }
    let settings = https::AcceptorConfig {
        client_auth: if tls.verify_incoming {
            ClientAuthMode::Required
        } else {
            ClientAuthMode::Disabled
        },
        min_version: tls.min_version,
        handshake_timeout: config.limits.https_handshake_timeout,
        clock: WallClock::System,
    };
    // As in Consul, a certificate that a server issued is also valid here.
    let issued = config.enrolment.as_ref().and_then(|_| config.agent_certificate());
    let acceptor = match tls.files.as_ref().or(issued.as_ref()) {
        Some(pem) => HttpsAcceptor::from_files(files(pem), settings)
            .with_context(|| format!("invalid certificate for {interface}"))?,
        None if !config.addresses.are_loopback_only() => {
            bail!("{interface} with TLS requires cert_file and key_file in tls.defaults")
        }
        None => {
            let ca_file = development.join(local::CERTIFICATE_FILE);
            info!(ca_file = %ca_file.display(), "using a certificate of the development CA for {interface}");
            local::bundle(development, &config.identity(), &addrs, settings.clock)
                .and_then(|bundle| HttpsAcceptor::from_memory(bundle, settings))
                .context("could not use the development CA")?
        }
    };
    info!(until = %acceptor.validity().not_after, "loaded certificate for {interface}");
    Ok(Some(acceptor))
}

fn headers(config: &AgentConfig) -> anyhow::Result<Vec<(HeaderName, HeaderValue)>> {
    let header = |(name, value): (&String, &String)| Ok((name.parse()?, value.parse()?));
    let mut headers: Vec<_> =
        config.http.response_headers.iter().map(header).collect::<anyhow::Result<_>>()?;
    if config.translate_wan {
        headers.push((TRANSLATE_ADDRESSES, HeaderValue::from_static("true")));
    }
    Ok(headers)
}

fn socket(path: &Path, unix: &UnixSockets) -> anyhow::Result<SocketFileConfig> {
    let number = |id: &Option<String>, what, file| {
        id.as_deref().map(|id| resolve_id(id, what, Path::new(file))).transpose()
    };
    Ok(SocketFileConfig {
        path: path.to_owned(),
        mode: unix.mode,
        user: number(&unix.user, "user", "/etc/passwd")?,
        group: number(&unix.group, "group", "/etc/group")?,
    })
}

/// Returns the numeric ID of a user or group, which is given as a number or as a name in `table`
/// (`passwd(5)`, `group(5)`).
fn resolve_id(id: &str, what: &str, table: &Path) -> anyhow::Result<u32> {
    if let Ok(number) = id.parse() {
        return Ok(number);
    }
    let lines = fs::read_to_string(table)
        .with_context(|| format!("cannot look up the {what} {id:?} in {}", table.display()))?;
    let number = lines.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next() == Some(id);
        found.then(|| fields.nth(1)?.parse().ok()).flatten()
    });
    let table = table.display();
    number.with_context(|| {
        format!("unix_sockets.{what} is {id:?}, but there is no such {what} in {table}")
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cli::config_text;

    use super::*;
    use crate::config::{self, flags::ConfigSources};

    /// Builds the settings for a configuration on a node that is only reachable from this machine.
    fn settings_for(body: &str) -> http::Config {
        let text = config_text::SourceText {
            name: "a.hcl".to_owned(),
            format: config_text::ConfigFormat::Hcl,
            body: body.to_owned(),
        };
        let host = config::HostInfo { name: Some("n1".to_owned()), addresses: Vec::new() };
        let request = ConfigSources { dev: true, ..ConfigSources::default() };
        let config = config::build(&request, &[text], &host).unwrap().agent;
        let development = tempfile::tempdir().unwrap();
        settings(&config, &development.path().join("ca")).unwrap().0
    }

    #[test]
    fn all_http_settings_are_applied() {
        let config = settings_for(
            r#"
            limits { http_max_conns_per_client = 7 kv_max_value_size = 11 txn_max_req_len = 12 }
            domain = "sd.example"
            alt_domain = "other."
            default_query_time = "13s"
            max_query_time = "14s"
            http_config {
                block_endpoints = ["/v1/agent"]
                allow_write_http_from = ["10.0.0.0/8"]
                response_headers { X-A = "b" }
                max_header_bytes = 9000
            }"#,
        );
        assert_eq!(config.connections_per_client_max.get(), 7);
        assert_eq!(config.headers, [("x-a".parse().unwrap(), "b".parse().unwrap())]);
        assert_eq!(config.domains, ["sd.example", "other"]);
        assert_eq!(config.rules.blocked, ["/v1/agent"]);
        assert_eq!(config.rules.writers, ["10.0.0.0/8".parse().unwrap()]);
        let [wait_default, wait_max] = [13, 14].map(Duration::from_secs);
        let value_len_max = 11;
        let txn_len_max = 12;
        let bounds =
            HttpLimits { head_len_max: 9000, value_len_max, txn_len_max, wait_default, wait_max };
        assert_eq!(config.bounds, bounds);
    }

    #[test]
    fn zero_connections_per_client_means_unlimited() {
        let config = settings_for("limits { http_max_conns_per_client = 0 }");
        assert_eq!(config.connections_per_client_max.get(), usize::MAX);
    }

    #[test]
    fn each_address_has_a_listener_and_unix_sockets_have_no_tls() {
        let config = settings_for(
            r#"
            ports { https = 8501 }
            limits { https_handshake_timeout = "9s" }
            addresses { http = "127.0.0.1 unix:///a.sock" https = "127.0.0.1 unix:///b.sock" }
            unix_sockets { mode = "0600" user = "12" group = "13" }"#,
        );
        let [
            ListenConfig::Http(http),
            ListenConfig::Unix(one),
            ListenConfig::Https(https, acceptor),
            ListenConfig::Unix(two),
        ] = config.listen.as_slice()
        else {
            panic!("{:?}", config.listen)
        };
        assert_eq!((http.port(), https.port()), (8500, 8501));
        assert_eq!(acceptor.handshake_timeout(), Duration::from_secs(9));
        assert_eq!((one.path.to_str(), two.path.to_str()), (Some("/a.sock"), Some("/b.sock")));
        assert_eq!((one.mode, one.user, one.group), (Some(0o600), Some(12), Some(13)));
    }

    #[test]
    fn users_and_groups_are_given_by_id_or_name() {
        let home = tempfile::tempdir().unwrap();
        let table = home.path().join("passwd");
        fs::write(&table, "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34::/:\nbroken\n").unwrap();
        for (id, number) in [("root", 0), ("web", 33), ("1234", 1234)] {
            assert_eq!(resolve_id(id, "user", &table).unwrap(), number);
        }
        let error = resolve_id("nobody-here", "user", &table).unwrap_err().to_string();
        assert!(error.contains("unix_sockets.user") && error.contains("nobody-here"), "{error}");
        assert!(resolve_id("broken", "user", &table).is_err());
        let error = resolve_id("web", "user", &home.path().join("none")).unwrap_err().to_string();
        assert!(error.contains("none"), "{error}");
    }
}
