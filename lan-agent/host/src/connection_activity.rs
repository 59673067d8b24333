//! Detects idle connections: those on which only the client can continue, by sending a request or
//! by reading a response.
//!
//! The reason does not matter: the client may have sent nothing, half a request, or only the HTTP/2
//! preface; it may keep an unused connection open, or block an HTTP/2 stream by flow control. After
//! a timeout the connection is closed. All HTTP and gRPC listeners of all programs use this.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{Error, body::Body as AxumBody};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    Response,
    body::{Body, Frame, SizeHint},
};
use primitives::duration;
use tokio::time::{Instant, sleep};

/// Bytes of a response that the client must read within the timeout.
const CHUNK_LEN: usize = 64 * 1024;

pub struct ConnectionActivity {
    start: Instant,
    /// Requests that the agent is currently processing.
    active_requests: AtomicUsize,
    /// Last activity of the agent, in milliseconds since `start`.
    last_ms: AtomicU64,
}

/// Tracks a request from its head to the end of its response.
pub struct HttpRequestActivity {
    activity: Arc<ConnectionActivity>,
    /// Whether the agent is processing the request, rather than waiting for the client.
    is_active: bool,
}

impl ConnectionActivity {
    pub fn new() -> Arc<Self> {
        let handled = AtomicUsize::new(0);
        let last_ms = AtomicU64::new(0);
        Arc::new(Self { start: Instant::now(), active_requests: handled, last_ms })
    }

    /// Restarts the idle timeout.
    pub fn touch(&self) {
        let now = duration::millis(self.start.elapsed());
        self.last_ms.store(now, Ordering::Relaxed);
    }

    pub fn begin(self: &Arc<Self>) -> HttpRequestActivity {
        self.active_requests.fetch_add(1, Ordering::Relaxed);
        HttpRequestActivity { activity: self.clone(), is_active: true }
    }

    /// Serves a connection; `None` if it was dropped after it had been idle for `limit`.
    pub async fn unless_idle<F: Future>(
        &self,
        limit: Duration,
        connection: F,
    ) -> Option<F::Output> {
        tokio::select! {
            biased;
            ended = connection => Some(ended),
            () = self.wait_idle(limit) => None,
        }
    }

    /// Waits until the connection has been idle for `limit`.
    pub async fn wait_idle(&self, limit: Duration) {
        loop {
            let idle = match self.active_requests.load(Ordering::Relaxed) {
                0 => {
                    let last = Duration::from_millis(self.last_ms.load(Ordering::Relaxed));
                    self.start.elapsed().saturating_sub(last)
                }
                _ => Duration::ZERO,
            };
            if idle >= limit {
                return;
            }
            sleep(limit - idle).await;
        }
    }
}

impl HttpRequestActivity {
    fn set_active(&mut self, handled: bool) {
        match (self.is_active, handled) {
            (true, false) => {
                self.activity.touch();
                self.activity.active_requests.fetch_sub(1, Ordering::Relaxed);
            }
            (false, true) => drop(self.activity.active_requests.fetch_add(1, Ordering::Relaxed)),
            (false, false) => self.activity.touch(),
            (true, true) => {}
        }
        self.is_active = handled;
    }

    /// Counts the request as active as long as its response exists, however slowly the client reads it.
    pub fn until_end_of<B: Body>(
        self,
        response: Response<B>,
    ) -> Response<impl Body<Data = B::Data, Error = B::Error>> {
        response.map(|body| body.map_err(move |error| (&self, error).1))
    }

    /// Tracks the response until the client has read it.
    pub fn respond(mut self, body: AxumBody) -> ResponseBody {
        self.set_active(false);
        ResponseBody { body, rest: Bytes::new(), exchange: self }
    }
}

impl Drop for HttpRequestActivity {
    fn drop(&mut self) {
        self.set_active(false);
    }
}

/// Splits the body of a response into chunks.
pub struct ResponseBody {
    body: AxumBody,
    /// Received from `body`, but not sent yet.
    rest: Bytes,
    exchange: HttpRequestActivity,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        while self.rest.is_empty() {
            // A body without data, such as a silent log stream, does not make the connection idle.
            self.exchange.set_active(true);
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                end => return Poll::Ready(end),
            }
        }
        self.exchange.set_active(false);
        let len = self.rest.len().min(CHUNK_LEN);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(len)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        let body = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn connection_is_idle_when_the_client_is_inactive() {
        let activity = ConnectionActivity::new();
        let start = Instant::now();
        let exchange = activity.begin();
        let handling = tokio::spawn(async move {
            sleep(10 * LIMIT).await;
            drop(exchange);
        });
        activity.wait_idle(LIMIT).await;
        handling.await.unwrap();
        assert_eq!(start.elapsed(), 11 * LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_does_not_read_is_idle() {
        let activity = ConnectionActivity::new();
        let start = Instant::now();
        let mut body = activity.begin().respond(AxumBody::from(vec![7; 3 * CHUNK_LEN]));
        assert_eq!(body.size_hint().exact(), Some(3 * CHUNK_LEN as u64));
        for _ in 0..2 {
            sleep(LIMIT / 2).await;
            let piece = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert_eq!(piece.len(), CHUNK_LEN);
        }
        activity.wait_idle(LIMIT).await;
        assert_eq!(start.elapsed(), 2 * LIMIT);
        assert!(!body.is_end_stream());
    }
}
