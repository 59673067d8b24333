//! Creates and renews sessions.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::Ordering,
};

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::Text,
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Operation, RequestId, RpcError, RpcRequest,
        session::SessionSelect,
    },
};
use raft::ReadConsistency;
use state::{ReplicatedState, WriteOp, sessions::Session};
use uuid::Builder;

use super::{Dispatcher, retry::RetryReason};

impl Dispatcher {
    /// Returns the command that a request writes to Raft.
    pub(super) async fn command(
        &self,
        request: &RpcRequest,
        authorizer: &Authorizer,
    ) -> Result<WriteOp, RpcError> {
        let convert = |operation: &Operation| {
            let op = WriteOp::from_question(operation)?;
            op.ok_or_else(|| RpcError::Bad("not a request for the state".to_owned()))
        };
        match &request.operation {
            Operation::SessionCreate(definition) => {
                let id = self.new_session_id(request.request_id);
                Ok(WriteOp::SessionCreate { id, definition: definition.clone() })
            }
            // Their regular expressions are compiled.
            operation @ (Operation::ConfigSet { .. } | Operation::QuerySet { .. }) => {
                let operation = operation.clone();
                Box::pin(self.queries.run_apart(authorizer, move || convert(&operation))).await
            }
            operation => convert(operation),
        }
    }

    /// Neither clients nor other servers can predict it.
    fn new_session_id(&self, request: RequestId) -> Text {
        let number = self.seeds.fetch_add(1, Ordering::Relaxed);
        let half = |half: u8| {
            let mut hasher = DefaultHasher::new();
            (request, number, half).hash(&mut hasher);
            u128::from(hasher.finish())
        };
        let random = half(0) << 64 | half(1);
        Builder::from_random_bytes(random.to_be_bytes()).into_uuid().to_string().into()
    }

    /// Returns whether a session exists, as the leader.
    pub(super) async fn has_session(&self, id: &Text) -> Result<bool, RetryReason> {
        let raft = &self.context.raft;
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        Ok(raft.view().load().sessions().get(id).is_some())
    }

    /// Restarts the TTL of a session, as the leader. Writes nothing to Raft.
    pub(super) async fn renew_session(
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
        if !self.context.sessions.renew(id) {
            return Ok(absent);
        }
        let read = Operation::SessionRead(SessionSelect::Id(id.clone()));
        let answer = self.queries.answer(&state, &read, self.context.acl.engine.unrestricted())?;
        // Otherwise, another leader may have counted the TTL from an earlier time.
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        Ok(Answer { meta: AnswerMeta::default(), ..answer })
    }
}

/// Checks the permission to destroy sessions.
pub(super) fn check_destroy(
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
