//! Replaces the certificates of a running plan: expiring ones, and those of a new authority.
//!
//! Running nodes are told to reload them, and have done so when the call returns. Stopped nodes
//! read them at their next start. Gateways have no certificates.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use time::OffsetDateTime;
use transport::RENEWAL_DURATION_MAX;

use crate::{
    http_client::{HttpClient, ensure_success},
    processes::{
        LocalFederation,
        credentials::{CertificateIssuer, VALIDITY},
        error::ProcessesError,
        layout::NodeLayout,
    },
};

/// Validity of an expiring certificate: long enough to be used on all connections.
pub(super) const EXPIRING_VALIDITY: Duration =
    RENEWAL_DURATION_MAX.saturating_add(Duration::from_secs(3));

const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of nodes that reload in parallel.
const RELOADS_MAX: usize = 16;

impl LocalFederation {
    /// Replaces the certificate authority without interruption: first all nodes trust both, then
    /// each node gets a certificate of the new one and uses it on all connections, then the old one
    /// is removed. After a failure both remain trusted, and the call can be repeated.
    pub async fn rotate_authority(&mut self) -> Result<(), ProcessesError> {
        self.issuer_mut()?.rotate(OffsetDateTime::now_utc())?;
        self.reload(&self.labels()).await?;
        self.reissue(&self.labels(), VALIDITY).await?;
        tokio::time::sleep(RENEWAL_DURATION_MAX).await;
        self.issuer_mut()?.retire_old()?;
        self.reload(&self.labels()).await
    }

    /// Gives these nodes certificates that expire after `validity`.
    pub(super) async fn reissue(
        &self,
        labels: &BTreeSet<String>,
        validity: Duration,
    ) -> Result<(), ProcessesError> {
        self.check_labels(labels)?;
        let end = OffsetDateTime::now_utc() + validity;
        let issuer = self.issuer.as_ref().ok_or(ProcessesError::NoCertificates)?;
        for node in self.nodes_with(labels) {
            issuer.issue_until(node, end)?;
        }
        self.reload(labels).await
    }

    fn issuer_mut(&mut self) -> Result<&mut CertificateIssuer, ProcessesError> {
        self.issuer.as_mut().ok_or(ProcessesError::NoCertificates)
    }

    /// Tells the running ones of these nodes to reload their files.
    async fn reload(&self, labels: &BTreeSet<String>) -> Result<(), ProcessesError> {
        let client = HttpClient::new();
        let running = labels & &self.running_labels();
        let reloads = self.nodes_with(&running).map(|node| reload(&client, node));
        stream::iter(reloads).buffer_unordered(RELOADS_MAX).try_collect().await
    }
}

async fn reload(client: &HttpClient, node: &NodeLayout) -> Result<(), ProcessesError> {
    let answer = client.put(node.http(), "/v1/agent/reload", "", RELOAD_TIMEOUT).await;
    ensure_success(answer).map_err(|reason| ProcessesError::Reload { node: node.label(), reason })
}
