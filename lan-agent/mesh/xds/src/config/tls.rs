//! Mutual TLS between proxies, and TLS from a terminating gateway to its services.
//!
//! Certificates are secrets of their own, which clusters and listeners only name. A renewal changes
//! neither, so it closes no connection. As in the built-in proxy, trust domains are not compared.

use api::{
    config_entry::mesh::TlsPolicy, discovery_chain::server_name, http_route::TextTest,
    json_record::limits::NAME_LEN_MAX, protocol::Protocol,
};
use certs::mesh::{
    identity::ServiceIdentity,
    tls::{is_server_name, source_hint},
};
use discovery::{
    certificates::{Leaf, Roots},
    instance::InstanceKind,
    links::Link,
    routing::Endpoint,
};

use super::{matcher, spellings};
use crate::{
    encoding::{from_stream, pack},
    messages::{
        CertificateValidationContext, CombinedValidationContext, CommonTlsContext, DataSource,
        DownstreamTlsContext, Named, SanType, SdsSecretConfig, Secret, StringMatcher,
        SubjectAltNameMatcher, TlsCertificate, TlsParameters, TransportSocket, UpstreamTlsContext,
    },
};

/// The name of the secret with the roots.
pub(super) const ROOTS: &str = "roots";

/// What a proxy asks for and expects in a handshake. All names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Peer {
    pub(super) dc: String,
    pub(super) service: String,
    /// For gateways; may be empty.
    pub(super) subset: String,
    /// An application may reject names in ALPN that it does not know.
    is_native: bool,
}

impl Peer {
    pub(super) fn new(service: &str, dc: &str, subset: &str) -> Self {
        Self {
            dc: dc.to_lowercase(),
            service: service.to_lowercase(),
            subset: subset.to_lowercase(),
            is_native: false,
        }
    }

    pub(super) fn of(endpoint: &Endpoint) -> Self {
        Self {
            is_native: endpoint.kind == InstanceKind::Native,
            ..Self::new(&endpoint.service, &endpoint.dc, &endpoint.subset)
        }
    }

    pub(super) fn server_name(&self, trust_domain: &str) -> String {
        server_name(&self.subset, &self.service, &self.dc, trust_domain)
    }

    /// Returns a name that does not depend on the trust domain.
    pub(super) fn key(&self) -> String {
        let kind = if self.is_native { "/native" } else { "" };
        format!("{}/{}/{}{kind}", self.dc, self.service, self.subset)
    }
}

pub(super) fn roots_secret(roots: &Roots) -> Secret {
    let trusted_ca = inline(roots.certificates.join("\n"));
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

/// Envoy reads the files, and again when one is replaced by renaming.
pub(super) fn file_secret(files: &(String, String)) -> Secret {
    let tls_certificate = Some(certificate_files(files));
    Secret { name: format!("file:{}", files.0), tls_certificate, ..Secret::default() }
}

fn certificate_files((certificate, key): &(String, String)) -> TlsCertificate {
    TlsCertificate { certificate_chain: file(certificate), private_key: file(key) }
}

/// Accepts clients without a certificate.
pub(super) fn public_server(
    secret: String,
    policy: &TlsPolicy,
    protocols: &[&str],
) -> Option<TransportSocket> {
    let context = CommonTlsContext {
        tls_params: parameters(policy),
        tls_certificate_sds_secret_configs: vec![SdsSecretConfig {
            name: secret,
            sds_config: from_stream(),
        }],
        alpn_protocols: protocols.iter().map(|name| (*name).to_owned()).collect(),
        ..CommonTlsContext::default()
    };
    socket(&DownstreamTlsContext {
        common_tls_context: Some(context),
        require_client_certificate: None,
    })
}

/// Accepts the services of the mesh that have one of these identities.
pub(super) fn server(
    service: &str,
    sources: Vec<StringMatcher>,
    policy: &TlsPolicy,
) -> Option<TransportSocket> {
    socket(&DownstreamTlsContext {
        common_tls_context: Some(mesh_context(service, sources, policy)),
        require_client_certificate: Some(true),
    })
}

pub(super) fn client(
    source: &str,
    peer: &Peer,
    trust_domain: &str,
    protocol: Protocol,
    policy: &TlsPolicy,
) -> Option<TransportSocket> {
    let identity = identities(&spellings::pattern(&peer.service), Some(&peer.dc));
    let mut context = mesh_context(source, vec![identity], policy);
    if protocol.is_http2() {
        context.alpn_protocols.push("h2".to_owned());
    }
    if !protocol.is_http() && !peer.is_native {
        context.alpn_protocols.push(source_hint(source));
    }
    let sni = Some(peer.server_name(trust_domain)).filter(|it| is_server_name(it));
    socket(&UpstreamTlsContext { common_tls_context: Some(context), sni: sni.unwrap_or_default() })
}

/// Returns `None` for a service that gets plain connections. Envoy reads the files.
pub(super) fn external_client(link: &Link) -> Option<TransportSocket> {
    let names = link
        .server_name
        .iter()
        .map(|name| alternative_name(SanType::Dns, matcher::string(TextTest::Exact(name), false)));
    let context = CommonTlsContext {
        tls_params: parameters(&TlsPolicy::default()),
        tls_certificates: link.client_certificate.iter().map(certificate_files).collect(),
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

/// Tells a service from the others that [`any_identity`] has accepted. A suffix is cheaper than a
/// regular expression.
pub(super) fn one_identity(service: &str) -> StringMatcher {
    // Earlier versions have stored longer names, which no certificate has.
    if spellings::has_only_ascii_cases(service) || service.len() > NAME_LEN_MAX {
        return matcher::string(TextTest::Suffix(&ServiceIdentity::service_path(service)), true);
    }
    identities(&spellings::pattern(service), None)
}

pub(super) fn any_identity() -> StringMatcher {
    identities("[^/[:^ascii:]]+", None)
}

fn mesh_context(service: &str, peers: Vec<StringMatcher>, policy: &TlsPolicy) -> CommonTlsContext {
    let secret = |name| SdsSecretConfig { name, sds_config: from_stream() };
    let match_typed_subject_alt_names =
        peers.into_iter().map(|peer| alternative_name(SanType::Uri, peer)).collect();
    let validation =
        CertificateValidationContext { match_typed_subject_alt_names, trusted_ca: None };
    CommonTlsContext {
        tls_params: parameters(policy),
        tls_certificate_sds_secret_configs: vec![secret(leaf_name(service))],
        combined_validation_context: Some(CombinedValidationContext {
            default_validation_context: Some(validation),
            validation_context_sds_secret_config: Some(secret(ROOTS.to_owned())),
        }),
        ..CommonTlsContext::default()
    }
}

fn parameters(policy: &TlsPolicy) -> Option<TlsParameters> {
    Some(TlsParameters {
        tls_minimum_protocol_version: policy.version_min.into(),
        tls_maximum_protocol_version: policy.version_max.into(),
        cipher_suites: policy.cipher_suites.iter().map(|name| (*name).to_owned()).collect(),
    })
}

fn file(path: &str) -> Option<DataSource> {
    Some(DataSource { filename: Some(path.to_owned()), inline_string: None })
}

pub(super) fn leaf_name(service: &str) -> String {
    format!("leaf:{service}")
}

fn alternative_name(kind: SanType, matcher: StringMatcher) -> SubjectAltNameMatcher {
    SubjectAltNameMatcher { san_type: kind.into(), matcher: Some(matcher) }
}

pub(super) fn inline(text: String) -> Option<DataSource> {
    Some(DataSource { inline_string: Some(text), filename: None })
}

fn socket(context: &impl Named) -> Option<TransportSocket> {
    Some(TransportSocket { name: "tls".to_owned(), typed_config: pack(context) })
}
