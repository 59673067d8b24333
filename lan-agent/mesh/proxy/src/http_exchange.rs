//! Sends HTTP requests to the instances of a service, over connections that are used again.
//!
//! Each request selects its instance anew, so requests follow failovers and drains at once, however
//! long the connections of clients last.
//!
//! A request is repeated if no byte of it was sent. One without a body and with an idempotent method
//! is also repeated if its connection fails, or if its instance turns out to be unresponsive.

use std::{
    collections::BTreeMap,
    future::{pending, poll_fn},
    pin::Pin,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use discovery::routing::Endpoint;
use http_body_util::{Either, Empty};
use hyper::{
    Request, Response, Version,
    body::{Body, Incoming},
    client::conn::{TrySendError, http1, http2},
    header::HeaderValue,
    rt::Executor,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    dialer::Upstream,
    error::ConnectionError,
    http_body::TimedBody,
    member::{Lease, Member},
    usage::Outcome,
};

/// How often a request is sent at most.
const SENDS_MAX: usize = 3;

/// Time without a response after which the instance is probed.
const PROBE_DELAY: Duration = Duration::from_secs(1);

/// Unused connections to one instance.
const IDLE_MAX: usize = 256;

/// Shorter than the timeouts of most servers, so that they rarely close a connection that is just
/// getting a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// How often unused connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type RequestBody = Either<TimedBody<Incoming>, Empty<Bytes>>;

pub(crate) struct HttpUpstream {
    pub(crate) upstream: Upstream,
    idle: Mutex<BTreeMap<(Endpoint, Version), Vec<IdleConnection>>>,
}

/// A request in progress.
pub(crate) struct RequestLease {
    pub(crate) member: Lease,
    _stream: Option<StreamLimit>,
}

/// The instance that owes a connection or a response. If this is dropped before the wait has ended, the client has given up.
#[derive(Default)]
pub(crate) struct AwaitedResponse(Mutex<Option<Arc<Member>>>);

/// Returns how many streams the server of a connection permits. Each stream holds a clone.
type StreamLimit = Arc<dyn Fn() -> usize + Send + Sync>;

struct IdleConnection {
    sender: Sender,
    member: Arc<Member>,
    since: Instant,
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    /// Stays among the idle connections while it is used.
    Http2(http2::SendRequest<RequestBody>, Option<StreamLimit>),
}

/// Runs the tasks of a connection until its instance has been drained.
#[derive(Clone)]
struct UntilClosed(CancellationToken);

impl AwaitedResponse {
    /// Counts the request, if one is waiting.
    pub(crate) fn end(&self, outcome: Outcome) {
        let waiting = self.0.lock().take();
        if let Some(member) = waiting {
            member.meter.count(outcome);
        }
    }

    fn set(&self, member: Option<Arc<Member>>) {
        *self.0.lock() = member;
    }

    /// Runs an attempt to connect. Of several attempts at a time, the oldest one owes the response. The pool counts
    /// the attempts that fail.
    async fn during<T>(&self, member: Arc<Member>, attempt: impl Future<Output = T>) -> T {
        self.0.lock().get_or_insert_with(|| member.clone());
        let outcome = attempt.await;
        self.0.lock().take_if(|waiting| Arc::ptr_eq(waiting, &member));
        outcome
    }
}

impl Drop for AwaitedResponse {
    fn drop(&mut self) {
        self.end(Outcome::Cancelled);
    }
}

impl HttpUpstream {
    pub(crate) fn new(upstream: Upstream) -> Arc<Self> {
        let this = Arc::new(Self { upstream, idle: Mutex::default() });
        tokio::spawn(sweep(Arc::downgrade(&this)));
        this
    }

    /// The version of the request selects the protocol. The caller keeps the lease until the body of
    /// the response has ended, and ends `awaited` if its own timeout ends the wait.
    pub(crate) async fn send(
        self: &Arc<Self>,
        request: Request<RequestBody>,
        connect_timeout: Duration,
        awaited: &AwaitedResponse,
    ) -> Result<(Response<Incoming>, RequestLease), ConnectionError> {
        let (head, body) = request.into_parts();
        let spare_head =
            (body.is_end_stream() && head.method.is_idempotent()).then(|| head.clone());
        let version = head.version;
        let mut sends = 0;
        let mut request = Request::from_parts(head, body);
        loop {
            sends += 1;
            let dialing = self.upstream.pool.dial(connect_timeout, |member| {
                awaited.during(member.clone(), self.sender(member, version))
            });
            let (mut sender, member) = dialing.await.inspect_err(|_| awaited.set(None))?;
            let stream = match &mut sender {
                Sender::Http1(_) => None,
                Sender::Http2(_, limit) => limit.take(),
            };
            let lease = RequestLease { member: member.lease(), _stream: stream };
            let may_repeat = spare_head.is_some() && sends < SENDS_MAX;
            let began = Instant::now();
            awaited.set(Some(member.clone()));
            let (unsent, reason) = tokio::select! {
                biased;
                outcome = sender.send(request) => match outcome {
                    Ok(response) => {
                        let is_error = is_server_error(&response);
                        awaited.end(Outcome::Response { is_error, wait: began.elapsed() });
                        self.release(sender, member);
                        return Ok((response, lease));
                    }
                    Err(mut error) => (error.take_message(), error.into_error().to_string()),
                },
                () = self.abandoned(&member, may_repeat) => (None, String::new()),
            };
            match unsent {
                // An instance may close an unused connection at any time.
                Some(_) => awaited.set(None),
                None => awaited.end(Outcome::Failed),
            }
            let spare =
                || Some(Request::from_parts(spare_head.clone()?, Either::Right(Empty::new())));
            let next = unsent.or_else(spare).filter(|_| sends < SENDS_MAX);
            request = next.ok_or(ConnectionError::Exchange(reason))?;
        }
    }

    /// Avoids the instance if it is unresponsive, and returns if another one should get the request.
    async fn abandoned(&self, member: &Member, may_repeat: bool) {
        sleep(PROBE_DELAY).await;
        if member.is_unresponsive().await {
            member.record_slow();
            if may_repeat && self.upstream.pool.has_available() {
                return;
            }
        }
        pending().await
    }

    async fn sender(
        &self,
        member: Arc<Member>,
        version: Version,
    ) -> Result<Sender, ConnectionError> {
        if let Some(sender) = self.take_idle(&member, version) {
            return Ok(sender);
        }
        let stream = TokioIo::new(Box::pin(self.upstream.connect(member.clone())).await?);
        let failed = |error: hyper::Error| ConnectionError::Exchange(error.to_string());
        let executor = UntilClosed(member.closed.clone());
        if version == Version::HTTP_2 {
            let mut builder = http2::Builder::new(executor.clone());
            // Until the server has told its limit, a second request could wait for the end of the first one.
            builder.adaptive_window(true).initial_max_send_streams(1);
            let (sender, connection) = builder.handshake(stream).await.map_err(failed)?;
            let connection = Arc::new(Mutex::new(connection));
            let running = Arc::downgrade(&connection);
            let limit: StreamLimit = Arc::new(move || {
                running.upgrade().map_or(0, |it| it.lock().current_max_send_streams())
            });
            executor.execute(poll_fn(move |cx| Pin::new(&mut *connection.lock()).poll(cx)));
            self.keep(Sender::Http2(sender.clone(), Some(limit.clone())), member, version);
            Ok(Sender::Http2(sender, Some(limit)))
        } else {
            let (sender, connection) = http1::handshake(stream).await.map_err(failed)?;
            executor.execute(connection.with_upgrades());
            Ok(Sender::Http1(sender))
        }
    }

    fn take_idle(&self, member: &Member, version: Version) -> Option<Sender> {
        let mut idle = self.idle.lock();
        let connections = idle.get_mut(&(member.endpoint.clone(), version))?;
        let connection =
            connections.remove(connections.iter().rposition(|it| it.sender.has_room())?);
        if let Sender::Http2(sender, limit) = &connection.sender {
            let sender = Sender::Http2(sender.clone(), limit.clone());
            connections.push(IdleConnection { since: Instant::now(), ..connection });
            return Some(sender);
        }
        Some(connection.sender)
    }

    /// Keeps a connection of HTTP/1.1 when its response has ended.
    fn release(self: &Arc<Self>, sender: Sender, member: Arc<Member>) {
        let Sender::Http1(mut sender) = sender else { return };
        let this = self.clone();
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                this.keep(Sender::Http1(sender), member, Version::HTTP_11);
            }
        });
    }

    fn keep(&self, sender: Sender, member: Arc<Member>, version: Version) {
        let mut idle = self.idle.lock();
        let connections = idle.entry((member.endpoint.clone(), version)).or_default();
        if connections.len() >= IDLE_MAX {
            connections.retain(|it| it.sender.has_room());
        }
        if connections.len() < IDLE_MAX {
            connections.push(IdleConnection { sender, member, since: Instant::now() });
        }
    }
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for UntilClosed {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}

impl Sender {
    fn has_room(&self) -> bool {
        match self {
            Self::Http1(sender) => !sender.is_closed(),
            Self::Http2(sender, limit) => {
                !sender.is_closed()
                    && limit.as_ref().is_some_and(|it| Arc::strong_count(it) <= it())
            }
        }
    }

    async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender, _) => sender.try_send_request(request).await,
        }
    }
}

/// gRPC reports errors with the status 200. The codes are those that its specification maps to a status of 500 or
/// more. A code that only follows in the trailers is not seen.
fn is_server_error(response: &Response<Incoming>) -> bool {
    let code = response.headers().get("grpc-status").map(HeaderValue::as_bytes);
    response.status().is_server_error()
        || matches!(code, Some(b"2" | b"4" | b"12" | b"13" | b"14" | b"15"))
}

/// Closes connections that are unused, or whose instance has left. Requests in progress continue.
async fn sweep(upstream: Weak<HttpUpstream>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(upstream) = upstream.upgrade() else { return };
        upstream.idle.lock().retain(|_, connections| {
            connections.retain(|it| !it.member.has_left() && it.since.elapsed() < IDLE_TIMEOUT);
            !connections.is_empty()
        });
    }
}
