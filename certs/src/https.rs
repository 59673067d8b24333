//! HTTPS for the HTTP interface of an agent.
//!
//! Unlike on links, certificates need no [`crate::identity::Identity`]: any certificate of a
//! trusted authority is valid, and clients only need one if [`ClientAuthMode`] says so. An
//! [`HttpsAcceptor`] holds its certificate in one atomically replaced value, like
//! [`crate::store::KeyStore`]; the next handshake uses a replaced certificate. [`HttpsConnector`]
//! is the client side, for the command line and health checks.
//!
//! TLS 1.3 and 1.2 are supported, with HTTP/2 and HTTP/1.1 (ALPN). Session resumption is disabled,
//! so that every client is verified. A failed or slow handshake only affects its own connection.

mod connector;

use std::{fmt, io, sync::Arc, time::Duration};

use rustls::{
    DEFAULT_VERSIONS, ServerConfig,
    crypto::CryptoProvider,
    server::{NoClientAuth, NoServerSessionStorage},
    version::TLS13,
};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tracing::info;

pub use self::connector::{
    ConnectorConfig, HttpProtocol, HttpsConnector, HttpsStream, ServerVerification,
    is_for_another_name, system_ca_file, tls_failure,
};
use crate::{
    ca::CertificateValidity,
    error::CertError,
    expiry::ChainExpiry,
    store::{
        KeyFiles, KeySource, PemBundle, TlsClock, WallClock, client_verifier,
        renewal::{LoadedKeys, ReloadableKeys},
    },
    verify::CertificateRejection,
};

/// Default limit for the duration of a handshake, as in Consul (`limits.https_handshake_timeout`).
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// ALPN protocols in order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Whether clients need a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuthMode {
    Disabled,
    /// Clients need a certificate of a trusted authority (`verify_incoming`).
    Required,
}

/// Oldest version of TLS that clients can use, with Consul's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum TlsVersion {
    #[default]
    #[serde(rename = "TLSv1_2")]
    Tls12,
    #[serde(rename = "TLSv1_3")]
    Tls13,
}

#[derive(Debug, Clone, Copy)]
pub struct AcceptorConfig {
    pub client_auth: ClientAuthMode,
    pub min_version: TlsVersion,
    pub handshake_timeout: Duration,
    /// Clock for checking certificates.
    pub clock: WallClock,
}

impl Default for AcceptorConfig {
    fn default() -> Self {
        Self {
            client_auth: ClientAuthMode::Disabled,
            min_version: TlsVersion::default(),
            handshake_timeout: HANDSHAKE_TIMEOUT,
            clock: WallClock::System,
        }
    }
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("the handshake timed out after {0:?}")]
    Timeout(Duration),
    /// One side rejected the other's certificate.
    #[error("{0}")]
    Certificate(String),
    /// The client uses another protocol or closed the connection.
    #[error("{0}")]
    Failed(String),
}

/// Accepts TLS connections. Clones share the certificate.
pub type HttpsAcceptor = ReloadableKeys<AcceptorCertificate>;

/// The current certificate of an [`HttpsAcceptor`].
pub struct AcceptorCertificate {
    bundle: PemBundle,
    tls: Arc<ServerConfig>,
    expiry: ChainExpiry,
}

impl HttpsAcceptor {
    /// Uses a certificate from files, which [`HttpsAcceptor::reload`] and [`HttpsAcceptor::watch`]
    /// read again.
    pub fn from_files(files: KeyFiles, config: AcceptorConfig) -> Result<Self, CertError> {
        let bundle = files.read()?;
        Self::new(bundle, KeySource::Files(files), config, config.clock)
    }

    /// Uses a certificate from memory.
    pub fn from_memory(bundle: PemBundle, config: AcceptorConfig) -> Result<Self, CertError> {
        Self::new(bundle, KeySource::Memory, config, config.clock)
    }

    pub fn handshake_timeout(&self) -> Duration {
        self.0.config.handshake_timeout
    }

    /// Performs a handshake within the configured timeout.
    pub async fn accept<S>(
        &self,
        stream: S,
    ) -> Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.current().tls));
        let limit = self.0.config.handshake_timeout;
        match tokio::time::timeout(limit, acceptor.accept(stream)).await {
            Ok(result) => result.map_err(|error| HandshakeError::from_io(&error)),
            Err(_) => Err(HandshakeError::Timeout(limit)),
        }
    }
}

impl LoadedKeys for AcceptorCertificate {
    type Config = AcceptorConfig;

    const OWNER: &str = "the HTTPS interface";

    fn load(
        bundle: PemBundle,
        config: &AcceptorConfig,
        provider: &Arc<CryptoProvider>,
        _old: Option<&Self>,
    ) -> Result<Self, CertError> {
        let unusable = |source| CertError::Unusable { what: "the HTTPS certificate", source };
        let certified = bundle.certified_key(provider)?;
        let expiry = ChainExpiry::new(&certified.cert, &bundle.authorities)?;
        let client_auth = match config.client_auth {
            ClientAuthMode::Disabled => Arc::new(NoClientAuth),
            ClientAuthMode::Required => client_verifier(&bundle.authorities, provider)?,
        };
        let clock = Arc::new(TlsClock(config.clock));
        let versions = match config.min_version {
            TlsVersion::Tls12 => DEFAULT_VERSIONS,
            TlsVersion::Tls13 => &[&TLS13],
        };
        let mut tls = ServerConfig::builder_with_details(Arc::clone(provider), clock)
            .with_protocol_versions(versions)
            .map_err(unusable)?
            .with_client_cert_verifier(client_auth)
            .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
        tls.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        tls.send_tls13_tickets = 0;
        Ok(Self { bundle, tls: Arc::new(tls), expiry })
    }

    fn bundle(&self) -> &PemBundle {
        &self.bundle
    }

    fn expiry(&self) -> &ChainExpiry {
        &self.expiry
    }

    fn log_replacement(&self) {
        let CertificateValidity { serial, not_after, .. } = self.expiry.leaf();
        info!(serial, expires = %not_after, "HTTPS certificate replaced");
    }
}

impl HandshakeError {
    fn from_io(error: &io::Error) -> Self {
        use rustls::{AlertDescription as Alert, Error};
        match tls_error(error) {
            Some(Error::NoCertificatesPresented) => {
                Self::Certificate("the client sent no certificate".to_owned())
            }
            Some(error @ Error::InvalidCertificate(_)) => {
                Self::Certificate(CertificateRejection::from(error.clone()).to_string())
            }
            Some(Error::AlertReceived(
                alert @ (Alert::BadCertificate
                | Alert::UnknownCA
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnsupportedCertificate),
            )) => Self::Certificate(format!(
                "the client rejected this agent's certificate: {alert:?}"
            )),
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Returns the TLS error in an I/O error.
fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    let inner: &(dyn std::error::Error + 'static) = error.get_ref()?;
    inner.downcast_ref().or_else(|| inner.source()?.downcast_ref())
}

impl fmt::Debug for HttpsAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HttpsAcceptor").field(&self.0.config).finish()
    }
}

#[cfg(test)]
mod tests;
