//! Sends requests to the leader, to the other servers of this datacenter, and to other datacenters.

use std::time::Duration;

use api::{
    acl::Authorizer,
    rpc::{
        Answer, Consistency, Operation, RpcError, RpcRequest,
        wire::{BodyDigest, decode_reply, encode_remote_request, encode_request},
    },
};
use futures::future::join_all;
use lan_agent::servers::link_client::RPC;
use raft::RaftLeader;
use tokio::time::{Instant, sleep_until, timeout_at};
use topology::{Datacenter, MemberProfile, NodeName, NodeRole};
use tracing::debug;
use transport::{
    LinkRequest, LinkTarget,
    error::{CallEffect, CallError},
};
use wan_federation::{
    DatacenterHealth, Envelope, Federation, ForwardError, Forwarded,
    protocol::{REFUSED_LEADERLESS, REFUSED_OUTCOME_UNKNOWN},
};

use super::{
    Context, primary,
    retry::{Attempts, RetryReason},
    stretched,
};

/// Timeout for servers of the same datacenter.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for another datacenter: [`PEER_TIMEOUT`] for its servers, and the same again for the
/// network.
pub(crate) const GATHER_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two attempts while a request is held.
const HOLD_INTERVAL: Duration = Duration::from_millis(100);

/// A longer reply is decoded on another thread, because inflating it would delay heartbeats.
const INFLATED_AT_ONCE_MAX: usize = 128 << 10;

/// By how much deflating shortens a list of instances.
const DEFLATE_RATIO: usize = 30;

impl Context {
    pub(crate) async fn forward_to_leader(
        &self,
        request: &RpcRequest,
        leader: &Option<RaftLeader>,
    ) -> Result<Answer, RetryReason> {
        let Some(leader) = leader else { return Err(RetryReason::LeaderChanged) };
        let target = LinkTarget::server(&self.home, &leader.name, leader.addr);
        let body = encode_request(request, Instant::now());
        let link_request = LinkRequest { kind: RPC, deadline: request.deadline, body };
        match self.link.call(&target, link_request).await {
            Ok(reply) => decode_reply(reply.body).map_err(RetryReason::from_answer),
            Err(CallError::Deadline { .. }) => Err(RetryReason::Failed(deadline_error(request))),
            // Don't retry: the leader would encode the same oversized answer again.
            Err(
                error @ (CallError::Rejected { .. }
                | CallError::TooLarge { .. }
                | CallError::ReplyTooLarge { .. }),
            ) => Err(RetryReason::Failed(RpcError::Failed(error.to_string()))),
            // A retry is safe because of the request ID.
            Err(error) => {
                debug!(%error, leader = %leader.name, "the leader did not respond");
                Err(error.effect().into())
            }
        }
    }

    /// Forwards a request to another datacenter, without a token that is only valid here.
    pub(crate) async fn forward(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RpcError> {
        let known_cluster = self.known_cluster_of(&dc);
        let request =
            &RpcRequest { known_cluster, ..self.without_local_token(request).into_owned() };
        let Some(federation) = &self.federation else {
            return Err(unknown_datacenter(dc, std::slice::from_ref(&self.home)));
        };
        let start = Instant::now();
        let known = self.remote_bodies.find(&dc, request);
        // Each mirror gets other changes.
        let may_shorten =
            request.operation.is_read_only() && !matches!(request.operation, Operation::Feed(_));
        let digest = may_shorten.then(|| known.as_ref().map(|it| it.digest).unwrap_or_default());
        // Boxed: it has some KiB, and each caller copies this future.
        let forwarded =
            match Box::pin(federation.forward(envelope(request, dc.clone(), digest))).await {
                Err(error) if is_transient(&error) && stretched::has_sites(federation, &dc) => {
                    return Box::pin(self.hold(federation, (request, start), dc, error)).await;
                }
                forwarded => forwarded,
            };
        let answer = match forwarded {
            Ok(forwarded) if forwarded.answer.len() > INFLATED_AT_ONCE_MAX => {
                let len = forwarded.answer.len();
                let decode = move || decode_answer(forwarded);
                Box::pin(self.queries.run(&Authorizer::unrestricted(), len * DEFLATE_RATIO, decode))
                    .await?
            }
            forwarded => result_of(request, forwarded, federation)?,
        };
        Ok(self.remote_bodies.complete(&dc, request, known, answer))
    }

    /// Repeats a request while a datacenter with sites elects a leader: it has probably just lost a site.
    /// Clients of locks take the first error for the loss of their lock. The request ID makes this safe.
    async fn hold(
        &self,
        federation: &Federation,
        (request, start): (&RpcRequest, Instant),
        dc: Datacenter,
        mut error: ForwardError,
    ) -> Result<Answer, RpcError> {
        let limit = self.timeouts.leader;
        let mut attempts = Attempts::new(request.operation.is_read_only());
        let mut until = Instant::now() + limit;
        let result = loop {
            let retry_at = Instant::now() + HOLD_INTERVAL;
            if retry_at >= until.min(request.deadline) || !federation.may_recover(&dc, limit) {
                break Err(error);
            }
            if may_have_applied(&error) {
                attempts.record(RetryReason::OutcomeUnknown)?;
            }
            sleep_until(retry_at).await;
            match federation
                .forward(envelope(&request.retried_after(start.elapsed()), dc.clone(), None))
                .await
            {
                Err(next) if is_transient(&next) => error = next,
                forwarded => break forwarded,
            }
            // A blocking query that has waited that long meets another election.
            if request.blocking.is_some() && retry_at.elapsed() >= limit {
                until = Instant::now() + limit;
            }
        };
        result_of(request, result, federation).map_err(|error| attempts.explain(error))
    }

    /// Sends a request to the other servers of this datacenter.
    pub(crate) async fn ask_local_servers(
        &self,
        request: &RpcRequest,
    ) -> Vec<(NodeName, Result<Answer, RpcError>)> {
        let members = self.pool.members();
        let me = self.raft.id();
        let servers = members.iter().map(|member| &member.profile);
        let peers = servers.filter(|it| it.role == NodeRole::Server && it.id.raft_id() != me);
        let ask =
            async |peer: &MemberProfile| (peer.name.clone(), self.ask_peer(peer, request).await);
        join_all(peers.map(ask)).await
    }

    /// Returns the other servers of this datacenter that are alive.
    pub(crate) fn live_peers(&self) -> Vec<MemberProfile> {
        let members = self.pool.members();
        let me = self.raft.id();
        let alive = members.iter().filter(|member| member.is_alive()).map(|member| &member.profile);
        alive.filter(|it| it.role == NodeRole::Server && it.id.raft_id() != me).cloned().collect()
    }

    /// Forwards a read to another datacenter. If this server has no route there, lets the other
    /// servers of this datacenter try.
    pub(crate) async fn forward_by_any_server(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RpcError> {
        let result = self.forward(request, dc).await;
        if let Err(RpcError::NoServer { .. } | RpcError::NoPath { .. }) = result {
            for peer in self.live_peers() {
                if let Ok(answer) = self.ask_peer(&peer, request).await {
                    return Ok(answer);
                }
            }
        }
        result
    }

    pub(crate) async fn ask_peer(
        &self,
        peer: &MemberProfile,
        request: &RpcRequest,
    ) -> Result<Answer, RpcError> {
        let failed = |reason: String| RpcError::Failed(reason);
        let link = peer.link.ok_or_else(|| failed("its link address is unknown".to_owned()))?;
        let target = LinkTarget::server(&self.home, &peer.name, link);
        let body = encode_request(request, Instant::now());
        let link_request = LinkRequest { kind: RPC, deadline: request.deadline, body };
        let reply = timeout_at(request.deadline, self.link.call(&target, link_request)).await;
        let reply = reply.map_err(|_| failed("no answer in time".to_owned()))?;
        decode_reply(reply.map_err(|error| failed(error.to_string()))?.body)
    }

    /// Returns the other datacenters, without those that left.
    pub(crate) fn remote_datacenters(&self) -> Vec<Datacenter> {
        let all = self.federation.iter().flat_map(Federation::datacenters).map(|(dc, _)| dc);
        all.filter(|dc| *dc != self.home).collect()
    }

    /// Returns whether an address in `retry_join_wan` has not answered yet. A single datacenter may list its own servers there.
    pub(crate) async fn has_unreached_wan_address(&self) -> bool {
        let Some(federation) = &self.federation else { return false };
        !federation.report().await.is_ok_and(|report| report.has_joined_all)
    }

    /// Returns whether a datacenter is marked as lost.
    pub(crate) fn is_lost(&self, dc: &Datacenter) -> bool {
        let mut known = self.federation.iter().flat_map(Federation::datacenters);
        known.any(|(name, verdict)| name == *dc && verdict.health == DatacenterHealth::Lost)
    }

    /// Sends a request to several datacenters in parallel.
    pub(crate) async fn ask_datacenters(
        &self,
        dcs: &[Datacenter],
        request: impl Fn(&Datacenter) -> RpcRequest,
    ) -> Vec<(Datacenter, Result<Answer, RpcError>)> {
        let one = async |dc: &Datacenter| {
            let request = request(dc);
            let response = timeout_at(request.deadline, self.forward(&request, dc.clone())).await;
            let late = |_| Err(RpcError::Deadline("no answer in time".to_owned()));
            (dc.clone(), response.unwrap_or_else(late))
        };
        join_all(dcs.iter().map(one)).await
    }
}

/// Returns whether another server or another leader may soon answer.
fn is_transient(error: &ForwardError) -> bool {
    matches!(
        error,
        ForwardError::Unreachable { .. }
            | ForwardError::Refused { code: REFUSED_LEADERLESS | REFUSED_OUTCOME_UNKNOWN, .. }
    )
}

fn may_have_applied(error: &ForwardError) -> bool {
    error.effect() == CallEffect::Unknown
        || matches!(error, ForwardError::Refused { code: REFUSED_OUTCOME_UNKNOWN, .. })
}

fn result_of(
    request: &RpcRequest,
    forwarded: Result<Forwarded, ForwardError>,
    federation: &Federation,
) -> Result<Answer, RpcError> {
    let forwarded = forwarded.map_err(|error| forward_error(request, error, federation));
    let is_known = |dc| federation.health(dc).is_some();
    let is_misspelled =
        request.dc.as_ref().is_some_and(|dc| *dc != federation.me().dc && !is_known(dc));
    decode_answer(if request.operation.is_for_primary() && !is_misspelled {
        forwarded.map_err(primary::unreachable_error)?
    } else {
        forwarded?
    })
}

pub(crate) fn envelope(
    request: &RpcRequest,
    dc: Datacenter,
    known_body: Option<BodyDigest>,
) -> Envelope {
    let any_server = request.operation.is_read_only() && request.consistency == Consistency::Stale;
    Envelope {
        dc,
        path: Vec::new(),
        deadline: request.deadline,
        request_id: request.request_id.0,
        read_only: request.operation.is_read_only(),
        blocking: request.blocking.is_some(),
        consistency: if any_server {
            wan_federation::EnvelopeConsistency::Any
        } else {
            wan_federation::EnvelopeConsistency::Leader
        },
        trace_id: request.trace_id.0,
        payload: encode_remote_request(request, Instant::now(), known_body),
    }
}

pub(crate) fn decode_answer(forwarded: Forwarded) -> Result<Answer, RpcError> {
    let Forwarded { answer, path } = forwarded;
    let mut answer = decode_reply(answer)?;
    answer.meta.path = path;
    Ok(answer)
}

/// Converts a forwarding error to the error of the request.
fn forward_error(request: &RpcRequest, error: ForwardError, federation: &Federation) -> RpcError {
    let reason = error.to_string();
    match error {
        ForwardError::Unreachable { effect: CallEffect::Unknown, .. }
            if !request.operation.is_read_only() =>
        {
            RpcError::Failed(format!("{reason}; the write may have been applied"))
        }
        ForwardError::UnknownDatacenter { dc } => {
            let known: Vec<_> = federation.datacenters().into_iter().map(|(dc, _)| dc).collect();
            unknown_datacenter(dc, &known)
        }
        ForwardError::Lost { dc, .. } | ForwardError::Unreachable { dc, .. } => {
            RpcError::NoServer { dc, reason }
        }
        ForwardError::Refused { code: REFUSED_LEADERLESS, .. } => RpcError::NoLeader,
        ForwardError::Deadline { .. } => RpcError::Deadline(reason),
        _ => RpcError::Failed(reason),
    }
}

/// Returns the error for a datacenter that is not among the `known` ones.
fn unknown_datacenter(dc: Datacenter, known: &[Datacenter]) -> RpcError {
    let known: Vec<&str> = known.iter().map(Datacenter::as_str).collect();
    let reason = format!("unknown datacenter {dc}; known datacenters: {}", known.join(", "));
    RpcError::NoPath { dc, reason }
}

pub(crate) fn deadline_error(request: &RpcRequest) -> RpcError {
    let what =
        if request.operation.is_read_only() { "no answer" } else { "no result of the write" };
    RpcError::Deadline(format!("{what} before the deadline"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_datacenter_error_lists_the_known_ones() {
        let [dc, one, two] = ["dc9", "dc1", "dc2"].map(|name| Datacenter::new(name).unwrap());
        let RpcError::NoPath { reason, .. } = unknown_datacenter(dc, &[one, two]) else { panic!() };
        assert_eq!(reason, "unknown datacenter dc9; known datacenters: dc1, dc2");
    }
}
