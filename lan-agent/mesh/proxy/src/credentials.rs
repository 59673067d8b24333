//! Follows the leaf certificate of a service and the roots of the mesh.
//!
//! New connections use the newest pair; open ones are not affected. The agent renews the certificate.

use std::sync::Arc;

use api::config_entry::mesh::{MeshSettings, TLS_1_2, TLS_1_3, TlsPolicy};
use certs::{
    mesh::tls::{MeshTls, TlsLimits},
    store::PemBundle,
};
use discovery::{
    certificates::{Leaf, Roots},
    defaults::watch_mesh,
    watch::Watched,
};
use tracing::{error, info};

use crate::context::{Context, DEFAULTS_TIMEOUT};

pub(crate) type Credentials = Watched<MeshTls>;

pub(crate) fn watch(context: &Arc<Context>, service: &str) -> Credentials {
    let mut roots = Roots::watch(&context.agent);
    let mut leaves = Leaf::watch(&context.agent, service);
    let expiry = context.metrics.leaf_expiry.with([service]);
    let service = service.to_owned();
    let mut mesh = watch_mesh(&context.agent).or_after(DEFAULTS_TIMEOUT, MeshSettings::default());
    Watched::computed(|publisher| async move {
        loop {
            let latest = leaves.latest().await;
            let Some(leaf) = &*latest else {
                leaves.changed().await;
                continue;
            };
            let settings = mesh.latest().await;
            let authorities = roots.latest().await.certificates.clone();
            let certificates = leaf.certificates.clone();
            let key = leaf.key.clone();
            let root_count = authorities.len();
            let bundle = PemBundle { certificates, key, authorities };
            let [incoming, outgoing] = [&settings.incoming, &settings.outgoing].map(limits);
            match MeshTls::with_limits(&bundle, &incoming, &outgoing) {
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
                () = mesh.changed() => {}
            }
        }
    })
}

pub(crate) fn limits(policy: &TlsPolicy) -> TlsLimits {
    TlsLimits {
        excludes_tls12: policy.version_min > TLS_1_2,
        excludes_tls13: policy.version_max < TLS_1_3,
        cipher_suites: policy.cipher_suites.clone(),
    }
}
