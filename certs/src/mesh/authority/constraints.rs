//! What an external root permits below it (RFC 5280, sections 4.2.1.9 and 4.2.1.10).
//!
//! Verifiers differ in which constraints of a root they enforce, so a test with one of them is not
//! enough. All functions take the root in PEM form.

use x509_parser::{certificate::X509Certificate, extensions::GeneralName};

use super::{first_certificate, parse};
use crate::error::CertError;

/// Checks that a root permits this number of authorities between itself and a leaf.
pub fn check_path_len(root: &str, authorities: usize) -> Result<(), CertError> {
    let der = first_certificate(root)?;
    let certificate = parse(&der)?;
    let constraints = certificate.basic_constraints().ok().flatten();
    let limit = constraints.and_then(|extension| extension.value.path_len_constraint);
    if limit.is_some_and(|limit| (limit as usize) < authorities) {
        return Err(CertError::UnsuitableRoot("its path length permits no further authority"));
    }
    Ok(())
}

/// Checks that a root permits the subjects and URIs of the mesh.
pub fn check_trust_domain(root: &str, trust_domain: &str) -> Result<(), CertError> {
    let der = first_certificate(root)?;
    let certificate = parse(&der)?;
    let has_uri = |base: &GeneralName<'_>| match base {
        GeneralName::URI(host) if host.starts_with('.') => Some(is_within(trust_domain, host)),
        GeneralName::URI(host) => Some(host.eq_ignore_ascii_case(trust_domain)),
        _ => None,
    };
    let has_subject =
        |base: &GeneralName<'_>| matches!(base, GeneralName::DirectoryName(_)).then_some(false);
    if permits(&certificate, has_uri) && permits(&certificate, has_subject) {
        return Ok(());
    }
    Err(CertError::UnsuitableRoot(
        "its name constraints exclude the mesh: use a certificate without constraints for URIs and subjects",
    ))
}

/// Returns the DNS names that a root permits.
pub fn permitted_host_names(root: &str, names: &[String]) -> Result<Vec<String>, CertError> {
    let der = first_certificate(root)?;
    let certificate = parse(&der)?;
    let is_permitted = |name: &&String| {
        permits(&certificate, |base| match base {
            GeneralName::DNSName(domain) => Some(is_within(name, domain)),
            _ => None,
        })
    };
    Ok(names.iter().filter(is_permitted).cloned().collect())
}

/// `contains` tells whether a subtree has the name; `None` for a subtree of another type.
fn permits(
    root: &X509Certificate<'_>,
    contains: impl Fn(&GeneralName<'_>) -> Option<bool>,
) -> bool {
    let Ok(Some(constraints)) = root.name_constraints() else { return true };
    let lists = [&constraints.value.permitted_subtrees, &constraints.value.excluded_subtrees];
    let [permitted, excluded] =
        lists.map(|list| list.iter().flatten().filter_map(|subtree| contains(&subtree.base)).max());
    permitted != Some(false) && excluded != Some(true)
}

/// A domain with a leading dot only has its subdomains.
fn is_within(name: &str, domain: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let domain = domain.to_ascii_lowercase();
    domain.is_empty()
        || name == domain
        || name.ends_with(&format!(".{}", domain.trim_start_matches('.')))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa,
    };

    use super::*;
    use crate::{ca::KeyAlgorithm, mesh::authority::MeshAuthority};

    /// Tags in the DER form of name constraints.
    const PERMITTED: u8 = 0xa0;
    const EXCLUDED: u8 = 0xa1;
    const DNS: u8 = 0x82;
    const URI: u8 = 0x86;
    const SEQUENCE: u8 = 0x30;

    fn root(change: impl FnOnce(&mut CertificateParams)) -> MeshAuthority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        change(&mut params);
        let (key, key_pem) = KeyAlgorithm::EcdsaP256.generate().unwrap();
        MeshAuthority::load(&params.self_signed(&key).unwrap().pem(), &key_pem).unwrap()
    }

    fn constrained(list: u8, kind: u8, name: &str) -> String {
        let wrap = |inner: Vec<u8>, tag| [vec![tag, inner.len() as u8], inner].concat();
        let der = [kind, SEQUENCE, list, SEQUENCE].into_iter().fold(name.into(), wrap);
        let extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], der);
        root(|params| params.custom_extensions.push(extension)).certificate_pem().to_owned()
    }

    #[test]
    fn only_constraints_for_uris_apply_to_the_trust_domain() {
        for (list, kind, name, is_permitted) in [
            (PERMITTED, URI, ".consul", true),
            (PERMITTED, URI, "consul", false),
            (PERMITTED, URI, ".example.com", false),
            (EXCLUDED, URI, "x.consul", false),
            (PERMITTED, DNS, "example.com", true),
        ] {
            let checked = check_trust_domain(&constrained(list, kind, name), "x.consul");
            assert_eq!(checked.is_ok(), is_permitted, "{name}");
        }
    }

    #[test]
    fn host_names_outside_of_the_constraints_are_left_out() {
        let names = ["*.ingress.consul", "a.example.com", "anexample.com"].map(str::to_owned);
        let permitted = permitted_host_names(&constrained(PERMITTED, DNS, "example.com"), &names);
        assert_eq!(permitted.unwrap(), ["a.example.com"]);
    }

    #[test]
    fn the_path_length_and_the_purposes_of_a_root_are_respected() {
        let root = root(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
        assert!(root.check_root().unwrap_err().to_string().contains("clientAuth"));
        assert_eq!(
            [1, 2].map(|len| check_path_len(root.certificate_pem(), len).is_ok()),
            [true, false]
        );
    }
}
