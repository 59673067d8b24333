//! Receives Envoy's load reports (LRS), and passes them on like those of the built-in proxy. Readiness and
//! drains show them, and failover follows their errors.
//!
//! Envoy counts HTTP requests, and for TCP connections, by locality: a service in a datacenter. It reports no latency.
//! [`crate::failure_logs`] adds the failures that load reports lack.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    acl::Secret,
    rpc::{
        Operation,
        mesh::{ReportCoverage, RequestCounts, Traffic, TrafficReport},
    },
};
use tonic::{Status, Streaming};
use tracing::debug;

use crate::{
    bootstrap::FAILURE_LOGS_KEY,
    config::HTTP_SUB_ZONE,
    encoding::duration,
    failure_table::{Destination, Failures},
    messages::{ClusterStats, LoadStatsRequest, LoadStatsResponse, UpstreamLocalityStats},
    proxies::{Proxies, ProxyClient},
    session::{Responses, first_request, has_key},
};

/// As for the built-in proxy.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn serve(
    proxies: Arc<Proxies>,
    token: Secret,
    mut requests: Streaming<LoadStatsRequest>,
    responses: Responses<LoadStatsResponse>,
) -> Result<(), Status> {
    let Some(first) = first_request(&mut requests).await? else { return Ok(()) };
    let node = first.node.unwrap_or_default();
    let logs_failures = has_key(&node, FAILURE_LOGS_KEY);
    let client = ProxyClient { id: node.id, token };
    if proxies.authorize(&client).await?.reports_traffic() {
        let all = LoadStatsResponse {
            send_all_clusters: true,
            load_reporting_interval: Some(duration(REPORT_INTERVAL)),
        };
        responses.send(Ok(all)).await.map_err(|_| Status::cancelled("the client is gone"))?;
    }

    let agent = &proxies.agent;
    let failures = proxies.failures.follow(&client.id);
    while let Some(LoadStatsRequest { cluster_stats, .. }) = requests.message().await? {
        let logged = logs_failures.then(|| std::mem::take(&mut *failures.lock()));
        let mut report = TrafficReport {
            node: agent.config.me.name.as_str().into(),
            proxy: client.id.as_str().into(),
            service: proxies.authorize(&client).await?.service,
            inbound: Traffic::default(),
            upstreams: Vec::new(),
        };
        for (destination, traffic) in usage(&cluster_stats, logged) {
            match destination {
                Destination::Local => report.inbound = traffic,
                Destination::Upstream(dc, service) => report.upstreams.push((dc, service, traffic)),
            }
        }

        let token = agent.config.tokens.or_default(client.token.clone());
        if let Err(error) = agent.call_with_token(Operation::ReportTraffic(report), token).await {
            debug!(proxy = client.id, %error, "could not pass a load report on");
        }
    }
    Ok(())
}

/// Combines a load report with the failures that were `logged` in its period; `None` if this Envoy logs none.
fn usage(
    clusters: &[ClusterStats],
    logged: Option<BTreeMap<Destination, Failures>>,
) -> BTreeMap<Destination, Traffic> {
    let mut all = BTreeMap::<_, Traffic>::new();
    for ClusterStats { cluster_name, upstream_locality_stats, load_report_interval } in clusters {
        let interval =
            load_report_interval.as_ref().map(|it| it.seconds as f64 + f64::from(it.nanos) / 1e9);
        // A cluster that has just been replaced has counted for a moment only.
        let seconds = interval.unwrap_or_default().max(1.0);
        for stats in upstream_locality_stats {
            let Some(locality) = &stats.locality else { continue };
            let Some(destination) = Destination::of(cluster_name, &locality.zone, &locality.region)
            else {
                continue;
            };
            let sum = all.entry(destination).or_default();
            *sum = sum.plus(Traffic {
                open_connections: stats.total_requests_in_progress,
                per_minute: (stats.total_issued_requests as f64 / seconds * 60.0).round() as u64,
                counts: ended_requests(stats, locality.sub_zone == HTTP_SUB_ZONE),
            });
        }
    }

    let Some(logged) = logged else {
        all.values_mut().for_each(|it| it.counts.coverage = ReportCoverage::WithoutFailures);
        return all;
    };
    for (destination, Failures { failed, cancelled, rejected }) in logged {
        let counts = &mut all.entry(destination).or_default().counts;
        // If the load report has the locality at all, its errors include the failed attempts of HTTP requests.
        let errors = failed.saturating_sub(counts.errors) + rejected;
        let requests = errors + cancelled;
        *counts = counts.plus(RequestCounts { requests, errors, cancelled, ..Default::default() });
    }
    all
}

fn ended_requests(stats: &UpstreamLocalityStats, is_http: bool) -> RequestCounts {
    let errors = stats.total_error_requests;
    // Envoy only counts successes for HTTP.
    let (successes, coverage) = if is_http {
        (stats.total_successful_requests, ReportCoverage::Responses)
    } else {
        (stats.total_issued_requests.saturating_sub(errors), ReportCoverage::Connections)
    };
    let requests = successes.saturating_add(errors);
    RequestCounts { requests, errors, coverage, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::Locality;

    /// Returns the requests, errors and cancelled requests from the issued, successful and failed requests of a report.
    fn counts(sub_zone: &str, reported: Option<[u64; 3]>, logged: Failures) -> [u64; 3] {
        let stats = reported.map(|[issued, successful, errors]| UpstreamLocalityStats {
            locality: Some(Locality {
                region: "dc2".to_owned(),
                zone: "db".to_owned(),
                sub_zone: sub_zone.to_owned(),
            }),
            total_issued_requests: issued,
            total_successful_requests: successful,
            total_error_requests: errors,
            total_requests_in_progress: 0,
        });
        let cluster =
            ClusterStats { upstream_locality_stats: Vec::from_iter(stats), ..Default::default() };
        let destination = Destination::of("", "db", "dc2").unwrap();
        let counts =
            usage(&[cluster], Some([(destination.clone(), logged)].into()))[&destination].counts;
        [counts.requests, counts.errors, counts.cancelled]
    }

    #[test]
    fn each_failure_counts_once_and_only_responses_are_successes() {
        let failed = Failures { failed: 4, ..Failures::default() };
        assert_eq!(counts("", None, failed), [4, 4, 0]);
        assert_eq!(counts("", Some([6, 0, 0]), failed), [10, 4, 0]);
        assert_eq!(counts(HTTP_SUB_ZONE, Some([6, 5, 5]), failed), [10, 5, 0]);
        let cancelled = Failures { cancelled: 7, ..Failures::default() };
        assert_eq!(counts(HTTP_SUB_ZONE, Some([9, 0, 0]), cancelled), [7, 0, 7]);
        let rejected = Failures { rejected: 3, ..Failures::default() };
        assert_eq!(counts(HTTP_SUB_ZONE, Some([6, 4, 2]), rejected), [9, 5, 0]);
    }
}
