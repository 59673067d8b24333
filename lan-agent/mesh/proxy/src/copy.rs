//! Copies bytes between two connections in both directions.
//!
//! Each direction collects all that has arrived and writes it at once, which saves system calls and
//! TLS records. It has a buffer only while it holds data.
//!
//! The end of one direction is passed on, and the other one continues. So does it if a write fails,
//! because a server may answer and close before it has read the whole request. A failed read ends
//! both, after what was read before has been written.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use primitives::series::Counter;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::socket::BUFFER_LEN;

/// Runs until both directions have ended. `sent` counts the bytes to the server, `received` those
/// from it.
pub(crate) async fn copy(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    mut server: impl AsyncRead + AsyncWrite + Unpin,
    sent: &Counter,
    received: &Counter,
) -> io::Result<()> {
    let mut to_server = Direction::new(sent);
    let mut to_client = Direction::new(received);
    poll_fn(|cx| {
        let sending = to_server.poll(cx, &mut client, &mut server)?;
        let receiving = to_client.poll(cx, &mut server, &mut client)?;
        ready!(sending);
        receiving.map(Ok)
    })
    .await
}

struct Direction<'a> {
    buffer: Vec<u8>,
    written: usize,
    needs_flush: bool,
    source: Source,
    counter: &'a Counter,
}

enum Source {
    Open,
    Ended,
    Failed(io::ErrorKind),
    /// Nothing more is passed on.
    Done,
}

impl<'a> Direction<'a> {
    fn new(counter: &'a Counter) -> Self {
        Self { buffer: Vec::new(), written: 0, needs_flush: false, source: Source::Open, counter }
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        if !matches!(self.source, Source::Done) {
            let _write_may_fail = ready!(self.poll_until_end(cx, from, Pin::new(to)));
            if let Source::Failed(kind) = self.source {
                return Poll::Ready(Err(kind.into()));
            }
            (self.source, self.buffer) = (Source::Done, Vec::new());
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the errors of writes.
    fn poll_until_end(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        mut to: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<()>> {
        loop {
            let is_drained = self.buffer.is_empty() && self.fill(cx, from);
            while self.written < self.buffer.len() {
                let len = ready!(to.as_mut().poll_write(cx, &self.buffer[self.written..]))?;
                if len == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.counter.increment(len as u64);
                self.written += len;
                self.needs_flush = true;
            }
            self.buffer.clear();
            self.written = 0;
            if is_drained {
                break;
            }
        }
        self.buffer = Vec::new();
        if self.needs_flush {
            ready!(to.as_mut().poll_flush(cx))?;
            self.needs_flush = false;
        }
        match self.source {
            Source::Open => Poll::Pending,
            Source::Ended => to.poll_shutdown(cx),
            Source::Failed(_) | Source::Done => Poll::Ready(Ok(())),
        }
    }

    /// Reads until the buffer is full. Returns whether the source has nothing more for now.
    fn fill(&mut self, cx: &mut Context<'_>, from: &mut (impl AsyncRead + Unpin)) -> bool {
        while matches!(self.source, Source::Open) {
            if self.buffer.len() >= BUFFER_LEN {
                return false;
            }
            self.buffer.reserve_exact(BUFFER_LEN - self.buffer.len());
            match pin!(from.read_buf(&mut self.buffer)).poll(cx) {
                Poll::Pending => break,
                Poll::Ready(Ok(0)) => self.source = Source::Ended,
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(error)) => self.source = Source::Failed(error.kind()),
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, BufWriter, DuplexStream, duplex};

    use super::*;

    /// Returns the ends of a client and a server. Writes to the server need a flush, as with TLS.
    fn connected(capacity: usize) -> (DuplexStream, DuplexStream) {
        let (client, near) = duplex(capacity);
        let (far, server) = duplex(capacity);
        let counter = Counter::noop();
        tokio::spawn(async move { copy(near, BufWriter::new(far), &counter, &counter).await });
        (client, server)
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_through_small_and_large_pipes() {
        let data: Vec<u8> = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
        for capacity in [97, 1 << 20] {
            let (mut client, mut server) = connected(capacity);
            let mut arrived = vec![0; data.len()];
            let (sent, read) =
                tokio::join!(client.write_all(&data), server.read_exact(&mut arrived));
            assert!(sent.is_ok() && read.is_ok() && arrived == data, "{capacity}");
        }
    }

    #[tokio::test]
    async fn a_client_that_has_finished_sending_gets_its_answer() {
        let (mut client, mut server) = connected(64);
        client.write_all(b"question").await.unwrap();
        client.shutdown().await.unwrap();
        let mut text = String::new();
        server.read_to_string(&mut text).await.unwrap();
        server.write_all(b", answer").await.unwrap();
        drop(server);
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "question, answer");
    }

    #[tokio::test]
    async fn an_early_answer_arrives_although_the_request_cannot_be_written() {
        let (mut client, mut server) = connected(64);
        client.write_all(b"upload").await.unwrap();
        server.write_all(b"too large").await.unwrap();
        drop(server);
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "too large");
    }
}
