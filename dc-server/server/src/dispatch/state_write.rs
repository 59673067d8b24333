//! Writes that become one Raft command: keys, sessions, the catalog, configuration entries and queries.

use std::sync::Arc;

use api::{
    acl::Authorizer,
    config_entry::{SERVICE_ROUTER, SERVICE_SPLITTER},
    discovery_chain::compile::{EntryChange, check_change},
    rpc::{Answer, Operation, RecordWrite, RpcError, RpcRequest},
};
use raft::ReadConsistency;
use state::{ApplyResult, WriteOp, txn::TxnOutcome};

use super::{Dispatcher, record_access};
use crate::{context::retry::RetryReason, query, replication};

impl Dispatcher {
    /// Writes a command to Raft for the request, as the leader.
    pub(super) async fn write_state(
        &self,
        request: &RpcRequest,
        authorizer: &Authorizer,
    ) -> Result<Answer, RetryReason> {
        // Unknown sessions require no permission, so they must not be written to the log.
        if let Operation::Write(RecordWrite::SessionDestroy { id }) = &request.operation
            && !self.sessions.has_session(id).await?
        {
            return Ok(Answer::plain("true"));
        }

        let _first_attempt = self.sessions.lock_attempts.begin(&request.operation).await;
        let op = self.command(request, authorizer).await?;
        query::check(&request.operation)?;
        let op = match self.permitted(op, authorizer).await? {
            Ok(op) => op,
            Err(denied) => {
                let denied = ApplyResult::Txn(Arc::new(denied));
                return Ok(self.context.queries.write_answer(&denied, authorizer)?);
            }
        };

        self.check_routing(&op, authorizer).await?;

        replication::joining::check_recovered(&self.context.raft.view().load(), &op)?;
        let epoch = self.context.write_epoch(&request.operation)?;
        let applied = self.context.write(request, &op, epoch).await?;
        replication::log_recovery(&request.operation, &op);
        Ok(self.context.queries.write_answer(&applied, authorizer)?)
    }

    /// Rejects a change of a configuration entry that would leave a routing rule without effect.
    async fn check_routing(
        &self,
        op: &WriteOp,
        authorizer: &Authorizer,
    ) -> Result<(), RetryReason> {
        let (kind, name, definition) = match op {
            WriteOp::ConfigSet { definition, .. } => {
                (&definition.kind, &definition.name, Some(definition))
            }
            WriteOp::ConfigDelete { kind, name, .. } => (kind, name, None),
            _ => return Ok(()),
        };
        let change =
            EntryChange { kind: kind.clone(), name: name.clone(), definition: definition.cloned() };

        // A new leader may not have all entries yet.
        self.context.raft.confirm_leadership(ReadConsistency::Lease).await?;
        let entries = self.context.raft.view().load().config_entries().clone();
        let home = self.context.home.clone();
        let check = move || {
            let rules = entries.of_kind(SERVICE_ROUTER).chain(entries.of_kind(SERVICE_SPLITTER));
            let routed = rules.map(|entry| &entry.definition.name);
            check_change(&entries, routed, &change, &home).map_err(RpcError::Bad)
        };
        Ok(self.context.queries.run_apart(authorizer, check).await?)
    }

    /// Checks the permission for a write that depends on records. Returns the write as it may be
    /// applied, or why a transaction is denied.
    async fn permitted(
        &self,
        op: WriteOp,
        authorizer: &Authorizer,
    ) -> Result<Result<WriteOp, TxnOutcome>, RetryReason> {
        if authorizer.is_unrestricted() {
            return Ok(Ok(op));
        }
        // A new leader may not have all records yet.
        self.context.raft.confirm_leadership(ReadConsistency::Lease).await?;
        let state = self.context.raft.view().load();
        let settings = self.context.acl.settings();
        if let WriteOp::Txn { ops } = &op {
            let checked = record_access::check_txn(authorizer, settings, state.catalog(), ops);
            return Ok(checked.map(|ops| WriteOp::Txn { ops }));
        }
        record_access::check_write(authorizer, settings, &state, &op)?;
        Ok(Ok(op))
    }

    /// Returns the command that a request writes to Raft.
    async fn command(
        &self,
        request: &RpcRequest,
        authorizer: &Authorizer,
    ) -> Result<WriteOp, RpcError> {
        let convert = |operation: &Operation| {
            let op = WriteOp::from_operation(operation)?;
            op.ok_or_else(|| RpcError::Bad("not a request for the state".to_owned()))
        };

        match &request.operation {
            Operation::SessionCreate(definition) => {
                let id = self.sessions.new_session_id(request.request_id);
                let state = self.context.raft.view().load();
                let definition = definition.clone();
                if state.checks_following(&definition).next().is_some() {
                    return Ok(WriteOp::SessionCreateWithChecks { id, definition });
                }
                Ok(WriteOp::SessionCreate { id, definition })
            }
            Operation::ReportMergedTokens { accessors } => {
                Ok(WriteOp::ReportMergedTokens { accessors: accessors.clone() })
            }
            // Converting these writes compiles their regular expressions, which is too slow for the threads that serve requests.
            operation @ (Operation::Write(RecordWrite::ConfigSet { .. })
            | Operation::Write(RecordWrite::QuerySet { .. })) => {
                let operation = operation.clone();
                Box::pin(self.context.queries.run_apart(authorizer, move || convert(&operation)))
                    .await
            }
            operation => convert(operation),
        }
    }
}
