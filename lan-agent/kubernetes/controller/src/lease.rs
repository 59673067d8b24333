//! Elects the replica that writes, with a Lease of Kubernetes, so that it needs no Raft leader.
//!
//! Each update names the version that it has read, so only one of two candidates succeeds. Whoever misses
//! the Lease creates it, because Argo CD applies no Leases. The controller has no access to any other one.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use decisions::{
    election::{Candidate, LEASE_DURATION, LeaseState, RENEW_DEADLINE, RETRY_INTERVAL},
    names::CONTROLLER,
};
use k8s_openapi::{
    api::{coordination::v1::Lease, core::v1::ConfigMap},
    apimachinery::pkg::apis::meta::v1::MicroTime,
    jiff::Timestamp,
};
use kube::{
    Api, Resource,
    api::{Patch, PatchParams, PostParams},
};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use crate::{error::Result, kubernetes::request};

/// Long enough for Helm to delete the replicas. If the uninstallation is aborted, they resume afterwards.
const UNINSTALL_DURATION: Duration = Duration::from_secs(300);

pub(crate) struct Election {
    api: Api<Lease>,
    config_maps: Api<ConfigMap>,
    name: String,
    identity: String,
}

impl Election {
    pub(crate) fn new(client: kube::Client, name: &str, identity: &str) -> Self {
        Self {
            api: Api::default_namespaced(client.clone()),
            config_maps: Api::default_namespaced(client),
            name: name.into(),
            identity: identity.into(),
        }
    }

    /// Waits until this replica leads, and returns when its successful attempt began. `is_ready` says whether
    /// the replica takes part in the election.
    pub(crate) async fn acquire(&self, is_ready: &AtomicBool) -> Instant {
        let start = Instant::now();
        let mut candidate = Candidate::default();
        loop {
            let attempt = Instant::now();
            let is_free = |lease| candidate.may_acquire(&self.identity, lease, start.elapsed());
            let result = self.update_if(is_free, &self.identity, LEASE_DURATION).await;
            let failure = result.as_ref().err().filter(|error| !error.is_conflict());
            is_ready.store(failure.is_none(), Relaxed);
            if let Some(error) = failure {
                warn!(%error, "leader election failed");
            }
            if let Ok(true) = result {
                return attempt;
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
                // A Lease that was deleted and created again has no holder.
                let is_own =
                    |lease: LeaseState| lease.holder == self.identity || lease.holder.is_empty();
                self.update_if(is_own, &self.identity, LEASE_DURATION).await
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
        let mut lease = match request(self.api.get_opt(&self.name)).await? {
            Some(lease) => lease,
            None => self.create().await?,
        };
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

    /// Creates a free Lease, which Kubernetes deletes together with the controller's ConfigMap. Unlike a
    /// POST, an apply can be permitted for a single name, and changes nothing if another replica was faster.
    async fn create(&self) -> Result<Lease> {
        let owner = request(self.config_maps.get(&self.name)).await?.owner_ref(&());
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": self.name, "ownerReferences": [owner]},
        });
        request(self.api.patch(&self.name, &PatchParams::apply(CONTROLLER), &Patch::Apply(lease)))
            .await
    }
}
