//! Reports on the other datacenters for `/v1/federation/status`.

use std::{collections::BTreeMap, time::Duration};

use topology::{Datacenter, PoolMember};

use super::{DatacenterMonitor, event_detector::leader};
use crate::{
    health::{
        Observation,
        report::{DatacenterReport, RouteStatus, ServerReport},
    },
    routing::limiter::RequestLimiter,
};

impl DatacenterMonitor {
    pub(crate) fn report(
        &self,
        now: Duration,
        members: &[PoolMember],
    ) -> BTreeMap<Datacenter, DatacenterReport> {
        let own = self.own_observations(now);
        let table = self.table();
        let mut reports = BTreeMap::new();
        for (dc, remote) in &table.remotes {
            let servers = members.iter().filter(|member| member.profile.dc == *dc);
            let server = |member: &PoolMember| {
                let key = (dc.clone(), member.profile.name.clone());
                let tracked = self.servers.get(&key)?;
                let mut observations = self.observations_of(now, &key, &own);
                if !remote.verdict.health.accepts_requests() {
                    observations.values_mut().for_each(Observation::count_silence_as_down);
                }
                let server = ServerReport {
                    addr: tracked.addr,
                    status: member.status,
                    site: member.profile.site(),
                    rtt: tracked.rtt,
                    heartbeat: tracked.heartbeat.clone(),
                    observations,
                };
                Some((key.1, server))
            };

            let report = DatacenterReport {
                verdict_age: now.saturating_sub(remote.verdict.since),
                verdict: remote.verdict.clone(),
                rtt: remote.rtt(),
                leader: leader(remote).map(|(name, _)| name.clone()),
                servers: servers.filter_map(server).collect(),
                direct: route_status(&remote.limiters.direct),
                detours: route_status(&remote.limiters.detours),
                relays: route_status(&remote.limiters.relays),
            };
            reports.insert(dc.clone(), report);
        }
        reports
    }
}

fn route_status(limiter: &RequestLimiter) -> RouteStatus {
    RouteStatus { breaker_open: limiter.is_open(), under_way: limiter.under_way() }
}
