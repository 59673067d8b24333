//! The CA of a federation, and the steps that replace it.
//!
//! ```text
//! step     agents trust   certificates come from
//! trust    old and new    old
//! sign     old and new    new
//! retire   new            new
//! ```
//!
//! Agents that are one step apart accept each other, so no step may be skipped. The operator names each
//! step, so that a repeated command does not advance to the next one.

use std::{mem, str::FromStr};

use anyhow::{Context, bail, ensure};
use certs::ca::{Authority, KeyAlgorithm};
use cli::tls::CA_DAYS;
use serde::{Deserialize, Serialize};
use time::Date;
use uuid::Uuid;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Authorities {
    signing: CertifiedKey,
    replacement: Option<Replacement>,
}

/// A certificate and its private key, as PEM.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct CertifiedKey {
    pub certificate: String,
    pub key: String,
}

#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(super) enum ReplacementStep {
    Trust,
    Sign,
    Retire,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Replacement {
    Trusted {
        new: CertifiedKey,
    },
    /// The key signs revocation lists. Secrets of version 0.6.0 lack it.
    Signed {
        old_certificate: String,
        old_key: Option<String>,
    },
}

impl Authorities {
    pub(super) fn create(today: Date) -> anyhow::Result<Self> {
        Ok(Self { signing: create_ca(today)?, replacement: None })
    }

    pub(super) fn signing(&self) -> anyhow::Result<Authority> {
        Authority::load(&self.signing.certificate, &self.signing.key)
            .context("cannot load the CA: restore secrets/ from your copy")
    }

    pub(super) fn expires(&self) -> anyhow::Result<Date> {
        Ok(self.signing()?.validity()?.not_after.date())
    }

    /// Returns the certificates that agents trust, as PEM.
    pub(super) fn trusted(&self) -> String {
        let signing = &self.signing.certificate;
        match &self.replacement {
            None => signing.clone(),
            Some(Replacement::Trusted { new }) => format!("{signing}{}", new.certificate),
            Some(Replacement::Signed { old_certificate, .. }) => {
                format!("{old_certificate}{signing}")
            }
        }
    }

    /// Returns a list from each trusted CA, as PEM. Serial numbers are random, so all lists have them all.
    pub(super) fn revocation_lists(
        &self,
        serials: &[&str],
        number: u64,
        today: Date,
    ) -> anyhow::Result<String> {
        let unfinished = format!(
            "cannot revoke certificates during this replacement of the CA: first complete it, beginning \
             with -replace-ca={}",
            self.next_step()
        );
        let signing = self.signing()?;
        let other = match &self.replacement {
            None => None,
            Some(Replacement::Trusted { new }) => {
                Some(Authority::load(&new.certificate, &new.key)?)
            }
            Some(Replacement::Signed { old_certificate, old_key }) => {
                let key = old_key.as_ref().with_context(|| unfinished.clone())?;
                Some(Authority::load(old_certificate, key)?)
            }
        };
        if let Some(other) = &other {
            // Agents would check the certificates of one CA against the list of the other, and reject them.
            ensure!(other.validity()?.common_name != signing.validity()?.common_name, unfinished);
        }

        let now = today.midnight().assume_utc();
        let mut lists = String::new();
        for ca in [Some(signing), other].into_iter().flatten() {
            if ca.validity()?.not_after > now {
                lists += &ca.revocation_list(serials.iter().copied(), number, now)?;
            }
        }
        Ok(lists)
    }

    pub(super) fn next_step(&self) -> ReplacementStep {
        match self.replacement {
            None => ReplacementStep::Trust,
            Some(Replacement::Trusted { .. }) => ReplacementStep::Sign,
            Some(Replacement::Signed { .. }) => ReplacementStep::Retire,
        }
    }

    pub(super) fn apply(&mut self, step: ReplacementStep, today: Date) -> anyhow::Result<()> {
        self.replacement = match (step, &self.replacement) {
            (ReplacementStep::Trust, None) => Some(Replacement::Trusted { new: create_ca(today)? }),
            (ReplacementStep::Sign, Some(Replacement::Trusted { new })) => {
                let old = mem::replace(&mut self.signing, new.clone());
                Some(Replacement::Signed {
                    old_certificate: old.certificate,
                    old_key: Some(old.key),
                })
            }
            (ReplacementStep::Retire, Some(Replacement::Signed { .. })) => None,
            (ReplacementStep::Trust, Some(Replacement::Trusted { .. }))
            | (ReplacementStep::Sign, Some(Replacement::Signed { .. })) => return Ok(()),
            (_, None) => bail!(
                "cannot run -replace-ca={step}: no replacement is in progress. Begin one with -replace-ca=trust"
            ),
            (_, Some(_)) => bail!(
                "cannot run -replace-ca={step} now: agents would reject each other. The next step is -replace-ca={}",
                self.next_step()
            ),
        };
        Ok(())
    }
}

impl FromStr for ReplacementStep {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> anyhow::Result<Self> {
        let mut steps = [Self::Trust, Self::Sign, Self::Retire].into_iter();
        steps.find(|step| step.to_string().eq_ignore_ascii_case(name)).with_context(|| {
            format!(
                "invalid value {name:?} for flag -replace-ca: the steps are trust, sign and retire"
            )
        })
    }
}

fn create_ca(today: Date) -> anyhow::Result<CertifiedKey> {
    // Agents find the revocation list of a CA by its name, so the name must be unique.
    let name = format!("Causeway Agent CA {today} {:08x}", Uuid::new_v4().as_fields().0);
    let ca =
        Authority::create(&name, KeyAlgorithm::EcdsaP256, today.midnight().assume_utc(), CA_DAYS)?;
    Ok(CertifiedKey { certificate: ca.certificate_pem().to_owned(), key: ca.key_pem().to_owned() })
}
