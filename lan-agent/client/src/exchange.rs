//! HTTP client for single requests: health checks, the command line, and other systems.
//!
//! HTTP/1.1 uses hyper, HTTP/2 uses h2. The caller opens the stream, with or without TLS, and sets the
//! deadline. Dropping a reply closes its connection, so that a server that stalls or never stops
//! sending only affects its own request.

use std::io;

use bytes::{Bytes, BytesMut};
use certs::https::tls_failure;
use h2::RecvStream;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{HeaderMap, Request, body::Incoming, client::conn::http1, http::response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

/// Longest list of response headers, in bytes.
const HEAD_LEN_MAX: u32 = 64 * 1024;

/// Flow control window of HTTP/2, in bytes.
const WINDOW_LEN: u32 = 64 * 1024;

/// A body that may be read from a file while it is sent.
pub type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// A connection for requests.
pub trait IoStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> IoStream for T {}

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("{}", root_cause(.0))]
    Http1(#[from] hyper::Error),
    #[error("{}", root_cause(.0))]
    Http2(#[from] h2::Error),
    /// The body of the response exceeds the limit of the caller.
    #[error("length limit exceeded")]
    TooLong,
}

/// A connection over HTTP/1.1. It carries one request at a time.
pub struct HttpConnection {
    sender: http1::SendRequest<RequestBody>,
    _task: AbortOnDropHandle<()>,
}

/// A reply whose body has not been read yet.
pub struct HttpReply {
    pub head: response::Parts,
    body: ReplyBody,
}

/// A body and the connection on which it arrives.
enum ReplyBody {
    Http1(Incoming, HttpConnection),
    Http2 { body: RecvStream, _connection: AbortOnDropHandle<()> },
}

/// Returns a body that is in memory.
pub fn full_body(body: Bytes) -> RequestBody {
    Full::new(body).map_err(|never| match never {}).boxed_unsync()
}

impl HttpConnection {
    pub async fn open(stream: impl IoStream) -> Result<Self, ExchangeError> {
        Self::open_boxed(Box::new(stream)).await
    }

    /// Not generic, so that hyper's client is compiled once for all kinds of streams.
    async fn open_boxed(stream: Box<dyn IoStream>) -> Result<Self, ExchangeError> {
        let (sender, connection) = http1::Builder::new()
            .title_case_headers(true)
            .max_buf_size(HEAD_LEN_MAX as usize)
            .handshake(TokioIo::new(stream))
            .await?;
        Ok(Self { sender, _task: run(connection) })
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request. Its URI is the request target, usually only the path.
    pub async fn send(mut self, request: Request<RequestBody>) -> Result<HttpReply, ExchangeError> {
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        Ok(HttpReply { head, body: ReplyBody::Http1(body, self) })
    }
}

/// Sends a request over HTTP/1.1 on a connection of its own.
pub async fn over_http1(
    stream: impl IoStream,
    request: Request<Bytes>,
) -> Result<HttpReply, ExchangeError> {
    HttpConnection::open(stream).await?.send(request.map(full_body)).await
}

/// Sends a request over HTTP/2. Its URI is absolute.
pub async fn over_http2(
    stream: impl IoStream,
    request: Request<Bytes>,
) -> Result<HttpReply, ExchangeError> {
    over_http2_boxed(Box::new(stream), request).await
}

/// Not generic, so that h2's client is compiled once for all kinds of streams.
async fn over_http2_boxed(
    stream: Box<dyn IoStream>,
    request: Request<Bytes>,
) -> Result<HttpReply, ExchangeError> {
    let (sender, connection) = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(HEAD_LEN_MAX)
        .initial_window_size(WINDOW_LEN)
        .handshake::<_, Bytes>(stream)
        .await?;
    let connection = run(connection);
    let (head, body) = request.into_parts();
    let empty = body.is_empty();
    let mut sender = sender.ready().await?;
    let (reply, mut stream) = sender.send_request(Request::from_parts(head, ()), empty)?;
    if !empty {
        stream.send_data(body, true)?;
    }
    let (head, body) = reply.await?.into_parts();
    Ok(HttpReply { head, body: ReplyBody::Http2 { body, _connection: connection } })
}

/// Runs a connection until the handle is dropped. Requests return its errors.
fn run(connection: impl Future<Output: Send> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async { drop(connection.await) }))
}

impl HttpReply {
    /// Returns the next chunk of the body; `None` at the end.
    pub async fn next_chunk(&mut self) -> Option<Result<Bytes, ExchangeError>> {
        match &mut self.body {
            ReplyBody::Http1(body, _) => loop {
                match body.frame().await?.map(hyper::body::Frame::into_data) {
                    Ok(Ok(data)) => return Some(Ok(data)),
                    // Ignore trailers.
                    Ok(Err(_)) => {}
                    Err(error) => return Some(Err(error.into())),
                }
            },
            ReplyBody::Http2 { body, .. } => {
                let chunk = body.data().await?;
                if let Ok(data) = &chunk {
                    // Fails only at the end of the stream, when there is nothing to release.
                    let _ = body.flow_control().release_capacity(data.len());
                }
                Some(chunk.map_err(ExchangeError::from))
            }
        }
    }

    /// Returns the rest of the body.
    pub async fn read(&mut self, len_max: usize) -> Result<Bytes, ExchangeError> {
        let mut body = BytesMut::new();
        while let Some(chunk) = self.next_chunk().await.transpose()? {
            if body.len() + chunk.len() > len_max {
                return Err(ExchangeError::TooLong);
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.freeze())
    }

    /// Returns the trailers (HTTP/2 only). The body must have been read to its end.
    pub async fn trailers(&mut self) -> Result<Option<HeaderMap>, ExchangeError> {
        match &mut self.body {
            ReplyBody::Http1(..) => Ok(None),
            ReplyBody::Http2 { body, .. } => Ok(body.trailers().await?),
        }
    }

    /// Returns the connection for the next request (HTTP/1.1 only). The body must have been read to
    /// its end.
    pub fn into_connection(self) -> Option<HttpConnection> {
        match self.body {
            ReplyBody::Http1(_, connection) => Some(connection),
            ReplyBody::Http2 { .. } => None,
        }
    }
}

/// Returns the original error of TLS or the system, without its wrappers.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    if let Some(refusal) = tls_failure(error) {
        return refusal;
    }
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

pub fn body_error(error: ExchangeError) -> anyhow::Error {
    anyhow::anyhow!("the response was interrupted: {}", with_causes(error))
}

/// Keeps the causes of an error, which messages list.
pub fn with_causes(error: ExchangeError) -> anyhow::Error {
    match error {
        ExchangeError::Http1(error) => error.into(),
        error => error.into(),
    }
}
