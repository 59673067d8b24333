//! Which datacenter is the primary, and the writes that belong there.
//!
//! A write applies only in the epoch in which its datacenter accepted it. If another datacenter is
//! promoted in between, the write is routed again.

use std::time::Duration;

use api::{
    config_entry::SERVICE_INTENTIONS,
    rpc::{Answer, Operation, RecordWrite, RpcError, RpcRequest},
};
use state::{
    WriteOp, primary::ReplicatedRecords, record_table::changes::ChangeTime, view::StateView,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use topology::{Datacenter, Primary};

use super::{Context, retry::RetryReason};

/// The tag in the WAN pool with the `primary_datacenter` of a server.
pub const PRIMARY_TAG: &str = "primary";

/// How often the state is checked for a promotion. Few tasks and requests wait for one.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

const READS_STILL_WORK: &str = "config entries and global ACL records can only be written in the \
                                primary datacenter; reads still work here. If it does not return, \
                                promote another datacenter (causeway federation promote)";

/// How long a write is repeated while datacenters disagree on the primary. Longer than a promotion
/// takes to spread in a healthy federation.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of waiting [`PromotionRequest`]s. Operators send few.
const REQUESTS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrimaryChange {
    /// Makes this datacenter the primary.
    Promote { force: bool },
    /// Lets another one replace it.
    StepDown(Primary),
}

pub struct PromotionRequest {
    pub request: RpcRequest,
    pub change: PrimaryChange,
    pub reply: oneshot::Sender<Result<Answer, RpcError>>,
}

/// Knows the current primary datacenter, and passes on requests to change it.
#[derive(Debug, Clone)]
pub struct PrimaryHandle {
    /// `primary_datacenter`.
    configured: Datacenter,
    state: StateView,
    requests: mpsc::Sender<PromotionRequest>,
}

impl PrimaryHandle {
    /// `configured` is the primary until another datacenter is promoted. The receiver is for
    /// [`crate::federation::primary::task`].
    pub fn new(
        configured: Datacenter,
        state: StateView,
    ) -> (Self, mpsc::Receiver<PromotionRequest>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        (Self { configured, state, requests }, receiver)
    }

    /// Returns the current primary. Takes no lock.
    pub fn current(&self) -> Primary {
        let promoted = self.state.load().primary().promoted().cloned();
        promoted.unwrap_or_else(|| Primary { epoch: 0, dc: self.configured.clone() })
    }

    /// Tells whether a datacenter is the current primary, the one before it, or the configured one.
    pub fn is_or_was(&self, dc: &Datacenter) -> bool {
        *dc == self.configured
            || *dc == self.current().dc
            || self.state.load().primary().former() == Some(dc)
    }

    /// Completes at the next promotion after a known one.
    pub async fn replaced(&self, known: &Primary) {
        while self.current() == *known {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Changes the primary as requested. Only the leader can do this.
    pub(crate) async fn change(
        &self,
        request: RpcRequest,
        change: PrimaryChange,
    ) -> Result<Answer, RpcError> {
        let (reply, answer) = oneshot::channel();
        let stopping = || RpcError::NoLeader;
        self.requests
            .send(PromotionRequest { request, change, reply })
            .await
            .map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())?
    }
}

impl Context {
    /// Returns the primary that applies a write. A datacenter that awaits its acceptance still writes its own records,
    /// so that an operator can revoke a token or deny a connection there.
    pub(crate) fn primary_for(&self, operation: &Operation) -> Primary {
        let primary = self.primary.current();
        let changes_record = matches!(
            operation,
            Operation::AclWrite(_)
                | Operation::IntentionChange(_)
                | Operation::Write(
                    RecordWrite::ConfigSet { .. } | RecordWrite::ConfigDelete { .. }
                )
        );
        if changes_record && self.is_unaccepted() {
            Primary { dc: self.home.clone(), ..primary }
        } else {
            primary
        }
    }

    /// Tells whether a write in the primary of this datacenter reaches another datacenter. It does not if the other
    /// datacenter is unknown, or configured with another primary. A promotion overrides the configuration
    /// everywhere.
    pub(crate) fn shares_primary_with(&self, other: &Datacenter) -> bool {
        let Primary { epoch, dc: primary } = self.primary.current();
        if *other == self.home || self.is_unaccepted() {
            return *other == self.home;
        }
        if *other == primary {
            return true;
        }
        let Some(federation) = &self.federation else { return false };
        let members = federation.members();
        let mut servers = members.iter().map(|member| &member.profile).filter(|it| it.dc == *other);
        servers.any(|server| {
            epoch > 0 || server.tags.get(PRIMARY_TAG).is_some_and(|dc| dc == primary.as_str())
        })
    }

    /// Returns the primary datacenter, and the time of the latest change of intentions that this one has copied.
    pub(crate) fn copied_intentions(&self) -> Option<(Datacenter, u64)> {
        // The primary would wait for the own intentions of an unaccepted datacenter, which never arrive.
        let primary = Some(self.primary.current().dc)
            .filter(|dc| *dc != self.home && !self.is_unaccepted())?;
        let state = self.raft.view().load();
        let latest = state.config_entries().change_times(SERVICE_INTENTIONS).max()?;
        (latest > ChangeTime::CONFIGURED).then(|| (primary, latest.ms()))
    }

    /// Fails while this datacenter lacks intentions: it has not replicated them yet, or it is the primary and has
    /// lost changes that another one is about to restore.
    pub(crate) fn require_intentions(&self) -> Result<(), RpcError> {
        self.require_replicated(ReplicatedRecords::ConfigEntries)?;
        let Some((dc, time)) = self.federation.as_ref().and_then(|wan| wan.latest_copy()) else {
            return Ok(());
        };
        let state = self.raft.view().load();
        let copied = ChangeTime::at(time);
        let entries = state.config_entries();
        let is_current = entries.may_have_forgotten(copied)
            || entries.change_times(SERVICE_INTENTIONS).any(|it| it >= copied || it.is_unknown());
        if is_current {
            return Ok(());
        }
        let reason = format!(
            "{dc} has newer intentions, and has not restored them here yet: it needs a leader for that"
        );
        Err(RpcError::NoServer { dc: self.home.clone(), reason })
    }

    /// A new change of intentions would hide that earlier ones are missing.
    pub(super) fn check_intention_write(&self, op: &WriteOp) -> Result<(), RpcError> {
        let kind = match op {
            WriteOp::ConfigSet { definition, .. } => &definition.kind,
            WriteOp::ConfigDelete { kind, .. } => kind,
            _ => return Ok(()),
        };
        if **kind == *SERVICE_INTENTIONS { self.require_intentions() } else { Ok(()) }
    }

    /// Returns the epoch in which a write applies; `None` if it does not belong in the primary
    /// datacenter. Fails if that is no longer this one.
    pub(crate) fn write_epoch(&self, operation: &Operation) -> Result<Option<u64>, RetryReason> {
        if !operation.is_for_primary() {
            return Ok(None);
        }
        let Primary { epoch, dc } = self.primary_for(operation);
        if dc == self.home { Ok(Some(epoch)) } else { Err(RetryReason::LeaderChanged) }
    }

    /// Forwards a write to the primary datacenter. After a promotion, either datacenter may not know
    /// of it yet: then repeats the request, or lets the caller decide on another route.
    pub(crate) async fn forward_to_primary(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RetryReason> {
        let view = &self.primary;
        let started = Instant::now();
        loop {
            let known = view.current();
            if known.dc != dc {
                return Err(RetryReason::LeaderChanged);
            }
            match self.forward(request, dc.clone()).await {
                Err(RpcError::NotPrimary(_)) if started.elapsed() < PROMOTION_TIMEOUT => {}
                answered => return answered.map_err(RetryReason::Failed),
            }
            // After the timeout, the same datacenter is asked again.
            let _ = timeout(POLL_INTERVAL, view.replaced(&known)).await;
        }
    }
}

/// Adds to the error that reads still work.
pub(crate) fn unreachable_error(error: RpcError) -> RpcError {
    match error {
        RpcError::NoPath { dc, reason } | RpcError::NoServer { dc, reason } => {
            RpcError::NoServer { dc, reason: format!("{reason}; {READS_STILL_WORK}") }
        }
        RpcError::Deadline(text) => RpcError::Deadline(format!("{text}; {READS_STILL_WORK}")),
        RpcError::Failed(text) => RpcError::Failed(format!("{text}; {READS_STILL_WORK}")),
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn handle_returns_the_configured_primary_until_a_promotion() {
        let state = StateView::default();
        let (handle, _) = PrimaryHandle::new("dc1".parse().unwrap(), state.clone());
        let configured = Primary { epoch: 0, dc: "dc1".parse().unwrap() };
        let next = Primary { epoch: 1, dc: "dc2".parse().unwrap() };
        assert_eq!(handle.current(), configured);
        let mut promoted = ReplicatedState::default();
        let command = LogCommand::new(None, &WriteOp::Promote(next.clone()));
        promoted.apply(1, &command, &mut ChangeSet::default()).unwrap();
        let publish = async {
            sleep(POLL_INTERVAL * 3).await;
            state.publish(promoted);
        };
        tokio::join!(handle.replaced(&configured), publish);
        assert_eq!(handle.current(), next);
    }
}
