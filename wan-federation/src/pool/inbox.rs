//! Messages to the federation's task: from other servers, from handles, and from its own background
//! tasks.

use std::{collections::BTreeSet, net::SocketAddr};

use bytes::Bytes;
use certs::identity::Identity;
use tokio::sync::oneshot;
use topology::{Datacenter, NodeName, gossip::GossipInput};

use super::removal::{RemovalError, RemovalRequest};
use crate::{
    health::{
        report::FederationReport,
        timeline::{TimelineEvent, TimelineNote},
    },
    monitor::observations::Observations,
};

/// The maximum number of waiting messages: a burst of gossip from all servers of some dozen
/// datacenters.
pub(crate) const INBOX_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) enum Message {
    Packet {
        peer: Identity,
        from: SocketAddr,
        data: Bytes,
    },
    /// For the gossip engine.
    Gossip(Box<GossipInput>),
    /// The full state of another member. `reply` receives ours.
    FullState {
        state: Bytes,
        reply: oneshot::Sender<Bytes>,
    },
    Report(oneshot::Sender<FederationReport>),
    /// Requests the timeline.
    Events(oneshot::Sender<Vec<TimelineEvent>>),
    /// Adds an event to the timeline.
    Record(TimelineNote, oneshot::Sender<TimelineEvent>),
    /// Removes or readmits a datacenter.
    Remove {
        dc: Datacenter,
        request: RemovalRequest,
        reply: oneshot::Sender<Result<(), RemovalError>>,
    },
    /// Another server rejects this one.
    Excluded {
        by: SocketAddr,
        why: String,
    },
    /// Requests our full state.
    Export(oneshot::Sender<Bytes>),
    /// Requests the part of the state that is about these datacenters.
    ExportDatacenters(BTreeSet<Datacenter>, oneshot::Sender<Bytes>),
    /// Observations of a local peer.
    Observations {
        from: NodeName,
        observations: Observations,
    },
    /// A local peer did not receive our observations.
    ObservationsUndelivered(NodeName),
    /// A row of the reachability matrix.
    MatrixRow {
        dc: Datacenter,
        by: NodeName,
        row: Bytes,
    },
    /// A join address was resolved to these socket addresses.
    SeedResolved {
        host: String,
        addrs: Vec<SocketAddr>,
    },
    /// A join address could not be resolved.
    SeedLookupFailed {
        host: String,
        error: String,
    },
    /// The addresses of a gateway.
    GatewayResolved {
        host: String,
        addrs: Vec<SocketAddr>,
    },
    /// Joins the pool through these addresses.
    Join(Vec<SocketAddr>),
    /// The servers of the LAN pool changed.
    Flood,
}

impl From<GossipInput> for Message {
    fn from(input: GossipInput) -> Self {
        Self::Gossip(input.into())
    }
}
