//! Promotes this datacenter to the primary one, and follows the promotion of others.
//!
//! ```text
//! planned:  promote ─▶ new primary ◀──mesh CA──── current primary
//!                      new primary ──step down──▶ current primary: accepts no more writes
//!                      new primary ◀──all changes── current primary
//!                      new primary: accepts writes
//! lost:     promote ─▶ new primary: accepts writes
//! ```
//!
//! All other datacenters, and a former primary that returns, learn of the promotion in
//! heartbeats. If the new primary fails between the steps of a hand-over, its next leader completes
//! it.

use std::{sync::Arc, time::Duration};

use api::{
    mesh_ca::TrustBundle,
    rpc::{Answer, Operation, RecordRead, RequestId, RpcError, RpcRequest, mesh::MeshRead},
};
use lan_agent::servers::rpc_client::RpcClient;
use raft::{RaftError, ReadConsistency};
use state::{ApplyResult, LogCommand, WriteOp};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};
use topology::Primary;
use tracing::{info, warn};
use wan_federation::{
    DatacenterHealth, Federation,
    health::timeline::{TimelineEventKind, TimelineNote},
};

use super::{PromotionStep, check_promotion};
use crate::{
    context::{
        Context, decode,
        primary::{POLL_INTERVAL, PrimaryChange, PromotionRequest},
    },
    replication,
};

/// Timeout for each step of a hand-over. The client's request lasts longer.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum wait for the latest change of the mesh CA, before a hand-over begins.
const MESH_CA_TIMEOUT: Duration = Duration::from_secs(2);

/// Changes the primary datacenter while this server is the leader.
pub struct PromotionTask {
    pub context: Arc<Context>,
    pub client: Arc<dyn RpcClient>,
    pub federation: Federation,
    pub requests: mpsc::Receiver<PromotionRequest>,
}

impl PromotionTask {
    /// Runs until the dispatcher is dropped.
    pub async fn run(mut self) {
        let mut repeated_in = None;
        loop {
            tokio::select! {
                request = self.requests.recv() => {
                    let Some(PromotionRequest { request, change, reply }) = request else { return };
                    // The client may have given up.
                    let _ = reply.send(by_deadline(request.deadline, self.answer(&request, change)).await);
                }
                () = sleep(api::poll::delay(POLL_INTERVAL)) => self.follow(&mut repeated_in).await,
            }
        }
    }

    async fn answer(
        &self,
        request: &RpcRequest,
        change: PrimaryChange,
    ) -> Result<Answer, RpcError> {
        match change {
            PrimaryChange::Promote { force } => self.promote(request, force).await,
            PrimaryChange::StepDown(next) => {
                let is_adopted =
                    self.adopt(&next, Some(request.request_id)).await.map_err(rpc_error)?;
                Ok(Answer::plain(is_adopted.to_string()))
            }
        }
    }

    /// Makes this datacenter the primary one.
    async fn promote(&self, request: &RpcRequest, force: bool) -> Result<Answer, RpcError> {
        // Earlier promotions must be visible here.
        self.context.raft.confirm_leadership(ReadConsistency::Index).await.map_err(rpc_error)?;
        let Context { home, primary, .. } = &*self.context;
        let current = primary.current();
        let step = check_promotion(home, &current, self.health(&current), force);
        let step = step.map_err(|error| RpcError::Bad(error.to_string()))?;
        let reported = self.federation.primary().map_or(0, |reported| reported.epoch);
        let epoch = reported.max(current.epoch).saturating_add(1);
        let next = Primary { epoch, dc: home.clone() };
        let id = Some(request.request_id);
        let is_promoted = match step {
            PromotionStep::Done => Ok(true),
            PromotionStep::Replace => self.adopt(&next, id).await,
            PromotionStep::HandOver => {
                if timeout(MESH_CA_TIMEOUT, self.wait_for_mesh_ca(&current)).await.is_err() {
                    warn!(primary = %current.dc, "replacing the primary datacenter without its latest change of the mesh CA");
                }
                if let Err(error) = self.ask_to_step_down(&current, &next, request).await {
                    warn!(primary = %current.dc, %error, "replacing the primary datacenter without its consent: it may accept writes until it notices");
                }
                self.take_over(&next, id).await
            }
        };
        if is_promoted.map_err(rpc_error)? {
            return Ok(Answer::plain("true"));
        }
        let other = primary.current().dc;
        Err(RpcError::Failed(format!("{other} was promoted to the primary datacenter meanwhile")))
    }

    /// Waits until this datacenter has the roots and settings of the primary's mesh CA. That needs an
    /// intermediate, which the primary no longer signs after it has stepped down.
    async fn wait_for_mesh_ca(&self, current: &Primary) {
        loop {
            let read = self
                .context
                .internal_request(Operation::Read(RecordRead::MeshRead(MeshRead::TrustBundle)));
            let answer = self.context.forward(&read, current.dc.clone()).await;
            // The primary has no CA, or cannot be asked.
            let Ok(bundle) = answer.and_then(|answer| decode::<TrustBundle>(&answer)) else {
                return;
            };
            let own = self.context.raft.view().load().mesh_ca().get().cloned();
            if own.is_some_and(|own| own.bundle == bundle) {
                return;
            }
            sleep(MESH_CA_TIMEOUT / 10).await;
        }
    }

    async fn ask_to_step_down(
        &self,
        current: &Primary,
        next: &Primary,
        request: &RpcRequest,
    ) -> Result<(), RpcError> {
        let Primary { epoch, dc } = next.clone();
        let request = RpcRequest {
            dc: Some(current.dc.clone()),
            deadline: request.deadline.min(Instant::now() + HAND_OVER_TIMEOUT),
            operation: Operation::FederationStepDown { epoch, dc },
            ..request.clone()
        };
        self.context.forward(&request, current.dc.clone()).await.map(|_| ())
    }

    /// Copies the changes of the current primary datacenter, then replaces it.
    async fn take_over(
        &self,
        next: &Primary,
        request: Option<RequestId>,
    ) -> Result<bool, RaftError> {
        let current = self.context.primary.current();
        let copy = replication::copy_once(&self.context, &*self.client, &current);
        let failure = match timeout(HAND_OVER_TIMEOUT, copy).await {
            Ok(copied) => copied.err().map(|error| error.to_string()),
            Err(_) => Some("no answer in time".to_owned()),
        };
        if let Some(error) = failure {
            warn!(former = %current.dc, error, "could not copy the latest changes of the former primary datacenter; they are merged when it is reachable");
        }
        self.adopt(next, request).await
    }

    /// Stores a promotion and reports it. Returns `false` if a later one is known.
    async fn adopt(&self, next: &Primary, request: Option<RequestId>) -> Result<bool, RaftError> {
        let before = self.context.primary.current();
        let command = LogCommand::new(request, &WriteOp::Promote(next.clone()));
        let is_adopted = self.context.raft.write(command).await? == ApplyResult::Done(true);
        if !is_adopted || before == *next {
            return Ok(is_adopted);
        }
        let Primary { epoch, dc } = next;
        if before.epoch == *epoch {
            warn!(followed = %dc, rejected = %before.dc, epoch, "two datacenters were promoted to the primary at the same time");
        }
        info!(primary = %dc, former = %before.dc, epoch, "primary datacenter changed");
        let text = format!("{dc} replaces {} as the primary datacenter (epoch {epoch})", before.dc);
        let event = TimelineNote::new(dc, TimelineEventKind::Primary, text);
        // It fails only while this server is shutting down.
        let _ = self.federation.record(event).await;
        Ok(true)
    }

    /// Adopts the promotion that other datacenters report. `repeated_in` is the last term in which
    /// the known one was written again.
    async fn follow(&self, repeated_in: &mut Option<u64>) {
        if !self.context.raft.is_leader() {
            return;
        }
        let Context { home, primary, .. } = &*self.context;
        let current = primary.current();
        let term = Some(self.context.raft.term());
        let reported = self.federation.primary().filter(|reported| reported.supersedes(&current));
        let adopted = match reported {
            // The hand-over to this datacenter was interrupted.
            Some(next) if next.dc == *home && current.dc != *home => {
                self.take_over(&next, None).await
            }
            Some(next) => self.adopt(&next, None).await,
            // Servers of versions without promotions ignored the command. They read it after their
            // upgrade if each leader repeats it.
            None if current.epoch > 0 && *repeated_in != term => self.adopt(&current, None).await,
            None => return,
        };
        match adopted {
            Ok(_) => *repeated_in = term,
            Err(error) => {
                warn!(%error, "could not store the promotion of a primary datacenter, retrying");
            }
        }
    }

    /// Returns the health of the primary datacenter; `None` if it is unknown.
    fn health(&self, primary: &Primary) -> Option<DatacenterHealth> {
        let removals = self.federation.removals();
        let is_removed =
            removals.iter().any(|removal| removal.dc == primary.dc && !removal.is_lifted);
        self.federation.health(&primary.dc).or(is_removed.then_some(DatacenterHealth::Left))
    }
}

/// Changes the primary by the deadline of the request. Does not start if it waited for too long. An
/// interrupted hand-over is completed by [`PromotionTask::follow`].
async fn by_deadline(
    deadline: Instant,
    change: impl Future<Output = Result<Answer, RpcError>>,
) -> Result<Answer, RpcError> {
    if deadline <= Instant::now() {
        return Err(RpcError::Deadline("the primary datacenter was not changed".to_owned()));
    }
    timeout_at(deadline, change).await.unwrap_or(Err(RpcError::OutcomeUnknown))
}

/// Returns the error for the dispatcher, which decides on a retry.
fn rpc_error(error: RaftError) -> RpcError {
    match error {
        RaftError::NotLeader { .. } | RaftError::Shutdown => RpcError::NoLeader,
        RaftError::OutcomeUnknown | RaftError::Unavailable(_) => RpcError::OutcomeUnknown,
        RaftError::Refused(sentence) => RpcError::Failed(sentence),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn promotions_start_and_end_before_the_deadline_of_their_request() {
        let now = Instant::now();
        let late = by_deadline(now, async { panic!("it must not start") }).await;
        assert!(matches!(late, Err(RpcError::Deadline(_))), "{late:?}");
        let slow = by_deadline(now + HAND_OVER_TIMEOUT, std::future::pending()).await;
        assert!(matches!(slow, Err(RpcError::OutcomeUnknown)), "{slow:?}");
    }
}
