//! Receives Envoy's load reports (LRS), and passes them on like those of the built-in proxy. Readiness and
//! drains show them, and failover follows their errors.
//!
//! Envoy counts HTTP requests, and for TCP connections, by locality: a service in a datacenter. It reports no latency.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    acl::Secret,
    catalog::{CONNECT_PROXY, Text},
    config_entry::INGRESS_GATEWAY,
    rpc::{
        Operation,
        mesh::{RequestCounts, Traffic, TrafficReport},
    },
};
use tokio::time::timeout;
use tonic::{Status, Streaming};
use topology::Datacenter;
use tracing::debug;

use crate::{
    config::LOCAL_CLUSTER,
    encoding::duration,
    messages::{ClusterStats, LoadStatsRequest, LoadStatsResponse},
    proxies::{Proxies, ProxyClient},
    session::{Responses, START_TIMEOUT},
};

/// As for the built-in proxy.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn serve(
    proxies: Arc<Proxies>,
    token: Secret,
    mut requests: Streaming<LoadStatsRequest>,
    responses: Responses<LoadStatsResponse>,
) -> Result<(), Status> {
    let first = timeout(START_TIMEOUT, requests.message()).await;
    let Some(first) = first.map_err(|_| Status::deadline_exceeded("no request"))?? else {
        return Ok(());
    };
    let client = ProxyClient { id: first.node.unwrap_or_default().id, token };
    // The proxies at both ends report what passes other gateways.
    let is_wanted =
        [CONNECT_PROXY, INGRESS_GATEWAY].contains(&&*proxies.authorize(&client).await?.kind);
    if is_wanted {
        let all = LoadStatsResponse {
            send_all_clusters: true,
            load_reporting_interval: Some(duration(REPORT_INTERVAL)),
        };
        responses.send(Ok(all)).await.map_err(|_| Status::cancelled("the client is gone"))?;
    }
    let agent = &proxies.agent;
    while let Some(LoadStatsRequest { cluster_stats, .. }) = requests.message().await? {
        let (inbound, upstreams) = usage(&cluster_stats);
        let report = TrafficReport {
            node: agent.config.me.name.as_str().into(),
            proxy: client.id.as_str().into(),
            service: proxies.authorize(&client).await?.service,
            inbound,
            upstreams,
        };
        let token = agent.config.tokens.or_default(client.token.clone());
        if let Err(error) = agent.call_with_token(Operation::ReportTraffic(report), token).await {
            debug!(proxy = client.id, %error, "could not pass a load report on");
        }
    }
    Ok(())
}

/// Returns the inbound traffic, and that of the upstreams.
fn usage(clusters: &[ClusterStats]) -> (Traffic, Vec<(Datacenter, Text, Traffic)>) {
    let mut inbound = Traffic::default();
    let mut upstreams = BTreeMap::<_, Traffic>::new();
    for ClusterStats { cluster_name, upstream_locality_stats, load_report_interval } in clusters {
        let interval =
            load_report_interval.as_ref().map(|it| it.seconds as f64 + f64::from(it.nanos) / 1e9);
        // A cluster that has just been replaced has counted for a moment only.
        let seconds = interval.unwrap_or_default().max(1.0);
        for stats in upstream_locality_stats {
            let Some(locality) = stats.locality.as_ref().filter(|it| !it.zone.is_empty()) else {
                continue;
            };
            let sum = match cluster_name.as_str() {
                LOCAL_CLUSTER => &mut inbound,
                name if name.starts_with("exposed_") => continue,
                _ => upstreams.entry((&locality.zone, &locality.region)).or_default(),
            };
            // An error may belong to a request that was issued before this period.
            let issued = stats.total_issued_requests;
            let errors = stats.total_error_requests;
            *sum = sum.plus(Traffic {
                open_connections: stats.total_requests_in_progress,
                per_minute: (issued as f64 / seconds * 60.0).round() as u64,
                counts: RequestCounts {
                    requests: issued.max(errors),
                    errors,
                    timed: 0,
                    wait_us: 0,
                },
            });
        }
    }
    let upstreams = upstreams.into_iter().filter_map(|((service, dc), traffic)| {
        Some((dc.parse().ok()?, service.as_str().into(), traffic))
    });
    (inbound, upstreams.collect())
}
