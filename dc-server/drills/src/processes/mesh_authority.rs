//! The certificate authority of a running plan's service mesh: replaces its root, and checks the
//! certificates that sidecars present.
//!
//! The check makes a TLS handshake and verifies the chain with only the active root. A leaf
//! certificate of an earlier root fails it, whatever the agents report.

use std::{net::SocketAddr, time::Duration};

use answers::certificates::{LeafCertificate, RootList};
use base64::{Engine, engine::general_purpose::STANDARD};
use certs::{
    mesh::{
        authority::verify_leaf,
        tls::{Destination, MeshProtocol, MeshTls},
    },
    store::PemBundle,
};
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    http_client::{HttpClient, ensure_success},
    processes::{
        error::ProcessesError,
        layout::FederationLayout,
        proxies::{ProxyLayout, ProxyRole},
    },
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces the root certificate by a new one. Does nothing if the plan has no mesh.
pub async fn rotate(http: &HttpClient, layout: &FederationLayout) -> Result<(), ProcessesError> {
    let Some(agent) = agent_of_authority(layout) else { return Ok(()) };
    let rotation = async {
        let before = active_root(http, agent).await?;
        ensure_success(http.put(agent, "/v1/federation/mesh/rotate-ca", "", ANSWER_TIMEOUT).await)?;
        if active_root(http, agent).await? == before {
            Err("the old root is still active".to_owned())
        } else {
            Ok(())
        }
    };
    rotation.await.map_err(|reason| ProcessesError::MeshRoot { reason })
}

/// Returns the sidecars that present no certificate of the active root, each with the reason.
pub async fn outdated_sidecars(http: &HttpClient, layout: &FederationLayout) -> Vec<String> {
    let Some(agent) = agent_of_authority(layout) else { return Vec::new() };
    let root = match active_root(http, agent).await {
        Ok(root) => root,
        Err(reason) => return vec![format!("cannot read the root certificate: {reason}")],
    };
    let mut outdated = Vec::new();
    for proxy in &layout.proxies {
        let ProxyRole::Sidecar { service, .. } = &proxy.role else { continue };
        if let Err(reason) = check_sidecar(http, proxy, service, &root).await {
            outdated.push(format!("{}: {reason}", proxy.label()));
        }
    }
    outdated
}

/// Returns an agent of the datacenter that has the root; `None` without a mesh.
fn agent_of_authority(layout: &FederationLayout) -> Option<SocketAddr> {
    let mut nodes = layout.nodes.iter().filter(|_| !layout.plan.mesh.is_empty());
    let node = nodes.find(|node| layout.plan.primary.as_ref().is_none_or(|dc| *dc == node.dc))?;
    Some(node.http())
}

/// Returns the active root certificate as PEM.
async fn active_root(http: &HttpClient, agent: SocketAddr) -> Result<String, String> {
    let RootList { roots, .. } = read(http, agent, "/v1/connect/ca/roots?consistent").await?;
    let active = roots.into_iter().find(|root| root.active);
    active.map(|root| root.root_cert).ok_or_else(|| "no root is active".to_owned())
}

async fn read<T: DeserializeOwned>(
    http: &HttpClient,
    agent: SocketAddr,
    path: &str,
) -> Result<T, String> {
    let answer = http.get(agent, path, ANSWER_TIMEOUT).await?;
    answer.ok()?.json().ok_or_else(|| format!("unexpected response to {path}"))
}

async fn check_sidecar(
    http: &HttpClient,
    proxy: &ProxyLayout,
    service: &str,
    root: &str,
) -> Result<(), String> {
    let chain = timeout(ANSWER_TIMEOUT, presented_chain(http, proxy, service)).await;
    let chain =
        chain.map_err(|_| "no TLS handshake in time")?.map_err(|error| error.to_string())?;
    let verified = verify_leaf(&chain, root, OffsetDateTime::now_utc());
    verified.map(drop).map_err(|_| "its certificate is not of the active root".to_owned())
}

/// Returns the certificates that a sidecar presents, as PEM. Connects as its own service and trusts
/// all roots, so that the sidecar sees no failed handshake.
async fn presented_chain(
    http: &HttpClient,
    proxy: &ProxyLayout,
    service: &str,
) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    let path = format!("/v1/agent/connect/ca/leaf/{service}");
    let LeafCertificate { chain, key, .. } = read(http, proxy.agent_http, &path).await?;
    let RootList { roots, .. } = read(http, proxy.agent_http, "/v1/connect/ca/roots").await?;
    let authorities = roots.into_iter().map(|root| root.root_cert).collect();
    let tls = MeshTls::new(&PemBundle { certificates: chain, key, authorities })?;
    let destination = Destination { service, dc: proxy.dc.as_str(), subset: "" };
    let stream = TcpStream::connect(proxy.addr()).await?;
    let (stream, _) = tls.connect(destination, MeshProtocol::Bare, stream).await?;
    let presented = stream.get_ref().1.peer_certificates().unwrap_or_default().iter();
    let encoded = presented.map(|certificate| STANDARD.encode(certificate));
    let pem = |text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    Ok(encoded.map(pem).collect())
}
