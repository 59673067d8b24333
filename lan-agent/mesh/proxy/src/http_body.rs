//! The timeouts of an HTTP request, with the same meaning as in Envoy, and bodies that fail after them.

use std::{
    error::Error,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use api::json_record::timeout::NO_TIMEOUT;
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    access_log::{AccessRecord, RECEIVED, SENT},
    error::ConnectionError,
};

/// Default for the longest pause of a request and its response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Shared by a request and its response.
pub(crate) struct StreamTimer {
    /// Longest time without data in either direction.
    idle_timeout: Duration,
    /// From the end of the request to the end of the response.
    request_timeout: Duration,
    progress: watch::Sender<StreamProgress>,
    record: AccessRecord,
}

#[derive(Clone, Copy)]
struct StreamProgress {
    last_data: Instant,
    request_end: Option<Instant>,
}

pub(crate) struct TimedBody<B> {
    body: B,
    timer: Arc<StreamTimer>,
    is_request: bool,
    expiry: Option<Pin<Box<dyn Future<Output = ConnectionError> + Send + Sync>>>,
    /// What must exist until the body has ended.
    _held: Box<dyn Send + Sync>,
}

impl StreamTimer {
    /// An idle timeout of zero is the default.
    pub(crate) fn new(
        idle: Duration,
        request: Option<Duration>,
        record: AccessRecord,
    ) -> Arc<Self> {
        let progress = StreamProgress { last_data: Instant::now(), request_end: None };
        Arc::new(Self {
            idle_timeout: if idle.is_zero() { IDLE_TIMEOUT } else { idle },
            request_timeout: request.unwrap_or(NO_TIMEOUT),
            progress: watch::Sender::new(progress),
            record,
        })
    }

    pub(crate) fn request<B: Body>(self: &Arc<Self>, body: B) -> TimedBody<B> {
        self.advance(body.is_end_stream());
        TimedBody { body, timer: self.clone(), is_request: true, expiry: None, _held: Box::new(()) }
    }

    pub(crate) fn response<B>(
        self: Arc<Self>,
        body: B,
        held: impl Send + Sync + 'static,
    ) -> TimedBody<B> {
        self.advance(false);
        TimedBody { body, timer: self, is_request: false, expiry: None, _held: Box::new(held) }
    }

    /// Waits for the head of a response.
    pub(crate) async fn limit<T>(
        self: &Arc<Self>,
        sending: impl Future<Output = Result<T, ConnectionError>>,
    ) -> Result<T, ConnectionError> {
        tokio::select! {
            biased;
            error = self.clone().expired() => Err(error),
            outcome = sending => outcome,
        }
    }

    async fn expired(self: Arc<Self>) -> ConnectionError {
        let mut changes = self.progress.subscribe();
        loop {
            let StreamProgress { last_data, request_end } = *changes.borrow_and_update();
            let timers =
                [(Some(last_data), self.idle_timeout), (request_end, self.request_timeout)];
            let ends = timers
                .into_iter()
                .filter_map(|(start, time)| Some((start?.checked_add(time)?, time)));
            match ends.min() {
                Some((end, time)) if end <= Instant::now() => {
                    return ConnectionError::Timeout(time);
                }
                Some((end, _)) => drop(timeout_at(end, changes.changed()).await),
                None => drop(changes.changed().await),
            }
        }
    }

    /// Only the end of the request can make a deadline earlier, so only that wakes the waiting tasks.
    fn advance(&self, ends_request: bool) {
        self.progress.send_if_modified(|progress| {
            progress.last_data = Instant::now();
            progress.request_end =
                progress.request_end.or(ends_request.then_some(progress.last_data));
            ends_request
        });
    }
}

impl<B: Body<Data = Bytes, Error: Error> + Unpin> Body for TimedBody<B> {
    type Data = Bytes;
    type Error = ConnectionError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ConnectionError>>> {
        let Self { body, timer, is_request, expiry, .. } = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) {
            let data = frame.as_ref().and_then(|it| it.as_ref().ok()?.data_ref());
            timer.advance(*is_request && (data.is_none() || body.is_end_stream()));
            timer.record.add(if *is_request { RECEIVED } else { SENT }, data.map_or(0, Bytes::len));
            return Poll::Ready(
                frame.map(|it| it.map_err(|error| ConnectionError::Exchange(error.to_string()))),
            );
        }
        let expired = expiry.get_or_insert_with(|| Box::pin(timer.clone().expired()));
        let error = ready!(expired.as_mut().poll(cx));
        *expiry = None;
        Poll::Ready(Some(Err(error)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::{StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};
    use tokio::time::sleep;

    use super::*;

    /// Tells whether both bodies arrive if they have these pauses. All times are in seconds.
    async fn completes(idle: Duration, total: Option<u64>, pauses: [&'static [u64]; 2]) -> bool {
        let [request, response] = pauses.map(|pauses| {
            StreamBody::new(Box::pin(stream::iter(pauses).then(async |seconds| {
                sleep(Duration::from_secs(*seconds)).await;
                Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"a")))
            })))
        });
        let timer = StreamTimer::new(idle, total.map(Duration::from_secs), AccessRecord::default());
        let request = timer.request(request);
        let response = timer.response(response, ());
        tokio::try_join!(request.collect(), response.collect()).is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_pause_in_both_directions_ends_a_stream() {
        let idle = Duration::from_secs(10);
        assert!(completes(idle, None, [&[9, 9, 9], &[30]]).await);
        assert!(completes(idle, None, [&[30], &[9, 9, 9]]).await);
        assert!(!completes(idle, None, [&[9, 11, 9], &[]]).await);
        assert!(!completes(Duration::ZERO, None, [&[], &[301]]).await);
        assert!(completes(NO_TIMEOUT, None, [&[9, 999, 9], &[]]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn request_timeout_runs_from_the_end_of_the_request_to_the_end_of_the_response() {
        assert!(completes(NO_TIMEOUT, Some(10), [&[60], &[69]]).await);
        assert!(!completes(NO_TIMEOUT, Some(10), [&[60], &[65, 6]]).await);
    }
}
