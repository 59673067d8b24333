//! Mutual TLS between services.
//!
//! Both sides present a leaf certificate whose chain ends at one of the roots. The client also
//! requires the identity of the service and the datacenter that it has selected. The server name is
//! only for gateways. Sessions are not resumed, so that every connection is verified.
//!
//! In TLS 1.3, the handshake of a client ends before the server has seen its certificate. Proxies
//! therefore agree on [`MeshProtocol::Confirmed`], in which the server speaks first.

use std::{io, net::Ipv4Addr, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, CipherSuite, ClientConfig, ClientConnection, CommonState,
    DEFAULT_VERSIONS, Error, OtherError, RootCertStore, ServerConfig, SupportedProtocolVersion,
    client::Resumption,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::ServerName,
    server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier},
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};
use time::OffsetDateTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, client, server};
use topology::letter_case::is_same_name;

use super::identity::ServiceIdentity;
use crate::{
    ca::CertificateValidity,
    error::CertError,
    https::HandshakeError,
    store::{PemBundle, root_store},
    verify::{
        CertificateRejection,
        server::{ServerRule, ServerVerifier, verify_chain},
    },
};

/// The name of [`MeshProtocol::Confirmed`] in ALPN.
const CONFIRMED: &[u8] = b"causeway-mesh/1";

/// What follows the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshProtocol {
    /// The bytes of the application, as with Consul's proxies and native applications.
    Bare,
    /// One byte in which the server tells whether it accepts the connection; then those of the
    /// application.
    Confirmed,
}

/// A service in a datacenter, as a client names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destination<'a> {
    pub service: &'a str,
    pub dc: &'a str,
    /// Tells mesh gateways which instances to select; empty for all.
    pub subset: &'a str,
}

/// Restricts handshakes. The default permits TLS 1.2 and 1.3 with all suites.
#[derive(Debug, Clone, Default)]
pub struct TlsLimits {
    pub excludes_tls12: bool,
    pub excludes_tls13: bool,
    /// Standard names of the suites for TLS 1.2; empty for all.
    pub cipher_suites: Vec<&'static str>,
}

/// TLS of an ingress gateway, whose clients have no certificate.
pub struct PublicTls(TlsAcceptor);

/// A leaf certificate and the trusted roots. Replace the whole value if one of them changes.
pub struct MeshTls {
    identity: ServiceIdentity,
    not_after: OffsetDateTime,
    roots: Arc<RootCertStore>,
    client: ClientConfig,
    bare_server: Arc<ServerConfig>,
    confirming_server: Arc<ServerConfig>,
}

#[derive(Debug, thiserror::Error)]
#[error("the peer is {found}, expected the service {service} in {dc}")]
struct OtherService {
    found: ServiceIdentity,
    service: String,
    dc: String,
}

impl<'a> Destination<'a> {
    /// Parses `SERVICE.default.DC.internal.TRUST-DOMAIN`. The service may contain dots, so it
    /// still begins with the subset, if there is one.
    pub fn from_server_name(name: &'a str) -> Option<Self> {
        let (before, _trust_domain) = name.rsplit_once(".internal.")?;
        let (before, dc) = before.rsplit_once('.')?;
        let service = before.strip_suffix(".default")?;
        (!service.is_empty() && !dc.is_empty()).then_some(Self { service, dc, subset: "" })
    }

    /// Returns the first message of a handshake, to find out whether a server responds. A gateway with Envoy only routes
    /// names with the right trust domain.
    pub fn client_hello(self, trust_domain: &str) -> io::Result<Vec<u8>> {
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(DEFAULT_VERSIONS)
            .map_err(io::Error::other)?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let connection = ClientConnection::new(Arc::new(config), self.server_name(trust_domain));
        let mut hello = Vec::new();
        connection.map_err(io::Error::other)?.write_tls(&mut hello)?;
        Ok(hello)
    }

    /// For a service whose name is not valid in DNS, returns an address, which is not sent.
    fn server_name(self, trust_domain: &str) -> ServerName<'static> {
        let Self { service, dc, subset } = self;
        let dot = if subset.is_empty() { "" } else { "." };
        let name = format!("{subset}{dot}{service}.default.{dc}.internal.{trust_domain}");
        ServerName::try_from(name).unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }
}

impl TlsLimits {
    fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [(&TLS13, self.excludes_tls13), (&TLS12, self.excludes_tls12)];
        all.into_iter()
            .filter(|(_, is_excluded)| !is_excluded)
            .map(|(version, _)| version)
            .collect()
    }

    fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = Arc::unwrap_or_clone(provider());
        provider.cipher_suites.retain(|suite| {
            let is_listed =
                suite.suite().as_str().is_some_and(|name| self.cipher_suites.contains(&name));
            is_listed || self.cipher_suites.is_empty() || suite.tls13().is_some()
        });
        Arc::new(provider)
    }
}

impl PublicTls {
    /// `protocols` are offered in ALPN.
    pub fn new(
        bundle: &PemBundle,
        limits: &TlsLimits,
        protocols: &[&str],
    ) -> Result<Self, CertError> {
        let certified = SingleCertAndKey::from(bundle.certified_key(&provider())?);
        let mut server = ServerConfig::builder_with_provider(limits.provider())
            .with_protocol_versions(&limits.versions())
            .map_err(|source| CertError::Unusable { what: "the TLS settings", source })?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(certified));
        server.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        Ok(Self(Arc::new(server).into()))
    }

    /// The caller sets the timeout.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<server::TlsStream<S>> {
        self.0.accept(stream).await
    }
}

impl MeshTls {
    /// `bundle` has the leaf certificate with its chain, its key, and the roots.
    pub fn new(bundle: &PemBundle) -> Result<Self, CertError> {
        Self::with_limits(bundle, &TlsLimits::default(), &TlsLimits::default())
    }

    pub fn with_limits(
        bundle: &PemBundle,
        incoming: &TlsLimits,
        outgoing: &TlsLimits,
    ) -> Result<Self, CertError> {
        let unusable = |source| CertError::Unusable { what: "the leaf certificate", source };
        let provider = provider();
        let certified = bundle.certified_key(&provider)?;
        let leaf = certified.end_entity_cert().map_err(unusable)?;
        let identity =
            ServiceIdentity::from_certificate(leaf).map_err(rejection).map_err(unusable)?;
        let not_after = CertificateValidity::from_pem(&bundle.certificates)?.not_after;
        let certified = Arc::new(SingleCertAndKey::from(certified));
        let roots = Arc::new(root_store(&bundle.authorities)?);
        let mut client = ClientConfig::builder_with_provider(outgoing.provider())
            .with_protocol_versions(&outgoing.versions())
            .map_err(unusable)?
            .with_root_certificates(roots.clone())
            .with_client_cert_resolver(certified.clone());
        client.resumption = Resumption::disabled();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider);
        // Without hints, clients send their certificate even if they do not know the newest root.
        let clients = clients.clear_root_hint_subjects().build();
        let mut server = ServerConfig::builder_with_provider(incoming.provider())
            .with_protocol_versions(&incoming.versions())
            .map_err(unusable)?
            .with_client_cert_verifier(clients.map_err(|_| CertError::NoAuthority)?)
            .with_cert_resolver(certified);
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let bare_server = Arc::new(server.clone());
        server.alpn_protocols = vec![CONFIRMED.to_vec()];
        let confirming_server = Arc::new(server);
        Ok(Self { identity, not_after, roots, client, bare_server, confirming_server })
    }

    pub fn identity(&self) -> &ServiceIdentity {
        &self.identity
    }

    /// Returns when the leaf certificate expires.
    pub fn not_after(&self) -> OffsetDateTime {
        self.not_after
    }

    /// Performs the handshake of a client, and returns the protocol that the server has chosen.
    /// Servers with protocols of their own reject other ones: offer them [`MeshProtocol::Bare`]. The
    /// caller sets the timeout.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        destination: Destination<'_>,
        offered: MeshProtocol,
        stream: S,
    ) -> Result<(client::TlsStream<S>, MeshProtocol), HandshakeError> {
        let mut config = self.client.clone();
        config.dangerous().set_certificate_verifier(Arc::new(self.verifier(destination)));
        if offered == MeshProtocol::Confirmed {
            config.alpn_protocols =
                vec![CONFIRMED.to_vec(), source_hint(&self.identity.service).into()];
        }
        let name = destination.server_name(&self.identity.trust_domain);
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = stream.map_err(|error| handshake_error(&error))?;
        let protocol = negotiated(stream.get_ref().1);
        Ok((stream, protocol))
    }

    /// Performs the handshake of a server, and returns who the client is. The caller sets the timeout.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<(server::TlsStream<S>, ServiceIdentity, MeshProtocol), HandshakeError> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await;
        let start = start.map_err(|error| handshake_error(&error))?;
        let confirms =
            start.client_hello().alpn().into_iter().flatten().any(|protocol| protocol == CONFIRMED);
        let config = if confirms { &self.confirming_server } else { &self.bare_server };
        let stream = start.into_stream(config.clone()).await;
        let stream = stream.map_err(|error| handshake_error(&error))?;
        let state = stream.get_ref().1;
        let leaf = state.peer_certificates().and_then(<[_]>::first);
        let client = ServiceIdentity::from_certificate(leaf.map_or(&[], |leaf| leaf));
        let client = client.map_err(|error| HandshakeError::Certificate(error.to_string()))?;
        let protocol = negotiated(state);
        Ok((stream, client, protocol))
    }

    fn verifier(&self, destination: Destination<'_>) -> ServerVerifier {
        let provider = self.client.crypto_provider().clone();
        let roots = self.roots.clone();
        let service = destination.service.to_owned();
        let dc = destination.dc.to_owned();
        let rule: Box<ServerRule> = Box::new(move |leaf, intermediates, _name, now| {
            verify_chain(&provider, &roots, leaf, intermediates, now)?;
            let found = ServiceIdentity::from_certificate(leaf).map_err(rejection)?;
            if is_same_name(&found.service, &service) && found.dc.as_str().eq_ignore_ascii_case(&dc)
            {
                return Ok(());
            }
            Err(rejection(OtherService { found, service: service.clone(), dc: dc.clone() }))
        });
        ServerVerifier { provider: self.client.crypto_provider().clone(), rule }
    }
}

/// Returns the name in ALPN by which Envoy keeps the connections of a source apart from others. It proves
/// nothing, and is never selected. All versions must compute the same hash (FNV-1a).
pub fn source_hint(service: &str) -> String {
    format!(
        "causeway-source/{:08x}",
        primitives::hash::short_hash(service.to_lowercase().as_bytes())
    )
}

/// Tells whether a server name is valid in DNS. The built-in proxy rejects a handshake with another one.
pub fn is_server_name(name: &str) -> bool {
    ServerName::try_from(name).is_ok()
}

/// Explains an error of a handshake, or of the first read after it.
pub fn handshake_error(error: &io::Error) -> HandshakeError {
    use AlertDescription as Alert;
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return HandshakeError::Failed(error.to_string());
    };
    HandshakeError::Certificate(match tls {
        Error::NoCertificatesPresented => "the client sent none".to_owned(),
        Error::InvalidCertificate(CertificateError::Other(OtherError(reason))) => {
            reason.to_string()
        }
        Error::InvalidCertificate(_) => match CertificateRejection::from(tls.clone()) {
            CertificateRejection::UnknownAuthority => {
                "no root of the mesh has issued it".to_owned()
            }
            rejection => rejection.to_string(),
        },
        Error::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::UnknownCA
            | Alert::DecryptError
            | Alert::CertificateExpired
            | Alert::CertificateRequired
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate),
        ) => format!("the peer has rejected the one of this proxy: {alert:?}"),
        _ => return HandshakeError::Failed(error.to_string()),
    })
}

/// Prefers AES-128, which is faster than AES-256, and as strong as the keys of certificates.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn negotiated(state: &CommonState) -> MeshProtocol {
    if state.alpn_protocol() == Some(CONFIRMED) {
        MeshProtocol::Confirmed
    } else {
        MeshProtocol::Bare
    }
}

fn rejection(reason: impl std::error::Error + Send + Sync + 'static) -> Error {
    CertificateError::Other(OtherError(Arc::new(reason))).into()
}

#[cfg(test)]
mod tests;
