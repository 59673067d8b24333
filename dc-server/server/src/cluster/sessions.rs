//! Creates and renews sessions. [`task`] ends those whose [`ttl`] is over.

pub(crate) mod lock_attempts;
pub mod task;
pub mod ttl;

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::Text,
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Operation, RecordRead, RequestId, RpcError,
        session::SessionSelect,
    },
};
use raft::ReadConsistency;
use state::{ReplicatedState, sessions::Session};
use uuid::Builder;

use self::{lock_attempts::LockAttempts, task::SessionRenewal};
use crate::context::{Context, retry::RetryReason};

pub(crate) struct Sessions {
    pub(crate) context: Arc<Context>,
    pub(crate) renewal: SessionRenewal,
    pub(crate) lock_attempts: LockAttempts,
}

impl Sessions {
    /// Neither clients nor other servers can predict it.
    pub(crate) fn new_session_id(&self, request: RequestId) -> Text {
        let number = self.context.next_seed();
        let half = |half: u8| {
            let mut hasher = DefaultHasher::new();
            (request, number, half).hash(&mut hasher);
            u128::from(hasher.finish())
        };
        let random = half(0) << 64 | half(1);
        Builder::from_random_bytes(random.to_be_bytes()).into_uuid().to_string().into()
    }

    /// Returns whether a session exists, as the leader.
    pub(crate) async fn has_session(&self, id: &Text) -> Result<bool, RetryReason> {
        let raft = &self.context.raft;
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        Ok(raft.view().load().sessions().get(id).is_some())
    }

    /// Restarts the TTL of a session, as the leader. Writes nothing to Raft.
    pub(crate) async fn renew_session(
        &self,
        id: &Text,
        authorizer: &Authorizer,
    ) -> Result<Answer, RetryReason> {
        let absent = Answer { outcome: AnswerOutcome::Absent, ..Answer::plain("") };
        let raft = &self.context.raft;
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        let state = raft.view().load();
        let Some(session) = state.sessions().get(id) else { return Ok(absent) };
        require_session(authorizer, session)?;
        if !self.renewal.renew(id) {
            return Ok(absent);
        }
        let read = Operation::Read(RecordRead::SessionRead(SessionSelect::Id(id.clone())));
        let answer = self.context.queries.answer(&state, &read, self.context.acl.unrestricted())?;
        // Otherwise, another leader may have counted the TTL from an earlier time.
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        Ok(Answer { meta: AnswerMeta::default(), ..answer })
    }
}

/// Checks the permission to destroy sessions.
pub(crate) fn check_destroy(
    authorizer: &Authorizer,
    state: &ReplicatedState,
    ids: &[Text],
) -> Result<(), RpcError> {
    let mut sessions = ids.iter().filter_map(|id| state.sessions().get(id));
    sessions.try_for_each(|session| require_session(authorizer, session))
}

fn require_session(authorizer: &Authorizer, session: &Session) -> Result<(), RpcError> {
    let node = &session.definition.node;
    authorizer.require(&Permission::exact(Resource::Session, Access::Write, node))
}
