//! A connection together with the state of the calls in both directions.
//!
//! A channel is a long-lived stream that carries many short calls.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use certs::{identity::Identity, store::KeyGeneration};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::{channel::CallChannels, repetition::Repetitions};
use crate::{
    connections::{connection::PeerConnection, heartbeat::Initiator, local_node::LocalNode},
    progress::Progress,
};

#[derive(Debug, derive_more::Deref)]
pub(crate) struct LinkConnection {
    #[deref]
    connection: PeerConnection,
    /// Limits the number of large request bodies that are buffered.
    pub(crate) large_bodies: Arc<Semaphore>,
    /// Number of running calls in both directions. Draining a connection, for example a duplicate,
    /// waits until this number is zero and then closes it.
    active_calls: AtomicUsize,
    pub(crate) channels: CallChannels,
    pub(crate) stream_calls: StreamCalls,
    pub(crate) repetitions: Arc<Repetitions>,
    /// Cancelling this token ends the TCP channel on which this node answers the peer's requests.
    pub(crate) tcp_channel: Mutex<CancellationToken>,
}

/// Keeps a call counted in [`LinkConnection::active_calls()`] until it is dropped.
pub(crate) struct ActiveCall(Arc<LinkConnection>);

impl Drop for ActiveCall {
    fn drop(&mut self) {
        self.0.active_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LinkConnection {
    pub(crate) fn new(
        node: &LocalNode,
        quic: quinn::Connection,
        addr: SocketAddr,
        peer: Identity,
        initiator: Initiator,
        key_generation: KeyGeneration,
    ) -> Arc<Self> {
        let repetitions = Arc::new(Repetitions::new(quic.clone()));
        Arc::new(Self {
            connection: PeerConnection::new(quic, addr, peer, initiator, key_generation),
            large_bodies: Arc::new(Semaphore::new(node.config.limits.large_bodies)),
            active_calls: AtomicUsize::new(0),
            channels: CallChannels::default(),
            stream_calls: StreamCalls::default(),
            repetitions,
            tcp_channel: Mutex::default(),
        })
    }

    pub(crate) fn begin_call(self: &Arc<Self>) -> ActiveCall {
        self.active_calls.fetch_add(1, Ordering::Relaxed);
        ActiveCall(Arc::clone(self))
    }

    pub(crate) fn active_calls(&self) -> usize {
        self.active_calls.load(Ordering::Relaxed)
    }
}

/// The progress of the calls that have streams of their own, by QUIC stream ID. The peer reports
/// progress in datagrams, which extends the deadline of the call.
#[derive(Debug, Default)]
pub(crate) struct StreamCalls(Mutex<BTreeMap<u64, Progress>>);

/// Removes a call from [`StreamCalls`] on drop.
pub(crate) struct StreamCall<'a> {
    calls: &'a StreamCalls,
    stream: u64,
}

impl StreamCalls {
    pub(crate) fn record_progress(&self, stream: u64) {
        if let Some(progress) = self.0.lock().get(&stream) {
            progress.record();
        }
    }

    pub(crate) fn add(&self, stream: u64) -> StreamCall<'_> {
        self.0.lock().insert(stream, Progress::current());
        StreamCall { calls: self, stream }
    }
}

impl Drop for StreamCall<'_> {
    fn drop(&mut self) {
        self.calls.0.lock().remove(&self.stream);
    }
}
