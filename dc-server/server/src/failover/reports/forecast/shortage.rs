//! Tells operators which targets lack instances, and whether that needs a repair. Pure functions.
//!
//! | the target | cause |
//! | --- | --- |
//! | is intact, but smaller than `min_healthy` | policy |
//! | has instances that are starting, or were deregistered | deployment |
//! | misses at most half of its instances, for less than [`crate::failover::facts::counts::RESTART_TIME`] | restart |
//! | misses more instances, or misses them for longer | failure |
//! | has instances that do not pass [`START_TIME`] after the last registration | failure |
//!
//! An instance is missing if it has started and does not pass now, even if it is spare ([`crate::failover::facts::size`]). A
//! deregistered one is only missing from a declared size, or from a target that has failed. The times come from what this server has
//! seen, so a server that has just started takes a restart for a failure.

use std::{cmp::Reverse, time::Duration};

use answers::forecast::{FailingCheck, Shortage, ShortageCause};
use api::catalog::{
    CONSUL_SERVICE, CheckStatus, HealthCheck, NODE_MAINTENANCE, SERVICE_MAINTENANCE, fold,
};
use state::failovers::CeilingCause;

use crate::failover::{
    decision::{
        Decision,
        candidate::Candidate,
        ceiling::{Ceiling, Evidence},
    },
    facts::{size, target::FailoverTarget, view::FederationView},
};

/// How long new instances may take until they pass for the first time.
const START_TIME: Duration = Duration::from_secs(5 * 60);

const CHECKS_MAX: usize = 3;

/// Lists the shortages of the targets. Missing instances count as a failure until [`apply_history`] has run.
pub(super) fn describe(view: &FederationView, decision: &Decision) -> Vec<Shortage> {
    let policy = &decision.plan.policy;
    let of_target = |candidate: &Candidate| {
        let Candidate { target, status, .. } = candidate;
        // The federation status covers servers and unreachable datacenters, and a drain permits stopping the instances.
        if *target.service == *CONSUL_SERVICE || !status.reachable || status.drained == 100 {
            return None;
        }

        let count = status.count;
        let unconfirmed = if status.evidence == Evidence::Missing { count.unconfirmed } else { 0 };
        let unhealthy = (count.total - count.healthy).saturating_sub(unconfirmed);
        let missing = count_missing(candidate).saturating_sub(unconfirmed);
        let is_limited = status.normal > 0
            && (Ceiling::of(policy, status).instances < 1.0 || !status.is_complete(policy));
        let is_changing = count.healthy_weight < status.normal;

        let cause = if missing > 0 {
            ShortageCause::Failure
        } else if is_limited && !is_changing {
            ShortageCause::Policy
        } else if is_limited || unhealthy > 0 {
            ShortageCause::Deployment
        } else {
            return None;
        };
        Some(Shortage {
            datacenter: target.datacenter(view).clone(),
            service: target.service.clone(),
            passing: count.healthy,
            unhealthy,
            missing,
            cause,
            checks: Vec::new(),
        })
    };
    decision.candidates.iter().filter_map(of_target).collect()
}

fn count_missing(Candidate { status, size, is_declared, stored, .. }: &Candidate) -> usize {
    let count = status.count;
    let has_failed = stored.as_ref().is_some_and(|stored| stored.cause == CeilingCause::Failure);
    let below_size = if *is_declared {
        let mean_weight = (count.total_weight / count.total.max(1) as u64).max(1);
        status.normal.saturating_sub(count.healthy_weight).div_ceil(mean_weight)
    } else if has_failed || count.healthy == 0 {
        size::missing(*size, count)
    } else {
        0
    };
    count.failed().max(below_size as usize)
}

/// Corrects the causes by how long the shortages have lasted at `now`, the time since the start of the server.
pub(crate) fn apply_history<'a>(
    shortages: impl Iterator<Item = &'a mut Shortage>,
    view: &FederationView,
    now: Duration,
) {
    for shortage in shortages {
        let dc = &shortage.datacenter;
        let service = fold(&shortage.service);
        let Some(entry) = view.counts().get(dc, &service) else { continue };
        let whole = FailoverTarget::local(service.clone());

        if shortage.missing == 0 {
            if shortage.unhealthy > 0 && now >= entry.registered_at + START_TIME {
                shortage.missing = shortage.unhealthy;
                shortage.cause = ShortageCause::Failure;
            }
        } else if shortage.missing <= shortage.passing {
            // The history covers the whole service, so count the whole service. Count it again,
            // because the entry may lag behind the catalog.
            let count = view.count(dc, &whole.count_lookup(None)).unwrap_or(entry.count);
            if entry.may_be_restarting(count.healthy + shortage.missing, now) {
                shortage.cause = ShortageCause::Restart;
            }
        }
    }
}

/// Adds failing checks to the failures in the callers' own datacenter.
pub(crate) fn name_checks<'a>(
    shortages: impl Iterator<Item = &'a mut Shortage>,
    view: &FederationView,
) {
    let is_local_failure = |shortage: &&mut Shortage| {
        shortage.cause == ShortageCause::Failure && shortage.datacenter == *view.home()
    };
    for shortage in shortages.filter(is_local_failure) {
        let mut failing = Vec::new();
        for (host, instance) in view.rules().catalog().instances(&shortage.service) {
            let mut checks = host.own_checks().chain(host.checks_of(instance));
            let check = checks.find(|check| check.value.status != CheckStatus::Passing);
            let check =
                check.filter(|check| !check.is_starting || shortage.missing >= shortage.unhealthy);
            let node = &host.node().value.name;
            failing.extend(check.map(|check| {
                let HealthCheck { id, notes, .. } = &check.value;
                let is_maintenance =
                    **id == *NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE);
                (Reverse(check.modify_index), node, id, is_maintenance.then_some(notes))
            }));
        }
        failing.sort_unstable();
        failing.dedup();

        let latest = failing.into_iter().take(CHECKS_MAX);
        shortage.checks = latest
            .map(|(_, node, check, reason)| FailingCheck {
                node: node.clone(),
                check: check.clone(),
                maintenance: reason.cloned(),
            })
            .collect();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::catalog::{Deregistration, DeregistrationTarget};
    use serde_json::json;
    use state::WriteOp;

    use super::*;
    use crate::failover::{
        facts::{
            counts::{CountWriter, RESTART_TIME},
            view::Observations,
        },
        fixture::TestFederation,
        reports::forecast::{Services, forecast},
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// A server without a default policy, and what it has counted.
    struct Server {
        federation: TestFederation,
        writer: CountWriter,
    }

    impl Server {
        async fn with(passing: usize, critical: usize) -> Self {
            let mut federation = TestFederation::new(2);
            federation.policy = None;
            let mut server = Self { federation, writer: CountWriter::default() };
            server.set(passing, critical, Duration::ZERO).await;
            server
        }

        async fn set(&mut self, passing: usize, critical: usize, now: Duration) {
            self.federation.register(1, "web", "a", passing, critical);
            self.writer.update(&self.federation.views()[0], now).await;
        }

        async fn deregister(&mut self, number: usize, now: Duration) {
            let node = format!("web-a-{number}").into();
            let deregistration = Deregistration { node, target: DeregistrationTarget::Node };
            self.federation.write(1, &WriteOp::Deregister(deregistration));
            self.writer.update(&self.federation.views()[0], now).await;
        }

        fn shortage(&self, now: Duration) -> Option<Shortage> {
            let counts = self.writer.counts.clone();
            let observations = Arc::new(Observations { counts, ..Observations::default() });
            let view = self.federation.views().remove(0).with_observations(observations);
            let mut forecast = forecast(&view, Services::All, &[], &[]).unwrap();
            apply_history(forecast.shortages(), &view, now);
            name_checks(forecast.shortages(), &view);
            forecast.services.remove(0).answers.shortages.into_iter().next()
        }

        fn cause(&self, now: Duration) -> Option<ShortageCause> {
            self.shortage(now).map(|shortage| shortage.cause)
        }
    }

    #[tokio::test]
    async fn the_loss_of_most_instances_is_a_failure_at_once() {
        let mut server = Server::with(10, 0).await;
        assert_eq!(server.cause(SECOND), None);

        server.set(1, 9, SECOND).await;
        let shortage = server.shortage(SECOND).unwrap();
        assert_eq!((shortage.cause, shortage.missing), (ShortageCause::Failure, 9));
        assert_eq!(shortage.checks.len(), CHECKS_MAX);
        assert_eq!(
            shortage.checks[0],
            FailingCheck { node: "web-a-9".into(), check: "up".into(), maintenance: None }
        );
    }

    #[tokio::test]
    async fn a_rolling_restart_is_no_failure_until_an_instance_stays_away() {
        let mut server = Server::with(2, 0).await;
        for round in 0..3 {
            let start = round * RESTART_TIME;
            server.set(2, 0, start).await;
            server.set(1, 1, start).await;
            assert_eq!(server.cause(start + RESTART_TIME - SECOND), Some(ShortageCause::Restart));
        }
        assert_eq!(server.cause(3 * RESTART_TIME), Some(ShortageCause::Failure));
    }

    #[tokio::test]
    async fn a_flapping_instance_does_not_hide_a_lasting_failure() {
        let mut server = Server::with(10, 0).await;
        server.set(8, 2, Duration::ZERO).await;
        server.set(9, 1, RESTART_TIME - SECOND).await;
        server.set(8, 2, RESTART_TIME).await;
        assert_eq!(server.cause(RESTART_TIME), Some(ShortageCause::Failure));
    }

    #[tokio::test]
    async fn scaling_in_does_not_turn_a_lasting_failure_into_a_restart() {
        let mut server = Server::with(3, 0).await;
        server.set(2, 1, Duration::ZERO).await;
        server.deregister(0, RESTART_TIME).await;
        assert_eq!(server.cause(RESTART_TIME), Some(ShortageCause::Failure));
    }

    #[tokio::test]
    async fn a_deployment_does_not_turn_a_lasting_failure_into_a_restart() {
        let mut server = Server::with(4, 0).await;
        server.set(3, 1, Duration::ZERO).await;
        server.federation.register(1, "web", "b", 3, 0);
        server.writer.update(&server.federation.views()[0], RESTART_TIME).await;
        server.deregister(0, RESTART_TIME).await;
        assert_eq!(server.cause(RESTART_TIME), Some(ShortageCause::Failure));
    }

    #[tokio::test]
    async fn a_deregistered_instance_of_a_declared_size_may_be_restarting() {
        let mut server = Server::with(3, 0).await;
        let failover = json!({ "*": { "Datacenters": ["dc2"], "NormalSize": { "dc1": 3 } } });
        server.federation.resolver("web", &failover);
        server.deregister(0, SECOND).await;
        assert_eq!(server.cause(SECOND), Some(ShortageCause::Restart));
    }

    #[tokio::test]
    async fn instances_that_never_pass_become_a_failure() {
        let server = Server::with(1, 9).await;
        assert_eq!(server.cause(START_TIME - SECOND), Some(ShortageCause::Deployment));
        assert_eq!(server.cause(START_TIME), Some(ShortageCause::Failure));
    }

    #[tokio::test]
    async fn a_single_instance_that_never_passes_becomes_a_failure() {
        let server = Server::with(9, 1).await;
        assert_eq!(server.cause(START_TIME - SECOND), Some(ShortageCause::Deployment));
        assert_eq!(server.shortage(START_TIME).map(|it| it.missing), Some(1));
    }

    #[tokio::test]
    async fn failed_instances_are_missing_even_if_new_ones_have_replaced_them() {
        let mut server = Server::with(4, 0).await;
        server.federation.register(1, "web", "b", 4, 0);
        server.writer.update(&server.federation.views()[0], SECOND).await;
        server.set(0, 4, SECOND).await;
        assert_eq!(server.cause(SECOND), Some(ShortageCause::Restart));
        assert_eq!(server.cause(SECOND + RESTART_TIME), Some(ShortageCause::Failure));
    }

    #[tokio::test]
    async fn a_small_but_intact_target_lacks_instances_only_by_its_policy() {
        let mut server = Server::with(2, 0).await;
        let failover = json!({ "*": { "Datacenters": ["dc2"], "MinHealthy": 3 } });
        server.federation.resolver("web", &failover);
        assert_eq!(server.cause(START_TIME), Some(ShortageCause::Policy));
    }
}
