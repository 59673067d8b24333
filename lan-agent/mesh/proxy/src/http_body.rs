//! The body of a request, which fails if its client stops sending it.

use std::{
    error::Error,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Sleep, sleep};

pub(crate) struct TimedBody<B> {
    body: B,
    /// Longest pause; `None` for no limit.
    timeout: Option<Duration>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl<B> TimedBody<B> {
    pub(crate) fn new(body: B, timeout: Option<Duration>) -> Self {
        Self { body, timeout, pause: None }
    }
}

impl<B: Body<Error: Error + Send + Sync + 'static> + Unpin> Body for TimedBody<B> {
    type Data = B::Data;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Self::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.pause = None;
            return Poll::Ready(frame.map(|it| it.map_err(Into::into)));
        }
        let Some(timeout) = self.timeout else { return Poll::Pending };
        ready!(self.pause.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(cx));
        Poll::Ready(Some(Err("the client stopped sending the body".into())))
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

    use bytes::Bytes;
    use futures::{StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_pause_ends_a_body() {
        for (pauses, timeout, is_complete) in
            [([9, 9, 9], Some(10), true), ([9, 11, 9], Some(10), false), ([9, 999, 9], None, true)]
        {
            let frames = stream::iter(pauses).then(async |seconds| {
                sleep(Duration::from_secs(seconds)).await;
                Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"a")))
            });
            let body =
                TimedBody::new(StreamBody::new(Box::pin(frames)), timeout.map(Duration::from_secs));
            assert_eq!(body.collect().await.is_ok(), is_complete);
        }
    }
}
