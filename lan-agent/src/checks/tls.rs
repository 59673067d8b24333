//! TLS connections to the targets of checks.
//!
//! Checks trust the authorities of the system or, with `enable_agent_tls_for_checks`, those of the
//! agent's configuration, or any certificate. Loading the authorities takes a while, so they are
//! cached for a minute; files that are replaced take effect after that.

use std::{collections::HashMap, io, path::PathBuf, time::Duration};

use api::definition;
use certs::{
    error::CertError,
    https::{
        ConnectorConfig, HttpProtocol, HttpsConnector, HttpsStream, ServerVerification,
        system_ca_file,
    },
    store::WallClock,
};
use parking_lot::Mutex;
use tokio::{net::TcpStream, time::Instant};

/// How long loaded files are used.
const CONNECTOR_AGE_MAX: Duration = Duration::from_secs(60);

/// Certificates that checks trust and use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CheckCredentials {
    /// Files and directories of authorities; empty for those of the system.
    pub authorities: Vec<PathBuf>,
    /// Authorities as PEM text, trusted instead of those in files; empty for none.
    pub authority_text: String,
    /// Certificate and key to use if a server asks for one.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
}

/// Protocols to offer in the handshake (ALPN).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum AlpnOffer {
    Any,
    /// HTTP/2 or HTTP/1.1.
    Http,
    Http2,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TlsError {
    #[error("no certificate authorities found on this system: set ca_file or tls_skip_verify")]
    NoAuthorities,
    #[error("cannot use TLS: {}", with_source(.0))]
    Keys(#[from] CertError),
    #[error("TLS handshake with {host} failed: {source}")]
    Handshake { host: String, source: io::Error },
}

pub(super) struct ProbeTls {
    credentials: CheckCredentials,
    connectors: Mutex<HashMap<(bool, AlpnOffer), CachedConnector>>,
}

struct CachedConnector {
    connector: HttpsConnector,
    loaded_at: Instant,
}

impl AlpnOffer {
    fn protocols(self) -> &'static [HttpProtocol] {
        match self {
            AlpnOffer::Any => &[],
            AlpnOffer::Http => &[HttpProtocol::Http2, HttpProtocol::Http1],
            AlpnOffer::Http2 => &[HttpProtocol::Http2],
        }
    }
}

impl ProbeTls {
    pub(super) fn new(credentials: CheckCredentials) -> Self {
        Self { credentials, connectors: Mutex::default() }
    }

    /// Connects to the server with this name or address. The caller sets the deadline.
    pub(super) async fn connect(
        &self,
        settings: &definition::CheckTlsOptions,
        offer: AlpnOffer,
        host: &str,
        stream: TcpStream,
    ) -> Result<HttpsStream<TcpStream>, TlsError> {
        let connector = self.connector(settings.skip_verify, offer)?;
        let host = match &*settings.server_name {
            "" => host,
            name => name,
        };
        let connected = connector.connect(host, stream).await;
        connected.map_err(|source| TlsError::Handshake { host: host.to_owned(), source })
    }

    fn connector(&self, skip_verify: bool, offer: AlpnOffer) -> Result<HttpsConnector, TlsError> {
        let now = Instant::now();
        let key = (skip_verify, offer);
        let mut connectors = self.connectors.lock();
        if let Some(cached) = connectors.get(&key)
            && now.duration_since(cached.loaded_at) < CONNECTOR_AGE_MAX
        {
            return Ok(cached.connector.clone());
        }
        let trust = self.trust(skip_verify)?;
        let connector = HttpsConnector::new(&trust, WallClock::System, offer.protocols())?;
        connectors.insert(key, CachedConnector { connector: connector.clone(), loaded_at: now });
        Ok(connector)
    }

    fn trust(&self, skip_verify: bool) -> Result<ConnectorConfig, TlsError> {
        let CheckCredentials { authorities, authority_text, client_certificate } =
            self.credentials.clone();
        let verification = if skip_verify {
            ServerVerification::Disabled
        } else if !authority_text.is_empty() {
            ServerVerification::AuthorityText(authority_text)
        } else if authorities.is_empty() {
            ServerVerification::Authorities(vec![system_ca_file().ok_or(TlsError::NoAuthorities)?])
        } else {
            ServerVerification::Authorities(authorities)
        };

        Ok(ConnectorConfig { verification, client_certificate, server_name: None })
    }
}

fn with_source(error: &CertError) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
