//! The HTTP API without a connection, for simulations. The rules and limits of `http_config` do not apply.

use std::{io, sync::Arc};

use axum::{body::Body, http::Response};
use client::AgentConnection;
use http_body_util::BodyExt;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use super::{
    context::HttpState,
    origin::OriginRules,
    routes,
    rules::{AccessRules, HttpLimits},
};
use crate::agent::Agent;

pub fn connect(agent: Arc<Agent>) -> AgentConnection {
    let origins = OriginRules::new(&agent, &[], Vec::new(), &[]);
    let state = HttpState::new(agent, AccessRules::default(), origins, HttpLimits::default());
    let router = TowerToHyperService::new(routes::router(state, [].into(), None));
    AgentConnection::in_process(Arc::new(move |request| {
        let response = router.call(request.map(Body::new));
        Box::pin(async move {
            let Ok(response) = response.await;
            let (head, body) = response.into_parts();
            let body = body.collect().await.map_err(io::Error::other)?;
            Ok(Response::from_parts(head, body.to_bytes()))
        })
    }))
}
