//! Identity in a certificate: datacenter, role and optionally node.
//!
//! It is encoded in the subject alternative names, in one of these forms:
//!
//! ```text
//! URI  causeway://<dc>/<role>/<node>            Causeway; always contains the node, URL-encoded
//! DNS  <role>.<dc>.<domain>                     Consul; valid for any node with the role
//! DNS  <node>.server.<dc>.<domain>              Consul; valid for one server
//! ```
//!
//! All names of a certificate must agree: a certificate for two datacenters or roles is rejected.
//! DNS names only count below the domains in [`IdentityDomains`], because an authority can also
//! issue certificates for other purposes. Other names, such as `localhost`, are ignored.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use topology::{Datacenter, NameError, NodeName, NodeRole};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

/// Scheme of Causeway URIs.
const SCHEME: &str = "causeway://";

/// Characters of node names that are encoded in URIs.
const ENCODED_IN_URI: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Default domain of Consul's certificates.
pub const CONSUL_DOMAIN: &str = "consul";

/// Domain of Causeway's certificates.
pub const CAUSEWAY_DOMAIN: &str = "causeway";

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Identity {
    pub dc: Datacenter,
    pub role: NodeRole,
    /// `None` if the certificate is valid for any node with the role.
    pub node: Option<NodeName>,
}

/// Domains below which DNS names contain an identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityDomains(Vec<String>);

/// Why a certificate contains no valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("it is not an X.509 certificate")]
    Encoding,
    #[error(
        "it contains no role and datacenter: add a subject alternative name such as server.dc1.{domain} or causeway://dc1/server/node"
    )]
    Missing {
        /// First accepted domain, for the example in the message.
        domain: String,
    },
    #[error("it contains conflicting identities: {first} and {second}")]
    Conflict { first: String, second: String },
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("{0:?} does not have the form causeway://dc/role/node")]
    Uri(String),
}

impl IdentityDomains {
    /// Accepts Consul's default domain, `causeway` and the configured domain.
    pub fn new(configured: Option<&str>) -> Self {
        let mut domains = vec![CONSUL_DOMAIN.to_owned(), CAUSEWAY_DOMAIN.to_owned()];
        if let Some(domain) = configured {
            let domain = domain.trim_matches('.').to_ascii_lowercase();
            domains.retain(|known| *known != domain);
            domains.insert(0, domain);
        }
        Self(domains)
    }

    fn strip<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.0.iter().find_map(|domain| name.strip_suffix(domain.as_str())?.strip_suffix('.'))
    }
}

impl Default for IdentityDomains {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Identity {
    pub fn new(dc: Datacenter, role: NodeRole, node: Option<NodeName>) -> Self {
        Self { dc, role, node }
    }

    /// Reads the identity from a DER certificate. Does not verify the certificate.
    pub fn from_certificate(der: &[u8], domains: &IdentityDomains) -> Result<Self, IdentityError> {
        let (_, certificate) = parse_x509_certificate(der).map_err(|_| IdentityError::Encoding)?;
        let names = certificate.subject_alternative_name().map_err(|_| IdentityError::Encoding)?;
        let mut found: Option<Identity> = None;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            let identity = match name {
                GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some(Self::from_uri(uri)?),
                GeneralName::DNSName(name) => Self::from_dns(name, domains)?,
                _ => None,
            };
            found = match (found, identity) {
                (Some(first), Some(second)) => Some(first.merge(second)?),
                (first, second) => first.or(second),
            };
        }
        found.ok_or_else(|| IdentityError::Missing {
            domain: domains.0.first().cloned().unwrap_or_default(),
        })
    }

    pub fn from_uri(uri: &str) -> Result<Self, IdentityError> {
        let bad = || IdentityError::Uri(uri.to_owned());
        let mut parts = uri.strip_prefix(SCHEME).ok_or_else(bad)?.split('/');
        let (Some(dc), Some(role), Some(node), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(bad());
        };
        let role = NodeRole::from_name(role).ok_or_else(bad)?;
        let node = percent_decode_str(node).decode_utf8().map_err(|_| bad())?;
        Ok(Self::new(Datacenter::new(dc)?, role, Some(NodeName::new(node)?)))
    }

    /// Parses `[<node>.]<role>.<dc>.<domain>`; `None` for other names.
    fn from_dns(name: &str, domains: &IdentityDomains) -> Result<Option<Self>, IdentityError> {
        let name = name.to_ascii_lowercase();
        let Some(rest) = domains.strip(&name) else { return Ok(None) };
        let Some((rest, dc)) = rest.rsplit_once('.') else { return Ok(None) };
        let (node, role) = match rest.rsplit_once('.') {
            Some((node, role)) => (Some(node), role),
            None => (None, rest),
        };
        let Some(role) = NodeRole::from_name(role) else { return Ok(None) };
        let node = node.map(NodeName::new).transpose()?;
        Ok(Some(Self::new(Datacenter::new(dc)?, role, node)))
    }

    /// Returns the Causeway URI; `None` without a node.
    pub fn uri(&self) -> Option<String> {
        let node = utf8_percent_encode(self.node.as_ref()?.as_str(), ENCODED_IN_URI);
        Some(format!("{SCHEME}{}/{}/{node}", self.dc, self.role))
    }

    /// Returns Consul's name for the role in the datacenter: `server.dc1.consul`.
    pub fn dns(&self, domain: &str) -> String {
        format!("{}.{}.{domain}", self.role, self.dc)
    }

    /// Tells whether both can be the same holder. A missing node matches any node.
    pub fn is_compatible_with(&self, other: &Self) -> bool {
        self.dc == other.dc && self.role == other.role && can_be_same_node(&self.node, &other.node)
    }

    fn merge(self, other: Self) -> Result<Self, IdentityError> {
        if !self.is_compatible_with(&other) {
            return Err(IdentityError::Conflict {
                first: self.to_string(),
                second: other.to_string(),
            });
        }
        // URIs preserve the case of the node name, DNS names don't: use the name with upper-case
        // letters.
        let has_upper_case =
            |node: &NodeName| node.as_str().chars().any(|c| c.is_ascii_uppercase());
        let node = match (self.node, other.node) {
            (Some(one), Some(two)) => Some(if has_upper_case(&two) { two } else { one }),
            (one, two) => one.or(two),
        };
        Ok(Self { dc: other.dc, role: other.role, node })
    }
}

/// Tells whether both can be the same node. A missing name matches any node.
pub(crate) fn can_be_same_node(one: &Option<NodeName>, two: &Option<NodeName>) -> bool {
    match (one, two) {
        // DNS names are lower-case, as in Consul's certificates, node names may not be.
        (Some(one), Some(two)) => one.as_str().eq_ignore_ascii_case(two.as_str()),
        _ => true,
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{} {node} of {}", self.role, self.dc),
            None => write!(f, "a {} of {}", self.role, self.dc),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    /// Creates a certificate with these names; names with `://` are URIs.
    fn certificate(names: &[&str]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        for name in names {
            let text = (*name).try_into().unwrap();
            let uri = name.contains("://");
            params.subject_alt_names.push(if uri {
                SanType::URI(text)
            } else {
                SanType::DnsName(text)
            });
        }
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    fn read(names: &[&str]) -> Result<String, IdentityError> {
        Identity::from_certificate(&certificate(names), &IdentityDomains::new(Some("example.org")))
            .map(|identity| identity.to_string())
    }

    #[test]
    fn names_identify_the_holder() {
        let cases: &[(&[&str], &str)] = &[
            (&["server.dc1.consul", "localhost"], "a server of dc1"),
            (&["client.dc2.consul"], "a client of dc2"),
            (&["S1.Server.DC1.consul", "server.dc1.consul"], "server s1 of dc1"),
            (&["server.dc1.example.org"], "a server of dc1"),
            (&["causeway://dc1/client/Web-1"], "client Web-1 of dc1"),
            (&["web-1.client.dc1.causeway", "causeway://dc1/client/Web-1"], "client Web-1 of dc1"),
            (&["causeway://dc1/server/a.b", "a.b.server.dc1.causeway"], "server a.b of dc1"),
            (&["www.dc3.consul", "server.dc1.consul"], "a server of dc1"),
        ];
        for (names, expected) in cases {
            assert_eq!(read(names).as_deref(), Ok(*expected), "{names:?}");
        }
    }

    #[test]
    fn certificates_without_an_identity_are_rejected() {
        let cases: &[&[&str]] = &[
            &["localhost"],
            &["server.dc1.evil.org"],
            &["server.consul"],
            &["cli.dc1.consul"],
            &["xserver.dc1.consul"],
            &["server.dc1.consul.evil.org"],
            &["spiffe://trust/ns/default/dc/dc1/svc/web"],
        ];
        for names in cases {
            let error = read(names).unwrap_err();
            assert!(matches!(error, IdentityError::Missing { .. }), "{names:?}: {error}");
        }
    }

    #[test]
    fn conflicting_names_are_rejected() {
        let cases: &[&[&str]] = &[
            &["server.dc1.consul", "server.dc2.consul"],
            &["server.dc1.consul", "client.dc1.consul"],
            &["causeway://dc1/server/a", "causeway://dc1/server/b"],
            &["causeway://dc1/client/a", "server.dc1.consul"],
            &["a.server.dc1.consul", "causeway://dc1/server/b"],
        ];
        for names in cases {
            let error = read(names).unwrap_err();
            assert!(matches!(error, IdentityError::Conflict { .. }), "{names:?}: {error}");
        }
    }

    #[test]
    fn malformed_uris_are_rejected() {
        for uri in [
            "causeway://dc1/server",
            "causeway://dc1/leader/a",
            "causeway://dc1/server/a/b",
            "causeway:///server/a",
            "causeway://dc1/server/",
        ] {
            assert!(read(&[uri]).is_err(), "{uri}");
        }
    }

    #[test]
    fn invalid_certificates_are_rejected() {
        let error =
            Identity::from_certificate(b"garbage", &IdentityDomains::default()).unwrap_err();
        assert_eq!(error, IdentityError::Encoding);
    }

    proptest::proptest! {
        #[test]
        fn identities_round_trip_through_uris(dc in "[a-z0-9_-]{1,63}", node in "[A-Za-z0-9_.-]{1,128}|\\PC{1,60}") {
            let dc = Datacenter::new(dc).unwrap();
            let me = Identity::new(dc, NodeRole::Client, Some(NodeName::new(node).unwrap()));
            assert_eq!(Identity::from_uri(&me.uri().unwrap()), Ok(me));
        }

        #[test]
        fn malformed_identities_never_panic(text in "(causeway://)?[a-z/.:]{0,40}", bytes: Vec<u8>) {
            let _ = Identity::from_uri(&text);
            let _ = Identity::from_dns(&text, &IdentityDomains::default());
            let _ = Identity::from_certificate(&bytes, &IdentityDomains::default());
        }
    }
}
