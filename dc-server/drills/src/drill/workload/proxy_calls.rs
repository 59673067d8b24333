//! Clients that call the upstreams of sidecar proxies, like the services of a mesh.
//!
//! A request does not wait for the one before it. Otherwise a request that hangs would hide when
//! the upstream works again.

use std::time::Duration;

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::task::JoinSet;

use super::{ClientContext, ticker};
use crate::{
    drill::history::{DrillHistory, ProxyCall, ProxyClientHistory},
    http_client::HttpClient,
    processes::proxies::UpstreamRoute,
};

/// Interval per client. Limits the resolution of failover times.
const CALL_INTERVAL: Duration = Duration::from_millis(250);

/// The same for denied upstreams. Handshakes are most of the cost of these clients.
const DENIED_CALL_INTERVAL: Duration = Duration::from_secs(1);

/// Also limits the requests in progress per client, to 20.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the clients of an upstream: one that needs a handshake for each request, and, if the
/// upstream is allowed, one that keeps its connections open.
pub(super) fn start(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    route: &UpstreamRoute,
) {
    clients.spawn(run(context.clone(), HttpClient::without_reuse(), route.clone()));
    if route.is_allowed {
        clients.spawn(run(context.clone(), HttpClient::new(), route.clone()));
    }
}

async fn run(context: ClientContext, http: HttpClient, route: UpstreamRoute) -> DrillHistory {
    let mut tick = ticker(if route.is_allowed { CALL_INTERVAL } else { DENIED_CALL_INTERVAL });
    let mut running = FuturesUnordered::new();
    let mut calls = Vec::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = running.next() => calls.push(ended),
            continues = context.next_tick(&mut tick) => if continues {
                running.push(call(&context, &http, &route));
            } else {
                break;
            },
        }
    }
    calls.extend(running.collect::<Vec<_>>().await);
    let proxy_clients = vec![ProxyClientHistory { route, calls }];
    DrillHistory { proxy_clients, ..DrillHistory::default() }
}

async fn call(context: &ClientContext, http: &HttpClient, route: &UpstreamRoute) -> ProxyCall {
    let start = context.now();
    let answer = http.get(route.addr, "/", CALL_TIMEOUT).await.map_err(String::from);
    let result = answer.and_then(|answer| {
        answer.json().ok_or_else(|| format!("unexpected response: {}", answer.text()))
    });
    ProxyCall { start, end: context.now(), result }
}
