//! Reads of the replicated state: confirms the leadership, waits for changes, and checks the token again.

use std::{pin::pin, sync::Arc, time::Duration};

use api::{
    acl::Authorizer,
    catalog::{CatalogLookup, LookupSubject},
    rpc::{
        Answer, AnswerMeta, Blocking, Consistency, FailoverExplain, FeedRequest, Operation,
        RecordRead, RpcError, RpcRequest, TxnOp,
    },
};
use raft::ReadConsistency;

use super::{Dispatcher, handlers::AnswerRole, record_access};
use crate::{
    acl::requests::AclQuery,
    cluster::status,
    context::{Context, access::PermittedAnswer, retry::RetryReason},
    failover::LookupCaller,
    federation::mirror,
    query::blocking,
};

#[derive(Clone, Copy)]
pub(super) enum StateRead<'a> {
    /// [`crate::query`] has the answer.
    Records,
    Lookup(&'a CatalogLookup),
    Txn(&'a [TxnOp]),
    Acl(AclQuery<'a>),
    RaftConfiguration,
    Feed(&'a FeedRequest),
    Explain(&'a FailoverExplain),
}

impl Dispatcher {
    /// Answers a read from the state of this server, with what the token may read.
    pub(super) async fn read(
        &self,
        request: &RpcRequest,
        wanted: StateRead<'_>,
        authorizer: &Arc<Authorizer>,
        role: AnswerRole,
    ) -> Result<Answer, RetryReason> {
        let Context { home, raft, .. } = &*self.context;
        let confirm_leadership = async || match (role, request.consistency) {
            (AnswerRole::AnyServer, _) => Ok(()),
            (AnswerRole::Leader, Consistency::Consistent) => {
                raft.confirm_leadership(ReadConsistency::Index).await
            }
            (AnswerRole::Leader, Consistency::Default | Consistency::Stale) => {
                raft.confirm_leadership(ReadConsistency::Lease).await
            }
        };

        confirm_leadership().await?;
        if matches!(&request.operation, Operation::Read(RecordRead::MeshRead(read)) if read.is_about_intentions())
        {
            self.context.require_intentions()?;
        }

        let was_partial = self.context.lost_records(request.known_cluster).is_some();
        // The future is pinned here so that the calls below pass on a reference instead of copying it.
        let read = pin!(self.read_state(request, wanted, authorizer));
        let mut answer = match self.context.while_permitted(request, home, authorizer, read).await?
        {
            PermittedAnswer::Current(answer) => answer,
            PermittedAnswer::Outdated(current) => {
                let request = Box::new(RpcRequest { blocking: None, ..request.clone() });
                Box::pin(self.read_state(&request, wanted, &current)).await?
            }
        };

        if request.blocking.is_some() {
            // Confirm the leadership again, because a blocking query may have waited for minutes.
            confirm_leadership().await?;
        }

        self.context.check_empty_state(request, Some(&answer))?;
        // A restore may have ended, or a rebuild may have been detected, during the read. So the
        // answer is partial if records were missing before or after it.
        answer.meta.partial =
            was_partial || self.context.lost_records(request.known_cluster).is_some();
        self.lookups.record_last_answer(request, &answer);
        let known_leader = Some(role == AnswerRole::Leader || raft.leader().is_some());
        let meta = AnswerMeta { known_leader, consistency: request.consistency, ..answer.meta };
        Ok(Answer { meta, ..answer })
    }

    async fn read_state(
        &self,
        request: &RpcRequest,
        wanted: StateRead<'_>,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let Context { raft, pool, acl, queries, timeouts, .. } = &*self.context;
        let view = raft.view();
        let operation = &request.operation;
        let contact = || raft.last_contact();
        let blocking = timeouts.waits.apply(request);
        let seed = self.context.next_seed();

        Ok(match wanted {
            StateRead::RaftConfiguration => {
                with_contact(status::configuration(raft, &pool.members()), contact())
            }
            StateRead::Feed(feed) => {
                self.confirmation.check_feed()?;
                Box::pin(mirror::answer_feed(view, queries, feed, request, contact)).await?
            }
            StateRead::Explain(explain) => {
                Box::pin(self.failover.forecasts.explain(request, explain, authorizer)).await?
            }
            StateRead::Lookup(lookup)
                if self.lookups.may_fail_over(request, lookup, authorizer) =>
            {
                Box::pin(self.fail_over(request, lookup, authorizer, blocking)).await?
            }
            StateRead::Lookup(
                lookup @ CatalogLookup { subject: LookupSubject::Health { .. }, .. },
            ) if blocking.is_some() => {
                Box::pin(self.wait_without_policy(request, lookup, authorizer, blocking)).await?
            }
            StateRead::Txn(ops) if !authorizer.is_unrestricted() => {
                let last_contact = contact();
                let state = view.load();
                let checked =
                    record_access::check_txn(authorizer, acl.settings(), state.catalog(), ops);
                drop(state);
                let answer = match checked {
                    Ok(ops) => queries.read(view, &Operation::Txn { ops }, authorizer).await?,
                    Err(denied) => queries.read_txn_answer(&denied, authorizer),
                };
                with_contact(answer, last_contact)
            }
            StateRead::Acl(query) => {
                blocking::wait_for_change(view, queries, operation, authorizer, blocking, seed)
                    .await?;
                Box::pin(self.acl.read(request, query, authorizer)).await?
            }
            StateRead::Records | StateRead::Lookup(_) | StateRead::Txn(_) => {
                blocking::answer(view, queries, operation, authorizer, blocking, seed, contact)
                    .await?
            }
        })
    }

    async fn fail_over(
        &self,
        request: &RpcRequest,
        lookup: &CatalogLookup,
        authorizer: &Arc<Authorizer>,
        blocking: Option<Blocking>,
    ) -> Result<Answer, RpcError> {
        let access = self.context.request_access(request, authorizer);
        let caller = LookupCaller { remote: None, agent: request.agent, access: &access };
        let contact = || self.context.raft.last_contact();
        self.lookups.answer(lookup, caller, blocking, contact).await
    }

    /// Answers a blocking lookup of a service that has no failover policy. The wait also ends when the service gets a policy.
    async fn wait_without_policy(
        &self,
        request: &RpcRequest,
        lookup: &CatalogLookup,
        authorizer: &Arc<Authorizer>,
        blocking: Option<Blocking>,
    ) -> Result<Answer, RpcError> {
        let Context { raft, queries, .. } = &*self.context;
        let seed = self.context.next_seed();
        let contact = || raft.last_contact();
        let operation = &request.operation;
        tokio::select! {
            biased;
            () = self.lookups.wait_for_policy(request, lookup, authorizer) => {}
            answer = blocking::answer(raft.view(), queries, operation, authorizer, blocking, seed, contact) => {
                return answer;
            }
        }
        Box::pin(self.fail_over(request, lookup, authorizer, None)).await
    }
}

fn with_contact(answer: Answer, last_contact: Duration) -> Answer {
    Answer { meta: AnswerMeta { last_contact, ..answer.meta }, ..answer }
}
