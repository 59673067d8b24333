//! Follows the roots of the mesh, and the leaf certificates of services. The agent renews them.

use serde::Deserialize;
use tracing::warn;

use crate::{
    query::AgentApi,
    source::{Read, Refusal},
    watch::Watched,
};

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Roots {
    pub trust_domain: String,
    roots: Vec<Root>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Root {
    root_cert: String,
}

/// In PEM form.
#[derive(PartialEq, Deserialize)]
pub struct Leaf {
    #[serde(rename = "CertPEM")]
    pub certificates: String,
    #[serde(rename = "PrivateKeyPEM")]
    pub key: String,
}

impl Roots {
    pub fn watch(agent: &AgentApi) -> Watched<Self> {
        Read::Roots.watch(agent, |response| {
            let roots = response.json::<Self>()?;
            anyhow::ensure!(!roots.roots.is_empty(), "the mesh has no root yet");
            Ok(roots)
        })
    }

    /// Returns each root in PEM form.
    pub fn certificates(&self) -> Vec<String> {
        self.roots.iter().map(|root| root.root_cert.clone()).collect()
    }
}

impl Leaf {
    /// The value is `None` while the token may not represent the service. The agent checks that every second.
    pub fn watch(agent: &AgentApi, service: &str) -> Watched<Option<Self>> {
        let (service, mut was_denied) = (service.to_owned(), false);
        Read::Leaf(service.clone()).watch(agent, move |response| {
            let Err(Refusal::Denied(reason)) = &response.body else {
                was_denied = false;
                return response.json();
            };
            if !std::mem::replace(&mut was_denied, true) {
                warn!(service, reason, "cannot get a certificate; admitting no connections");
            }
            Ok(None)
        })
    }
}
