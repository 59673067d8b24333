//! The HTTP API for parts of the agent itself that act for a client, with the token of that client.
//!
//! There is no connection, so the rules and limits for clients (`http_config`) do not apply.

use std::sync::Arc;

use axum::{
    Router,
    body::{Body, Bytes},
    http::{Request, Response},
};
use http_body_util::BodyExt;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use super::{
    context::HttpState,
    origin::OriginRules,
    routes,
    rules::{AccessRules, HttpLimits},
};
use crate::{agent::Agent, http_client::RequestBody};

#[derive(Debug, Clone)]
pub struct InProcessApi(TowerToHyperService<Router>);

impl InProcessApi {
    pub fn new(agent: Arc<Agent>) -> Self {
        let origins = OriginRules::new(&agent, &[], Vec::new(), &[]);
        let state = HttpState::new(agent, AccessRules::default(), origins, HttpLimits::default());
        Self(TowerToHyperService::new(routes::router(state, [].into(), None)))
    }

    pub async fn send(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<Bytes>, axum::Error> {
        let Ok(response) = self.0.call(request.map(Body::new)).await;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }
}
