//! The global tokens of logins in a datacenter that is no longer the primary.
//!
//! ```text
//! login ──▶ former primary: verifies, prepares the token ──▶ primary: stores it
//!           former primary: answers            ◀──replication──┘
//! ```
//!
//! Auth methods stay in their datacenter, which may be the only one that reaches their identity provider.
//! The primary takes the token as a replicated change, because it refuses new tokens of auth methods that
//! it does not have. Clients use a token at once, so the answer waits until it has returned here.

use std::time::Duration;

use api::{
    acl_record::{AclDefinition, TOKEN},
    rpc::{Operation, RecordWrite, RpcError, RpcRequest},
};
use bytes::Bytes;
use state::{
    acl::AclTable,
    record_table::changes::{ChangeTime, RecordChanges},
    watch::WatchTopic,
};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::read;
use crate::context::{Context, retry::RetryReason};

/// Maximum number of deletions in one request: less than 1 MiB.
const DELETIONS_MAX: usize = 4096;

/// The part of a request's time that remains for a write and the answer, after the wait for the replication.
const ANSWER_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(super) struct GlobalLogins<'a> {
    pub(super) context: &'a Context,
    pub(super) request: &'a RpcRequest,
}

impl GlobalLogins<'_> {
    /// Stores the token of a login in the primary datacenter, and returns it as JSON.
    pub(super) async fn create_token(
        self,
        token: &AclDefinition,
    ) -> Result<Option<Bytes>, RetryReason> {
        let state = self.context.raft.view().load();
        let mut acl = state.acl().clone();
        let index = state.applied() + 1;
        drop(state);
        // This fails if the auth method was deleted while the credentials were verified.
        let id = acl.set(index, self.now(), token, true, &mut Vec::new());
        let id = id.map_err(|rejection| RpcError::Bad(rejection.sentence.to_string()))?;
        let mut changes = RecordChanges::default();
        if let Some(record) = acl.stored(&id.kind, &id.id) {
            changes.set(record);
        }
        self.send(&changes).await?;
        self.wait_until(|acl| acl.stored(&id.kind, &id.id).is_some()).await;
        Ok(read::written(&acl, &id, false))
    }

    /// Deletes the global tokens of an auth method in the primary datacenter. A failure must not keep the
    /// auth method alive: its deletion also deletes the tokens here, and the replication passes that on.
    pub(super) async fn delete_tokens(self, method: &str) {
        let batches = deletions(self.context.raft.view().load().acl(), method, self.now());
        for changes in &batches {
            if let Err(reason) = self.send(changes).await {
                let error = reason.into_error();
                warn!(method, %error, "global tokens of a deleted auth method stay valid in other datacenters until the primary is reachable");
                return;
            }
        }
        let is_gone = |acl: &AclTable, changes: &RecordChanges| {
            changes.keys().all(|key| acl.stored(&key.kind, &key.name).is_none())
        };
        self.wait_until(|acl| batches.iter().all(|changes| is_gone(acl, changes))).await;
    }

    /// Waits until the token of the request, which the primary has deleted, is invalid here.
    pub(super) async fn wait_for_logout(self) {
        self.wait_until(|acl| acl.token(&self.request.token).is_none()).await;
    }

    async fn send(self, changes: &RecordChanges) -> Result<(), RetryReason> {
        self.context.require_accepted()?;
        let from = self.context.home.clone();
        let changes = changes.encode().into();
        let operation =
            Operation::Write(RecordWrite::AclRecover { from, changes, for_logins: true });
        // With an ID of its own: a repeated login prepares another token.
        let request = self.context.internal_request(operation);
        let primary = self.context.primary.current().dc;
        if primary == self.context.home {
            return Err(RetryReason::LeaderChanged);
        }
        self.context.forward_to_primary(&request, primary).await.map(drop)
    }

    /// Waits for the replication as long as the request permits. The primary has the change in any case.
    async fn wait_until(self, is_replicated: impl Fn(&AclTable) -> bool) {
        let view = self.context.raft.view();
        let watch = view.watches().watch(vec![WatchTopic::Acl]);
        let until = self.request.deadline.checked_sub(ANSWER_TIME).unwrap_or_else(Instant::now);
        loop {
            let changed = watch.changed();
            let is_done = is_replicated(view.load().acl());
            if is_done || timeout_at(until, changed).await.is_err() {
                return;
            }
        }
    }

    fn now(self) -> ChangeTime {
        ChangeTime::at(self.context.unix_time_ms())
    }
}

/// Returns the deletions of the global tokens of an auth method.
fn deletions(acl: &AclTable, method: &str, now: ChangeTime) -> Vec<RecordChanges> {
    if !acl.auth_method(method).is_some_and(|method| method.has_global_tokens()) {
        return Vec::new();
    }
    let tokens = acl.global().of_kind(TOKEN).filter(|record| {
        record.definition.as_token().is_some_and(|it| it.auth_method.eq_ignore_ascii_case(method))
    });
    let tokens: Vec<_> = tokens.collect();
    let batches = tokens.chunks(DELETIONS_MAX).map(|records| {
        let mut changes = RecordChanges::default();
        for record in records {
            // Only a later change replaces the record, whatever the clocks say.
            let time = now.max(record.modified.next());
            changes.delete(TOKEN.into(), record.definition.id().clone(), time);
        }
        changes
    });
    batches.collect()
}
