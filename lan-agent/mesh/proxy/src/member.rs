//! An endpoint in a pool: whether it has failed recently, and what happens to its connections when
//! it leaves.
//!
//! A member that has left gets no new connections. Its open ones continue until the drain timeout,
//! unless it is frozen or cut off. A probe tells that: a process that runs answers a new connection or
//! closes it. A refused connection is no reason to close others: a proxy that stops has closed its port
//! and is finishing them, and the kernel has already closed those of a killed one.
//!
//! A plain instance has no proxy that answers the probe, and may have no worker free for it. So its
//! connections also stay open while it sends data on any of them.

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use certs::mesh::tls::Destination;
use discovery::{
    certificates::Roots, instance::InstanceKind, intentions::Rules, routing::Endpoint,
};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::UnixStream,
    time::{Instant, sleep, timeout},
};
use tokio_util::{io::InspectReader, sync::CancellationToken};
use tracing::{debug, info, warn};

use crate::{
    context::Context,
    copy::copy,
    error::ConnectionError,
    metrics::SLOW_REASON,
    response_counter::ResponseCounter,
    socket::Socket,
    usage::{Flow, Meter, Outcome},
};

/// How long other members are preferred after a failure.
const AVOID_TIME: Duration = Duration::from_secs(10);

/// A member is unresponsive if a probe takes longer. Its result is valid for the same time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between the probes of a member that has left.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Member {
    pub(crate) endpoint: Endpoint,
    /// Cancelled when its connections have to end.
    pub(crate) closed: CancellationToken,
    context: Arc<Context>,
    pub(crate) meter: Arc<Meter>,
    flow: Flow,
    has_left: AtomicBool,
    /// Whether the member has sent data on a forwarded connection since [`Self::is_silent`] last began.
    has_sent: AtomicBool,
    leases: AtomicUsize,
    failed_at: Mutex<Option<Instant>>,
    /// The last probe with its start.
    probe: Mutex<Option<(Instant, Probe)>>,
}

/// Tells whether the member is unresponsive.
type Probe = Shared<BoxFuture<'static, bool>>;

/// Counts a connection or an HTTP request while it exists.
pub(crate) struct Lease(Arc<Member>);

impl Member {
    pub(crate) fn new(context: Arc<Context>, flow: &Flow, endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            meter: context.usage.meter(&context.metrics, flow, &endpoint.service, &endpoint.dc),
            endpoint,
            closed: CancellationToken::new(),
            flow: flow.clone(),
            context,
            has_left: AtomicBool::new(false),
            has_sent: AtomicBool::new(false),
            leases: AtomicUsize::new(0),
            failed_at: Mutex::default(),
            probe: Mutex::default(),
        })
    }

    /// Opens a connection. The caller sets the timeout.
    pub(crate) async fn connect(&self) -> io::Result<Socket> {
        let addr = &self.endpoint.addr;
        if self.endpoint.kind == InstanceKind::Socket {
            return UnixStream::connect(&addr.host).await.map(Socket::wrap);
        }
        Socket::connect(&self.context.resolver, &addr.host, addr.port).await
    }

    pub(crate) fn lease(self: &Arc<Self>) -> Lease {
        self.leases.fetch_add(1, Relaxed);
        self.meter.start();
        Lease(self.clone())
    }

    /// Returns the time of the last failure if the member is still avoided because of it.
    pub(crate) fn avoided_since(&self, now: Instant) -> Option<Instant> {
        self.failed_at.lock().filter(|failed_at| now < *failed_at + AVOID_TIME)
    }

    /// Avoids the member until an attempt succeeds after all.
    pub(crate) fn record_slow(&self) {
        *self.failed_at.lock() = Some(Instant::now());
        let service = &self.endpoint.service;
        self.context.metrics.failed_attempts.with([service, SLOW_REASON]).increment(1);
    }

    pub(crate) fn record_success(&self) {
        *self.failed_at.lock() = None;
    }

    pub(crate) fn record_failure(&self, error: &ConnectionError) {
        *self.failed_at.lock() = Some(Instant::now());
        self.meter.count(Outcome::Failed);
        let Endpoint { service, dc, addr, .. } = &self.endpoint;
        let reason = error.reason();
        self.context.metrics.failed_attempts.with([service, reason]).increment(1);
        if self.context.should_warn(&format!("{service} {addr} {reason}")) {
            warn!(service, dc, %addr, %error, "could not connect to an instance");
        }
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Relaxed)
    }

    pub(crate) fn set_left(&self, has_left: bool) {
        self.has_left.store(has_left, Relaxed);
    }

    /// Closes the connections of a member that has left, when the time has come.
    pub(crate) async fn drain(self: Arc<Self>) {
        let unresponsive = async {
            while self.leases.load(Relaxed) == 0 || !self.is_silent().await {
                sleep(PROBE_INTERVAL).await;
            }
        };
        let reason = tokio::select! {
            () = unresponsive => "unresponsive",
            () = self.denied() => "denied",
            () = sleep(self.context.limits.drain_timeout) => "drained",
        };
        let connections = self.leases.load(Relaxed);
        if connections > 0 {
            let Endpoint { service, dc, addr, .. } = &self.endpoint;
            info!(service, dc, %addr, connections, reason, "closing connections to a former instance");
            self.context.metrics.closed.with([reason]).increment(connections as u64);
        }
        self.closed.cancel();
    }

    /// Tells whether the member fails a probe, and shows no other sign of life meanwhile.
    async fn is_silent(&self) -> bool {
        self.has_sent.store(false, Relaxed);
        let is_unresponsive = self.is_unresponsive().await;
        let is_busy = self.endpoint.kind == InstanceKind::Plain && self.has_sent.load(Relaxed);
        is_unresponsive && !is_busy
    }

    /// Returns when an intention denies the plain connections of an ingress gateway. No proxy at their
    /// other end would close them.
    async fn denied(&self) {
        let (Flow::Outbound(source), InstanceKind::Plain) = (&self.flow, self.endpoint.kind) else {
            return pending().await;
        };
        let mut rules = Rules::watch(&self.context.agent, &self.endpoint.service);
        while !rules.latest().await.restricts(&source.service) {
            rules.changed().await;
        }
    }

    /// Callers at about the same time share a probe.
    pub(crate) fn is_unresponsive(&self) -> Probe {
        let mut last = self.probe.lock();
        let recent = last.take().filter(|(start, _)| start.elapsed() < PROBE_TIMEOUT);
        let start = || {
            // A task of its own, so that it is measured correctly even if its caller goes away.
            let probe = probe(self.context.clone(), self.endpoint.clone());
            let outcome = tokio::spawn(timeout(PROBE_TIMEOUT, probe));
            (Instant::now(), outcome.map(|outcome| matches!(outcome, Ok(Err(_)))).boxed().shared())
        };
        last.insert(recent.unwrap_or_else(start)).1.clone()
    }
}

/// Returns when the endpoint has reacted in any way.
async fn probe(context: Arc<Context>, endpoint: Endpoint) -> io::Result<()> {
    let Endpoint { addr, service, dc, subset, is_gateway, .. } = endpoint;
    let mut socket = loop {
        match Socket::connect(&context.resolver, &addr.host, addr.port).await {
            Err(error) if is_unreachable(&error) => sleep(PROBE_INTERVAL).await,
            connected => break connected?,
        }
    };
    if is_gateway {
        // The gateway passes it on, so that the whole route is probed.
        let roots = Roots::watch(&context.agent).observe();
        let trust_domain = roots.as_ref().map_or("consul", |roots| &roots.trust_domain);
        let destination = Destination { service: &service, dc: &dc, subset: &subset };
        socket.write_all(&destination.client_hello(trust_domain)?).await?;
    } else {
        socket.shutdown().await?;
    }
    socket.peek().await
}

/// These errors come from a router or from this machine, so they are no reaction of the endpoint.
fn is_unreachable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)
}

impl Lease {
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }

    /// Copies a connection, and counts the requests on it.
    pub(crate) async fn forward(
        self,
        client: impl AsyncRead + AsyncWrite + Unpin,
        server: impl AsyncRead + AsyncWrite + Unpin,
    ) {
        self.copy(client, ResponseCounter::new(server, &self.0.meter)).await;
    }

    /// Copies between a client and the member until they close, or the member has been drained.
    pub(crate) async fn copy(
        &self,
        client: impl AsyncRead + AsyncWrite + Unpin,
        server: impl AsyncRead + AsyncWrite + Unpin,
    ) {
        let Member { meter, closed, endpoint, has_sent, .. } = &*self.0;
        let server = InspectReader::new(server, |_: &[u8]| has_sent.store(true, Relaxed));
        let copying = copy(client, server, &meter.sent, &meter.received);
        if let Some(Err(error)) = closed.run_until_cancelled(copying).await {
            debug!(service = endpoint.service, addr = %endpoint.addr, %error, "connection aborted");
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.leases.fetch_sub(1, Relaxed);
        self.0.meter.end();
    }
}
