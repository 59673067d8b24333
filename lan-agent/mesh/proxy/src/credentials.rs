//! Follows the leaf certificate of a service and the roots of the mesh.
//!
//! New connections use the newest pair; open ones are not affected. The agent renews the certificate.

use std::sync::Arc;

use certs::{mesh::tls::MeshTls, store::PemBundle};
use discovery::{
    certificates::{Leaf, Roots},
    watch::Watched,
};
use tracing::{error, info};

use crate::context::Context;

pub(crate) type Credentials = Watched<MeshTls>;

pub(crate) fn watch(context: &Arc<Context>, service: &str) -> Credentials {
    let (mut roots, mut leaves) =
        (Roots::watch(&context.agent), Leaf::watch(&context.agent, service));
    let (expiry, service) = (context.metrics.leaf_expiry.with([service]), service.to_owned());
    Watched::computed(|publisher| async move {
        loop {
            let leaf = leaves.latest().await;
            let authorities = roots.latest().await.certificates();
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
