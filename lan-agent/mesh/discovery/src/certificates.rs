//! Follows the roots of the mesh, and the leaf certificates of services. The agent renews them.

use answers::certificates::RootList;
use tracing::warn;

use crate::{
    query::AgentApi,
    source::{Read, Refusal},
    watch::Watched,
};

/// What a proxy trusts. Unlike the [`RootList`], it does not change when a datacenter renews its intermediate.
#[derive(Debug, PartialEq)]
pub struct Roots {
    pub trust_domain: String,
    /// In PEM form.
    pub certificates: Vec<String>,
}

/// In PEM form.
#[derive(PartialEq)]
pub struct Leaf {
    pub certificates: String,
    pub key: String,
}

impl Roots {
    pub fn watch(agent: &AgentApi) -> Watched<Self> {
        Read::Roots.watch(agent, |response| {
            let RootList { trust_domain, roots, .. } = response.json()?;
            anyhow::ensure!(!roots.is_empty(), "the mesh has no root yet");
            let certificates = roots.into_iter().map(|root| root.root_cert).collect();
            Ok(Self { trust_domain: trust_domain.to_string(), certificates })
        })
    }
}

impl Leaf {
    /// The value is `None` while the token may not represent the service. The agent checks that every second.
    pub fn watch(agent: &AgentApi, service: &str) -> Watched<Option<Self>> {
        let service = service.to_owned();
        let mut was_denied = false;
        Read::Leaf(service.clone()).watch(agent, move |response| {
            let Err(Refusal::Denied(reason)) = &response.body else {
                was_denied = false;
                let leaf = response.leaf()?;
                return Ok(Some(Self { certificates: leaf.chain.clone(), key: leaf.key.clone() }));
            };
            if !std::mem::replace(&mut was_denied, true) {
                warn!(service, reason, "cannot get a certificate; admitting no connections");
            }
            Ok(None)
        })
    }
}
