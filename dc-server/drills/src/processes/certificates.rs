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
        control::check_labels,
        credentials::{CertificateIssuer, VALIDITY},
        error::ProcessesError,
        layout::NodeLayout,
    },
};

/// Validity of an expiring certificate: long enough to be used on all connections.
pub const EXPIRING_VALIDITY: Duration = RENEWAL_DURATION_MAX.saturating_add(Duration::from_secs(3));

const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of nodes that reload in parallel.
const RELOADS_MAX: usize = 16;

impl LocalFederation {
    /// Issues certificates that expire after [`EXPIRING_VALIDITY`].
    pub async fn expire_certificates(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        self.reissue(labels, OffsetDateTime::now_utc() + EXPIRING_VALIDITY).await
    }

    /// Issues certificates with the normal validity.
    pub async fn renew_certificates(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        self.reissue(labels, OffsetDateTime::now_utc() + VALIDITY).await
    }

    /// Replaces the certificate authority without interruption: first all nodes trust both, then
    /// each node gets a certificate of the new one and uses it on all connections, then the old one
    /// is removed. After a failure both remain trusted, and the call can be repeated.
    pub async fn rotate_authority(&mut self) -> Result<(), ProcessesError> {
        let now = OffsetDateTime::now_utc();
        self.issuer_mut()?.rotate(now)?;
        self.reload(|_| true).await?;
        self.reissue(&self.labels(), now + VALIDITY).await?;
        tokio::time::sleep(RENEWAL_DURATION_MAX).await;
        self.issuer_mut()?.retire_old()?;
        self.reload(|_| true).await
    }

    async fn reissue(
        &mut self,
        labels: &BTreeSet<String>,
        end: OffsetDateTime,
    ) -> Result<(), ProcessesError> {
        check_labels(&self.processes, labels)?;
        let issuer = self.issuer.as_ref().ok_or(ProcessesError::NoCertificates)?;
        for node in self.layout.nodes.iter().filter(|node| labels.contains(&node.label())) {
            issuer.issue_until(node, end)?;
        }
        self.reload(|node| labels.contains(&node.label())).await
    }

    fn issuer_mut(&mut self) -> Result<&mut CertificateIssuer, ProcessesError> {
        self.issuer.as_mut().ok_or(ProcessesError::NoCertificates)
    }

    /// Tells running nodes to reload their files.
    async fn reload(&self, selected: impl Fn(&NodeLayout) -> bool) -> Result<(), ProcessesError> {
        let running: BTreeSet<&str> = self
            .processes
            .iter()
            .filter(|managed| managed.process.is_some())
            .map(|managed| managed.program.label.as_str())
            .collect();
        let client = HttpClient::new();
        let nodes = self.layout.nodes.iter();
        let nodes = nodes.filter(|node| selected(node) && running.contains(node.label().as_str()));
        stream::iter(nodes.map(|node| reload(&client, node)))
            .buffer_unordered(RELOADS_MAX)
            .try_collect()
            .await
    }
}

async fn reload(client: &HttpClient, node: &NodeLayout) -> Result<(), ProcessesError> {
    let answer = client.put(node.http(), "/v1/agent/reload", "", RELOAD_TIMEOUT).await;
    ensure_success(answer).map_err(|reason| ProcessesError::Reload { node: node.label(), reason })
}
