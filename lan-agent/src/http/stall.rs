//! Closes connections whose client stops reading a response, so that slow clients cannot keep large
//! answers in memory.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};

/// A stream that fails if a write makes no progress for too long.
pub(super) struct StallTimeoutStream<S> {
    stream: S,
    write_timer: StallTimer,
    /// Separate from writes, because TLS accepts writes while its buffer has space. Plain sockets
    /// never need flushing.
    flush_timer: StallTimer,
}

/// Measures how long an operation has been pending.
struct StallTimer {
    timeout: Duration,
    /// Created on first use and then reused.
    sleep: Option<Pin<Box<Sleep>>>,
    waiting: bool,
}

impl<S> StallTimeoutStream<S> {
    pub(super) fn new(stream: S, timeout: Duration) -> Self {
        let wait = || StallTimer { timeout, sleep: None, waiting: false };
        Self { stream, write_timer: wait(), flush_timer: wait() }
    }
}

impl StallTimer {
    /// Returns the result, or an error if the operation has been pending for too long.
    fn check<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.waiting = false;
            return result;
        }
        let until = Instant::now() + self.timeout;
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if !self.waiting {
            self.waiting = true;
            sleep.as_mut().reset(until);
        }
        let text = "the client does not read its response";
        sleep.as_mut().poll(cx).map(|()| Err(io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StallTimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StallTimeoutStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.write_timer.check(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.write_timer.check(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.flush_timer.check(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.flush_timer.check(cx, ended)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_reader_is_served_and_stalled_reader_is_not() {
        let (near, mut far) = tokio::io::duplex(16);
        let timeout = Duration::from_secs(60);
        let mut near = StallTimeoutStream::new(near, timeout);
        let writing = tokio::spawn(async move { near.write_all(&[0; 64]).await });
        let mut buf = [0; 16];
        for _ in 0..2 {
            tokio::time::sleep(timeout - Duration::from_secs(1)).await;
            far.read_exact(&mut buf).await.unwrap();
        }
        let error = writing.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn buffered_data_must_be_read_too() {
        let (near, _far) = tokio::io::duplex(16);
        let timeout = Duration::from_secs(60);
        let mut near = StallTimeoutStream::new(tokio::io::BufWriter::new(near), timeout);
        near.write_all(&[0; 64]).await.unwrap();
        let error = near.flush().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
