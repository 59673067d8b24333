//! Counts the responses of HTTP/1 on a connection that the proxy forwards as it is.
//!
//! A client sends its next request after the last response. So the first bytes that arrive after it has sent
//! something begin with a status line, and the proxy needs no parser. Other protocols, TLS and pipelined
//! requests are not recognised: their connection counts as one request.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

use crate::usage::Meter;

/// The connection to an instance.
pub(crate) struct ResponseCounter<'a, S> {
    server: S,
    meter: &'a Meter,
    phase: Phase,
    /// The first request is counted with the connection.
    has_responded: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    Idle,
    /// The client has begun to send at this time.
    Waiting(Instant),
    OtherProtocol,
}

impl<'a, S> ResponseCounter<'a, S> {
    pub(crate) fn new(server: S, meter: &'a Meter) -> Self {
        Self { server, meter, phase: Phase::Idle, has_responded: false }
    }

    fn observe(&mut self, arrived: &[u8]) {
        let Phase::Waiting(since) = self.phase else { return };
        match status(arrived) {
            // The final response follows, except after an upgrade.
            Some(100 | 102..=199) => {}
            Some(status) => {
                if std::mem::replace(&mut self.has_responded, true) {
                    self.meter.count_request();
                }
                self.meter.count_response(status >= 500, since.elapsed());
                self.phase = Phase::Idle;
            }
            None if self.has_responded => self.phase = Phase::Idle,
            None => self.phase = Phase::OtherProtocol,
        }
    }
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
        ready!(Pin::new(&mut self.server).poll_read(cx, buffer))?;
        self.observe(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ResponseCounter<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if matches!(self.phase, Phase::Idle) {
            self.phase = Phase::Waiting(Instant::now());
        }
        Pin::new(&mut self.server).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.server).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.server).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::{
        metrics::ProxyMetrics,
        usage::{Flow, Usage},
    };

    /// Returns the requests and the errors of a connection on which each request gets these parts.
    async fn count(responses: &[&[&str]]) -> (u64, u64) {
        let meter = Usage::default().meter(&ProxyMetrics::resolve(), &Flow::Transit, "web", "dc1");
        let (near, mut server) = duplex(1024);
        let mut counter = ResponseCounter::new(near, &meter);
        meter.start();
        for parts in responses {
            counter.write_all(b"request").await.unwrap();
            for part in *parts {
                server.write_all(part.as_bytes()).await.unwrap();
                counter.read_exact(&mut vec![0; part.len()]).await.unwrap();
            }
        }
        let counts = meter.take_counts();
        (counts.requests, counts.errors)
    }

    #[tokio::test]
    async fn each_final_response_counts_and_only_server_errors_fail() {
        let responses: [&[&str]; 3] = [
            &["HTTP/1.1 200 OK", "HTTP/1.1 500 in the body"],
            &["HTTP/1.1 100 Continue", "HTTP/1.1 503 Service Unavailable"],
            &["HTTP/1.0 404 Not Found"],
        ];
        assert_eq!(count(&responses).await, (3, 1));
    }

    #[tokio::test]
    async fn a_connection_with_another_protocol_is_one_request() {
        assert_eq!(count(&[&["+PONG"], &["HTTP/1.1 500 is a stored value"]]).await, (1, 0));
    }
}
