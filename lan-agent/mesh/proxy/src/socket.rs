//! The sockets of a proxy.
//!
//! TLS reads 4 KiB at a time, which would be four system calls for each record. A socket therefore
//! can read ahead. Its buffer exists only while it holds data, so that idle connections stay small.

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

use certs::{initial::server_name_in_records, resolver::HostResolver};
use client::exchange::IoStream;
use host::connection_slots::Confirmation;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream},
    time::sleep,
};
use tokio_util::either::Either;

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
    /// The second kind is a Unix socket, or TLS of an ingress gateway.
    stream: Either<TcpStream, Box<dyn IoStream>>,
    pub(crate) record: AccessRecord,
    /// Any byte confirms the connection. A handler that knows what a request is takes this away.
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
        Self::of(Either::Left(tcp))
    }

    pub(crate) fn wrap(stream: impl IoStream) -> Self {
        Self::of(Either::Right(Box::new(stream)))
    }

    fn of(stream: Either<TcpStream, Box<dyn IoStream>>) -> Self {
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

    /// Returns the server name in the TLS handshake of a client, in lower case, without reading it.
    pub(crate) async fn peek_server_name(&mut self) -> io::Result<String> {
        loop {
            self.peek().await?;
            if let Some(name) = server_name_in_records(&self.buffer).map_err(io::Error::other)? {
                return Ok(name);
            }
        }
    }

    /// Reads what was peeked at.
    pub(crate) fn take_peeked(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer).split_off(std::mem::take(&mut self.consumed))
    }
}

impl Activity {
    /// Returns when there has been none for this time, or slightly longer.
    pub(crate) async fn idle_for(&self, timeout: Duration) {
        let mut silent = 0;
        while silent < IDLE_CHECKS {
            sleep(timeout / IDLE_CHECKS).await;
            silent = if self.0.swap(false, Relaxed) { 0 } else { silent + 1 };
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
            let (Either::Left(tcp), true) = (&mut *stream, *reads_ahead) else {
                let before = out.filled().len();
                let read = activity.record(confirmation, Pin::new(stream).poll_read(cx, out));
                return read.map_ok(|()| record.add(RECEIVED, out.filled().len() - before));
            };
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
            (*buffer, *consumed) = (Vec::new(), 0);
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
        written.map(|it| it.inspect(|len| record.add(SENT, *len)))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, record, confirmation, activity, .. } = self.get_mut();
        let written =
            activity.record(confirmation, Pin::new(stream).poll_write_vectored(cx, parts));
        written.map(|it| it.inspect(|len| record.add(SENT, *len)))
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
