//! What a drained datacenter still answers, and what keeps its lookups from returning. Pure functions of
//! the forecasts of all datacenters, for the status and for the coordinator.

use answers::{
    drain::RemainingLookup,
    forecast::{FailoverReport, ServiceReport},
};
use topology::{Datacenter, drain::DatacenterDrain};
use wan_federation::{DatacenterHealth, health::Degradation};

use crate::{
    context::stretched::StretchedDatacenter,
    failover::{
        facts::subject::is_internal_service,
        reports::readiness::{ReadinessRule, is_accepted, names_finding},
    },
};

/// Returns the lookups of the drain's services that the drained datacenter still answers, and the services whose local
/// callers may not have moved. The accepted ones come last. Internal services are left out. `report` must be the
/// forecast for the loss of that datacenter.
///
/// A lookup is accepted if no drain could move it, an operator has accepted or overridden the
/// finding `nowhere:SERVICE`, and the drain is not suspended for the service.
pub fn remaining(drain: &DatacenterDrain, report: &FailoverReport) -> Vec<RemainingLookup> {
    let drained = report
        .services
        .iter()
        .filter(|report| drain.selects(&report.service) && !is_internal_service(&report.service));

    let mut lookups = Vec::new();
    for service in drained {
        let mut of_service = answered_lookups(drain, service);
        add_local_callers(drain, service, &mut of_service);
        lookups.append(&mut of_service);
    }
    lookups.sort_by_key(|lookup| lookup.accepted);
    lookups
}

/// Returns the lookups of a service that the drained datacenter still answers.
fn answered_lookups(drain: &DatacenterDrain, report: &ServiceReport) -> Vec<RemainingLookup> {
    let dc = &drain.datacenter;
    let service = &report.service;
    let stays = report.all_lookups().filter(|caller| caller.answers.uses(dc.as_str()));

    let lookups = stays.map(|caller| {
        let drained = caller.answers.drained.as_ref();
        let can_move = drained
            .is_some_and(|answer| answer.instances.iter().all(|group| group.datacenter != *dc));
        RemainingLookup {
            service: service.clone(),
            lookup: caller.answers.lookup.clone(),
            callers: caller.datacenter.clone(),
            reason: if drain.is_suspended(service) {
                "the instances that took over have failed".to_owned()
            } else if can_move {
                "the last step has not reached the callers' servers".to_owned()
            } else {
                caller.answers.reason.to_string()
            },
            accepted: !can_move && may_stay(drain, service),
            would_fail: caller.datacenter != *dc && caller.answers.would_fail(),
        }
    });
    lookups.collect()
}

/// Adds the callers in the drained datacenter to the remaining `lookups` of a service, if the program that registers its
/// instances has not confirmed their move. Such a program moves callers itself, so the answers to lookups prove nothing.
fn add_local_callers(
    drain: &DatacenterDrain,
    report: &ServiceReport,
    lookups: &mut Vec<RemainingLookup>,
) {
    let dc = &drain.datacenter;
    let service = &report.service;
    let row = |reason: &str, accepted: bool| RemainingLookup {
        service: service.clone(),
        lookup: String::new(),
        callers: dc.clone(),
        reason: reason.to_owned(),
        accepted,
        would_fail: false,
    };

    let rule = ReadinessRule::Unconfirmed;
    let awaits_lease = report.expired_lease(dc).is_some()
        && !is_named(drain, rule, service)
        && !drain.overrides.iter().any(|name| name == rule.as_str());
    let has_local_callers =
        report.callers_in(dc.as_str()).is_some_and(|caller| caller.answers.local_callers);

    if awaits_lease && lookups.iter().all(|lookup| lookup.accepted) {
        // `nowhere:SERVICE` does not cover a lease, so the new row replaces an accepted one for the same callers.
        lookups.retain(|lookup| lookup.callers != *dc || !lookup.lookup.is_empty());
        lookups
            .push(row("the lease of the program that registers its instances has expired", false));
    } else if has_local_callers && lookups.is_empty() {
        let reason =
            "the program that registers its instances has not moved their local callers yet";
        lookups.push(row(reason, may_stay(drain, service)));
    }
}

/// Returns whether the callers of a service that a drain cannot move are accepted.
fn may_stay(drain: &DatacenterDrain, service: &str) -> bool {
    is_named(drain, ReadinessRule::Nowhere, service) && !drain.is_suspended(service)
}

/// Returns whether an operator has accepted or overridden the finding `RULE:SERVICE`.
fn is_named(drain: &DatacenterDrain, rule: ReadinessRule, service: &str) -> bool {
    is_accepted(&drain.accepted, rule, service).is_some()
        || drain.overrides.iter().any(|name| names_finding(name, rule, service))
}

/// Returns whether all `remaining` lookups are accepted, and every datacenter that must confirm the drain has
/// answered in `report`. The state of the drain is not checked.
pub fn is_drained(
    drain: &DatacenterDrain,
    remaining: &[RemainingLookup],
    report: &FailoverReport,
) -> bool {
    remaining.iter().all(|lookup| lookup.accepted) && unconfirmed_by(drain, report).next().is_none()
}

/// Returns the datacenters that must confirm a drain, but have sent no forecast. Datacenters that
/// are marked as lost need not confirm, except for the drained one: it may only be disconnected and
/// still answer its own callers.
pub fn unconfirmed_by<'a>(
    drain: &'a DatacenterDrain,
    report: &'a FailoverReport,
) -> impl Iterator<Item = &'a Datacenter> {
    report.missing().chain(report.disconnected.iter().filter(|dc| **dc == drain.datacenter))
}

/// Returns the other datacenters whose leader still runs in the site (the location) that is named
/// after the drained datacenter. Their autopilot will move the leadership to another site. Empty
/// for a practice, a drain of single services, and once the return has begun.
pub fn leaders_in_site(
    drain: &DatacenterDrain,
    stretched: &[StretchedDatacenter],
) -> Vec<Datacenter> {
    let site = &drain.datacenter;
    let leads = |dc: &&StretchedDatacenter| {
        dc.name != *site
            && dc.layout.as_ref().is_some_and(|layout| layout.leader_site() == Some(site))
    };
    stretched
        .iter()
        .filter(|_| drain.empties_site())
        .filter(leads)
        .map(|dc| dc.name.clone())
        .collect()
}

/// Returns why a datacenter with this health cannot take lookups back; `None` if it can.
pub fn health_obstacle(dc: &Datacenter, health: DatacenterHealth) -> Option<String> {
    match health {
        DatacenterHealth::Healthy
        | DatacenterHealth::Degraded(
            Degradation::Partial | Degradation::Lossy | Degradation::Slow,
        ) => None,
        DatacenterHealth::Left => Some(format!("{dc} has left; use -now if it will not be back")),
        _ => Some(format!("{dc} is {health}")),
    }
}

/// Returns why lookups cannot return to a drained datacenter yet: it lacks healthy instances, or does not
/// answer. `None` if neither is the case; `health_obstacle` checks the health of the datacenter.
///
/// The stored ceiling of an incomplete service already keeps its lookups away. So the return only waits if more
/// than half of the drain's services in the datacenter are incomplete, which means that it is not up yet, or for an
/// incomplete service that a prepared query leads to, because queries have no stored ceilings.
pub fn instances_obstacle(drain: &DatacenterDrain, report: &FailoverReport) -> Option<String> {
    let dc = &drain.datacenter;
    let drained = report
        .services
        .iter()
        .filter(|report| drain.selects(&report.service) && !is_internal_service(&report.service));
    let (incomplete, others): (Vec<&ServiceReport>, Vec<&ServiceReport>) =
        drained.partition(|service| is_incomplete(service, dc));
    let complete = others.iter().filter(|service| has_target_in(service, dc)).count();

    let is_starting = incomplete.len() > complete;
    let awaited = incomplete
        .iter()
        .find(|service| is_starting || service.all_lookups().any(|caller| caller.answers.queried));

    let shortage =
        awaited.map(|report| format!("{} has too few healthy instances in {dc}", report.service));
    shortage.or_else(|| {
        report.missing().any(|missing| missing == dc).then(|| format!("{dc} does not answer"))
    })
}

/// Returns whether lookups of a service have left `dc`, and its instances there are too few for their return.
fn is_incomplete(service: &ServiceReport, dc: &Datacenter) -> bool {
    let mut pending =
        service.all_lookups().filter_map(|caller| caller.answers.pending_return.as_ref());
    pending.any(|pending| pending.incomplete.contains(dc))
}

/// Returns whether `dc` answers lookups of a service, or has a normal size for it.
fn has_target_in(service: &ServiceReport, dc: &Datacenter) -> bool {
    service.all_lookups().any(|caller| {
        caller.answers.uses(dc.as_str())
            || caller.answers.sizes.iter().any(|size| size.datacenter == *dc)
    })
}

#[cfg(test)]
mod tests {
    use answers::forecast::PendingReturn;

    use super::*;
    use crate::failover::{
        fixture::{TestFederation, dc},
        reports::forecast::{AvailableWeights, Services, forecast, report::report},
    };

    #[test]
    fn an_override_only_covers_lookups_that_cannot_move() {
        let mut federation = TestFederation::new(2);
        for (dc, service) in [(1, "web"), (2, "web"), (2, "batch")] {
            federation.register(dc, service, "a", 2, 0);
        }
        // No step has reached dc2.
        let callers = [forecast(&federation.views()[1], Services::All, &[], &[dc(2)]).unwrap()];
        let report = report(&[dc(2)], 2.0, &callers, &AvailableWeights::new(), Vec::new());
        let overrides = vec!["nowhere:web".to_owned(), "nowhere:batch".to_owned()];
        let drain = DatacenterDrain { overrides, ..DatacenterDrain::new(dc(2)) };
        let found = remaining(&drain, &report);
        let accepted: Vec<_> = found.iter().map(|it| (&*it.service, it.accepted)).collect();
        assert_eq!(accepted, [("web", false), ("batch", true)]);
        assert!(!is_drained(&drain, &found, &report));
    }

    /// `web` runs in dc1 and dc2.
    fn with_web() -> TestFederation {
        let mut federation = TestFederation::new(2);
        federation.register(1, "web", "a", 2, 0);
        federation.register(2, "web", "a", 2, 0);
        federation
    }

    /// Returns for each remaining lookup whether it is accepted, after the last step of a drain of dc2.
    fn after_last_step(federation: &TestFederation, overrides: &[&str]) -> Vec<bool> {
        let lost = [dc(2)];
        let view = federation.views()[1].assume_drained(&lost);
        let callers = [forecast(&view, Services::All, &[], &lost).unwrap()];
        let report = report(&lost, 2.0, &callers, &AvailableWeights::new(), Vec::new());
        let overrides = overrides.iter().map(|name| (*name).to_owned()).collect();
        let drain = DatacenterDrain { overrides, ..DatacenterDrain::new(dc(2)) };

        let found = remaining(&drain, &report);
        assert!(found.iter().all(|lookup| lookup.callers == dc(2) && !lookup.would_fail));
        found.iter().map(|lookup| lookup.accepted).collect()
    }

    #[test]
    fn a_service_remains_until_its_program_has_moved_the_local_callers() {
        let mut federation = with_web();
        federation.set_local_callers(1, ("web", "a"), "true");
        assert!(after_last_step(&federation, &[]).is_empty());

        federation.set_local_callers(2, ("web", "a"), "true");
        assert_eq!(after_last_step(&federation, &["nowhere"]), [false]);
        assert_eq!(after_last_step(&federation, &["nowhere:web"]), [true]);

        federation.set_local_callers(2, ("web", "a"), "false");
        assert!(after_last_step(&federation, &[]).is_empty());
    }

    #[test]
    fn local_callers_add_no_row_for_a_service_that_remains_anyway() {
        let mut federation = with_web();
        federation.policy = None;
        federation.set_local_callers(2, ("web", "a"), "true");
        assert_eq!(after_last_step(&federation, &[]), [false]);
    }

    #[test]
    fn a_service_remains_while_its_lease_has_expired() {
        let mut federation = with_web();
        federation.mark(2, ("web", "a"), 2, api::catalog::Unconfirmed::LeaseExpired);
        assert_eq!(after_last_step(&federation, &["nowhere:web"]), [false]);
        assert!(after_last_step(&federation, &["unconfirmed"]).is_empty());
        assert!(after_last_step(&federation, &["unconfirmed:web"]).is_empty());
    }

    #[test]
    fn only_the_drained_datacenter_must_confirm_although_it_is_lost() {
        let mut report = report(&[dc(2)], 2.0, &[], &AvailableWeights::new(), Vec::new());
        report.disconnected = vec![dc(3)];
        assert!(is_drained(&DatacenterDrain::new(dc(2)), &[], &report));
        report.disconnected = vec![dc(2)];
        assert!(!is_drained(&DatacenterDrain::new(dc(2)), &[], &report));
    }

    /// dc2 runs `api`, `db`, `mail` and `web`, and only dc1 runs `batch`. The callers in dc2 execute the `queries`, which are
    /// named after their services.
    fn obstacle(incomplete: &[&str], queries: &[&str]) -> Option<String> {
        let mut federation = TestFederation::new(2);
        federation.register(1, "batch", "a", 2, 0);
        for service in ["api", "db", "mail", "web"] {
            federation.register(1, service, "a", 2, 0);
            federation.register(2, service, "a", 2, 0);
        }
        let used = Vec::from_iter(queries.iter().map(|service| federation.query(service)));

        let view = federation.views()[1].assume_drained(&[dc(2)]);
        let mut caller = forecast(&view, Services::All, &used, &[dc(2)]).unwrap();
        assert!(caller.lookups.is_empty(), "the queries go where their whole services go");
        for row in caller.services.iter_mut().filter(|row| incomplete.contains(&&*row.service)) {
            row.answers.pending_return =
                Some(PendingReturn { incomplete: vec![dc(2)], ..PendingReturn::default() });
        }

        let report = report(&[dc(2)], 2.0, &[caller], &AvailableWeights::new(), Vec::new());
        instances_obstacle(&DatacenterDrain::new(dc(2)), &report)
    }

    #[test]
    fn a_return_only_waits_for_most_services_or_for_a_prepared_query() {
        let waits_for = |service| Some(format!("{service} has too few healthy instances in dc2"));
        assert_eq!(obstacle(&["db", "web"], &[]), None);
        assert_eq!(obstacle(&["db", "mail", "web"], &[]), waits_for("db"));
        assert_eq!(obstacle(&["db", "web"], &["api"]), None);
        assert_eq!(obstacle(&["db", "web"], &["web"]), waits_for("web"));
    }

    #[test]
    fn a_return_names_the_drained_service_that_it_waits_for() {
        let mut federation = TestFederation::new(2);
        federation.register(1, "web", "a", 4, 0);
        federation.register(2, "web", "a", 1, 3);
        let mut caller = forecast(&federation.views()[1], Services::All, &[], &[dc(2)]).unwrap();
        caller.services[0].answers.pending_return =
            Some(PendingReturn { incomplete: vec![dc(2)], ..PendingReturn::default() });
        let report = report(&[dc(2)], 2.0, &[caller], &AvailableWeights::new(), Vec::new());
        let all = DatacenterDrain::new(dc(2));
        let obstacle = instances_obstacle(&all, &report);
        assert_eq!(obstacle.as_deref(), Some("web has too few healthy instances in dc2"));
        let other = DatacenterDrain { services: vec!["db".to_owned()], ..all };
        assert_eq!(instances_obstacle(&other, &report), None);
    }
}
