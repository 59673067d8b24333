//! What the leader does on its own: it creates the configured management token, and deletes expired
//! tokens.

use std::time::Duration;

use api::{acl::Secret, acl_record::TOKEN};
use certs::link::LinkEndpoint;
use raft::{Raft, RaftError, RaftRole, ReadConsistency};
use state::{ApplyResult, LogCommand, WriteOp, record_table::RecordKey};
use tokio::time::timeout;
use topology::Datacenter;
use tracing::{debug, info, warn};

use super::write::{self, WriteContext, bootstrap};
use crate::context::primary::PrimaryHandle;

/// How often the leader looks for expired tokens. They are rejected at once, whether or not they were
/// deleted.
const INTERVAL: Duration = Duration::from_secs(5);

/// Delay after a failure: a new leader is not confirmed by a quorum yet, for example.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of tokens that one command deletes.
const DELETED_MAX: usize = 1000;

pub struct AclMaintenance {
    pub home: Datacenter,
    pub primary: PrimaryHandle,
    pub raft: Raft,
    /// Provides the time.
    pub link: LinkEndpoint,
    /// `acl.tokens.initial_management`; empty for none.
    pub initial_management: Secret,
}

impl AclMaintenance {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut leadership = self.raft.leadership();
        let mut was_refused = false;
        loop {
            let is_leader = leadership.borrow_and_update().role == RaftRole::Leader;
            let pause = match is_leader {
                true => match self.maintain().await {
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
                },
                false => INTERVAL,
            };
            if let Ok(Err(_)) = timeout(pause, leadership.changed()).await {
                return;
            }
        }
    }

    async fn maintain(&self) -> Result<(), RaftError> {
        // The state must include everything that earlier leaders wrote.
        self.raft.confirm_leadership(ReadConsistency::Index).await?;
        for op in self.plan() {
            let is_deletion = matches!(op, WriteOp::AclDelete { .. });
            // The configured token has no time, so that every change of it counts as later.
            let written_ms = is_deletion.then(|| self.now_ms());
            let epoch = Some(self.primary.current().epoch);
            let command = LogCommand { written_ms, epoch, ..LogCommand::new(None, &op) };
            if let ApplyResult::AclRecord(_) = self.raft.write(command).await? {
                info!("configured management token created");
            }
        }
        Ok(())
    }

    /// Returns the commands that are necessary now.
    fn plan(&self) -> Vec<WriteOp> {
        let (state, now_ms) = (self.raft.view().load(), self.now_ms());
        let is_primary = self.primary.current().dc == self.home;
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
        let keys: Vec<_> = expired.map(|id| RecordKey::new(&TOKEN.into(), id)).collect();
        if !keys.is_empty() {
            commands.push(WriteOp::AclDelete { keys });
        }
        commands
    }

    fn now_ms(&self) -> u64 {
        let now = self.link.clock().now().unix_timestamp_nanos() / 1_000_000;
        u64::try_from(now).unwrap_or_default()
    }
}
