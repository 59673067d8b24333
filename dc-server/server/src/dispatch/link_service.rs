//! Handles requests that arrive over a server's link: requests of agents, and Raft messages.
//!
//! Every agent of the datacenter may send requests, exchange the roster, which admits it to the LAN
//! pool, and get the gossip keys, also if it is not a member yet. Only servers may send Raft messages and observations of other datacenters. The link
//! has already authenticated the sender.

use std::{net::SocketAddr, sync::Arc};

use api::rpc::{
    Operation, RpcRequest,
    span::SpanContext,
    wire::{decode_request_until, sender_span},
};
use bytes::Bytes;
use certs::identity::Identity;
use lan_agent::{
    pool::{JoinError, LanPool, gossip_keys::GOSSIP_KEYS, segments::LAN_SEGMENT_STATE},
    servers::{
        leader::{drained_heartbeat_payload, heartbeat_payload},
        link_client::{LAN_STATE, RPC},
    },
};
use primitives::msgpack;
use raft::{Raft, RaftMessageError};
use topology::{NodeRole, gossip::PeerCredentials};
use transport::{LinkRequest, PeerService, ReplyFuture, RequestKind, ServiceRejection};
use wan_federation::{Federation, protocol::OBSERVATIONS};

use crate::{
    cluster::bootstrap::agreement::{BOOTSTRAP, BootstrapAgreement},
    dispatch::{Dispatcher, route::Origin},
    failover::callers::completed_drain,
    query::link_replies::LinkReplies,
};

/// Request kinds of Raft messages.
const RAFT_KINDS: std::ops::RangeInclusive<u16> = 16..=31;

/// Refusal code: the server is not a member of the LAN pool, or is stopping.
const NOT_READY: u16 = ServiceRejection::SERVICE_MIN;

/// Refusal code: the request is reserved for servers.
const SERVERS_ONLY: u16 = ServiceRejection::SERVICE_MIN + 1;

/// Refusal code: unknown request kind.
const UNKNOWN_KIND: u16 = ServiceRejection::SERVICE_MIN + 2;

/// Refusal code: Raft rejected the message.
const RAFT_REJECTED: u16 = ServiceRejection::SERVICE_MIN + 3;

pub struct LinkService {
    pub dispatch: Arc<Dispatcher>,
    pub raft: Raft,
    pub pool: LanPool,
    pub agreement: BootstrapAgreement,
    /// `bootstrap_expect`.
    pub expect: Option<usize>,
    /// Receives the observations of other servers.
    pub federation: Option<Federation>,
    pub replies: LinkReplies,
}

impl PeerService for LinkService {
    fn call(&self, peer: Arc<Identity>, from: SocketAddr, request: LinkRequest) -> ReplyFuture {
        let from_server = peer.role == NodeRole::Server;
        match request.kind {
            RPC => self.answer_rpc(from_server, request),
            LAN_STATE => self.admit(&peer, request.body),
            LAN_SEGMENT_STATE => self.admit_to_segment(&peer, request.body),
            GOSSIP_KEYS => self.gossip_keys(&peer, from, &request),
            BOOTSTRAP | RequestKind(16..=31) if is_rejected(&self.pool) => {
                refuse(NOT_READY, "this server was rejected by the LAN pool")
            }
            BOOTSTRAP | OBSERVATIONS | RequestKind(16..=31) if !from_server => {
                refuse(SERVERS_ONLY, "only servers may send this request")
            }
            OBSERVATIONS => self.receive_observations(&peer, &request.body),
            BOOTSTRAP => {
                let agreement = self.agreement.clone();
                let raft = self.raft.clone();
                let expect = self.expect;
                Box::pin(async move { agreement.answer(&raft, expect, &request.body).await })
            }
            RequestKind(kind) if RAFT_KINDS.contains(&kind) => {
                let raft = self.raft.clone();
                Box::pin(async move { raft.handle(kind, request.body).await.map_err(rejected) })
            }
            RequestKind(kind) => refuse(
                UNKNOWN_KIND,
                format_args!("unknown request kind {kind}: upgrade this server"),
            ),
        }
    }

    fn datagram(&self, _peer: &Identity, _from: SocketAddr, _data: Bytes) {}

    fn heartbeat_payload(&self) -> Bytes {
        let is_drained =
            completed_drain(&self.raft.view().load(), &self.dispatch.context.home).is_some();
        match self.raft.leader() {
            Some(leader) if is_drained => drained_heartbeat_payload(&leader.name),
            leader => heartbeat_payload(leader.as_ref().map(|leader| &leader.name)),
        }
    }
}

impl LinkService {
    fn answer_rpc(&self, from_server: bool, request: LinkRequest) -> ReplyFuture {
        let dispatch = self.dispatch.clone();
        let replies = self.replies.clone();
        let sender = sender_span(&request.body);
        let answer = async move {
            let result = match decode_request_until(&request.body, request.deadline) {
                // Servers answer their own requests locally. A request from a server means that it
                // considers this one the leader.
                Ok(rpc) if from_server => dispatch.call(rpc, Origin::Follower).await,
                Ok(rpc) => dispatch.call_for_client(rpc).await,
                Err(error) => Err(error),
            };
            Ok(replies.encode(result).await)
        };
        Box::pin(SpanContext::scope(sender, answer))
    }

    /// Returns the gossip keys. The peer only needs its certificate to get them, because its own gossip keys may be outdated.
    fn gossip_keys(&self, peer: &Identity, from: SocketAddr, request: &LinkRequest) -> ReplyFuture {
        let dispatch = self.dispatch.clone();
        let offered = msgpack::decode(&request.body)
            .ok()
            .filter(|offer| peer.role == NodeRole::Client && dispatch.keyring.may_adopt(offer));
        let offering = offered.map(|offer| {
            // Several agents may share a certificate without a name.
            let agent = peer.node.as_ref().map_or(from.ip().to_string(), ToString::to_string);
            let operation = Operation::OfferGossipKeys { agent: agent.into(), offer };
            RpcRequest {
                deadline: request.deadline,
                ..dispatch.context.internal_request(operation)
            }
        });

        Box::pin(async move {
            if let Some(offering) = offering {
                let considered = dispatch.call(offering, Origin::Agent).await;
                considered.map_err(|error| ServiceRejection::new(NOT_READY, error))?;
            }
            let keys = dispatch.keyring.reported_gossip_keys().ok_or_else(|| {
                let reason = "no leader: this server does not know the valid gossip keys";
                ServiceRejection::new(NOT_READY, reason)
            })?;
            let encoded = msgpack::encode(&keys).map(Bytes::from);
            encoded.map_err(|error| ServiceRejection::new(NOT_READY, error))
        })
    }

    fn receive_observations(&self, peer: &Identity, body: &[u8]) -> ReplyFuture {
        let sender = self.federation.as_ref().zip(peer.node.as_ref());
        if sender.is_some_and(|(federation, node)| federation.receive_observations(node, body)) {
            Box::pin(std::future::ready(Ok(Bytes::new())))
        } else {
            refuse(
                NOT_READY,
                "observations not accepted: the WAN is disabled, or the server is too busy",
            )
        }
    }

    fn admit(&self, peer: &Identity, roster: Bytes) -> ReplyFuture {
        let pool = self.pool.clone();
        let peer = credentials(peer);
        Box::pin(async move {
            pool.admit(peer, roster).await.map_err(|error| ServiceRejection::new(NOT_READY, error))
        })
    }

    fn admit_to_segment(&self, peer: &Identity, roster: Bytes) -> ReplyFuture {
        let pool = self.pool.clone();
        let peer = credentials(peer);
        Box::pin(async move {
            let admitted = pool.admit_to_segment(peer, roster).await;
            admitted.map_err(|error| ServiceRejection::new(NOT_READY, error))
        })
    }
}

fn credentials(peer: &Identity) -> PeerCredentials {
    PeerCredentials { role: peer.role, node: peer.node.clone() }
}

/// Tells whether the LAN pool rejected this server. A rejected server may be a clone of another,
/// and must not vote in that server's name.
fn is_rejected(pool: &LanPool) -> bool {
    matches!(pool.join_error().as_deref(), Some(JoinError::Rejected(_)))
}

fn refuse(code: u16, reason: impl std::fmt::Display) -> ReplyFuture {
    Box::pin(std::future::ready(Err(ServiceRejection::new(code, reason))))
}

fn rejected(error: RaftMessageError) -> ServiceRejection {
    ServiceRejection::new(RAFT_REJECTED, error)
}
