//! Client side of HTTPS.
//!
//! Used for all outgoing HTTPS: calls to agents, health checks, and other systems such as identity
//! providers and storage. The certificate must contain the host name or IP address that was called,
//! or the configured server name. Servers may use TLS 1.2, which many appliances still need.

mod trust;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, DEFAULT_VERSIONS, Error,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::ServerName,
    sign::SingleCertAndKey,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client::TlsStream};

use self::trust::{OtherServerName, TrustedCertificates};
use super::tls_error;
use crate::{
    error::CertError,
    pem,
    store::{KeyFiles, TlsClock, WallClock},
    verify::{
        CertificateRejection,
        server::{ServerRule, ServerVerifier},
    },
};

/// Common locations of the system's trusted authorities; the first existing file is used.
const SYSTEM_AUTHORITIES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A connection to a verified server.
pub type HttpsStream<S> = TlsStream<S>;

/// Application protocol (ALPN).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpProtocol {
    Http1,
    Http2,
}

impl HttpProtocol {
    fn name(self) -> &'static [u8] {
        match self {
            HttpProtocol::Http1 => b"http/1.1",
            HttpProtocol::Http2 => b"h2",
        }
    }

    /// Returns the negotiated protocol of a connection, if there is one.
    pub fn negotiated<S>(stream: &HttpsStream<S>) -> Option<Self> {
        let chosen = stream.get_ref().1.alpn_protocol()?;
        [Self::Http1, Self::Http2].into_iter().find(|protocol| protocol.name() == chosen)
    }
}

/// How a server's certificate is verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerVerification {
    /// Trusts the certificates in these files, or in directories with such files: authorities, and
    /// the certificates of servers themselves.
    Authorities(Vec<PathBuf>),
    /// Trusts the certificates in this PEM text.
    AuthorityText(String),
    /// Accepts any certificate (`CONSUL_HTTP_SSL_VERIFY=false`). This does not protect against
    /// interception.
    Disabled,
}

/// TLS settings of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectorConfig {
    pub verification: ServerVerification,
    /// Client certificate and key, sent if the server requests one.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
    /// Expected name in the server's certificate, instead of the called host.
    pub server_name: Option<String>,
}

/// Opens TLS connections. Clones share the loaded certificates.
#[derive(Clone, derive_more::Debug)]
#[debug("Connector {{ name: {server_name:?} }}")]
pub struct HttpsConnector {
    tls: TlsConnector,
    server_name: Option<String>,
}

/// Returns the file with the system's trusted authorities, if there is one.
pub fn system_ca_file() -> Option<PathBuf> {
    SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.is_file()).map(Path::to_owned)
}

impl HttpsConnector {
    /// Loads the files. `protocols` are offered by ALPN in order of preference.
    pub fn new(
        config: &ConnectorConfig,
        clock: WallClock,
        protocols: &[HttpProtocol],
    ) -> Result<Self, CertError> {
        let unusable = |what| move |source| CertError::Unusable { what, source };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder =
            ClientConfig::builder_with_details(Arc::clone(&provider), Arc::new(TlsClock(clock)))
                .with_protocol_versions(DEFAULT_VERSIONS)
                .map_err(unusable("this program's TLS"))?;
        let verifier = verifier(&config.verification, &provider)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut tls = match &config.client_certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let certificate = certificate.clone();
                let key = key.clone();
                let own = KeyFiles { certificate, key, authorities: Vec::new() }.read()?;
                let own = own.certified_key(&provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
        };
        tls.resumption = Resumption::disabled();
        tls.alpn_protocols = protocols.iter().map(|protocol| protocol.name().to_vec()).collect();
        Ok(Self { tls: TlsConnector::from(Arc::new(tls)), server_name: config.server_name.clone() })
    }

    /// Performs a handshake with the server `host`, a name or an IP address. The caller must set a
    /// timeout.
    pub async fn connect<S>(&self, host: &str, stream: S) -> io::Result<HttpsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let name = self.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.to_owned()).map_err(|_| {
            let text = format!("{name:?} is not a valid server name");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })?;
        let result = self.tls.connect(name, stream).await;
        result.map_err(|error| match tls_error(&error) {
            Some(tls) => match OtherServerName::find(tls) {
                Some(reason) => io::Error::other(reason.clone()),
                None => io::Error::other(describe(tls)),
            },
            None => error,
        })
    }
}

/// Tells whether [`HttpsConnector::connect`] failed because the server's certificate is for another
/// name, which [`ConnectorConfig::server_name`] can correct.
pub fn is_for_another_name(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|reason| reason.is::<OtherServerName>())
}

/// Describes the TLS error that caused a failure on an open connection; `None` if there is none.
/// Only then it is known that a server requires a client certificate.
pub fn tls_failure(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(tls) = error.downcast_ref().and_then(tls_error) {
            return Some(describe(tls));
        }
        next = error.source();
    }
    None
}

fn describe(error: &Error) -> String {
    match error {
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate: configure a certificate and its key"
                .to_owned()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::BadCertificate
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateExpired
            | AlertDescription::DecryptError),
        ) => format!("the server rejected the client certificate: {alert:?}"),
        Error::InvalidMessage(_) => {
            "the server does not speak TLS: is it an http:// address?".to_owned()
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the server's certificate was issued by an unknown authority".to_owned()
        }
        error => CertificateRejection::from(error.clone()).to_string(),
    }
}

/// Returns the rule for the certificates of servers.
fn verifier(
    verification: &ServerVerification,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, CertError> {
    let texts = match verification {
        ServerVerification::Authorities(paths) => Some(pem::authorities(paths)?),
        ServerVerification::AuthorityText(text) => Some(vec![text.clone()]),
        ServerVerification::Disabled => None,
    };
    let trusted = texts.map(|texts| TrustedCertificates::parse(&texts)).transpose()?;
    let algorithms = Arc::clone(provider);
    let provider = Arc::clone(provider);
    let rule: Box<ServerRule> =
        Box::new(move |end_entity, intermediates, name, now| match &trusted {
            Some(trusted) => trusted.verify(&algorithms, end_entity, intermediates, name, now),
            None => Ok(()),
        });
    Ok(Arc::new(ServerVerifier { provider, rule }))
}
