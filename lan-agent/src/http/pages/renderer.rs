//! Renders pages without delaying other requests, and once for all who see the same.
//!
//! A page of a large datacenter takes long: its calls of the API, and its HTML. So each step of a page is
//! [`LongWork`]: however many pages are open, they use one processor at most.
//!
//! Requests share a page if they have the same URL and cookies, and thus the same token:
//!
//! ```text
//! first request of a page         joins a rendering that has not started yet, because it must not get
//!                                 an older state
//! next version of a shown page    joins any that waits for a change of the same version
//! ```

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use axum::{
    body::{Body, to_bytes},
    http::{Response, StatusCode, header, request::Parts},
    response::IntoResponse,
};
use bytes::Bytes;
use host::web_pages::{PageFuture, VERSION_HEADER};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{http::rules::is_read, limits::long_work::LongWork, sockets::ClientKey};

/// Clones share the pages and the limit.
#[derive(Clone, Default)]
pub(super) struct PageRenderer(Arc<RendererState>);

#[derive(Default)]
struct RendererState {
    /// Runs the steps. `None`: the requests of a test.
    steps: LongWork<Option<ClientKey>>,
    /// One for each open request at most.
    pending: Mutex<BTreeMap<PageKey, PendingPage>>,
}

/// What a page depends on, apart from the data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PageKey {
    url: String,
    /// Host, which is a part of the names of cookies, and all cookies.
    session: Vec<Bytes>,
    /// The version that the browser shows.
    version: Option<Bytes>,
}

struct PendingPage {
    response: watch::Sender<Option<Response<Bytes>>>,
    is_started: Arc<AtomicBool>,
}

/// Remembers that a page can continue, even if that happens before anybody waits for it.
#[derive(Default)]
struct PageWaker(Notify);

impl Wake for PageWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl PageKey {
    /// Returns `None` for forms, which are never shared.
    pub(super) fn of(request: &Parts) -> Option<Self> {
        let values = |name| request.headers.get_all(name).iter().map(|it| it.as_bytes().to_vec());
        let session = values(header::HOST).chain(values(header::COOKIE)).map(Bytes::from);
        let version = request.headers.get(VERSION_HEADER);
        is_read(&request.method).then(|| Self {
            url: format!("{} {}", request.method, request.uri),
            session: session.collect(),
            version: version.map(|version| Bytes::copy_from_slice(version.as_bytes())),
        })
    }
}

impl PageRenderer {
    pub(super) async fn respond(
        &self,
        client: Option<ClientKey>,
        key: Option<PageKey>,
        page: PageFuture,
    ) -> Response<Body> {
        let Some(key) = key else { return self.clone().render(client, page).await };
        let mut response = self.join(client, key, page);
        let rendered = response.wait_for(Option::is_some).await;
        match rendered.ok().and_then(|response| response.clone()) {
            Some(response) => response.map(Body::from),
            None => failed(),
        }
    }

    /// Joins the rendering of the same page, or starts `page`.
    fn join(
        &self,
        client: Option<ClientKey>,
        key: PageKey,
        page: PageFuture,
    ) -> watch::Receiver<Option<Response<Bytes>>> {
        let mut pending = self.0.pending.lock();
        let is_shared =
            |it: &&PendingPage| key.version.is_some() || !it.is_started.load(Ordering::Relaxed);
        if let Some(same) = pending.get(&key).filter(is_shared) {
            return same.response.subscribe();
        }
        let (response, receiver) = watch::channel(None);
        let is_started = Arc::new(AtomicBool::new(false));
        let entry = PendingPage { response: response.clone(), is_started: is_started.clone() };
        pending.insert(key.clone(), entry);
        drop(pending);
        let page = async move {
            is_started.store(true, Ordering::Relaxed);
            page.await
        };
        let rendering = self.clone().render(client, Box::pin(page));
        tokio::spawn(self.clone().share(key, rendering, response));
        receiver
    }

    /// Sends a page to all who wait for it.
    async fn share(
        self,
        key: PageKey,
        rendering: impl Future<Output = Response<Body>>,
        response: watch::Sender<Option<Response<Bytes>>>,
    ) {
        let mut rendering = pin!(rendering);
        let rendered = loop {
            tokio::select! {
                rendered = &mut rendering => break rendered,
                // All clients have disconnected.
                () = response.closed() => {
                    let mut pending = self.0.pending.lock();
                    if response.receiver_count() == 0 {
                        return remove(&mut pending, &key, &response);
                    }
                }
            }
        };
        let (parts, body) = rendered.into_parts();
        // Pages are in memory.
        let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
        remove(&mut self.0.pending.lock(), &key, &response);
        response.send_replace(Some(Response::from_parts(parts, body)));
    }

    async fn render(self, client: Option<ClientKey>, mut page: PageFuture) -> Response<Body> {
        let woken = Arc::new(PageWaker::default());
        loop {
            let waker = Waker::from(woken.clone());
            let step = move || {
                let outcome = page.as_mut().poll(&mut Context::from_waker(&waker));
                (page, outcome)
            };
            match self.0.steps.run(&client, step).await {
                Ok((_, Poll::Ready(response))) => return response,
                Ok((waiting, Poll::Pending)) => page = waiting,
                Err(_) => return failed(),
            }
            woken.0.notified().await;
        }
    }
}

/// Removes a rendering, unless another one has replaced it.
fn remove(
    pending: &mut BTreeMap<PageKey, PendingPage>,
    key: &PageKey,
    response: &watch::Sender<Option<Response<Bytes>>>,
) {
    if pending.get(key).is_some_and(|it| it.response.same_channel(response)) {
        pending.remove(key);
    }
}

fn failed() -> Response<Body> {
    (StatusCode::INTERNAL_SERVER_ERROR, "The page could not be rendered.").into_response()
}

#[cfg(test)]
mod tests {
    use std::{sync::atomic::AtomicUsize, thread};

    use axum::http::Request;
    use futures::future::join_all;

    use super::*;

    fn key(token: &str, version: Option<&str>) -> Option<PageKey> {
        let mut request = Request::get("/ui/dc1/services").header(header::COOKIE, token);
        if let Some(version) = version {
            request = request.header(VERSION_HEADER, version);
        }
        PageKey::of(&request.body(()).unwrap().into_parts().0)
    }

    /// Responds to requests with these keys at the same time. Returns the number of renderings.
    async fn count(keys: &[Option<PageKey>]) -> usize {
        let renderer = PageRenderer::default();
        let count = Arc::new(AtomicUsize::new(0));
        let server = thread::current().id();
        let responses = keys.iter().map(|key| {
            let count = count.clone();
            let page: PageFuture = Box::pin(async move {
                count.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                assert_ne!(thread::current().id(), server);
                "page".into_response()
            });
            renderer.respond(None, key.clone(), page)
        });
        for response in join_all(responses).await {
            assert_eq!(to_bytes(response.into_body(), 100).await.unwrap(), "page");
        }
        assert!(renderer.0.pending.lock().is_empty());
        count.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn a_page_is_rendered_once_for_all_who_see_the_same() {
        assert_eq!(count(&vec![key("a", Some("1")); 40]).await, 1);
        assert_eq!(count(&vec![key("a", None); 40]).await, 1);
        assert_eq!(count(&[key("a", None), key("b", None), key("a", Some("1"))]).await, 3);
        assert_eq!(count(&[None, None]).await, 2, "forms are not shared");
    }

    #[tokio::test]
    async fn a_new_request_gets_no_older_state() {
        let renderer = PageRenderer::default();
        let (finish, finished) = tokio::sync::oneshot::channel::<()>();
        let (start, started) = tokio::sync::oneshot::channel();
        let old: PageFuture = Box::pin(async move {
            start.send(()).unwrap();
            drop(finished.await);
            "old".into_response()
        });
        let old = tokio::spawn({
            let renderer = renderer.clone();
            async move { renderer.respond(None, key("a", None), old).await }
        });
        started.await.unwrap();
        let page: PageFuture = Box::pin(async { "new".into_response() });
        let new = renderer.respond(None, key("a", None), page).await;
        assert_eq!(to_bytes(new.into_body(), 100).await.unwrap(), "new");
        finish.send(()).unwrap();
        assert_eq!(to_bytes(old.await.unwrap().into_body(), 100).await.unwrap(), "old");
        assert!(renderer.0.pending.lock().is_empty());
    }
}
