//! Gathers the facts for `causeway status` from all servers.
//!
//! ```text
//! contacted server     the state of the federation, drains, backups, what a promotion has left behind
//!   one server of each datacenter     the lookups of its affected services, its policies and registered servers
//!     each server                     its warnings and paths, and the error rates if it is the leader
//! ```
//!
//! Each level adds the parts of the level below. A server or datacenter that times out is listed as unreachable.

use std::sync::Arc;

use answers::{
    OpenEnum,
    promotion::LeftBehind,
    report::{RegisteredServer, ServerReport, StatusReport},
    timeline::{MissingSource, ServerWarning, WarningKind},
};
use api::{
    acl::{Access, Authorizer, Resource},
    catalog::{CONSUL_SERVICE, CheckStatus, SAVING_SNAPSHOTS, SERF_HEALTH},
    config_entry::SERVICE_RESOLVER,
    rpc::{Answer, Consistency, Operation, RpcError, RpcRequest, operation::FederationScope},
};
use host::blocking::in_place;
use tokio::time::Instant;
use topology::Datacenter;
use wan_federation::DatacenterHealth;

use super::Dispatcher;
use crate::{
    context::{
        access::{engine::RequestAccess, sees_all_services},
        decode,
        forward::{GATHER_TIMEOUT, PEER_TIMEOUT},
    },
    failover::{reports::affected, usage::asked::AskedLookup},
    federation::primary::left_behind,
};

impl Dispatcher {
    pub(super) async fn answer_report(
        &self,
        request: &RpcRequest,
        token: &Arc<Authorizer>,
        scope: FederationScope,
    ) -> Result<Answer, RpcError> {
        let access = self.context.request_access(request, token);
        let report = match scope {
            FederationScope::Server => self.server_part(&access).await?,
            FederationScope::Datacenter => self.datacenter_part(request, &access).await?,
            FederationScope::Federation => self.whole_report(request, &access).await?,
        };
        in_place(|| self.context.federation_answer(1, &report))
    }

    async fn whole_report(
        &self,
        request: &RpcRequest,
        access: &RequestAccess,
    ) -> Result<StatusReport, RpcError> {
        let timeout = GATHER_TIMEOUT + self.failover.forecasts.forecast_time(None);
        let operation = Operation::StatusReport { scope: FederationScope::Datacenter };
        let part = part_request(request, operation, Instant::now() + timeout);
        let request_to = |dc: &Datacenter| RpcRequest { dc: Some(dc.clone()), ..part.clone() };
        let others = self.context.remote_datacenters();
        let (local, remote, mut drains, left_behind) = tokio::join!(
            self.datacenter_part(request, access),
            self.context.ask_datacenters(&others, request_to),
            self.failover.drains.stored_statuses(request, access),
            self.left_behind(request, access.here()),
        );

        drains.retain(|drain| drain.is_active());
        let mut report = StatusReport { drains, left_behind, ..local? };
        for (dc, answer) in remote {
            add_part(&mut report, answer, &dc, None);
        }
        report.errors.rates.sort_by(|a, b| b.percent().total_cmp(&a.percent()));
        report.lookups.sort_by_cached_key(|lookup| lookup.service.to_lowercase());

        let lost = Vec::from_iter(others.iter().filter(|dc| self.context.is_lost(dc)));
        if !lost.is_empty() {
            report.stranded = in_place(|| affected::stranded(&self.lookups.view()));
            report.stranded.retain(|name| lost.iter().all(|dc| access.may_read_service(dc, name)));
        }
        // The status comes last, so that it already knows why a datacenter has not answered.
        report.status = self.federation.current_status(request).await?.1;
        report.backups_ms = self.context.actions.backups().await;
        report.time_ms = self.context.unix_time_ms();
        Ok(report)
    }

    async fn datacenter_part(
        &self,
        request: &RpcRequest,
        access: &RequestAccess,
    ) -> Result<StatusReport, RpcError> {
        let home = &self.context.home;
        let deadline = Instant::now() + PEER_TIMEOUT;
        let operation = Operation::StatusReport { scope: FederationScope::Server };
        let for_part = part_request(request, operation, deadline);
        let for_lookups = part_request(request, Operation::AskedLookups, deadline);
        let (own, parts, lookups) = tokio::join!(
            self.server_part(access),
            self.context.ask_local_servers(&for_part),
            self.context.ask_local_servers(&for_lookups),
        );

        let mut report = own?;
        for (server, answer) in parts {
            add_part(&mut report, answer, home, Some(server.into()));
        }
        // Before its first contact with a leader, the state of this server may have any age.
        if !self.context.raft.ever_contacted() {
            add_part(&mut report, Err(RpcError::NoLeader), home, None);
            return Ok(report);
        }

        report.registered_servers = self.registered_servers();
        in_place(|| {
            // The callers of a server that does not answer repeat their lookups at the other servers.
            let asked = lookups
                .into_iter()
                .filter_map(|(_, answer)| decode::<Vec<AskedLookup>>(&answer.ok()?).ok());
            let with_errors = report.errors.rates.iter().map(|rate| rate.service.clone());
            let view = self.lookups.view();
            report.lookups = self.lookups.lookup_reports(
                &view,
                asked.flatten().collect(),
                with_errors,
                access,
            )?;
            report.failing_backups.extend(self.has_failing_backups().then(|| home.to_string()));
            report.unknown_targets = self.lookups.unknown_targets(&view, access);
            Ok(report)
        })
    }

    async fn server_part(&self, access: &RequestAccess) -> Result<StatusReport, RpcError> {
        let federation = self.context.require_federation()?;
        let wan = federation.report().await.map_err(|error| RpcError::Failed(error.to_string()))?;
        let lost =
            wan.datacenters.iter().filter(|(_, dc)| dc.verdict.health == DatacenterHealth::Lost);
        let token = access.here();
        let mut server = ServerReport {
            source: self.federation.describe_server(federation.me(), token),
            lost_seconds: lost
                .map(|(name, dc)| (name.to_string(), dc.verdict_age.as_secs_f64()))
                .collect(),
            rejected_certificates: wan
                .rejected_certificates
                .iter()
                .map(Datacenter::to_string)
                .collect(),
        };
        let warnings = &mut server.source.warnings;
        warnings.retain(|warning| warning.kind != WarningKind::NoMirrors || self.has_policies());
        warnings.extend(self.dropped_entries());

        Ok(StatusReport {
            filtered: !sees_all_services(token) || !token.allows_all(Resource::Node, Access::Read),
            servers: vec![server],
            errors: self.failover.signals.notable_rates(access),
            ..StatusReport::default()
        })
    }

    fn has_failing_backups(&self) -> bool {
        let state = self.context.raft.view().load();
        let mut critical = state.catalog().checks_in(CheckStatus::Critical);
        critical.any(|(_, check)| *check.value.name == *SAVING_SNAPSHOTS)
    }

    fn has_policies(&self) -> bool {
        let view = self.lookups.view();
        view.default_policy().is_some()
            || view.rules().config_entries().of_kind(SERVICE_RESOLVER).next().is_some()
    }

    /// Warns if a table about callers has dropped entries that could have been findings.
    fn dropped_entries(&self) -> impl Iterator<Item = ServerWarning> {
        let usage = self.lookups.usage().report();
        let tables = [
            ("uses of other datacenters", usage.dropped_uses.is_empty()),
            ("lookups with tags or filters", usage.dropped_lookups.is_empty()),
            ("reported errors", self.failover.signals.dropped_errors().is_empty()),
        ];
        tables.into_iter().filter(|(_, is_complete)| !is_complete).map(|(table, _)| ServerWarning {
            kind: OpenEnum::Known(WarningKind::TableFull),
            text: format!(
                "the table of {table} has dropped entries, so the readiness may be unknown"
            ),
        })
    }

    /// Returns the servers in the catalog. The list is empty without a leader, because only the
    /// leader keeps the catalog up to date.
    fn registered_servers(&self) -> Vec<RegisteredServer> {
        let state = self.context.raft.view().load();
        let servers = state.catalog().instances(&CONSUL_SERVICE.into());
        let describe =
            servers.filter(|_| self.context.raft.leader().is_some()).map(|(host, instance)| {
                let service = instance.service();
                let failure = host.own_checks().find(|check| {
                    *check.value.id == *SERF_HEALTH && check.value.status == CheckStatus::Critical
                });
                RegisteredServer {
                    datacenter: self.context.home.to_string(),
                    name: host.node().value.name.to_string(),
                    read_replica: service
                        .value
                        .meta
                        .get("non_voter")
                        .is_some_and(|it| **it == *"true"),
                    join_index: service.create_index,
                    failure_index: failure.map(|check| check.modify_index),
                }
            });
        describe.collect()
    }

    /// Asks a promoted primary datacenter what its promotion has left behind. If the primary does
    /// not answer, the status reports that separately.
    async fn left_behind(&self, request: &RpcRequest, token: &Authorizer) -> Vec<LeftBehind> {
        let primary = self.context.primary.current();
        let answer = if primary.epoch == 0 {
            return Vec::new();
        } else if primary.dc == self.context.home {
            left_behind::answer(&self.context, token).await
        } else {
            let deadline = Instant::now() + GATHER_TIMEOUT + PEER_TIMEOUT;
            let request = part_request(request, Operation::PromotionCheck, deadline);
            let request_to =
                |dc: &Datacenter| RpcRequest { dc: Some(dc.clone()), ..request.clone() };
            self.context.ask_datacenters(&[primary.dc], request_to).await.remove(0).1
        };
        answer.and_then(|answer| decode(&answer)).unwrap_or_default()
    }
}

/// Builds the request for one part of the status. It is a stale read, because the status matters most while there is no leader.
fn part_request(request: &RpcRequest, operation: Operation, deadline: Instant) -> RpcRequest {
    RpcRequest {
        dc: None,
        consistency: Consistency::Stale,
        blocking: None,
        deadline: deadline.min(request.deadline),
        operation,
        ..request.clone()
    }
}

/// Adds the part of a server or a datacenter, or why it is missing.
fn add_part(
    report: &mut StatusReport,
    answer: Result<Answer, RpcError>,
    dc: &Datacenter,
    server: Option<String>,
) {
    match answer.and_then(|answer| in_place(|| decode(&answer))) {
        Ok(part) => report.add(part),
        Err(error) => {
            let reason = error.to_string();
            report.unreachable.push(MissingSource { datacenter: dc.to_string(), server, reason });
        }
    }
}
