//! Follows the roots of the mesh, and the leaf certificates of services. The agent renews them.

use serde::Deserialize;

use crate::{
    query::{AgentApi, Query},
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
        Query::new("/v1/agent/connect/ca/roots").watch(agent, |response| {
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
        let query = Query::new(format!("/v1/agent/connect/ca/leaf/{service}"));
        query.watch(agent, |response| response.json())
    }
}
