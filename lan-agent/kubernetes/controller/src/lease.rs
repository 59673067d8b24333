//! Elects the replica that writes, with a Lease of Kubernetes, so that it needs no Raft leader.
//!
//! Each update names the version that it has read, so only one of two candidates succeeds. The chart
//! creates the Lease, and the controller has no access to any other one.

use std::time::Duration;

use decisions::election::{Candidate, LEASE_DURATION, LeaseState, RENEW_DEADLINE, RETRY_INTERVAL};
use k8s_openapi::{
    api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::MicroTime, jiff::Timestamp,
};
use kube::{Api, api::PostParams};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use crate::{error::Result, kubernetes::request};

/// Long enough for Helm to delete the replicas. If the uninstallation is aborted, they resume afterwards.
const UNINSTALL_DURATION: Duration = Duration::from_secs(300);

pub(crate) struct Election {
    api: Api<Lease>,
    name: String,
    identity: String,
}

impl Election {
    pub(crate) fn new(client: kube::Client, name: &str, identity: &str) -> Self {
        Self { api: Api::default_namespaced(client), name: name.into(), identity: identity.into() }
    }

    /// Waits until this replica leads, and returns when its successful attempt began.
    pub(crate) async fn acquire(&self) -> Instant {
        let start = Instant::now();
        let mut candidate = Candidate::default();
        loop {
            let attempt = Instant::now();
            let is_free = |lease| candidate.may_acquire(&self.identity, lease, start.elapsed());
            match self.update_if(is_free, &self.identity, LEASE_DURATION).await {
                Ok(true) => return attempt,
                Err(error) if !error.is_conflict() => warn!(%error, "leader election failed"),
                Ok(false) | Err(_) => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Renews the Lease, and returns when this replica has to stop writing.
    pub(crate) async fn hold(&self, mut renewed_at: Instant) {
        loop {
            let attempt = Instant::now() + RETRY_INTERVAL;
            let renewal = async {
                sleep(RETRY_INTERVAL).await;
                self.update_if(|it| it.holder == self.identity, &self.identity, LEASE_DURATION)
                    .await
            };
            match timeout_at(renewed_at + RENEW_DEADLINE, renewal).await {
                Ok(Ok(true)) => renewed_at = attempt,
                Ok(Err(error)) => warn!(%error, "renewal of the Lease failed"),
                Ok(Ok(false)) | Err(_) => return,
            }
        }
    }

    /// Lets the other replica take over without waiting for the Lease to expire.
    pub(crate) async fn release(&self) -> Result<()> {
        self.update_if(|lease| lease.holder == self.identity, "", LEASE_DURATION).await.map(drop)
    }

    /// Takes the Lease from the leader, and waits until the leader must have stopped.
    pub(crate) async fn seize(&self) -> Result<()> {
        while let Err(error) = self.update_if(|_| true, &self.identity, UNINSTALL_DURATION).await {
            if !error.is_conflict() {
                return Err(error);
            }
        }
        sleep(RENEW_DEADLINE).await;
        Ok(())
    }

    async fn update_if(
        &self,
        condition: impl FnOnce(LeaseState) -> bool,
        holder: &str,
        duration: Duration,
    ) -> Result<bool> {
        let mut lease = request(self.api.get(&self.name)).await?;
        let spec = lease.spec.get_or_insert_default();
        let state = LeaseState {
            holder: spec.holder_identity.take().unwrap_or_default(),
            version: lease.metadata.resource_version.clone().unwrap_or_default(),
            duration: Duration::from_secs(
                spec.lease_duration_seconds.unwrap_or(0).unsigned_abs().into(),
            ),
        };
        if !condition(state) {
            return Ok(false);
        }
        spec.holder_identity = Some(holder.into());
        spec.lease_duration_seconds = duration.as_secs().try_into().ok();
        spec.renew_time = Some(MicroTime(Timestamp::now()));
        request(self.api.replace(&self.name, &PostParams::default(), &lease)).await?;
        Ok(true)
    }
}
