//! Wakes a server's connections to agents that ping rarely, when the server's heartbeat payload
//! (its status) or its keys change. Each connection then sends the new payload and checks its
//! certificates.
//!
//! One task of a server watches for both, instead of a timer for each of thousands of connections.
//! It wakes the connections a few at a time: the payload changes during elections, which must not
//! wait for this.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::state::EndpointState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of connections that are woken together. With [`BATCH_PAUSE`] after each batch, 10,000
/// connections take 200 × 10 ms = 2 s.
const BATCH_LEN: usize = 50;
const BATCH_PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn run(shared: Arc<EndpointState>) {
    let mut known = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        shared.refresh_payload();
        // Changes are counted, because a pong may have carried a payload that only lasted a moment.
        let current =
            Some((shared.payload.lock().changes, shared.node.config.keys.current().generation));
        if std::mem::replace(&mut known, current) == current {
            continue;
        }

        let connections = shared.live_connections.load_full();
        let rare: Vec<_> =
            connections.values().filter(|connection| connection.is_rarely_pinged()).collect();
        for batch in rare.chunks(BATCH_LEN) {
            for connection in batch {
                // The rate stays the same. The notification wakes the connection's heartbeat task.
                connection.heartbeat_rate.send_modify(|_| {});
            }
            sleep(BATCH_PAUSE).await;
        }
    }
}
