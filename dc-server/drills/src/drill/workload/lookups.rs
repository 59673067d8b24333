//! Clients that look up services over HTTP and DNS at the agent of their datacenter, like
//! applications, and call a returned instance.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use answers::catalog::HealthEntry;
use tokio::task::JoinSet;
use topology::Datacenter;

use super::{ANSWER_TIMEOUT, ClientContext, DrillTargets, TargetInstance, answer_age, dns, ticker};
use crate::drill::history::{
    AgentEndpoint, DrillHistory, LookupMethod, LookupResult, ServiceLookup,
};

/// Interval per service, method and agent. Limits the resolution of failover times.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout of a DNS query.
const DNS_TIMEOUT: Duration = Duration::from_secs(3);

const INSTANCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the clients at the first agent of a datacenter: one for each service that must resolve
/// there, and each method.
pub(super) fn start(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    targets: &DrillTargets,
    dc: &Datacenter,
) {
    let Some((via, services)) = targets.lookups_in(dc) else { return };
    for service in &services {
        let known = targets.instances.iter().filter(|(_, instance)| instance.service == *service);
        let known: BTreeMap<_, _> = known.map(|(at, instance)| (*at, instance.clone())).collect();
        for method in [LookupMethod::Http, LookupMethod::Dns] {
            if method == LookupMethod::Dns && (via.dns.is_none() || known.is_empty()) {
                continue;
            }
            let context = context.clone();
            let via = via.clone();
            let service = service.clone();
            let known = known.clone();
            clients.spawn(LookupClient { context, via, service, method, known }.run());
        }
    }
}

struct LookupClient {
    context: ClientContext,
    via: Arc<AgentEndpoint>,
    service: Arc<str>,
    method: LookupMethod,
    /// The service's instances, by address.
    known: BTreeMap<SocketAddr, TargetInstance>,
}

impl LookupClient {
    async fn run(self) -> DrillHistory {
        let mut tick = ticker(LOOKUP_INTERVAL);
        let mut lookups = Vec::new();
        while self.context.next_tick(&mut tick).await {
            let start = self.context.now();
            let result = match self.method {
                LookupMethod::Http => self.lookup_http().await,
                LookupMethod::Dns => self.lookup_dns().await,
            };
            let result = result.unwrap_or_else(LookupResult::Failed);
            let end = self.context.now();
            let via = self.via.clone();
            let service = self.service.clone();
            let method = self.method;
            let lookup = ServiceLookup { via, service, method, start, end, result };
            self.context.live.record_lookup(&lookup);
            lookups.push(lookup);
        }
        DrillHistory { lookups, ..DrillHistory::default() }
    }

    async fn lookup_http(&self) -> Result<LookupResult, String> {
        let path = format!("/v1/health/service/{}?passing&stale", self.service);
        let answer = self.context.http.get(self.via.http, &path, ANSWER_TIMEOUT).await?.ok()?;
        let listed: Vec<HealthEntry> =
            serde_json::from_slice(&answer.body).map_err(|error| error.to_string())?;
        let addresses = listed
            .iter()
            .filter_map(|it| Some(SocketAddr::new(it.host().parse().ok()?, it.service.port)));
        Ok(self.call_instance(addresses.collect(), answer_age(&answer)).await)
    }

    async fn lookup_dns(&self) -> Result<LookupResult, String> {
        let server = self.via.dns.ok_or("no DNS address")?;
        let name = format!("{}.service.consul.", self.service);
        let addresses = dns::addresses(server, &name, DNS_TIMEOUT).await?;
        let known = self.known.keys().filter(|at| addresses.contains(&at.ip()));
        let mut endpoints: Vec<SocketAddr> = known.copied().collect();
        if let Some(first) = addresses.first() {
            endpoints.sort_by_key(|at| at.ip() != *first);
        }
        Ok(self.call_instance(endpoints, Duration::ZERO).await)
    }

    /// Calls the first of the returned instances.
    async fn call_instance(&self, addresses: Vec<SocketAddr>, age: Duration) -> LookupResult {
        let Some(first) = addresses.first() else { return LookupResult::NoInstances };
        let answered = match self.known.get(first) {
            // Instances of an external federation are not called.
            None => None,
            Some(instance) if self.context.live.is_cut(&self.via.dc, &instance.dc) => Some(false),
            Some(_) => {
                let answer = self.context.http.get(*first, "/", INSTANCE_TIMEOUT).await;
                Some(answer.is_ok_and(|answer| answer.status.is_success()))
            }
        };
        let labels = addresses.iter().map(|address| self.label(*address)).collect();
        LookupResult::Instances { labels, age, answered }
    }

    fn label(&self, address: SocketAddr) -> Arc<str> {
        let known = self.known.get(&address).map(|instance| instance.label.clone());
        known.unwrap_or_else(|| address.to_string().into())
    }
}
