//! Which feature answers which operation on this server. An operation without a handler does not compile.

use std::sync::Arc;

use api::{
    acl::Authorizer,
    rpc::{
        Answer, Operation as Op, RpcError, RpcRequest, import::ImportRequest, mesh::TrafficReport,
    },
};
use futures::{TryFutureExt, future::BoxFuture};
use host::blocking::in_place;
use raft::ReadConsistency;
use topology::{Datacenter, Primary};

use self::Handler::{Read, Ready, Write};
use super::{Dispatcher, state_read::StateRead};
use crate::{
    acl::requests::{AclChange, AclQuery},
    cluster::status,
    context::{
        Context, json,
        primary::PrimaryChange::{self, Promote},
        retry::RetryReason,
    },
    federation::{
        coordinates,
        primary::left_behind,
        requests::{
            FederationRead::{Status, Timeline},
            datacenters, fallback_servers,
        },
    },
};

/// In which role this server answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AnswerRole {
    Leader,
    AnyServer,
}

/// An authorized request.
#[derive(Clone, Copy)]
struct Call<'a> {
    request: &'a RpcRequest,
    token: &'a Arc<Authorizer>,
    has_no_state: bool,
}

enum Handler<'a> {
    Ready(Answer),
    Read(StateRead<'a>),
    /// One Raft command.
    Write,
    /// The future is boxed, because the future of every request would otherwise be as large as that of the largest handler.
    Feature(BoxFuture<'a, Result<Answer, RetryReason>>),
}

impl Dispatcher {
    /// Answers a request on this server, in the given role.
    pub(super) async fn answer_here(
        &self,
        request: &RpcRequest,
        role: AnswerRole,
    ) -> Result<Answer, RetryReason> {
        let Context { home, raft, acl, .. } = &*self.context;
        // A new leader may not have applied the latest changes of tokens yet.
        if role == AnswerRole::Leader && acl.settings().enabled && raft.applied_own_term().is_none()
        {
            raft.confirm_leadership(ReadConsistency::Lease).await?;
        }
        if self.context.brings_evidence(request) {
            if raft.is_leader() {
                Box::pin(self.context.record_rebuild(request)).await?;
            } else {
                Box::pin(self.context.report_rebuild(request)).await;
            }
        }

        let authorizer = self.context.authorize(request, home)?;
        // Before its first contact with a leader, a server only answers what needs no replicated state.
        let has_no_state = role == AnswerRole::AnyServer && !raft.ever_contacted();
        let handler = self.handler(Call { request, token: &authorizer, has_no_state })?;
        self.context.check_empty_state(request, None)?;
        match handler {
            Ready(answer) => Ok(answer),
            Read(wanted) => self.read(request, wanted, &authorizer, role).await,
            Write => Box::pin(self.write_state(request, &authorizer)).await,
            Handler::Feature(answer) => answer.await,
        }
    }

    /// Returns the handler of an operation that needs no replicated state, or else asks [`Self::state_handler`].
    fn handler<'a>(&'a self, call: Call<'a>) -> Result<Handler<'a>, RpcError> {
        let Call { request, token, has_no_state } = call;
        let Self { cluster, failover, federation, mesh, .. } = self;
        let Context { home, raft, pool, federation: wan, .. } = &*self.context;
        let gather = |wanted| run(federation.read(request, token, wanted));
        let exchange = |new, digest, scope| run(self.context.answer_actions(new, digest, scope));

        Ok(match &request.operation {
            Op::StatusLeader => Ready(status::leader(raft)),
            Op::StatusPeers => Ready(status::peers(raft)),
            Op::Segments => Ready(json(&pool.segments())),
            Op::Datacenters => Ready(datacenters(home, wan.as_ref())),
            Op::FallbackServers => Ready(fallback_servers(wan.as_ref())),
            Op::CoordinateDatacenters => Ready(coordinates::answer(home, wan.as_ref())),
            Op::FederationStatus => gather(Status),
            Op::FederationTimeline { about, scope, latest } => {
                gather(Timeline { about: about.as_ref(), scope: *scope, latest: *latest })
            }
            Op::StatusReport { scope } => run(self.answer_report(request, token, *scope)),
            Op::AskedLookups => Ready(in_place(|| json(&self.lookups.asked_lookups()))),
            Op::FederationDiagnose { addresses } => run(federation.diagnose(request, addresses)),
            Op::FederationRemove { dc, mode } => run(federation.remove(request, dc, *mode)),
            Op::RemoteUsage { scope } => run(failover.usage.answer_usage(request, *scope)),
            Op::ExchangeActions { actions, digest, scope } => exchange(actions, *digest, *scope),
            Op::DrainStatus => run(failover.drains.drain_status(request, token)),
            Op::Union(union) => run(self.answer_union(request, union)),
            Op::EventFire(event) => run(cluster.fire(event)),
            Op::SignLeaf(leaf) => Ready(mesh.sign_leaf(request, leaf)?),
            _ if has_no_state => return Err(RpcError::NoLeader),
            _ => self.state_handler(call)?,
        })
    }

    fn state_handler<'a>(&'a self, call: Call<'a>) -> Result<Handler<'a>, RpcError> {
        let Call { request, token, .. } = call;
        let Self { acl, cluster, failover, federation, mesh, sessions, snapshots, .. } = self;
        let change_primary = |change| run(federation.change_primary(request, change));

        Ok(match &request.operation {
            Op::Read(_) => Read(StateRead::Records),
            Op::Txn { ops } if request.operation.is_read_only() => Read(StateRead::Txn(ops)),
            Op::ReportMergedTokens { .. } => Write,
            Op::Import(ImportRequest::Authorship) => run(snapshots.authorship()),
            Op::Write(_) | Op::Txn { .. } | Op::SessionCreate(_) | Op::Import(_) => Write,
            Op::Lookup(lookup) => Read(StateRead::Lookup(lookup)),
            Op::SessionRenew { id } => run(sessions.renew_session(id, token)),
            Op::LeaseRenew { name } => run(self.confirmation.renew_lease(name)),
            Op::AclRead(wanted) => Read(StateRead::Acl(AclQuery::Records(wanted))),
            Op::AclTemplatedPolicy(it) => Read(StateRead::Acl(AclQuery::TemplatedPolicy(it))),
            Op::AclResolve => Read(StateRead::Acl(AclQuery::Permissions)),
            Op::AclReplicationStatus => Read(StateRead::Acl(AclQuery::Replication)),
            Op::AclWrite(change) => run(acl.write(request, AclChange::Record(change))),
            Op::AclAgentToken { node } => run(acl.write(request, AclChange::AgentToken(node))),
            Op::AclBootstrap { body } => run(acl.write(request, AclChange::Bootstrap(body))),
            Op::AclLogin { body } => run(acl.write(request, AclChange::Login(body))),
            Op::AclLogout => run(acl.write(request, AclChange::Logout)),
            Op::RaftConfiguration => Read(StateRead::RaftConfiguration),
            Op::RaftChange(change) => run(cluster.change_raft(change)),
            Op::Autopilot(autopilot) => run(cluster.answer_autopilot(request, autopilot)),
            Op::Usage => run(cluster.usage(request)),
            Op::CoordinateUpdate(update) => run(cluster.coordinates.write(update.clone())),
            Op::Keyring(keyring) => run(self.keyring.answer(request, keyring)),
            Op::Snapshot(snapshot) => run(snapshots.answer(request, snapshot)),
            Op::RebuildStatus { instances } => run(cluster.rebuild_status(request, instances)),
            Op::OfferGossipKeys { agent, offer } => run(self.keyring.consider_offer(agent, offer)),
            Op::AcceptWarning { warning } => run(cluster.accept_warning(request, *warning)),
            Op::Feed(feed) => Read(StateRead::Feed(feed)),
            Op::FederationPromote { force } => change_primary(Promote { force: *force }),
            Op::FederationStepDown { epoch, dc } => change_primary(step_down(*epoch, dc)),
            Op::PromotionCheck => run(left_behind::answer(&self.context, token)),
            Op::PrimaryHoldings { primary } => run(left_behind::holdings(&self.context, primary)),
            Op::FailoverExplain(explain) => Read(StateRead::Explain(explain)),
            Op::FailoverReturn { service } => run(failover.returns.permit_return(request, service)),
            Op::Readiness { dc, findings } => {
                run(failover.readiness.answer(request, dc.as_ref(), *findings, token))
            }
            Op::HeldLocks { sessions_and_keys: pairs } => Ready(failover.usage.held_locks(pairs)?),
            Op::Drain(drain) => run(failover.drains.change_drain(request, drain, token)),
            Op::ReportCallers(report) => Ready(failover.usage.record_callers(report)),
            Op::CaChange(change) => run(mesh.change_ca(request, change)),
            Op::IntentionChange(change) => run(mesh.change_intention(request, change, token)),
            Op::ReportTraffic(report) => Ready(self.record_traffic(report, token)?),
            Op::Signals(signal) => run(failover.signals.answer_signals(request, signal, token)),
            Op::MeshTraffic => Ready(mesh.mesh_traffic(token)?),
            Op::StatusLeader
            | Op::StatusPeers
            | Op::Segments
            | Op::Datacenters
            | Op::FallbackServers
            | Op::CoordinateDatacenters
            | Op::FederationStatus
            | Op::FederationTimeline { .. }
            | Op::StatusReport { .. }
            | Op::AskedLookups
            | Op::FederationDiagnose { .. }
            | Op::FederationRemove { .. }
            | Op::RemoteUsage { .. }
            | Op::ExchangeActions { .. }
            | Op::DrainStatus
            | Op::Union(_)
            | Op::EventFire(_)
            | Op::SignLeaf(_) => unreachable!("`handler` answers these"),
        })
    }

    fn record_traffic(
        &self,
        report: &TrafficReport,
        token: &Authorizer,
    ) -> Result<Answer, RpcError> {
        let recorded = self.mesh.record_traffic(report);
        // The errors of a valid report count even if other reports have filled the table of traffic.
        if matches!(recorded, Ok(_) | Err(RpcError::Busy(_))) {
            self.failover.signals.record_errors(report, token);
        }
        recorded
    }
}

fn run<'a, E: Into<RetryReason> + 'a>(
    answer: impl Future<Output = Result<Answer, E>> + Send + 'a,
) -> Handler<'a> {
    Handler::Feature(Box::pin(answer.err_into()))
}

fn step_down(epoch: u64, dc: &Datacenter) -> PrimaryChange {
    PrimaryChange::StepDown(Primary { epoch, dc: dc.clone() })
}
