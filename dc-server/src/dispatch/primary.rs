//! Writes that belong in the primary datacenter.
//!
//! A write applies only in the epoch in which its datacenter accepted it. If another datacenter is
//! promoted in between, the write is routed again.

use std::time::Duration;

use api::{
    acl_record::AclDefinition,
    catalog::Text,
    config_entry::ConfigEntryDefinition,
    rpc::{Answer, Operation, RpcError, RpcRequest},
};
use state::{LogCommand, WriteOp, record_table::RecordDefinition};
use tokio::time::{Instant, timeout};
use topology::{Datacenter, Primary};
use tracing::{info, warn};
use wan_federation::timeline::{TimelineEventKind, TimelineNote};

use super::{
    Dispatcher,
    retry::RetryReason,
    route::{self, Origin, Route, RouteContext},
};
use crate::primary::{POLL_INTERVAL, PrimaryHandle};

const READS_STILL_WORK: &str = "config entries and global ACL records can only be written in the \
                                primary datacenter; reads still work here. If it does not return, \
                                promote another datacenter";

/// How long a write is repeated while datacenters disagree on the primary. Longer than a promotion
/// takes to spread in a healthy federation.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of names in a log message or an event.
const NAMES_MAX: usize = 10;

impl Dispatcher {
    pub fn primary(&self) -> &PrimaryHandle {
        &self.context.datacenters.primary
    }

    pub(super) fn decide(
        &self,
        request: &RpcRequest,
        origin: Origin,
        context: RouteContext,
    ) -> Route {
        let names = &self.context.datacenters;
        let primary = request.operation.is_for_primary().then(|| names.primary.current().dc);
        route::decide(request, origin, &names.home, primary.as_ref(), context)
    }

    /// Returns the epoch in which a write applies; `None` if it does not belong in the primary
    /// datacenter. Fails if that is no longer this one.
    pub(super) fn write_epoch(&self, operation: &Operation) -> Result<Option<u64>, RetryReason> {
        if !operation.is_for_primary() {
            return Ok(None);
        }
        let Primary { epoch, dc } = self.context.datacenters.primary.current();
        match dc == self.context.datacenters.home {
            true => Ok(Some(epoch)),
            false => Err(RetryReason::LeaderChanged),
        }
    }

    /// Forwards a write to the primary datacenter. After a promotion, either datacenter may not know
    /// of it yet: then repeats the request, or lets the caller decide on another route.
    pub(super) async fn forward_to_primary(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RetryReason> {
        let (view, started) = (&self.context.datacenters.primary, Instant::now());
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

    /// Returns the reason for rejecting a write whose sender takes this datacenter for the primary.
    pub(super) fn not_primary(&self, origin: Origin) -> RetryReason {
        let names = &self.context.datacenters;
        let Primary { epoch, dc } = names.primary.current();
        let home = &names.home;
        match (origin, epoch) {
            // The sender has the same state, but may be a moment behind.
            (Origin::Follower, 1..) => RetryReason::LeaderChanged,
            (_, 0) => RetryReason::Failed(RpcError::NotPrimary(format!(
                "config entries can only be written in the primary datacenter: {home} is configured with {dc}, \
                 the sender with {home}; set the same primary_datacenter everywhere"
            ))),
            _ => RetryReason::Failed(RpcError::NotPrimary(format!(
                "{dc} is the primary datacenter, and the sender does not know it yet: retry"
            ))),
        }
    }

    /// Promotes this datacenter, or lets another one replace it as the primary.
    pub(super) async fn change_primary(&self, request: &RpcRequest) -> Result<Answer, RetryReason> {
        self.require_federation()?;
        let changed = self.context.datacenters.primary.change(request.clone()).await;
        changed.map_err(RetryReason::from_answer)
    }

    /// Reports changes that only this datacenter had, after they were restored in the primary one.
    /// `names` are kinds and names of records, as in `service-resolver/web`.
    pub async fn report_restored(&self, primary: &Datacenter, names: Vec<Text>) {
        let (count, home) = (names.len(), &self.context.datacenters.home);
        let mut listed = names.iter().take(NAMES_MAX).map(|name| &**name).collect::<Vec<_>>();
        if count > NAMES_MAX {
            listed.push("...");
        }
        let listed = listed.join(", ");
        warn!(%primary, changes = count, names = listed, "restored changes that the primary datacenter did not have");
        let op = WriteOp::ReportRestored { names };
        if let Err(error) = self.context.raft.write(LogCommand::new(None, &op)).await {
            info!(%error, "the federation status does not show the restored changes");
        }
        if let Some(federation) = &self.context.federation {
            let (text, names) =
                (format!("{count} changes restored from {home}"), format!(": {listed}"));
            let note =
                TimelineNote::with_details(primary, TimelineEventKind::Primary, text, &names);
            // It fails only while this server is shutting down.
            let _ = federation.record(note).await;
        }
    }

    /// Sends a request to the primary datacenter, which is another one.
    pub async fn ask_primary(
        &self,
        primary: &Datacenter,
        request: &RpcRequest,
    ) -> Result<Answer, RpcError> {
        self.forward(request, primary.clone()).await
    }
}

/// Adds to the error that reads still work.
pub(super) fn unreachable_error(error: RpcError) -> RpcError {
    match error {
        RpcError::NoPath { dc, reason } | RpcError::NoServer { dc, reason } => {
            RpcError::NoServer { dc, reason: format!("{reason}; {READS_STILL_WORK}") }
        }
        RpcError::Deadline(text) => RpcError::Deadline(format!("{text}; {READS_STILL_WORK}")),
        RpcError::Failed(text) => RpcError::Failed(format!("{text}; {READS_STILL_WORK}")),
        error => error,
    }
}

/// Logs that another datacenter restored records that this one had lost.
pub(super) fn log_recovery(operation: &Operation, op: &WriteOp) {
    let (from, changes, records) = match (operation, op) {
        (Operation::ConfigRecover { from, .. }, WriteOp::ConfigReplicate(changes)) => {
            (from, changes.len(), ConfigEntryDefinition::RECORDS)
        }
        (Operation::AclRecover { from, .. }, WriteOp::AclReplicate(changes)) => {
            (from, changes.len(), AclDefinition::RECORDS)
        }
        _ => return,
    };
    warn!(%from, changes, "lost {records} restored from another datacenter");
}
