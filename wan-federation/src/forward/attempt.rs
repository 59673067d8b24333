//! One attempt at a request: waits for a server's response for as long as the server sends
//! heartbeats.
//!
//! A blocking query may take until its deadline. A request to a datacenter that fails ends as soon
//! as the server has been silent for [`crate::monitor::SILENT_AFTER`], before the datacenter is
//! marked as lost.

use std::time::Duration;

use bytes::Bytes;
use tokio::{sync::watch, time::Instant};
use tracing::debug;
use transport::{error::CallEffect, progress};

use crate::{
    BoxedFuture,
    protocol::{REFUSED_LEADERLESS, REFUSED_RELAY, REFUSED_RELAY_DATACENTER, REFUSED_UNAVAILABLE},
    routing::{ranking::ServerReachability, table::RemoteServer},
};

/// How long an attempt waits for a connection to a server that does not respond. Two attempts take
/// less than 2 s.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(800);

/// How long an attempt waits for a connection on either hop of a detour, where the sender may have
/// other routes to try. Connecting to the other side of the globe takes less.
pub const SHORT_CONNECT_TIMEOUT: Duration = Duration::from_millis(400);

/// What a server should do with an envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardAction {
    Answer,
    /// Forward it to its datacenter.
    Relay,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EnvelopeSendError {
    /// The request was not sent.
    NotSent(String),
    /// The connection was lost before the response arrived.
    Lost(String),
    Deadline,
    /// The server rejected the request without executing it.
    Refused {
        code: u16,
        message: String,
        retry_on: RetryTarget,
    },
}

/// Where to retry a request that a server rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryTarget {
    /// Nowhere: the request itself is invalid.
    None,
    /// At another server, which may be in the same datacenter.
    Server,
    /// In another datacenter: the other servers of this one would reject it as well.
    Datacenter,
}

impl RetryTarget {
    /// Derives the retry target from a refusal code. The link's own refusals concern the request,
    /// not the server.
    pub(crate) fn from_refusal(action: ForwardAction, code: u16) -> Self {
        match (action, code) {
            (ForwardAction::Relay, REFUSED_RELAY_DATACENTER) => Self::Datacenter,
            (_, REFUSED_UNAVAILABLE)
            | (ForwardAction::Answer, REFUSED_LEADERLESS)
            | (ForwardAction::Relay, REFUSED_RELAY) => Self::Server,
            _ => Self::None,
        }
    }
}

/// Sends an encoded envelope to a server and returns its response.
pub(crate) trait EnvelopeTransport: Send + Sync + 'static {
    fn send(
        &self,
        to: &RemoteServer,
        action: ForwardAction,
        body: Bytes,
        deadline: Instant,
    ) -> BoxedFuture<Result<Bytes, EnvelopeSendError>>;
}

/// Sends a request to one server and waits until the deadline, or until the server stops sending
/// heartbeats. `connect_timeout` limits the wait for the first one.
pub(crate) async fn attempt(
    carrier: &dyn EnvelopeTransport,
    server: &RemoteServer,
    action: ForwardAction,
    body: Bytes,
    (connect_timeout, deadline): (Duration, Instant),
) -> Result<Bytes, EnvelopeSendError> {
    if Instant::now() >= deadline {
        return Err(EnvelopeSendError::Deadline);
    }
    let _asking = server.activity.begin();
    let response = carrier.send(server, action, body, deadline);
    tokio::select! {
        biased;
        result = progress::timeout_at(deadline, response) => result.unwrap_or(Err(EnvelopeSendError::Deadline)),
        error = wait_for_silence(server.reachability.clone(), connect_timeout) => Err(error),
    }
}

/// Completes when a server does not respond within `connect_timeout`, or stops responding.
async fn wait_for_silence(
    mut reachability: watch::Receiver<ServerReachability>,
    connect_timeout: Duration,
) -> EnvelopeSendError {
    let hearing =
        async { reachability.wait_for(|reachability| reachability.is_responsive()).await.is_ok() };
    if tokio::time::timeout(connect_timeout, hearing).await != Ok(true) {
        return EnvelopeSendError::Lost(format!(
            "no response within {} ms",
            connect_timeout.as_millis()
        ));
    }
    match reachability
        .wait_for(|reachability| !reachability.is_responsive())
        .await
        .map(|reachability| *reachability)
    {
        Ok(ServerReachability::Silent) => EnvelopeSendError::Lost("stopped responding".to_owned()),
        Ok(_) => EnvelopeSendError::Lost("connection lost".to_owned()),
        Err(_) => EnvelopeSendError::Lost("the server left".to_owned()),
    }
}

/// Completes when a server has missed a heartbeat, but not within the first
/// [`SHORT_CONNECT_TIMEOUT`]. The server may have failed, although it takes longer to be certain.
pub(crate) async fn wait_for_missed_heartbeat(
    mut reachability: watch::Receiver<ServerReachability>,
) {
    tokio::time::sleep(SHORT_CONNECT_TIMEOUT).await;
    let in_doubt = reachability.wait_for(|reachability| {
        matches!(
            reachability,
            ServerReachability::Delayed | ServerReachability::Silent | ServerReachability::Down
        )
    });
    if in_doubt.await.is_err() {
        // The server left, which ends the attempt as well.
        std::future::pending::<()>().await;
    }
}

/// The failed attempts of a request.
#[derive(Debug, Default)]
pub(crate) struct AttemptLog {
    entries: Vec<String>,
    /// Whether any of the attempts may have been executed.
    pub(crate) effect: CallEffect,
}

impl AttemptLog {
    pub(crate) fn record_failure(
        &mut self,
        server: &RemoteServer,
        action: ForwardAction,
        why: &str,
    ) {
        let RemoteServer { name, dc, reason, .. } = server;
        debug!(server = %name, %dc, why, "request to a server failed");
        let path = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        self.entries.push(match action {
            ForwardAction::Answer => format!("{name}: {why}{path}"),
            ForwardAction::Relay => format!("via {name} in {dc}: {why}{path}"),
        });
    }

    /// Records why a route was not used, or how it failed.
    pub(crate) fn record(&mut self, what: String) {
        self.entries.push(what);
    }

    /// Adds the attempts that were made in parallel.
    pub(crate) fn merge(&mut self, other: AttemptLog) {
        self.entries.extend(other.entries);
        if other.effect == CallEffect::Unknown {
            self.effect = CallEffect::Unknown;
        }
    }

    /// Lists the attempts and why they failed.
    pub(crate) fn summary(&self) -> String {
        if self.entries.is_empty() {
            "no server available".to_owned()
        } else {
            self.entries.join("; ")
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}
