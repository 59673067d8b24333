//! Serves some paths of a sidecar's service without TLS and intentions, usually for health checks.

use std::{net::IpAddr, sync::Arc, time::Duration};

use discovery::settings::{ExposedPath, LocalTarget};
use http_body_util::{BodyExt, Either};
use hyper::{Request, Response, StatusCode, Version, body::Incoming};

use crate::{
    access_log::{AccessRecord, INSTANCE, SERVICE},
    dialer::Upstream,
    http_body::StreamTimer,
    http_exchange::{AwaitedResponse, HttpUpstream},
    http_headers as headers,
    http_session::{Rejection, ResponseBody, prepare_response, serve_requests},
    pool::CONNECT_TIMEOUT,
    socket::Socket,
    source::Source,
    usage::Flow,
};

pub(crate) struct ExposedPort {
    source: Arc<Source>,
    paths: Vec<(ExposedPath, Arc<HttpUpstream>)>,
}

impl ExposedPort {
    pub(crate) fn new(source: &Arc<Source>, paths: &[ExposedPath]) -> Arc<Self> {
        let upstream = |path: &ExposedPath| {
            HttpUpstream::new(Upstream {
                context: source.context.clone(),
                name: source.reporter.service.clone(),
                // Checks are no traffic that a drain has to wait for.
                pool: source.local_pool(Flow::Transit, LocalTarget::Tcp(path.target.clone())),
                credentials: source.credentials.clone(),
            })
        };
        let paths = paths.iter().map(|path| (path.clone(), upstream(path))).collect();
        Arc::new(Self { source: source.clone(), paths })
    }

    pub(crate) async fn serve(self: Arc<Self>, socket: Socket, client: IpAddr) {
        let forward = |request, record| self.clone().forward(request, record);
        serve_requests(&self.source.context, socket, client, forward).await;
    }

    async fn forward(
        self: Arc<Self>,
        request: Request<Incoming>,
        record: AccessRecord,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let (mut head, body) = request.into_parts();
        let Some((path, upstream)) = self.paths.iter().find(|(it, _)| it.path == head.uri.path())
        else {
            return Err(Rejection(StatusCode::NOT_FOUND, "this path is not exposed".to_owned()));
        };
        let version = if path.is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        headers::authority(&head)
            .filter(|_| !headers::has_other_coding(&head.headers))
            .and_then(|host| headers::rewrite_request(&mut head, &host, None, None, version).ok())
            .ok_or_else(|| {
                Rejection(StatusCode::BAD_REQUEST, "invalid Host or Transfer-Encoding".to_owned())
            })?;
        let service = &self.source.reporter.service;
        record.set(SERVICE, service);
        record.set(INSTANCE, &path.target);
        let timer = StreamTimer::new(Duration::ZERO, None, record);
        let request = Request::from_parts(head, Either::Left(timer.request(body)));
        let awaited = AwaitedResponse::default();
        let outcome = timer.limit(upstream.send(request, CONNECT_TIMEOUT, &awaited)).await;
        let (mut response, lease) = outcome.map_err(|error| Rejection::of(service, &error))?;
        prepare_response(&mut response)?;
        Ok(response.map(|body| timer.response(body, lease).boxed()))
    }
}
