//! Verifies the identity of the peer during a handshake.
//!
//! WebPKI checks the chain, the validity period and the purpose. Then the [`Identity`] in the
//! certificate is compared with the expected one. Host names are irrelevant. The reason of a
//! rejection is sent to the peer in the closing frame, so both sides can log it. [`verify_again`]
//! repeats the WebPKI check for open connections.

pub(crate) mod server;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ClientHello, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use time::OffsetDateTime;
use topology::{Datacenter, NodeName, NodeRole};

use self::server::{ServerRule, ServerVerifier, verify_chain};
use crate::{
    ca::CertificateValidity,
    identity::{Identity, IdentityError, can_be_same_node},
    metrics::RejectionReason,
    store::{ActiveKeys, KeyStore, unix_time},
};

/// Protocol name (ALPN) of connections on which an agent asks for a certificate. All others need one.
pub const ENROLMENT_PROTOCOL: &[u8] = b"causeway-enroll/1";

/// Expected identity of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedPeer {
    /// `None` if only an address is known.
    pub dc: Option<Datacenter>,
    pub role: NodeRole,
    /// `None` for any node. A certificate without a node name matches every node.
    pub node: Option<NodeName>,
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum AcceptPolicy {
    /// All nodes of one datacenter.
    #[display("a node of {_0}")]
    Datacenter(Datacenter),
    /// Servers of all datacenters.
    #[display("a server")]
    Servers,
    /// Servers and clients of all datacenters.
    #[display("an agent")]
    Agents,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the certificate is for {found}, expected {expected}")]
pub struct UnexpectedIdentity {
    found: String,
    expected: String,
}

impl ExpectedPeer {
    /// Expects any server of a datacenter.
    pub fn server_of(dc: Datacenter) -> Self {
        Self { dc: Some(dc), role: NodeRole::Server, node: None }
    }

    /// Expects a server of any datacenter, for example when joining by address.
    pub fn any_server() -> Self {
        Self { dc: None, role: NodeRole::Server, node: None }
    }

    /// Expects the same identity as before.
    pub fn same_as(peer: &Identity) -> Self {
        Self { dc: Some(peer.dc.clone()), role: peer.role, node: peer.node.clone() }
    }

    /// Restricts the expectation to one node.
    pub fn named(mut self, node: NodeName) -> Self {
        self.node = Some(node);
        self
    }

    pub fn matches(&self, peer: &Identity) -> bool {
        self.role == peer.role
            && self.dc.as_ref().is_none_or(|dc| *dc == peer.dc)
            && can_be_same_node(&self.node, &peer.node)
    }

    pub(crate) fn check(&self, peer: &Identity) -> Result<(), UnexpectedIdentity> {
        if self.matches(peer) { Ok(()) } else { Err(UnexpectedIdentity::new(peer, self)) }
    }

    /// Returns the TLS server name, which gateways use for routing.
    pub fn server_name(&self) -> String {
        let dc = self.dc.as_ref().map(|dc| format!("{dc}.")).unwrap_or_default();
        let role = format!("{}.{dc}{}", self.role, crate::identity::CAUSEWAY_DOMAIN);
        let named = self.node.as_ref().map(|node| format!("{node}.{role}"));
        // A node name can be too long for a DNS label.
        named.filter(|name| ServerName::try_from(name.as_str()).is_ok()).unwrap_or(role)
    }

    /// Parses the TLS server name of a client; `None` for other names.
    pub fn from_server_name(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let name = name.strip_suffix(crate::identity::CAUSEWAY_DOMAIN)?.strip_suffix('.')?;
        let in_dc = name.rsplit_once('.').and_then(|(before, dc)| {
            let (role, node) = parse_role_suffix(before)?;
            Some(Self { dc: Some(Datacenter::new(dc).ok()?), role, node })
        });
        in_dc.or_else(|| {
            let (role, node) = parse_role_suffix(name)?;
            Some(Self { dc: None, role, node })
        })
    }
}

/// Parses `role` or `node.role`.
fn parse_role_suffix(name: &str) -> Option<(NodeRole, Option<NodeName>)> {
    [NodeRole::Server, NodeRole::Client].into_iter().find_map(|role| {
        let before = name.strip_suffix(role.as_str())?;
        match before {
            "" => Some((role, None)),
            node => Some((role, Some(NodeName::new(node.strip_suffix('.')?).ok()?))),
        }
    })
}

impl fmt::Display for ExpectedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{} {node} of ", self.role)?,
            None => write!(f, "a {} of ", self.role)?,
        }
        match &self.dc {
            Some(dc) => write!(f, "{dc}"),
            None => f.write_str("any datacenter"),
        }
    }
}

impl AcceptPolicy {
    pub(crate) fn check(&self, peer: &Identity) -> Result<(), UnexpectedIdentity> {
        let accepted = match self {
            AcceptPolicy::Datacenter(dc) => peer.dc == *dc,
            AcceptPolicy::Servers => peer.role == NodeRole::Server,
            AcceptPolicy::Agents => true,
        };
        if accepted { Ok(()) } else { Err(UnexpectedIdentity::new(peer, self)) }
    }
}

impl UnexpectedIdentity {
    fn new(found: &Identity, expected: &impl fmt::Display) -> Self {
        Self { found: found.to_string(), expected: expected.to_string() }
    }
}

/// Verifies the certificate of a connecting peer.
///
/// A peer without a certificate is only accepted if it offers the enrolment protocol and no other.
/// The first message of a handshake contains the offered protocols; it is passed to the resolver of
/// the server's certificate. So to accept enrolments, this must be both the verifier and the
/// resolver, and belong to a single connection.
#[derive(Debug)]
pub struct ClientVerifier {
    keys: KeyStore,
    accept: AcceptPolicy,
    is_enrolment: AtomicBool,
}

/// The side whose certificate is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateSide {
    Server,
    Client,
}

/// Why a certificate is rejected.
#[derive(Debug, thiserror::Error)]
pub enum CertificateRejection {
    #[error("the certificate expired on {0}: replace it")]
    Expired(OffsetDateTime),
    #[error("an intermediate CA of the certificate expired on {0}: replace it in cert_file")]
    IntermediateExpired(OffsetDateTime),
    #[error("the certificate is not valid before {0}: check the clocks")]
    NotYetValid(OffsetDateTime),
    #[error(
        "the certificate was issued by an unknown authority: configure the same ca_file or shared secret on both sides"
    )]
    UnknownAuthority,
    #[error("the certificate was revoked")]
    Revoked,
    #[error("the certificate contains names that its authority is not permitted to certify")]
    NameNotPermitted,
    #[error(transparent)]
    NoIdentity(#[from] IdentityError),
    #[error(transparent)]
    UnexpectedIdentity(#[from] UnexpectedIdentity),
    #[error("{0}")]
    Unusable(Error),
}

impl CertificateRejection {
    fn reason(&self) -> RejectionReason {
        match self {
            CertificateRejection::Expired(_) | CertificateRejection::IntermediateExpired(_) => {
                RejectionReason::Expired
            }
            CertificateRejection::NotYetValid(_) => RejectionReason::NotYetValid,
            CertificateRejection::UnknownAuthority => RejectionReason::UnknownAuthority,
            CertificateRejection::NoIdentity(_) | CertificateRejection::UnexpectedIdentity(_) => {
                RejectionReason::OtherIdentity
            }
            CertificateRejection::Revoked
            | CertificateRejection::NameNotPermitted
            | CertificateRejection::Unusable(_) => RejectionReason::Unusable,
        }
    }

    /// Blames an intermediate for an expiry that is not the leaf's. WebPKI only reports the date.
    pub(crate) fn for_leaf(self, leaf: &CertificateDer<'_>) -> Self {
        let is_of_other = |date: OffsetDateTime| {
            CertificateValidity::from_der(leaf).is_ok_and(|leaf| leaf.not_after != date)
        };
        match self {
            Self::Expired(date) if is_of_other(date) => Self::IntermediateExpired(date),
            rejection => rejection,
        }
    }

    fn into_counted_error(self, keys: &KeyStore, leaf: &CertificateDer<'_>) -> Error {
        keys.metrics().count_rejection(self.reason());
        self.for_leaf(leaf).into_error()
    }

    /// Returns an error whose text is sent in the closing frame.
    pub(crate) fn into_error(self) -> Error {
        match self {
            CertificateRejection::Unusable(error) => error,
            // This error has an alert of its own, by which the peer recognizes it.
            CertificateRejection::Revoked => CertificateError::Revoked.into(),
            rejection => Error::Other(OtherError(Arc::new(rejection))),
        }
    }
}

impl From<Error> for CertificateRejection {
    /// Converts rustls errors, which only contain timestamps, to readable messages.
    fn from(error: Error) -> Self {
        let date = |time: UnixTime| {
            i64::try_from(time.as_secs())
                .ok()
                .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok())
        };
        let Error::InvalidCertificate(cause) = &error else {
            return CertificateRejection::Unusable(error);
        };
        let rejection = match cause {
            CertificateError::ExpiredContext { not_after, .. } => {
                date(*not_after).map(CertificateRejection::Expired)
            }
            CertificateError::NotValidYetContext { not_before, .. } => {
                date(*not_before).map(CertificateRejection::NotYetValid)
            }
            // A bad signature means that the issuer has the same name as a trusted authority, but
            // another key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                Some(CertificateRejection::UnknownAuthority)
            }
            CertificateError::Revoked => Some(CertificateRejection::Revoked),
            // rustls does not expose the type of this WebPKI error.
            CertificateError::Other(OtherError(error))
                if error.to_string() == "NameConstraintViolation" =>
            {
                Some(CertificateRejection::NameNotPermitted)
            }
            _ => None,
        };
        rejection.unwrap_or(CertificateRejection::Unusable(error))
    }
}

/// Verifies the chain of an open connection again. Its identity can't have changed.
pub fn verify_again(
    keys: &KeyStore,
    current: &ActiveKeys,
    side: CertificateSide,
    chain: &[CertificateDer<'_>],
) -> Result<(), CertificateRejection> {
    let now = unix_time(keys.clock().now());
    // A connection without a certificate can't exist.
    let (end_entity, intermediates) =
        chain.split_first().ok_or(CertificateRejection::UnknownAuthority)?;
    let verified = match side {
        CertificateSide::Server => {
            verify_chain(keys.provider(), &current.roots, end_entity, intermediates, now)
        }
        CertificateSide::Client => {
            current.clients.verify_client_cert(end_entity, intermediates, now).map(|_| ())
        }
    };
    verified.map_err(|error| CertificateRejection::from(error).for_leaf(end_entity))
}

/// Returns the reason if peers that trust the same authorities would reject this node's certificate.
pub(crate) fn verify_own(
    current: &ActiveKeys,
    now: OffsetDateTime,
) -> Result<(), CertificateRejection> {
    let chain = current.certified.cert.split_first();
    let (end_entity, intermediates) = chain.ok_or(CertificateRejection::UnknownAuthority)?;
    current.clients.verify_client_cert(end_entity, intermediates, unix_time(now))?;
    Ok(())
}

/// Returns a verifier for the certificate of a dialled peer.
pub fn peer_verifier(keys: KeyStore, expect: ExpectedPeer) -> Arc<dyn ServerCertVerifier> {
    let provider = Arc::clone(keys.provider());
    let rule: Box<ServerRule> = Box::new(move |end_entity, intermediates, _, now| {
        let verify = || {
            let roots = &keys.current().roots;
            verify_chain(keys.provider(), roots, end_entity, intermediates, now)?;
            Ok(expect.check(&Identity::from_certificate(end_entity, keys.domains())?)?)
        };
        verify().map_err(|rejection: CertificateRejection| {
            rejection.into_counted_error(&keys, end_entity)
        })
    });
    Arc::new(ServerVerifier { provider, rule })
}

impl ClientVerifier {
    pub fn new(keys: KeyStore, accept: AcceptPolicy) -> Self {
        Self { keys, accept, is_enrolment: AtomicBool::new(false) }
    }

    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateRejection> {
        self.keys.current().clients.verify_client_cert(end_entity, intermediates, now)?;
        let peer = Identity::from_certificate(end_entity, self.keys.domains())?;
        Ok(self.accept.check(&peer)?)
    }
}

impl ResolvesServerCert for ClientVerifier {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_enrolment = hello.alpn().is_some_and(|protocols| protocols.eq([ENROLMENT_PROTOCOL]));
        self.is_enrolment.store(is_enrolment, Ordering::Relaxed);
        ResolvesServerCert::resolve(&self.keys, hello)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_enrolment.load(Ordering::Relaxed)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now)
            .map(|()| ClientCertVerified::assertion())
            .map_err(|rejection| rejection.into_counted_error(&self.keys, end_entity))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.keys.current().clients.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.keys.current().clients.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.keys.current().clients.supported_verify_schemes()
    }
}
