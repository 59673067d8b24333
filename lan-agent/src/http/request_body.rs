//! Receives request bodies: each one in time and up to its limit, and all of them together within a
//! limit for their memory.

use std::time::Duration;

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode, header},
};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tokio::{sync::Semaphore, time::timeout};

use super::error::RequestError;

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes covered by one permit. Shorter bodies need none.
const PERMIT_LEN: usize = 64 * 1024;

/// Maximum number of permits: 256 MiB of request bodies that are being received.
const PERMITS: usize = 4096;

/// Receives the bodies of all requests to an agent.
pub(super) struct BodyReceiver {
    permits: Semaphore,
}

impl BodyReceiver {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(PERMITS) }
    }

    /// Receives up to `len_max` bytes. `setting` explains in the error how to change the limit.
    pub(super) async fn receive(
        &self,
        headers: &HeaderMap,
        body: Body,
        len_max: usize,
        setting: &str,
    ) -> Result<Bytes, RequestError> {
        let declared = headers.get(header::CONTENT_LENGTH);
        let declared = declared.and_then(|len| len.to_str().ok()?.parse::<u64>().ok());
        if declared.is_some_and(|len| len > len_max as u64) {
            return Err(RequestError::body_too_large(declared, len_max, setting));
        }
        let received = timeout(BODY_TIMEOUT, self.collect(body, len_max, setting)).await;
        received.map_err(|_| RequestError::body_timeout())?
    }

    async fn collect(
        &self,
        mut body: Body,
        len_max: usize,
        setting: &str,
    ) -> Result<Bytes, RequestError> {
        let mut first: Option<Bytes> = None;
        let mut all = BytesMut::new();
        let mut permits = Vec::new();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(RequestError::unreadable_body)?.into_data() else {
                continue;
            };
            let len = first.as_ref().map_or(0, Bytes::len) + all.len() + data.len();
            if len > len_max {
                return Err(RequestError::body_too_large(None, len_max, setting));
            }
            while permits.len() < len / PERMIT_LEN {
                permits.push(self.permits.try_acquire().map_err(|_| busy())?);
            }
            match first.take() {
                None if all.is_empty() => first = Some(data),
                before => {
                    all.extend_from_slice(&before.unwrap_or_default());
                    all.extend_from_slice(&data);
                }
            }
        }
        Ok(first.unwrap_or_else(|| all.freeze()))
    }
}

/// The bodies of all requests together exceed the limit.
fn busy() -> RequestError {
    api::limits::exceeded("http_request_bodies");
    let text = "Too many large request bodies are being received: retry later";
    RequestError { close: true, ..RequestError::new(StatusCode::SERVICE_UNAVAILABLE, text) }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_bodies_share_a_limit() {
        let receiver = BodyReceiver { permits: Semaphore::new(3) };
        let receive = |body| {
            let headers = HeaderMap::new();
            let receiver = &receiver;
            async move { receiver.receive(&headers, body, 1 << 20, "").await }
        };
        let part = || Ok::<_, std::io::Error>(vec![0; 2 * PERMIT_LEN]);
        let unfinished = Body::from_stream(stream::iter([part()]).chain(stream::pending()));
        let (first, second) = tokio::join!(receive(unfinished), async {
            tokio::task::yield_now().await;
            receive(Body::from(vec![0; 2 * PERMIT_LEN])).await
        });
        assert_eq!(second.unwrap_err().status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(first.unwrap_err().status, StatusCode::REQUEST_TIMEOUT);
        assert!(receive(Body::from(vec![0; 2 * PERMIT_LEN])).await.is_ok());
    }
}
