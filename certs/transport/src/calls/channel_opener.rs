//! Opens the channels of a connection, and reopens them when they end.
//!
//! A channel is a long-lived stream that carries many short calls. In a LAN it uses TCP, unless
//! that is blocked or keeps failing. Otherwise it uses streams of the QUIC connection.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use topology::NodeRole;
use tracing::debug;

use super::{channel::greet, link::LinkConnection, tcp};
use crate::{
    config::NetworkProfile,
    connections::{local_node::LocalNode, settings::LinkTimeouts},
};

/// Number of channels that each side opens on a QUIC connection if it does not use TCP. A lost
/// packet only delays the calls on one of them.
const QUIC_CHANNELS: usize = 4;

/// Time between the end of a channel and the next one.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// A TCP channel that lasts this long restarts the count towards [`TCP_FAILURES_MAX`]: its end is
/// the first failure of a new series.
const TCP_STABLE_AFTER: Duration = Duration::from_secs(60);

/// After this many open TCP channels have failed in a row, the path evidently treats TCP worse than
/// UDP. The channels then use QUIC streams for as long as the connection lasts.
const TCP_FAILURES_MAX: u32 = 3;

/// A client agent opens a channel in a LAN if it sends this many calls within `COUNT_INTERVAL`.
const CLIENT_CALLS_MIN: u32 = 32;

/// Starts the task that keeps channels open, unless it was started before. Called for each call
/// that finds no channel. On a client agent in a LAN, it only counts the call until
/// `CLIENT_CALLS_MIN` is reached.
pub(super) fn start(node: &Arc<LocalNode>, connection: &Arc<LinkConnection>) {
    let config = &node.config;
    let channels = &connection.channels;
    let is_rare = config.me.role == NodeRole::Client
        && config.profile == NetworkProfile::Lan
        && channels.count(Instant::now()) < CLIENT_CALLS_MIN;
    if is_rare || channels.maintained.swap(true, Relaxed) {
        return;
    }

    let node = Arc::clone(node);
    let connection = Arc::clone(connection);
    node.clone().spawn(async move {
        tokio::select! {
            biased;
            _ = connection.quic.closed() => {}
            () = maintain(&node, &connection) => {}
        }
        connection.channels.clear();
    });
}

/// Keeps channels open, over TCP if possible and otherwise over QUIC, and reopens them when they
/// end.
async fn maintain(node: &Arc<LocalNode>, connection: &Arc<LinkConnection>) {
    let mut tcp_failures = 0;
    loop {
        let began = Instant::now();
        let tcp = if tcp_failures < TCP_FAILURES_MAX {
            tcp::connect(node, connection).await
        } else {
            None
        };
        let ended = match tcp {
            Some(stream) => {
                let streams = vec![(stream, None)];
                let ended = connection.channels.run_all(&connection.repetitions, streams).await;
                tcp_failures =
                    if began.elapsed() < TCP_STABLE_AFTER { tcp_failures + 1 } else { 1 };
                if tcp_failures == TCP_FAILURES_MAX {
                    let what = "TCP connections to a server keep failing, using UDP instead: check firewalls and the MTU of the path";
                    node.warn_once(connection.addr, what, &ended.to_string());
                }
                ended
            }
            None => run_quic(node, connection).await,
        };

        connection.channels.clear();
        debug!(peer = %connection.peer, reason = %ended, "call channel ended");
        sleep(REOPEN_DELAY).await;
    }
}

/// Opens [`QUIC_CHANNELS`] channels on streams of the connection, and runs them until one ends.
/// Returns why it ended, or why one could not be opened.
async fn run_quic(node: &LocalNode, connection: &Arc<LinkConnection>) -> io::Error {
    let within = LinkTimeouts::new(node.config.profile).late_handshake;
    let mut streams = Vec::new();
    for _ in 0..QUIC_CHANNELS {
        let opened = async {
            let (send, receive) = connection.quic.open_bi().await.map_err(io::Error::from)?;
            let id = send.id();
            let mut stream = tokio::io::join(receive, send);
            greet(&mut stream, node.instance).await.map(|()| (stream, Some(id)))
        };
        match timeout(within, opened).await {
            Ok(Ok(stream)) => streams.push(stream),
            Ok(Err(error)) => return error,
            Err(_) => return io::ErrorKind::TimedOut.into(),
        }
    }

    connection.channels.run_all(&connection.repetitions, streams).await
}
