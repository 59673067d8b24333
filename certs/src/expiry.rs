//! Finds the certificate of a chain that expires first.
//!
//! ```text
//! leaf ◀── intermediate CA ◀── root CA        each arrow is a signature
//! ```
//!
//! Only authorities on the path from the leaf to its root count, so an old root that is still trusted
//! but signs nothing is ignored. Of several paths, for example after a CA was renewed with the same
//! key, the one that lasts longest counts. If the root is unknown, the path ends at the last known CA.

use std::fmt;

use rustls::pki_types::CertificateDer;
use time::{Duration, OffsetDateTime};
use x509_parser::{certificate::X509Certificate, error::X509Error, parse_x509_certificate};

use crate::{ca::CertificateValidity, error::CertError, pem};

/// Period before the expiry in which operators are warned; at most the last third of the validity
/// period.
const WARNING_PERIOD: Duration = Duration::days(14);

/// Maximum number of intermediates that are read. It limits the work for the chain of a peer; WebPKI
/// uses at most 6.
const INTERMEDIATES_MAX: usize = 16;

/// Position of a certificate in its chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChainPosition {
    Leaf,
    Intermediate,
    Root,
}

/// A certificate of a chain. Displayed as `the intermediate CA "name"`, for example.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChainCertificate {
    pub position: ChainPosition,
    pub validity: CertificateValidity,
}

/// The certificates that limit the life of a chain.
#[derive(Debug, Clone)]
pub struct ChainExpiry {
    leaf: ChainCertificate,
    /// The CA that expires first; `None` if the issuer of the leaf is unknown.
    authority: Option<ChainCertificate>,
}

impl ChainExpiry {
    /// `chain` begins with the leaf. `authorities` are the trusted ones in PEM form; unreadable texts
    /// are skipped. Fails if the leaf cannot be read.
    pub(crate) fn new(
        chain: &[CertificateDer<'_>],
        authorities: &[String],
    ) -> Result<Self, CertError> {
        let leaf = chain.first().map(|der| der.as_ref()).unwrap_or_default();
        let validity = CertificateValidity::from_der(leaf)?;
        let trusted: Vec<_> = authorities
            .iter()
            .flat_map(|text| pem::certificates(text, "the authority file").unwrap_or_default())
            .collect();
        let intermediates = chain.iter().skip(1).take(INTERMEDIATES_MAX).map(|der| der.as_ref());
        let candidates: Vec<&[u8]> =
            intermediates.chain(trusted.iter().map(|der| der.as_ref())).collect();
        Ok(Self {
            leaf: ChainCertificate { position: ChainPosition::Leaf, validity },
            authority: earliest_authority(leaf, &candidates),
        })
    }

    pub(crate) fn leaf(&self) -> &CertificateValidity {
        &self.leaf.validity
    }

    /// Returns the certificate that expires first. In a tie that is the CA, because a new leaf would
    /// not help.
    pub fn earliest(&self) -> &ChainCertificate {
        let is_first = |ca: &&ChainCertificate| ca.validity.not_after <= self.leaf().not_after;
        self.authority.as_ref().filter(is_first).unwrap_or(&self.leaf)
    }

    /// Like [`Self::earliest`] for a leaf that is renewed automatically after at most two thirds of
    /// its validity. The leaf only counts in its last quarter, when that renewal is overdue.
    pub(crate) fn earliest_with_renewal(&self, now: OffsetDateTime) -> &ChainCertificate {
        let leaf = self.leaf();
        let is_overdue = leaf.not_after - now < (leaf.not_after - leaf.not_before) / 4;
        match &self.authority {
            Some(authority) if !is_overdue => authority,
            _ => self.earliest(),
        }
    }
}

impl ChainCertificate {
    /// Tells whether operators should be warned; also `true` after the expiry.
    pub fn expires_soon(&self, now: OffsetDateTime) -> bool {
        let CertificateValidity { not_before, not_after, .. } = self.validity;
        not_after - now < WARNING_PERIOD.min((not_after - not_before) / 3)
    }
}

impl fmt::Display for ChainCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.validity.common_name;
        match self.position {
            ChainPosition::Leaf => f.write_str("the certificate"),
            ChainPosition::Intermediate => write!(f, "the intermediate CA {name:?}"),
            ChainPosition::Root => write!(f, "the root CA {name:?}"),
        }
    }
}

/// Returns the CA that expires first on the path from the leaf that lasts longest.
///
/// The search always adds the issuer that expires last, until it has a root. So it only adds an issuer
/// that expires early if no path avoids that.
fn earliest_authority(leaf: &[u8], candidates: &[&[u8]]) -> Option<ChainCertificate> {
    let mut unused: Vec<_> = candidates.iter().filter_map(|der| parse(der)).collect();
    unused.sort_by_key(|candidate| candidate.validity().not_after.timestamp());

    let mut reached = vec![parse(leaf)?];
    while reached.last().is_some_and(|last| !has_signed(last, last))
        && let Some(index) = unused
            .iter()
            .rposition(|issuer| reached.iter().any(|subject| has_signed(issuer, subject)))
    {
        reached.push(unused.remove(index));
    }

    // In a tie, the CA that is closest to the root has to be replaced first.
    let authorities = reached.iter().skip(1).rev();
    let earliest = authorities.min_by_key(|ca| ca.validity().not_after.timestamp())?;
    let is_root = has_signed(earliest, earliest);
    Some(ChainCertificate {
        position: if is_root { ChainPosition::Root } else { ChainPosition::Intermediate },
        validity: CertificateValidity::from_parsed(earliest),
    })
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// Checks the signature, too, because an old and a new CA often have the same name. The name alone
/// decides if the algorithm is unknown.
fn has_signed(issuer: &X509Certificate<'_>, subject: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == subject.issuer().as_raw()
        && matches!(
            subject.verify_signature(Some(issuer.public_key())),
            Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm)
        )
}

#[cfg(test)]
mod tests {
    use topology::NodeRole;

    use super::*;
    use crate::{
        ca::{Authority, CertificateSubject, KeyAlgorithm},
        identity::Identity,
    };

    fn day(number: i64) -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap() + Duration::days(number)
    }

    fn root(days: u32) -> Authority {
        Authority::create("root", KeyAlgorithm::EcdsaP256, day(0), days).unwrap()
    }

    /// Issues a leaf for `days`, and shows it together with its issuer.
    fn chain(issuer: &Authority, days: u32, trusted: &[&Authority]) -> ChainExpiry {
        let me = Identity::new("dc1".parse().unwrap(), NodeRole::Server, None);
        let leaf = issuer.issue(&CertificateSubject::new(me), day(0), days).unwrap();
        let text = format!("{}{}", leaf.certificate_pem, issuer.certificate_pem());
        let trusted: Vec<_> = trusted.iter().map(|ca| ca.certificate_pem().to_owned()).collect();
        ChainExpiry::new(&pem::certificates(&text, "the chain").unwrap(), &trusted).unwrap()
    }

    #[test]
    fn the_earliest_certificate_of_the_chain_is_named() {
        for (leaf_days, middle_days, root_days, name) in [
            (10, 20, 30, "the certificate"),
            (30, 10, 20, "the intermediate CA \"middle\""),
            (20, 30, 10, "the root CA \"root\""),
        ] {
            let root = root(root_days);
            let middle = root.intermediate("middle", day(0), day(middle_days));
            let expiry = chain(&middle, leaf_days, &[&root]);
            let earliest = expiry.earliest();
            assert_eq!(earliest.to_string(), name);
            assert_eq!(earliest.validity.not_after, day(10));
        }
    }

    #[test]
    fn an_old_root_with_the_same_name_that_signs_nothing_is_ignored() {
        let new = root(100);
        let expiry = chain(&new, 50, &[&root(1), &new]);
        assert_eq!(expiry.earliest().validity.not_after, day(50));
    }

    #[test]
    fn a_new_root_with_the_same_name_does_not_hide_the_expiry_of_the_signer() {
        let old = root(1);
        let expiry = chain(&old, 50, &[&old, &root(100)]);
        assert_eq!(expiry.earliest().validity.not_after, day(1));
    }

    #[test]
    fn a_leaf_that_is_renewed_automatically_only_counts_when_it_is_overdue() {
        let root = root(100);
        let expiry = chain(&root, 3, &[&root]);
        let after = |hours| expiry.earliest_with_renewal(day(0) + Duration::hours(hours)).position;
        assert_eq!([0, 49].map(after), [ChainPosition::Root; 2]);
        assert_eq!([55, 80].map(after), [ChainPosition::Leaf; 2]);
    }
}
