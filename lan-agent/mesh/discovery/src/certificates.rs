//! Follows the roots of the mesh, and the leaf certificates of services. The agent renews them.

use serde::Deserialize;

use crate::{query::AgentApi, source::Read, watch::Watched};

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
    pub fn watch(agent: &AgentApi, service: &str) -> Watched<Self> {
        Read::Leaf(service.to_owned()).watch(agent, |response| response.json())
    }
}
