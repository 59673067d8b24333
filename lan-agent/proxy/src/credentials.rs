//! Follows the leaf certificate of a service and the roots of the mesh.
//!
//! New connections use the newest pair; open ones are not affected. The agent renews the certificate.

use std::sync::Arc;

use certs::{mesh::tls::MeshTls, store::PemBundle};
use serde::Deserialize;
use tracing::{error, info};

use crate::{
    context::Context,
    watch::{Query, Watched},
};

pub(crate) type Credentials = Watched<MeshTls>;

/// The certificates of the roots in PEM form.
pub(crate) type Roots = Watched<Vec<String>>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RootList {
    roots: Vec<Root>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Root {
    root_cert: String,
}

#[derive(PartialEq, Deserialize)]
struct Leaf {
    #[serde(rename = "CertPEM")]
    certificates: String,
    #[serde(rename = "PrivateKeyPEM")]
    key: String,
}

pub(crate) fn watch_roots(context: &Context) -> Roots {
    Query::new("/v1/agent/connect/ca/roots").watch(&context.agent, |response| {
        let roots = response.json::<RootList>()?.roots;
        anyhow::ensure!(!roots.is_empty(), "the mesh has no root yet");
        Ok(roots.into_iter().map(|root| root.root_cert).collect())
    })
}

pub(crate) fn watch(context: &Arc<Context>, mut roots: Roots, service: &str) -> Credentials {
    let query = Query::new(format!("/v1/agent/connect/ca/leaf/{service}"));
    let mut leaves = query.watch(&context.agent, |response| response.json::<Leaf>());
    let (expiry, service) = (context.metrics.leaf_expiry.with([service]), service.to_owned());
    Watched::computed(|publisher| async move {
        loop {
            let leaf = leaves.latest().await;
            let authorities = roots.latest().await.to_vec();
            let (certificates, key) = (leaf.certificates.clone(), leaf.key.clone());
            let root_count = authorities.len();
            match MeshTls::new(&PemBundle { certificates, key, authorities }) {
                Ok(tls) => {
                    info!(service, expires = %tls.not_after(), roots = root_count, "certificates loaded");
                    expiry.set(tls.not_after().unix_timestamp() as f64);
                    publisher.set(tls);
                }
                Err(error) => {
                    error!(service, %error, "ignoring unusable certificates of the agent")
                }
            }
            tokio::select! {
                () = leaves.changed() => {}
                () = roots.changed() => {}
            }
        }
    })
}
