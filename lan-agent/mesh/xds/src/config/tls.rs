//! Mutual TLS between proxies, and TLS from a terminating gateway to its services.
//!
//! Certificates are secrets of their own, which clusters and listeners only name. A renewal changes
//! neither, so it closes no connection. As in the built-in proxy, trust domains are not compared.

use api::discovery_chain::server_name;
use certs::mesh::identity::ServiceIdentity;
use discovery::{
    certificates::{Leaf, Roots},
    links::Link,
    routing::Endpoint,
};

use super::matcher;
use crate::{
    encoding::{from_stream, pack},
    messages::{
        CertificateValidationContext, CombinedValidationContext, CommonTlsContext, DataSource,
        DownstreamTlsContext, Named, SanType, SdsSecretConfig, Secret, StringMatcher,
        SubjectAltNameMatcher, TlsCertificate, TlsParameters, TlsProtocol, TransportSocket,
        UpstreamTlsContext,
    },
};

/// The name of the secret with the roots.
pub(super) const ROOTS: &str = "roots";

/// Envoy's limit for a server name.
const SERVER_NAME_LEN_MAX: usize = 255;

/// What a proxy asks for and expects in a handshake. All names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Peer {
    pub(super) dc: String,
    pub(super) service: String,
    /// For mesh gateways; may be empty.
    pub(super) subset: String,
}

impl Peer {
    pub(super) fn new(service: &str, dc: &str, subset: &str) -> Self {
        Self {
            dc: dc.to_lowercase(),
            service: service.to_lowercase(),
            subset: subset.to_lowercase(),
        }
    }

    pub(super) fn of(endpoint: &Endpoint) -> Self {
        Self::new(&endpoint.service, &endpoint.dc, &endpoint.subset)
    }

    pub(super) fn server_name(&self, trust_domain: &str) -> String {
        server_name(&self.subset, &self.service, &self.dc, trust_domain)
    }

    /// Returns a name that does not depend on the trust domain.
    pub(super) fn key(&self) -> String {
        format!("{}/{}/{}", self.dc, self.service, self.subset)
    }
}

pub(super) fn roots_secret(roots: &Roots) -> Secret {
    let trusted_ca = inline(roots.certificates().join("\n"));
    let context = CertificateValidationContext { trusted_ca, ..Default::default() };
    Secret { name: ROOTS.to_owned(), validation_context: Some(context), ..Secret::default() }
}

pub(super) fn leaf_secret(service: &str, leaf: &Leaf) -> Secret {
    let certificate = TlsCertificate {
        certificate_chain: inline(leaf.certificates.clone()),
        private_key: inline(leaf.key.clone()),
    };
    Secret { name: leaf_name(service), tls_certificate: Some(certificate), ..Secret::default() }
}

/// Accepts the services of the mesh that have one of these identities.
pub(super) fn server(service: &str, sources: Vec<StringMatcher>) -> Option<TransportSocket> {
    socket(&DownstreamTlsContext {
        common_tls_context: Some(mesh_context(service, sources)),
        require_client_certificate: Some(true),
    })
}

pub(super) fn client(
    source: &str,
    peer: &Peer,
    trust_domain: &str,
    is_http2: bool,
) -> Option<TransportSocket> {
    let mut context =
        mesh_context(source, vec![identities(&name_pattern(&peer.service), Some(&peer.dc))]);
    context.alpn_protocols.extend(is_http2.then(|| "h2".to_owned()));
    let sni = Some(peer.server_name(trust_domain)).filter(|it| it.len() <= SERVER_NAME_LEN_MAX);
    socket(&UpstreamTlsContext { common_tls_context: Some(context), sni: sni.unwrap_or_default() })
}

/// Returns `None` for a service that gets plain connections. Envoy reads the files.
pub(super) fn external_client(link: &Link) -> Option<TransportSocket> {
    let file =
        |path: &String| Some(DataSource { filename: Some(path.clone()), inline_string: None });
    let names = link.server_name.iter().map(|name| {
        alternative_name(
            SanType::Dns,
            StringMatcher { exact: Some(name.clone()), ..Default::default() },
        )
    });
    let certificates = link.client_certificate.iter().map(|(certificate, key)| TlsCertificate {
        certificate_chain: file(certificate),
        private_key: file(key),
    });
    let context = CommonTlsContext {
        tls_params: up_to_tls_13(),
        tls_certificates: certificates.collect(),
        validation_context: Some(CertificateValidationContext {
            trusted_ca: file(link.ca_file.as_ref()?),
            match_typed_subject_alt_names: names.collect(),
        }),
        ..CommonTlsContext::default()
    };
    let sni = link.server_name.clone().unwrap_or_default();
    socket(&UpstreamTlsContext { common_tls_context: Some(context), sni })
}

/// Matches the identities that end with an expression for the name, in one datacenter or in all. With an
/// external root, there may be certificates with any other URI.
pub(super) fn identities(names: &str, dc: Option<&str>) -> StringMatcher {
    const PART: &str = "[^/[:^ascii:]]+";
    let dc = dc.map_or(PART.to_owned(), |dc| format!("(?i:\\Q{dc}\\E)"));
    matcher::regex(&format!("spiffe://{PART}/(?:ap/default/)?ns/default/dc/{dc}/svc/{names}"))
}

/// Returns an expression for the name of a service in its identity.
pub(super) fn name_pattern(service: &str) -> String {
    let path = ServiceIdentity::service_path(service);
    format!("(?i:\\Q{}\\E)", &path[ServiceIdentity::service_path("").len()..])
}

/// Tells a service from the others that [`any_identity`] has accepted.
pub(super) fn identity_suffix(service: &str) -> StringMatcher {
    let suffix = Some(ServiceIdentity::service_path(service));
    StringMatcher { suffix, ignore_case: true, ..StringMatcher::default() }
}

pub(super) fn any_identity() -> StringMatcher {
    identities("[^/[:^ascii:]]+", None)
}

fn mesh_context(service: &str, peers: Vec<StringMatcher>) -> CommonTlsContext {
    let secret = |name| SdsSecretConfig { name, sds_config: from_stream() };
    let match_typed_subject_alt_names =
        peers.into_iter().map(|peer| alternative_name(SanType::Uri, peer)).collect();
    let validation =
        CertificateValidationContext { match_typed_subject_alt_names, trusted_ca: None };
    CommonTlsContext {
        tls_params: up_to_tls_13(),
        tls_certificate_sds_secret_configs: vec![secret(leaf_name(service))],
        combined_validation_context: Some(CombinedValidationContext {
            default_validation_context: Some(validation),
            validation_context_sds_secret_config: Some(secret(ROOTS.to_owned())),
        }),
        ..CommonTlsContext::default()
    }
}

/// As a client, Envoy would only offer TLS 1.2.
fn up_to_tls_13() -> Option<TlsParameters> {
    Some(TlsParameters { tls_maximum_protocol_version: TlsProtocol::Tlsv13.into() })
}

fn leaf_name(service: &str) -> String {
    format!("leaf:{service}")
}

fn alternative_name(kind: SanType, matcher: StringMatcher) -> SubjectAltNameMatcher {
    SubjectAltNameMatcher { san_type: kind.into(), matcher: Some(matcher) }
}

fn inline(text: String) -> Option<DataSource> {
    Some(DataSource { inline_string: Some(text), filename: None })
}

fn socket(context: &impl Named) -> Option<TransportSocket> {
    Some(TransportSocket { name: "tls".to_owned(), typed_config: pack(context) })
}
