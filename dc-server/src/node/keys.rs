//! Selects the certificate for a node's links.
//!
//! This is the configured one, or one from the shared secret. Otherwise, a node that is only reachable from this machine, or a
//! single development server, uses a certificate of the user's development CA. Other nodes do not
//! start without a certificate: all links use mutual authentication, which can't be disabled.

use std::path::Path;

use anyhow::{Context, bail};
use certs::{
    ca::{CertificateSubject, CertificateValidity},
    identity::{Identity, IdentityDomains},
    local,
    store::{KeyFiles, KeyStore, WallClock, shared_secret::SecretKeys},
};
use time::OffsetDateTime;
use tracing::{info, warn};

use crate::config::{AgentConfig, agent::tls::CertificateFiles};

/// `development` is the directory of the user's development CA.
pub fn for_links(config: &AgentConfig, development: &Path) -> anyhow::Result<KeyStore> {
    let keys = match configured(config)? {
        Some(keys) => keys,
        None => {
            if let Some(reason) = config.missing_certificate() {
                bail!(reason);
            }
            if !config.dev || config.reachable_address().is_some() {
                warn!(
                    directory = %development.display(),
                    "no certificates configured, using this user's development CA, which only works on this machine"
                );
            }
            local::keys(development, &config.identity(), WallClock::System)
                .context("could not use the development CA")?
        }
    };
    info!(identity = %keys.identity(), until = %keys.validity().not_after, "loaded certificate for links");
    Ok(keys)
}

/// Reads the configured certificate or secret, and checks whether this node can use it.
pub(super) fn configured(config: &AgentConfig) -> anyhow::Result<Option<KeyStore>> {
    let domains = IdentityDomains::new(Some(&config.domain));
    let clock = WallClock::System;
    let keys = match (from_secret(config), &config.tls.link) {
        (Some(secret), _) => KeyStore::from_secret(secret, domains, clock),
        (None, Some(pem)) => KeyStore::from_files(files(pem), domains, clock),
        (None, None) => return Ok(None),
    };
    let keys = keys.context(match config.tls.link {
        Some(_) => "invalid certificate for links",
        None => "cannot use the shared secret",
    })?;
    check(&keys, &config.identity(), clock.now())?;
    Ok(Some(keys))
}

pub(super) fn from_secret(config: &AgentConfig) -> Option<SecretKeys> {
    let secret = config.tls.shared_secret.clone()?;
    Some(SecretKeys {
        secrets: secret.source,
        subject: CertificateSubject::new(config.identity()),
        authorities: secret.ca,
        files: config.tls.link.as_ref().map(files),
    })
}

/// Checks the validity and the identity of a certificate at startup. Otherwise all peers would
/// reject it later.
fn check(keys: &KeyStore, me: &Identity, now: OffsetDateTime) -> anyhow::Result<()> {
    let CertificateValidity { not_before, not_after, .. } = keys.validity();
    if now > not_after {
        bail!(
            "the certificate for links expired on {not_after}: replace it (cert_file). With a \
             shared secret, you can remove cert_file and key_file instead"
        );
    }
    if now < not_before {
        bail!(
            "the certificate for links is not valid before {not_before}: check this machine's clock"
        );
    }
    let holder = keys.identity();
    let other_node = holder.node.is_some() && holder.node != me.node;
    if holder.dc != me.dc || holder.role != me.role || other_node {
        bail!(
            "the certificate for links belongs to {holder}, but this node is {me}: create one with \
             'causeway tls cert create -{} -dc {}'",
            me.role,
            me.dc
        );
    }
    Ok(())
}

pub(super) fn files(pem: &CertificateFiles) -> KeyFiles {
    KeyFiles {
        certificate: pem.cert_file.clone(),
        key: pem.key_file.clone(),
        authorities: pem.ca.clone(),
    }
}
