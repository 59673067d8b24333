//! What the leader does on its own: it creates the configured management token, and deletes its
//! duplicates and expired tokens.

use std::{sync::Arc, time::Duration};

use api::{acl::Secret, acl_record::TOKEN};
use raft::{RaftError, RaftRole, ReadConsistency};
use state::{ApplyResult, LogCommand, WriteOp, record_table::RecordKey};
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::write::{self, WriteContext, bootstrap};
use crate::context::Context;

/// How often the leader looks for expired tokens. They are rejected at once, whether or not they were
/// deleted.
const INTERVAL: Duration = Duration::from_secs(5);

/// Delay after a failure: a new leader is not confirmed by a quorum yet, for example.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of tokens that one command deletes.
const DELETED_MAX: usize = 1000;

pub struct AclMaintenance {
    pub context: Arc<Context>,
    /// `acl.tokens.initial_management`; empty for none.
    pub initial_management: Secret,
}

impl AclMaintenance {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut leadership = self.context.raft.leadership();
        let mut was_refused = false;
        loop {
            let is_leader = leadership.borrow_and_update().role == RaftRole::Leader;
            let pause = if is_leader {
                match self.maintain().await {
                    Ok(()) => {
                        was_refused = false;
                        INTERVAL
                    }
                    // For example, while servers are being upgraded.
                    Err(RaftError::Refused(reason)) => {
                        if !std::mem::replace(&mut was_refused, true) {
                            warn!(reason, "could not update ACL tokens, waiting");
                        }
                        INTERVAL
                    }
                    Err(error) => {
                        debug!(%error, "could not update ACL tokens, retrying");
                        RETRY_INTERVAL
                    }
                }
            } else {
                INTERVAL
            };
            if let Ok(Err(_)) = timeout(pause, leadership.changed()).await {
                return;
            }
        }
    }

    async fn maintain(&self) -> Result<(), RaftError> {
        // The state must include everything that earlier leaders wrote.
        self.context.raft.confirm_leadership(ReadConsistency::Index).await?;
        for op in self.plan() {
            let is_deletion = matches!(op, WriteOp::AclDelete { .. });
            // The configured token has no time, so that every change of it counts as later.
            let written_ms = is_deletion.then(|| self.context.unix_time_ms());
            let epoch = Some(self.context.primary.current().epoch);
            let command = LogCommand { written_ms, epoch, ..LogCommand::new(None, &op) };
            if let ApplyResult::AclRecord(_) = self.context.raft.write(command).await? {
                info!("configured management token created");
            }
        }
        Ok(())
    }

    /// Returns the commands that are necessary now.
    fn plan(&self) -> Vec<WriteOp> {
        let state = self.context.raft.view().load();
        let now_ms = self.context.unix_time_ms();
        let is_primary = self.context.primary.current().dc == self.context.home;
        let cx = WriteContext { acl: state.acl(), is_primary, token: &Secret::default(), now_ms };
        let mut commands = Vec::new();
        if is_primary && let Ok(mut random) = write::secure_random() {
            commands.extend(bootstrap::prepare_configured(
                &self.initial_management,
                cx,
                &mut random,
            ));
        }
        let expired = state.acl().expired(now_ms, is_primary).take(DELETED_MAX);
        // A rebuilt primary creates the configured token before it gets the former one back. Deleting one of the
        // two would not revoke their secret. Only the first one is ever used.
        let duplicates =
            state.acl().accessors_of(&self.initial_management).skip(1).filter(|_| is_primary);
        let keys: Vec<_> =
            expired.chain(duplicates).map(|id| RecordKey::new(&TOKEN.into(), id)).collect();
        if !keys.is_empty() {
            commands.push(WriteOp::AclDelete { keys });
        }
        commands
    }
}
