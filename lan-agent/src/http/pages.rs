//! Serves [web pages](host::web_pages) next to the API, and receives their forms.

mod renderer;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{Extensions, HeaderMap, HeaderValue, Response, StatusCode, header},
    response::IntoResponse,
    routing::{any, get},
};
use host::web_pages::{ApiHandle, FormRefusal, PageFuture, Visitor, WebPages};

use self::renderer::{PageKey, PageRenderer};
use super::{
    context::HttpState,
    error::RequestError,
    origin::Sender,
    rules::{PeerAddress, is_read},
    sign_in_limit::SignInLimiter,
};

/// Length of a form for each byte of a value in it. Browsers send up to three bytes, and texts that are
/// too long for the API should arrive, so that the page can return them with the reason.
const FORM_LEN_PER_BYTE: usize = 4;

/// Forms may always have this length.
const FORM_LEN_MIN: usize = 2 * 1024 * 1024;

/// Explanation if a form is too large.
const FORM_SETTING: &str = "Values of this size can only be written with the API.";

/// Explains why a form was rejected.
const FOREIGN_FORM: &str = "Nothing was changed: the request does not come from a page of this agent. Programs use the API.";

struct PageVisitor {
    peer: PeerAddress,
    sign_ins: SignInLimiter,
}

impl Visitor for PageVisitor {
    fn identify(&self, request: &mut Extensions) {
        request.insert(self.peer.clone());
    }

    fn sign_in_delay(&self) -> Option<Duration> {
        self.sign_ins.delay(&self.peer)
    }

    fn reject_sign_in(&self) {
        self.sign_ins.record(&self.peer);
    }
}

/// Adds pages to the API. `/` redirects to the start page.
pub(super) fn add(api: Router, pages: Arc<dyn WebPages>, state: Arc<HttpState>) -> Router {
    let root = pages.root().to_owned();
    let start = HeaderValue::from_str(&root).unwrap_or(HeaderValue::from_static("/"));
    let redirect = move || {
        let headers = [(header::LOCATION, start.clone())];
        std::future::ready((StatusCode::TEMPORARY_REDIRECT, headers))
    };
    let router = api.clone();
    let sign_ins = SignInLimiter::default();
    let renderer = PageRenderer::default();
    let respond = move |request: Request<Body>| -> PageFuture {
        let visitor = |peer| -> Arc<dyn Visitor> {
            Arc::new(PageVisitor { peer, sign_ins: sign_ins.clone() })
        };
        let peer = request.extensions().get().cloned();
        let handle = ApiHandle::new(router.clone(), peer.map(visitor));
        Box::pin(respond(pages.clone(), renderer.clone(), state.clone(), handle, request))
    };
    api.route("/", get(redirect.clone()))
        .route(root.trim_end_matches('/'), get(redirect))
        .route(&root, any(respond.clone()))
        .route(&format!("{root}{{*page}}"), any(respond))
}

async fn respond(
    pages: Arc<dyn WebPages>,
    renderer: PageRenderer,
    state: Arc<HttpState>,
    api: ApiHandle,
    request: Request<Body>,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    // Pages change data only through the API, which applies the rules for changes.
    let permitted = state.rules.check_page(parts.uri.path());
    if let Err(refusal) = permitted.and_then(|()| state.check_host(&parts.headers)) {
        return (refusal.status, refusal.text.into_owned()).into_response();
    }
    let len_max = (FORM_LEN_PER_BYTE * state.bounds.value_len_max).max(FORM_LEN_MIN);
    let form = state.bodies.receive(&parts.headers, body, len_max, FORM_SETTING).await;
    let form = if is_read(&parts.method) {
        form
    } else {
        form.and_then(|form| check_sender(&state, &parts.headers).map(|()| form))
    };
    let form = form
        .map_err(|refusal| FormRefusal { status: refusal.status, text: refusal.text.into_owned() });
    let client = parts.extensions.get().map(PeerAddress::key);
    let key = PageKey::of(&parts);
    renderer.respond(client, key, pages.respond(Request::from_parts(parts, form), api)).await
}

/// Accepts only forms of the agent's own pages: the browser adds the token of its session.
fn check_sender(state: &HttpState, headers: &HeaderMap) -> Result<(), RequestError> {
    match state.origins.sender(headers)? {
        Sender::OwnPage => Ok(()),
        Sender::Program | Sender::PermittedSite => {
            Err(RequestError::new(StatusCode::FORBIDDEN, FOREIGN_FORM))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use host::web_pages::FormRequest;

    use super::*;
    use crate::http::tests::fake::{FakeRpcClient, HttpFixture, TestHttpClient, raw_exchange};

    /// Responds with the status of the form, and its length.
    struct EchoPages;

    impl WebPages for EchoPages {
        fn root(&self) -> &str {
            "/ui/"
        }

        fn respond(&self, request: FormRequest, _: ApiHandle) -> PageFuture {
            let (status, text) = match request.into_body() {
                Ok(form) => (StatusCode::OK, form.len().to_string()),
                Err(refusal) => (refusal.status, refusal.text),
            };
            Box::pin(ready((status, text).into_response()))
        }
    }

    const FROM_PAGE: (&str, &str) = ("sec-fetch-site", "same-origin");

    fn start(change: impl FnOnce(&mut crate::http::Config)) -> HttpFixture {
        HttpFixture::with(FakeRpcClient::hanging(), |config| {
            config.pages = Some(Arc::new(EchoPages));
            change(config);
        })
    }

    #[tokio::test(start_paused = true)]
    async fn forms_have_the_limits_of_request_bodies() {
        let rig = start(|config| config.bounds.value_len_max = 1 << 20);
        let form = "a".repeat(4 << 20);
        let received = rig.client.send("POST", "/ui/sign-in", &[FROM_PAGE], &form).await;
        assert_eq!((received.status, received.body), (200, form.len().to_string()));
        for (sent, status) in [("5\r\n\r\nabc", "408"), ("4194305\r\n\r\n", "413")] {
            let request = format!("POST /ui/ HTTP/1.1\r\nHost: x\r\nContent-Length: {sent}");
            let answer = raw_exchange(rig.addr, request.as_bytes()).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        }
    }

    #[tokio::test]
    async fn only_the_api_rejects_changes() {
        let rig = start(|config| {
            config.rules.writers = vec!["10.0.0.0/8".parse().unwrap()];
            config.rules.blocked = vec!["/ui/dc2".to_owned()];
        });
        assert_eq!(
            rig.client.send("POST", "/ui/sign-in", &[FROM_PAGE], "token=a").await.status,
            200
        );
        assert_eq!(rig.client.get("/ui/dc2/kv").await.status, 403);
    }

    #[tokio::test]
    async fn only_own_pages_send_forms() {
        let rig = start(|config| {
            let all = (header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            config.headers = vec![all];
        });
        let other = ("origin", "http://other.example");
        for headers in [&[][..], &[other]] {
            assert_eq!(rig.client.send("POST", "/ui/sign-in", headers, "").await.status, 403);
        }
        let own = format!("http://{}", rig.addr);
        for client in [TestHttpClient::http1(rig.addr), TestHttpClient::http2(rig.addr)] {
            let answer = client.send("POST", "/ui/sign-in", &[("origin", &own)], "").await;
            assert_eq!(answer.status, 200);
        }
    }
}
