//! Reads and writes of tokens, policies, roles, auth methods and binding rules.

use std::{path::PathBuf, sync::Arc};

use api::{
    acl::{Access, Authorizer, Permission, Resource},
    catalog::Text,
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Operation, RequestId, RpcError, RpcRequest,
        acl::{AclKind, AclRead, AclScope, AclSelect, AclWrite, Confidential, TemplatedPolicyRead},
    },
};
use bytes::Bytes;
use state::{ApplyResult, ReplicatedState, WriteOp, acl::AclRecordId};
use topology::Primary;

use crate::{
    acl::{
        bootstrap_guard,
        global_logins::GlobalLogins,
        login::{self, KeySets, LoginContext},
        read::{self, ReadContext},
        write::{
            self, Prepared, WriteContext,
            bootstrap::{self, BootstrapObstacle},
        },
    },
    context::{Context, retry::RetryReason},
    query,
    replication::status::ReplicationStatus,
};

/// Cost of listing one stored byte, expressed in encoded bytes: links get their names, and each record
/// its hash.
const LISTING_COST: usize = 16;

pub(crate) struct AclRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) replication: ReplicationStatus,
    /// The published keys of auth methods.
    pub(crate) key_sets: KeySets,
    /// Where operators permit another bootstrap; `None` for servers that store nothing.
    pub(crate) data_dir: Option<PathBuf>,
    /// The hash of the only secret that a first bootstrap accepts.
    pub(crate) bootstrap_sha256: Option<String>,
}

#[derive(Clone, Copy)]
pub(crate) enum AclQuery<'a> {
    Records(&'a AclRead),
    TemplatedPolicy(&'a TemplatedPolicyRead),
    Permissions,
    Replication,
}

#[derive(Clone, Copy)]
pub(crate) enum AclChange<'a> {
    Record(&'a AclWrite),
    AgentToken(&'a Text),
    Bootstrap(&'a Confidential<Text>),
    Login(&'a Confidential<Text>),
    Logout,
}

impl AclRequests {
    /// Answers a request that reads records or their status.
    pub(crate) async fn read(
        &self,
        request: &RpcRequest,
        query: AclQuery<'_>,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        let engine = &self.context.acl;
        let state = self.context.raft.view().load();
        let (index, body) = match query {
            AclQuery::Records(wanted) => {
                self.require_acl_enabled()?;
                if wanted.select == AclSelect::Self_ {
                    let home = &self.context.home;
                    self.context.authorizer_in(&request.token, home, request.known_cluster)?;
                }
                let index = query::acl_index(state.acl(), wanted);
                let cost = match wanted.select {
                    AclSelect::All(_) => state.acl().size() * LISTING_COST,
                    AclSelect::Id(_) | AclSelect::Name(_) | AclSelect::Self_ => 0,
                };
                let sees_secrets = authorizer
                    .allows(&Permission::new(Resource::Acl, Access::Write))
                    && !authorizer.is_unrestricted();
                let wanted = wanted.clone();
                let token = request.token.clone();
                let now_ms = engine.now_ms();
                let home = self.context.home.clone();
                let answer = move || {
                    let dc = Some(&home);
                    let cx = ReadContext { token: &token, sees_secrets, now_ms, dc };
                    read::answer(state.acl(), &wanted, cx)
                };
                (index, self.context.queries.run(authorizer, cost, answer).await?)
            }
            AclQuery::TemplatedPolicy(wanted) => (0, read::templated_policy(wanted)?),
            AclQuery::Permissions => {
                // Tells a token that is not replicated yet from a deleted one, whose cached answers agents discard.
                let home = &self.context.home;
                self.context.authorizer_in(&request.token, home, request.known_cluster)?;
                let permissions = engine.permissions(&request.token, home);
                (0, Some(permissions.ok_or_else(RpcError::token_not_found)?.encode()?))
            }
            AclQuery::Replication => {
                let primary = self.context.primary.current().dc;
                let primary = Some(&primary).filter(|dc| **dc != self.context.home);
                (0, Some(self.replication.to_json(primary)))
            }
        };
        Ok(record_answer(index, body))
    }

    /// Answers a request that changes records, as the leader.
    pub(crate) async fn write(
        &self,
        request: &RpcRequest,
        change: AclChange<'_>,
    ) -> Result<Answer, RetryReason> {
        self.require_acl_enabled()?;
        let names = &self.context;
        let Primary { epoch, dc: primary } = names.primary_for(&request.operation);
        let is_primary = primary == names.home;
        // The primary datacenter writes all existing tokens like global ones.
        let (global, as_global);
        let (request, change) = match change {
            AclChange::Record(record) if is_primary && record.scope == AclScope::Existing => {
                global = AclWrite { scope: AclScope::Global, ..record.clone() };
                as_global = RpcRequest {
                    operation: Operation::AclWrite(global.clone()),
                    ..request.clone()
                };
                (&as_global, AclChange::Record(&global))
            }
            change => (request, change),
        };
        let state = self.context.raft.view().load();
        if let Some(applied) = earlier_result(&state, request.request_id, &request.operation) {
            return Ok(self.acl_write_answer(&request.operation, applied)?);
        }
        let cx = WriteContext {
            acl: state.acl(),
            is_primary,
            token: &request.token,
            now_ms: self.context.acl.now_ms(),
        };
        let op = match self.prepare(request, change, cx).await? {
            Prepared::Write(op) => op,
            Prepared::ForPrimary(operation) => {
                // With the name of this datacenter, the primary would send a logout back.
                let request =
                    RpcRequest { operation, dc: Some(primary.clone()), ..request.clone() };
                let answer = self.context.forward_to_primary(&request, primary).await?;
                if request.operation == Operation::AclLogout {
                    GlobalLogins { context: &self.context, request: &request }
                        .wait_for_logout()
                        .await;
                }
                return Ok(answer);
            }
            Prepared::Absent => return Ok(record_answer(0, None)),
            Prepared::Existing(id) => return Ok(self.written_record(&id, false)),
        };
        let logins = GlobalLogins { context: &self.context, request };
        match (&op, change) {
            _ if is_primary => {}
            (WriteOp::AclSet { definition, .. }, AclChange::Login(_))
                if definition.as_token().is_some_and(|token| !token.local) =>
            {
                return Ok(record_answer(0, logins.create_token(definition).await?));
            }
            (WriteOp::AclDelete { .. }, AclChange::Record(deleted))
                if deleted.kind == AclKind::AuthMethod =>
            {
                logins.delete_tokens(&deleted.id).await;
            }
            _ => {}
        }
        // In the primary datacenter, logins and logouts may also change global tokens.
        let epoch = self.context.write_epoch(&request.operation)?.or(is_primary.then_some(epoch));
        let applied = self.context.write(request, &op, epoch).await?;
        Ok(self.acl_write_answer(&request.operation, &applied)?)
    }

    fn acl_write_answer(
        &self,
        operation: &Operation,
        applied: &ApplyResult,
    ) -> Result<Answer, RpcError> {
        let is_bootstrap = matches!(operation, Operation::AclBootstrap { .. });
        match applied {
            ApplyResult::AclRecord(id) => Ok(self.written_record(id, is_bootstrap)),
            applied => self.context.queries.write_answer(applied, self.context.acl.unrestricted()),
        }
    }

    async fn prepare(
        &self,
        request: &RpcRequest,
        change: AclChange<'_>,
        cx: WriteContext<'_>,
    ) -> Result<Prepared, RpcError> {
        let Self { key_sets, data_dir, .. } = self;
        let home = &self.context.home;
        let random = &mut write::secure_random()?;
        Ok(match change {
            AclChange::Record(change) => write::prepare(change, cx, random)?,
            AclChange::AgentToken(node) => write::prepare_agent_token(node, home, cx, random)?,
            AclChange::Bootstrap(body) => {
                let data_dir = data_dir.as_deref();
                let obstacle = match cx.acl.reset_index() {
                    Some(_) => None,
                    None if !bootstrap::has_secret(body, self.bootstrap_sha256.as_deref())? => {
                        Some(BootstrapObstacle::OtherSecret)
                    }
                    None => bootstrap_guard::find_obstacle(&self.context, request)
                        .await
                        .map(BootstrapObstacle::OtherDatacenter),
                };
                let op = bootstrap::prepare(body, cx, obstacle, data_dir, random).await?;
                Prepared::Write(op)
            }
            AclChange::Login(body) => {
                let login = LoginContext {
                    acl: cx.acl,
                    datacenter: home,
                    now: self.context.link.clock().now(),
                    deadline: request.deadline,
                    key_sets,
                };
                let token = login::login(body, login).await?;
                Prepared::Write(write::prepare_login(token, cx, random)?)
            }
            AclChange::Logout => write::prepare_logout(cx)?,
        })
    }

    /// Returns a record that was just written. It may have been deleted since.
    fn written_record(&self, id: &AclRecordId, is_bootstrap: bool) -> Answer {
        let state = self.context.raft.view().load();
        record_answer(0, read::written(state.acl(), id, is_bootstrap))
    }

    fn require_acl_enabled(&self) -> Result<(), RpcError> {
        if self.context.acl.settings().enabled {
            Ok(())
        } else {
            Err(RpcError::Failed("ACL support disabled".to_owned()))
        }
    }
}

/// Returns the result of a repeated request, which would be refused because of this result. Others may
/// know the request ID, so requests that need no permission only get results of their own kind.
fn earlier_result<'a>(
    state: &'a ReplicatedState,
    id: RequestId,
    operation: &Operation,
) -> Option<&'a ApplyResult> {
    let applied = state.requests().get(id)?;
    let is_own = match (operation, applied) {
        (Operation::AclWrite(_), _) | (Operation::AclLogout, ApplyResult::Done(_)) => true,
        (Operation::AclBootstrap { .. }, ApplyResult::AclRecord(id)) => {
            let token = state.acl().stored(&id.kind, &id.id);
            token.is_some_and(|token| state.acl().reset_index() == Some(token.create_index))
        }
        // The credentials of a login are checked again.
        _ => false,
    };
    is_own.then_some(applied)
}

fn record_answer(index: u64, body: Option<Bytes>) -> Answer {
    let outcome = if body.is_some() { AnswerOutcome::Found } else { AnswerOutcome::Absent };
    let meta = AnswerMeta { index, ..AnswerMeta::default() };
    Answer { outcome, meta, body: body.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use api::{
        acl::Secret,
        acl_record::{AclDefinition, Token},
    };
    use state::{ChangeSet, LogCommand, record_table::RecordKey};
    use uuid::Uuid;

    use super::*;

    fn token(id: &str) -> AclDefinition {
        let accessor_id = id.into();
        let secret_id = Secret::new(id);
        AclDefinition::token(Token { accessor_id, secret_id, ..Token::default() })
    }

    #[test]
    fn repeated_requests_get_their_own_results() {
        let mut state = ReplicatedState::default();
        let commands = [
            WriteOp::bootstrap_acl(&token("first"), 0),
            WriteOp::AclSet { definition: token("second"), new: true },
            WriteOp::AclDelete { keys: vec![RecordKey::new(&"acl-token".into(), "second")] },
        ];
        let id = |index: u64| RequestId(Uuid::from_u128(index.into()));
        for (index, command) in (1..).zip(commands) {
            let command = LogCommand::new(Some(id(index)), &command);
            state.apply(index, &command, &mut ChangeSet::default()).unwrap();
        }
        let bootstrap = Operation::AclBootstrap { body: Default::default() };
        let login = Operation::AclLogin { body: Default::default() };
        let answered = |operation: &Operation| {
            let has_result = |index: &u64| earlier_result(&state, id(*index), operation).is_some();
            (1..=4).filter(has_result).collect::<Vec<_>>()
        };
        assert_eq!(answered(&bootstrap), [1]);
        assert_eq!(answered(&Operation::AclLogout), [3]);
        assert!(answered(&login).is_empty());
    }
}
