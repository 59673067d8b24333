//! Sends the client agents of a stopping server away one after the other.
//!
//! Each agent that loses its server dials another one at once. If thousands did so in the same moment, the other servers
//! would have to refuse most of them ([`crate::connections::handshake_queue`]).

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, sleep_until};
use topology::NodeRole;

use super::handle::LinkEndpoint;
use crate::connections::close::CloseCode;

/// Number of agents that stay connected until the shutdown. The other servers can accept this many
/// at once.
const REMAINING_MAX: usize = 100;

/// Time between closing the connections of two agents: 500 per second, which is the rate at which
/// two other servers complete handshakes.
const RELEASE_INTERVAL: Duration = Duration::from_millis(2);

/// Longest time for releasing all agents, so that a server ends within the ten seconds of
/// `docker stop`. Above 2,500 agents, the interval shrinks: 10,000 are released 0.5 ms apart.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(5);

impl LinkEndpoint {
    /// Closes the connections of client agents gradually until 100 are left, and returns after
    /// that, within about 5 s. In a LAN, also refuses new connections from now on, except from
    /// addresses that this node dials itself.
    pub async fn release_clients(&self) {
        self.0.is_stopping.store(true, Relaxed);

        let connections = self.0.live_connections.load_full();
        let clients =
            connections.values().filter(|connection| connection.peer.role == NodeRole::Client);
        let clients: Vec<_> = clients.skip(REMAINING_MAX).collect();
        let interval = RELEASE_INTERVAL.min(RELEASE_TIME_MAX.div_f64(clients.len().max(1) as f64));

        let start = Instant::now();
        for (position, connection) in (0..).zip(clients) {
            sleep_until(start + interval * position).await;
            connection.close(CloseCode::Shutdown, "the server is stopping");
        }
    }
}
