//! Callers with a steady load, enough to measure error rates. Those with a sidecar leave the reports to it. The
//! others ask DNS for each request, and send the reports themselves, as any program can.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use answers::mesh::{Traffic, UpstreamTraffic, UsageReport};
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::Instant};
use topology::Datacenter;

use super::{ClientContext, DrillTargets, dns, ticker};
use crate::{
    demo_service::faults::caller_path,
    drill::history::{AgentEndpoint, CallerKind, CallerRequest, DrillHistory},
    http_client::HttpClient,
};

/// Interval between the requests of each caller.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// As for proxies.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// For each service in each datacenter. With two, one of them can be broken.
const DNS_CALLERS: usize = 2;

struct Caller {
    context: ClientContext,
    http: HttpClient,
    dc: Datacenter,
    /// Among the callers of the same service in its datacenter.
    number: usize,
    route: CallerRoute,
}

#[derive(Clone)]
enum CallerRoute {
    Sidecar(SocketAddr),
    Dns { agent: Arc<AgentEndpoint>, service: Arc<str>, instances: Vec<SocketAddr> },
}

pub(super) fn start(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    targets: &DrillTargets,
) {
    let Some(services) = &targets.called_by_dns else { return };
    let mut spawn = |dc: &Datacenter, number, route| {
        let context = context.clone();
        let http = HttpClient::new();
        let dc = dc.clone();
        clients.spawn(Caller { context, http, dc, number, route }.run());
    };
    let mut numbers: BTreeMap<_, usize> = BTreeMap::new();
    for route in targets.routes.iter().filter(|route| route.is_allowed) {
        let number = numbers.entry((&route.dc, &route.destination)).or_default();
        spawn(&route.dc, *number, CallerRoute::Sidecar(route.addr));
        *number += 1;
    }
    for (agent, _) in targets.datacenters().iter().filter_map(|dc| targets.lookups_in(dc)) {
        for service in services {
            let own = targets.instances.iter().filter(|(_, instance)| instance.service == *service);
            let instances = own.map(|(addr, _)| *addr).collect();
            let route =
                CallerRoute::Dns { agent: agent.clone(), service: service.clone(), instances };
            (0..DNS_CALLERS).for_each(|number| spawn(&agent.dc, number, route.clone()));
        }
    }
}

impl Caller {
    async fn run(self) -> DrillHistory {
        let mut tick = ticker(REQUEST_INTERVAL);
        let mut requests = Vec::new();
        let mut reported = 0;
        let mut reported_at = Instant::now();
        while self.context.next_tick(&mut tick).await {
            requests.push(self.call().await);
            if reported_at.elapsed() >= REPORT_INTERVAL {
                reported_at = Instant::now();
                self.report(&requests[reported..]).await;
                reported = requests.len();
            }
        }
        DrillHistory { caller_requests: requests, ..DrillHistory::default() }
    }

    async fn call(&self) -> CallerRequest {
        let start = self.context.now();
        let (kind, addr) = match &self.route {
            CallerRoute::Sidecar(addr) => (CallerKind::Proxy, Some(*addr)),
            CallerRoute::Dns { agent, service, instances } => {
                (CallerKind::Dns, resolve(agent, service, instances).await)
            }
        };
        let answer = match addr {
            Some(addr) => {
                self.http.get(addr, &caller_path(&self.dc, self.number), REQUEST_TIMEOUT).await.ok()
            }
            None => None,
        };
        let body: Value = answer.as_ref().and_then(|answer| answer.json()).unwrap_or_default();
        let answered_by = body["Datacenter"].as_str().and_then(|dc| dc.parse().ok());
        let has_failed = !answer.is_some_and(|answer| answer.status.is_success());
        CallerRequest { dc: self.dc.clone(), kind, start, answered_by, has_failed }
    }

    async fn report(&self, requests: &[CallerRequest]) {
        let CallerRoute::Dns { agent, service, .. } = &self.route else { return };
        let mut counts: BTreeMap<&Datacenter, (u64, u64)> = BTreeMap::new();
        for request in requests {
            let Some(dc) = &request.answered_by else { continue };
            let (all, failed) = counts.entry(dc).or_default();
            (*all, *failed) = (*all + 1, *failed + u64::from(request.has_failed));
        }
        let upstreams = counts.into_iter().map(|(dc, (all, failed))| UpstreamTraffic {
            service: service.to_string(),
            datacenter: dc.clone(),
            traffic: Traffic { requests: Some(all), errors: Some(failed), ..Traffic::default() },
        });
        let caller = format!("drill-caller-{}", self.number);
        let report = json!(UsageReport {
            proxy: format!("{caller}-{service}"),
            service: caller,
            inbound: None,
            upstreams: upstreams.collect(),
        });
        // Like a proxy, the caller does not repeat a lost report.
        let path = "/v1/federation/mesh/usage";
        let _lost = self.http.put(agent.http, path, report.to_string(), REQUEST_TIMEOUT).await;
    }
}

/// Returns the instance at the first address of the answer.
async fn resolve(
    agent: &AgentEndpoint,
    service: &str,
    instances: &[SocketAddr],
) -> Option<SocketAddr> {
    let name = format!("{service}.service.consul.");
    let addresses = dns::addresses(agent.dns?, &name, REQUEST_TIMEOUT).await.ok()?;
    instances.iter().find(|instance| addresses.first() == Some(&instance.ip())).copied()
}
