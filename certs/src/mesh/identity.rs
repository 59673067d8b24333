//! The identity of a service: a SPIFFE ID in Consul's form.
//!
//! ```text
//! spiffe://TRUST-DOMAIN/ns/default/dc/dc1/svc/web
//! ```
//!
//! The chain to a trusted root authenticates a peer. The trust domain only names the federation.

use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use topology::Datacenter;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("spiffe://{trust_domain}/ns/default/dc/{dc}{}", Self::service_path(service))]
pub struct ServiceIdentity {
    /// A UUID with the suffix `.consul`.
    pub trust_domain: String,
    pub dc: Datacenter,
    pub service: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceIdentityError {
    #[error(
        "{0:?} is not the identity of a service: expected \
         spiffe://TRUST-DOMAIN/ns/default/dc/DATACENTER/svc/SERVICE"
    )]
    Invalid(String),
    #[error("the certificate contains no identity of a service")]
    Missing,
}

impl ServiceIdentity {
    /// Returns the end of the IDs of a service.
    pub fn service_path(service: &str) -> String {
        format!("/svc/{}", Self::encode_name(service))
    }

    /// Returns the name of a service as its IDs contain it.
    pub fn encode_name(service: &str) -> String {
        utf8_percent_encode(service, ESCAPED).to_string()
    }

    /// Reads the identity from a certificate in DER form, without verifying the certificate.
    pub fn from_certificate(der: &[u8]) -> Result<Self, ServiceIdentityError> {
        let (_, certificate) =
            parse_x509_certificate(der).map_err(|_| ServiceIdentityError::Missing)?;
        let extension = certificate.subject_alternative_name().ok().flatten();
        let mut names = extension.iter().flat_map(|names| &names.value.general_names);
        let uri = names.find_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        uri.ok_or(ServiceIdentityError::Missing)?.parse()
    }
}

impl FromStr for ServiceIdentity {
    type Err = ServiceIdentityError;

    fn from_str(uri: &str) -> Result<Self, Self::Err> {
        let invalid = || ServiceIdentityError::Invalid(uri.to_owned());
        let parts: Vec<&str> =
            uri.strip_prefix("spiffe://").ok_or_else(invalid)?.split('/').collect();
        let ([trust_domain, "ns", "default", "dc", dc, "svc", service]
        | [trust_domain, "ap", "default", "ns", "default", "dc", dc, "svc", service]) = parts[..]
        else {
            return Err(invalid());
        };
        let service = percent_decode_str(service).decode_utf8().map_err(|_| invalid())?;
        if service.is_empty() {
            return Err(invalid());
        }
        Ok(Self {
            trust_domain: trust_domain.to_owned(),
            dc: Datacenter::new(dc).map_err(|_| invalid())?,
            service: service.into_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_service_cannot_change_other_parts() {
        let dc = Datacenter::new("dc1").unwrap();
        let service = "a/dc/dc2/svc/ü?".to_owned();
        let identity = ServiceIdentity { trust_domain: "x.consul".to_owned(), dc, service };
        let uri = identity.to_string();
        assert_eq!(uri, "spiffe://x.consul/ns/default/dc/dc1/svc/a%2Fdc%2Fdc2%2Fsvc%2F%C3%BC%3F");
        assert_eq!(uri.parse(), Ok(identity));
    }

    #[test]
    fn other_uris_are_rejected() {
        for uri in [
            "",
            "spiffe://x.consul",
            "https://x.consul/ns/default/dc/dc1/svc/web",
            "spiffe://x.consul/ns/other/dc/dc1/svc/web",
            "spiffe://x.consul/ns/default/dc/dc1/svc/",
            "spiffe://x.consul/ns/default/dc//svc/web",
            "spiffe://x.consul/agent/client/dc/dc1/id/web",
        ] {
            assert!(uri.parse::<ServiceIdentity>().is_err(), "{uri}");
        }
    }
}
