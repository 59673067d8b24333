//! Answers requests about the federation, which combine data from several servers.
//!
//! ```text
//!   contacted server --+--> other servers of its datacenter: events    within PEER_TIMEOUT
//!                      +--> one server of each other datacenter         within GATHER_TIMEOUT
//!                             +--> its other servers: events
//! ```
//!
//! Servers that don't respond in time are listed in the answer.

use std::time::Duration;

use api::rpc::{
    Answer, AnswerMeta, AnswerOutcome, Blocking, Consistency, Operation, RpcError, RpcRequest,
    operation::FederationScope,
    wire::{decode_reply, encode_request},
};
use bytes::Bytes;
use futures::future::join_all;
use lan_agent::link_client::RPC;
use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout_at};
use topology::{Datacenter, MemberProfile, NodeName, NodeRole};
use wan_federation::Federation;

use super::{
    Dispatcher, LinkRequest, LinkTarget,
    hidden_names::{HIDDEN, hide_in_events, sees_all_services},
};
use crate::federation::{
    status::{LocalServerInfo, overview},
    timeline::MergedTimeline,
};

/// Timeout for servers of the same datacenter.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for another datacenter: [`PEER_TIMEOUT`] for its servers, and the same again for the
/// network.
pub(super) const GATHER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a blocking query checks for new results.
pub(super) const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

impl Dispatcher {
    /// Returns the state of all datacenters. A blocking query waits until the index differs from
    /// the given one.
    pub(super) async fn federation_status(&self, request: &RpcRequest) -> Result<Answer, RpcError> {
        let federation = self.require_federation()?;
        if let Some(blocking) = request.blocking {
            let (index, until) = self.wait_deadline(blocking);
            let mut changes = federation.changes();
            let changed = changes.wait_for(|now| *now != index);
            // After the timeout, the current state is returned.
            let _ = timeout_at(until, changed).await;
        }
        let report =
            federation.report().await.map_err(|error| RpcError::Failed(error.to_string()))?;
        let state = self.context.raft.view().load();
        let home = LocalServerInfo {
            me: federation.me().name.clone(),
            leader: self.context.raft.leader().map(|leader| leader.name),
            term: self.context.raft.term(),
            applied: self.context.raft.applied(),
            primary: self.context.datacenters.primary.current(),
            restored: match sees_all_services(&*self.authorize(request, self.home())?) {
                true => state.primary().restored().to_vec(),
                false => vec![HIDDEN.into(); state.primary().restored().len()],
            },
            in_drain: state
                .drains()
                .all()
                .filter(|it| it.is_active())
                .map(|it| it.datacenter.clone())
                .collect(),
        };
        self.federation_answer(
            report.index,
            &overview(federation.me(), &home, &report, &self.context.mirrors.ages()),
        )
    }

    /// Returns the events of all servers. A blocking query waits until the index differs from the
    /// given one.
    pub(super) async fn federation_timeline(
        &self,
        request: &RpcRequest,
        about: Option<&Datacenter>,
        scope: FederationScope,
    ) -> Result<Answer, RpcError> {
        let federation = self.require_federation()?;
        let waits = request.blocking.map(|blocking| self.wait_deadline(blocking));
        loop {
            let timeline =
                MergedTimeline::merge(self.gather(federation, request, scope).await?, about);
            let next = Instant::now() + FOLLOW_INTERVAL;
            match waits {
                Some((index, until)) if timeline.index() == index && next < until => {
                    sleep_until(next).await;
                }
                _ => return self.federation_answer(timeline.index(), &timeline),
            }
        }
    }

    async fn gather(
        &self,
        federation: &Federation,
        request: &RpcRequest,
        scope: FederationScope,
    ) -> Result<Vec<MergedTimeline>, RpcError> {
        let mut events =
            federation.events().await.map_err(|error| RpcError::Failed(error.to_string()))?;
        hide_in_events(&mut events, &*self.authorize(request, self.home())?);
        let local = MergedTimeline::from_server(federation.me(), events);
        let peers = async {
            match scope {
                FederationScope::Federation | FederationScope::Datacenter => {
                    self.ask_peers(federation.me(), request).await
                }
                FederationScope::Server => Vec::new(),
            }
        };
        let others = async {
            match scope {
                FederationScope::Federation => {
                    self.ask_remote_datacenters(federation, request).await
                }
                FederationScope::Datacenter | FederationScope::Server => Vec::new(),
            }
        };
        let (mut all, others) = tokio::join!(peers, others);
        all.push(local);
        all.extend(others);
        Ok(all)
    }

    async fn ask_peers(&self, me: &MemberProfile, request: &RpcRequest) -> Vec<MergedTimeline> {
        let deadline = request.deadline.min(Instant::now() + PEER_TIMEOUT);
        let request = timeline_request(request, None, FederationScope::Server, deadline);
        let answers = self.ask_local_servers(&request).await.into_iter();
        answers.map(|(name, answer)| decode_timeline(answer, &me.dc, Some(&name))).collect()
    }

    /// Sends a request to the other servers of this datacenter.
    pub(super) async fn ask_local_servers(
        &self,
        request: &RpcRequest,
    ) -> Vec<(NodeName, Result<Answer, RpcError>)> {
        let members = self.context.pool.members();
        let me = self.context.raft.id();
        let servers = members.iter().map(|member| &member.profile);
        let peers = servers.filter(|it| it.role == NodeRole::Server && it.id.raft_id() != me);
        let ask =
            async |peer: &MemberProfile| (peer.name.clone(), self.ask_peer(peer, request).await);
        join_all(peers.map(ask)).await
    }

    async fn ask_peer(
        &self,
        peer: &MemberProfile,
        request: &RpcRequest,
    ) -> Result<Answer, RpcError> {
        let failed = |reason: String| RpcError::Failed(reason);
        let link = peer.link.ok_or_else(|| failed("its link address is unknown".to_owned()))?;
        let target = LinkTarget::server(&self.context.datacenters.home, &peer.name, link);
        let body = encode_request(request, Instant::now());
        let link_request = LinkRequest { kind: RPC, deadline: request.deadline, body };
        let reply =
            timeout_at(request.deadline, self.context.link.call(&target, link_request)).await;
        let reply = reply.map_err(|_| failed("no answer in time".to_owned()))?;
        decode_reply(reply.map_err(|error| failed(error.to_string()))?.body)
    }

    /// Requests the events of all other datacenters, from one server each.
    async fn ask_remote_datacenters(
        &self,
        federation: &Federation,
        request: &RpcRequest,
    ) -> Vec<MergedTimeline> {
        let deadline = request.deadline.min(Instant::now() + GATHER_TIMEOUT);
        let request = |dc: &Datacenter| {
            timeline_request(request, Some(dc), FederationScope::Datacenter, deadline)
        };
        let answers = self.ask_datacenters(&self.remote_datacenters(federation), request).await;
        answers.into_iter().map(|(dc, response)| decode_timeline(response, &dc, None)).collect()
    }

    /// Returns the other datacenters, without those that left.
    pub(super) fn remote_datacenters(&self, federation: &Federation) -> Vec<Datacenter> {
        let all = federation.datacenters().into_iter().map(|(dc, _)| dc);
        all.filter(|dc| *dc != self.context.datacenters.home).collect()
    }

    /// Sends a request to several datacenters in parallel.
    pub(super) async fn ask_datacenters(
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

    /// Fails if the WAN is disabled.
    pub(super) fn require_federation(&self) -> Result<&Federation, RpcError> {
        let disabled =
            || RpcError::Bad("the WAN is disabled on this server: set ports.serf_wan".to_owned());
        self.context.federation.as_ref().ok_or_else(disabled)
    }

    /// Returns the index that the client has seen, and the end of the wait.
    pub(super) fn wait_deadline(&self, blocking: Blocking) -> (u64, Instant) {
        let blocking = self.timeouts.waits.clamp(blocking);
        (blocking.index, Instant::now() + blocking.wait)
    }

    pub(super) fn federation_answer(
        &self,
        index: u64,
        what: &impl Serialize,
    ) -> Result<Answer, RpcError> {
        let body = serde_json::to_vec(what).map_err(|error| RpcError::Failed(error.to_string()))?;
        let meta = AnswerMeta {
            index,
            known_leader: Some(self.context.raft.leader().is_some()),
            last_contact: self.context.raft.last_contact(),
            consistency: Consistency::Stale,
            ..AnswerMeta::default()
        };
        Ok(Answer { outcome: AnswerOutcome::Found, meta, body: Bytes::from(body) })
    }
}

fn timeline_request(
    request: &RpcRequest,
    dc: Option<&Datacenter>,
    scope: FederationScope,
    deadline: Instant,
) -> RpcRequest {
    RpcRequest {
        dc: dc.cloned(),
        consistency: Consistency::Stale,
        blocking: None,
        deadline,
        operation: Operation::FederationTimeline { about: None, scope },
        ..request.clone()
    }
}

/// Decodes a response. If it failed, the result lists the server or datacenter as missing.
fn decode_timeline(
    response: Result<Answer, RpcError>,
    dc: &Datacenter,
    server: Option<&NodeName>,
) -> MergedTimeline {
    let reason = match response {
        Ok(answer) => match serde_json::from_slice(&answer.body) {
            Ok(timeline) => return timeline,
            Err(error) => format!("invalid response: {error}"),
        },
        Err(error) => error.to_string(),
    };
    MergedTimeline::missing(dc.clone(), server.cloned(), reason)
}
