//! Counts the requests of HTTP/1 on a connection that the proxy forwards as it is.
//!
//! A client sends its next request after the last response. So the first bytes that arrive after a request line
//! begin with a status line, and the proxy needs no parser. A request without a response has failed if the server
//! closes the connection, and is cancelled if the client does.
//!
//! Other protocols and TLS are not recognised: their connection counts as one request, unless it carries no data. Of pipelined requests, only the
//! first one counts.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use crate::usage::{Meter, Outcome};

/// A few clients close their half of the connection after the request, and still read the response. After this time
/// without one, the client has more likely given up.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection to an instance.
pub(crate) struct ResponseCounter<'a, S> {
    server: S,
    meter: &'a Meter,
    phase: Phase,
    /// Runs from the moment at which the client closed its half.
    half_close: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Neither side has sent anything.
    New,
    Idle,
    /// The client has begun a request at this time.
    Waiting(Instant),
    /// Nothing more is counted.
    Done,
}

impl<'a, S> ResponseCounter<'a, S> {
    pub(crate) fn new(server: S, meter: &'a Meter) -> Self {
        Self { server, meter, phase: Phase::New, half_close: None }
    }

    fn finish(&mut self, outcome: Outcome) {
        self.meter.count(outcome);
        self.phase = Phase::Done;
    }

    fn observe_sent(&mut self, bytes: &[u8]) {
        match self.phase {
            Phase::New | Phase::Idle if is_request(bytes) => {
                self.phase = Phase::Waiting(Instant::now());
            }
            Phase::New => self.finish(Outcome::Connected),
            Phase::Idle | Phase::Waiting(_) | Phase::Done => {}
        }
    }

    /// `arrived` is empty if the connection has ended.
    fn observe_received(&mut self, arrived: &[u8]) {
        let since = match self.phase {
            Phase::Waiting(since) => since,
            Phase::New if !arrived.is_empty() => return self.finish(Outcome::Connected),
            Phase::New | Phase::Idle | Phase::Done => return,
        };
        match status(arrived) {
            // The final response follows, except after an upgrade.
            Some(100 | 102..=199) => {}
            Some(status) => {
                let response = Outcome::Response { is_error: status >= 500, wait: since.elapsed() };
                self.meter.count(response);
                self.phase = if status == 101 { Phase::Done } else { Phase::Idle };
            }
            None if !arrived.is_empty() => self.phase = Phase::Idle,
            None if self.half_close.is_some() => self.finish(Outcome::Cancelled),
            None => self.finish(Outcome::Failed),
        }
    }

    /// Counts the request of a client that has closed its half, although the server may keep the connection open.
    fn poll_half_close(&mut self, cx: &mut Context<'_>) {
        if let (Phase::Waiting(_), Some(timer)) = (self.phase, &mut self.half_close)
            && timer.as_mut().poll(cx).is_ready()
        {
            self.finish(Outcome::Cancelled);
        }
    }
}

impl<S> Drop for ResponseCounter<'_, S> {
    fn drop(&mut self) {
        if matches!(self.phase, Phase::Waiting(_)) {
            self.finish(Outcome::Cancelled);
        }
    }
}

/// Returns whether the bytes begin with a line like `GET / HTTP/1.1`.
fn is_request(bytes: &[u8]) -> bool {
    let line = || bytes.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii_end();
    bytes.first().is_some_and(u8::is_ascii_uppercase)
        && [b" HTTP/1.1", b" HTTP/1.0"].iter().any(|version| line().ends_with(*version))
}

/// Returns the status of a response that begins like `HTTP/1.1 200`.
fn status(bytes: &[u8]) -> Option<u16> {
    let digits = bytes.strip_prefix(b"HTTP/1.")?.get(2..5)?;
    str::from_utf8(digits).ok()?.parse().ok()
}

impl<S: AsyncRead + Unpin> AsyncRead for ResponseCounter<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let has_room = buffer.remaining() > 0;
        let Poll::Ready(result) = Pin::new(&mut self.server).poll_read(cx, buffer) else {
            self.poll_half_close(cx);
            return Poll::Pending;
        };
        if has_room {
            self.observe_received(&buffer.filled()[before..]);
        }
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ResponseCounter<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.observe_sent(bytes);
        Pin::new(&mut self.server).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.server).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.server).poll_shutdown(cx));
        if matches!(self.phase, Phase::Waiting(_)) {
            self.half_close.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSE_TIMEOUT)));
            self.poll_half_close(cx);
        }
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use api::rpc::mesh::{ReportCoverage, RequestCounts};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::timeout,
    };

    use super::*;
    use crate::{
        metrics::ProxyMetrics,
        usage::{Flow, Usage},
    };

    #[derive(Clone, Copy)]
    enum Step {
        Send(&'static str),
        Receive(&'static str),
        Wait(Duration),
        ClientCloses,
        ServerCloses,
    }
    use Step::{ClientCloses, Receive, Send, ServerCloses, Wait};

    const REQUEST: Step = Send("GET / HTTP/1.1\r\nHost: web\r\n\r\n");
    const OK: Step = Receive("HTTP/1.1 200 OK");

    /// Returns the counts after these steps, while the proxy still holds the connection.
    async fn run(steps: &[Step]) -> RequestCounts {
        let meter = Usage::default().meter(&ProxyMetrics::resolve(), &Flow::Transit, "web", "dc1");
        let (near, mut server) = duplex(1024);
        let mut counter = ResponseCounter::new(near, &meter);
        for step in steps {
            match step {
                Send(text) => counter.write_all(text.as_bytes()).await.unwrap(),
                Receive(text) => {
                    server.write_all(text.as_bytes()).await.unwrap();
                    counter.read_exact(&mut vec![0; text.len()]).await.unwrap();
                }
                Wait(time) => assert!(timeout(*time, counter.read_u8()).await.is_err()),
                ClientCloses => counter.shutdown().await.unwrap(),
                ServerCloses => {
                    server.shutdown().await.unwrap();
                    assert!(counter.read_u8().await.is_err());
                }
            }
        }
        meter.take_counts()
    }

    /// Returns the requests, the errors and the cancelled requests.
    async fn count(steps: &[Step]) -> [u64; 3] {
        let counts = run(steps).await;
        [counts.requests, counts.errors, counts.cancelled]
    }

    #[tokio::test]
    async fn each_final_response_counts_and_only_server_errors_fail() {
        let steps = [
            [REQUEST, OK, Receive("HTTP/1.1 500 in the body")],
            [REQUEST, Receive("HTTP/1.1 100 Continue"), Receive("HTTP/1.1 503 Unavailable")],
            [REQUEST, Receive("HTTP/1.0 404 Not Found"), ServerCloses],
        ];
        assert_eq!(count(steps.as_flattened()).await, [3, 1, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_response_is_no_success() {
        let long = Wait(2 * HALF_CLOSE_TIMEOUT);
        assert_eq!(count(&[REQUEST, long]).await, [0, 0, 0]);
        assert_eq!(count(&[REQUEST, ServerCloses]).await, [1, 1, 0]);
        assert_eq!(count(&[REQUEST, ClientCloses, long]).await, [1, 0, 1]);
        assert_eq!(count(&[REQUEST, OK, REQUEST, ClientCloses, ServerCloses]).await, [2, 0, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn long_polls_streams_and_clients_that_close_their_half_succeed() {
        let long = Wait(Duration::from_secs(600));
        assert_eq!(count(&[REQUEST, long, OK]).await, [1, 0, 0]);
        assert_eq!(
            count(&[REQUEST, OK, long, Receive("data"), ClientCloses, long]).await,
            [1, 0, 0]
        );
        assert_eq!(
            count(&[REQUEST, ClientCloses, Wait(HALF_CLOSE_TIMEOUT / 2), OK]).await,
            [1, 0, 0]
        );
    }

    #[tokio::test]
    async fn a_connection_with_another_protocol_is_one_request_without_responses() {
        let counts = run(&[Send("GET key\r\n"), Receive("HTTP/1.1 500 is a stored value")]).await;
        assert_eq!((counts.requests, counts.errors), (1, 0));
        assert_eq!(counts.coverage, ReportCoverage::Connections);
    }
}
