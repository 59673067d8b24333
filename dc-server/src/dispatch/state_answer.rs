//! Answers requests on this server, as the leader or as any server: one match for all operations.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::{
    acl::{Authorizer, Resource},
    catalog::{CatalogLookup, LookupSubject},
    discovery_chain::compile::check_entry,
    rpc::{
        Answer, AnswerMeta, Consistency, Operation, RpcError, RpcRequest,
        event::{EventError, UserEvent},
        import::ImportRequest,
    },
};
use lan_agent::pool::LanPoolError;
use raft::ReadConsistency;
use state::{
    ApplyResult, LogCommand, WriteOp, command::support::CommandGroup, primary::ReplicatedRecords,
    txn::TxnOutcome,
};
use topology::drain::DatacenterDrain;
use tracing::debug;

use super::{
    Context, Dispatcher, access::PermittedAnswer, primary, record_access, retry::RetryReason,
};
use crate::{
    blocking, failover::usage::is_internal_service, mirror, query, status, wan_coordinates,
};

/// In which role this server answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AnswerRole {
    Leader,
    AnyServer,
}

impl Dispatcher {
    /// Answers a request that any server can answer.
    pub(super) async fn answer_locally(&self, request: &RpcRequest) -> Result<Answer, RpcError> {
        let answered = self.answer_here(request, AnswerRole::AnyServer).await;
        answered.map_err(RetryReason::into_error)
    }

    /// Answers a request on this server, in the given role.
    pub(super) async fn answer_here(
        &self,
        request: &RpcRequest,
        role: AnswerRole,
    ) -> Result<Answer, RetryReason> {
        let Context { datacenters, federation, raft, pool, .. } = &self.context;
        let authorizer = self.authorize(request, &datacenters.home)?;
        // Boxed, except for frequent requests: the future of each request has room for all of these.
        Ok(match &request.operation {
            Operation::StatusLeader => status::leader(raft),
            Operation::StatusPeers => status::peers(raft),
            Operation::Datacenters => status::datacenters(&datacenters.home, federation.as_ref()),
            Operation::Segments => status::segments(pool),
            Operation::FallbackServers => status::fallback_servers(federation.as_ref()),
            Operation::CoordinateDatacenters => {
                wan_coordinates::answer(&datacenters.home, federation.as_ref())
            }
            Operation::FederationStatus | Operation::FederationTimeline { .. } => {
                Box::pin(self.read_federation(request, &authorizer)).await?
            }
            Operation::FederationRemove { dc, mode } => {
                Box::pin(self.remove_datacenter(dc, *mode)).await?
            }
            Operation::RemoteUsage { scope } => {
                let usage = Box::pin(self.remote_usage(request, *scope)).await;
                self.federation_answer(1, &usage)?
            }
            Operation::DrainStatus => Box::pin(self.drain_status(request, &authorizer)).await?,
            Operation::Union(union) => Box::pin(self.answer_union(request, union)).await?,
            Operation::EventFire(event) => Box::pin(self.fire(event)).await?,
            Operation::SignLeaf(leaf) => self.sign_leaf(request, leaf)?,
            operation if role == AnswerRole::AnyServer && !raft.ever_contacted() => {
                let reason = "this server has had no contact with a leader yet";
                debug!(?operation, reason, "stale read rejected");
                return Err(RpcError::NoLeader.into());
            }
            Operation::Snapshot(snapshot) => {
                Box::pin(self.answer_snapshot(request, snapshot)).await?
            }
            Operation::Keyring(keyring) => Box::pin(self.answer_keyring(request, keyring)).await?,
            Operation::Autopilot(autopilot) => {
                Box::pin(self.answer_autopilot(request, autopilot)).await?
            }
            Operation::Usage => Box::pin(self.usage(request)).await?,
            Operation::Readiness { dc } => {
                Box::pin(self.readiness(request, dc.as_ref(), &authorizer)).await?
            }
            Operation::HeldLocks { sessions_and_keys } => self.held_locks(sessions_and_keys)?,
            Operation::Import(ImportRequest::Authorship) => Box::pin(self.authorship()).await?,
            Operation::MeshTraffic => self.mesh_traffic(&authorizer)?,
            operation if operation.is_read_only() => self.read(request, authorizer, role).await?,
            Operation::SessionRenew { id } => self.renew_session(id, &authorizer).await?,
            _ => Box::pin(self.answer_write(request, &authorizer)).await?,
        })
    }

    /// Carries out a change, as the leader.
    async fn answer_write(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RetryReason> {
        Ok(match &request.operation {
            Operation::Drain(drain) => {
                Box::pin(self.change_drain(request, drain, authorizer)).await?
            }
            Operation::FailoverReturn { service } => Box::pin(self.permit_return(service)).await?,
            Operation::RaftChange(change) => Box::pin(self.change_raft(change)).await?,
            Operation::FederationPromote { .. } | Operation::FederationStepDown { .. } => {
                Box::pin(self.change_primary(request)).await?
            }
            Operation::AclWrite(_)
            | Operation::AclAgentToken { .. }
            | Operation::AclBootstrap { .. }
            | Operation::AclLogin { .. }
            | Operation::AclLogout => Box::pin(self.write_acl(request)).await?,
            Operation::CoordinateUpdate(update) => {
                Box::pin(self.context.coordinates.write(update.clone())).await?
            }
            Operation::CaChange(change) => Box::pin(self.change_ca(request, change)).await?,
            Operation::IntentionChange(change) => {
                Box::pin(self.change_intention(request, change, authorizer)).await?
            }
            Operation::ReportTraffic(report) => self.record_traffic(report)?,
            _ => self.write_state(request, authorizer).await?,
        })
    }

    async fn fire(&self, event: &UserEvent) -> Result<Answer, RpcError> {
        match self.context.pool.fire(event.clone()).await {
            Ok(()) => Ok(Answer::plain("true")),
            Err(error @ LanPoolError::Event(EventError::Busy)) => {
                Err(RpcError::Busy(error.to_string()))
            }
            Err(error @ LanPoolError::Event(_)) => Err(RpcError::Bad(error.to_string())),
            Err(error) => Err(RpcError::Failed(error.to_string())),
        }
    }

    async fn read_federation(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let read = async |request: &RpcRequest| match &request.operation {
            Operation::FederationTimeline { about, scope } => {
                self.federation_timeline(request, about.as_ref(), *scope).await
            }
            _ => self.federation_status(request).await,
        };
        let home = &self.context.datacenters.home;
        match self.while_permitted(request, home, authorizer, read(request)).await? {
            PermittedAnswer::Current(answer) => Ok(answer),
            PermittedAnswer::Outdated(_) => {
                read(&RpcRequest { blocking: None, ..request.clone() }).await
            }
        }
    }

    /// Writes a command to Raft for the request, as the leader.
    async fn write_state(
        &self,
        request: &RpcRequest,
        authorizer: &Authorizer,
    ) -> Result<Answer, RetryReason> {
        // Unknown sessions require no permission, so they must not be written to the log.
        if let Operation::SessionDestroy { id } = &request.operation
            && !self.has_session(id).await?
        {
            return Ok(Answer::plain("true"));
        }
        let _first_attempt = self.lock_attempts.begin(&request.operation).await;
        let op = self.command(request, authorizer).await?;
        query::check(&request.operation)?;
        let op = match self.permitted(op, authorizer).await? {
            Ok(op) => op,
            Err(denied) => {
                let denied = ApplyResult::Txn(Arc::new(denied));
                return Ok(self.queries.write_answer(&denied, authorizer)?);
            }
        };
        if let WriteOp::ConfigSet { definition, .. } = &op {
            // A new leader may not have all entries yet.
            self.context.raft.confirm_leadership(ReadConsistency::Lease).await?;
            let entries = self.context.raft.view().load().config_entries().clone();
            let (definition, home) = (definition.clone(), self.home().clone());
            let check = move || check_entry(&entries, &definition, &home).map_err(RpcError::Bad);
            self.queries.run_apart(authorizer, check).await?;
        }
        let epoch = self.write_epoch(&request.operation)?;
        let applied = self.write(request, &op, epoch).await?;
        primary::log_recovery(&request.operation, &op);
        Ok(self.queries.write_answer(&applied, authorizer)?)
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
        if let WriteOp::Txn { ops } = &op {
            let settings = self.context.acl.engine.settings();
            let checked = record_access::check_txn(authorizer, settings, state.catalog(), ops);
            return Ok(checked.map(|ops| WriteOp::Txn { ops }));
        }
        record_access::check_write(authorizer, &state, &op)?;
        Ok(Ok(op))
    }

    /// Writes a command through Raft, and returns its result. `epoch` is that of the primary
    /// datacenter, if this is the one and the write belongs there.
    pub(super) async fn write(
        &self,
        request: &RpcRequest,
        op: &WriteOp,
        epoch: Option<u64>,
    ) -> Result<ApplyResult, RetryReason> {
        query::check_room(&self.context.raft.view().load(), op)?;
        let command = LogCommand::new(Some(request.request_id), op);
        let is_dated = epoch.is_some() || command.group() == Some(CommandGroup::Acl);
        let written_ms = is_dated.then(|| self.unix_time_ms());
        let command = LogCommand { written_ms, epoch, author: request.author, ..command };
        match self.context.raft.write(command).await? {
            ApplyResult::PrimaryChanged => Err(RetryReason::LeaderChanged),
            applied => Ok(applied),
        }
    }

    /// Answers a read from the state of this server, with what the token may read.
    async fn read(
        &self,
        request: &RpcRequest,
        authorizer: Arc<Authorizer>,
        role: AnswerRole,
    ) -> Result<Answer, RetryReason> {
        let Context { datacenters, raft, .. } = &self.context;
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
        if matches!(&request.operation, Operation::MeshRead(read) if read.is_about_intentions()) {
            self.require_replicated(ReplicatedRecords::ConfigEntries)?;
        }
        // Pinned, because it is passed on several times.
        let read = pin!(self.read_state(request, &authorizer));
        let answer =
            match self.while_permitted(request, &datacenters.home, &authorizer, read).await? {
                PermittedAnswer::Current(answer) => answer,
                PermittedAnswer::Outdated(current) => {
                    Box::pin(self.read_without_blocking(request, &current)).await?
                }
            };
        if request.blocking.is_some() {
            // The query may have waited for minutes.
            confirm_leadership().await?;
        }
        self.record_lookup(request, &answer);
        let known_leader = Some(role == AnswerRole::Leader || raft.leader().is_some());
        let meta = AnswerMeta { known_leader, consistency: request.consistency, ..answer.meta };
        Ok(Answer { meta, ..answer })
    }

    async fn read_without_blocking(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        self.read_state(&RpcRequest { blocking: None, ..request.clone() }, authorizer).await
    }

    /// Records which datacenters' instances a lookup returned, while one of them is drained.
    fn record_lookup(&self, request: &RpcRequest, answer: &Answer) {
        let Operation::Lookup(CatalogLookup { subject, .. }) = &request.operation else { return };
        match subject {
            LookupSubject::Health { service, .. } if !is_internal_service(service) => {}
            LookupSubject::Query(_) => {}
            _ => return,
        }
        if !self.context.raft.view().load().drains().all().any(DatacenterDrain::is_active) {
            return;
        }
        let home = std::slice::from_ref(self.home());
        let served = if answer.meta.served.is_empty() { home } else { &answer.meta.served };
        served.iter().for_each(|dc| self.context.failover.usage().record_answer(dc));
    }

    async fn read_state(
        &self,
        request: &RpcRequest,
        authorizer: &Arc<Authorizer>,
    ) -> Result<Answer, RpcError> {
        let Context { raft, failover, pool, acl, .. } = &self.context;
        let (view, queries) = (raft.view(), &self.queries);
        let contact = || raft.last_contact();
        let blocking = request.blocking.map(|blocking| self.timeouts.waits.clamp(blocking));
        let seed = self.seeds.fetch_add(1, Ordering::Relaxed);
        Ok(match &request.operation {
            Operation::RaftConfiguration => {
                with_contact(status::configuration(raft, &pool.members()), contact())
            }
            Operation::Feed(feed) => {
                Box::pin(mirror::answer_feed(view, queries, feed, request, contact)).await?
            }
            Operation::FailoverExplain(explain) => {
                Box::pin(self.explain(request, explain, authorizer)).await?
            }
            Operation::Lookup(lookup) if self.may_fail_over(request, lookup, authorizer) => {
                let access = self.request_access(request, authorizer);
                Box::pin(failover.answer(lookup, None, &access, blocking, contact)).await?
            }
            Operation::Txn { ops } if !authorizer.is_unrestricted() => {
                let (last_contact, state) = (contact(), view.load());
                let settings = acl.engine.settings();
                let checked = record_access::check_txn(authorizer, settings, state.catalog(), ops);
                drop(state);
                let answer = match checked {
                    Ok(ops) => queries.read(view, &Operation::Txn { ops }, authorizer).await?,
                    Err(denied) => queries.read_txn_answer(&denied, authorizer),
                };
                with_contact(answer, last_contact)
            }
            operation @ (Operation::AclRead(_)
            | Operation::AclTemplatedPolicy(_)
            | Operation::AclResolve
            | Operation::AclReplicationStatus) => {
                blocking::wait_for_change(view, queries, operation, authorizer, blocking, seed)
                    .await?;
                Box::pin(self.read_acl(request, authorizer)).await?
            }
            operation => {
                blocking::answer(view, queries, operation, authorizer, blocking, seed, contact)
                    .await?
            }
        })
    }

    /// Tells whether a failover policy applies. A lookup that names a remote datacenter is only answered
    /// by that one, but a prepared query always applies its own failover settings. A hidden service
    /// does not fail over, because that would reveal that it exists.
    fn may_fail_over(
        &self,
        request: &RpcRequest,
        lookup: &CatalogLookup,
        authorizer: &Authorizer,
    ) -> bool {
        let may_apply = match &lookup.subject {
            LookupSubject::Query(_) => true,
            LookupSubject::Service(service) | LookupSubject::Health { service, .. } => {
                request.dc.is_none() && authorizer.may_read(Resource::Service, service)
            }
            _ => request.dc.is_none(),
        };
        may_apply && self.context.failover.applies_to(lookup)
    }
}

fn with_contact(answer: Answer, last_contact: Duration) -> Answer {
    Answer { meta: AnswerMeta { last_contact, ..answer.meta }, ..answer }
}
