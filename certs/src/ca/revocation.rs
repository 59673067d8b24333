//! Certificate revocation lists (RFC 5280, section 5).
//!
//! A list is a PEM block beside the certificate of its authority. Agents ignore its dates, and accept
//! the certificates of an authority without a list, so an old or missing list never causes an outage.

use data_encoding::HEXLOWER;
use rcgen::{
    CertificateRevocationListParams, Issuer, KeyIdMethod, RevokedCertParams, SerialNumber,
};
use time::OffsetDateTime;

use super::Authority;
use crate::error::CertError;

impl Authority {
    /// Returns a list, as PEM, that revokes the certificates with these
    /// [serial numbers](super::CertificateValidity::serial). `number` must rise from list to list.
    pub fn revocation_list<'a>(
        &self,
        serials: impl IntoIterator<Item = &'a str>,
        number: u64,
        now: OffsetDateTime,
    ) -> Result<String, CertError> {
        let revoke = |serial: &str| {
            // The text has no leading zero.
            let padded = format!("{serial:0>len$}", len = serial.len().next_multiple_of(2));
            let bytes = HEXLOWER.decode(padded.as_bytes());
            let bytes = bytes.map_err(|_| CertError::Serial { serial: serial.to_owned() })?;
            Ok(RevokedCertParams {
                serial_number: SerialNumber::from_slice(&bytes),
                revocation_time: now,
                reason_code: None,
                invalidity_date: None,
            })
        };
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: self.valid_until(now)?,
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.into_iter().map(revoke).collect::<Result<_, CertError>>()?,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::from_ca_cert_pem(&self.certificate_pem, &self.key)?;
        Ok(params.signed_by(&issuer)?.pem()?)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{CertificateError, Error, crypto::aws_lc_rs::default_provider};
    use time::{Duration, macros::datetime};

    use super::*;
    use crate::{
        ca::{IssuedCertificate, KeyAlgorithm},
        pem,
        store::{client_verifier, unix_time},
    };

    const NOW: OffsetDateTime = datetime!(2030-01-01 0:00 UTC);

    #[test]
    fn a_list_rejects_only_its_certificates_also_after_it_has_expired() {
        let create = |name, days| Authority::create(name, KeyAlgorithm::EcdsaP256, NOW, days);
        let listed = create("listed", 1).unwrap();
        let unlisted = create("unlisted", 30).unwrap();
        let issue = |ca: &Authority| ca.issue_for_tool("tool", &[], NOW, 30).unwrap();
        let [stolen, sibling, foreign] = [&listed, &listed, &unlisted].map(issue);

        let list = listed.revocation_list([stolen.validity.serial.as_str()], 1, NOW).unwrap();
        let trusted =
            [listed.certificate_pem().to_owned() + &list, unlisted.certificate_pem().into()];
        let verifier = client_verifier(&trusted, &Arc::new(default_provider())).unwrap();
        for time in [NOW, NOW + Duration::days(20)] {
            let verify = |issued: &IssuedCertificate| {
                let chain = pem::certificates(&issued.certificate_pem, "the test").unwrap();
                verifier.verify_client_cert(&chain[0], &[], unix_time(time)).map(drop)
            };
            assert_eq!(verify(&stolen), Err(Error::InvalidCertificate(CertificateError::Revoked)));
            assert_eq!(verify(&sibling), Ok(()));
            assert_eq!(verify(&foreign), Ok(()));
        }
    }
}
