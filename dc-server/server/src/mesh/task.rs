//! Keeps the certificate authority of a datacenter current, while this server is its leader.
//!
//! The primary renews its own certificates. Other datacenters follow its bundle with a blocking query,
//! and ask it for a new intermediate when that is due or the root has changed. While the primary is
//! unreachable, they continue with what they have. Each round starts from the stored record, so a new
//! leader needs no saved progress.

use api::{
    acl_record::Timestamp,
    mesh_ca::{MeshCa, TrustBundle},
    rpc::{
        Answer, AnswerOutcome, Blocking, Operation, RecordRead, RpcError, RpcRequest,
        mesh::{CaChange, IntermediateGrant, IntermediateRequest, MeshRead},
    },
};
use std::{sync::Arc, time::Duration};

use certs::mesh::authority::MeshKey;
use lan_agent::servers::rpc_client::RpcClient;
use primitives::backoff::Backoff;
use raft::RaftRole;
use tokio::time::sleep;
use topology::{Datacenter, Primary};
use tracing::{debug, info, warn};

use super::requests::MeshRequests;
use crate::{
    context::decode,
    mesh::{
        MeshActivation,
        authority::{self, CaError, FollowStep},
    },
    metrics::MeshMetrics,
};

/// How often the leader checks whether a certificate is due. The shortest one lives three hours.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// The pause between two rounds: the first delay after a success, and twice as long after each failure.
const ROUND_PAUSE: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// Failures in sequence until one is reported: about 20 seconds. Fewer are normal while servers start.
const FAILURES_UNTIL_WARNING: u32 = 6;

/// An external root is reported from this time before it expires.
const EXTERNAL_ROOT_WARNING: Duration = Duration::from_hours(30 * 24);

pub struct CaRenewal {
    pub mesh: Arc<MeshRequests>,
    pub client: Arc<dyn RpcClient>,
}

impl CaRenewal {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut leadership = self.mesh.context.raft.leadership();
        let metrics = MeshMetrics::resolve();
        loop {
            let is_leader = leadership.borrow_and_update().role == RaftRole::Leader;
            let primary = self.mesh.context.primary.current();
            let work = async {
                tokio::select! {
                    biased;
                    () = self.mesh.context.primary.replaced(&primary) => {}
                    () = self.run_as_leader(&primary, &metrics) => {}
                }
            };
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = work, if is_leader && self.mesh.config.activation != MeshActivation::Never => {}
            }
            metrics.root_expires.set(0.0);
            metrics.intermediate_expires.set(0.0);
        }
    }

    async fn run_as_leader(&self, primary: &Primary, metrics: &MeshMetrics) {
        let mut index = 0;
        let mut failures = 0_u32;
        loop {
            let round = if primary.dc == self.mesh.context.home {
                self.maintain(index).await
            } else {
                self.follow(primary, index).await
            };
            let ca = self.mesh.context.raft.view().load().mesh_ca().get().cloned();
            if let Some(ca) = &ca {
                self.report(ca, metrics);
            }
            match round {
                Ok(next) => (index, failures) = (next, 0),
                Err(error) => {
                    if failures == FAILURES_UNTIL_WARNING
                        && (ca.is_some() || self.mesh.config.activation == MeshActivation::AtStart)
                    {
                        metrics.failures.increment(1);
                        warn!(primary = %primary.dc, %error, "could not update the mesh CA, retrying");
                    } else {
                        debug!(primary = %primary.dc, %error, "could not update the mesh CA");
                    }
                    (index, failures) = (0, failures.saturating_add(1));
                }
            }
            sleep(ROUND_PAUSE.delay(failures.saturating_add(1))).await;
        }
    }

    /// Waits for a change of the own bundle, and renews what is due. Returns the index of the bundle.
    async fn maintain(&self, index: u64) -> Result<u64, RpcError> {
        let answer = self.read_bundle(&self.mesh.context.home, index).await?;
        let record = self.mesh.current_mesh_ca().await?;
        match record.get() {
            Some(ca) => {
                let next = authority::maintain(ca, self.mesh.ca_context())?;
                self.mesh.store_mesh_ca(&record, next).await?;
            }
            None if self.mesh.config.activation == MeshActivation::AtStart => {
                self.change(CaChange::Create).await?;
            }
            None => {}
        }
        Ok(answer.meta.index)
    }

    /// Waits for a change of the primary's bundle, and follows it. Returns its index.
    async fn follow(&self, primary: &Primary, index: u64) -> Result<u64, RpcError> {
        let answer = self.read_bundle(&primary.dc, index).await?;
        let record = self.mesh.current_mesh_ca().await?;
        let own = record.get().map(|ca| &**ca);
        let step = match answer.outcome {
            AnswerOutcome::Found => {
                authority::follow(own, &decode::<TrustBundle>(&answer)?, self.mesh.ca_context())
            }
            // The request creates the authority, also in a primary that was rebuilt.
            _ if own.is_some() || self.mesh.config.activation == MeshActivation::AtStart => {
                FollowStep::RequestIntermediate
            }
            _ => FollowStep::Nothing,
        };
        let next = match step {
            FollowStep::Nothing => return Ok(answer.meta.index),
            FollowStep::Store(next) => *next,
            FollowStep::RequestIntermediate => self.request_intermediate(own).await?,
        };
        self.mesh.store_mesh_ca(&record, next).await?;
        Ok(0)
    }

    async fn request_intermediate(&self, own: Option<&MeshCa>) -> Result<MeshCa, RpcError> {
        let key = MeshKey::generate().map_err(CaError::from)?;
        let request = IntermediateRequest {
            dc: self.mesh.context.home.clone(),
            public_key: key.public_der.clone().into(),
            bundle: own.map(|own| own.bundle.clone()),
        };
        let answer = self.change(CaChange::SignIntermediate(request.into())).await?;
        let grant: IntermediateGrant = decode(&answer)?;
        info!(root = %grant.bundle.active.id, "received an intermediate of the mesh CA");
        Ok(authority::with_grant(own, grant, &key))
    }

    async fn change(&self, change: CaChange) -> Result<Answer, RpcError> {
        let request = self.mesh.context.internal_request(Operation::CaChange(change));
        self.client.call(request).await
    }

    /// Reads a bundle when its index is no longer `index`, or after the interval for checks.
    async fn read_bundle(&self, dc: &Datacenter, index: u64) -> Result<Answer, RpcError> {
        let request = self
            .mesh
            .context
            .internal_request(Operation::Read(RecordRead::MeshRead(MeshRead::TrustBundle)));
        let wait = if index > 0 { CHECK_INTERVAL } else { Duration::ZERO };
        let request = RpcRequest {
            dc: Some(dc.clone()),
            blocking: (index > 0).then_some(Blocking { index, wait }),
            // With room for the jitter of blocking queries.
            deadline: request.deadline + wait + wait / 8,
            ..request
        };
        self.client.call(request).await
    }

    fn report(&self, ca: &MeshCa, metrics: &MeshMetrics) {
        let root = ca.bundle.active.validity;
        let intermediate = ca.intermediate.validity;
        metrics.root_expires.set((root.expires.0 / 1000) as f64);
        metrics.intermediate_expires.set((intermediate.expires.0 / 1000) as f64);
        let now = self.mesh.ca_context().now;
        if ca.bundle.is_external && root.expires < Timestamp::of(now + EXTERNAL_ROOT_WARNING) {
            let hours = root.expires.0.saturating_sub(Timestamp::of(now).0) / 3_600_000;
            warn!(
                hours,
                "the external root of the mesh CA expires soon: replace it with `causeway connect ca set-config`"
            );
        }
    }
}
