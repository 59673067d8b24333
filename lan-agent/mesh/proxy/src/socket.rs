//! The sockets of a proxy.
//!
//! TLS reads 4 KiB at a time, which would be four system calls for each record. A socket can
//! therefore read ahead. Its buffer exists only while it holds data, so that idle connections stay small.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use certs::resolver::HostResolver;
use client::exchange::IoStream;
use host::connection_slots::Confirmation;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream},
    time::sleep,
};
use tokio_util::either::Either;
use transport::initial::server_name_in_records;

use crate::access_log::{AccessRecord, RECEIVED, SENT};

/// Four TLS records. Larger buffers no longer fit into the cache of the processor.
pub(crate) const BUFFER_LEN: usize = 64 << 10;

/// Enough for the first messages of most handshakes.
const HANDSHAKE_LEN: usize = 4 << 10;

/// Connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 4096;

/// A machine that has disappeared is noticed after 30 s.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// How often activity is checked within an idle timeout.
const IDLE_CHECKS: u32 = 8;

pub(crate) struct Socket {
    /// A TCP connection, or a wrapped stream: a Unix socket, or the TLS session of an ingress gateway.
    stream: Either<TcpStream, Box<dyn IoStream>>,
    pub(crate) record: AccessRecord,
    /// Marks the connection as in use, so that a full listener does not displace it. Every read or write
    /// does that, unless a handler has taken the confirmation to wait for a handshake or a request.
    pub(crate) confirmation: Confirmation,
    /// Received bytes, of which the first `consumed` have been read.
    buffer: Vec<u8>,
    consumed: usize,
    reads_ahead: bool,
    activity: Activity,
}

/// Notes that a socket has sent or received data.
#[derive(Clone, Default)]
pub(crate) struct Activity(Arc<AtomicBool>);

pub(crate) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(addr)?;
    socket.set_reuseaddr(true)?;
    if addr.is_ipv6() {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Accepted connections inherit the options of their listener.
fn open(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_nodelay(true)?;
    SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)?;
    Ok(socket)
}

impl Socket {
    pub(crate) fn new(tcp: TcpStream) -> Self {
        Self::with_stream(Either::Left(tcp))
    }

    pub(crate) fn wrap(stream: impl IoStream) -> Self {
        Self::with_stream(Either::Right(Box::new(stream)))
    }

    fn with_stream(stream: Either<TcpStream, Box<dyn IoStream>>) -> Self {
        let activity = Activity::default();
        let record = AccessRecord::default();
        let confirmation = Confirmation::default();
        let buffer = Vec::new();
        Self { stream, record, confirmation, buffer, consumed: 0, reads_ahead: false, activity }
    }

    /// Connects to the first address of a host that accepts. The caller sets the timeout.
    pub(crate) async fn connect(
        resolver: &HostResolver,
        host: &str,
        port: u16,
    ) -> io::Result<Self> {
        let mut last_error = io::ErrorKind::NotFound.into();
        for addr in resolver.resolve(host, port).await? {
            match open(addr)?.connect(addr).await {
                Ok(tcp) => return Ok(Self::new(tcp)),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    pub(crate) fn reading_ahead(self) -> Self {
        Self { reads_ahead: true, ..self }
    }

    pub(crate) fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// Waits for more bytes, which the next read returns. Fails if the peer has closed.
    pub(crate) async fn peek(&mut self) -> io::Result<()> {
        self.buffer.reserve(HANDSHAKE_LEN);
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the peer")),
            len => {
                self.record.add(RECEIVED, len);
                Ok(())
            }
        }
    }

    /// Returns the server name in the TLS handshake of a client, in lower case. The next read still
    /// returns the whole handshake.
    pub(crate) async fn peek_server_name(&mut self) -> io::Result<String> {
        loop {
            self.peek().await?;
            if let Some(name) = server_name_in_records(&self.buffer).map_err(io::Error::other)? {
                return Ok(name);
            }
        }
    }

    /// Returns the bytes that [`Self::peek`] has buffered, so that the next read does not return them.
    pub(crate) fn take_peeked(&mut self) -> Vec<u8> {
        let consumed = std::mem::take(&mut self.consumed);
        std::mem::take(&mut self.buffer).split_off(consumed)
    }
}

impl Activity {
    /// Returns when the socket has not sent or received data for `timeout`, or slightly longer.
    pub(crate) async fn idle_for(&self, timeout: Duration) {
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS {
            sleep(timeout / IDLE_CHECKS).await;
            idle_checks = if self.0.swap(false, Relaxed) { 0 } else { idle_checks + 1 };
        }
    }

    fn record<T>(&self, confirmation: &Confirmation, poll: Poll<T>) -> Poll<T> {
        if poll.is_ready() {
            confirmation.confirm();
            self.0.store(true, Relaxed);
        }
        poll
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, record, confirmation, buffer, consumed, reads_ahead, activity } =
            self.get_mut();

        if buffer.is_empty() {
            let tcp = match &mut *stream {
                Either::Left(tcp) if *reads_ahead => tcp,
                unbuffered => {
                    let before = out.filled().len();
                    let read = Pin::new(unbuffered).poll_read(cx, out);
                    let read = activity.record(confirmation, read);
                    return read.map_ok(|()| record.add(RECEIVED, out.filled().len() - before));
                }
            };

            // Allocate the buffer only when there is something to read.
            ready!(tcp.poll_read_ready(cx))?;
            let mut received = Vec::with_capacity(BUFFER_LEN);
            ready!(activity.record(confirmation, pin!(tcp.read_buf(&mut received)).poll(cx)))?;
            record.add(RECEIVED, received.len());
            *buffer = received;
        }

        let len = out.remaining().min(buffer.len() - *consumed);
        out.put_slice(&buffer[*consumed..][..len]);
        *consumed += len;
        if *consumed == buffer.len() {
            // Free the memory, which `clear` would keep.
            *buffer = Vec::new();
            *consumed = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, record, confirmation, activity, .. } = self.get_mut();
        let written = activity.record(confirmation, Pin::new(stream).poll_write(cx, bytes));
        written.map(|result| result.inspect(|len| record.add(SENT, *len)))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, record, confirmation, activity, .. } = self.get_mut();
        let written =
            activity.record(confirmation, Pin::new(stream).poll_write_vectored(cx, parts));
        written.map(|result| result.inspect(|len| record.add(SENT, *len)))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn traffic_restarts_the_idle_timeout() {
        let activity = Activity::default();
        let start = Instant::now();
        let traffic = async {
            sleep(Duration::from_secs(55)).await;
            let _ = activity.record(&Confirmation::default(), Poll::Ready(()));
        };
        tokio::join!(activity.idle_for(Duration::from_secs(80)), traffic);
        assert_eq!(start.elapsed(), Duration::from_secs(140));
    }
}
