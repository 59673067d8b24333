//! Handles requests from servers of other datacenters.
//!
//! An envelope is checked before its payload is used: it must be for this datacenter, it must not
//! have been here before, and it must come from the datacenter that its path names last. The
//! certificate of one datacenter can't speak for another. Envelopes for other datacenters are only
//! forwarded if the sender asks for that ([`crate::forward::relay`]).

use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use certs::identity::Identity;
use tokio::sync::{mpsc, oneshot};
use topology::{
    Datacenter, MemberProfile, NodeRole,
    drain::DatacenterDrain,
    gossip::{ClusterConflict, DatacenterRemoval},
};
use tracing::debug;
use transport::{LinkRequest, PeerService, ReplyFuture, RequestKind, ServiceRejection};

use crate::{
    BoxedFuture,
    forward::{Forwarder, attempt::ForwardAction, relay::RelayReply},
    metrics::FederationMetrics,
    pool::inbox::Message,
    protocol::{
        ENVELOPE, FULL_STATE, GOSSIP_PACKET, MATRIX_ROW, REFUSED_CLUSTER, REFUSED_ENVELOPE,
        REFUSED_KIND, REFUSED_PATH, REFUSED_REMOVED, REFUSED_UNAVAILABLE, RELAY,
        envelope::Envelope, heartbeat::Heartbeat,
    },
    routing::state::FederationState,
};

/// What the federation needs from the server that it runs in.
pub trait FederationHandler: Send + Sync + 'static {
    /// Answers a request from another datacenter, by the envelope's deadline. The future is dropped
    /// when the sender cancels.
    fn answer(
        &self,
        from: Arc<Identity>,
        envelope: Envelope,
    ) -> BoxedFuture<Result<Bytes, ServiceRejection>>;

    /// Answers a client agent of another datacenter, by the request's deadline.
    fn answer_client(
        &self,
        _from: Arc<Identity>,
        _request: LinkRequest,
    ) -> BoxedFuture<Result<Bytes, ServiceRejection>> {
        Box::pin(std::future::ready(Err(ServiceRejection::new(
            REFUSED_KIND,
            "only servers can send this request",
        ))))
    }

    /// Returns the payload of the next heartbeat. Must not block.
    fn heartbeat(&self) -> Heartbeat;

    /// Returns the drains that this datacenter knows. Must not block.
    fn drains(&self) -> Vec<DatacenterDrain> {
        Vec::new()
    }

    /// Returns how far the mirrors of other datacenters are behind. Must not block.
    fn mirror_lags(&self) -> BTreeMap<Datacenter, Duration> {
        BTreeMap::new()
    }

    /// Returns the servers of the LAN pool. Those with a WAN address are joined to the WAN pool.
    fn lan_servers(&self) -> Vec<MemberProfile>;
}

/// Receives requests and datagrams from the link.
pub(crate) struct InboundService {
    pub(crate) dc: Datacenter,
    pub(crate) handler: Arc<dyn FederationHandler>,
    pub(crate) inbox: mpsc::Sender<Message>,
    pub(crate) state: FederationState,
    pub(crate) metrics: Arc<FederationMetrics>,
    /// Forwards envelopes for other datacenters.
    pub(crate) forwarder: Arc<Forwarder>,
}

impl InboundService {
    fn answer_envelope(&self, peer: Arc<Identity>, request: &LinkRequest) -> ReplyFuture {
        match self.read_envelope(&peer, request, ForwardAction::Answer) {
            Ok(envelope) => {
                self.metrics.answered.increment(1);
                self.handler.answer(peer, envelope)
            }
            Err(refusal) => self.refuse(refusal),
        }
    }

    fn relay_envelope(&self, peer: Arc<Identity>, request: &LinkRequest) -> ReplyFuture {
        let envelope = match self.read_envelope(&peer, request, ForwardAction::Relay) {
            Ok(envelope) => envelope,
            Err(refusal) => return self.refuse(refusal),
        };
        let forwarder = self.forwarder.clone();
        let metrics = self.metrics.clone();
        Box::pin(async move {
            let relayed = forwarder.relay(&peer, envelope).await;
            metrics.relayed(relayed.as_ref());
            relayed.map(|relayed| RelayReply::encode(&relayed))
        })
    }

    /// Decodes an envelope and checks whether it is accepted.
    fn read_envelope(
        &self,
        peer: &Identity,
        request: &LinkRequest,
        action: ForwardAction,
    ) -> Result<Envelope, ServiceRejection> {
        let envelope = Envelope::decode(&request.body, request.deadline)
            .map_err(|error| ServiceRejection::new(REFUSED_ENVELOPE, error))?;
        check_envelope(&self.dc, peer, &envelope, action).inspect_err(|refusal| {
            let trace = envelope.trace_id.as_simple();
            let reason = &refusal.message;
            debug!(%trace, %peer, reason, "envelope rejected");
        })?;
        Ok(envelope)
    }

    fn refuse(&self, refusal: ServiceRejection) -> ReplyFuture {
        self.metrics.answer_refused.increment(1);
        refuse(refusal)
    }

    /// Rejects servers of removed datacenters, except those of the own one.
    fn refuse_removed(&self, peer: &Identity) -> Option<ServiceRejection> {
        let removals = self.state.removals.load();
        let removal =
            removals.iter().find(|removal| removal.dc == peer.dc && !removal.is_lifted)?;
        (peer.dc != self.dc).then(|| {
            let DatacenterRemoval { dc, by, .. } = removal;
            ServiceRejection::new(
                REFUSED_REMOVED,
                format_args!("{dc} was removed from the federation by {by}"),
            )
        })
    }

    /// Rejects servers whose datacenter name belongs to another cluster. Their gossip packets still
    /// go to the pool, which has to notice when the conflict is over.
    fn refuse_conflicting_cluster(
        &self,
        peer: &Identity,
        from: SocketAddr,
        kind: RequestKind,
    ) -> Option<ServiceRejection> {
        let conflicts = self.state.cluster_conflicts.load();
        let is = |conflict: &&ClusterConflict| {
            conflict.profile.addr == from && conflict.profile.dc == peer.dc
        };
        let conflict = conflicts.iter().find(is).filter(|_| kind != GOSSIP_PACKET)?;
        Some(ServiceRejection::new(REFUSED_CLUSTER, conflict))
    }

    fn exchange_state(&self, state: Bytes) -> ReplyFuture {
        let (reply, answer) = oneshot::channel();
        self.post(Message::FullState { state, reply });
        Box::pin(async move {
            answer.await.map_err(|_| {
                ServiceRejection::new(REFUSED_UNAVAILABLE, "overloaded or shutting down")
            })
        })
    }

    /// Sends a message to the federation's task. The message is dropped if the task is overloaded,
    /// which is safe because gossip tolerates lost messages.
    fn post(&self, message: Message) {
        if self.inbox.try_send(message).is_err() {
            self.metrics.overflow.increment(1);
        }
    }
}

impl PeerService for InboundService {
    fn call(&self, peer: Arc<Identity>, from: SocketAddr, request: LinkRequest) -> ReplyFuture {
        let excluded = self.refuse_removed(&peer);
        if let Some(refusal) =
            excluded.or_else(|| self.refuse_conflicting_cluster(&peer, from, request.kind))
        {
            return refuse(refusal);
        }
        if peer.role != NodeRole::Server {
            return self.handler.answer_client(peer, request);
        }

        match request.kind {
            ENVELOPE => self.answer_envelope(peer, &request),
            RELAY => self.relay_envelope(peer, &request),
            FULL_STATE => self.exchange_state(request.body),
            GOSSIP_PACKET => {
                let peer = Identity::clone(&peer);
                self.post(Message::Packet { peer, from, data: request.body });
                Box::pin(std::future::ready(Ok(Bytes::new())))
            }
            MATRIX_ROW => Box::pin(std::future::ready(Ok(self.state.row.load().bytes.clone()))),
            RequestKind(kind) => refuse(ServiceRejection::new(
                REFUSED_KIND,
                format_args!("unknown request kind {kind}: this server needs an upgrade"),
            )),
        }
    }

    fn datagram(&self, peer: &Identity, from: SocketAddr, data: Bytes) {
        // Client agents are not members of the WAN pool.
        if peer.role == NodeRole::Server {
            self.post(Message::Packet { peer: peer.clone(), from, data });
        }
    }

    fn heartbeat_payload(&self) -> Bytes {
        Heartbeat { row: self.state.row.load().fingerprint, ..self.handler.heartbeat() }.encode()
    }
}

fn refuse(refusal: ServiceRejection) -> ReplyFuture {
    Box::pin(std::future::ready(Err(refusal)))
}

/// Checks whether an envelope from this peer may be answered or relayed here. It must have been sent
/// by the last datacenter of its path, and must not have been here before.
fn check_envelope(
    dc: &Datacenter,
    peer: &Identity,
    envelope: &Envelope,
    action: ForwardAction,
) -> Result<(), ServiceRejection> {
    let refused = |why: fmt::Arguments<'_>| Err(ServiceRejection::new(REFUSED_PATH, why));
    let wanted = &envelope.dc;
    match action {
        ForwardAction::Answer if wanted != dc => {
            return refused(format_args!("this server belongs to {dc}, not to {wanted}"));
        }
        ForwardAction::Relay if wanted == dc => {
            return refused(format_args!("this server belongs to {dc} itself"));
        }
        ForwardAction::Answer | ForwardAction::Relay => {}
    }

    envelope.check_path(dc).map_err(|error| ServiceRejection::new(REFUSED_PATH, error))?;
    match envelope.path.last() {
        Some(last) if *last == peer.dc => Ok(()),
        Some(last) => {
            refused(format_args!("the envelope's path ends with {last}, but {peer} sent it"))
        }
        None => refused(format_args!("the envelope has no path")),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;
    use topology::NodeName;
    use uuid::Uuid;

    use super::*;
    use crate::protocol::envelope::EnvelopeConsistency;

    fn dc(name: &str) -> Datacenter {
        Datacenter::new(name).unwrap()
    }

    fn admitted(to: &str, path: &[&str], from: &str) -> Result<(), ServiceRejection> {
        let (peer, envelope) = arriving(to, path, from);
        check_envelope(&dc("dc2"), &peer, &envelope, ForwardAction::Answer)
    }

    fn passed_on(to: &str, path: &[&str], from: &str) -> Result<(), ServiceRejection> {
        let (peer, envelope) = arriving(to, path, from);
        check_envelope(&dc("dc2"), &peer, &envelope, ForwardAction::Relay)
    }

    fn arriving(to: &str, path: &[&str], from: &str) -> (Identity, Envelope) {
        let envelope = Envelope {
            dc: dc(to),
            path: path.iter().map(|name| dc(name)).collect(),
            deadline: Instant::now() + Duration::from_secs(1),
            request_id: Uuid::nil(),
            read_only: true,
            blocking: false,
            consistency: EnvelopeConsistency::Any,
            trace_id: Uuid::nil(),
            payload: Bytes::new(),
        };
        let node = NodeName::new("a1").unwrap();
        (Identity::new(dc(from), NodeRole::Server, Some(node)), envelope)
    }

    #[test]
    fn envelope_sent_by_last_datacenter_of_its_path_is_accepted() {
        assert!(admitted("dc2", &["dc1"], "dc1").is_ok());
        assert!(admitted("dc2", &["dc1", "dc3"], "dc3").is_ok());
    }

    #[test]
    fn server_can_not_send_for_another_datacenter() {
        let refusal = admitted("dc2", &["dc1"], "dc3").unwrap_err();
        assert_eq!(refusal.code, REFUSED_PATH);
        assert!(refusal.message.contains("server a1 of dc3 sent it"), "{}", refusal.message);
    }

    #[test]
    fn wrong_target_loops_and_empty_path_are_rejected() {
        assert!(admitted("dc9", &["dc1"], "dc1").is_err());
        assert!(admitted("dc2", &["dc2"], "dc2").is_err());
        assert!(admitted("dc2", &["dc1", "dc2"], "dc2").is_err());
        assert!(admitted("dc2", &[], "dc1").is_err());
    }

    #[test]
    fn envelope_may_return_through_another_datacenter() {
        assert!(admitted("dc2", &["dc2", "dc1"], "dc1").is_ok());
        assert!(admitted("dc2", &["dc2", "dc1"], "dc3").is_err());
        assert!(admitted("dc2", &["dc2", "dc3", "dc1"], "dc1").is_err());
    }

    #[test]
    fn only_envelopes_for_other_datacenters_are_relayed_once() {
        assert!(passed_on("dc3", &["dc1"], "dc1").is_ok());
        assert!(passed_on("dc1", &["dc1"], "dc1").is_ok(), "a detour to the origin");
        assert!(passed_on("dc2", &["dc1"], "dc1").is_err());
        assert!(passed_on("dc3", &["dc2"], "dc2").is_err());
        assert!(passed_on("dc3", &["dc1"], "dc4").is_err());
    }
}
